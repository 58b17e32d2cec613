//! Starts a new cluster from a backup, or from one member of a lost cluster.
//!
//! The old cluster has issued revisions that its backup does not know, and they serve as fencing
//! tokens. So the new cluster continues at the wall clock in microseconds. No cluster creates a
//! million revisions a second, so the clock stays ahead of all tokens, also after earlier restores.

use std::time::SystemTime;

use bytes::Bytes;

use super::storage_error;
use crate::core::raft::{self, ClusterId, Identity, Member, Recovery};
use crate::core::storage::{Disk, Recovered, Storage, StorageOptions};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::RESTORED_TOKEN_MAX;

/// Time by which the clock of a restore may be behind that of the old cluster, in milliseconds.
const CLOCK_LAG_MS_MAX: u64 = 60_000;

/// First state of a cluster with one member, which is not saved yet.
pub(crate) struct NewCluster<D> {
    storage: Storage<D>,
    pub recovery: Recovery,
    pub member: Member,
}

/// Restores a backup into an empty data directory, as a new cluster with `member` as its only
/// member.
///
/// `snapshot` is the result of [`read_backup`](super::read_backup). `cluster` is the id of the new cluster, and `epoch`
/// becomes part of every key's version. Both must be fresh random numbers, so that neither nodes
/// nor clients mistake the new cluster for the old one. Revisions continue at the system time
/// in microseconds.
///
/// # Errors
/// Fails with `INVALID` if the directory is not empty, or if `snapshot` is invalid. Also fails if
/// the disk cannot be read or written.
pub fn restore_to<D: Disk>(
    disk: D,
    member: Member,
    snapshot: Bytes,
    cluster: ClusterId,
    epoch: u64,
) -> Result<()> {
    let mut new = NewCluster::from_backup(disk, member, snapshot, cluster, epoch)?;
    new.raise_tokens(Some(0))?;
    new.save().map(drop)
}

/// Starts a new cluster with the data of one member, and returns this member. Use it only if a
/// majority of the old cluster is lost for good.
///
/// The new cluster rejects messages from the other old members. `cluster` is the id of the new
/// cluster, and `epoch` becomes part of every key's version. Both must be fresh random numbers, so
/// that neither nodes nor clients mistake the new cluster for the old one. Revisions continue at
/// the system time in microseconds.
///
/// # Errors
/// Fails with `INVALID` if the directory does not belong to a member of a cluster. Also fails if
/// the disk cannot be read or written.
pub fn recover_alone<D: Disk>(disk: D, cluster: ClusterId, epoch: u64) -> Result<Member> {
    let mut new = NewCluster::from_member(disk, cluster, epoch)?;
    new.raise_tokens(Some(0))?;
    new.save()
}

impl<D: Disk> NewCluster<D> {
    pub fn from_backup(
        disk: D,
        member: Member,
        snapshot: Bytes,
        cluster: ClusterId,
        epoch: u64,
    ) -> Result<Self> {
        let (storage, old_data) = open(disk)?;
        if old_data != Recovered::default() {
            return Err(Error::invalid("the data folder is not empty; restore into a new one"));
        }
        let recovery =
            raft::restore(&Identity::new(member.id), member.clone(), snapshot, cluster, epoch)
                .map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Self { storage, recovery, member })
    }

    pub fn from_member(disk: D, cluster: ClusterId, epoch: u64) -> Result<Self> {
        let (storage, old_data) = open(disk)?;
        old_data.check_identity().map_err(|error| storage_error(&error))?;
        let Some(Ok(identity)) = old_data.identity.clone().map(Identity::decode) else {
            return Err(Error::invalid("the data folder does not belong to a cluster"));
        };
        let Some(member) = raft::own_member(&identity, &old_data) else {
            return Err(Error::invalid(
                "the data folder does not belong to a member: the node never joined the \
                 cluster, or was removed from it",
            ));
        };
        let recovery = raft::force_new_cluster(&identity, member.clone(), old_data, cluster, epoch)
            .map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Self { storage, recovery, member })
    }

    /// Makes all new fencing tokens greater than the clock and `floor`. Returns the last unused one.
    ///
    /// Without a `floor`, fails if the data shows that the clock is no bound for the old tokens.
    pub fn raise_tokens(&mut self, floor: Option<u64>) -> Result<u64> {
        let clock_us = clock_us();
        self.recovery.change_machine(|machine| {
            if floor.is_none() {
                check_clock(machine.revision(), machine.log_time().0, clock_us)?;
            }
            machine.skip_to_revision(clock_us.max(floor).unwrap_or(0));
            Ok(machine.revision())
        })
    }

    /// Writes the state to the data directory, and returns the member.
    ///
    /// The node's identity, which contains the new cluster id, is written last. A crash therefore
    /// never leaves the new cluster id on disk without the snapshot and the log.
    pub fn save(self) -> Result<Member> {
        let Self { mut storage, recovery, member } = self;
        let Recovery { snapshot: (meta, bytes), batch, identity } = recovery;
        let saved = storage
            .save_snapshot(meta, &bytes)
            .and_then(|()| storage.write(&batch))
            .and_then(|()| storage.sync())
            .and_then(|()| storage.save_identity(&identity.encode()));
        saved.map(|()| member).map_err(|error| storage_error(&error))
    }
}

/// Returns the number after which the tokens of a restored SQL store continue, by the rules of
/// [`NewCluster::raise_tokens`]. `revision` is the last one in the backup.
#[cfg(feature = "cli")]
pub(crate) fn token_floor(revision: u64, floor: Option<u64>) -> Result<u64> {
    let clock_us = clock_us();
    if floor.is_none() {
        // A table does not record the time of its last write.
        check_clock(revision, 0, clock_us)?;
    }
    Ok(clock_us.max(floor).unwrap_or(0).max(revision))
}

/// Returns the clock in microseconds, or None if it is too far ahead for a token.
fn clock_us() -> Option<u64> {
    let clock = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(clock.as_micros()).ok().filter(|now| *now <= RESTORED_TOKEN_MAX)
}

fn check_clock(revision: u64, log_ms: u64, clock_us: Option<u64>) -> Result<()> {
    let problem = match clock_us {
        None => "is centuries ahead".to_owned(),
        Some(now) if now / 1_000 + CLOCK_LAG_MS_MAX < log_ms => {
            format!("is {} s behind the last write", (log_ms - now / 1_000) / 1_000)
        }
        Some(now) if now < revision => "is behind the last token".to_owned(),
        Some(_) => return Ok(()),
    };
    Err(Error::invalid(format!(
        "fencing tokens continue at the clock in microseconds, but the clock {problem}; correct \
         it, or add --tokens-above with a number that no token has reached (the data ends at \
         {revision})"
    )))
}

/// Opens a data directory, and returns the data that it contains.
fn open<D: Disk>(disk: D) -> Result<(Storage<D>, Recovered)> {
    Storage::open(disk, StorageOptions::default()).map_err(|error| storage_error(&error))
}
