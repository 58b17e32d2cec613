//! Removes files without stalling the log.
//!
//! A file system that frees a large file at once keeps the device busy for a time that grows with
//! the file, and every sync waits. Unix keeps a removed file while it is open, so another thread
//! can shorten it in small steps. A reader that has the file open sees it shrink;
//! [`FolderCopy`](super::FolderCopy) notices that its name is gone, and starts again.

use std::fs::{self, Metadata};
use std::io;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use super::folder::{Folder, Opening};
use crate::adapters::system::{self, File};

const LARGE_FILE_BYTES: u64 = 32 << 20;
/// Bytes that are freed in one step.
const STEP_BYTES: u64 = 4 << 20;

/// Removes a file of a folder. Returns the thread that frees its space, if that is not yet free.
pub(super) fn remove(
    folder: &Folder,
    name: &str,
) -> io::Result<Option<JoinHandle<io::Result<()>>>> {
    // A temporary file may have filled the disk, so the next write needs its space.
    let may_wait = cfg!(unix) && !name.ends_with(".new");
    // So does the quota on a disk that has little room.
    let has_room = |bytes| system::free_bytes(&folder.path).is_none_or(|free| free / 4 > bytes);
    let is_large = fs::metadata(folder.path.join(name))
        .is_ok_and(|it| it.len() >= LARGE_FILE_BYTES && has_room(it.len()));
    let open = || Some((folder.reopen().ok()?, folder.file(name, Opening::Existing).ok()?));
    let handles = if may_wait && is_large { open() } else { None };
    folder.remove(name)?;
    // After any failure the file is closed, which frees it at once.
    Ok(handles.and_then(|(folder, file)| {
        thread::Builder::new().spawn(move || free_in_steps(&folder, &file)).ok()
    }))
}

fn free_in_steps(folder: &File, file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if has_name(&metadata) {
        return Ok(());
    }
    // A crash must not bring back the name of a shortened file.
    folder.sync_all()?;
    for step in (0..metadata.len().div_ceil(STEP_BYTES)).rev() {
        let start = Instant::now();
        file.set_len(step * STEP_BYTES)?;
        // Leave the device to the log for half of the time.
        thread::sleep(start.elapsed());
    }
    Ok(())
}

/// Returns true if a removed file may still have a name, such as a hard link of a backup.
fn has_name(metadata: &Metadata) -> bool {
    cfg_if::cfg_if! {
        if #[cfg(unix)] {
            std::os::unix::fs::MetadataExt::nlink(metadata) > 0
        } else {
            metadata.is_file()
        }
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::path::Path;

    use super::*;

    const LENGTH: u64 = LARGE_FILE_BYTES + 1;

    /// Removes a large file, and returns its length at the end of the thread, if there is one.
    fn length_after_removal(name: &str, prepare: fn(&Path)) -> Option<u64> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        let file = File::create(&path).unwrap();
        file.set_len(LENGTH).unwrap();
        prepare(&path);
        let thread = remove(&Folder::open(folder.path()).unwrap(), name).unwrap();
        assert!(!path.exists());
        thread?.join().unwrap().unwrap();
        Some(file.metadata().unwrap().len())
    }

    #[test]
    fn large_file_is_freed_by_a_thread_unless_it_is_temporary() {
        assert_eq!(length_after_removal("snapshot", |_| {}), Some(0));
        assert_eq!(length_after_removal("beside.new", |_| {}), None);
    }

    #[test]
    fn linked_file_keeps_its_content() {
        let hard = |path: &Path| fs::hard_link(path, path.with_extension("kept")).unwrap();
        assert_eq!(length_after_removal("snapshot", hard), Some(LENGTH));
        let symbolic = |path: &Path| {
            fs::rename(path, path.with_extension("kept")).unwrap();
            std::os::unix::fs::symlink(path.with_extension("kept"), path).unwrap();
        };
        assert_eq!(length_after_removal("snapshot", symbolic), Some(LENGTH));
    }
}
