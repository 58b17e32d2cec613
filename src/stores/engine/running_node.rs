//! A node that runs in this process, with its folders, its HTTP server and its socket.

use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::node_folders::{KnownFolders, NodeFolders};
use super::node_options::{configured_stores, node_options};
use crate::adapters::storage_fs::{FolderLock, FsDisk, has_snapshot};
use crate::core::types::error::{Error, Result};
#[cfg(feature = "http")]
use crate::network::http::{HttpListener, HttpServer};
use crate::network::node::{ClusterNode, LocalServer, NodeHandle, RandomNumbers, check_may_start};
use crate::stores::config::{ClusterOptions, RegistryEntry};

/// Time between two checks that the node still has its folders.
const FOLDER_CHECK_PERIOD: Duration = Duration::from_millis(100);
/// Time after the start for which calls wait for the CRDT replicas of a node without peers.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// The same with peers, which may be down for long. Each call then reports their absence.
const MEMBER_READY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time to wait for the HTTP address to become free.
#[cfg(feature = "http")]
const BIND_TIMEOUT: Duration = Duration::from_secs(1);
#[cfg(feature = "http")]
const BIND_RETRY_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct RunningNode {
    /// Server for other processes with this configuration, or None if they have to wait for the folders.
    local_server: Option<LocalServer>,
    /// HTTP server, or None if the configuration has no address for it.
    #[cfg(feature = "http")]
    http: Option<HttpServer>,
    pub(super) node: ClusterNode,
    locks: Vec<FolderLock>,
    ready_by: Instant,
    announced: Once,
    is_closed: AtomicBool,
}

/// Terms of a start under a supervisor. Such a node serves other processes, and does not wait for them.
#[derive(Clone, Copy)]
pub(super) struct Sharing<'a> {
    /// True if the process will keep the folders.
    pub is_host: bool,
    /// The only folders in which the node may start, or None for any.
    pub known: Option<&'a KnownFolders>,
    /// Revision at which the Raft stores start, if the folders are new.
    pub first_revision: u64,
}

impl RunningNode {
    /// Opens the folders, then the socket and the HTTP address, then the node.
    ///
    /// The inner error says that another process has the folders.
    ///
    /// # Errors
    /// As [`OpenNode::open`](super::OpenNode::open).
    pub(super) async fn start(
        options: &ClusterOptions,
        entries: &[RegistryEntry],
        quota: Option<u64>,
        sharing: Option<Sharing<'_>>,
    ) -> Result<Result<Self>> {
        // Check everything before the first change on disk, so that a failed start leaves nothing behind.
        reject_unsupported_eviction(options)?;
        let mut node_options = node_options(options, entries)?;
        node_options.first_revision = sharing.map_or(0, |sharing| sharing.first_revision);
        let folders = NodeFolders::new(options);
        check_may_start(&folders.raft_dir)?;
        folders.check_no_data_is_left_behind()?;
        folders.check_writable()?;
        folders.check_identity()?;
        #[cfg(feature = "http")]
        check_http_address_is_free(options, &folders).await?;
        #[cfg(not(feature = "http"))]
        reject_unsupported_http(options)?;

        let disks = match folders.open(sharing.is_none()).await? {
            Ok(disks) => disks,
            Err(held) => return Ok(Err(held)),
        };
        if sharing.and_then(|it| it.known).is_some_and(|known| !known.are_in_place()) {
            return Err(folders.loss_error());
        }
        let mut locks = vec![disks.raft.lock()];
        locks.extend(disks.crdt.as_ref().map(FsDisk::lock));
        if sharing.is_some_and(|it| it.is_host) {
            announce(&locks);
        }

        // Listen before the data is loaded, so that other processes stop waiting for the folders.
        // Not every file system has sockets. Without one, these processes go on waiting.
        let has_folders = locks.iter().all(|lock| lock.check().is_ok());
        let socket = sharing.filter(|_| has_folders).and_then(|_| folders.listen());
        // Bind only now: the process that held the folder locks may also have held the address.
        #[cfg(feature = "http")]
        let listener = bind_http(options).await?;
        let (random, stores) = (RandomNumbers::from_system(), configured_stores(entries));
        let node = ClusterNode::open_with_quota(disks, node_options, random, quota, stores).await;
        let node = node.map_err(|error| folders.explain_damage(error))?;
        let handle = node.handle();
        tokio::spawn(watch_folders(handle.clone(), locks.clone()));
        let serve = |socket| LocalServer::start(socket, handle.clone(), options.name.clone());
        let has_peers = options.membership.socket_addr().is_some();
        let local_server = socket.map(serve);
        // Decoding much data takes longer than the timeout of a call, so each short command would fail.
        if !has_peers && has_snapshot(&folders.raft_dir) {
            _ = handle.published().wait_for(|it| it.applied > 0 || it.stopped.is_some()).await;
        }
        Ok(Ok(Self {
            local_server,
            #[cfg(feature = "http")]
            http: listener.map(|listener| listener.serve(handle.clone(), Some(folders.raft_dir))),
            node,
            locks,
            ready_by: Instant::now() + if has_peers { MEMBER_READY_TIMEOUT } else { READY_TIMEOUT },
            announced: Once::new(),
            is_closed: AtomicBool::new(false),
        }))
    }

    /// Returns how much longer calls wait for the CRDT replicas to start.
    pub(super) fn time_to_get_ready(&self) -> Option<Duration> {
        self.ready_by.checked_duration_since(Instant::now())
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.is_closed()
            || self.node.handle().is_closed()
            || self.node.handle().alarm.broken().is_some()
            || self.locks.iter().any(|it| it.loss().is_some())
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub(super) fn announce(&self) {
        self.announced.call_once(|| announce(&self.locks));
    }

    /// Stops the node after its acknowledged writes are durable.
    pub(super) async fn close(&self) {
        // This may take long, so the other processes keep their node meanwhile.
        self.node.handle().crdt().pass_writes_on().await;
        self.is_closed.store(true, Ordering::SeqCst);
        if let Some(server) = &self.local_server {
            server.close().await;
        }
        #[cfg(feature = "http")]
        if let Some(http) = &self.http {
            http.close().await;
        }
        // The disk that has found a loss may not have told the node yet, which would then log no failure.
        if let Some(loss) = self.locks.iter().find_map(FolderLock::loss) {
            self.node.handle().fail(loss.what.clone()).await;
            self.node.handle().stopped().await;
        }
        self.node.close().await;
    }

    /// Stops the node at once, although an unread watch or a suspended call may still refer to it.
    pub(super) fn abort(&self) {
        self.local_server.iter().for_each(LocalServer::abort);
        #[cfg(feature = "http")]
        if let Some(http) = &self.http {
            http.abort();
        }
        self.node.abort();
    }

    /// After the close, waits briefly until the other processes have learned of it.
    pub(super) async fn linger(&self) {
        if let Some(server) = &self.local_server {
            server.linger().await;
        }
    }
}

/// Stops a node that has lost a folder, and restores its lock files. Ends with the node.
///
/// Each durable write makes the same check, but reads and volatile writes do not use the disk.
async fn watch_folders(node: NodeHandle, locks: Vec<FolderLock>) {
    let mut had_lock_files = true;
    while timeout(FOLDER_CHECK_PERIOD, node.closed()).await.is_err() {
        let locks = locks.clone();
        let check = spawn_blocking(move || {
            // A new file would make a running `rm -r` fail, so this waits for one period.
            if !had_lock_files {
                locks.iter().for_each(|lock| _ = lock.restore_file());
            }
            locks.iter().try_fold(true, |all, lock| lock.check().map(|has_file| all && has_file))
        });
        match check.await {
            Ok(Ok(has_lock_files)) => had_lock_files = has_lock_files,
            Ok(Err(loss)) => return node.fail(loss.what).await,
            Err(_runtime_has_ended) => return,
        }
    }
}

/// Records in the lock files that a server holds them, so that other processes do not wait for their release.
fn announce(locks: &[FolderLock]) {
    for lock in locks {
        // A failure is harmless: other processes then wait a few seconds for the lock.
        _ = lock.announce_node();
    }
}

/// Test-binds the HTTP address before a node's first start, so that a busy address leaves no data folders behind.
///
/// # Errors
/// `UNAVAILABLE` if the address is in use.
#[cfg(feature = "http")]
async fn check_http_address_is_free(
    options: &ClusterOptions,
    folders: &NodeFolders<'_>,
) -> Result<()> {
    let folders_exist = || folders.have_data() || folders.are_locked();
    if folders_exist() {
        return Ok(());
    }
    let bind_result = bind_http_or_give_up(options, folders_exist).await;

    // Another process may have started the same node meanwhile. A busy address is then expected.
    if folders_exist() {
        return Ok(());
    }
    bind_result.map(|_listener| ())
}

/// Binds the HTTP address. Returns None if no address is configured.
#[cfg(feature = "http")]
async fn bind_http(options: &ClusterOptions) -> Result<Option<HttpListener>> {
    let never_give_up_early = || false;
    bind_http_or_give_up(options, never_give_up_early).await
}

/// Binds the HTTP address, if one is configured. Retries until [`BIND_TIMEOUT`], or until `should_give_up` is true.
///
/// # Errors
/// `UNAVAILABLE` if the address is in use.
#[cfg(feature = "http")]
async fn bind_http_or_give_up(
    options: &ClusterOptions,
    should_give_up: impl Fn() -> bool,
) -> Result<Option<HttpListener>> {
    let Some(address) = options.http.socket_addr() else { return Ok(None) };
    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match HttpListener::bind(address).await {
            Ok(listener) => return Ok(Some(listener)),
            Err(error) if Instant::now() >= deadline || should_give_up() => return Err(error),
            // Another starting process could be holding the address briefly, to test that it is free.
            Err(_) => tokio::time::sleep(BIND_RETRY_DELAY).await,
        }
    }
}

/// Rejects the option to evict long-absent members, which is not implemented.
fn reject_unsupported_eviction(options: &ClusterOptions) -> Result<()> {
    if options.crdt.eviction_horizon.is_some() {
        return Err(Error::invalid(
            "this build can't evict absent members: write \
             cluster.crdt.eviction_horizon: 0, and remove a member that will not come back",
        )
        .with_detail("field", "cluster.crdt.eviction_horizon"));
    }
    Ok(())
}

/// Rejects an HTTP address, which this build does not support, instead of ignoring it.
#[cfg(not(feature = "http"))]
fn reject_unsupported_http(options: &ClusterOptions) -> Result<()> {
    if options.http.socket_addr().is_some() {
        return Err(Error::invalid(
            "this build has no HTTP server: build it with the feature http, or remove the \
             section cluster.http",
        )
        .with_detail("field", "cluster.http"));
    }
    Ok(())
}
