//! Metadata of a node's replicas: everything in their folder except the keys and values.
//!
//! ```text
//! metadata: format version: byte, member: fixed, reserved until, disk has failed: byte,
//!     epoch, members: count, each: fixed
//!     not in version 1: newcomer: byte,
//!         decisions: count, each: fixed (src/network/node/namespace_settings.rs)
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::core::crdt::{MemberId, MemberList};
use crate::core::storage::{Disk, Storage, StorageError, StorageOptions};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};

const FORMAT_VERSION: u8 = 2;

/// Metadata of a node's CRDT replicas. It is saved on disk, separately from the keys and values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaMetadata {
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
    /// configuration. A namespace has both modes from a change until its old entries are gone.
    pub durability_decisions: BTreeSet<u64>,
}

impl ReplicaMetadata {
    pub(super) fn new(member: MemberId) -> Self {
        Self {
            member,
            reserved_until: UnixMillis(0),
            has_disk_failed: false,
            member_list: MemberList::default(),
            is_newcomer: false,
            durability_decisions: BTreeSet::new(),
        }
    }

    /// Makes the metadata durable.
    ///
    /// The storage has one slot for a small value, in which Raft keeps the identity of the node.
    pub fn save<D: Disk>(&self, storage: &mut Storage<D>) -> Result<(), StorageError> {
        storage.save_identity(&self.encode())
    }

    /// Saves a flag that the disk has failed, so that the next start knows that data may be missing.
    ///
    /// A failed disk may reject this write too. The next start then cannot know of the failure, and
    /// continues with whatever undamaged log records it finds.
    pub fn mark_failed(
        &self,
        disk: impl Disk,
        options: StorageOptions,
    ) -> Result<(), StorageError> {
        // A storage rejects all writes after its first error, so this one needs a new storage.
        let (mut storage, _) = Storage::open(disk, options)?;
        Self { has_disk_failed: true, ..self.clone() }.save(&mut storage)
    }

    fn encode(&self) -> Bytes {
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

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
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
        metadata.member_list.epoch = reader.unsigned("an epoch")?;
        let members = read_set(&mut reader, "members in order")?;
        metadata.member_list.members = members.into_iter().map(MemberId).collect();

        // Version 2 added these two fields. In version 1, they keep their defaults.
        if version >= 2 {
            metadata.is_newcomer = read_flag(&mut reader)?;
            metadata.durability_decisions = read_set(&mut reader, "durability decisions in order")?;
        }
        reader.finish("the end of the metadata")?;
        Ok(metadata)
    }
}

fn read_flag(reader: &mut Reader) -> Result<bool, DecodeError> {
    match reader.byte("a flag")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.expected("a flag")),
    }
}

/// Reads a set of fixed-size numbers. They must ascend, so that each set has only one encoding.
fn read_set(reader: &mut Reader, what: &'static str) -> Result<BTreeSet<u64>, DecodeError> {
    let mut set = BTreeSet::new();
    for _ in 0..reader.count(size_of::<u64>(), what)? {
        let number = reader.fixed(what)?;
        if set.last().is_some_and(|last| *last >= number) {
            return Err(reader.expected(what));
        }
        set.insert(number);
    }
    Ok(set)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::types::limits::{CRDT_CLAIMS_MAX, IDENTITY_BYTES_MAX, RAFT_MEMBERS_MAX};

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
            durability_decisions: BTreeSet::from([4, 11]),
        }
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
            durability_decisions: (0..2 * CRDT_CLAIMS_MAX as u64).collect(),
            ..example_metadata()
        };
        assert!(largest.encode().len() <= IDENTITY_BYTES_MAX);
    }

    /// Folders of earlier releases contain these bytes.
    #[test]
    fn encoding_of_version_2_stays_the_same() {
        let fixed = |number: u64| {
            let mut writer = Writer::new();
            writer.fixed(number);
            writer.finish()
        };
        let parts: [&[u8]; 8] = [
            &[2],
            &fixed(7),
            &[0xac, 0x02, 1, 9, 2],
            &fixed(1),
            &fixed(7),
            &[1, 2],
            &fixed(4),
            &fixed(11),
        ];
        assert_eq!(example_metadata().encode(), parts.concat());
    }
}
