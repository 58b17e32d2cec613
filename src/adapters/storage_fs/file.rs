//! A data file that is open for writing.
//!
//! On Linux, whole sectors go past the page cache (`O_DIRECT`). Only a restart reads them again,
//! and their sync then has no pages to find and write. The sync is still needed, for the cache of
//! the device and for the length of the file. Where the file system rejects such a write, or needs
//! larger sectors, the file uses the page cache.

use std::io::{self, ErrorKind, Seek, SeekFrom, Write};

use crate::adapters::system::File;
use crate::core::storage::SECTOR_BYTES;

/// Alignment of the memory from which a device reads, in bytes.
const PAGE_BYTES: usize = 4_096;
/// Largest write past the page cache, in bytes.
const DIRECT_BYTES: usize = 1 << 20;
/// Most bytes that wait in the page cache. A large sync would delay the syncs of the log.
const CACHED_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct DataFile {
    pub file: File,
    /// The same file without the page cache, or None if the system does not offer that.
    direct: Option<File>,
    /// Bytes that were written through the page cache since the last sync.
    cached_bytes: usize,
}

impl DataFile {
    pub fn new(file: File, direct: Option<File>) -> Self {
        Self { file, direct, cached_bytes: 0 }
    }

    /// Writes bytes at an offset. `buffer` is scratch space.
    pub fn write(&mut self, offset: u64, bytes: &[u8], buffer: &mut Vec<u8>) -> io::Result<()> {
        if let Some(direct) = &self.direct
            && offset.is_multiple_of(SECTOR_BYTES as u64)
            && bytes.len().is_multiple_of(SECTOR_BYTES)
        {
            match write_aligned(direct, offset, bytes, buffer) {
                Err(error) if error.kind() == ErrorKind::InvalidInput => self.direct = None,
                written => return written,
            }
        }
        (&self.file).seek(SeekFrom::Start(offset))?;
        (&self.file).write_all(bytes)?;
        self.cached_bytes += bytes.len();
        if self.cached_bytes >= CACHED_BYTES { self.sync() } else { Ok(()) }
    }

    pub fn sync(&mut self) -> io::Result<()> {
        self.cached_bytes = 0;
        self.file.sync_data()
    }
}

fn write_aligned(
    mut file: &File,
    offset: u64,
    bytes: &[u8],
    buffer: &mut Vec<u8>,
) -> io::Result<()> {
    buffer.resize(buffer.len().max(bytes.len().min(DIRECT_BYTES) + PAGE_BYTES), 0);
    let start = buffer.as_ptr().align_offset(PAGE_BYTES);
    file.seek(SeekFrom::Start(offset))?;
    bytes.chunks(DIRECT_BYTES).try_for_each(|part| {
        let aligned = &mut buffer[start..start + part.len()];
        aligned.copy_from_slice(part);
        file.write_all(aligned)
    })
}

#[cfg(test)]
mod tests {
    use super::super::folder::{Folder, Opening};
    use super::*;

    fn open(path: &std::path::Path) -> DataFile {
        let folder = Folder::open(path.parent().unwrap()).unwrap();
        let open = |opening| folder.file(path.file_name().unwrap().to_str().unwrap(), opening);
        DataFile::new(open(Opening::Existing).unwrap(), open(Opening::Direct).ok())
    }

    /// A seek past the largest offset fails with the error of a rejected direct write.
    #[test]
    #[cfg(target_os = "linux")]
    fn file_uses_the_page_cache_after_a_rejected_direct_write() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let mut file = open(path.path());
        file.write(1 << 63, &[1; 512], &mut Vec::new()).unwrap_err();
        file.write(0, &[2; 512], &mut Vec::new()).unwrap();
        assert_eq!((file.cached_bytes, std::fs::read(path.path()).unwrap()), (512, vec![2; 512]));
    }

    #[test]
    fn direct_and_cached_writes_see_each_other() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let mut file = open(path.path());
        let (mut expected, mut buffer) = (Vec::new(), Vec::new());
        let long = 2 * DIRECT_BYTES + 512;
        let writes = [(0, 700), (512, 512), (600, 9), (8_192, long), (7, CACHED_BYTES), (0, 512)];
        for (round, (offset, length)) in writes.into_iter().enumerate() {
            let bytes: Vec<u8> = (0..length).map(|at| ((at + round) % 251) as u8).collect();
            file.write(offset as u64, &bytes, &mut buffer).unwrap();
            expected.resize(expected.len().max(offset + length), 0);
            expected[offset..offset + length].copy_from_slice(&bytes);
            assert!(std::fs::read(path.path()).unwrap() == expected, "write {round}");
        }
    }
}
