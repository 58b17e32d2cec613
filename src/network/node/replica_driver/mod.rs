//! Runs gossip and the CRDT replicas of a node, independently of the Raft driver.
//!
//! One background task, the *replica driver*, owns [`gossip::Node`](crate::gossip::Node), which
//! contains the node's two replicas: a volatile and a durable one. The task has its own connections
//! and its own disk, so merging never delays Raft.
//!
//! Gossip runs from the start; the replicas start when the node is a member of a cluster.
//!
//! - `task` passes inputs to the node and carries out its output. `writes` holds the writes that
//!   wait for the clock or the disk.
//! - `disk` executes the commands of [`crate::gossip::folder`], which decides what to save and how
//!   the replicas start.
//! - `durability` decides whether a namespace is durable if the configurations of the nodes differ.
//! - `handle` gives the rest of the program access to the replicas; `gossip_queue` receives
//!   messages.
//! - `removals` tells the Raft driver which members it may remove.
//! - `events` writes the log.
//! - `rebuild` replaces the durable replica of a node that is not running.
//!
//! # How the task fulfills the duties of a caller ([`crate::gossip`], [`crate::crdt`])
//! 1. Each start has a greater number than the last one. It is part of the Raft identity, which is
//!    already durable.
//! 2. The volatile replica always starts without data, as a new incarnation. The durable one
//!    continues from its latest snapshot and all later records, unless it was never saved or its
//!    disk has failed.
//! 3. While there are writes, the task saves a *timestamp limit* in advance. Writes get only
//!    timestamps below the limit, and block until a higher limit is durable. A restarted node
//!    continues at the limit, so no timestamp repeats.
//! 4. A new incarnation of the durable replica is saved before gossip uses it. Records are written
//!    in order. A write is acknowledged when its record is durable and the replica has been
//!    published.
//! 5. After a disk failure, the task writes nothing except a mark of the failure, and the node
//!    stops.
//! 6. Raft decides who is a member. The epoch of a member list is the log index of the last change.
//!    A list is durable before the replicas use it.

mod disk;
mod durability;
mod events;
mod gossip_queue;
mod handle;
#[cfg(feature = "cli")]
mod rebuild;
mod removals;
mod task;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, spawn_blocking};

use disk::ReplicaDisk;
use gossip_queue::GossipReceiver;
pub use handle::CrdtHandle;
pub(crate) use handle::rejection_error;
use handle::{PublishedReplicas, Request};
#[cfg(feature = "cli")]
pub(crate) use rebuild::rebuild_replica;
pub(super) use removals::RemovalHandle;
use removals::RemovalQueue;
use task::ReplicaDriver;

use super::driver_inbox::{self, StatusQueue, status_channel};
use super::health::{DiskContent, Health, HealthMonitor};
use super::links::Links;
use super::metadata::GossipView;
use super::options::NodeOptions;
use super::storage_error;
use crate::core::crdt::{MemberId, MemberList};
use crate::core::gossip::ReplicaKind;
use crate::core::gossip::folder::{FIRST_LIST_EPOCH, FolderContents, Persister, Settings};
use crate::core::raft::sole_member::Service;
use crate::core::raft::{ClusterId, FIRST_INDEX, Identity};
use crate::core::storage::{Disk, SharedDisk, Storage, StorageOptions};
use crate::core::types::error::{Error, Result};
use crate::core::types::invariant::Alarm;
use crate::network::protocol::CrdtStatus;

// The epoch of a member list is the index of its Raft log entry.
const _: () = assert!(FIRST_LIST_EPOCH == FIRST_INDEX);
use crate::core::types::limits::{CRDT_INBOX_MAX, limit};

const REPLICA_KINDS: [ReplicaKind; 2] = [ReplicaKind::Volatile, ReplicaKind::Durable];

/// Members of the cluster and their addresses, as known to the Raft node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClusterMembers {
    pub cluster: Option<ClusterId>,
    /// Ids of the members, with a version number that grows whenever a member is added or removed.
    pub list: MemberList,
    pub addresses: BTreeMap<MemberId, Arc<str>>,
    pub names: BTreeMap<MemberId, String>,
    /// True if this node is a majority by itself.
    pub is_sole_voter: bool,
}

/// Settings and channels of the background task that runs gossip and the CRDT replicas.
pub(super) struct Context {
    pub options: NodeOptions,
    pub own_id: MemberId,
    /// Number of starts of this node, including this one.
    pub start_number: u64,
    /// Random seed for gossip.
    pub seed: u64,
    /// Encoded metadata of this node, such as its namespace settings, which gossip sends to others.
    pub metadata: Bytes,
    pub links: Links,
    pub metrics: Arc<super::metrics::Metrics>,
    pub members: watch::Receiver<ClusterMembers>,
    /// Channel for reporting to the Raft driver which other nodes are up.
    pub gossip: watch::Sender<Option<GossipView>>,
    /// Channel for reporting a fatal failure to the Raft driver.
    pub driver: mpsc::WeakSender<driver_inbox::Input>,
    pub alarm: Alarm,
}

impl Context {
    fn monotonic_ms(&self) -> u64 {
        self.options.monotonic.now().0
    }
}

/// Receiving ends of the channels through which a [`CrdtHandle`] calls the CRDT replicas.
pub(super) struct TaskChannels {
    requests: mpsc::Receiver<Request>,
    status_queue: StatusQueue<CrdtStatus>,
    gossip_messages: GossipReceiver,
    removals: RemovalQueue,
    close_signal: Arc<Notify>,
    /// Channel that publishes read-only copies of the CRDT replicas, to serve client reads.
    replica_copies: watch::Sender<PublishedReplicas>,
}

/// Creates the channels between a handle and the task that runs the CRDT replicas.
pub(super) fn channels(
    options: &NodeOptions,
    has_disk: bool,
    health: watch::Receiver<Health>,
    members: watch::Receiver<ClusterMembers>,
    alarm: &Alarm,
) -> (CrdtHandle, TaskChannels) {
    let (request_sender, request_receiver) = mpsc::channel(limit!(CRDT_INBOX_MAX));
    let (status, status_queue) = status_channel();
    let (gossip_sender, gossip_receiver) = gossip_queue::channel();
    let (removal_handle, removal_queue) = removals::channel();
    let close_signal = Arc::new(Notify::new());
    // The task publishes copies of its replicas, and the handle reads them.
    let replica_copies = watch::Sender::new(PublishedReplicas::default());

    let handle = CrdtHandle {
        requests: request_sender,
        status,
        close_signal: Arc::clone(&close_signal),
        gossip: gossip_sender,
        removals: removal_handle,
        published: replica_copies.subscribe(),
        clock: Arc::clone(&options.clock),
        has_disk,
        health,
        members,
        alarm: alarm.clone(),
    };
    let task_channels = TaskChannels {
        requests: request_receiver,
        status_queue,
        gossip_messages: gossip_receiver,
        removals: removal_queue,
        close_signal,
        replica_copies,
    };
    (handle, task_channels)
}

/// Starts the background task that runs gossip and the CRDT replicas.
///
/// Without a disk, the node has no replicas and only takes part in gossip.
pub(super) fn start(
    context: Context,
    channels: TaskChannels,
    disk: Option<ReplicaDisk>,
) -> JoinHandle<()> {
    tokio::spawn(ReplicaDriver::new(context, channels, disk).run())
}

/// Reads the saved state of the CRDT replicas, and starts the background task that writes to their
/// disk.
///
/// # Errors
/// Returns an error if the disk belongs to another node, is damaged or in use, or fails.
pub(super) async fn open_disk<D: SharedDisk + Send + 'static>(
    disk: D,
    monitor: &mut HealthMonitor,
    options: &NodeOptions,
    identity: &Identity,
    alarm: &Alarm,
) -> Result<ReplicaDisk> {
    let timer = monitor.watch_disk(&disk, DiskContent::Replicas);

    // Read the saved state on a blocking thread.
    let storage_options = options.storage;
    let clock_bound_ms = options.crdt.clock_bound_ms;
    let own_id = MemberId(identity.id.0);
    let open = move || open_folder(disk, storage_options, own_id, clock_bound_ms);
    let (storage, contents) = match spawn_blocking(open).await {
        Ok(result) => result?,
        Err(task_failure) => return Err(Error::internal(task_failure.to_string())),
    };

    // The replicas start before the Raft driver, which decides whether a sole member may serve.
    if contents.metadata.member_list.members.len() == 1 && !options.address().is_empty() {
        monitor.set_service(Service::Looks);
    }

    let settings = Settings {
        start_number: identity.start,
        options: options.crdt,
        snapshot_bytes_min: options.crdt_snapshot_bytes_min,
    };
    Ok(ReplicaDisk::spawn(storage, timer, Persister::new(contents, settings), options, alarm))
}

/// Opens the directory of a member's replicas, and reads their saved state.
fn open_folder<D: Disk>(
    disk: D,
    options: StorageOptions,
    own_id: MemberId,
    clock_bound_ms: u64,
) -> Result<(Storage<D>, FolderContents)> {
    let (storage, recovered) =
        Storage::open(disk, options).map_err(|error| storage_error(&error))?;
    Ok((storage, FolderContents::read(recovered, own_id, clock_bound_ms)?))
}
