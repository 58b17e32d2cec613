//! Simulated clients that use the cluster and record their results.
//!
//! Each client performs bursts of operations, usually at the node to which it is connected. It
//! sends writes under a client session. If the outcome of a write is unknown, because of a timeout
//! or a crash, the client sends the same write again until it learns the outcome. The repetitions
//! count as one call in the history. Some clients also watch keys.
//!
//! At the end, three independent checks decide whether the history is linearizable:
//! 1. The first check replays the operations in the order that the state machines recorded, and
//!    produces a certificate.
//! 2. The second check verifies the certificate.
//! 3. The third check uses only the versions in the results, and trusts no log index.
//!
//! `operation` generates random operations, `attempts` sends and repeats them, and `responses`
//! handles the results. `recording` records the history and explains violations.

mod attempts;
mod operation;
#[cfg(madsim)]
pub(crate) mod outside;
mod recording;
mod responses;
pub mod table;
mod watch;

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::check::history::LogPosition;
use plimsoll::entry::EventKind;
use plimsoll::error::ErrorKind;
use plimsoll::history::recorder::Execution;
use plimsoll::kv::{Action, RevisionChange, SessionStamp, StateMachine};
use plimsoll::raft::{
    self, AppliedCommand, ClientSession, Failure, RequestId, Response, StateChange,
};

use crate::choices::Subject;
use crate::coverage::Mark;
use crate::invariants::{LINEARIZABLE, Violation};
use crate::rng::Rng;
use crate::scenario::Plan;
use crate::world::{Context, Summary, Workload};
use attempts::{BURST_AFTER_HEALING_US, any_node};
use operation::{Keys, KnownVersions};
use recording::{Purpose, Recording, Verified};
use table::{Method, Variant};
use watch::Watch;

/// All clients of a run.
#[derive(Debug)]
pub struct Clients {
    keys: Keys,
    clients: Vec<Client>,
    recording: Recording,
    /// Requests that have no response yet.
    pending: BTreeMap<RequestId, PendingRequest>,
    /// Operations that wait until their client sends them again. The key is the token of the timer
    /// that ends the wait.
    retries: BTreeMap<u32, OpenOperation>,
    /// Newest token of a timer for a retry. Each retry has its own token.
    last_retry_token: u32,
    watches: Vec<Watch>,
    /// Id in the history for the next watch.
    next_watch_id: u64,
    /// Indexes of the remote clients. Their operations are generated and recorded here, but sent by
    /// another module.
    remote_clients: BTreeSet<u8>,
    /// Number of unfinished operations of remote clients.
    remote_pending: usize,
    /// Number of operations with a known outcome.
    known_outcomes: u64,
    /// True once all faults are repaired. Clients then start no new operations.
    is_healed: bool,
}

/// Client with its connection and its session.
#[derive(Debug)]
struct Client {
    session: ClientSession,
    /// Request with which the client is opening its session. None before the request, and after its
    /// response.
    opening: Option<RequestId>,
    /// Writes that wait until the session is open.
    waiting_writes: Vec<OpenOperation>,
    /// Number of operations so far.
    operation_count: u32,
    /// Node to which the client is connected.
    connected_to: u8,
    /// Last versions that the client has seen of each key. [`Keys::index`] returns the position of
    /// a key in this list.
    known_versions: Vec<KnownVersions>,
    /// Position at which the last listing ended, or empty if the listing was complete.
    cursor: String,
}

/// Operation that is not finished. The client may have to send it several times.
#[derive(Clone, Debug)]
struct OpenOperation {
    client: u8,
    /// Position of the operation in the history.
    call: u32,
    method: Method,
    /// Option with which the client calls the method, such as a condition.
    variant: Variant,
    keyspace: usize,
    /// Command of a write; None for a read.
    action: Option<Action>,
    /// Session and number of a write, so that it is executed only once. None before it is sent.
    stamp: Option<SessionStamp>,
    /// Number of times that the operation was sent.
    send_count: u32,
    /// True if the operation may have been applied although the client received no result.
    has_unknown_outcome: bool,
    /// True if the client has repeated the operation after the cluster had already executed it.
    was_applied_before: bool,
}

/// Request that has no response yet.
#[derive(Debug)]
struct PendingRequest {
    content: RequestContent,
    node: u8,
    /// Time at which the client stops waiting for the response, in microseconds.
    give_up_us: u64,
}

/// Content of a request.
#[derive(Debug)]
enum RequestContent {
    /// The request performs an operation.
    Operation(OpenOperation),
    /// The request opens a session for this client.
    OpenSession(u8),
}

impl Clients {
    /// Creates the clients of a run with these settings.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        // Simulated clients use the cluster while faults disturb it. They share a few keys, so that
        // their operations conflict. The plan contains the settings of the run.
        let keys = Keys::new(plan.keys);
        let new_client = |_| Client {
            session: ClientSession::new(),
            opening: None,
            waiting_writes: Vec::new(),
            operation_count: 0,
            connected_to: 0,
            known_versions: vec![KnownVersions::default(); keys.len()],
            cursor: String::new(),
        };
        let clients = (0..plan.clients).map(new_client).collect();

        // The watches differ in their keyspace and in the prefix of their keys.
        let new_watch = |n: u64| {
            let keyspace = keys.keyspaces[(n % 2) as usize].clone();
            let prefix = [&b""[..], b"a", b"ab"][(n % 3) as usize].to_vec();
            Watch::new(n, u8::try_from(n).expect("few watches"), keyspace, prefix)
        };
        Self {
            watches: (0..plan.watches).map(new_watch).collect(),
            next_watch_id: plan.watches,
            keys,
            clients,
            recording: Recording::default(),
            pending: BTreeMap::new(),
            retries: BTreeMap::new(),
            last_retry_token: FIRST_RETRY_TOKEN,
            remote_clients: BTreeSet::new(),
            remote_pending: 0,
            known_outcomes: 0,
            is_healed: false,
        }
    }

    /// Restarts the watch of a client if it has ended. Sometimes moves it to another node.
    fn tend_watch(&mut self, client: u8, context: &mut Context<'_>) {
        // Some of the simulated clients watch keys: one node sends them all changes. The watch ends
        // if this node crashes. Now and then it also ends at random, to test how a watch resumes.
        let Some(watch) = self.watches.get_mut(usize::from(client)) else { return };
        let operation_count = self.clients[usize::from(client)].operation_count;
        let mut rng = watch_rng(client, operation_count, context);
        let leaves_node = rng.chance(WATCH_MOVES_PER_MILLION);
        if leaves_node {
            watch.end();
        }

        // The watch starts again at any node, until the simulator has repaired all faults.
        if watch.is_ended() && !self.is_healed {
            let node = any_node(&mut rng, context);
            let request = watch.start(node, WATCH_TIMEOUT_MS, context);
            self.recording.record_request(request, Purpose::Watch(client));
        }
    }

    /// Ends all watches at a node. They restart later, possibly at other nodes.
    fn end_watches(&mut self, node: u8) {
        self.watches.iter_mut().filter(|watch| watch.node == node).for_each(Watch::end);
    }

    /// Returns the first request of each unfinished operation.
    fn unfinished(&self) -> impl Iterator<Item = RequestId> {
        // An operation of a simulated client is unfinished while it waits for a response, for its
        // next attempt, or for the session that a write needs.
        let sent = self.pending.values().filter_map(|request| match &request.content {
            RequestContent::Operation(operation) => Some(operation),
            RequestContent::OpenSession(_) => None,
        });
        let waiting = self.clients.iter().flat_map(|client| &client.waiting_writes);
        let operations = sent.chain(self.retries.values()).chain(waiting);
        operations.filter_map(|operation| self.recording.first_request(operation.call))
    }

    /// Returns the pending requests that fulfill a condition.
    fn pending_where(&self, is_selected: impl Fn(&PendingRequest) -> bool) -> Vec<RequestId> {
        let selected = self.pending.iter().filter(|(_, request)| is_selected(request));
        selected.map(|(id, _)| *id).collect()
    }

    /// Records a command that no node has applied before, and counts special situations.
    fn record_command(&mut self, applied: &AppliedCommand, epoch: u64, context: &mut Context<'_>) {
        // A client that has received no result sends its command again. The nodes then return the
        // first result, and do not execute the command twice.
        if self.recording.record_command(applied, epoch) == Execution::Repeat {
            context.coverage.mark(Mark::RepeatAnswered);
        }

        // Usually, the leader removes expired entries with a command of its own. A write that comes
        // first removes them too.
        let is_by_leader = applied.command.action == Action::Advance;
        let removes_expired = |change: &RevisionChange| {
            change.events.iter().any(|event| event.kind == EventKind::Expire)
        };
        if !is_by_leader && applied.outcome.change.as_ref().is_some_and(removes_expired) {
            context.coverage.mark(Mark::ExpiredInWrite);
        }
    }
}

impl Workload for Clients {
    fn start(&mut self, context: &mut Context<'_>) {
        // The simulated clients perform their operations in bursts. The simulator wakes each client
        // for its next burst, and passes the index of the client as the token.
        for (index, client) in (0_u8..).zip(&mut self.clients) {
            client.connected_to = (u64::from(index) % context.plan.nodes) as u8;

            // A remote client has a process of its own, which starts its bursts.
            if !self.remote_clients.contains(&index) {
                let first_burst_us = FIRST_BURST_US + u64::from(index) * TIME_BETWEEN_CLIENTS_US;
                context.wake_at(first_burst_us, u32::from(index));
            }
        }
    }

    fn wake(&mut self, token: u32, context: &mut Context<'_>) {
        // The clients have ordered this wake-up. Its token is the index of the client that begins a
        // burst of operations, or a larger number for an operation that is sent again.
        self.recording.now = context.time();
        if token < FIRST_RETRY_TOKEN {
            return self.run_burst(u8::try_from(token).expect("few clients"), context);
        }
        if let Some(operation) = self.retries.remove(&token) {
            self.retry(operation, token, context);
        }
    }

    fn respond(&mut self, node: u8, response: Response, context: &mut Context<'_>) {
        // A node has responded to a request of a simulated client. The first request of a watch is
        // a read, which only the watch itself handles.
        self.recording.now = context.time();
        let mut watches = self.watches.iter_mut();
        if let Some(watch) = watches.find(|watch| watch.waits_for(response.request)) {
            let (recording, next_id) = (&mut self.recording, &mut self.next_watch_id);
            watch.handle_start(&response, recording, next_id, context);
            return;
        }

        // The client has already given up some of these requests.
        let Some(request) = self.pending.remove(&response.request) else { return };
        match (request.content, &response.result) {
            (RequestContent::Operation(operation), Ok(answer)) => {
                self.handle_answer(operation, node, answer, context);
            }
            (RequestContent::Operation(operation), Err(failure)) => {
                self.handle_failure(operation, failure, context);
            }
            (RequestContent::OpenSession(client), Ok(answer)) => {
                self.handle_opened_session(client, node, answer, context);
            }
            (RequestContent::OpenSession(client), Err(failure)) => {
                self.fail_opening(client, failure.to_error().kind(), context);
            }
        }
    }

    fn refuse(&mut self, _node: u8, request: RequestId, context: &mut Context<'_>) {
        // The node is down and has refused the connection, so the request had no effect.
        self.recording.now = context.time();
        if let Some(watch) = self.watches.iter_mut().find(|watch| watch.waits_for(request)) {
            return watch.handle_refusal(context.coverage);
        }

        // The client connects to another node.
        let Some(request) = self.pending.remove(&request) else { return };
        match request.content {
            RequestContent::OpenSession(client) => {
                self.change_node(client, context);
                self.fail_opening(client, ErrorKind::Unavailable, context);
            }
            RequestContent::Operation(operation) => {
                self.change_node(operation.client, context);
                let failure = Failure::without_effect(raft::FailureReason::Stopped);
                self.handle_failure(operation, &failure, context);
            }
        }
    }

    fn progress(
        &mut self,
        node: u8,
        progress: &StateChange,
        is_new: bool,
        context: &mut Context<'_>,
    ) {
        // A simulated node has applied a command of its log, or has installed a snapshot instead. A
        // snapshot contains the new state, but not the single changes that led to it. A watch must
        // receive every change, so the watches at this node end and resume later.
        self.recording.now = context.time();
        let StateChange::Applied(applied) = progress else {
            self.end_watches(node);
            return;
        };

        // All nodes apply the same commands. A command is new if no other node has applied it
        // before, and only then does it enter the history.
        let epoch = context.machine(node).map_or(0, StateMachine::epoch);
        if is_new {
            self.record_command(applied, epoch, context);
        }

        // Each watch receives the changes from its own node.
        if let Some(change) = &applied.outcome.change {
            for watch in self.watches.iter_mut().filter(|watch| watch.node == node) {
                watch.handle_change(change, epoch, &mut self.recording);
            }
        }
    }

    fn end_node(&mut self, node: u8, context: &mut Context<'_>) {
        self.recording.now = context.time();
        self.end_watches(node);
        for request in self.pending_where(|request| request.node == node) {
            context.coverage.mark(Mark::ConnectionBroken);
            self.fail_request(request, ErrorKind::Unavailable, context);
        }
    }

    fn heal(&mut self, context: &mut Context<'_>) {
        // The simulator has repaired all faults, and waits until all operations have ended. Each
        // client wakes up once more, to finish its own. Remote clients have processes that do this.
        self.is_healed = true;
        for index in 0..u8::try_from(self.clients.len()).expect("few clients") {
            if !self.remote_clients.contains(&index) {
                context.wake_at(context.now_us + BURST_AFTER_HEALING_US, u32::from(index));
            }
        }
    }

    fn pending(&self) -> usize {
        let waiting: usize = self.clients.iter().map(|client| client.waiting_writes.len()).sum();
        self.pending.len() + self.retries.len() + waiting + self.remote_pending
    }

    fn recover(
        &mut self,
        applied: &[AppliedCommand],
        label: LogPosition,
        context: &mut Context<'_>,
    ) {
        // A majority of the nodes has lost its disks, and an operator has started a new cluster
        // from the data of one node. This recovery has applied the last commands of the old
        // cluster's log, in the epoch of the old cluster.
        let old_epoch = self.recording.epoch();
        for applied in applied {
            if self.recording.record_command(applied, old_epoch) == Execution::Repeat {
                context.coverage.mark(Mark::RepeatAnswered);
            }
        }
        self.recording.record_recovery(label);
    }

    fn describe(&self, request: RequestId) -> Option<String> {
        self.recording.describe(request)
    }

    fn describe_pending(&self) -> Vec<String> {
        let describe = |request: RequestId| {
            let contents = self.recording.describe(request).unwrap_or_default();
            format!("request {}: {contents}", request.0)
        };
        self.unfinished().map(describe).collect()
    }

    fn finish(&mut self) -> Result<Summary, Violation> {
        // At the end of the run, a single order of all recorded operations must explain every
        // result.
        let verified = self.recording.check().map_err(|why| LINEARIZABLE.broken(why))?;
        let definite = match verified {
            Verified::Linearizable => self.known_outcomes,
            // No operation succeeded, so the outcomes prove nothing.
            Verified::Nothing => 0,
        };
        Ok(Summary { operations: self.recording.calls_len() as u64, definite })
    }
}

/// Returns the random numbers for the decisions about a client's watch.
///
/// They depend only on the seed of the run, the client, and the number of its operations so far.
fn watch_rng(client: u8, operation_count: u32, context: &Context<'_>) -> Rng {
    // Smaller numbers belong to the operations themselves.
    let n = FIRST_WATCH_DECISION + operation_count;
    context.rng_for(Subject::Operation { client, n })
}

/// Smallest number (*token*) of a timer after which a client repeats an operation. Timers with
/// smaller numbers start the next operations of the client with this index.
const FIRST_RETRY_TOKEN: u32 = 1_000;
/// Smallest number that seeds a random decision about a watch. Smaller numbers seed the operations
/// of the client.
const FIRST_WATCH_DECISION: u32 = 1 << 29;
/// Timeout for the start of a watch, in milliseconds.
const WATCH_TIMEOUT_MS: u64 = 500;
/// Probability, per million, that a client ends its watch on purpose before it starts its next
/// operations. The watch then continues at a random node.
const WATCH_MOVES_PER_MILLION: u32 = 20_000;
/// Time at which the first client starts its first operations, in microseconds. Each client starts
/// several operations at once (a *burst*), and then pauses.
const FIRST_BURST_US: u64 = 1_500_000;
/// Time by which each client starts its first operations later than the previous client, in
/// microseconds.
const TIME_BETWEEN_CLIENTS_US: u64 = 37_000;
