//! Reads the folder at a start: decodes the metadata, and replays the log of the durable replica.

use super::metadata::ReplicaMetadata;
use crate::core::crdt::{Incarnation, MemberId, SavedState};
use crate::core::storage::Recovered;
use crate::core::types::codec::DecodeError;
use crate::core::types::error::{Error, Result};

/// Everything that a starting node finds in the folder of its replicas.
#[derive(Debug)]
pub struct FolderContents {
    pub metadata: ReplicaMetadata,
    pub log: ReplayedLog,
}

/// State of the durable replica, as read from its snapshot and log at the start.
#[derive(Debug, Default)]
pub struct ReplayedLog {
    /// State of the replica after replaying the log. None if the replica has never been saved.
    pub saved_state: Option<SavedState>,
    /// Incarnation that has written the log, or 0 without a log.
    pub incarnation: u64,
    /// Index of the last log entry.
    pub last_index: u64,
    pub snapshot_bytes: u64,
    /// Total size of the log records after the snapshot, in bytes.
    pub record_bytes: u64,
}

impl FolderContents {
    /// Reads the folder of the member `own_id`. An empty folder is valid.
    ///
    /// # Errors
    /// `INVALID` if the folder belongs to another member or has an unknown format; `INTERNAL` if
    /// the replica cannot be read.
    pub fn read(recovered: Recovered, own_id: MemberId, clock_bound_ms: u64) -> Result<Self> {
        let metadata = decode_metadata(&recovered)?.unwrap_or_else(|| ReplicaMetadata::new(own_id));

        // The node's id is stored in its Raft directory, so a different id means that the Raft
        // directory was replaced. The user can restore it, or start over without these replicas.
        if metadata.member != own_id {
            return Err(Error::invalid(format!(
                "the folder has the replicas of member {:016x}, but this node is {:016x}: its \
                 Raft directory was replaced; restore that, or move the folder of the replicas \
                 away to copy the data from the other members",
                metadata.member.0, own_id.0
            )));
        }

        let log = replay(recovered, own_id, clock_bound_ms).map_err(|error| {
            if error.what == SavedState::NO_FORGOTTEN_WRITES {
                return Error::unavailable(crate::core::storage::ROLLED_BACK).with_retryable(false);
            }
            Error::internal(format!("cannot read the durable replica: {error}"))
        })?;
        Ok(Self { metadata, log })
    }

    /// Reads the folder of whichever member owns it. Returns None if it is empty.
    ///
    /// # Errors
    /// See [`FolderContents::read`].
    pub fn read_of_any_member(recovered: Recovered, clock_bound_ms: u64) -> Result<Option<Self>> {
        let Some(metadata) = decode_metadata(&recovered)? else { return Ok(None) };
        Self::read(recovered, metadata.member, clock_bound_ms).map(Some)
    }
}

fn decode_metadata(recovered: &Recovered) -> Result<Option<ReplicaMetadata>> {
    recovered.check_identity().map_err(|error| {
        Error::internal(format!("the folder of the replicas is damaged: {error}"))
    })?;
    recovered.identity.clone().map(ReplicaMetadata::decode).transpose().map_err(|_| {
        Error::invalid(
            "cannot read the metadata of the replicas: it was written by another version",
        )
    })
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
    let snapshot_bytes = snapshot.len() as u64;
    drop(snapshot);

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

    Ok(ReplayedLog {
        saved_state: Some(saved_state),
        incarnation: meta.term,
        last_index,
        snapshot_bytes,
        record_bytes,
    })
}

/// Returns a decoding error for saved data that belongs to another node or another log.
///
/// `what` describes the data that was expected instead.
const fn expected(what: &'static str) -> DecodeError {
    // The data is wrong as a whole and not at a particular byte, so we point to its start.
    DecodeError { what, offset: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::storage::{MemDisk, Storage, StorageOptions};
    use crate::core::types::error::ErrorKind;

    #[test]
    fn directory_of_another_member_is_rejected() {
        let open = |disk| Storage::open(disk, StorageOptions::default()).expect("the disk works");
        let metadata = ReplicaMetadata { is_newcomer: true, ..ReplicaMetadata::new(MemberId(7)) };
        let (mut storage, _) = open(MemDisk::new());
        metadata.save(&mut storage).expect("the disk works");
        let (_, recovered) = open(storage.into_disk());

        let read = |member| FolderContents::read(recovered.clone(), member, 5_000);
        assert_eq!(read(MemberId(7)).expect("same member").metadata, metadata);
        assert_eq!(read(MemberId(1)).expect_err("another member").kind(), ErrorKind::Invalid);
    }
}
