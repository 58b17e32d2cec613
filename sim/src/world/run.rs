//! Settings, time, scheduled events, random choices and trace of a simulated run.
//!
//! A run records its events twice. The *trace* lists them for failure reports. The *hash* sums them
//! up, to show that another run with the same seed does exactly the same. Each event
//! contributes one number to the hash: its *fingerprint*.

use super::disk_faults::draw_sync_error_or_power_failure;
use super::events::{Event, HostIndex, ProcessEvent, ProcessId, Queue};
use crate::choices::{Choices, Schedule, Subject};
use crate::coverage::Coverage;
use crate::faults::links::NO_LINKS;
use crate::faults::{Fault, FaultKind, Rates};
use crate::rng::{Rng, mix};
use crate::scenario::{HOSTS_MAX, Plan};
use crate::trace::{EventKind, Filter, Note, Payload, SimTime, Trace};

/// Passed instead of a host index for an event that concerns the whole cluster.
pub(super) const WHOLE_CLUSTER: Option<HostIndex> = None;
/// Interval at which the simulator decides whether to inject a fault, in microseconds.
pub(crate) const SLOT_US: u64 = 100_000;
/// Time between the starts of two members at the beginning of a run, in microseconds.
pub(super) const START_INTERVAL_US: u64 = 7_919;
/// Delay for an event that should happen as soon as possible, in microseconds.
pub(super) const SHORTEST_DELAY_US: u64 = 1;
/// Salt that gives Raft different random numbers than the CRDT replicas in the same simulation.
const RAFT_SALT: u64 = 0x7261_6674;

/// Id of a disk operation: its node and a sequence number.
type DiskOperationId = Subject;

/// Source of the faults in a simulated cluster.
#[derive(Clone, Debug)]
pub enum FaultSource {
    /// The simulator generates random faults, with the given seed and at the given rates.
    Drawn(u64, Rates),
    /// The simulator repeats the faults of an earlier run.
    Recorded(Box<Schedule>),
}

/// State of a simulated run: its settings, current time, random choices and event trace.
pub(super) struct Run {
    pub plan: Plan,
    pub rates: Rates,
    pub choices: Choices,
    /// Simulated time in microseconds.
    pub now_us: u64,
    /// Number of events processed so far.
    pub steps: u64,
    /// Number of time slots so far. The simulator divides time into slots of equal length, and
    /// injects at most one fault in each.
    pub slots: u32,
    /// Number of disk operations of each host so far.
    disk_operations: [u32; HOSTS_MAX as usize],
    pub queue: Queue<Event>,
    /// Generation of each host's process; see [`ProcessId`].
    generations: [u32; HOSTS_MAX as usize],
    /// Number of requests sent to the nodes so far. The nth request gets the id n.
    pub request_count: u64,
    pub coverage: Coverage,
    pub trace: Trace,
    /// Hash of all simulated events so far. Two simulations with the same seed must have the same
    /// hash.
    pub hash: u64,
    /// True once the simulator has ended all faults, so that the cluster can recover.
    pub have_faults_ended: bool,
    /// Number of subsystems (Raft, CRDT replicas) still under test. The run ends at 0.
    pub(super) unfinished_parts: u8,
}

impl Run {
    /// Creates the state at the start of a run. Events that match the filter are printed as they
    /// occur.
    pub fn new(plan: Plan, fault_source: FaultSource, print_filter: Option<Filter>) -> Self {
        let (choices, rates) = match fault_source {
            // Faults have their own seed, so that we can vary them and keep all other choices.
            FaultSource::Drawn(fault_seed, rates) => {
                (Choices::random(plan.fault_free_seed(), fault_seed), rates)
            }
            // A replay injects only the recorded faults, and no random ones.
            FaultSource::Recorded(schedule) => (Choices::replay(&schedule), Rates::none()),
        };
        Self {
            unfinished_parts: u8::from(plan.has_raft()) + u8::from(plan.has_replicas()),
            plan,
            rates,
            choices,
            now_us: 0,
            steps: 0,
            slots: 0,
            disk_operations: [0; HOSTS_MAX as usize],
            queue: Queue::default(),
            generations: [0; HOSTS_MAX as usize],
            request_count: 0,
            coverage: Coverage::default(),
            trace: Trace::new(print_filter),
            hash: 0,
            have_faults_ended: false,
        }
    }

    /// Returns the time at which all faults end, in microseconds.
    pub(super) const fn faults_end_us(&self) -> u64 {
        self.plan.duration_ms * 1_000
    }

    /// Records that the test of one subsystem (Raft or the CRDT replicas) has finished.
    pub(super) const fn finish_part(&mut self) {
        self.unfinished_parts -= 1;
    }

    /// Returns true once the simulation has processed its last event.
    pub const fn is_over(&self) -> bool {
        self.unfinished_parts == 0
    }

    /// Takes the next event, and moves simulated time to it. Returns None after the end of the run.
    pub fn next_event(&mut self) -> Option<Event> {
        if self.is_over() {
            return None;
        }
        let (at_us, event) = self.queue.pop()?;
        self.now_us = at_us;
        self.choices.now_us = at_us;
        self.steps += 1;
        Some(event)
    }

    pub fn schedule_after(&mut self, delay_us: u64, event: impl Into<Event>) {
        self.queue.push(self.now_us + delay_us, event.into());
    }

    /// Schedules an event for a host's current process. It is dropped if the process ends first.
    pub fn schedule_for_process(
        &mut self,
        host: u8,
        delay_us: u64,
        event: impl Into<ProcessEvent>,
    ) {
        self.schedule_after(delay_us, Event::Process(self.current_process(host), event.into()));
    }

    /// Schedules an event for the process that a stopped host will have after its next start.
    pub fn schedule_for_next_process(&mut self, host: u8, delay_us: u64, event: ProcessEvent) {
        let process = ProcessId { host, generation: self.current_process(host).generation + 1 };
        self.schedule_after(delay_us, Event::Process(process, event));
    }

    pub fn schedule_start(&mut self, host: HostIndex, delay_us: u64) {
        self.schedule_for_process(host, delay_us, ProcessEvent::Start);
    }

    pub const fn current_process(&self, host: HostIndex) -> ProcessId {
        ProcessId { host, generation: self.generations[host as usize] }
    }

    /// Cancels all events that are scheduled for a host's process, such as ticks or a restart.
    pub const fn cancel_scheduled_events(&mut self, host: HostIndex) {
        self.generations[host as usize] += 1;
    }

    pub const fn next_request_number(&mut self) -> u64 {
        self.request_count += 1;
        self.request_count
    }

    /// Returns the current simulated time and the number of the current step.
    pub const fn time(&self) -> SimTime {
        SimTime { step: self.steps, at_us: self.now_us }
    }

    /// Returns the data needed to replay this simulation: its settings and all faults so far.
    pub fn schedule(&self) -> Schedule {
        let faults = self.choices.faults().clone();
        Schedule { plan: self.plan.clone(), faults }
    }

    /// Records an event in the trace, and in the hash that shows whether two runs are identical.
    pub fn record_and_hash(&mut self, node: Option<u8>, event: EventKind, fingerprint: u64) {
        self.add_to_hash(fingerprint);
        self.record(node, event);
    }

    /// Records a text in the trace, and in the hash that shows whether two runs are identical.
    pub fn record_text(&mut self, node: Option<u8>, text: &'static str, fingerprint: u64) {
        self.record_and_hash(node, EventKind::Word(text), fingerprint);
    }

    /// Adds a line of text about a node to the trace for failure reports.
    pub fn record_unhashed_text(&mut self, node: u8, text: &'static str) {
        self.record(Some(node), EventKind::Word(text));
    }

    /// Adds an event's `fingerprint` and the current time to the hash of the simulation.
    ///
    /// Two simulations with the same seed must end with the same hash.
    pub fn add_to_hash(&mut self, fingerprint: u64) {
        self.hash = mix(self.hash ^ fingerprint).wrapping_add(self.now_us);
    }

    /// Adds an event to the trace for failure reports.
    ///
    /// Leaves the hash of the run unchanged, so use this only if the event's cause is in the hash.
    pub fn record(&mut self, node: Option<u8>, event: EventKind) {
        let entry = Note { step: self.steps, at_us: self.now_us, node, kind: event };
        self.trace.record(entry, |_| None);
    }

    /// Records an event whose trace line shows the contents of a request or a command.
    ///
    /// Also adds the event to the hash that shows whether two runs are identical.
    pub fn record_with_contents(
        &mut self,
        node: u8,
        event: EventKind,
        fingerprint: u64,
        describe_payload: impl FnOnce(Payload) -> Option<String>,
    ) {
        self.add_to_hash(fingerprint);

        let entry = Note { step: self.steps, at_us: self.now_us, node: Some(node), kind: event };
        self.trace.record(entry, describe_payload);
    }

    /// Adds the end of a network fault or a disk fault to the trace.
    pub fn record_end_of_fault(&mut self, fault: Fault) {
        // The trace shows two special kinds of partition as plain partitions. `OneWay` loses
        // messages in only one direction, and `Bridge` leaves a node that reaches both sides.
        let kind = match fault.kind {
            FaultKind::OneWay | FaultKind::Bridge => FaultKind::Partition,
            kind => kind,
        };

        // A network fault affects links rather than a node. Any other fault affects one node.
        let (node, links) =
            if kind.has_links() { (None, fault.links()) } else { (Some(fault.node), NO_LINKS) };
        self.record(node, EventKind::FaultEnds { kind, links });
    }

    /// Returns the random number generator for one message, disk operation or similar `subject`.
    ///
    /// The same subject and simulation seed always give the same numbers.
    pub const fn rng_for(&self, subject: Subject) -> Rng {
        self.choices.rng_for(subject)
    }

    /// Decides whether a fault hits an event, such as one message. Returns the fault, or None.
    ///
    /// Normally, the given callback decides at random. When the simulator replays an earlier run,
    /// it uses the fault recorded in that run instead.
    pub fn draw_fault(
        &mut self,
        event_id: Subject,
        choose_at_random: impl FnOnce(&Rates, &mut Rng) -> Option<Fault>,
    ) -> Option<Fault> {
        self.choices.choose_fault(event_id, |rng| choose_at_random(&self.rates, rng))
    }

    /// Returns a random duration for an operation on a healthy disk, in microseconds.
    pub fn disk_duration_us(&self, operation: DiskOperationId) -> u64 {
        self.rng_for(operation).between(self.plan.disk_us_min, self.plan.disk_us_max)
    }

    /// Returns a new id for the next disk operation of a node.
    pub fn next_disk_operation(&mut self, node: u8) -> DiskOperationId {
        let operation_count = &mut self.disk_operations[usize::from(node)];
        *operation_count += 1;
        Subject::File { node, n: *operation_count }
    }

    /// Decides at random whether a disk operation fails. Records and returns the fault, or None.
    pub fn draw_disk_fault(
        &mut self,
        node: u8,
        operation_id: DiskOperationId,
        rate_factor: u32,
    ) -> Option<Fault> {
        if self.have_faults_ended {
            return None;
        }

        let fault = self.draw_fault(operation_id, |rates, rng| {
            draw_sync_error_or_power_failure(rates, rate_factor, rng)
        })?;
        self.coverage.count_fault(fault.kind);
        // Each disk fault has its own random seed, so the seed can stand for it in the run's hash.
        self.record_and_hash(Some(node), EventKind::Fault(fault), fault.crash_seed());
        Some(fault)
    }

    /// Decides at random whether a node's next disk operation fails. Returns the fault, or None.
    ///
    /// `rate_factor` multiplies the usual probability of a fault.
    pub fn draw_next_disk_fault(&mut self, node: u8, rate_factor: u32) -> Option<Fault> {
        let operation = self.next_disk_operation(node);
        self.draw_disk_fault(node, operation, rate_factor)
    }

    pub fn trace_failed_start(&mut self, host: HostIndex) {
        let event = EventKind::Detail("cannot start, because its disk fails or is full");
        self.record_and_hash(Some(host), event, HashedEvent::FailedStart as u64);
    }

    pub fn trace_tick(&mut self, host: HostIndex) {
        self.record_and_hash(Some(host), EventKind::Tick, HashedEvent::Tick as u64);
    }

    pub fn trace_disk_sync(&mut self, host: HostIndex, write_number: u64) {
        let event = EventKind::Sync { number: write_number };
        self.record_and_hash(Some(host), event, write_number);
    }

    pub fn trace_saved_snapshot(&mut self, host: HostIndex, log_index: u64) {
        self.record_and_hash(Some(host), EventKind::Snapshot { index: log_index }, log_index);
    }

    pub fn trace_injected_fault(&mut self, fault: Fault) {
        self.record_and_hash(WHOLE_CLUSTER, EventKind::Fault(fault), fault.fingerprint());
    }
}

/// Fixed numbers for the simulator events that carry no data.
///
/// The simulator hashes these numbers to check that two runs with the same seed are identical.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HashedEvent {
    DamagedDisk = 1,
    FailedStart = 2,
    Tick = 3,
    Resume = 4,
    Repair = 5,
    ReplicaStop = 7,
}

/// Result of an attempt to inject a fault into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Injection {
    /// The fault has taken effect.
    Done,
    /// The fault is not possible in the current state of the cluster, and has changed nothing.
    Skipped,
}

/// Returns the random number generator for a choice of a Raft member or client.
///
/// The numbers are independent of those that the CRDT replicas get for the same `subject`.
pub(super) fn raft_rng_for(subject: Subject, choices: &Choices, plan: &Plan) -> Rng {
    let mut rng = choices.rng_for(subject);
    if plan.has_replicas() { Rng::for_purpose(rng.next(), RAFT_SALT) } else { rng }
}
