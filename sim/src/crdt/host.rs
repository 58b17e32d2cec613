//! State of a simulated host: its CRDT node, its clock and its disk.
//!
//! The id of a member belongs to one disk, so a replaced member has a new id. The disk contains:
//!
//! - [`ReplicaMetadata`], saved as the identity of the storage: everything that the node must
//!   remember in addition to its durable replica.
//! - Snapshots and records of the durable replica, saved as Raft snapshots and log entries. The
//!   term of an entry is the *incarnation* of the replica, a number that grows when the replica
//!   starts without all of its data. The index of an entry is the number of the record plus the
//!   index at which the incarnation began.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use plimsoll::clock::{Now, UnixMillis};
use plimsoll::codec::{DecodeError, Reader, Writer};
use plimsoll::crdt::{MemberId, MemberList, Replica};
use plimsoll::gossip::{Node, ReplicaKind};
use plimsoll::storage::{MemDisk, Storage};

use super::clients::AcceptedWrite;
use super::clocks::ClockReports;
use super::{Event, SPACES};
use crate::faults::Fault;
use crate::names::{MemberName, member_names};
use crate::world::{HostClock, raft_id};

/// Simulated computer with its node, its clock and its disk.
///
/// The node has two replicas of the data: a *volatile* one in memory and a *durable* one on disk.
/// Each array contains first an element for the volatile replica, and then one for the durable one.
#[derive(Debug)]
pub(super) struct Host {
    pub index: u8,
    /// Number of the current member on this host, from 1. A new member has a new id and an empty
    /// disk.
    pub member_number: u64,
    /// Node while its process runs.
    pub node: Option<Node>,
    pub clock: HostClock,
    /// Latest time that the wall clock has shown.
    pub latest_wall: UnixMillis,
    /// Clock times of other members that each replica knows from their messages.
    pub clock_reports: [ClockReports; 2],
    /// The replica in memory has deleted all values whose deadline is before this time.
    pub expired_until: UnixMillis,
    /// Clock time with which the simulator compares the timestamps of newly accepted writes. They
    /// must not be far ahead of it.
    ///
    /// A replica compares each write with the clock when the write arrives, but may accept it only
    /// later. This is therefore the latest time that the clock has shown since the oldest write
    /// arrived that is not accepted yet.
    pub latest_since_write_arrival: [UnixMillis; 2],
    /// Counter that grows when the process starts or ends. Events with an older value are ignored.
    pub generation: u32,
    /// Number of times that the process has started. The loss of the disk does not reset it.
    pub starts: u64,
    /// Open storage while the process runs. Otherwise `disk` contains the disk.
    pub storage: Option<Storage<MemDisk>>,
    pub disk: Option<MemDisk>,
    /// Metadata that the node has saved on its disk.
    pub metadata: ReplicaMetadata,
    /// Log index that is added to the number of each record of the durable replica: record 5 is the
    /// log entry with the index `base_index + 5`.
    ///
    /// A replica that has lost data numbers its records from the start again, but the indexes of a
    /// log must always grow.
    pub base_index: u64,
    pub is_disk_full: bool,
    /// Time by which faults prolong each disk operation, in microseconds.
    pub disk_delay_us: u64,
    pub disk_queue: DiskQueue,
    /// Events that wait for a paused node; None if the node is not paused.
    pub inbox: Option<VecDeque<Event>>,
    /// Writes of clients that are not durable yet, by the number of the operation.
    pub pending_writes: BTreeMap<u64, AcceptedWrite>,
    /// Earlier snapshot of the durable replica, which a fault can restore.
    pub old_snapshot: Option<Bytes>,
    /// True if the next start must restore the old snapshot.
    pub should_restore_snapshot: bool,
    /// List of members that the node received before it first started as this member.
    ///
    /// Only a deliberate bug uses the list again, at later starts.
    pub first_member_list: Option<MemberList>,
    /// Time at which the node was last paused, resumed or ended, in microseconds.
    pub interrupted_us: u64,
    /// State of each replica after its previous event.
    pub last_states: [LastState; 2],
    /// Number of the tick that was scheduled last.
    pub tick_number: u64,
    /// Time of the next tick in microseconds, or 0 if none is scheduled.
    pub next_tick_us: u64,
    /// Nodes that this node considers failed, with one bit for each node.
    pub failed_nodes: u64,
}

/// State of a replica after its previous event. The simulator compares it with the next state, to
/// count rare situations.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastState {
    pub has_joined: bool,
    /// Number of tombstones that the replica had dropped.
    pub dropped_tombstones: u64,
    /// Number of writes that the replica had rejected because their time was in the future.
    pub future_rejections: u64,
    /// Number of the last exchange in which the replica requested missing data.
    pub exchange: u64,
}

/// Disk operations of a node that are not complete.
#[derive(Debug, Default)]
pub(super) struct DiskQueue {
    /// Metadata that the node saves next, or None.
    pub metadata: Option<ReplicaMetadata>,
    /// Records of the durable replica that are not written yet, each with its number.
    pub records: VecDeque<(u64, Bytes)>,
    /// True if a write or a sync is scheduled.
    pub is_busy: bool,
    /// Records that are written but not synced.
    pub unsynced: Option<UnsyncedRecords>,
    /// Size of the records since the last snapshot, in bytes.
    pub record_bytes: u64,
    /// True if a snapshot is scheduled.
    pub has_scheduled_snapshot: bool,
    /// True if the disk has failed. The node no longer uses it.
    pub has_failed: bool,
}

/// Records of a durable replica that are written but not synced.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnsyncedRecords {
    /// Number of the newest record that is written but not synced.
    pub last: u64,
    /// Injected fault that makes the write or the sync of the records fail, or None.
    pub fault: Option<Fault>,
}

/// Data that a node saves on its disk next to its durable replica, and needs after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplicaMetadata {
    /// Limit for the timestamps of the node's writes. A restarted node continues after it.
    pub timestamp_limit: UnixMillis,
    /// True if the disk has failed while the durable replica was using it.
    ///
    /// The disk may lack data, so the next start begins a new incarnation of the replica.
    pub has_disk_failed: bool,
    /// Newest list of members that the node has saved.
    pub member_list: MemberList,
}

impl ReplicaMetadata {
    pub fn encode(&self) -> Bytes {
        // A simulated node saves these details on its disk, next to the data of its replica. It
        // needs them when it restarts.
        let mut writer = Writer::new();
        writer.unsigned(self.timestamp_limit.0);
        writer.byte(u8::from(self.has_disk_failed));
        writer.unsigned(self.member_list.epoch);
        writer.count(self.member_list.members.len());
        for member in &self.member_list.members {
            writer.fixed(member.0);
        }
        writer.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        // A simulated node reads these details from its disk when it restarts. All writes before
        // the restart have timestamps below the limit, and all later ones must be above it. The
        // texts name the expected fields in an error.
        let mut reader = Reader::new(bytes);
        let timestamp_limit = UnixMillis(reader.unsigned("a bound")?);
        let has_disk_failed = reader.byte("a flag")? == 1;
        let epoch = reader.unsigned("an epoch")?;
        let bytes_per_member = size_of::<u64>();
        let count = reader.count(bytes_per_member, "the number of members")?;
        let members = (0..count).map(|_| Ok(MemberId(reader.fixed("a member")?)));
        let members = members.collect::<Result<_, DecodeError>>()?;
        reader.finish("the end of the metadata")?;
        let member_list = MemberList { epoch, members };
        Ok(Self { timestamp_limit, has_disk_failed, member_list })
    }
}

impl Host {
    /// Creates a host with an empty disk and no running node.
    pub fn new(index: u8) -> Self {
        // A host is a simulated computer that runs one node of the cluster. The node has a volatile
        // and a durable replica of the data, so each array has two elements.
        Self {
            index,
            member_number: 1,

            // The process of the node has not started yet.
            node: None,
            generation: 0,
            starts: 0,
            inbox: None,
            interrupted_us: 0,
            tick_number: 0,
            next_tick_us: 0,

            // The disk is empty. The log of the durable replica will begin at the base index.
            disk: Some(MemDisk::new()),
            storage: None,
            metadata: ReplicaMetadata::default(),
            base_index: 0,
            is_disk_full: false,
            disk_delay_us: 0,
            disk_queue: DiskQueue::default(),
            pending_writes: BTreeMap::new(),

            // Later faults can bring these old states back.
            old_snapshot: None,
            should_restore_snapshot: false,
            first_member_list: None,

            // The clock is correct. The checks compare the timestamps of writes, and the time up to
            // which values have expired, with the times that the clocks have shown.
            clock: HostClock::right(),
            latest_wall: UnixMillis(0),
            latest_since_write_arrival: [UnixMillis(0); 2],
            expired_until: UnixMillis(0),
            clock_reports: Default::default(),

            // The simulator compares the node with this earlier state to notice changes.
            last_states: [LastState::default(); 2],
            failed_nodes: 0,
        }
    }

    /// Returns the id of the node as a member. It changes when the member is replaced.
    pub const fn member(&self) -> MemberId {
        MemberId(raft_id(self.index, self.member_number).0)
    }

    pub const fn is_paused(&self) -> bool {
        self.inbox.is_some()
    }

    /// Returns the time that the host's clocks show. `true_us` is the simulated time in
    /// microseconds.
    pub fn now(&self, true_us: u64) -> Now {
        self.clock.now(true_us)
    }

    /// Returns one replica of the node, or None if the node or the replica does not run.
    pub fn replica(&self, space: ReplicaKind) -> Option<&Replica> {
        self.node.as_ref()?.replica(space)
    }

    /// Returns true if a replica may still accept writes that arrived earlier.
    pub fn has_writes_in_progress(&self, space: ReplicaKind) -> bool {
        // A replica compares the timestamp of a write with the clock when the write arrives. The
        // simulator checks that later, so it remembers the clock times since the arrival until no
        // write is in progress. It also keeps them while the replica does not run.
        let Some(replica) = self.replica(space) else { return true };

        // A replica fetches missing writes in an *exchange* of several messages, and accepts them
        // only at its end. A durable replica shows writes only once their records are synced.
        let has_exchange = replica.exchange_server().is_some();
        let queue = &self.disk_queue;
        let has_unsynced_records =
            queue.is_busy || !queue.records.is_empty() || queue.unsynced.is_some();
        has_exchange || space == ReplicaKind::Durable && has_unsynced_records
    }

    /// Replaces the disk with an empty one. The node remains the same member of the cluster.
    pub fn replace_disk(&mut self) {
        self.disk = Some(MemDisk::new());
        self.metadata = ReplicaMetadata::default();
        self.should_restore_snapshot = false;
    }

    /// Replaces the disk with an empty one, and makes the node a new member with a new id.
    pub fn replace_member(&mut self) {
        self.replace_disk();
        self.member_number += 1;
        // A fault may restore old data of a member, but never that of its predecessor.
        self.old_snapshot = None;
        self.first_member_list = None;
    }

    /// Describes the node for reports.
    pub fn text(&self, now_us: u64) -> String {
        // When the simulator has found a bug, its report describes the last state of each node.
        let state = match &self.node {
            None => "down".to_owned(),
            Some(node) => {
                let [volatile, durable] = SPACES.map(|space| replica_text(node.replica(space)));
                let paused = if self.is_paused() { ", paused" } else { "" };
                format!(
                    "start {}{paused}\n  volatile replica: {volatile}\n  durable replica: {durable}",
                    self.starts
                )
            }
        };
        let name = MemberName(self.member().0);
        match self.clock.error_ms(now_us) {
            0 => format!("{name}: {state}"),
            error_ms => format!("{name}, wall clock wrong by {error_ms} ms: {state}"),
        }
    }
}

/// Describes a replica for reports. None stands for a replica that has stopped.
fn replica_text(replica: Option<&Replica>) -> String {
    // When the simulator has found a bug, its report describes the last state of each replica. Only
    // a disk failure stops a replica while its node runs.
    let Some(replica) = replica else { return "stopped after a disk failure".to_owned() };
    let status = replica.status();
    let mut text = if status.has_joined {
        format!("entries: {}, tombstones: {}", status.registers, status.tombstones)
    } else {
        "has not joined".to_owned()
    };
    text += &format!(", member list {}", status.epoch);

    // A tombstone marks a deleted key. A replica drops it once all members know of the delete.
    if !status.blocking.is_empty() {
        let members = status.blocking.iter().map(|member| member.0);
        text += &format!(", keeps tombstones until it hears from {}", member_names(members));
    }
    text
}

/// Returns the network address of the node with this index.
pub(super) fn address(index: u8) -> String {
    format!("n{index}")
}

/// Returns the index of the node at this address, or None if the address is invalid.
pub(super) fn node_at(address: &str) -> Option<u8> {
    address.strip_prefix('n')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulated_replica_metadata_round_trips() {
        // A simulated node saves these details on its disk, and reads them when it restarts.
        let members = [MemberId(3), MemberId(258)].into();
        let member_list = MemberList { epoch: 4, members };
        let timestamp_limit = UnixMillis(77);
        let metadata = ReplicaMetadata { timestamp_limit, has_disk_failed: true, member_list };
        assert_eq!(ReplicaMetadata::decode(metadata.encode()), Ok(metadata));
        assert_eq!(node_at(&address(6)), Some(6));
    }
}
