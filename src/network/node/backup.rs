//! Format of backup files, with the primitives of [`crate::codec`]:
//!
//! ```text
//! "PLIMBK"  format version: byte
//! <entries of the durable CRDT stores, each: key, value, deadline: optional>
//! snapshot of the state machine
//! <size of the entries: fixed>
//! xxh3 of all before: fixed
//! ```
//!
//! Only version 2 has the parts in angle brackets. A backup without such entries has version 1.

use std::ops::Bound;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::core::crdt::Replica;
use crate::core::kv::wire::{decode_key, decode_value};
use crate::core::kv::{KeyRef, QualifiedKey};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{BACKUP_CHUNK_BYTES, reaches};
use crate::core::types::value::Encoded;

/// First bytes of a backup of only the Raft stores: the signature "PLIMBK", then the format version 1.
pub const BACKUP_HEAD: &[u8] = b"PLIMBK\x01";

/// First bytes of a backup that also has entries of CRDT stores.
pub(crate) const BACKUP_HEAD_WITH_REPLICA: &[u8] = b"PLIMBK\x02";

/// Key, value and deadline of an entry in a CRDT store.
pub(crate) type ReplicaEntry = (QualifiedKey, Encoded, Option<UnixMillis>);

/// File signature of a backup of any format version.
const SIGNATURE: &[u8] = b"PLIMBK";

/// Size of the checksum at the end of a backup file, in bytes.
const CHECKSUM_BYTES: usize = 8;

/// First bytes of compressed files, and the programs that decompress them.
const COMPRESSION_FORMATS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ", "xz"), (b"BZh", "bzip2")];

/// Returns the snapshot of the state machine in a backup file, without the entries of CRDT stores.
///
/// # Errors
/// `INVALID` if the bytes are not a complete, undamaged backup of a known format version.
pub fn read_backup(bytes: &Bytes) -> Result<Bytes> {
    read_whole_backup(bytes).map(|(snapshot, _)| snapshot)
}

/// Returns the snapshot of the state machine and the entries of CRDT stores in a backup file.
pub(crate) fn read_whole_backup(bytes: &Bytes) -> Result<(Bytes, Vec<ReplicaEntry>)> {
    let invalid = |why: &str| Err(Error::invalid(format!("cannot read the backup: {why}")));

    // A backup consists of a head (signature and format version), a snapshot, and a checksum.
    if bytes.is_empty() {
        return invalid("it is empty; check the command that wrote it");
    }
    if let Some((_, tool)) = COMPRESSION_FORMATS.iter().find(|(head, _)| bytes.starts_with(head)) {
        return invalid(&format!(
            "it is compressed; run {tool} -dc FILE | plimsoll restore -, with the same options"
        ));
    }
    if !bytes.starts_with(SIGNATURE) {
        return invalid("it is not a backup of Plimsoll");
    }
    if !bytes.starts_with(BACKUP_HEAD) && !bytes.starts_with(BACKUP_HEAD_WITH_REPLICA) {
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
    let content = bytes.slice(BACKUP_HEAD.len()..checksum_start);
    if bytes.starts_with(BACKUP_HEAD) {
        return Ok((content, Vec::new()));
    }
    let parts = content.split_last_chunk().and_then(|(parts, size)| {
        let (entries, snapshot) =
            parts.split_at_checked(u64::from_be_bytes(*size).try_into().ok()?)?;
        Some((
            content.slice_ref(snapshot),
            decode_replica_entries(content.slice_ref(entries)).ok()?,
        ))
    });
    parts.map_or_else(|| invalid("its entries of CRDT stores are damaged"), Ok)
}

/// Encodes the live entries of a readable replica on demand, so that one part is in memory at a time.
pub(crate) fn replica_parts(replica: Replica) -> impl Iterator<Item = Bytes> {
    // The wall clock may be ahead, but the replica has compared this time with other clocks.
    let now = replica.map().expiry_clock();
    let mut start = Bound::<QualifiedKey>::Unbounded;
    std::iter::from_fn(move || {
        let (mut part, mut last) = (Writer::new(), None);
        let from = start.clone();
        let from =
            from.as_ref().map(|it| KeyRef { keyspace: it.keyspace(), key: it.key().as_bytes() });
        for entry in replica.range(from, now).expect("the replica is readable") {
            part.bytes(entry.key_bytes());
            part.bytes(entry.value().expect("a live entry has a value").as_bytes());
            part.optional(entry.deadline().map(|deadline| deadline.0));
            last = Some(entry);
            if reaches!(part.len(), BACKUP_CHUNK_BYTES) {
                break;
            }
        }
        start = Bound::Excluded(last?.key());
        Some(part.finish())
    })
}

fn decode_replica_entries(bytes: Bytes) -> Result<Vec<ReplicaEntry>, DecodeError> {
    let (mut reader, mut entries) = (Reader::new(bytes), Vec::new());
    while reader.remaining() > 0 {
        let (key, value) = (decode_key(&mut reader)?, decode_value(&mut reader)?);
        // A slice would keep the whole backup in memory.
        entries.push((key, value.detached(), reader.optional("a deadline")?.map(UnixMillis)));
    }
    entries.shrink_to_fit();
    Ok(entries)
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
