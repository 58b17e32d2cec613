//! The task that looks at the data folder for the supervisor, and starts and stops the node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::SupervisedNode;
use crate::adapters::storage_fs::UNKNOWN_HOLDER;
use crate::core::supervisor::{Action, Holder, Phase, Report, Role, Sight};
use crate::core::types::error::{Cause, Error, ErrorKind};
use crate::stores::engine::node::OpenNode;
use crate::stores::engine::node_folders::{KnownFolders, ServerClaim};
use crate::stores::engine::running_node::{RunningNode, Sharing};

/// Time between two looks at the folder.
const LOOK_PERIOD: Duration = Duration::from_millis(50);
/// The same while a call waits.
const QUICK_LOOK_PERIOD: Duration = Duration::from_millis(5);

struct Task {
    node: Arc<SupervisedNode>,
    /// The node, while it runs in this process.
    own: Option<Arc<OpenNode>>,
    /// The folders that were last seen in use.
    known: Option<KnownFolders>,
    /// Holder of the folder that is known to serve this process, and the client for it.
    server: Option<(String, Arc<OpenNode>)>,
    claim: Option<ServerClaim>,
    /// Task that keeps the connections of the last node until their clients have left.
    lingering: Option<JoinHandle<()>>,
}

pub(super) fn spawn(node: Arc<SupervisedNode>) -> JoinHandle<()> {
    node.change(|state| state.has_task = true);
    tokio::spawn(
        Task { node, own: None, known: None, server: None, claim: None, lingering: None }.run(),
    )
}

impl Task {
    async fn run(mut self) {
        let (start, mut counted_ms) = (Instant::now(), 0);
        let mut report = Ok(None);
        // A program may also close the node that it has borrowed.
        while !self.node.is_closed() && !self.running().is_some_and(RunningNode::is_closed) {
            let elapsed_ms = start.elapsed().as_millis() as u64 - counted_ms;
            counted_ms += elapsed_ms;
            report = match self.step(report, elapsed_ms) {
                Some(Action::Start { is_last_try, needs_known_folder }) => {
                    self.start(is_last_try, needs_known_folder).await.map(Some)
                }
                Some(Action::Stop) => self.stop().await.map(Some),
                None => Ok(self.pause().await),
            };
        }
        // A program that exits next need not wait until each entry is freed.
        let data = self.running().map(|it| it.node.handle().published().borrow().machine.clone());
        _ = self.stop().await;
        self.node.change(|state| state.route = None);
        self.claim = None;
        if let Some(lingering) = self.lingering.take() {
            _ = lingering.await;
        }
        if let Some(data) = data {
            spawn_blocking(move || drop(data));
        }
    }

    /// Lets the supervisor decide, and directs new calls accordingly.
    fn step(&mut self, report: Result<Option<Report>, Error>, elapsed_ms: u64) -> Option<Action> {
        let (sight, mut action) = (self.look(), None);
        self.node.state.send_if_modified(|state| {
            let (before, calls) = (state.supervisor, state.calls());
            state.supervisor.advance(elapsed_ms);
            action =
                state.supervisor.step(report.clone().unwrap_or(Some(Report::Failed)), calls, sight);

            let is_loss_new = state.supervisor.is_lost() && !before.is_lost();
            let loss = is_loss_new.then(|| self.node.folders().loss_error());
            if let Some(error) = loss.or(report.err()) {
                state.failure = (error, state.failure.1 + 1);
            }
            let route = match (state.supervisor.phase(), &self.server) {
                (Phase::Running, _) => self.own.clone(),
                (Phase::Client, Some((_, client))) => Some(Arc::clone(client)),
                (Phase::Client, None) => Some(self.node.socket_client()),
                _ => None,
            };
            let is_route_new =
                route.as_ref().map(Arc::as_ptr) != state.route.as_ref().map(Arc::as_ptr);
            state.route = route;
            is_route_new || is_loss_new || state.supervisor.phase() != before.phase()
        });
        if !matches!(self.node.state.borrow().supervisor.phase(), Phase::Absent | Phase::Failed) {
            self.node.saved_machine.clear();
            self.node.saved_replica.clear();
        }
        action
    }

    fn look(&mut self) -> Sight {
        let (folders, role) = (self.node.folders(), self.role());
        if role == Some(Role::Server) && self.claim.is_none() {
            self.claim = folders.claim();
        }
        let is_claimed = folders.are_claimed();
        if let Some(running) = self.running() {
            if role >= Some(Role::Host) {
                running.announce();
            }
            return Sight { is_claimed, ..Sight::default() };
        }

        let is_lost =
            |known: &Option<KnownFolders>| known.as_ref().is_some_and(|it| !it.are_in_place());
        let name = folders.holder();
        if name.is_some() && (self.known.is_none() || is_lost(&self.known)) {
            self.known = folders.remember().or(self.known.take());
        }
        // One test of the socket is enough for each holder. Its connections outlast the socket's file.
        let is_nameless = name.as_deref() == Some(UNKNOWN_HOLDER);
        if self
            .server
            .as_ref()
            .is_none_or(|(server, _)| Some(server) != name.as_ref() && !is_nameless)
        {
            let serving = name.clone().filter(|_| folders.are_served());
            self.server = serving.map(|name| (name, self.node.socket_client()));
        }
        let serves = self.server.is_some();
        let holder = name.map(|name| Holder {
            id: xxh3_64(name.as_bytes()),
            serves,
            stays: !serves && (folders.were_last_hosted() || folders.check_writable().is_err()),
        });
        Sight {
            holder,
            is_claimed,
            is_reserved: folders.are_reserved(),
            is_lost: is_lost(&self.known),
        }
    }

    async fn start(
        &mut self,
        is_last_try: bool,
        needs_known_folder: bool,
    ) -> Result<Report, Error> {
        let (options, folders) = (self.node.options(), self.node.folders());
        let is_host = self.role() >= Some(Role::Host);
        let known = self.known.as_ref().filter(|_| needs_known_folder);
        let session = Arc::clone(self.node.socket_client().session());
        // Peers would take a founder with a raised revision for a restore that replaces their cluster.
        let first_revision = match self.node.is_standalone() {
            true => self.node.first_revision.load(Ordering::Relaxed),
            false => 0,
        };
        let error = match RunningNode::start(
            options,
            self.node.config.entries(),
            self.node.config.quota,
            Some(Sharing { is_host, known, first_revision }),
        )
        .await
        {
            Ok(Ok(running)) => {
                (self.known, self.server) = (folders.remember().or(self.known.take()), None);
                self.own = Some(Arc::new(OpenNode::direct(running).in_session(&session)));
                return Ok(Report::Started);
            }
            Ok(Err(_held)) if !is_last_try => return Ok(Report::Left),
            Ok(Err(error)) | Err(error) => error,
        };

        // An older release, or a process of another user, may still accept clients on its port.
        if is_last_try
            && !is_host
            && error.kind() == ErrorKind::Unavailable
            && let Some(name) = folders.holder()
            && let Some(client) = OpenNode::client_of_port(options)
        {
            self.server = Some((name, Arc::new(client?.in_session(&session))));
            return Ok(Report::Left);
        }
        // The node has logged its broken invariant, and every later start is refused.
        if needs_known_folder && error.cause() != Some(Cause::BrokenInvariant) {
            tracing::warn!(target: "plimsoll::node", node = options.name, %error, "cannot take over");
        }
        Err(error)
    }

    async fn stop(&mut self) -> Result<Report, Error> {
        let Some(own) = self.own.clone() else { return Ok(Report::Left) };
        let has_failed = own.has_stopped();
        own.close().await;
        self.own = None;
        let closed = Arc::clone(&own);
        self.lingering = Some(tokio::spawn(async move {
            if let Some(running) = &closed.running {
                running.linger().await;
            }
        }));
        if let Some(broken) = own.node().and_then(|node| node.handle().alarm.broken()) {
            return Err(broken.to_error());
        }
        match own.node().filter(|_| has_failed) {
            Some(node) => Err(Error::unavailable(format!(
                "the node has stopped: {}",
                node.handle().stopped().await
            ))),
            None => Ok(Report::Left),
        }
    }

    /// Waits until the next look is due.
    async fn pause(&self) -> Option<Report> {
        let is_urgent = self.node.state.borrow().calls().waiting.is_some();
        let period = if is_urgent { QUICK_LOOK_PERIOD } else { LOOK_PERIOD };
        _ = timeout(period, self.node.wakes_task.notified()).await;
        self.own.as_ref()?.has_stopped().then_some(Report::Broken)
    }

    fn role(&self) -> Option<Role> {
        let state = self.node.state.borrow();
        state.supervisor.role().max(state.calls().waiting)
    }

    fn running(&self) -> Option<&RunningNode> {
        self.own.as_ref()?.running.as_ref()
    }
}

/// The task also ends with a dropped engine, or with its runtime. No call must wait for it then.
impl Drop for Task {
    fn drop(&mut self) {
        if let Some(running) = self.running() {
            running.abort();
        }
        self.claim = None;
        self.node.state.send_modify(|state| {
            (state.route, state.is_closed, state.has_task) = (None, true, false);
        });
    }
}
