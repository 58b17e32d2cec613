//! Blobs: files that are replaced as a whole, namely the identity and the snapshots.
//!
//! ```text
//!   0  "PLIMIDN" or "PLIMSNP", 7
//!   7  format version, 1: 1
//!   8  index, 8, and term, 8: what a snapshot covers; 0 in an identity
//!  24  length of the bytes, 8
//!  32  the bytes
//!      checksum, 16: xxh3-128 of all that precedes it
//! ```
//!
//! A blob is written to a temporary file and synced. Then the file is renamed, and the new name is
//! synced. After a crash, the name refers to either the old or the new blob. Temporary files are
//! removed when the folder is opened.

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::disk::Disk;
use super::sector::FORMAT_VERSION;
use super::{Damage, SnapshotMeta, StorageError};
use crate::codec::{DecodeError, Reader, Writer};

/// File name of the identity.
pub(super) const IDENTITY: &str = "identity";

/// Name of an unfinished identity file.
pub(super) const IDENTITY_NEW: &str = "identity.new";
/// Name of an unfinished snapshot file.
pub(super) const SNAPSHOT_NEW: &str = "snapshot.new";
/// Name of an unfinished snapshot file that another thread saves while the log is being written.
pub(super) const BACKGROUND_SNAPSHOT_NEW: &str = "beside.new";

/// Returns the file name of a snapshot.
pub(super) fn snapshot_name(index: u64) -> String {
    format!("{SNAPSHOT_PREFIX}{index:016x}")
}

/// Returns the log index in a snapshot's file name, or None if the file is not a snapshot.
pub(super) fn snapshot_index(name: &str) -> Option<u64> {
    let index = u64::from_str_radix(name.strip_prefix(SNAPSHOT_PREFIX)?, 16).ok()?;
    (snapshot_name(index) == name).then_some(index)
}

/// Function that writes the next part of a snapshot to the disk.
pub type SnapshotSink<'a> = dyn FnMut(&[u8]) -> Result<(), StorageError> + 'a;

/// Saves the identity or a snapshot under `name`. It is durable when this function returns.
///
/// The file is called `temporary_name` while it is unfinished. `meta` is zero for the identity.
/// `write_content` passes the content to the [`SnapshotSink`], in parts.
///
/// # Panics
/// If `write_content` passes more or fewer bytes than `length`.
pub(super) fn save<D: Disk>(
    disk: &mut D,
    temporary_name: &str,
    name: &str,
    meta: SnapshotMeta,
    length: u64,
    write_content: impl FnOnce(&mut SnapshotSink<'_>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut header = Writer::with_capacity(HEADER_BYTES);
    header.raw(magic_of(name));
    header.byte(FORMAT_VERSION);
    for number in [meta.index, meta.term, length] {
        header.fixed(number);
    }
    let mut checksum = Xxh3::new();
    checksum.update(header.as_slice());
    disk.write(temporary_name, 0, header.as_slice())?;

    // A large snapshot may not fit into memory. The caller therefore passes a function that
    // produces the content in parts, and calls `write_part` for each of them.
    let mut end = HEADER_BYTES as u64;
    let mut write_part = |part: &[u8]| -> Result<(), StorageError> {
        checksum.update(part);
        disk.write(temporary_name, end, part)?;
        end += part.len() as u64;
        Ok(())
    };
    write_content(&mut write_part)?;
    assert_eq!(end, HEADER_BYTES as u64 + length, "all of it was given");
    disk.write(temporary_name, end, &checksum.digest128().to_be_bytes())?;

    // The file gets its final name only when it is durable. After a crash, the name refers to
    // either the old or the new file, never to an incomplete one.
    disk.sync(temporary_name)?;
    disk.rename(temporary_name, name)?;
    Ok(disk.sync_names()?)
}

/// Reads an identity or a snapshot and verifies its checksum.
///
/// Returns the index and term that a snapshot covers, and the content.
pub(super) fn load<D: Disk>(disk: &D, name: &str) -> Result<(SnapshotMeta, Bytes), StorageError> {
    // The file starts with its magic bytes and the format version. A later version of the program
    // may have written it. That is not damage.
    let bytes = disk.read(name)?;
    let magic = magic_of(name);
    if bytes.starts_with(magic)
        && let Some(&version) = bytes.get(magic.len())
        && version != FORMAT_VERSION
    {
        return Err(StorageError::Version { file: name.to_owned(), version });
    }
    decode(magic, bytes).map_err(|error| {
        let file = name.to_owned();
        StorageError::Damaged(Damage { file, sector: None, what: error.to_string() })
    })
}

fn decode(magic: &[u8], file: Bytes) -> Result<(SnapshotMeta, Bytes), DecodeError> {
    // The file starts with 7 bytes that identify its kind. The eighth byte is the format version,
    // which `load` has already checked.
    let mut reader = Reader::new(file.clone());
    if reader.raw(8, "head")?[..7] != *magic {
        return Err(reader.expected("head"));
    }
    let meta = SnapshotMeta { index: reader.fixed("index")?, term: reader.fixed("term")? };
    let length = usize::try_from(reader.fixed("length")?).map_err(|_| reader.expected("length"))?;
    let bytes = reader.raw(length, "bytes")?;

    let checksum = xxh3_128(&file[..HEADER_BYTES + length]).to_be_bytes();
    if reader.raw(16, "checksum")? != checksum[..] {
        return Err(reader.expected("checksum"));
    }
    reader.finish("end of the file")?;
    Ok((meta, bytes))
}

/// Returns the bytes with which the identity file or a snapshot file starts.
fn magic_of(name: &str) -> &'static [u8] {
    if name == IDENTITY { b"PLIMIDN" } else { b"PLIMSNP" }
}

const SNAPSHOT_PREFIX: &str = "snapshot-";
/// Size of the header of an identity file or a snapshot file, in bytes.
const HEADER_BYTES: usize = 32;
