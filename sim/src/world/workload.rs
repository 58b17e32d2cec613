//! Interface between a simulated cluster and the code that uses it.
//!
//! A [`Workload`] receives the events of the cluster and sends requests through a [`Context`]. The
//! clients in [`crate::client`] are one workload; other programs can add their own. A workload
//! should take its random numbers from the run's [`Choices`], so that the run is repeatable.

use plimsoll::check::history::LogPosition;
use plimsoll::kv::StateMachine;
use plimsoll::raft::{AppliedCommand, Node, Request, RequestId, Response, Role, StateChange};

use super::node::Host;
use crate::choices::{Choices, Subject};
use crate::coverage::Coverage;
use crate::invariants::Violation;
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::trace::SimTime;

/// Code that uses a simulated cluster, such as its clients.
///
/// Nodes are numbered from 0.
pub trait Workload {
    /// Starts the workload, at the beginning of the run.
    fn start(&mut self, context: &mut Context<'_>);

    /// Handles a wake-up that the workload has scheduled with [`Context::wake_at`]. `token` is the
    /// number that it passed there.
    fn wake(&mut self, token: u32, context: &mut Context<'_>);

    /// Handles the response to a request.
    ///
    /// After a successful read, the workload reads the data from the node's current state machine.
    fn respond(&mut self, node: u8, response: Response, context: &mut Context<'_>);

    /// Handles a request that failed because the node is not running.
    fn refuse(&mut self, node: u8, request: RequestId, context: &mut Context<'_>) {
        let _ = (node, request, context);
    }

    /// Handles a command that a node has applied to its state machine, or a snapshot that has
    /// replaced the state machine.
    ///
    /// `is_new` is true if no other node has applied this command before.
    fn progress(
        &mut self,
        node: u8,
        progress: &StateChange,
        is_new: bool,
        context: &mut Context<'_>,
    ) {
        let _ = (node, progress, is_new, context);
    }

    /// Handles the end of a node's process, which closes all connections to the node.
    fn end_node(&mut self, node: u8, context: &mut Context<'_>) {
        let _ = (node, context);
    }

    /// Handles the repair of all faults, shortly before the end of the run. The workload must start
    /// no new operations after this call.
    fn heal(&mut self, context: &mut Context<'_>);

    /// Returns the number of unfinished operations.
    fn pending(&self) -> usize {
        0
    }

    /// Handles the recovery of a cluster from one node, after a majority of disks was lost.
    ///
    /// The recovery applies all commands in the survivor's log. `applied` contains those that no
    /// node had applied before. `label` is the log position at which the recovered cluster begins.
    fn recover(
        &mut self,
        applied: &[AppliedCommand],
        label: LogPosition,
        context: &mut Context<'_>,
    ) {
        let _ = (applied, label, context);
    }

    /// Returns the contents of a request for traces and failure reports.
    fn describe(&self, request: RequestId) -> Option<String> {
        let _ = request;
        None
    }

    /// Returns one line of text for each unfinished operation, for failure reports.
    ///
    /// If the line contains `request` and a number, the report also shows the events of that
    /// request.
    fn describe_pending(&self) -> Vec<String> {
        Vec::new()
    }

    /// Ends the run and returns its summary.
    ///
    /// # Errors
    /// Returns the invariant that the results violate.
    fn finish(&mut self) -> Result<Summary, Violation>;
}

/// Numbers of operations in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of operations that were started.
    pub operations: u64,
    /// Number of operations with a known outcome.
    pub definite: u64,
}

/// State of the nodes that a workload may use.
pub trait Nodes {
    /// Returns the nodes to which clients send requests. Some of them may be down.
    fn known(&self) -> Vec<u8>;

    /// Returns the nodes that are members, or will be after the current membership changes.
    fn wanted(&self) -> Vec<u8>;

    /// Returns the state machine of a node, or None if the node does not run.
    fn machine(&self, node: u8) -> Option<&StateMachine>;

    /// Returns true if a node considers itself the leader.
    fn leads(&self, node: u8) -> bool;
}

impl Nodes for Vec<Host> {
    fn known(&self) -> Vec<u8> {
        // Clients also try the first members while these are down, as in a real configuration.
        let is_known = |host: &&Host| host.is_up() || host.index() < FIRST_MEMBERS;
        self.iter().filter(is_known).map(Host::index).collect()
    }

    fn wanted(&self) -> Vec<u8> {
        self.iter().filter(|host| host.should_be_member).map(Host::index).collect()
    }

    fn machine(&self, node: u8) -> Option<&StateMachine> {
        self[usize::from(node)].node().map(Node::machine)
    }

    fn leads(&self, node: u8) -> bool {
        self[usize::from(node)].node().is_some_and(|node| node.role() == Role::Leader)
    }
}

/// Number of nodes whose addresses all clients know from the start. A client may try these nodes
/// even while they are down.
const FIRST_MEMBERS: u8 = 3;

/// Access of a workload to the simulated cluster.
pub struct Context<'a> {
    /// Simulated time in microseconds.
    pub now_us: u64,
    /// Settings of the run.
    pub plan: &'a Plan,
    /// State of the nodes.
    pub nodes: &'a dyn Nodes,
    /// Random choices of the run.
    pub choices: &'a mut Choices,
    /// Counts of the faults and situations that have occurred.
    pub coverage: &'a mut Coverage,
    /// Number of the current simulation step.
    pub(crate) step: u64,
    /// Requests and wake-ups that the workload orders during a call. The simulator carries them out
    /// as soon as the workload returns.
    pub(crate) orders: &'a mut Vec<Order>,
    /// Number of requests so far, which is also the id of the last one.
    pub(crate) requests: &'a mut u64,
}

/// Action that a workload orders from the simulator.
#[derive(Debug)]
pub(crate) enum Order {
    /// Send a request to a node, which must respond within `patience_ms` milliseconds.
    Ask { node: u8, id: RequestId, request: Request, patience_ms: u64 },
    /// Call [`Workload::wake`] with the token at a simulated time in microseconds.
    Wake { at_us: u64, token: u32 },
}

impl Context<'_> {
    /// Sends a request to a node, and returns the id of the request. The node must respond within
    /// `patience_ms` milliseconds.
    pub fn ask(&mut self, node: u8, request: Request, patience_ms: u64) -> RequestId {
        *self.requests += 1;
        let id = RequestId(*self.requests);
        self.orders.push(Order::Ask { node, id, request, patience_ms });
        id
    }

    /// Returns the current simulated time and the number of the current step.
    #[must_use]
    pub const fn time(&self) -> SimTime {
        SimTime { step: self.step, at_us: self.now_us }
    }

    /// Schedules a call of [`Workload::wake`] with this token, at a simulated time in microseconds.
    pub fn wake_at(&mut self, at_us: u64, token: u32) {
        self.orders.push(Order::Wake { at_us: at_us.max(self.now_us), token });
    }

    /// Returns the state machine of a node, or None if the node does not run.
    #[must_use]
    pub fn machine(&self, node: u8) -> Option<&StateMachine> {
        self.nodes.machine(node)
    }

    /// Returns the random numbers for an event, such as one operation of a client.
    ///
    /// The numbers depend only on the seed of the run and on `subject`, which identifies the event.
    pub(crate) fn rng_for(&self, subject: Subject) -> Rng {
        self.choices.rng_for(subject)
    }
}
