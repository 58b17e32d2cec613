//! State that the hosts, the clients and the checks of a run share.
//!
//! Most clients are those of `cargo sim`. Each of their requests becomes a task in the process of
//! the requested node. The task calls the [`NodeHandle`] and ends with the process; the client then
//! sees a broken connection. Other clients run in processes of their own (see `remote_clients`);
//! this module only tracks their calls.
//!
//! The clients of `cargo sim` do no IO. They react to an event by returning a [`ClientAction`] for
//! each request to send and each timer to set. This module carries the actions out.
//!
//! No task awaits anything while it holds the lock of the [`RunState`]. A run has one thread, so
//! the lock is always free.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::task::NodeId as ProcessId;
use madsim::time::sleep;
use plimsoll::clock::UnixMillis;
use plimsoll::cluster::ClusterSession;
use plimsoll::entry::Version;
use plimsoll::kv::StateMachine;
use plimsoll::limits::CRDT_CLOCK_BOUND_MS_DEFAULT;
use plimsoll::node::NodeHandle;
use plimsoll::raft::{Failure, FailureReason, RaftId, Request, RequestId, Response, Success};

use super::clock::correct_wall_time;
use super::deadlines::{DeadlineId, Deadlines};
use super::event_log::{EventKind, EventLog};
use super::faults::FaultKind;
use super::hosts::{Host, HostAndDisks, HostRole};
use super::membership::MembershipRules;
use super::proxy::Endpoint;
use super::replica_checker::ReplicaChecker;
use super::runtime::{now_us, spawn_in};
use super::schedule::Fault;
use crate::choices::Choices;
use crate::clients::Clients;
use crate::coverage::Coverage;
use crate::promises::{AppliedCommands, StepChecker, Violation};
use crate::replica_workload::ReplicaWorkload;
use crate::scenario::Plan;
use crate::world::{ClientAction, Context, Nodes, Workload};

/// Simulated delay after which a client gets "connection refused" from a node that is down.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(1);

/// Handle to the [`RunState`] of a run. Clones share the same state.
#[derive(Clone)]
pub(super) struct SharedState(Arc<Mutex<RunState>>);

/// State of one simulation, shared by its nodes, its clients and its invariant checks.
pub(super) struct RunState {
    pub plan: Plan,
    pub hosts: Vec<Host>,
    pub clients: Clients,
    pub replica_workload: ReplicaWorkload,
    /// Index of the machine on which the current leader runs, or None.
    pub leader: Option<u8>,
    /// Number of injected faults of each kind.
    pub fault_counts: BTreeMap<FaultKind, u64>,
    /// The faults so far, including those that turned out to be impossible.
    pub faults: Vec<Fault>,
    pub event_log: EventLog,
    pub random_choices: Choices,
    test_coverage: Coverage,
    /// Number of requests so far, which is also the id of the latest one.
    request_count: u64,
    pub deadlines: Deadlines,
    /// Progress of each remote client's watch, by watch id: the version up to which it has received
    /// all key changes, or None for a new watch.
    pub watch_versions: BTreeMap<u64, Option<Version>>,
    /// Hosts that were removed from the cluster, and whose shutdown has yet to be scheduled.
    pub removed_hosts: Vec<u8>,
    /// Network endpoint and simulated process of each client that connects over the network.
    pub remote_clients: Vec<(Endpoint, ProcessId)>,
    /// Index and session of each remote client of the Raft store.
    pub remote_sessions: Vec<(u8, Arc<ClusterSession>)>,
    /// True once all faults are repaired, at the end of the run.
    pub are_faults_repaired: bool,
    pub applied_commands: AppliedCommands,
    pub steps: StepChecker,
    /// First invariant violation found. It ends the simulation after the current 100 ms step.
    pub violation: Option<Violation>,
    /// Id of the simulated process that runs the clients' timers.
    pub client_process: ProcessId,
    pub replica_checker: ReplicaChecker,
    /// Rules by which the leader replaces unreachable voters, or None if this feature is off.
    pub membership_rules: Option<MembershipRules>,
    /// Number of times that a leader demoted a voter to learner.
    pub demoted_voters: u64,
    /// Host on which each current or former node runs or ran, by Raft id. Failure reports use it to
    /// replace ids with host names.
    pub node_hosts: BTreeMap<RaftId, HostAndDisks>,
    /// Simulated wall-clock time at the start of the run.
    pub clock_start: UnixMillis,
    /// True once the simulation has ended and the linearizability check has begun.
    pub is_checking_history: bool,
}

impl SharedState {
    /// Creates the shared state of a new simulation.
    ///
    /// `client_process` is the simulated process in which the clients' timers will run.
    pub fn new(
        plan: Plan,
        hosts: Vec<Host>,
        membership_rules: Option<MembershipRules>,
        client_process: ProcessId,
        event_log: EventLog,
    ) -> Self {
        let replica_checker = ReplicaChecker::new(hosts.len(), CRDT_CLOCK_BOUND_MS_DEFAULT);
        Self(Arc::new(Mutex::new(RunState {
            // The clients.
            clients: Clients::new(&plan),
            replica_workload: ReplicaWorkload::new(&plan),
            random_choices: random_client_choices(&plan),
            client_process,
            remote_clients: Vec::new(),
            remote_sessions: Vec::new(),
            request_count: 0,
            watch_versions: BTreeMap::new(),

            // The cluster.
            hosts,
            leader: None,
            node_hosts: BTreeMap::new(),
            removed_hosts: Vec::new(),
            membership_rules,

            // The checks.
            replica_checker,
            applied_commands: AppliedCommands::default(),
            steps: StepChecker::default(),
            deadlines: Deadlines::default(),
            is_checking_history: false,
            violation: None,

            // The run's settings, progress and statistics.
            plan,
            clock_start: correct_wall_time(),
            event_log,
            are_faults_repaired: false,
            fault_counts: BTreeMap::new(),
            faults: Vec::new(),
            demoted_voters: 0,
            test_coverage: Coverage::default(),
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, RunState> {
        self.0.lock().expect("the lock is not poisoned, because a panic ends the run")
    }

    /// Locks the simulation's state even if a panic has poisoned the lock.
    pub fn lock_after_panic(&self) -> MutexGuard<'_, RunState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers an event to the simulated clients, then sends their requests and sets their timers.
    pub fn notify_clients(&self, deliver_event: impl FnOnce(&mut Clients, &mut Context<'_>)) {
        let actions = self.lock().deliver_event_to_clients(deliver_event);
        for action in actions {
            match action {
                ClientAction::Wake { at_us, token } => self.schedule_wake_up(at_us, token),
                ClientAction::Ask { node, id, request, timeout_ms } => {
                    self.send_request(node, id, request, Duration::from_millis(timeout_ms));
                }
            }
        }
    }

    /// Sets a client timer that fires at the simulated time `at_us`. `token` identifies the timer.
    fn schedule_wake_up(&self, at_us: u64, token: u32) {
        let shared = self.clone();
        let process = self.lock().client_process;
        spawn_in(process, async move {
            sleep(Duration::from_micros(at_us.saturating_sub(now_us()))).await;
            shared.notify_clients(|clients, context| clients.wake(token, context));
        });
    }

    /// Sends the request of a client to a node. The client receives the response later.
    fn send_request(&self, node: u8, id: RequestId, request: Request, timeout: Duration) {
        let mut state = self.lock();
        // Each read and write has a description. All other requests change the cluster itself.
        let description = state.clients.describe(id);
        let description = description.as_deref().unwrap_or("change the cluster");
        let text = format_args!("receives request {}: {description}", id.0);
        state.event_log.add(Some(node), EventKind::Request(id.0), text);

        // A node that is down refuses the request. It has no process, so use that of the clients.
        let host = state.host(node);
        let Some(handle) = host.node_handle.clone() else {
            spawn_in(state.client_process, self.clone().refuse_request(node, id));
            return;
        };

        // Run the request in the node's process, so that a crash of the node aborts it.
        let process = host.process;
        state.deadlines.add_request(id, node, timeout);
        spawn_in(process, self.clone().perform_request(handle, node, id, request, timeout));
    }

    /// Waits briefly, and then tells the simulated client that its request was refused.
    async fn refuse_request(self, node: u8, id: RequestId) {
        sleep(REFUSAL_DELAY).await;
        self.notify_clients(|clients, context| clients.refuse(node, id, context));
    }

    /// Executes a request on a node, and passes the response to the simulated client that sent it.
    async fn perform_request(
        self,
        handle: NodeHandle,
        node: u8,
        id: RequestId,
        request: Request,
        timeout: Duration,
    ) {
        let mut result = handle.request(request, timeout).await;

        // A read returns a log index, but no data. The simulated client takes the data from a copy
        // of the node's state machine. So refresh that copy, and return the index of the copy.
        // A node that can't serve reads may still lack the epoch of its cluster.
        if let Ok(Success::Read { index }) = &mut result {
            let latest_state = handle.published().borrow().clone();
            self.lock().host_mut(node).readable_state_machine = latest_state.machine;
            *index = latest_state.applied;
        }

        self.lock().record_response(node, id, &result);
        let response = Response { request: id, result };
        self.notify_clients(|clients, context| clients.respond(node, response, context));
    }
}

impl RunState {
    pub fn host(&self, host_index: u8) -> &Host {
        &self.hosts[usize::from(host_index)]
    }

    pub fn host_mut(&mut self, host_index: u8) -> &mut Host {
        &mut self.hosts[usize::from(host_index)]
    }

    pub fn host_count(&self) -> u8 {
        u8::try_from(self.hosts.len()).expect("a run has few hosts")
    }

    /// Returns the longest time that a simulated client waits for a response, in milliseconds.
    pub const fn client_timeout_ms(&self) -> u64 {
        self.plan.patience_ms
    }

    /// Returns the simulated clients, after advancing their clock to the current simulated time.
    /// The clock timestamps the events that they record next.
    pub fn clients_at_current_time(&mut self) -> &mut Clients {
        self.clients.set_time(self.event_log.step_and_time());
        &mut self.clients
    }

    /// Lets the simulated clients react to an event, and collects their actions.
    fn deliver_event_to_clients(
        &mut self,
        deliver_event: impl FnOnce(&mut Clients, &mut Context<'_>),
    ) -> Vec<ClientAction> {
        let mut actions = Vec::new();
        let mut context = Context {
            actions: &mut actions,
            now_us: now_us(),
            step: self.event_log.step_and_time().step, // The number of events so far.
            plan: &self.plan,
            nodes: &ClusterView { hosts: &self.hosts, leader: self.leader },
            choices: &mut self.random_choices,
            coverage: &mut self.test_coverage,
            request_count: &mut self.request_count,
        };
        deliver_event(&mut self.clients, &mut context);
        actions
    }

    /// Logs a node's response to a request, and checks that it has not timed out early.
    fn record_response(&mut self, node: u8, id: RequestId, result: &Result<Success, Failure>) {
        // A node reports a timeout as `NoLeader` if it knew no leader when the deadline passed.
        let has_timed_out = result.as_ref().is_err_and(|failure| {
            matches!(failure.reason, FailureReason::Timeout | FailureReason::NoLeader)
        });
        self.untrack_and_check_deadline(DeadlineId::Request(id), has_timed_out);

        let text = format_args!("responds to request {}: {}", id.0, describe_result(result));
        self.event_log.add(Some(node), EventKind::Request(id.0), text);
    }

    /// Starts tracking the deadline of a request to a node.
    pub fn track_request_deadline(&mut self, node: u8, timeout: Duration) -> DeadlineId {
        let id = self.next_request_id();
        self.deadlines.add_request(id, node, timeout);
        DeadlineId::Request(id)
    }

    /// Stops tracking a finished operation. If the operation has timed out, checks that its
    /// deadline had really passed.
    pub fn untrack_and_check_deadline(&mut self, id: DeadlineId, has_timed_out: bool) {
        let result = self.deadlines.remove(id, has_timed_out);
        self.record_any_violation(result);
    }

    /// Returns an error if a response is overdue, or if an invariant violation has been recorded.
    pub fn check_violations(&mut self) -> Result<(), Violation> {
        self.deadlines.check_none_is_overdue(&self.hosts)?;
        self.violation.take().map_or(Ok(()), Err)
    }

    /// Records the violation of an invariant, which fails the run. Only the first one is kept.
    pub fn record_violation(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    /// Takes the result of an invariant check. If it is an error, records the violation.
    pub fn record_any_violation(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.record_violation(violation);
        }
    }

    /// Frees the large buffers of a finished simulation, such as its history.
    ///
    /// The simulated runtime can leak tasks that refer to this [`RunState`], so it may never be
    /// dropped.
    pub fn free_large_buffers(&mut self) {
        self.clients = Clients::new(&self.plan);
        self.replica_workload = ReplicaWorkload::new(&self.plan);
        self.applied_commands = AppliedCommands::default();
        self.steps = StepChecker::default();
        self.remote_sessions.clear();
    }

    /// Returns the id for a new request. The trace and the failure report use it.
    pub const fn next_request_id(&mut self) -> RequestId {
        self.request_count += 1;
        RequestId(self.request_count)
    }

    /// Counts an injected fault, and adds it to the trace.
    ///
    /// `endpoint` is the affected host or client. `details` may be empty.
    pub fn record_fault(&mut self, kind: FaultKind, endpoint: Option<Endpoint>, details: &str) {
        *self.fault_counts.entry(kind).or_default() += 1;

        // Connections break so often that they would flood a failure report as major events.
        let is_frequent = matches!(kind, FaultKind::TruncateConnection | FaultKind::CutConnections);
        let event_kind = if is_frequent { EventKind::Normal } else { EventKind::Major };

        // The log assigns events only to hosts. Clients have higher endpoints.
        let host_index = endpoint.filter(|endpoint| *endpoint < self.host_count());
        let separator = if details.is_empty() { "" } else { " " };
        let text = format_args!("fault: {}{separator}{details}", kind.as_str());
        self.event_log.add(host_index, event_kind, text);
    }
}

/// Read-only view of the hosts and the leader, for the simulated clients.
struct ClusterView<'a> {
    hosts: &'a [Host],
    leader: Option<u8>,
}

impl Nodes for ClusterView<'_> {
    fn known(&self) -> Vec<u8> {
        let used = self.hosts.iter().filter(|host| host.role != HostRole::Spare);
        used.map(|host| host.index).collect()
    }

    fn wanted(&self) -> Vec<u8> {
        let members = self.hosts.iter().filter(|host| host.role.should_be_member());
        members.map(|host| host.index).collect()
    }

    fn machine(&self, node: u8) -> Option<&StateMachine> {
        Some(&self.hosts[usize::from(node)].readable_state_machine)
    }

    fn leads(&self, node: u8) -> bool {
        self.leader == Some(node)
    }
}

/// Returns the random number generator with which the simulated clients pick their operations.
const fn random_client_choices(plan: &Plan) -> Choices {
    // `Choices` takes a second seed for faults. This simulator draws its faults elsewhere, so any
    // value will do.
    let seed = plan.fault_free_seed();
    Choices::random(seed, seed)
}

/// Describes the result of a request to a node.
fn describe_result(result: &Result<Success, Failure>) -> String {
    match result {
        Ok(Success::Read { index }) => format!("state at index {index}"),
        Ok(Success::Applied { reply, .. }) => format!("{reply:?}"),
        Ok(other) => format!("{other:?}"),
        Err(failure) => format!("{failure}, outcome {}", failure.outcome.as_str()),
    }
}
