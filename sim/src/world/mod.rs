//! A whole simulated cluster in one thread.
//!
//! A [`World`] runs the engine's shipped Raft nodes on a simulated network, with simulated disks
//! and clocks. It takes one event at a time from a queue in the order of simulated time, such as
//! the arrival of a message or the sync of a batch. It passes the event to the node, carries out
//! the node's output, and checks the invariants that the event can affect. A [`Workload`] uses the
//! cluster; this module does not depend on what the workload does.
//!
//! All random decisions come from [`Choices`](crate::choices::Choices). Two runs with the same schedule are therefore
//! identical, and [`World::hash`] covers every effect to prove it.
//!
//! Terms:
//! - A *host* is a simulated computer with at most one node.
//! - The *generation* of a host is a counter that grows when its process starts or ends. An event
//!   of an earlier generation is ignored.
//! - A *crash seed* decides which unsynced data survives a crash.
//!
//! The submodules:
//! - `run` contains the time, the random choices and the record of a run, also for CRDT clusters.
//! - `node` contains the state of a host, `drive` its inputs and outputs, and `disk` its disk
//!   operations.
//! - `start` and `crash` start and end nodes, and `observe` checks invariants.
//! - `network` and `clock` simulate the environment, and `inject` and `lost` inject faults.
//! - `members` changes the membership, and `founding` and `founder` bootstrap a cluster.
//! - `heal` ends a run.

mod access;
mod bootstrap;
mod clock;
mod crash;
mod disk;
mod drive;
mod events;
mod fault_source;
mod founder;
mod heal;
mod inject;
mod lost;
mod members;
mod network;
mod node;
mod observe;
mod random_faults;
mod run;
mod start;
mod workload;

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::raft::{ClusterId, Identity, RequestId, first_snapshot};

pub(crate) use bootstrap::number_of;
pub use clock::{HostClock, WALL_START_MS};
use disk::crash_disk_with;
pub(crate) use disk::{
    DOWN_MIN_MS, SNAPSHOT_FAULT_FACTOR, SNAPSHOT_OPERATIONS, crash_disk, end_process,
    interrupted_opening, set_fault, write_delay_us,
};
pub(crate) use events::{Event, Queue, SentRequest};
pub use fault_source::FaultSource;
/// Former name of [`FaultSource`].
pub use fault_source::FaultSource as Deviations;
#[cfg(madsim)]
pub(crate) use heal::status_text;
pub(crate) use network::{Network, Packet};
pub use network::{link, links_between};
pub use node::{Host, host_of, raft_id};
pub(crate) use random_faults::{draw_message, draw_slot};
pub(crate) use run::{Run, Simulated};
pub(crate) use workload::Order;
pub use workload::{Context, Nodes, Summary, Workload};

use crate::faults::Fault;
use crate::invariants::{Checker, Invariant, Violation};
use crate::report::command::command_at;
use crate::rng::mix;
use crate::scenario::Plan;
use crate::trace::{EventKind, Filter, Payload};
use members::Operator;

/// Simulated cluster with its network, workload and invariants.
pub struct World {
    run: Run,
    queue: Queue<Event>,
    hosts: Vec<Host>,
    network: Network<Packet>,
    cluster: ClusterId,
    /// Number of joint configurations so far: membership changes with old and new voters.
    joint_configurations: u32,
    /// Number of requests so far, which is also the id of the last one.
    requests: u64,
    workload: Box<dyn Workload>,
    /// Requests and wake-ups of the workload that are not in the queue yet.
    orders: Vec<Order>,
    operator: Operator,
    checker: Checker,
    /// Invariants that a program has added to those of the simulator.
    added_invariants: Vec<Box<dyn Invariant>>,
    /// Fault that makes a majority lose its disks during the next election, or None.
    loss_in_election: Option<Fault>,
    /// True until half of the voters have had wrong clocks at the same time.
    clocks_are_trusted: bool,
    /// Number of leaders that could not determine the time at their election, because the clocks of
    /// too many nodes were wrong.
    leaders_without_clock: u64,
    /// Time by which keys may expire too late in each term, in microseconds. Keys expire by the
    /// timestamps that the leader writes to the log, and these may lag behind the true time.
    lags_us: BTreeMap<u64, u64>,
    /// Time until which faults other than message faults have affected the cluster, in
    /// microseconds.
    disturbed_until_us: u64,
    /// Number of messages that a fault dropped, duplicated or delayed.
    message_faults: u64,
}

impl World {
    /// Creates a cluster at the start of simulated time.
    ///
    /// The cluster is already bootstrapped, unless the plan requires that its nodes bootstrap it
    /// during the run.
    ///
    /// # Errors
    /// Returns the violated invariant if the start violates one.
    pub fn new(
        plan: Plan,
        fault_source: FaultSource,
        workload: Box<dyn Workload>,
        printed: Option<Filter>,
    ) -> Result<Self, Violation> {
        // Some hosts are spare: they have no node until one joins the cluster during the run.
        let hosts = u8::try_from(plan.nodes + plan.spares).expect("a world has few nodes");
        let mut world = Self {
            cluster: ClusterId(mix(plan.natural)),
            hosts: (0..hosts).map(Host::new).collect(),
            network: Network::new(),
            queue: Queue::default(),
            run: Run::new(plan, fault_source, printed),
            joint_configurations: 0,
            requests: 0,
            workload,
            orders: Vec::new(),
            operator: Operator::default(),
            checker: Checker::default(),
            added_invariants: Vec::new(),
            loss_in_election: None,
            clocks_are_trusted: true,
            leaders_without_clock: 0,
            lags_us: BTreeMap::new(),
            disturbed_until_us: 0,
            message_faults: 0,
        };
        world.schedule_first_events();
        world.call_workload(|workload, context| workload.start(context));
        world.schedule_orders();
        Ok(world)
    }

    /// Adds an invariant that is checked after every step.
    pub fn add_invariant(&mut self, invariant: Box<dyn Invariant>) {
        self.added_invariants.push(invariant);
    }

    /// Schedules the start of the nodes, the first time slot for faults, and the final repair.
    fn schedule_first_events(&mut self) {
        // The simulated cluster exists from the start of the run, or its nodes have to bootstrap it
        // while faults occur.
        let is_bootstrapped_in_run = self.run.plan.founding > 0;
        if is_bootstrapped_in_run {
            self.schedule_founders();
        } else {
            self.bootstrap_cluster();
        }

        // A random fault may begin in each time slot. At the end of the run, all faults are
        // repaired, and the cluster must recover.
        self.queue.push(SLOT_US, Event::Slot);
        self.queue.push(members::OPERATOR_INTERVAL_US, Event::RunOperator);
        self.queue.push(self.run.plan.duration_ms * 1_000, Event::Heal);
    }

    /// Writes the first state of the cluster to the disks of its members, and starts them.
    fn bootstrap_cluster(&mut self) {
        // The run begins with a cluster that already exists. All members start from the same first
        // snapshot, which contains the list of members.
        let founders = usize::try_from(self.run.plan.nodes).expect("a world has few nodes");
        let members: Vec<_> = self.hosts[..founders].iter().map(Host::member).collect();
        let epoch = mix(self.cluster.0);
        let snapshot = first_snapshot(self.cluster, epoch, UnixMillis(WALL_START_MS), &members);

        let options = self.run.plan.storage_options();
        for host in &mut self.hosts[..founders] {
            let identity = Identity { cluster: Some(self.cluster), ..Identity::new(host.id) };
            host.write_first_state(options, &identity, &snapshot);
            host.should_be_member = true;
            // Different start times prevent the nodes from ticking at the same moments.
            let start_us = u64::from(host.index) * START_INTERVAL_US;
            self.queue.push(start_us, Event::Start { host: host.index, generation: 0 });
        }
    }

    /// Runs all events until the end.
    ///
    /// # Errors
    /// Returns the first violated invariant.
    pub fn run(&mut self) -> Result<Summary, Violation> {
        Simulated::run(self)
    }

    /// Processes the next event. Returns false after the last one.
    ///
    /// # Errors
    /// Returns the invariant that the event violates.
    pub fn step(&mut self) -> Result<bool, Violation> {
        // Simulated time jumps to the next scheduled event, such as the arrival of a message. The
        // result is true while the run continues.
        let Some(event) = self.run.next_event(&mut self.queue) else { return Ok(false) };
        self.handle(event)?;

        // One kind of fault strikes at a certain moment of an election instead of a fixed time.
        if let Some(fault) = self.loss_in_election {
            self.lose_majority_in_newer_term(fault)?;
        }
        self.schedule_orders();
        if !self.added_invariants.is_empty() {
            self.check_added_invariants()?;
        }
        Ok(!self.run.is_over)
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        // Everything in the simulation happens as an event of the queue. The process for which this
        // one was scheduled may have ended since then, for example in a crash.
        if let Some((host, generation)) = event.process()
            && !self.is_current(host, generation)
        {
            return Ok(());
        }
        match event {
            Event::Tick { host, .. } => self.tick(host),
            Event::Deliver(packet) => self.deliver(packet),
            Event::Unreachable { host, peer, .. } => {
                self.call_node(host, |node, now| node.handle_unreachable(peer, now))
            }
            Event::DiskWrite { host, .. } => self.disk_write(host),
            Event::DiskSync { host, .. } => self.disk_sync(host),
            Event::SaveSnapshot { host, .. } => self.save_snapshot(host),
            Event::SaveFounderState { host, .. } => self.save_founder_state(host),
            Event::ReceiveRequest { host, request } => self.receive_request(host, request),
            Event::Wake { token } => {
                self.call_workload(|workload, context| workload.wake(token, context));
                Ok(())
            }
            Event::Start { host, .. } => self.start(host),
            Event::Resume { host, .. } => self.resume(host),
            Event::Crash { .. } if self.run.is_healed => Ok(()),
            Event::Crash { host, fault, .. } => {
                self.run.coverage.fault(fault.kind);
                let crash_seed = fault.set;
                self.crash(host, crash_seed, Some(fault.for_ms * 1_000))
            }
            Event::Slot => self.begin_slot(),
            Event::RunOperator => self.run_operator(),
            Event::EndFault(fault) => {
                self.end_fault(fault);
                Ok(())
            }
            Event::Heal => self.heal(),
            Event::ExpectLeader => self.expect_leader(),
            Event::ExpectResolved => self.expect_resolved(),
            Event::End => self.end(),
        }
    }

    /// Returns true if no process of the host has started or ended since this generation began.
    fn is_current(&self, host: u8, generation: u32) -> bool {
        self.hosts[usize::from(host)].generation == generation
    }

    /// Calls the workload with a context, through which it can send requests.
    fn call_workload(&mut self, action: impl FnOnce(&mut dyn Workload, &mut Context<'_>)) {
        // The workload consists of the simulated clients. The context shows them the state of the
        // cluster, and collects their requests and wake-ups in `orders`.
        let mut context = Context {
            now_us: self.run.now_us,
            step: self.run.steps,
            plan: &self.run.plan,
            nodes: &self.hosts,
            choices: &mut self.run.choices,
            coverage: &mut self.run.coverage,
            orders: &mut self.orders,
            requests: &mut self.requests,
        };
        action(self.workload.as_mut(), &mut context);
    }

    /// Schedules the requests and wake-ups that the workload has ordered.
    fn schedule_orders(&mut self) {
        // The workload (the simulated clients) cannot call a node directly. Each request reaches
        // its node as an event, a short time after the client has sent it.
        for order in self.orders.drain(..) {
            match order {
                Order::Wake { at_us, token } => self.queue.push(at_us, Event::Wake { token }),
                Order::Ask { node, id, request, patience_ms } => {
                    let request = Box::new(SentRequest { id, request, timeout_ms: patience_ms });
                    let at_us = self.run.now_us + CLIENT_DELAY_US;
                    self.queue.push(at_us, Event::ReceiveRequest { host: node, request });
                }
            }
        }
    }

    fn check_added_invariants(&mut self) -> Result<(), Violation> {
        // Programs that use the simulator as a library can add invariants of their own. Each of
        // them may read the whole world, so the list is taken out during the checks.
        let mut invariants = std::mem::take(&mut self.added_invariants);
        let result = invariants.iter_mut().try_for_each(|invariant| {
            let checked = invariant.check(self);
            checked.map_err(|details| invariant.promise().broken_in(invariant.location(), details))
        });
        self.added_invariants = invariants;
        result
    }

    /// Records the arrival of a request or the execution of a command, with its contents.
    fn record_with_contents(&mut self, node: u8, event: EventKind, number: u64) {
        let Self { run, workload, hosts, .. } = self;
        run.record_with_contents(node, event, number, |payload| {
            describe(workload.as_ref(), hosts, payload)
        });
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
        describe(self.workload.as_ref(), &self.hosts, payload)
    }
}

/// Returns the contents of a client request, or of a command that is in the log of any node.
fn describe(workload: &dyn Workload, hosts: &[Host], payload: Payload) -> Option<String> {
    match payload {
        Payload::Request(request) => workload.describe(RequestId(request)),
        Payload::Command(index) => {
            let mut nodes = hosts.iter().filter_map(Host::node);
            nodes.find_map(|node| command_at(node, index))
        }
    }
}

/// Result of an attempt to inject a fault into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Injection {
    /// The fault has taken effect.
    Done,
    /// The fault does not apply to the current state of the cluster, and has changed nothing.
    Skipped,
}

/// Event that the hash of a run represents by a fixed number.
///
/// The simulator hashes all events of a run, to check that another run with the same seed does
/// exactly the same. Most events have a number of their own, such as a log index. These have none.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HashedEvent {
    DamagedDisk = 1,
    FailedStart = 2,
    Tick = 3,
    Resume = 4,
    Repair = 5,
    ReplicaStop = 7,
}

/// Length of a time slot in microseconds. At most one fault begins in each slot.
pub(crate) const SLOT_US: u64 = 100_000;
/// Time between the starts of two members at the beginning of a run, in microseconds.
const START_INTERVAL_US: u64 = 7_919;
/// Type of the log entries that contain a command. All others change the membership.
///
/// A new leader begins its term with an entry of this type that contains no command.
const COMMAND_ENTRY: i32 = 0;
/// Delay of an event that follows directly from the current one, in microseconds.
const SHORTEST_DELAY_US: u64 = 1;
/// Delay between a client and its node, in microseconds.
const CLIENT_DELAY_US: u64 = 50;
