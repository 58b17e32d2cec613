//! Directory of a node's CRDT replicas: format and recovery.
//!
//! The directory contains a [`Storage`] with three parts:
//! - The identity is the [`ReplicaMetadata`] of both replicas.
//! - The snapshot and the log belong to the durable replica. Each log entry is a *record* of some
//!   changes. Its term is the incarnation of the replica: the number of the last start at which the
//!   replica may have lost data. Its index is the number of the record, plus a constant for each
//!   incarnation.
//!
//! A new incarnation begins with a snapshot, at an index above all used ones. The snapshot is
//! durable before the replica sends anything. Therefore, the latest snapshot always belongs to the
//! latest incarnation, and so does the log after it.
//!
//! ```text
//! metadata: format version: byte, member: fixed, reserved until, disk has failed: byte,
//!     epoch, members: count, each: fixed
//!     not in version 1: newcomer: byte,
//!         decisions: count, each: fixed (src/node/namespace_settings.rs)
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer};
use crate::crdt::{Incarnation, MemberId, MemberList, SavedState};
use crate::error::{Error, Result};
use crate::node::namespace_settings::PackedSetting;
use crate::node::storage_error;
use crate::protocol::{read_flag, read_set};
use crate::storage::{Disk, Recovered, Storage, StorageError, StorageOptions};

const FORMAT_VERSION: u8 = 2;

/// Metadata of a node's CRDT replicas. It is saved on disk, separately from the keys and values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) struct ReplicaMetadata {
    /// Id of the node to which the directory belongs.
    pub member: MemberId,
    /// Upper limit for the timestamps of this node's writes.
    ///
    /// After a restart, the node's clock starts at this limit. All earlier timestamps lie below it,
    /// so no timestamp is used twice.
    pub reserved_until: UnixMillis,
    /// True after a disk failure. The saved data may be incomplete, so the next start fetches data
    /// from other members.
    pub has_disk_failed: bool,
    /// Latest member list of the cluster.
    pub member_list: MemberList,
    /// True if the node has joined an existing cluster, and has not heard from every member yet.
    pub is_newcomer: bool,
    /// Storage mode (on disk or in memory) of each CRDT namespace, packed into one number each.
    ///
    /// The mode is the one that most members have configured, so it may differ from this node's own
    /// configuration.
    pub durability_decisions: BTreeSet<PackedSetting>,
}

/// Opened storage of the CRDT replicas, with the data that was read from it at startup.
#[derive(Debug)]
pub(super) struct OpenedDisk<D> {
    pub storage: Storage<D>,
    pub metadata: ReplicaMetadata,
    pub log: ReplayedLog,
}

/// State of the durable replica, as read from its snapshot and log at the start.
#[derive(Debug, Default)]
pub(super) struct ReplayedLog {
    /// State of the replica after replaying the log. None if the replica has never been saved.
    pub saved_state: Option<SavedState>,
    /// Index of the last log entry.
    pub last_index: u64,
    pub snapshot_bytes: u64,
    /// Total size of the log records after the snapshot, in bytes.
    pub record_bytes: u64,
}

impl ReplicaMetadata {
    fn new(member: MemberId) -> Self {
        Self {
            member,
            reserved_until: UnixMillis(0),
            has_disk_failed: false,
            member_list: MemberList::default(),
            is_newcomer: false,
            durability_decisions: BTreeSet::new(),
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(64);
        writer.byte(FORMAT_VERSION);
        writer.fixed(self.member.0);
        writer.unsigned(self.reserved_until.0); // Upper limit for write timestamps.
        writer.byte(u8::from(self.has_disk_failed));

        // The member list consists of its epoch (a version number) and the member ids.
        writer.unsigned(self.member_list.epoch);
        writer.count(self.member_list.members.len());
        for member in &self.member_list.members {
            writer.fixed(member.0);
        }

        writer.byte(u8::from(self.is_newcomer));

        // Each decision is one number, which says whether one namespace is stored on disk.
        writer.count(self.durability_decisions.len());
        for packed_decision in &self.durability_decisions {
            writer.fixed(*packed_decision);
        }
        writer.finish()
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        // Each read names what it expects, for the error message in case the bytes are invalid.
        let mut reader = Reader::new(bytes);
        let version = reader.byte("a format version")?;
        if !(1..=FORMAT_VERSION).contains(&version) {
            return Err(reader.expected("a known format version"));
        }

        let mut metadata = Self::new(MemberId(reader.fixed("a member")?));
        let timestamp_limit = UnixMillis(reader.unsigned("a reserved clock time")?);
        metadata.reserved_until = timestamp_limit;
        metadata.has_disk_failed = read_flag(&mut reader)?;
        metadata.member_list = read_member_list(&mut reader)?;

        // Version 2 added these two fields. In version 1, they keep their defaults.
        if version >= 2 {
            metadata.is_newcomer = read_flag(&mut reader)?;
            metadata.durability_decisions = read_durability_decisions(&mut reader)?;
        }
        reader.finish("the end of the metadata")?;
        Ok(metadata)
    }
}

fn read_member_list(reader: &mut Reader) -> Result<MemberList, DecodeError> {
    // The list's epoch (its version number) comes first, then the member ids in ascending order.
    let epoch = reader.unsigned("an epoch")?;
    let read_member = |reader: &mut Reader| reader.fixed("a member").map(MemberId);
    let members = read_set(reader, "members in order", read_member)?;
    Ok(MemberList { epoch, members })
}

fn read_durability_decisions(reader: &mut Reader) -> Result<BTreeSet<PackedSetting>, DecodeError> {
    // Each decision is packed into one fixed-size number. The numbers must be in ascending order.
    let read_decision = |reader: &mut Reader| reader.fixed("a durability decision");
    read_set(reader, "durability decisions in order", read_decision)
}

/// Opens the directory of a member's replicas, and reads their saved state.
///
/// # Errors
/// `INVALID` if the directory belongs to another member or has an unknown format; `INTERNAL` if the
/// replica cannot be read. Otherwise, returns the errors of [`storage_error`].
pub(super) fn open<D: Disk>(
    disk: D,
    options: StorageOptions,
    own_id: MemberId,
    clock_skew_max_ms: u64,
) -> Result<OpenedDisk<D>> {
    let opened = Storage::open(disk, options);
    let (storage, recovered) = opened.map_err(|error| storage_error(&error))?;

    // A new directory has no metadata yet.
    let metadata = decode_metadata(&recovered)?.unwrap_or_else(|| ReplicaMetadata::new(own_id));

    // The node's id is stored in its Raft directory, so a different id means that the Raft
    // directory was replaced. The user can restore it, or start over without these replicas.
    if metadata.member != own_id {
        return Err(Error::invalid(format!(
            "the directory has the replicas of member {:016x}, but this node is {:016x}: its Raft \
             directory was replaced; restore that, or move the directory of the replicas away to \
             copy the data from the other members",
            metadata.member.0, own_id.0
        )));
    }

    let log = replay(recovered, own_id, clock_skew_max_ms).map_err(|error| unreadable(&error))?;
    Ok(OpenedDisk { storage, metadata, log })
}

/// Reads a saved CRDT replica and its metadata from a disk. Does not check which node owns the
/// disk.
///
/// Returns None if the replica was never saved.
///
/// # Errors
/// Fails if the data is damaged, has an unknown format, or cannot be read. See [`open`].
pub(in crate::node) fn read_durable_replica<D: Disk>(
    disk: D,
    clock_skew_max_ms: u64,
) -> Result<Option<(ReplicaMetadata, SavedState)>> {
    let opened = Storage::open(disk, StorageOptions::default());
    let (_, recovered) = opened.map_err(|error| storage_error(&error))?;
    let Some(metadata) = decode_metadata(&recovered)? else { return Ok(None) };
    let log = replay(recovered, metadata.member, clock_skew_max_ms);
    let log = log.map_err(|error| unreadable(&error))?;
    Ok(log.saved_state.map(|saved_state| (metadata, saved_state)))
}

/// Decodes the CRDT replicas' metadata as read from disk. Returns None if none was ever saved.
fn decode_metadata(recovered: &Recovered) -> Result<Option<ReplicaMetadata>> {
    // The storage has one slot for a small value. The slot is named `identity` because Raft keeps
    // the node's identity there, but we use it for the metadata.
    let Some(bytes) = recovered.identity.clone() else { return Ok(None) };
    let metadata = ReplicaMetadata::decode(bytes).map_err(|_| {
        Error::invalid(
            "cannot read the metadata of the replicas: it was written by another version",
        )
    })?;
    Ok(Some(metadata))
}

fn unreadable(error: &DecodeError) -> Error {
    Error::internal(format!("cannot read the durable replica: {error}"))
}

/// Restores a CRDT replica from disk: decodes its snapshot, and applies the changes logged later.
fn replay(
    recovered: Recovered,
    member: MemberId,
    clock_skew_max_ms: u64,
) -> Result<ReplayedLog, DecodeError> {
    // Every log begins with a snapshot. Without one, the replica has never been saved.
    let Some((meta, snapshot)) = recovered.snapshot else { return Ok(ReplayedLog::default()) };
    let mut saved_state = SavedState::decode(&snapshot, clock_skew_max_ms)?;

    // The snapshot must belong to this member and to this incarnation (lifetime) of the replica.
    // The log stores the incarnation as its term.
    let incarnation = Incarnation(meta.term);
    let snapshot_author = saved_state.author();
    if snapshot_author.member != member || snapshot_author.incarnation != incarnation {
        return Err(expected("a snapshot of this member's latest incarnation"));
    }

    // Apply the log records that follow the snapshot.
    let mut last_index = meta.index;
    let mut record_bytes = 0;
    for record in recovered.entries {
        if Incarnation(record.term) != incarnation {
            return Err(expected("a record of the snapshot's incarnation"));
        }
        last_index = record.index;
        record_bytes += record.data.len() as u64;
        saved_state.apply(record.data)?;
    }

    let snapshot_bytes = snapshot.len() as u64;
    Ok(ReplayedLog { saved_state: Some(saved_state), last_index, snapshot_bytes, record_bytes })
}

/// Returns a decoding error for saved data that belongs to another node or another log.
///
/// `what` describes the data that was expected instead.
const fn expected(what: &'static str) -> DecodeError {
    // The data is wrong as a whole and not at a particular byte, so we point to its start.
    DecodeError { what, offset: 0 }
}

/// Saves a flag that the disk has failed, so that the next start knows that data may be missing.
///
/// A failed disk may reject this write too. The next start then cannot know of the failure, and
/// continues with whatever undamaged log records it finds.
pub(super) fn mark_failed<D: Disk>(
    disk: D,
    options: StorageOptions,
    metadata: &ReplicaMetadata,
) -> Result<(), StorageError> {
    let (mut storage, _) = Storage::open(disk, options)?;
    let metadata = ReplicaMetadata { has_disk_failed: true, ..metadata.clone() };
    storage.save_identity(&metadata.encode())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::ReplicaKind;
    use crate::limits::{CRDT_CLAIMS_MAX, IDENTITY_BYTES_MAX, RAFT_MEMBERS_MAX};
    use crate::node::namespace_settings::{hash_name, pack};
    use crate::storage::MemDisk;

    /// Returns metadata of member 7, with a value in every field.
    fn example_metadata() -> ReplicaMetadata {
        // No field has its default value, so that a test notices if encoding loses a field. The
        // values are otherwise arbitrary.
        let members = BTreeSet::from([MemberId(1), MemberId(7)]);
        ReplicaMetadata {
            member: MemberId(7),
            reserved_until: UnixMillis(300),
            has_disk_failed: true,
            member_list: MemberList { epoch: 9, members },
            is_newcomer: true,
            // The cluster has decided to keep "cache" only in memory, and "orders" on disk.
            durability_decisions: BTreeSet::from([
                decision_for_namespace("cache", ReplicaKind::Volatile),
                decision_for_namespace("orders", ReplicaKind::Durable),
            ]),
        }
    }

    fn decision_for_namespace(name: &str, kind: ReplicaKind) -> PackedSetting {
        pack(hash_name(name), kind)
    }

    #[test]
    fn metadata_round_trips_and_truncated_metadata_is_rejected() {
        for metadata in [ReplicaMetadata::new(MemberId(7)), example_metadata()] {
            let bytes = metadata.encode();
            assert_eq!(ReplicaMetadata::decode(bytes.clone()), Ok(metadata));
            for end in 0..bytes.len() {
                assert!(ReplicaMetadata::decode(bytes.slice(..end)).is_err(), "cut at {end}");
            }
        }
    }

    #[test]
    fn version_1_is_readable_and_a_later_version_is_rejected() {
        let metadata = ReplicaMetadata {
            is_newcomer: false,
            durability_decisions: BTreeSet::new(),
            ..example_metadata()
        };

        // Convert to version 1, which lacks the last two bytes: the newcomer flag and the length of
        // the (empty) list of decisions.
        let version_offset = 0;
        let mut bytes = metadata.encode().to_vec();
        assert_eq!(bytes[version_offset], 2);
        let removed_bytes = bytes.split_off(bytes.len() - 2);
        assert_eq!(removed_bytes, [0, 0]);
        bytes[version_offset] = 1;
        assert_eq!(ReplicaMetadata::decode(bytes.clone().into()), Ok(metadata));

        bytes[version_offset] = FORMAT_VERSION + 1;
        assert!(ReplicaMetadata::decode(bytes.into()).is_err());
    }

    #[test]
    fn largest_metadata_fits_into_an_identity() {
        let members = (0..RAFT_MEMBERS_MAX as u64).map(MemberId).collect();
        let largest = ReplicaMetadata {
            reserved_until: UnixMillis(u64::MAX),
            member_list: MemberList { epoch: u64::MAX, members },
            durability_decisions: (0..CRDT_CLAIMS_MAX as u64).collect(),
            ..example_metadata()
        };
        assert!(largest.encode().len() <= IDENTITY_BYTES_MAX);
    }

    #[test]
    fn directory_of_another_member_is_rejected() {
        let (mut storage, _) =
            Storage::open(MemDisk::new(), StorageOptions::default()).expect("new");
        storage.save_identity(&example_metadata().encode()).expect("the disk works");
        let disk = storage.into_disk();
        let open = |member| open(disk.clone(), StorageOptions::default(), member, 5_000);
        assert_eq!(open(MemberId(7)).expect("same member").metadata, example_metadata());
        let error = open(MemberId(1)).expect_err("another member");
        assert_eq!(error.kind(), crate::error::ErrorKind::Invalid);
    }
}
