//! A running node: connects the protocols to sockets, files and clocks.
//!
//! The protocols decide everything and do no IO ([`raft::Node`](crate::raft::Node),
//! [`gossip::Node`](crate::gossip::Node)). This module gives them their inputs and carries out
//! their outputs. The main parts of a node are tasks, which run at the same time.
//!
//! # Order of the modules
//! Each module is built only on modules that come before it in this list:
//!
//! - `options`, `metrics` and `events`: the settings of a node, and records of what happens.
//! - `broken_nodes`: the end of a node that has broken an invariant.
//! - `format`: the newest format version that all processes of the folder know.
//! - `health`: whether the disks and the replication make progress.
//! - `metadata`: what nodes publish about themselves, for example whether they may vote.
//! - `membership`: rules by which the leader adds, promotes and demotes members.
//! - `driver_inbox` and `frames`: messages to the driver, and messages to other nodes.
//! - `addresses`: where other nodes are.
//! - `receipts` and `links`: tasks that send frames to other nodes, and learn whether they arrive.
//! - `replica_driver`: task that runs gossip and the CRDT replicas, independently of the driver.
//! - `handle`: access to the running tasks, for clients and for the same process.
//! - `readiness`: the answer to `/readyz`.
//! - `raft_driver`: task that runs the Raft node. It first creates a cluster or finds one to join.
//! - `client_connections`: tasks that handle the requests of clients.
//! - `listen`: tasks that accept connections of nodes and clients.
//!
//! # How the node fulfills the duties of a Raft driver ([`crate::raft`])
//! 1. It saves its identity, with a greater start number, before it creates the Raft node.
//! 2. The driver empties all output queues after each input.
//! 3. It ticks once per period. After a pause of the process, one tick stands for all that were
//!    missed.
//! 4. It sends messages immediately, while the disk is still writing.
//! 5. The disk task writes in order, combines waiting batches, and reports what is durable.
//! 6. A disk failure stops the node. Its caller may open it again.
//! 7. The driver publishes the state machine before it sends responses, so that a confirmed read
//!    finds all earlier writes.
//! 8. A panic ends the node. After a broken invariant, this process does not open it again.
//!
//! A node needs no orderly shutdown: each start recovers from the storage, as after a crash.
//!
//! The simulator compiles this module with its own replacement of `tokio`. The code must work with
//! both.

mod addresses;
mod async_storage;
mod backup;
mod broken_nodes;
pub(crate) mod catalog;
mod client_connections;
mod driver_inbox;
mod events;
mod format;
mod frames;
mod handle;
mod health;
mod links;
mod listen;
#[cfg(feature = "store")]
mod local_server;
mod long_messages;
mod membership;
mod metadata;
mod metrics;
mod namespace_settings;
mod old_entries;
mod options;
mod owned_task;
mod presence;
mod raft_driver;
#[cfg(any(feature = "http", simulated))]
mod readiness;
mod receipts;
mod replica_driver;
pub(crate) mod replica_requests;
mod restore;
mod saved;

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::info;

use crate::adapters::fork::Marked;
use crate::adapters::transport::{Greeting, Role};
use crate::core::crdt::MemberId;
use crate::core::kv::WatchScanner;
use crate::core::raft::{ClusterId, Identity, RaftId};
use crate::core::storage::{
    DiskErrorKind, Recovered, SharedDisk, Storage, StorageError, StorageOptions,
};
use crate::core::types::error::{Cause, Error, ErrorKind, Result};
use crate::core::types::limits::{NODE_INBOX_MAX, limit};
use crate::network::protocol::StoreRow;

#[cfg(all(feature = "store", feature = "sql"))]
pub(crate) use backup::SqlTable;
pub use backup::{BACKUP_HEAD, read_backup};
#[cfg(feature = "store")]
pub(crate) use backup::{
    BACKUP_HEAD_WITH_REPLICA, BACKUP_HEAD_WITH_TABLES, END_OF_TABLES, TableKind, replica_parts,
    replica_parts_at,
};
#[cfg(feature = "cli")]
pub(crate) use backup::{ReplicaEntry, SavedTable, WholeBackup, read_whole_backup};
#[cfg(feature = "store")]
pub(crate) use broken_nodes::check_may_start;
pub use driver_inbox::DetailedStatus;
use driver_inbox::{Input, status_channel};
use events::NODE;
#[doc(hidden)]
pub use frames::assert_frame_round_trips;
pub use handle::{NodeHandle, PublishedState};
#[cfg(feature = "store")]
pub(crate) use health::Health;
use health::{DiskContent, HealthMonitor};
use links::Links;
use listen::Acceptor;
#[cfg(feature = "grpc")]
pub(crate) use listen::spare_files;
#[cfg(feature = "store")]
pub(crate) use local_server::LocalServer;
#[cfg(feature = "cli")]
pub(crate) use membership::{describe_risk, word_for};
use metadata::PublishedMetadata;
#[cfg(feature = "grpc")]
pub(crate) use metrics::{CallLabels, ServerMetrics};
pub use metrics::{
    ConnectionKind, ConnectionRejection, Counter, Gauge, GaugeGuard, Histogram, HistogramSnapshot,
    Metrics, RequestKind, RequestResult,
};
pub use options::{NetworkOptions, NodeObserver, NodeOptions};
use raft_driver::Driver;
#[cfg(all(feature = "http", not(simulated)))]
pub(crate) use readiness::Readiness;
#[cfg(simulated)]
#[doc(hidden)]
pub use readiness::Readiness;
pub use replica_driver::CrdtHandle;
#[cfg(feature = "cli")]
pub(crate) use replica_driver::rebuild_replica;
#[cfg(feature = "store")]
pub(crate) use replica_driver::rejection_error;
use replica_driver::{ClusterMembers, open_disk};
#[cfg(feature = "cli")]
pub(crate) use restore::NewCluster;
#[cfg(feature = "cli")]
pub(crate) use restore::token_floor;
pub use restore::{recover_alone, restore_to};
pub use saved::{SavedMachine, read_machine, read_replica};

/// A running node of a cluster. It stops when it is closed or dropped.
pub struct ClusterNode {
    handle: NodeHandle,
    /// Task that runs the Raft node. It returns the reason if it ends because of a failure.
    driver: JoinHandle<Result<(), String>>,
    /// Tasks that accept connections, one for each address.
    listeners: Mutex<Vec<JoinHandle<()>>>,
    /// Background task that runs this node's CRDT replicas and syncs them with other nodes.
    replicas: JoinHandle<()>,
}

/// The disks of a node: one for the Raft log, and one for the CRDT replicas.
#[derive(Debug)]
pub struct Disks<D> {
    /// Disk for the Raft log and the snapshots of the state machine.
    pub raft: D,
    /// Disk for the CRDT replicas, or None to run without replicas.
    ///
    /// Either all members of a cluster must have replicas, or none. The replicas sometimes need a
    /// response from every member, so one member without replicas would block the others. They
    /// could neither start serving in a new cluster, nor forget deleted keys.
    pub crdt: Option<D>,
}

/// Random numbers that a node needs at startup. They must be independent and unpredictable.
#[derive(Clone, Copy, Debug)]
pub struct RandomNumbers {
    /// Nonzero id for a new node. Ignored if the data directory already contains an id.
    pub id: RaftId,
    /// Cluster id, used only if this node bootstraps a new cluster.
    pub cluster: ClusterId,
    /// Random tag that a new cluster includes in the version of each key, called the epoch.
    ///
    /// It ensures that versions from different clusters never match.
    pub epoch: u64,
    /// Seed for random numbers such as the election timeouts.
    pub seed: u64,
}

impl RandomNumbers {
    /// Fills every field with a random number from the operating system.
    ///
    /// # Panics
    /// If the operating system provides no random numbers.
    #[must_use]
    pub fn from_system() -> Self {
        let random = || getrandom::u64().expect("the system has random numbers");
        let nonzero_id = RaftId(random().max(1));
        Self { id: nonzero_id, cluster: ClusterId(random()), epoch: random(), seed: random() }
    }
}

impl ClusterNode {
    /// Starts a node that has only a Raft log, on a single disk. The node has no CRDT replicas.
    ///
    /// # Errors
    /// Fails if the data directory or a network address cannot be used. [`ClusterNode::open_on`]
    /// lists the errors.
    pub async fn open<D: SharedDisk + Send + 'static>(
        disk: D,
        options: NodeOptions,
        random: RandomNumbers,
    ) -> Result<Self> {
        Self::open_on(Disks { raft: disk, crdt: None }, options, random).await
    }

    /// Starts a node that keeps its data on the given disks.
    ///
    /// Does not wait for other nodes. The node accepts requests immediately. They wait until it
    /// belongs to a cluster with a leader, or fail at their deadline.
    ///
    /// # Errors
    /// - `UNAVAILABLE` if another process uses a directory, the disk is full, or an address is in
    ///   use. Also if a node of this process has broken an invariant at the same
    ///   [location](crate::storage::Disk::location).
    /// - `INVALID` if a directory has another format version, or contains data of another node.
    /// - `INTERNAL` if a directory is damaged or the disk fails.
    pub async fn open_on<D: SharedDisk + Send + 'static>(
        disks: Disks<D>,
        options: NodeOptions,
        random: RandomNumbers,
    ) -> Result<Self> {
        Self::open_with_quota(disks, options, random, None, Vec::new()).await
    }

    /// `quota` is in bytes. None derives it from the memory, and `u64::MAX` ignores the disk too.
    pub(crate) async fn open_with_quota<D: SharedDisk + Send + 'static>(
        Disks { raft, crdt }: Disks<D>,
        options: NodeOptions,
        random: RandomNumbers,
        quota: Option<u64>,
        configured_stores: Vec<StoreRow>,
    ) -> Result<Self> {
        let metadata = PublishedMetadata::from_options(&options)?.encode();
        let alarm = broken_nodes::register(&raft)?;
        let mut monitor = HealthMonitor::default();
        let disk_timer = monitor.watch_disk(&raft, DiskContent::RaftLog);
        let (storage, recovered, identity) = open_storage(raft, options.storage, random.id).await?;
        let disk = match crdt {
            Some(crdt) => Some(open_disk(crdt, &mut monitor, &options, &identity, &alarm).await?),
            None => None,
        };

        // Raft publishes the members to the CRDT replicas, and gossip reports which nodes are up.
        let members = ClusterMembers { cluster: identity.cluster, ..ClusterMembers::default() };
        let (members, members_receiver) = watch::channel(members);
        let (gossip_sender, gossip) = watch::channel(None);

        // Requests wait in these channels until the tasks of the node run.
        let (inbox, inputs) = mpsc::channel(limit!(NODE_INBOX_MAX));
        let (status, status_queue) = status_channel();
        let published = watch::Sender::new(PublishedState::empty());
        let (crdt, channels) = replica_driver::channels(
            &options,
            disk.is_some(),
            monitor.health.subscribe(),
            members.subscribe(),
            &alarm,
        );
        let states = (published.subscribe(), monitor.health.subscribe());
        let handle = NodeHandle::new(&options, inbox, status, crdt, states, configured_stores);

        let listeners = start_listeners(&options, &identity, &handle, &members_receiver).await?;
        let links = new_links(&options, &identity, &handle);
        let context = replica_driver::Context {
            options: options.clone(),
            own_id: MemberId(identity.id.0),
            start_number: identity.start,
            seed: random.seed,
            metadata,
            links: new_links(&options, &identity, &handle).for_gossip(&links),
            members: members_receiver,
            gossip: gossip_sender,
            metrics: Arc::clone(&handle.metrics),
            driver: handle.inbox.downgrade(),
            alarm: alarm.clone(),
        };
        let driver = Driver {
            alarm,
            links,
            options,
            identity,
            metrics: Arc::clone(&handle.metrics),
            inbox: inputs,
            status_queue,
            state_sender: published,
            watches: WatchScanner(handle.watches.clone()),
            history_moves: handle.history_moves.clone(),
            older_processes: handle.older_processes.clone(),
            monitor,
            disk_timer,
            known_formats: BTreeMap::new(),
            quota,
            direct_reads: Arc::clone(&handle.direct_reads),
            random,
            gossip,
            removals: handle.crdt.removals.clone(),
            members,
        };
        let replicas = replica_driver::start(context, channels, disk);
        let driver = tokio::spawn(driver.run(storage, recovered));
        Ok(Self { handle, driver, listeners: Mutex::new(listeners), replicas })
    }

    /// Returns the handle that sends requests to this node.
    #[must_use]
    pub const fn handle(&self) -> &NodeHandle {
        &self.handle
    }

    /// Stops the node after all queued writes are durable. A leader first hands over its role.
    /// The addresses are free afterwards.
    ///
    /// The node waits up to [`CRDT_STOP_MS_MAX`](crate::limits::CRDT_STOP_MS_MAX) until other members
    /// have the writes of its CRDT replicas, and logs how many remain.
    pub async fn close(&self) {
        // The driver drops the sender when another member leads, or when none can.
        let (done, handed_over) = oneshot::channel();
        _ = self.handle.inbox.send(Input::HandOver(done)).await;
        _ = handed_over.await;

        // Close the CRDT replicas before the listeners, so that other nodes can still fetch the
        // latest writes while the replicas close.
        self.handle.crdt.close().await;
        let mut listeners = self.listeners.lock().await;
        listeners.iter().for_each(JoinHandle::abort);

        // Sending fails only if the Raft task is already stopping.
        let _ = self.handle.inbox.send(Input::Stop).await;
        self.handle.wait_until_raft_task_ends().await;
        // An aborted task keeps its socket until the runtime drops the task.
        while let Some(listener) = listeners.pop() {
            _ = listener.await;
        }
    }

    /// Stops the node at once. The tasks that write to the disks still finish their queues.
    pub(crate) fn abort(&self) {
        // A `close` that holds the listeners has aborted them.
        if let Ok(listeners) = self.listeners.try_lock() {
            listeners.iter().for_each(JoinHandle::abort);
        }
        self.driver.abort();
        self.replicas.abort();
    }

    /// Waits until the node has stopped.
    ///
    /// # Errors
    /// Returns the reason if the node has stopped because of a failure, such as a broken disk.
    pub async fn ended(&mut self) -> Result<()> {
        let result = (&mut self.driver).await;
        if let Some(broken) = self.handle.alarm.broken() {
            return Err(broken.to_error());
        }
        match result {
            Ok(Ok(())) => Ok(()),
            Ok(Err(why)) => Err(Error::unavailable(format!("the node has stopped: {why}"))),
            Err(error) => Err(Error::internal(format!("the node has stopped: {error}"))),
        }
    }
}

impl std::fmt::Debug for ClusterNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClusterNode")
    }
}

impl Drop for ClusterNode {
    fn drop(&mut self) {
        self.abort();
    }
}

/// Logs the start of a node, with its ids and addresses.
fn log_node_start(options: &NodeOptions, identity: &Identity) {
    // Log a line such as "starts node=n1 ...", with the addresses on which the node listens.
    let network = options.network.as_ref();
    let listen_address_for_members = network.and_then(NetworkOptions::member_listen_address);
    let listen_address_for_clients = network.and_then(|network| network.listen_clients.as_deref());

    // The node's identity on disk counts how often the node has started.
    let start_count = identity.start;
    info!(
        target: NODE,
        node = options.name,
        id = %identity.id,
        start = start_count,
        cluster = identity.cluster.map(|cluster| cluster.to_string()),
        members = listen_address_for_members,
        clients = listen_address_for_clients,
        "starts"
    );
}

/// Opens the storage of the Raft log, and records on disk that the node has started once more.
///
/// A node that starts for the first time gets the id `new_id`.
async fn open_storage<D: SharedDisk + Send + 'static>(
    disk: D,
    options: StorageOptions,
    new_id: RaftId,
) -> Result<(Storage<D>, Recovered, Identity)> {
    let open = move || {
        let (mut storage, recovered) =
            Storage::open(disk, options).map_err(|error| storage_error(&error))?;

        // The identity holds the id of the node, and counts its starts. The count lets us recognize
        // responses to requests that we sent before a restart.
        let mut identity = saved_identity(&recovered)?.unwrap_or_else(|| Identity::new(new_id));
        identity.increment_start_count();
        storage.save_identity(&identity.encode()).map_err(|error| storage_error(&error))?;
        Ok((storage, recovered, identity))
    };
    match spawn_blocking(open).await {
        Ok(result) => result,
        Err(panic) => Err(Error::internal(panic.to_string())),
    }
}

/// Decodes the node's identity from its storage. Returns None if the node has never started.
fn saved_identity(recovered: &Recovered) -> Result<Option<Identity>> {
    recovered.check_identity().map_err(|error| storage_error(&error))?;
    let Some(bytes) = &recovered.identity else { return Ok(None) };
    let identity = Identity::decode(bytes.clone()).map_err(|_| {
        Error::invalid("the folder's identity can't be read: it is of another version")
    })?;
    Ok(Some(identity))
}

/// Converts a storage error to the error that users see.
#[must_use]
pub fn storage_error(error: &StorageError) -> Error {
    let message = error.to_string();
    match error {
        StorageError::Disk(disk) if disk.kind == DiskErrorKind::Locked => {
            Error::unavailable(message)
        }
        StorageError::Disk(disk) if disk.kind == DiskErrorKind::Failed => {
            Error::internal(message).with_cause(Cause::DiskFailed)
        }
        StorageError::Full(_) => Error::unavailable(message),
        StorageError::Version { version, .. } => {
            Error::invalid(message).with_detail("format", i64::from(*version))
        }
        StorageError::Foreign { .. } => Error::invalid(message),
        _ => Error::new(ErrorKind::Internal, message),
    }
}

/// Creates a set of outgoing connections.
///
/// Raft and gossip each get their own set, so that neither can fill the other's send queues.
fn new_links(options: &NodeOptions, identity: &Identity, node: &NodeHandle) -> Links {
    let greeting = greeting(options, identity);
    Links::new(
        options,
        greeting,
        node.inbox.downgrade(),
        Arc::clone(&node.metrics),
        node.slow_links.clone(),
        node.alarm.clone(),
    )
}

/// Returns the handshake message with which this node introduces itself to another node.
fn greeting(options: &NodeOptions, identity: &Identity) -> Greeting {
    Greeting {
        role: Role::Peer,
        cluster: identity.cluster,
        id: Some(identity.id),
        name: options.name.clone(),
        address: options.address(),
    }
}

/// Logs and binds the addresses of the node, and accepts connections there in new tasks.
async fn start_listeners(
    options: &NodeOptions,
    identity: &Identity,
    node: &NodeHandle,
    members: &watch::Receiver<ClusterMembers>,
) -> Result<Vec<JoinHandle<()>>> {
    log_node_start(options, identity);
    let Some(network) = &options.network else { return Ok(Vec::new()) };

    // Bind every address first, so that no task is left running if a bind fails.
    let mut listeners = Vec::new();
    for address in network.listen_addresses() {
        let listener = Marked::bind(TcpListener::bind(address)).await.map_err(|error| {
            Error::unavailable(format!("cannot listen on {address}: {error}"))
                .with_detail("address", address.to_owned())
        })?;
        listeners.push(listener);
    }

    let acceptor = Acceptor {
        observer: options.observer.clone(),
        secret: network.secret.clone(),
        greeting: greeting(options, identity),
        node: node.clone(),
        members: members.clone(),
        warning_limiter: Arc::default(),
    };
    let mut tasks = Vec::new();
    for listener in listeners {
        tasks.push(tokio::spawn(acceptor.clone().run(listener)));
    }
    Ok(tasks)
}
