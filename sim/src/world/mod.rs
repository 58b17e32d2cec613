//! A whole simulated cluster in one thread.
//!
//! A [`World`] runs the engine's shipped Raft nodes on a simulated network, with simulated disks
//! and clocks. It takes one event at a time from a queue in the order of simulated time, such as
//! the arrival of a message or the sync of a batch. It passes the event to the node, carries out
//! the node's output, and checks the invariants that the event can affect.
//!
//! All random decisions come from [`Choices`](crate::choices::Choices). Two runs with the same
//! schedule are therefore identical, and [`World::hash`] covers every effect to prove it.
//!
//! Terms:
//! - A *host* is a simulated computer with at most one node.
//! - The [`Workload`] uses the cluster. It usually consists of simulated clients.
//! - The *operator* is a simulated person who changes the membership and replaces disks.
//! - A *crash seed* decides whether a crash is a power failure, and which unsynced data survives.
//!
//! The submodules:
//! - `run` and `events` contain the time, the random choices and the trace, also for CRDT clusters.
//! - `trace_events` and `situations` record events for the trace and the coverage report.
//! - `host`, `network` and `clock` simulate the environment of a node.
//! - `inputs`, `outputs` and `disk` drive a running node. `start` and `crash` start and stop it.
//! - `bootstrap` and `bootstrap_node` start a cluster, and `operator` changes its membership.
//! - `random_faults` and `disk_faults` choose faults. `inject` and `lost_majority` inject them.
//! - `checks`, `expiry` and `stability` check invariants during a run, and `heal` at its end.

mod access;
mod bootstrap;
mod bootstrap_node;
mod checks;
mod clock;
mod crash;
mod disk;
mod disk_faults;
mod events;
mod expiry;
mod heal;
mod host;
mod inject;
mod inputs;
mod lost_majority;
mod network;
mod operator;
mod outputs;
mod random_faults;
mod run;
mod situations;
mod stability;
mod start;
mod trace_events;
mod workload;

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::raft::{ClusterId, Identity, Member, RequestId, first_snapshot};
use plimsoll::storage::SnapshotMeta;

pub(crate) use bootstrap::hello_fingerprint;
pub use clock::{HostClock, WALL_START_MS};
pub(crate) use disk::{SNAPSHOT_DURATION_FACTOR, write_delay_us};
#[cfg(madsim)]
pub(crate) use disk_faults::cut_power;
pub(crate) use disk_faults::{
    DOWN_MIN_MS, RARE_OPERATION_FAULT_FACTOR, arm_disk_fault, crash_and_maybe_lose_power,
    disk_after_failed_open,
};
pub(crate) use events::Queue;
#[cfg(madsim)]
pub(crate) use heal::status_text;
pub use host::{Host, host_of, raft_id};
pub(crate) use network::{Network, Packet};
pub use network::{link, links_between};
pub(crate) use random_faults::{draw_message_fault, draw_slot_fault};
pub use run::FaultSource;
/// Source of the faults in a simulated cluster. This is the former name of [`FaultSource`].
pub use run::FaultSource as Deviations;
pub(crate) use run::{Run, Simulated};
pub(crate) use workload::ClientAction;
pub use workload::{Context, Nodes, Summary, Workload};

use crate::faults::Fault;
use crate::invariants::{Checker, Invariant, Violation};
use crate::report::command::command_at;
use crate::rng::mix;
use crate::scenario::Plan;
use crate::trace::{Filter, Payload};
use events::{Event, HostIndex, ProcessEvent, ProcessId, SentRequest};
use expiry::ClockErrors;
use host::Hosts;
use operator::{OPERATOR_INTERVAL_US, Operator};
use stability::Stability;

/// Interval at which the simulator decides whether to inject a fault, in microseconds.
pub(crate) const SLOT_US: u64 = 100_000;
/// Time between the starts of two members at the beginning of a run, in microseconds.
const START_INTERVAL_US: u64 = 7_919;
/// Shortest delay with which the simulator schedules a later event, in microseconds.
const SHORTEST_DELAY_US: u64 = 1;
/// Time that a request needs from a client to its node, in microseconds.
const CLIENT_DELAY_US: u64 = 50;

/// Simulated Raft cluster with its network, its clients and its invariant checks.
pub struct World {
    run: Run,
    queue: Queue<Event>,
    hosts: Hosts,
    network: Network<Packet>,
    cluster: ClusterId,
    /// Number of times that the cluster has entered Raft's joint consensus.
    joint_configuration_count: u32,
    /// Number of requests sent to the simulated nodes so far. The nth request gets the id n.
    request_count: u64,
    workload: Box<dyn Workload>,
    /// Actions of the simulated clients (requests and timers) that still have to be scheduled.
    client_actions: Vec<ClientAction>,
    operator: Operator,
    checker: Checker,
    /// Invariants that the user has added with [`World::add_invariant`].
    custom_invariants: Vec<Box<dyn Invariant>>,
    /// Postponed fault that will destroy all disks but one during the next election, or None.
    pending_majority_loss: Option<Fault>,
    clock_errors: ClockErrors,
    stability: Stability,
}

impl World {
    /// Creates a simulated cluster.
    ///
    /// The cluster is already bootstrapped, unless the plan requires that its nodes bootstrap it
    /// during the run.
    ///
    /// # Errors
    /// Never fails at present, because no node starts before the first step.
    pub fn new(
        plan: Plan,
        fault_source: FaultSource,
        workload: Box<dyn Workload>,
        print_filter: Option<Filter>,
    ) -> Result<Self, Violation> {
        // Spare hosts stay idle until a new node joins the cluster.
        let host_count = u8::try_from(plan.nodes + plan.spares).expect("a world has few hosts");
        let cluster = random_cluster_id(&plan);
        let mut world = Self {
            run: Run::new(plan, fault_source, print_filter),
            queue: Queue::default(),
            hosts: Hosts::new(host_count),
            network: Network::new(),
            cluster,
            joint_configuration_count: 0,
            request_count: 0,
            workload,
            client_actions: Vec::new(),
            operator: Operator::default(),
            checker: Checker::default(),
            custom_invariants: Vec::new(),
            pending_majority_loss: None,
            clock_errors: ClockErrors::default(),
            stability: Stability::default(),
        };
        world.schedule_first_events();

        // Start the workload (the simulated clients), and schedule its first requests and timers.
        world.call_workload(|workload, context| workload.start(context));
        world.schedule_client_actions();
        Ok(world)
    }

    /// Adds an invariant that is checked after every step.
    pub fn add_invariant(&mut self, invariant: Box<dyn Invariant>) {
        self.custom_invariants.push(invariant);
    }

    fn schedule_first_events(&mut self) {
        if self.bootstrap_node_count() == 0 {
            self.create_bootstrapped_cluster();
        } else {
            self.schedule_bootstrap_nodes();
        }
        self.schedule_after(SLOT_US, Event::MaybeInjectFault);
        self.schedule_after(OPERATOR_INTERVAL_US, Event::RunOperator);
        self.schedule_after(self.run.plan.duration_ms * 1_000, Event::Heal);
    }

    /// Creates a cluster whose members are already bootstrapped, and schedules their starts.
    fn create_bootstrapped_cluster(&mut self) {
        // Instead of letting the nodes agree on a new cluster, we write the result straight to
        // their disks: the same first snapshot for all members, and an identity for each.
        let member_count = self.initial_member_count();
        let members: Vec<_> = self.hosts.iter().take(member_count).map(Host::member).collect();
        let snapshot = first_snapshot_of_cluster(self.cluster, &members);

        for index in self.hosts.indexes().take(member_count) {
            let host = &mut self.hosts[index];
            let identity = Identity { cluster: Some(self.cluster), ..Identity::new(host.id) };
            host.write_first_state(self.run.plan.storage_options(), &identity, &snapshot);
            host.should_be_member = true;

            // Stagger the starts, so that the nodes do not tick at the same moments.
            self.schedule_start(index, u64::from(index) * START_INTERVAL_US);
        }
    }

    /// Returns the number of members with which the cluster starts.
    fn initial_member_count(&self) -> usize {
        usize::try_from(self.run.plan.nodes).expect("a world has few hosts")
    }

    /// Runs the simulation to its end, and returns the counts of the client operations.
    ///
    /// # Errors
    /// Returns the first violated invariant.
    pub fn run(&mut self) -> Result<Summary, Violation> {
        Simulated::run(self)
    }

    /// Processes the next simulated event. Returns false if the simulation has ended.
    ///
    /// # Errors
    /// Returns the invariant that the event violates.
    pub fn step(&mut self) -> Result<bool, Violation> {
        let Some(event) = self.run.next_event(&mut self.queue) else { return Ok(false) };
        self.handle_event(event)?;
        self.inject_pending_majority_loss()?;
        self.schedule_client_actions();
        self.check_custom_invariants()?;

        let has_more_steps = !self.run.is_over;
        Ok(has_more_steps)
    }

    fn handle_event(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Process(process, event) => self.handle_process_event(process, event)?,
            Event::Deliver(packet) => self.deliver(packet)?,
            Event::ReceiveRequest { node, request } => self.receive_request(node, request)?,
            Event::WorkloadTimer { token } => {
                self.call_workload(|workload, context| workload.wake(token, context));
            }
            Event::MaybeInjectFault => self.maybe_inject_fault()?,
            Event::EndFault(fault) => self.end_fault(fault),
            // The operator is a simulated administrator who replaces disks and changes members.
            Event::RunOperator => self.run_operator()?,
            Event::Heal => self.heal()?,
            Event::ExpectLeader => self.expect_leader()?,
            Event::ExpectOperationsFinished => self.check_operations_and_schedule_end()?,
            Event::EndRun => self.end_run()?,
        }
        Ok(())
    }

    fn handle_process_event(
        &mut self,
        process: ProcessId,
        event: ProcessEvent,
    ) -> Result<(), Violation> {
        // Drop the event if its process has ended since the event was scheduled.
        let index = process.host;
        if self.hosts[index].current_process() != process {
            return Ok(());
        }

        // A paused process can't use its disk, so disk operations wait until the process resumes.
        // Other events, such as a crash, don't have to wait.
        if self.hosts[index].is_paused() && event.is_disk_operation() {
            self.hosts[index].postpone(Event::Process(process, event));
            return Ok(());
        }

        match event {
            ProcessEvent::Start => self.start(index),
            ProcessEvent::Tick => self.tick(index),
            ProcessEvent::Unreachable { peer } => {
                self.call_node(index, |node, now| node.handle_unreachable(peer, now))
            }
            ProcessEvent::WriteBatch => self.write_batch(index),
            ProcessEvent::SyncBatch => self.sync_batch(index),
            ProcessEvent::SaveSnapshot => self.save_snapshot(index),
            ProcessEvent::SaveBootstrapState => self.save_bootstrap_state(index),
            ProcessEvent::Resume => self.resume(index),
            // The last phase of a run has no faults, so we drop a crash that was scheduled earlier.
            ProcessEvent::Crash(_) if self.run.have_faults_ended() => Ok(()),
            ProcessEvent::Crash(fault) => {
                self.run.coverage.count_fault(fault.kind);
                self.crash_and_restart(index, fault.crash_seed(), fault.duration_us())
            }
        }
    }

    fn schedule_after(&mut self, delay_us: u64, event: Event) {
        self.queue.push(self.run.now_us + delay_us, event);
    }

    /// Schedules an event for a node's current process. The event is dropped if the process crashes
    /// first.
    fn schedule_for_process(&mut self, index: HostIndex, delay_us: u64, event: ProcessEvent) {
        let process = self.hosts[index].current_process();
        self.schedule_after(delay_us, Event::Process(process, event));
    }

    fn call_workload(&mut self, call: impl FnOnce(&mut dyn Workload, &mut Context<'_>)) {
        // Give the workload (the simulated clients) access to the simulation.
        let mut context = Context {
            now_us: self.run.now_us,
            step: self.run.steps,
            plan: &self.run.plan,
            nodes: &*self.hosts,
            choices: &mut self.run.choices,
            coverage: &mut self.run.coverage,
            // The clients add their actions, such as sending a request, to this list.
            orders: &mut self.client_actions,
            // The clients take their request ids from this counter.
            requests: &mut self.request_count,
        };
        call(self.workload.as_mut(), &mut context);
    }

    fn schedule_client_actions(&mut self) {
        // The simulated clients can't reach the event queue. They leave a list of actions instead,
        // and we turn each action into an event.
        for action in self.client_actions.drain(..) {
            match action {
                // A client sets a timer. It gets the token back, to recognize which timer fired.
                ClientAction::Wake { at_us, token } => {
                    self.queue.push(at_us, Event::WorkloadTimer { token });
                }
                // A client sends a request, which reaches the node after a short network delay.
                ClientAction::Ask { node, id, request, patience_ms: timeout_ms } => {
                    let request = Box::new(SentRequest { id, request, timeout_ms });
                    let arrival_us = self.run.now_us + CLIENT_DELAY_US;
                    self.queue.push(arrival_us, Event::ReceiveRequest { node, request });
                }
            }
        }
    }

    fn check_custom_invariants(&mut self) -> Result<(), Violation> {
        // Each check borrows all of `self`, so we take the list out and put it back afterwards.
        let mut invariants = std::mem::take(&mut self.custom_invariants);
        let result = invariants.iter_mut().try_for_each(|invariant| {
            invariant.check(self).map_err(|details| violation_of(invariant.as_ref(), details))
        });
        self.custom_invariants = invariants;
        result
    }
}

impl Simulated for World {
    fn state(&self) -> &Run {
        &self.run
    }

    fn step(&mut self) -> Result<bool, Violation> {
        Self::step(self)
    }

    fn finish(&mut self) -> Result<Summary, Violation> {
        self.workload.finish()
    }

    fn overview(&self) -> String {
        Self::overview(self)
    }

    fn describe(&self, payload: Payload) -> Option<String> {
        describe_payload(self.workload.as_ref(), &self.hosts, payload)
    }
}

/// Returns a random-looking cluster id that depends only on the seed in the simulation's settings.
fn random_cluster_id(plan: &Plan) -> ClusterId {
    ClusterId(mix(plan.fault_free_seed()))
}

fn first_snapshot_of_cluster(cluster: ClusterId, members: &[Member]) -> (SnapshotMeta, Bytes) {
    // The epoch is a random number in every key's version. We simply hash the cluster id.
    let epoch = mix(cluster.0);
    first_snapshot(cluster, epoch, UnixMillis(WALL_START_MS), members)
}

/// Returns true if a log entry with this raft-rs entry type changes the membership.
const fn is_membership_change(entry_type: i32) -> bool {
    const NORMAL_ENTRY_TYPE: i32 = 0;
    entry_type != NORMAL_ENTRY_TYPE
}

/// Creates the violation for a user-defined invariant that has failed.
fn violation_of(invariant: &dyn Invariant, details: String) -> Violation {
    // The promise has the invariant's name, and the location says where the invariant is defined.
    invariant.promise().broken_in(invariant.location(), details)
}

/// Describes a client request or a logged command for the trace. Returns None if it isn't found.
fn describe_payload(workload: &dyn Workload, hosts: &[Host], payload: Payload) -> Option<String> {
    match payload {
        Payload::Request(request) => workload.describe(RequestId(request)),
        Payload::Command(log_index) => {
            let mut nodes = hosts.iter().filter_map(Host::node);
            nodes.find_map(|node| command_at(node, log_index))
        }
    }
}

/// Result of an attempt to inject a fault into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Injection {
    /// The fault has taken effect.
    Done,
    /// The fault is not possible in the current state of the cluster, and has changed nothing.
    Skipped,
}

/// Simulator events that carry no data, each with a fixed number.
///
/// The simulator hashes all events to check that a run is repeatable. For these events, it hashes
/// the fixed number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HashedEvent {
    DamagedDisk = 1,
    FailedStart = 2,
    Tick = 3,
    Resume = 4,
    Repair = 5,
    ReplicaStop = 7,
}

impl HashedEvent {
    /// Returns the event's fixed number. The simulator hashes it to check that a run is repeatable.
    const fn fingerprint(self) -> u64 {
        self as u64
    }
}
