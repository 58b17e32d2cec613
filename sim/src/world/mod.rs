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
//! All random decisions come from [`Choices`]. Two runs with the same
//! schedule are therefore identical, and [`World::hash`] covers every effect to prove it. A *crash
//! seed* decides whether a crash is a power failure, and which unsynced data survives.
//!
//! The submodules, from the bottom:
//! - `events`, `gossip_packet` and `run` contain the time, the random choices and the trace.
//! - `clock`, `disk_faults` and `host` simulate a computer; `network` connects the computers.
//! - `replicas` and `raft` drive the two parts of a node, with their clients and their checks. Each
//!   has its own state, and borrows the run, the hosts and the network for one call. As in
//!   production, the Raft part starts the replicas; the replica part never calls the Raft part.
//! - `process` passes each event to its part. `inject` injects the faults, and repairs them.
//!   `bare_majority` repairs only some nodes, and `echo` repeats old messages.
//! - [`script`] runs a given list of events instead of the queue. `recorder` draws a run.

mod bare_majority;
mod clock;
mod disk_faults;
mod echo;
mod events;
mod gossip_packet;
mod host;
mod inject;
mod network;
mod node_set;
mod process;
mod raft;
mod recorder;
mod replicas;
mod run;
pub mod script;
#[cfg(test)]
mod tests;
mod workload;

pub use crate::faults::links::{link, links_between};
pub use crate::names::{host_of, raft_id};
pub use crate::trace::WALL_START_MS;
pub use clock::HostClock;
#[cfg(madsim)]
pub(crate) use disk_faults::{crash_and_maybe_lose_power, cut_power};
pub use host::Host;
pub use run::FaultSource;
pub(crate) use run::SLOT_US;
#[cfg(madsim)]
pub(crate) use workload::ClientAction;
pub use workload::{Context, Nodes, Summary, Workload};

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::choices::{Choices, Schedule};
use crate::coverage::Coverage;
use crate::panics;
use crate::promises::{Promise, Violation};
use crate::scenario::Plan;
use crate::trace::{Filter, Payload, SimTime, Trace};
use events::{Event, Packet};
use host::Hosts;
use network::Network;
use raft::{RaftCluster, RaftPart};
use recorder::Recorder;
use replicas::{ReplicaCluster, ReplicaPart};
use run::Run;

/// Simulated cluster with its network, its clients and its invariant checks.
pub struct World {
    run: Run,
    hosts: Hosts,
    network: Network<Packet>,
    raft: RaftCluster,
    replicas: ReplicaCluster,
    bare_majority: Option<bare_majority::BareMajority>,
    echo: Option<echo::Echo>,
    /// Invariants that the user has added with [`World::add_invariant`].
    custom_invariants: Vec<Box<dyn Invariant>>,
    recorder: Recorder,
    /// Does nothing unless the run is recorded. As a pointer, it keeps the recorder's code out of
    /// programs that draw no pages.
    after_event: fn(&mut Self),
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
            hosts: Hosts::new(host_count),
            network: Network::new(),
            raft: RaftCluster::new(&plan, workload),
            replicas: ReplicaCluster::new(&plan, host_count),
            bare_majority: None,
            echo: None,
            custom_invariants: Vec::new(),
            recorder: Recorder::default(),
            after_event: |_| {},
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
        if self.run.plan.has_raft() {
            self.raft_part().schedule_first_raft_nodes();
        } else {
            self.replica_part().schedule_first_replica_nodes();
        }
        self.copy_raft_members_to_replicas();

        if self.run.plan.has_replicas() {
            self.replica_part().start_replica_clients();
        }
        self.run.schedule_after(SLOT_US, Event::MaybeInjectFault);
        self.run.schedule_after(self.run.faults_end_us(), Event::Heal);
        if self.run.plan.has_raft() {
            self.raft_part().start_raft_clients();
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
        self.run_until(u64::MAX)
    }

    /// Like [`Self::run`], but stops after `end_us`, without the checks of the whole run.
    pub(crate) fn run_until(&mut self, end_us: u64) -> Result<Summary, Violation> {
        self.catch_panic(|world| {
            while world.step()? {
                if world.now_us() > end_us {
                    return Ok(Summary::default());
                }
            }
            world.finish()
        })
    }

    /// Like [`Self::run`], but also returns the events of the Raft nodes.
    #[cfg(not(target_family = "wasm"))]
    pub(crate) fn run_for_raft_events(
        &mut self,
    ) -> (Result<Summary, Violation>, Vec<plimsoll::raft::steps::Event>) {
        self.raft.checker.steps.recorded = Some(Vec::new());
        let result = self.run();

        // A violation can end the run before the check of the input that has caused it.
        let time = self.time();
        for index in self.hosts.indexes() {
            let member = &mut self.hosts[index].raft;
            if let Some(node) = &member.node {
                self.raft.checker.steps.check(node, &mut member.observer, time);
            }
        }
        (result, self.raft.checker.steps.recorded.take().unwrap_or_default())
    }

    pub(crate) const fn choices_mut(&mut self) -> &mut Choices {
        &mut self.run.choices
    }

    /// Returns the number of requests that the nodes have been sent, without those of the last check.
    pub(crate) fn request_count(&self) -> u64 {
        self.raft.latecomer.map_or(self.run.request_count, |(_, before)| before)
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
        let Some(event) = self.run.next_event() else { return Ok(false) };
        self.handle_event(event)?;
        self.raft_part().inject_pending_majority_loss()?;
        self.raft.workload.take_violation().map_or(Ok(()), Err)?;
        self.raft_part().schedule_client_actions();
        self.copy_raft_members_to_replicas();
        self.check_custom_invariants()?;
        Ok(!self.run.is_over())
    }

    const fn raft_part(&mut self) -> RaftPart<'_> {
        let Self { run, hosts, network, raft, replicas, .. } = self;
        RaftPart { run, hosts, network, raft, replicas }
    }

    /// Returns the replica part for a call that crashes no process. Others use `with_replicas`.
    const fn replica_part(&mut self) -> ReplicaPart<'_> {
        let Self { run, hosts, network, replicas, .. } = self;
        ReplicaPart { run, hosts, network, replicas }
    }

    fn with_replicas<T>(
        &mut self,
        call: impl FnOnce(&mut ReplicaPart<'_>) -> Result<T, Violation>,
    ) -> Result<T, Violation> {
        self.raft_part().with_replicas(call)
    }

    fn handle_event(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Process(process, event) => self.handle_process_event(process, event)?,
            Event::Deliver(packet) => self.deliver(packet)?,
            Event::MaybeInjectFault => self.maybe_inject_fault()?,
            Event::EndFault(fault) => self.end_fault(fault),
            Event::Heal => self.heal()?,
            Event::Raft(event) => self.raft_part().handle_raft_event(event)?,
            Event::Replicas(event) => {
                self.with_replicas(|part| part.handle_replica_event(event))?
            }
        }
        (self.after_event)(self);
        Ok(())
    }

    fn copy_raft_members_to_replicas(&mut self) {
        if self.run.plan.has_raft() && self.run.plan.has_replicas() {
            self.replica_part().follow_raft_membership();
        }
    }

    fn check_custom_invariants(&mut self) -> Result<(), Violation> {
        // Each check borrows all of `self`, so we take the list out and put it back afterwards.
        let mut invariants = std::mem::take(&mut self.custom_invariants);
        let result = invariants.iter_mut().try_for_each(|invariant| {
            let result = invariant.check(self);
            result.map_err(|details| invariant.promise().broken_in(invariant.location(), details))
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

    /// Returns the current simulated time and the number of the current step.
    #[must_use]
    pub const fn time(&self) -> SimTime {
        self.run.time()
    }

    /// Returns the data needed to replay this simulation: its settings and all faults so far.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        self.run.schedule()
    }

    /// Returns the number of faults that were skipped, for example because their node was down.
    #[must_use]
    pub fn skipped(&self) -> usize {
        self.run.choices.skipped()
    }

    /// Returns a hash of all simulated events so far.
    ///
    /// Two simulations with the same seed must have the same hash.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.run.hash
    }

    /// Returns the number of events processed so far.
    #[must_use]
    pub const fn steps(&self) -> u64 {
        self.run.steps
    }

    /// Returns the simulated time in microseconds.
    #[must_use]
    pub const fn now_us(&self) -> u64 {
        self.run.now_us
    }

    /// Returns all simulated computers, including those whose node is not running.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns how often each kind of fault and each rare case has occurred in this simulation.
    #[must_use]
    pub const fn coverage(&self) -> &Coverage {
        &self.run.coverage
    }

    /// Returns the list of recent events, for failure reports.
    #[must_use]
    pub const fn trace(&self) -> &Trace {
        &self.run.trace
    }

    /// Returns true once the simulation has processed its last event.
    pub(crate) const fn is_over(&self) -> bool {
        self.run.is_over()
    }

    /// Describes a client request or a logged command for the trace, or returns None.
    pub(crate) fn describe(&self, payload: Payload) -> Option<String> {
        let replica_request = self.replicas.clients.describe_payload(payload);
        replica_request.or_else(|| self.raft.describe(&self.hosts, payload))
    }

    /// Describes the state of each node, for failure reports.
    #[must_use]
    pub fn overview(&self) -> String {
        let member_list =
            self.run.plan.has_replicas().then(|| self.replicas.describe_member_list());
        let hosts = self.hosts.iter().map(|host| host.describe(self.run.now_us));
        member_list.into_iter().chain(hosts).collect::<Vec<_>>().join("\n")
    }
}

/// A custom invariant that the simulator checks after every step.
pub trait Invariant {
    /// Returns the name and the description of this invariant, for failure reports.
    fn promise(&self) -> Promise;

    /// Checks the invariant against the current state of the simulated cluster.
    ///
    /// # Errors
    /// Returns a description of the violation. If the description contains words such as `step 12`,
    /// `request 7` or `index 40`, the failure report also lists the related events.
    fn check(&mut self, world: &World) -> Result<(), String>;

    /// Returns the location of this check for failure reports. The default is the name of the type.
    fn location(&self) -> &'static str {
        std::any::type_name::<Self>()
    }
}
