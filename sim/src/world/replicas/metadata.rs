//! Metadata that the replicas save in their folder, and read when they restart.

use std::collections::BTreeSet;

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::codec::{DecodeError, Reader, Writer};
use plimsoll::crdt::{MemberId, MemberList};
use plimsoll::storage::{Disk, Recovered, Storage, StorageError};

/// Everything that the replicas must remember across a restart, apart from keys and values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplicaMetadata {
    /// Upper limit for the timestamps that the node may give to writes.
    ///
    /// After a restart, the node continues at this limit, and so never uses a timestamp twice.
    pub timestamp_limit: UnixMillis,
    /// True if a disk operation has failed, so that the disk may lack some writes.
    pub had_disk_failure: bool,
    /// Newest member list that the node has saved.
    pub member_list: MemberList,
}

impl ReplicaMetadata {
    /// Saves the metadata to disk, in the record that a Raft node would use for its identity.
    pub fn save<D: Disk>(&self, storage: &mut Storage<D>) -> Result<(), StorageError> {
        storage.save_identity(&self.encode())
    }

    /// Takes the metadata out of `disk_contents` and decodes it. An empty disk yields the default.
    pub fn load(disk_contents: &mut Recovered) -> Result<Self, DecodeError> {
        // The storage was built for Raft, and we use its identity record for our metadata.
        let Some(bytes) = disk_contents.identity.take() else { return Ok(Self::default()) };
        Self::decode(bytes)
    }

    pub const fn has_member_list(&self) -> bool {
        // The epoch is the version of the list. It counts from 1, and is 0 in the empty default.
        self.member_list.epoch > 0
    }

    fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        // `unsigned` and `count` write varints, and `fixed` writes 8 bytes.
        writer.unsigned(self.timestamp_limit.0);
        writer.byte(u8::from(self.had_disk_failure));
        writer.unsigned(self.member_list.epoch);
        writer.count(self.member_list.members.len());
        for MemberId(id) in &self.member_list.members {
            writer.fixed(*id);
        }
        writer.finish()
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        // Each read takes a label for its error message.
        let mut reader = Reader::new(bytes);
        let timestamp_limit = UnixMillis(reader.unsigned("the end of the reserved time")?);
        let had_disk_failure = reader.byte("the disk failure flag")? == 1;

        // The member list follows: its version (epoch), its length, and the ids.
        let epoch = reader.unsigned("the epoch of the member list")?;
        let mut member_list = MemberList { epoch, members: BTreeSet::new() };
        let bytes_per_member = size_of::<u64>();
        let member_count = reader.count(bytes_per_member, "the number of members")?;
        for _ in 0..member_count {
            member_list.members.insert(MemberId(reader.fixed("a member")?));
        }
        reader.finish("the end of the metadata")?;
        Ok(Self { timestamp_limit, had_disk_failure, member_list })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulated_replica_metadata_round_trips() {
        let metadata = ReplicaMetadata {
            timestamp_limit: UnixMillis(77),
            had_disk_failure: true,
            member_list: MemberList { epoch: 4, members: [MemberId(3), MemberId(258)].into() },
        };
        assert_eq!(ReplicaMetadata::decode(metadata.encode()), Ok(metadata));
    }
}
