//! Interface between a simulated cluster and the code that uses it.
//!
//! A [`Workload`] receives the events of the cluster and sends requests through a [`Context`]. The
//! clients in [`crate::clients`] are one workload; other programs can add their own. A workload
//! should take its random numbers from the run's [`Choices`], so that the run is repeatable.

use plimsoll::check::history::LogPosition;
use plimsoll::explain::Contradiction;
use plimsoll::kv::StateMachine;
use plimsoll::raft::{AppliedCommand, Node, Request, RequestId, Response, StateChange};

use super::host::Host;
use super::run::raft_rng_for;
use crate::choices::{Choices, Subject};
use crate::coverage::Coverage;
use crate::promises::Violation;
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::trace::SimTime;

/// Number of nodes whose addresses are in the configuration of each simulated client.
const CONFIGURED_NODE_COUNT: u8 = 3;

/// Source of the requests to the Raft members, usually a set of simulated clients.
///
/// Nodes are numbered from 0.
pub trait Workload {
    /// Starts the workload, at the beginning of the run.
    fn start(&mut self, context: &mut Context<'_>);

    /// Called when a timer from [`Context::wake_at`] fires. `token` identifies the timer.
    fn wake(&mut self, token: u32, context: &mut Context<'_>);

    /// Called when a node responds to a request.
    ///
    /// A successful response to a read contains no data. It means that the node's state machine is
    /// up to date, and the client can look the data up there.
    fn respond(&mut self, node: u8, response: Response, context: &mut Context<'_>);

    /// Called when a node refuses a request because the node is down. Does nothing by default.
    fn refuse(&mut self, node: u8, request: RequestId, context: &mut Context<'_>) {
        let _ = (node, request, context);
    }

    /// Called when a node makes progress: it has applied a command or installed a snapshot.
    ///
    /// `is_new` is true if this node is the first to apply the command. It is false for a snapshot.
    fn progress(
        &mut self,
        node: u8,
        progress: &StateChange,
        is_new: bool,
        context: &mut Context<'_>,
    ) {
        let _ = (node, progress, is_new, context);
    }

    /// Called after a Raft member has crashed or stopped, which closes its client connections.
    ///
    /// Does nothing by default.
    fn end_node(&mut self, node: u8, context: &mut Context<'_>) {
        let _ = (node, context);
    }

    /// Called when the simulator ends all faults. The workload must start no new operations
    /// afterwards.
    fn heal(&mut self, context: &mut Context<'_>);

    /// Returns the number of unfinished operations. The default implementation reports none.
    fn pending(&self) -> usize {
        0
    }

    /// Called after the cluster was rebuilt from one surviving disk. Does nothing by default.
    ///
    /// The rebuild applies the whole log on that disk. `new_commands` are the commands that no node
    /// had applied before. `start` is the log position at which the new cluster begins.
    fn recover(
        &mut self,
        new_commands: &[AppliedCommand],
        start: LogPosition,
        context: &mut Context<'_>,
    ) {
        let _ = (new_commands, start, context);
    }

    /// Describes a request for traces and failure reports. Returns None by default.
    fn describe(&self, request: RequestId) -> Option<String> {
        let _ = request;
        None
    }

    /// Returns one line of text for each unfinished operation, for failure reports.
    ///
    /// A line can mention a request by its id, as in `request 17`. The report then also shows the
    /// events of that request. The oldest operation comes first.
    fn describe_pending(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the calls that contradict each other, after a failed check of the history.
    #[doc(hidden)]
    fn contradiction(&self) -> Option<Contradiction> {
        None
    }

    /// Returns a violation that the last step has shown. It ends the run at that step.
    #[doc(hidden)]
    fn take_violation(&mut self) -> Option<Violation> {
        None
    }

    /// Called at the end of the simulation. Checks the results, and returns the counts of the
    /// operations.
    ///
    /// # Errors
    /// Returns the invariant that the results violate.
    fn finish(&mut self) -> Result<Summary, Violation>;
}

/// Counts of the client operations in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of operations that were started.
    pub operations: u64,
    /// Number of operations with a definite outcome: the client knows whether they took effect.
    pub definite: u64,
}

impl Summary {
    /// Adds two sets of operation counts.
    ///
    /// If most outcomes in one set are unknown, returns only that set, because a sum could hide it.
    pub(super) fn combine(self, other: Self) -> Self {
        for summary in [self, other] {
            let are_most_outcomes_unknown = summary.definite * 2 < summary.operations;
            if are_most_outcomes_unknown {
                return summary;
            }
        }
        Self {
            operations: self.operations + other.operations,
            definite: self.definite + other.definite,
        }
    }
}

/// Read-only view of the nodes, for the simulated clients.
pub trait Nodes {
    /// Returns the nodes whose addresses the clients know. Some of these nodes may be down.
    fn known(&self) -> Vec<u8>;

    /// Returns the nodes that should be members of the cluster. Some may still be joining.
    fn wanted(&self) -> Vec<u8>;

    /// Returns the state machine of a node, or None if the node does not run.
    fn machine(&self, node: u8) -> Option<&StateMachine>;

    /// Returns true if a node considers itself the leader.
    fn leads(&self, node: u8) -> bool;
}

impl Nodes for Vec<Host> {
    fn known(&self) -> Vec<u8> {
        // Clients have the addresses of some nodes configured, and try those even if they are down.
        let is_known = |host: &&Host| host.is_up() || host.index() < CONFIGURED_NODE_COUNT;
        self.iter().filter(is_known).map(Host::index).collect()
    }

    fn wanted(&self) -> Vec<u8> {
        self.iter().filter(|host| host.raft.should_be_member).map(Host::index).collect()
    }

    fn machine(&self, node: u8) -> Option<&StateMachine> {
        self[usize::from(node)].node().map(Node::machine)
    }

    fn leads(&self, node: u8) -> bool {
        self[usize::from(node)].is_leader()
    }
}

/// Handle through which simulated clients see the cluster, send requests and set timers.
pub struct Context<'a> {
    /// Simulated time in microseconds.
    pub now_us: u64,
    /// Settings of the run.
    pub plan: &'a Plan,
    /// State of the nodes.
    pub nodes: &'a dyn Nodes,
    /// Source of all random numbers and random faults of the run.
    pub choices: &'a mut Choices,
    /// Counts of the faults and rare cases that the run has exercised.
    pub coverage: &'a mut Coverage,
    /// Number of the current simulation step.
    pub(crate) step: u64,
    /// Requests to send and timers to set. The simulator handles them after the current step.
    pub(crate) actions: &'a mut Vec<ClientAction>,
    /// Counter of the requests sent so far. The nth request gets the id n.
    pub(crate) request_count: &'a mut u64,
}

/// Command from the simulated clients to the simulator: send a request or set a timer.
#[derive(Debug)]
pub(crate) enum ClientAction {
    /// Send a request to a node, which must respond within `timeout_ms` milliseconds.
    Ask { node: u8, id: RequestId, request: Request, timeout_ms: u64 },
    /// Timer that a client has set. It calls [`Workload::wake`] with `token` at the time `at_us`.
    Wake { at_us: u64, token: u32 },
}

impl Context<'_> {
    /// Sends a request to a node, and returns the id of the request. The node must respond within
    /// `timeout_ms` milliseconds.
    pub fn ask(&mut self, node: u8, request: Request, timeout_ms: u64) -> RequestId {
        *self.request_count += 1;
        let id = RequestId(*self.request_count);
        self.actions.push(ClientAction::Ask { node, id, request, timeout_ms });
        id
    }

    /// Returns the current simulated time and the number of the current step.
    #[must_use]
    pub const fn time(&self) -> SimTime {
        SimTime { step: self.step, at_us: self.now_us }
    }

    /// Sets a timer that calls [`Workload::wake`] at `at_us`. `token` identifies the timer.
    pub fn wake_at(&mut self, at_us: u64, token: u32) {
        self.actions.push(ClientAction::Wake { at_us: at_us.max(self.now_us), token });
    }

    /// Returns the state machine of a node, or None if the node does not run.
    #[must_use]
    pub fn machine(&self, node: u8) -> Option<&StateMachine> {
        self.nodes.machine(node)
    }

    /// Returns the random number generator for one client operation or similar `subject`.
    ///
    /// The same subject and simulation seed always give the same numbers.
    pub(crate) fn rng_for(&self, subject: Subject) -> Rng {
        raft_rng_for(subject, self.choices, self.plan)
    }
}
