//! The node of an engine: gives each call the node of this process, a client of another one, or an error.
//!
//! `core::supervisor` decides, and `task` carries out its actions. All nodes and clients of an engine share one client
//! session, so a write with an unknown outcome can be resolved after any takeover.

mod task;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::folder_cache::FolderCache;
use super::node::OpenNode;
use super::node_folders::NodeFolders;
use super::{boxed, engine_closed};
use crate::adapters::storage_fs::load_time;
use crate::core::crdt::Replica;
use crate::core::supervisor::{Calls, PATIENCE_MS, Phase, Role, Supervisor};
use crate::core::types::error::{Cause, Error, ErrorKind, Result};
use crate::network::node::SavedMachine;
use crate::network::protocol::StoreRow;
use crate::stores::config::{ClusterOptions, Config, RaftRole};
use crate::stores::store::warning::warn_caller;

/// Time for which a call waits for a takeover.
pub(super) const PATIENCE: Duration = Duration::from_millis(PATIENCE_MS);

/// The engine's reference to its node. Dropping it stops the node, even if stores or watches are left.
pub(super) struct NodeOwner {
    pub node: Arc<SupervisedNode>,
    /// The first client and the first node that the program has borrowed.
    lent: [OnceLock<Arc<OpenNode>>; 2],
}

/// Access to the node of a configuration, wherever it runs.
pub(super) struct SupervisedNode {
    config: Arc<Config>,
    state: watch::Sender<State>,
    task: OnceLock<JoinHandle<()>>,
    wakes_task: Notify,
    socket_client: OnceLock<Arc<OpenNode>>,
    /// The client of `raft.role: client`. Its lookup of names outlasts a caller that gives up.
    cluster_client: OnceLock<Arc<OpenNode>>,
    pub saved_machine: FolderCache<SavedMachine>,
    pub saved_replica: FolderCache<Option<Replica>>,
    /// The stores in the configuration of the nodes, as a client has last learned them.
    pub stores_of_cluster: watch::Sender<Vec<StoreRow>>,
    /// True if reads may use the durable replica of a removed node, although it is stale.
    pub reads_after_removal: AtomicBool,
    /// Revision at which the Raft stores start, if this process founds a folder without peers.
    pub first_revision: AtomicU64,
    pub removal_warning: Once,
    clock_warning: Once,
}

struct State {
    supervisor: Supervisor,
    /// Node or client that takes new calls.
    route: Option<Arc<OpenNode>>,
    role_of_writes: Role,
    /// Number of calls that wait for a route, by role.
    waiting: [usize; 5],
    running: usize,
    /// Last failure, and the number of failures so far.
    failure: (Error, u64),
    is_closed: bool,
    has_task: bool,
}

/// A call that needs a node. The node is not handed over in its middle.
pub(super) struct Call<'a> {
    node: &'a SupervisedNode,
    pub route: Arc<OpenNode>,
}

/// Registration of a call that waits for a route.
struct Waiting<'a>(&'a SupervisedNode, Role);

impl NodeOwner {
    /// Returns None if the configuration enables no cluster. Starts nothing.
    pub fn new(config: &Arc<Config>, role_of_writes: Role) -> Option<Self> {
        let folders = NodeFolders::new(config.cluster()?);
        let node = SupervisedNode {
            config: Arc::clone(config),
            state: watch::Sender::new(State {
                supervisor: Supervisor::default(),
                route: None,
                role_of_writes,
                waiting: [0; 5],
                running: 0,
                failure: (engine_closed(), 0),
                is_closed: false,
                has_task: false,
            }),
            task: OnceLock::new(),
            wakes_task: Notify::new(),
            socket_client: OnceLock::new(),
            cluster_client: OnceLock::new(),
            saved_machine: FolderCache::new(folders.raft_dir),
            saved_replica: FolderCache::new(folders.crdt_dir),
            stores_of_cluster: watch::Sender::default(),
            reads_after_removal: AtomicBool::new(false),
            first_revision: AtomicU64::new(0),
            removal_warning: Once::new(),
            clock_warning: Once::new(),
        };
        Some(Self { node: Arc::new(node), lent: Default::default() })
    }

    /// Returns the node for a program that wants to run it for good.
    pub async fn host(&self) -> Result<Arc<OpenNode>> {
        if self.node.is_closed() {
            return Err(engine_closed());
        }
        Ok(Arc::clone(&self.node.call(Role::Host.max(self.node.role_of_writes())).await?.route))
    }

    /// Like [`NodeOwner::host`], but the result lives as long as the engine.
    pub async fn lend(&self) -> Result<&OpenNode> {
        let route = self.host().await?;
        Ok(self.lent[usize::from(route.node().is_some())].get_or_init(|| route))
    }

    /// Waits until other members have the CRDT writes of the node, if it runs in this process.
    #[cfg(feature = "cli")]
    pub async fn pass_writes_on(&self) {
        let route = self.node.state.borrow().working_route();
        if let Some(node) = route.as_deref().and_then(OpenNode::node) {
            node.handle().crdt().pass_writes_on().await;
        }
    }

    /// Stops the node if it runs in this process, and prevents later starts.
    pub async fn close(&self) {
        self.node.state.send_modify(|state| state.is_closed = true);
        self.node.wakes_task.notify_one();
        self.node.until(|state| !state.has_task).await;
    }
}

impl Drop for NodeOwner {
    fn drop(&mut self) {
        self.node.state.send_modify(|state| state.is_closed = true);
        self.node.task.get().inspect(|task| task.abort());
    }
}

impl SupervisedNode {
    /// Waits until a node or client takes a call. Starts the node if no other process serves the folder.
    ///
    /// # Errors
    /// Why the node has failed or can't start; `UNAVAILABLE` if the engine is closed.
    pub async fn call(self: &Arc<Self>, role: Role) -> Result<Call<'_>> {
        let route = match self.change(|state| state.admit(role, None)) {
            Some(route) => route,
            None => self.patiently(boxed(self.wait_for_route(role))).await?,
        };
        Ok(Call { node: self, route: route? })
    }

    async fn wait_for_route(self: &Arc<Self>, role: Role) -> Result<Arc<OpenNode>> {
        let mut changes = self.state.subscribe();
        let failures = self.change(|state| {
            state.waiting[role as usize] += 1;
            state.failure.1
        });
        let _waiting = Waiting(self, role);
        if self.options().raft.role == RaftRole::Client {
            let client = Arc::new(OpenNode::client_of_cluster(self.options())?);
            let client = Arc::clone(self.cluster_client.get_or_init(|| client));
            client.resolve_names().await;
            self.change(|state| _ = state.route.get_or_insert(client));
        } else {
            self.wake_task();
        }
        loop {
            if let Some(result) = self.change(|state| state.admit(role, Some(failures))) {
                return result;
            }
            _ = changes.changed().await;
        }
    }

    /// Returns the node or client for a read, or None if the read has to use the files. Never starts the node.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the engine is closed or the folder is lost.
    pub async fn route_of_read(self: &Arc<Self>) -> Result<Option<Arc<OpenNode>>> {
        if let Some(route) = self.state.borrow().working_route() {
            return Ok(Some(route));
        }
        if !self.is_closed() && self.folders().are_served() {
            self.state.send_modify(|state| {
                state.supervisor.join();
                if state.supervisor.phase() == Phase::Client && !state.is_closed {
                    state.route.get_or_insert_with(|| self.socket_client());
                }
            });
            self.wake_task();
        }
        loop {
            if let Some(result) = self.state.borrow().route_of_read() {
                return result;
            }
            self.patiently(self.until(|state| state.route_of_read().is_some())).await?;
        }
    }

    /// Waits until new calls no longer take this route. None stands for the files.
    pub async fn has_left(&self, route: Option<&Arc<OpenNode>>) {
        self.until(|state| match route {
            Some(route) => state.route.as_ref().is_none_or(|it| !Arc::ptr_eq(it, route)),
            None => state.route.is_some() || state.is_closed,
        })
        .await;
    }

    /// Adds to the error of an unanswered call why the node has failed, or which process has it.
    pub fn explain(&self, route: Option<&OpenNode>, error: Error) -> Error {
        let is_unanswered = matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable);
        if !is_unanswered || self.options().raft.role == RaftRole::Client {
            return error;
        }
        let own_node = route.and_then(OpenNode::node);
        if let Some(broken) = own_node.and_then(|node| node.handle().alarm.broken()) {
            // The error keeps its outcome, and the id with which another process can resolve the write.
            return error
                .with_message(broken.to_error().message())
                .with_cause(Cause::BrokenInvariant);
        }
        let cause = match own_node {
            Some(node) => node.handle().published().borrow().stopped.clone(),
            // The error already says what is wrong.
            None if error.needs_action() => None,
            None => {
                let holder =
                    self.folders().holder().map(|it| format!("the data folder is held by {it}"));
                let state = self.state.borrow();
                let has_failed = state.supervisor.phase() == Phase::Failed;
                has_failed.then(|| state.failure.0.message().to_owned()).or(holder)
            }
        };
        // A node alone elects itself at once.
        let is_member = self.config.has_any_store && error.cause() == Some(Cause::NoLeader);
        let advice =
            "the folder seems to be that of a cluster's member; connect to the cluster instead";
        cause.into_iter().chain(is_member.then(|| advice.to_owned())).fold(error, Error::context)
    }

    /// Warns once if the log time of a folder is ahead, because then time counts only while a node runs.
    pub fn warn_if_ahead(&self, lag_ms: i64) {
        let (raft, lead) =
            (&self.options().raft, Duration::from_millis(lag_ms.min(0).unsigned_abs()));
        if lead > raft.clock_bound && self.is_standalone() {
            self.clock_warning.call_once(|| {
                warn_caller(&format!(
                    "the data in {} is {} s ahead of the clock, so entries and locks can expire that \
                     much too late; if the clock is right now, stop its programs and run plimsoll repair-clock \
                     with the same --folder or --config",
                    raft.data_dir.display(),
                    lead.as_secs()
                ));
            });
        }
    }

    /// Returns true if neither this process nor another one has written.
    pub fn is_unused(&self) -> bool {
        let has_written = self.state.borrow().supervisor.role().is_some();
        !has_written && !self.folders().have_data()
    }

    pub fn is_closed(&self) -> bool {
        self.state.borrow().is_closed
    }

    pub fn role_of_writes(&self) -> Role {
        self.state.borrow().role_of_writes
    }

    #[cfg(feature = "cli")]
    pub fn set_role_of_writes(&self, role: Role) {
        self.change(|state| state.role_of_writes = role);
    }

    /// Returns true if the node is a server that accepts no connections from other nodes.
    pub fn is_standalone(&self) -> bool {
        let options = self.options();
        options.raft.role == RaftRole::Server && options.membership.socket_addr().is_none()
    }

    pub fn folders(&self) -> NodeFolders<'_> {
        NodeFolders::new(self.options())
    }

    pub fn options(&self) -> &ClusterOptions {
        self.config.cluster().expect("a node exists only if the configuration enables a cluster")
    }

    fn socket_client(&self) -> Arc<OpenNode> {
        Arc::clone(
            self.socket_client.get_or_init(|| Arc::new(OpenNode::client_of_socket(self.options()))),
        )
    }

    fn wake_task(self: &Arc<Self>) {
        self.task.get_or_init(|| task::spawn(Arc::clone(self)));
        self.wakes_task.notify_one();
    }

    /// Limits the wait for a takeover. The first start takes as long as its data needs.
    async fn patiently<T>(&self, wait: impl Future<Output = T>) -> Result<T> {
        if self.state.borrow().supervisor.role() < Some(Role::Keeper) {
            return Ok(wait.await);
        }
        let late = |_| self.explain(None, Error::unavailable("no node has started in time"));
        let NodeFolders { raft_dir, crdt_dir, .. } = self.folders();
        timeout(PATIENCE + load_time(&[raft_dir, crdt_dir]), wait).await.map_err(late)
    }

    async fn until(&self, condition: impl FnMut(&State) -> bool) {
        _ = self.state.subscribe().wait_for(condition).await;
    }

    /// Changes the state without waking anyone.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut result = None;
        self.state.send_if_modified(|state| {
            result = Some(change(state));
            false
        });
        result.expect("the closure has run")
    }
}

impl State {
    fn working_route(&self) -> Option<Arc<OpenNode>> {
        self.route.as_ref().filter(|route| !route.has_stopped()).cloned()
    }

    /// Returns None if the call has to wait. `failures` is their number at the start of its wait.
    fn admit(&mut self, role: Role, failures: Option<u64>) -> Option<Result<Arc<OpenNode>>> {
        if let Some(route) = self.working_route() {
            self.supervisor.admit(role);
            self.running += 1;
            return Some(Ok(route));
        }
        if self.is_closed {
            return Some(Err(engine_closed()));
        }
        let has_failed = failures.is_some_and(|failures| failures != self.failure.1);
        let error = &self.failure.0;
        (has_failed || self.supervisor.rejects_calls()).then(|| match error.kind() {
            // A later start may succeed, so the watches and locks of a running program have to go on.
            ErrorKind::Internal if self.supervisor.role().is_some() => {
                Err(Error::unavailable(error.message()).with_cause(error.cause()))
            }
            _ => Err(error.clone()),
        })
    }

    /// Returns None if the read has to wait.
    fn route_of_read(&self) -> Option<Result<Option<Arc<OpenNode>>>> {
        match self.supervisor.phase() {
            _ if self.is_closed => Some(Err(engine_closed())),
            _ if self.supervisor.is_lost() => Some(Err(self.failure.0.clone())),
            Phase::Absent | Phase::Failed => Some(Ok(None)),
            _ => self.working_route().map(|route| Ok(Some(route))),
        }
    }

    fn calls(&self) -> Calls {
        let mut roles =
            [Role::Server, Role::Host, Role::Keeper, Role::Guest, Role::Reader].into_iter();
        let waiting = roles.find(|role| self.waiting[*role as usize] > 0);
        Calls { waiting, are_running: self.running > 0 }
    }

    /// Returns true if this process is a guest that is about to give up the folder.
    fn is_leaving(&self) -> bool {
        self.supervisor.role() <= Some(Role::Guest)
            && matches!(self.supervisor.phase(), Phase::Running | Phase::HandingOver)
            && self.calls() == Calls::default()
            && self.has_task
    }
}

impl Call<'_> {
    /// Ends the call. A guest gives up the folder first, because it may be paused next.
    pub async fn finish<T>(self, result: Result<T>) -> Result<T> {
        let node = self.node;
        let result = result.map_err(|error| node.explain(Some(&self.route), error));
        node.warn_if_ahead(self.route.session().access().lag_ms());
        drop(self);
        if node.state.borrow().is_leaving() {
            _ = boxed(timeout(PATIENCE, node.until(|state| !state.is_leaving()))).await;
        }
        result
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.node.change(|state| {
            state.running -= 1;
            if state.is_leaving() {
                self.node.wakes_task.notify_one();
            }
        });
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.change(|state| state.waiting[self.1 as usize] -= 1);
    }
}
