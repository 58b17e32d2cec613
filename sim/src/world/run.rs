//! Settings, time, random choices and trace of a simulated run.
//!
//! A run records its events twice. The *trace* lists them for failure reports. The *hash* sums them
//! up, to show that another run with the same seed does exactly the same.

use super::disk_faults::draw_sync_error_or_power_failure;
use super::events::Queue;
use crate::choices::{Choices, Schedule, Subject};
use crate::coverage::Coverage;
use crate::faults::links::NO_LINKS;
use crate::faults::{Fault, FaultKind, Rates};
use crate::rng::{Rng, mix};
use crate::scenario::{HOSTS_MAX, Plan};
use crate::trace::{EventKind, Filter, Note, Payload, SimTime, Trace};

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
pub(crate) struct Run {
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
            // The run ends when each enabled part (Raft, CRDT replicas) has done its final check.
            unfinished_parts: u8::from(plan.has_raft()) + u8::from(plan.has_replicas()),
            plan,
            rates,
            choices,
            now_us: 0,
            steps: 0,
            slots: 0,
            disk_operations: [0; HOSTS_MAX as usize],
            coverage: Coverage::default(),
            trace: Trace::new(print_filter),
            hash: 0,
            have_faults_ended: false,
        }
    }

    /// Returns true in the last phase of the run, in which the cluster recovers without faults.
    pub(super) const fn have_faults_ended(&self) -> bool {
        self.have_faults_ended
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

    /// Begins the next time slot, and returns its id.
    ///
    /// A slot is a short interval of simulated time in which at most one fault begins.
    pub(crate) const fn begin_next_time_slot(&mut self) -> Subject {
        self.slots += 1;
        Subject::Slot { n: self.slots }
    }

    /// Takes the next event from the queue, and moves simulated time to it. Returns None after the
    /// end of the run.
    pub fn next_event<E>(&mut self, queue: &mut Queue<E>) -> Option<E> {
        if self.is_over() {
            return None;
        }
        let (at_us, event) = queue.pop()?;
        self.now_us = at_us;
        self.steps += 1;
        Some(event)
    }

    /// Returns the current simulated time and the number of the current step.
    pub const fn time(&self) -> SimTime {
        SimTime { step: self.steps, at_us: self.now_us }
    }

    /// Returns the data needed to replay this simulation: its settings and all faults so far.
    pub fn schedule(&self) -> Schedule {
        let faults = self.choices.faults().clone();
        Schedule { plan: self.plan.clone(), deviations: faults }
    }

    /// Records an event in the trace, and in the hash that shows whether two runs are identical.
    ///
    /// `fingerprint` is a number that represents the event in the hash.
    pub fn record_and_hash(&mut self, node: Option<u8>, event: EventKind, fingerprint: u64) {
        self.add_to_hash(fingerprint);
        self.record(node, event);
    }

    /// Records a text in the trace, and in the hash that shows whether two runs are identical.
    ///
    /// `fingerprint` is a number that represents the text in the hash.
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
        let entry = self.new_trace_entry(node, event);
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

        let entry = self.new_trace_entry(Some(node), event);
        self.trace.record(entry, describe_payload);
    }

    const fn new_trace_entry(&self, node: Option<u8>, event: EventKind) -> Note {
        Note { step: self.steps, at_us: self.now_us, node, what: event }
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
        let (node, links) = if kind.is_network_fault() {
            (None, fault.links())
        } else {
            (Some(fault.node), NO_LINKS)
        };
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

    /// Returns the time that a message needs on a link without faults, in microseconds.
    pub fn link_delay_us(&self, message_id: Subject) -> u64 {
        self.rng_for(message_id).between(self.plan.link_us_min, self.plan.link_us_max)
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
        // The last phase of a run has no faults, so that the cluster can recover.
        if self.have_faults_ended() {
            return None;
        }

        // Decide at random whether the operation fails. `rate_factor` multiplies the usual odds.
        let fault = self.draw_fault(operation_id, |rates, rng| {
            draw_sync_error_or_power_failure(rates, rate_factor, rng)
        })?;
        self.coverage.count_fault(fault.kind);
        self.trace_disk_fault(node, fault);
        Some(fault)
    }

    fn trace_disk_fault(&mut self, node: u8, fault: Fault) {
        // Each disk fault has its own random seed, so the seed can stand for it in the run's hash.
        self.record_and_hash(Some(node), EventKind::Fault(fault), fault.crash_seed());
    }

    /// Decides at random whether a node's next disk operation fails. Returns the fault, or None.
    ///
    /// `rate_factor` multiplies the usual probability of a fault.
    pub fn draw_next_disk_fault(&mut self, node: u8, rate_factor: u32) -> Option<Fault> {
        let operation = self.next_disk_operation(node);
        self.draw_disk_fault(node, operation, rate_factor)
    }
}
