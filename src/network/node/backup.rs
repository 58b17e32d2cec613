//! Format of backup files, with the primitives of [`crate::codec`]:
//!
//! ```text
//! "PLIMBK"  format version: byte
//! [tables, each: kind: byte, description, batches of rows: bytes each, no bytes; then the byte 0]
//! <entries of the durable CRDT stores, each: key, value, deadline: optional>
//! snapshot of the state machine, or nothing if the configuration has no cluster
//! <size of the entries: fixed>
//! xxh3 of all before: fixed
//! ```
//!
//! Version 2 adds the parts in angle brackets, and version 3 the tables. A backup has the oldest version
//! that can hold its data. The kind 1 is an SQL store, described by an [`SqlTable`]: id, name, `jsonb`:
//! byte, last revision: optional. The kind 2 is the file of `KV`, without a description. The rows are
//! described in `src/adapters/sql/moment.rs` and `src/adapters/sql/sqlite/namespace_backup.rs`.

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

/// First bytes of a backup that also has SQL stores or the file of `KV`.
pub(crate) const BACKUP_HEAD_WITH_TABLES: &[u8] = b"PLIMBK\x03";

/// Byte that follows the last table.
pub(crate) const END_OF_TABLES: u8 = 0;
const SQL_TABLE: u8 = 1;
const KV_TABLE: u8 = 2;

/// Everything in a backup file.
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the program restores all of it"))]
pub(crate) struct WholeBackup {
    pub tables: Vec<SavedTable>,
    pub entries: Vec<ReplicaEntry>,
    /// Snapshot of the state machine. It is empty if the configuration had no cluster.
    pub snapshot: Bytes,
}

/// Rows of an SQL store or of the file of `KV`.
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the program restores all of it"))]
pub(crate) struct SavedTable {
    pub kind: TableKind,
    pub batches: Vec<Bytes>,
}

pub(crate) enum TableKind {
    Sql(SqlTable),
    Kv,
}

/// Description of an SQL store in a backup.
pub(crate) struct SqlTable {
    /// Id of the store in the configuration.
    pub id: String,
    /// Name of the table, without its schema.
    pub name: String,
    /// True if the payloads come from a `jsonb` column.
    pub is_jsonb: bool,
    /// Greatest revision that the store has issued, or None if it has no versions.
    pub last_revision: Option<u64>,
}

impl TableKind {
    /// Returns the bytes that precede the rows of the table.
    #[cfg_attr(not(feature = "store"), allow(dead_code, reason = "only an engine writes backups"))]
    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        match self {
            Self::Sql(table) => {
                writer.byte(SQL_TABLE);
                writer.bytes(table.id.as_bytes());
                writer.bytes(table.name.as_bytes());
                writer.byte(table.is_jsonb.into());
                writer.optional(table.last_revision);
            }
            Self::Kv => writer.byte(KV_TABLE),
        }
        writer.finish()
    }
}

/// Key, value and deadline of an entry in a CRDT store.
pub(crate) type ReplicaEntry = (QualifiedKey, Encoded, Option<UnixMillis>);

/// File signature of a backup of any format version.
const SIGNATURE: &[u8] = b"PLIMBK";

/// Size of the checksum at the end of a backup file, in bytes.
const CHECKSUM_BYTES: usize = 8;

/// First bytes of compressed files, and the programs that decompress them.
const COMPRESSION_FORMATS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ", "xz"), (b"BZh", "bzip2")];

/// Returns the snapshot of the state machine in a backup file, without the data of other stores.
///
/// # Errors
/// `INVALID` if the bytes are not a complete, undamaged backup of a known format version.
pub fn read_backup(bytes: &Bytes) -> Result<Bytes> {
    read_whole_backup(bytes).map(|backup| backup.snapshot)
}

/// Checks a backup file, and returns its parts.
pub(crate) fn read_whole_backup(bytes: &Bytes) -> Result<WholeBackup> {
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
    let heads = [BACKUP_HEAD, BACKUP_HEAD_WITH_REPLICA, BACKUP_HEAD_WITH_TABLES];
    if !heads.iter().any(|head| bytes.starts_with(head)) {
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
    let mut content = bytes.slice(BACKUP_HEAD.len()..checksum_start);
    if bytes.starts_with(BACKUP_HEAD) {
        return Ok(WholeBackup { tables: Vec::new(), entries: Vec::new(), snapshot: content });
    }
    let mut tables = Vec::new();
    if bytes.starts_with(BACKUP_HEAD_WITH_TABLES) {
        let mut reader = Reader::new(content.clone());
        let Ok(decoded) = decode_tables(&mut reader) else {
            return invalid("its SQL stores are damaged");
        };
        tables = decoded;
        content = content.slice(content.len() - reader.remaining()..);
    }
    let backup = content.split_last_chunk().and_then(|(parts, size)| {
        let (entries, snapshot) =
            parts.split_at_checked(u64::from_be_bytes(*size).try_into().ok()?)?;
        let entries = decode_replica_entries(content.slice_ref(entries)).ok()?;
        Some(WholeBackup { tables, entries, snapshot: content.slice_ref(snapshot) })
    });
    backup.map_or_else(|| invalid("its entries of CRDT stores are damaged"), Ok)
}

fn decode_tables(reader: &mut Reader) -> Result<Vec<SavedTable>, DecodeError> {
    let mut tables = Vec::new();
    loop {
        let kind = match reader.byte("a kind of table")? {
            END_OF_TABLES => return Ok(tables),
            SQL_TABLE => TableKind::Sql(SqlTable {
                id: reader.text("an id")?,
                name: reader.text("the name of a table")?,
                is_jsonb: reader.byte("a flag")? != 0,
                last_revision: reader.optional("a revision")?,
            }),
            KV_TABLE => TableKind::Kv,
            _ => return Err(reader.expected("a kind of table")),
        };
        let mut batches = Vec::new();
        loop {
            let batch = reader.bytes("a batch of rows")?;
            if batch.is_empty() {
                break;
            }
            batches.push(batch);
        }
        tables.push(SavedTable { kind, batches });
    }
}

/// Encodes the live entries of a readable replica on demand, so that one part is in memory at a time.
pub(crate) fn replica_parts(replica: Replica) -> impl Iterator<Item = Bytes> {
    // The wall clock may be ahead, but the replica has compared this time with other clocks.
    let now = replica.map().expiry_clock();
    replica_parts_at(replica, now)
}

/// As [`replica_parts`], also without the entries that have expired at `now`.
pub(crate) fn replica_parts_at(replica: Replica, now: UnixMillis) -> impl Iterator<Item = Bytes> {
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
