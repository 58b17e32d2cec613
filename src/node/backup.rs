//! Reads backup files, and starts a new cluster from a backup or from one member of a lost cluster.
//!
//! Format of a backup file:
//!
//! ```text
//! "PLIMBK"  format version: byte  snapshot of the state machine  xxh3 of all before: fixed
//! ```

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::storage_error;
use crate::error::{Error, Result};
use crate::raft::{self, ClusterId, Identity, Member, Recovery};
use crate::storage::{Disk, Recovered, Storage, StorageOptions};

/// First bytes of every backup file: the file signature "PLIMBK", then the format version 1.
pub const BACKUP_HEAD: &[u8] = b"PLIMBK\x01";

/// File signature of a backup of any format version.
const SIGNATURE: &[u8] = b"PLIMBK";

/// Size of the checksum at the end of a backup file, in bytes.
const CHECKSUM_BYTES: usize = 8;

/// First bytes of compressed files, and the programs that decompress them.
const COMPRESSION_FORMATS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ", "xz"), (b"BZh", "bzip2")];

/// Returns the snapshot of the state machine in a backup file.
///
/// # Errors
/// `INVALID` if the bytes are not a complete, undamaged backup of this format version.
pub fn read_backup(bytes: &Bytes) -> Result<Bytes> {
    let invalid = |why: &str| Err(Error::invalid(format!("cannot read the backup: {why}")));

    // A backup consists of a head (signature and format version), a snapshot, and a checksum.
    if bytes.is_empty() {
        return invalid("it is empty; check the command that wrote it");
    }
    if let Some((_, tool)) = COMPRESSION_FORMATS.iter().find(|(head, _)| bytes.starts_with(head)) {
        return invalid(&format!(
            "it is compressed; run {tool} -dc FILE | plimsoll restore -, with the same --config"
        ));
    }
    if !bytes.starts_with(SIGNATURE) {
        return invalid("it is not a backup of Plimsoll");
    }
    if !bytes.starts_with(BACKUP_HEAD) {
        return invalid("it has an unknown format version; use a newer release of Plimsoll");
    }

    // The checksum covers the head and the snapshot.
    if bytes.len() < BACKUP_HEAD.len() + CHECKSUM_BYTES {
        return invalid("it is incomplete; copy it again");
    }
    let checksum_start = bytes.len() - CHECKSUM_BYTES;
    if bytes[checksum_start..] != xxh3_64(&bytes[..checksum_start]).to_be_bytes() {
        return invalid("it is incomplete or damaged; copy it again");
    }
    Ok(bytes.slice(BACKUP_HEAD.len()..checksum_start))
}

/// Restores a backup into an empty data directory, as a new cluster with `member` as its only
/// member.
///
/// `snapshot` is the result of [`read_backup`]. `cluster` is the id of the new cluster, and `epoch`
/// becomes part of every key's version. Both must be fresh random numbers, so that neither nodes
/// nor clients mistake the new cluster for the old one.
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
    let (storage, old_data) = open(disk)?;
    if old_data.identity.is_some() || old_data.snapshot.is_some() {
        return Err(Error::invalid("the data directory is not empty; restore into a new one"));
    }

    // `cluster` and `epoch` are random ids that set the new cluster apart from the old one.
    let identity = Identity::new(member.id);
    let new_cluster = raft::restore(&identity, member, snapshot, cluster, epoch)
        .map_err(|error| Error::invalid(error.to_string()))?;
    save_new_cluster(storage, new_cluster)
}

/// Starts a new cluster with the data of one member, and returns this member. Use it only if a
/// majority of the old cluster is lost for good.
///
/// The new cluster rejects messages from the other old members. `cluster` is the id of the new
/// cluster, and `epoch` becomes part of every key's version. Both must be fresh random numbers, so
/// that neither nodes nor clients mistake the new cluster for the old one.
///
/// # Errors
/// Fails with `INVALID` if the directory does not belong to a member of a cluster. Also fails if
/// the disk cannot be read or written.
pub fn recover_alone<D: Disk>(disk: D, cluster: ClusterId, epoch: u64) -> Result<Member> {
    // When most members of a cluster are lost for good, a survivor can start a new cluster from its
    // own data. First find out from the data directory which member the survivor is.
    let (storage, old_data) = open(disk)?;
    let Some(identity) = readable_identity(&old_data) else {
        return Err(Error::invalid("the data directory does not belong to a cluster"));
    };
    let Some(survivor) = raft::own_member(&identity, &old_data) else {
        return Err(Error::invalid(
            "the data directory does not belong to a member: the node never joined the cluster, or \
             was removed from it",
        ));
    };

    // Keep the data, but make the survivor the only member. `cluster` and `epoch` are fresh random
    // ids, so that neither old members nor clients mistake the new cluster for the old one.
    let new_cluster =
        raft::force_new_cluster(&identity, survivor.clone(), old_data, cluster, epoch)
            .map_err(|error| Error::invalid(error.to_string()))?;
    save_new_cluster(storage, new_cluster)?;
    Ok(survivor)
}

/// Returns the node's identity from its data directory, or None if it is missing or unreadable.
fn readable_identity(stored: &Recovered) -> Option<Identity> {
    let bytes = stored.identity.clone()?;
    Identity::decode(bytes).ok()
}

/// Opens a data directory, and returns the data that it contains.
fn open<D: Disk>(disk: D) -> Result<(Storage<D>, Recovered)> {
    Storage::open(disk, StorageOptions::default()).map_err(|error| storage_error(&error))
}

/// Writes the initial data of a new cluster to a node's data directory.
///
/// The node's identity, which contains the new cluster id, is written last. A crash therefore never
/// leaves the new cluster id on disk without the snapshot and the log.
fn save_new_cluster<D: Disk>(mut storage: Storage<D>, recovery: Recovery) -> Result<()> {
    let Recovery { snapshot: (meta, bytes), batch, identity } = recovery;
    let saved = storage
        .save_snapshot(meta, &bytes)
        .and_then(|()| storage.write(&batch))
        .and_then(|()| storage.sync())
        .and_then(|()| storage.save_identity(&identity.encode()));
    saved.map_err(|error| storage_error(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_backup_is_rejected_with_the_command_to_decompress_it() {
        let error = read_backup(&Bytes::from_static(b"\x1f\x8b\x08")).unwrap_err();
        assert!(error.message().contains("gzip -dc FILE | plimsoll restore -"), "{error}");
    }

    #[test]
    fn incomplete_or_damaged_backup_is_rejected() {
        let mut bytes = [BACKUP_HEAD, b"machine"].concat();
        bytes.extend(xxh3_64(&bytes).to_be_bytes());
        let complete = Bytes::from(bytes.clone());
        assert_eq!(read_backup(&complete).unwrap(), b"machine"[..]);

        for end in 0..complete.len() {
            assert!(read_backup(&complete.slice(..end)).is_err(), "cut at {end}");
        }
        for position in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[position] ^= 1;
            assert!(read_backup(&damaged.into()).is_err(), "damaged at {position}");
        }
    }
}
