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

use super::disk::{Disk, sync_folder};
use super::sector::FORMAT_VERSION;
use super::{Damage, SnapshotMeta, StorageError};
use crate::core::types::codec::{DecodeError, Reader, Writer};

/// Name of the identity file, which holds the Raft member's id and cluster.
pub(crate) const IDENTITY: &str = "identity";

/// Temporary name of the identity file while it is being written.
pub(super) const IDENTITY_TEMP: &str = "identity.new";
/// Temporary name of a snapshot file while it is being written.
pub(super) const SNAPSHOT_TEMP: &str = "snapshot.new";
/// Temporary name of a snapshot file while a background thread writes it.
pub(super) const BACKGROUND_SNAPSHOT_TEMP: &str = "beside.new";

/// Returns the file name of a snapshot.
pub(super) fn snapshot_name(index: u64) -> String {
    format!("{SNAPSHOT_PREFIX}{index:016x}")
}

/// Returns the log index in a snapshot's file name, or None if the file is not a snapshot.
pub(super) fn parse_snapshot_name(name: &str) -> Option<u64> {
    let index = u64::from_str_radix(name.strip_prefix(SNAPSHOT_PREFIX)?, 16).ok()?;
    (snapshot_name(index) == name).then_some(index)
}

/// Function that writes the next part of a snapshot to the disk.
pub type SnapshotSink<'a> = dyn FnMut(&[u8]) -> Result<(), StorageError> + 'a;

/// Atomically and durably replaces the file that holds the Raft member's id and cluster.
pub(super) fn save_identity<D: Disk>(disk: &mut D, identity: &[u8]) -> Result<(), StorageError> {
    // The identity file has the format of a snapshot file, with index and term 0.
    let meta = SnapshotMeta::default();
    save(disk, IDENTITY_TEMP, IDENTITY, meta, identity.len() as u64, |write| write(identity))
}

/// Atomically and durably saves a snapshot that is completely in memory.
pub(super) fn save_snapshot<D: Disk>(
    disk: &mut D,
    meta: SnapshotMeta,
    bytes: &[u8],
) -> Result<(), StorageError> {
    let name = snapshot_name(meta.index);
    save(disk, SNAPSHOT_TEMP, &name, meta, bytes.len() as u64, |write| write(bytes))
}

/// Atomically saves a file: writes it as `temporary_name`, syncs it, and renames it to `name`.
///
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
    header.raw(magic_bytes_for(name));
    header.byte(FORMAT_VERSION);
    for number in [meta.index, meta.term, length] {
        header.fixed(number);
    }
    let mut checksum = Xxh3::new();
    checksum.update(header.as_slice());
    disk.write(temporary_name, 0, header.as_slice())?;

    // Write the content in parts, because a large snapshot may not fit into memory.
    let mut offset = HEADER_BYTES as u64;
    let mut write_part = |part: &[u8]| -> Result<(), StorageError> {
        checksum.update(part);
        disk.write(temporary_name, offset, part)?;
        offset += part.len() as u64;
        Ok(())
    };
    write_content(&mut write_part)?;
    assert_eq!(offset, HEADER_BYTES as u64 + length, "the content has the announced length");
    disk.write(temporary_name, offset, &checksum.digest128().to_be_bytes())?;

    // Sync before renaming, so that a crash never leaves an incomplete file under the final name.
    disk.sync(temporary_name)?;
    disk.rename(temporary_name, name)?;
    Ok(sync_folder(disk)?)
}

/// Reads a file that [`save`] has written, verifies its checksum, and returns its metadata and content.
pub(super) fn load<D: Disk>(disk: &D, name: &str) -> Result<(SnapshotMeta, Bytes), StorageError> {
    // Report an unknown format version separately: a newer program may have written the file.
    let bytes = disk.read(name)?;
    let magic = magic_bytes_for(name);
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

pub(super) fn decode(magic: &[u8], file: Bytes) -> Result<(SnapshotMeta, Bytes), DecodeError> {
    let mut reader = Reader::new(file.clone());
    // The caller has already checked the version byte.
    let magic_and_version = reader.raw(magic.len() + 1, "header")?;
    if !magic_and_version.starts_with(magic) {
        return Err(reader.expected("header"));
    }

    // `fixed` reads an 8-byte integer. The strings name the fields in error messages.
    let meta = SnapshotMeta { index: reader.fixed("index")?, term: reader.fixed("term")? };
    let length = usize::try_from(reader.fixed("length")?).map_err(|_| reader.expected("length"))?;
    let content = reader.raw(length, "bytes")?;

    let checksum = xxh3_128(&file[..HEADER_BYTES + length]).to_be_bytes();
    if reader.raw(checksum.len(), "checksum")? != checksum[..] {
        return Err(reader.expected("checksum"));
    }
    reader.finish("end of the file")?;
    Ok((meta, content))
}

/// Returns the bytes with which the identity file or a snapshot file starts.
pub(super) fn magic_bytes_for(name: &str) -> &'static [u8] {
    if name == IDENTITY { b"PLIMIDN" } else { b"PLIMSNP" }
}

const SNAPSHOT_PREFIX: &str = "snapshot-";
/// Size of the header of an identity file or a snapshot file, in bytes.
const HEADER_BYTES: usize = 32;
