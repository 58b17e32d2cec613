//! State that the hosts, the clients and the checks of a run share.
//!
//! Most clients are those of `cargo sim`. Each of their requests becomes a task in the process of
//! the requested node. The task calls the [`NodeHandle`] and ends with the process; the client then
//! sees a broken connection. Other clients run in processes of their own (see `callers`); this
//! module only tracks their calls.
//!
//! No task awaits anything while it holds the lock of the [`RunState`]. A run has one thread, so
//! the lock is always free.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::{TimeHandle, sleep};
use plimsoll::clock::UnixMillis;
use plimsoll::entry::Version;
use plimsoll::kv::StateMachine;
use plimsoll::limits::CRDT_CLOCK_BOUND_MS_DEFAULT;
use plimsoll::node::NodeHandle;
use plimsoll::raft::{
    AppliedCommand, Failure, FailureReason, RaftId, Request, RequestId, Response, StateChange,
    Success,
};

use super::deadlines::Deadlines;
use super::faults::FaultKind;
use super::hosts::{Host, HostRole};
use super::record::{EventLog, Relevance};
use super::replicas::ReplicaChecker;
use super::run::MembershipRules;
use crate::choices::Choices;
use crate::client::Clients;
use crate::coverage::Coverage;
use crate::invariants::{Promise, Violation};
use crate::names::NodeName;
use crate::scenario::Plan;
use crate::trace::Filter;
use crate::world::{Context, Nodes, Order, Workload};

/// Handle to the [`RunState`] of a run. Clones share the same state.
#[derive(Clone)]
pub(super) struct SharedState(Arc<Mutex<RunState>>);

/// State that the hosts, the clients and the checks of a run share.
pub(super) struct RunState {
    pub plan: Plan,
    pub hosts: Vec<Host>,
    pub clients: Clients,
    /// Host of the current leader, or None.
    pub leader: Option<u8>,
    /// Number of injected faults of each kind.
    pub fault_counts: BTreeMap<FaultKind, u64>,
    pub event_log: EventLog,
    pub choices: Choices,
    coverage: Coverage,
    /// Requests to send and wake-ups to schedule, which the clients have ordered during the current
    /// call.
    orders: Vec<Order>,
    /// Number of requests so far, which is also the id of the last one.
    request_count: u64,
    pub deadlines: Deadlines,
    /// Last version that each watch of a remote client has received, by the id of the watch.
    pub watch_versions: BTreeMap<u64, Option<Version>>,
    /// Hosts whose removal from the cluster is complete.
    pub removed_hosts: Vec<u8>,
    /// Endpoint and process of each remote client.
    pub remote_clients: Vec<(u8, NodeId)>,
    /// True once all faults are repaired, at the end of the run.
    pub is_healed: bool,
    /// First command that a node applied at each log index, to compare with the other nodes.
    applied: BTreeMap<u64, AppliedCommand>,
    /// First violation of an invariant, until [`RunState::check_violations`] returns it.
    pub violation: Option<Violation>,
    /// Process in which the timers of the clients run.
    pub client_process: NodeId,
    pub replica_checker: ReplicaChecker,
    /// Rules by which the leader replaces unreachable voters, or None if it does not do so in this
    /// run.
    pub membership_rules: Option<MembershipRules>,
    /// Number of times that a leader demoted a voter to learner.
    pub demoted_voters: u64,
    /// Host and disk of each node, by its Raft id. The first disk of a host has the number 0.
    pub members: BTreeMap<RaftId, (u8, u64)>,
    /// Time that a correct clock shows at the start of the run.
    pub clock_start: UnixMillis,
    /// True once only the results of the clients remain to be checked.
    pub is_over: bool,
}

impl SharedState {
    /// Creates the state at the start of a run. `client_process` runs the timers of the clients.
    pub fn new(
        plan: Plan,
        hosts: Vec<Host>,
        client_process: NodeId,
        printed: Option<Filter>,
    ) -> Self {
        // The simulated hosts, the clients and the checks of a run share this state. The CRDT
        // replicas of the hosts have a checker of their own.
        let replica_checker = ReplicaChecker::new(hosts.len(), CRDT_CLOCK_BOUND_MS_DEFAULT);

        // The plan contains the seed for the random choices of the clients. `Choices` can also draw
        // faults from a second seed, but this simulator chooses its faults elsewhere.
        let client_seed = plan.natural;
        let unused_fault_seed = client_seed;
        let choices = Choices::drawn(client_seed, unused_fault_seed);
        Self(Arc::new(Mutex::new(RunState {
            clients: Clients::new(&plan),
            choices,
            plan,
            hosts,
            leader: None,
            fault_counts: BTreeMap::new(),
            event_log: EventLog::new(printed),
            coverage: Coverage::default(),
            // The clients order requests and wake-ups, and the simulator carries them out.
            orders: Vec::new(),
            request_count: 0,
            deadlines: Deadlines::default(),
            watch_versions: BTreeMap::new(),
            removed_hosts: Vec::new(),
            remote_clients: Vec::new(),
            is_healed: false,
            applied: BTreeMap::new(),
            violation: None,
            client_process,
            replica_checker,
            membership_rules: None,
            demoted_voters: 0,
            members: BTreeMap::new(),
            clock_start: clock_now(),
            is_over: false,
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, RunState> {
        self.0.lock().expect("a panic ends the run")
    }

    /// Returns the state of a run that a panic has ended.
    pub fn lock_after_panic(&self) -> MutexGuard<'_, RunState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the simulated clients react to an event, and then sends the requests and schedules the
    /// wake-ups that they order. `action` passes the event to the clients.
    pub fn call_clients(&self, action: impl FnOnce(&mut Clients, &mut Context<'_>)) {
        // The simulated clients do nothing by themselves. They return orders: requests to send, and
        // times at which they want to be woken. Each order locks the state again, so the lock must
        // be free by then.
        let orders = self.lock().call_clients(action);
        for order in orders {
            match order {
                Order::Wake { at_us, token } => self.schedule_wake_up(at_us, token),
                Order::Ask { node, id, request, patience_ms } => {
                    self.send_request(node, id, request, Duration::from_millis(patience_ms));
                }
            }
        }
    }

    /// Wakes the clients at a simulated time in microseconds. `token` identifies the wake-up.
    fn schedule_wake_up(&self, at_us: u64, token: u32) {
        let shared = self.clone();
        let process = self.lock().client_process;
        spawn_in(process, async move {
            sleep(Duration::from_micros(at_us.saturating_sub(now_us()))).await;
            shared.call_clients(|clients, context| clients.wake(token, context));
        });
    }

    /// Sends the request of a client to a node. The client receives the response later.
    fn send_request(&self, node: u8, id: RequestId, request: Request, timeout: Duration) {
        // The trace of the run shows each request with its contents.
        let shared = self.clone();
        let mut state = self.lock();
        let contents =
            state.clients.describe(id).unwrap_or_else(|| "change the cluster".to_owned());
        let text = format_args!("receives request {}: {contents}", id.0);
        state.event_log.add(Some(node), Relevance::Request(id.0), text);

        // If no node runs on the host, the client soon learns that its connection was refused.
        let host = &state.hosts[usize::from(node)];
        let Some(handle) = host.handle.clone() else {
            spawn_in(state.client_process, async move {
                sleep(REFUSAL_DELAY).await;
                shared.call_clients(|clients, context| clients.refuse(node, id, context));
            });
            return;
        };

        // The request runs in the process of the node, so it ends if the process ends.
        let process = host.process;
        state.deadlines.add_request(id, node, timeout);
        spawn_in(process, shared.perform_request(handle, node, id, request, timeout));
    }

    /// Performs a request in the process of its node, and passes the response to the clients.
    async fn perform_request(
        self,
        handle: NodeHandle,
        node: u8,
        id: RequestId,
        request: Request,
        timeout: Duration,
    ) {
        // This task runs in the simulated process of the node. If a fault ends the process, the
        // client receives no response.
        let result = handle.request(request, timeout).await;
        let published = handle.published().borrow().clone();
        let result = match result {
            // The client reads from the state machine that is published now, so the response must
            // name the index of this state.
            Ok(Success::Read { .. }) => Ok(Success::Read { index: published.applied }),
            other => other,
        };

        // The run fails if a request times out before its deadline.
        {
            let mut state = self.lock();
            let has_timed_out = result.as_ref().is_err_and(|failure| {
                matches!(failure.reason, FailureReason::Timeout | FailureReason::NoLeader)
            });
            state.end_request(id, has_timed_out);
            let text = format_args!("responds to request {}: {}", id.0, result_text(&result));
            state.event_log.add(Some(node), Relevance::Request(id.0), text);
            state.hosts[usize::from(node)].machine = published.machine;
        }
        let response = Response { request: id, result };
        self.call_clients(|clients, context| clients.respond(node, response, context));
    }

    /// Handles a command that a node has applied, or a snapshot that it has installed: records and
    /// checks it, and passes it to the clients.
    pub fn handle_progress(&self, node: u8, progress: &StateChange) {
        let is_new = self.lock().record_progress(node, progress);
        self.call_clients(|clients, context| clients.progress(node, progress, is_new, context));
    }
}

impl RunState {
    /// Calls the clients, and returns the requests and wake-ups that they order.
    fn call_clients(&mut self, action: impl FnOnce(&mut Clients, &mut Context<'_>)) -> Vec<Order> {
        // The same simulated clients run in `cargo sim`. They do not send requests themselves, but
        // add orders to a list: requests to send, and times at which they want to be woken.
        // `action` tells them what has happened, for example that a response has arrived.
        let nodes = NodesForClients { hosts: &self.hosts, leader: self.leader };
        let mut context = Context {
            now_us: now_us(),
            step: self.event_log.now().step,
            plan: &self.plan,
            nodes: &nodes,
            choices: &mut self.choices,
            coverage: &mut self.coverage,
            orders: &mut self.orders,
            requests: &mut self.request_count,
        };
        action(&mut self.clients, &mut context);
        std::mem::take(&mut self.orders)
    }

    /// Records a command that a node has applied, or a snapshot that it has installed.
    ///
    /// Returns true if no other node has applied the command before. Otherwise, checks that both
    /// nodes have applied the same command with the same result.
    fn record_progress(&mut self, node: u8, progress: &StateChange) -> bool {
        // A simulated node has applied the next command of its log, or a snapshot that contains the
        // effects of many commands.
        let applied = match progress {
            StateChange::Applied(applied) => applied,
            StateChange::Installed { index } => {
                let text = format_args!("installs a snapshot up to index {index}");
                self.event_log.add(Some(node), Relevance::Major, text);
                return false;
            }
        };
        let (index, term) = (applied.index, applied.term);
        let text = format_args!("applies index {index} of term {term}");
        self.event_log.add(Some(node), Relevance::Applied(index), text);

        // All nodes must apply the same command at a log index, with the same outcome.
        let Some(first) = self.applied.get(&index) else {
            self.applied.insert(index, (**applied).clone());
            return true;
        };
        if *first != **applied {
            let details = format!(
                "at index {index}, the first node applied {:?} of term {} with the outcome {:?}, and \
                 {} applied {:?} of term {term} with the outcome {:?}",
                first.command.action,
                first.term,
                first.outcome.reply,
                NodeName(node),
                applied.command.action,
                applied.outcome.reply
            );
            self.record_violation(APPLIED_ONCE.broken(details));
        }
        false
    }

    /// Records a violation, unless the run already has one.
    pub fn record_violation(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    /// Frees most memory. Tasks that outlive their runtime may keep the [`RunState`] alive.
    pub fn free_memory(&mut self) {
        self.clients = Clients::new(&self.plan);
        self.applied.clear();
        self.event_log.clear();
    }

    /// Returns the id for a new request. The trace and the failure report use it.
    pub const fn next_request(&mut self) -> RequestId {
        self.request_count += 1;
        RequestId(self.request_count)
    }

    /// Counts and records a fault that begins. `endpoint` is the host or client that it affects,
    /// and `details` describes the fault further or is empty.
    pub fn record_fault(
        &mut self,
        kind: FaultKind,
        endpoint: Option<u8>,
        details: fmt::Arguments<'_>,
    ) {
        // The counts show at the end whether the runs have tested each kind of fault.
        *self.fault_counts.entry(kind).or_default() += 1;

        // Connections break all the time, so these faults rarely explain a failure.
        let is_frequent = matches!(kind, FaultKind::Tear | FaultKind::Cut);
        let relevance = if is_frequent { Relevance::Normal } else { Relevance::Major };

        // A line of the trace begins with the node to which the event happens. A fault that affects
        // a client has no node; clients are the endpoints with numbers above those of the hosts.
        let node = endpoint.filter(|endpoint| usize::from(*endpoint) < self.hosts.len());
        let details = details.to_string();
        let separator = if details.is_empty() { "" } else { " " };
        let text = format_args!("fault: {}{separator}{details}", kind.as_str());
        self.event_log.add(node, relevance, text);
    }
}

/// Hosts of a run, in the form that the simulated clients require.
struct NodesForClients<'a> {
    hosts: &'a [Host],
    leader: Option<u8>,
}

impl Nodes for NodesForClients<'_> {
    fn known(&self) -> Vec<u8> {
        let used = self.hosts.iter().filter(|host| host.role != HostRole::Spare);
        used.map(|host| host.index).collect()
    }

    fn wanted(&self) -> Vec<u8> {
        let members = self.hosts.iter().filter(|host| host.role.should_be_member());
        members.map(|host| host.index).collect()
    }

    fn machine(&self, node: u8) -> Option<&StateMachine> {
        Some(&self.hosts[usize::from(node)].machine)
    }

    fn leads(&self, node: u8) -> bool {
        self.leader == Some(node)
    }
}

/// Describes the result of a request to a node.
fn result_text(result: &Result<Success, Failure>) -> String {
    match result {
        Ok(Success::Read { index }) => format!("state at index {index}"),
        Ok(Success::Applied { reply, .. }) => format!("{reply:?}"),
        Ok(other) => format!("{other:?}"),
        Err(failure) => format!("{failure}, outcome {}", failure.outcome.as_str()),
    }
}

/// Spawns a task in a simulated process. The task ends when the process is killed.
pub(super) fn spawn_in(process: NodeId, task: impl Future<Output = ()> + Send + 'static) {
    let process = Handle::current().get_node(process).expect("the process exists");
    drop(process.spawn(task));
}

/// Returns the simulated time since the start of the run.
pub(super) fn now() -> Duration {
    TimeHandle::current().elapsed()
}

/// Returns the simulated time since the start of the run in microseconds.
pub(super) fn now_us() -> u64 {
    u64::try_from(now().as_micros()).expect("a run does not take so long")
}

/// Returns the time that a correct clock shows now.
fn clock_now() -> UnixMillis {
    let since = TimeHandle::current().now_time().duration_since(std::time::UNIX_EPOCH);
    let millis = since.expect("a run starts after 1970").as_millis();
    UnixMillis(u64::try_from(millis).expect("a run ends long before the year 3000"))
}

const APPLIED_ONCE: Promise = Promise {
    name: "applied once",
    sentence: "all nodes apply the same command at a log index, with the same outcome",
};
/// Time until a client learns that no node runs on a host.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(1);
