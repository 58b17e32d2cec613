//! A whole simulated cluster in one thread.
//!
//! A [`World`] consists of *hosts*, simulated computers with a clock and a disk, and of the network
//! between them. The process on a host runs what a real node runs: a Raft member and CRDT replicas.
//! The [`Plan`] of a run says which of these two parts take part.
//!
//! The world takes one event at a time from a queue in the order of simulated time, such as the
//! arrival of a message or the sync of a batch. It passes the event to the node, carries out the
//! node's output, and checks the invariants that the event can affect. At the end, it repairs all
//! faults, and the cluster must recover.
//!
//! All random decisions come from [`Choices`](crate::choices::Choices). Two runs with the same
//! schedule are therefore identical, and [`World::hash`] covers every effect to prove it. A *crash
//! seed* decides whether a crash is a power failure, and which unsynced data survives.
//!
//! The submodules:
//! - `run`, `events` and `trace_events` contain the time, the random choices and the trace.
//! - `host`, `process` and `clock` simulate a computer; `network` and `delivery` connect them.
//! - `inject` and `disk_faults` inject the faults, and `heal` ends them.
//! - `raft` and `replicas` drive the two parts of a node, with their clients and their checks.
//! - [`script`] runs a given list of events instead of the queue.

mod access;
mod clock;
mod delivery;
mod disk_faults;
mod events;
mod heal;
mod host;
mod inject;
mod network;
mod process;
mod raft;
pub(crate) mod replicas;
mod run;
pub mod script;
#[cfg(test)]
mod tests;
mod trace_events;
mod workload;

use std::panic::{AssertUnwindSafe, catch_unwind};

pub use crate::faults::links::{link, links_between};
pub use clock::{HostClock, WALL_START_MS};
#[cfg(madsim)]
pub(crate) use disk_faults::{crash_and_maybe_lose_power, cut_power};
pub use host::{Host, host_of, raft_id};
#[cfg(madsim)]
pub(crate) use raft::status_text;
pub(crate) use raft::{RaftPacket, hello_fingerprint};
pub use run::FaultSource;
/// Source of the faults in a simulated cluster. This is the former name of [`FaultSource`].
pub use run::FaultSource as Deviations;
pub(crate) use workload::ClientAction;
pub use workload::{Context, Nodes, Summary, Workload};

use crate::panics;
use crate::promises::{Invariant, Violation};
use crate::scenario::Plan;
use crate::trace::Filter;
use disk_faults::{
    DOWN_MIN_MS, DiskCrash, POWER_FAILURE_SEED, RARE_OPERATION_FAULT_FACTOR, arm_disk_fault,
    disk_after_failed_open,
};
use events::{Event, HostIndex, ProcessEvent, Queue};
use host::Hosts;
use network::{Network, Packet};
use raft::{RaftCluster, SNAPSHOT_DURATION_FACTOR, write_delay_us};
use replicas::ReplicaCluster;
use run::Run;
use trace_events::{HashedEvent, WHOLE_CLUSTER};

/// Interval at which the simulator decides whether to inject a fault, in microseconds.
const SLOT_US: u64 = 100_000;
/// Time between the starts of two members at the beginning of a run, in microseconds.
const START_INTERVAL_US: u64 = 7_919;
/// Delay for an event that should happen as soon as possible, in microseconds.
const SHORTEST_DELAY_US: u64 = 1;

/// Simulated cluster with its network, its clients and its invariant checks.
pub struct World {
    run: Run,
    queue: Queue<Event>,
    hosts: Hosts,
    network: Network<Packet>,
    /// Number of requests sent to the simulated nodes so far. The nth request gets the id n.
    request_count: u64,
    raft: RaftCluster,
    replicas: ReplicaCluster,
    /// Invariants that the user has added with [`World::add_invariant`].
    custom_invariants: Vec<Box<dyn Invariant>>,
}

impl World {
    /// Creates a simulated cluster.
    ///
    /// The plan decides whether the cluster exists from the start, or the nodes bootstrap it.
    /// `workload` sends the requests to Raft, if Raft runs. CRDT replicas have built-in clients.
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
        let mut world = Self {
            queue: Queue::default(),
            hosts: Hosts::new(host_count),
            network: Network::new(),
            request_count: 0,
            raft: RaftCluster::new(&plan, workload),
            replicas: ReplicaCluster::new(&plan, host_count),
            custom_invariants: Vec::new(),
            run: Run::new(plan, fault_source, print_filter),
        };
        world.schedule_first_events();
        Ok(world)
    }

    /// Adds an invariant that is checked after every step.
    pub fn add_invariant(&mut self, invariant: Box<dyn Invariant>) {
        self.custom_invariants.push(invariant);
    }

    fn schedule_first_events(&mut self) {
        // A node runs a Raft member, CRDT replicas, or both. Raft members start their own replicas.
        if self.run.plan.has_raft() {
            self.schedule_first_raft_nodes();
        } else {
            self.schedule_first_replica_nodes();
        }
        self.copy_raft_members_to_replicas();

        // Start the clients and the faults. All faults end (heal) some time before the run ends.
        if self.run.plan.has_replicas() {
            self.start_replica_clients();
        }
        self.schedule_after(SLOT_US, Event::MaybeInjectFault);
        self.schedule_after(self.run.faults_end_us(), Event::Heal);
        if self.run.plan.has_raft() {
            self.start_raft_clients();
        }
    }

    /// Runs the simulation to its end, and returns the counts of the client operations.
    ///
    /// If most Raft operations or most CRDT operations have an unknown outcome, returns only the
    /// counts of that group, so that the other group cannot hide the problem.
    ///
    /// # Errors
    /// Returns the first violated invariant.
    pub fn run(&mut self) -> Result<Summary, Violation> {
        self.catch_panic(|world| {
            while world.step()? {}
            world.finish()
        })
    }

    /// Calls `run_to_end`, and reports a panic as a violation by the node of the last trace entry.
    pub(crate) fn catch_panic(
        &mut self,
        run_to_end: impl FnOnce(&mut Self) -> Result<Summary, Violation>,
    ) -> Result<Summary, Violation> {
        catch_unwind(AssertUnwindSafe(|| run_to_end(self))).unwrap_or_else(|panic| {
            let last_active_node = self.run.trace.notes().back().and_then(|entry| entry.node);
            Err(panics::violation(&*panic, last_active_node))
        })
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
        self.copy_raft_members_to_replicas();
        self.check_custom_invariants()?;
        Ok(!self.run.is_over())
    }

    fn handle_event(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Process(process, event) => self.handle_process_event(process, event)?,
            Event::Deliver(packet) => self.deliver(packet)?,
            Event::MaybeInjectFault => self.maybe_inject_fault()?,
            Event::EndFault(fault) => self.end_fault(fault),
            Event::Heal => self.heal()?,
            Event::Raft(event) => self.handle_raft_event(event)?,
            Event::Replicas(event) => self.handle_replica_event(event)?,
        }
        Ok(())
    }

    fn copy_raft_members_to_replicas(&mut self) {
        if self.run.plan.has_raft() && self.run.plan.has_replicas() {
            self.follow_raft_membership();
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

    /// Checks the results of the clients, and returns the counts of their operations.
    fn finish(&mut self) -> Result<Summary, Violation> {
        let replica_summary = self.replicas.clients.summary();
        if !self.run.plan.has_raft() {
            return Ok(replica_summary);
        }
        let raft_summary = self.raft.workload.finish()?;
        self.raft.checker.steps.finish()?;
        Ok(raft_summary.combine(replica_summary))
    }

    fn schedule_after(&mut self, delay_us: u64, event: impl Into<Event>) {
        self.queue.push(self.run.now_us + delay_us, event.into());
    }

    const fn next_request_number(&mut self) -> u64 {
        self.request_count += 1;
        self.request_count
    }
}

/// Creates the violation for a user-defined invariant that has failed.
fn violation_of(invariant: &dyn Invariant, details: String) -> Violation {
    invariant.promise().broken_in(invariant.location(), details)
}

/// Result of an attempt to inject a fault into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Injection {
    /// The fault has taken effect.
    Done,
    /// The fault is not possible in the current state of the cluster, and has changed nothing.
    Skipped,
}
