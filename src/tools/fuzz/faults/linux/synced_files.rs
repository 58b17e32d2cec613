//! The content that the files of a folder had at their last sync.
//!
//! A file is known by its inode, so it may be renamed. Names are durable at once, and a file that
//! was never synced is empty.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, SeekFrom, fadvise, seek};

const CHUNK_BYTES: usize = 64 << 10;
static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
/// Limit for the copies of one folder. Chunks of zeros need no room.
const COPIED_BYTES_MAX: usize = 1 << 30;

/// Device and inode.
type FileId = (u64, u64);

#[derive(Default)]
pub struct SyncedFiles {
    files: BTreeMap<FileId, Synced>,
    copied_bytes: usize,
}

struct Synced {
    /// Keeps a new file from getting the same inode.
    file: File,
    /// None if the file is written with `O_DSYNC`, and so loses nothing.
    content: Option<Content>,
}

#[derive(Default, PartialEq)]
struct Content {
    length: u64,
    /// The chunks that are not all zeros, by their offsets.
    chunks: BTreeMap<u64, Vec<u8>>,
}

impl SyncedFiles {
    /// Makes the current content of a file durable.
    pub fn sync(&mut self, file: File) -> io::Result<()> {
        self.sync_range(file, 0..u64::MAX)
    }

    /// Makes the length of a file durable, and a range of its bytes.
    pub fn sync_range(&mut self, file: File, range: Range<u64>) -> io::Result<()> {
        let synced = Synced { content: Some(Content::default()), file };
        let synced = self.files.entry(id_of(&synced.file.metadata()?)).or_insert(synced);
        if let Some(content) = &mut synced.content {
            let others = self.copied_bytes - content.bytes();
            content.take_range(
                Content::read(&synced.file, COPIED_BYTES_MAX.saturating_sub(others))?,
                range,
            );
            self.copied_bytes = others + content.bytes();
        }
        Ok(())
    }

    /// Makes the current and all future content of a file durable.
    pub fn keep(&mut self, file: File) -> io::Result<()> {
        self.files.insert(id_of(&file.metadata()?), Synced { file, content: None });
        Ok(())
    }

    /// Records that a file is empty. That may reach the disk before its new content does.
    pub fn empty(&mut self, file: &Metadata) {
        if let Some(Synced { content: Some(content), .. }) = self.files.get_mut(&id_of(file)) {
            self.copied_bytes -= std::mem::take(content).bytes();
        }
    }

    pub fn sync_all(&mut self, folder: &Path) -> io::Result<()> {
        // The second pass finds the files that were renamed during the first.
        for is_first_pass in [true, false] {
            for (id, paths) in files_in(folder)? {
                if (is_first_pass || !self.files.contains_key(&id))
                    && let Some(file) = unless_gone(File::open(&paths[0]))?
                {
                    self.sync(file)?;
                }
            }
        }
        Ok(())
    }

    /// Puts the synced content back, while no process uses the folder.
    ///
    /// Returns the files that have lost data, and the files that were spared because they have a
    /// name outside the folder.
    pub fn restore(mut self, folder: &Path) -> io::Result<(Vec<PathBuf>, Vec<PathBuf>)> {
        let (mut changed, mut spared) = (Vec::new(), Vec::new());
        for (id, paths) in files_in(folder)? {
            let (path, file) = (paths[0].clone(), File::open(&paths[0])?);
            let synced = self.files.remove(&id).map_or(Some(Content::default()), |it| it.content);
            let current = Content::read(&file, COPIED_BYTES_MAX)?;
            let Some(synced) = synced.filter(|synced| *synced != current) else { continue };
            let metadata = file.metadata()?;
            if metadata.nlink() > paths.len() as u64 {
                spared.push(path);
                continue;
            }
            file.set_permissions(Permissions::from_mode(0o600))?;
            synced.write(&File::create(&path)?)?;
            file.set_permissions(metadata.permissions())?;
            changed.push(path);
        }
        for Synced { file, .. } in self.files.values() {
            if file.metadata()?.nlink() > 0 {
                spared.push(fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?);
            }
        }
        Ok((changed, spared))
    }
}

impl Content {
    fn read(file: &File, bytes_max: usize) -> io::Result<Self> {
        // Reading ahead would turn preallocated space into data, which each later sync has to read.
        _ = fadvise(file, 0, None, Advice::Random);
        let mut content = Self { length: file.metadata()?.len(), ..Self::default() };
        let (mut offset, mut buffer) = (0, ZEROS.to_vec());
        let mut bytes = 0;
        while offset < content.length {
            offset = match seek(file, SeekFrom::Data(offset)) {
                Err(rustix::io::Errno::NXIO) => break,
                data => data? / CHUNK_BYTES as u64 * CHUNK_BYTES as u64,
            };
            let length = file.read_at(&mut buffer, offset)?;
            if buffer[..length] != ZEROS[..length] {
                content.chunks.insert(offset, buffer[..length].to_vec());
                bytes += length;
            }
            if bytes > bytes_max {
                return Err(io::Error::other("the folder has more than 1 GiB of data"));
            }
            offset += CHUNK_BYTES as u64;
        }
        Ok(content)
    }

    fn take_range(&mut self, newer: Self, range: Range<u64>) {
        if range.start == 0 && range.end >= newer.length {
            *self = newer;
            return;
        }
        self.length = newer.length;
        for offset in Vec::from_iter(self.chunks.keys().chain(newer.chunks.keys()).copied()) {
            let within = |at: u64| {
                at.min(newer.length).saturating_sub(offset).min(CHUNK_BYTES as u64) as usize
            };
            let part = within(range.start)..within(range.end);
            if !part.is_empty() {
                let (chunk, source) =
                    (self.chunks.entry(offset).or_default(), newer.chunks.get(&offset));
                chunk.resize(within(u64::MAX), 0);
                let source =
                    source.and_then(|it| it.get(part.clone())).unwrap_or(&ZEROS[part.clone()]);
                chunk[part].copy_from_slice(source);
            }
        }
    }

    fn bytes(&self) -> usize {
        self.chunks.values().map(Vec::len).sum()
    }

    fn write(&self, empty: &File) -> io::Result<()> {
        self.chunks.iter().try_for_each(|(offset, chunk)| empty.write_all_at(chunk, *offset))?;
        empty.set_len(self.length)
    }
}

fn id_of(metadata: &Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the names of each regular file below a folder. Follows no link, and enters no other device.
fn files_in(folder: &Path) -> io::Result<BTreeMap<FileId, Vec<PathBuf>>> {
    let device = fs::metadata(folder.parent().unwrap_or(folder))?.dev();
    let (mut files, mut paths) = (BTreeMap::<_, Vec<_>>::new(), vec![folder.to_owned()]);
    while let Some(path) = paths.pop() {
        let Some(metadata) = unless_gone(fs::symlink_metadata(&path))? else { continue };
        if metadata.is_file() {
            files.entry(id_of(&metadata)).or_default().push(path);
        } else if metadata.is_dir() && metadata.dev() == device {
            for entry in unless_gone(fs::read_dir(&path))?.into_iter().flatten() {
                paths.push(entry?.path());
            }
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_synced_content_survives_and_files_outside_stay() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let write = |name, text: &str| fs::write(path(name), text).unwrap();
        let open = |name| File::open(path(name)).unwrap();
        let sparse = "\0".repeat(3 * CHUNK_BYTES) + "synced";
        fs::create_dir_all(path("in/below")).unwrap();
        write("in/below/old", "before");
        let mut files = SyncedFiles::default();
        files.sync_all(&path("in")).unwrap();

        for name in ["temporary", "in/through", "in/reused"] {
            write(name, &sparse);
            files.sync(open(name)).unwrap();
        }
        files.keep(open("in/through")).unwrap();
        fs::rename(path("temporary"), path("in/moved")).unwrap();
        fs::remove_file(path("in/reused")).unwrap();
        let expected = [
            ("in/reused", ""),
            ("in/below/old", "before"),
            ("in/moved", &sparse),
            ("in/through", "unsynced"),
            ("soft", "unsynced"),
            ("hard", "unsynced"),
        ];
        expected.iter().for_each(|(name, _)| write(name, "unsynced"));
        std::os::unix::fs::symlink(path("soft"), path("in/soft")).unwrap();
        std::os::unix::fs::symlink(root.path(), path("in/up")).unwrap();
        fs::hard_link(path("hard"), path("in/hard")).unwrap();

        let (changed, spared) = files.restore(&path("in")).unwrap();
        assert_eq!((changed.len(), spared), (3, vec![path("in/hard")]));
        for (name, text) in expected {
            assert!(fs::read_to_string(path(name)).unwrap() == text, "{name}");
        }
    }
}
