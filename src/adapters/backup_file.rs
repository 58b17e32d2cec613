//! Target of a backup: a file, a pipe, a device or standard output.
//!
//! For a regular file, the backup is written to a new file, which replaces the target in one step when it is
//! complete. Until then an older backup stays intact, and simultaneous backups do not mix. Pipes, devices and
//! standard output receive the data as it arrives. If the target is a symbolic link, the backup goes to the
//! file behind the link.
//!
//! On macOS, a sync is `F_FULLFSYNC`, which network shares do not support. A backup then makes do with
//! `fsync`. A data folder does not, because an acknowledged write must outlast a power failure.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use tempfile::TempPath;

use crate::core::types::error::{Error, Result};
use crate::core::types::quote::shell_path;

/// Open target of a backup. Dropping it removes an unfinished file.
pub(crate) struct BackupFile {
    /// The path as the user wrote it.
    path: PathBuf,
    kind: Kind,
}

enum Kind {
    StandardOutput,
    /// A target that can only be appended to: a pipe, a device, or a descriptor such as
    /// `/dev/fd/3`.
    Stream,
    /// A new file in the folder of the target. It replaces the target when the backup is complete.
    Replacement {
        partial: TempPath,
        target: PathBuf,
    },
}

impl BackupFile {
    /// Opens the target, and returns the file to write to. The path `-` means standard output.
    pub fn open(path: &Path) -> Result<(File, Self)> {
        let (file, kind) = open(path)?;
        Ok((file, Self { path: path.to_owned(), kind }))
    }

    #[cfg(feature = "cli")]
    pub const fn is_standard_output(&self) -> bool {
        matches!(self.kind, Kind::StandardOutput)
    }

    /// Returns the name of the target for messages.
    pub fn name(&self) -> String {
        match self.kind {
            Kind::StandardOutput => "standard output".to_owned(),
            _ => self.path.display().to_string(),
        }
    }

    pub fn incomplete(&self, cause: &io::Error) -> Error {
        Error::unavailable(format!("{}: the backup is incomplete: {cause}", self.name()))
    }

    /// Replaces the target by the complete backup. For pipes, devices and standard output, there is nothing
    /// to do.
    pub fn finish(self) -> Result<()> {
        let Kind::Replacement { partial, target } = self.kind else { return Ok(()) };
        partial.persist(&target).map_err(|error| not_replaced(&self.path, &error.error))?;
        // Some file systems can't sync a folder. The content of the backup is already on disk.
        let _ = File::open(folder_of(&target)).and_then(|folder| sync(&folder));
        Ok(())
    }
}

/// Makes a backup file, or its folder, as durable as its file system allows.
pub(crate) fn sync(file: &File) -> io::Result<()> {
    let synced = file.sync_all();
    // On other systems, that call was `fsync` already.
    #[cfg(unix)]
    if cfg!(target_vendor = "apple") {
        return or_if_unsupported(synced, || fsync(file));
    }
    synced
}

/// Calls `weaker_sync` only if the file system has not attempted the full sync.
///
/// After a failed sync, the system may have dropped the data, and a second sync would succeed.
#[cfg(unix)]
fn or_if_unsupported(
    full_sync: io::Result<()>,
    weaker_sync: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    // Each file system has its own error for an unknown request: SMB has ENOTSUP, WebDAV and FUSE have
    // EINVAL, and others ENOTTY. On macOS, EOPNOTSUPP is not the same number as ENOTSUP.
    const UNSUPPORTED: [i32; 4] = [libc::ENOTSUP, libc::EOPNOTSUPP, libc::EINVAL, libc::ENOTTY];
    match full_sync.as_ref().err().and_then(io::Error::raw_os_error) {
        Some(code) if UNSUPPORTED.contains(&code) => weaker_sync(),
        _ => full_sync,
    }
}

#[cfg(unix)]
#[expect(unsafe_code, reason = "on macOS, the standard library lacks `fsync`")]
fn fsync(file: &File) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;
    // SAFETY: the descriptor is open, and the call touches no memory.
    match unsafe { libc::fsync(file.as_raw_fd()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn open(path: &Path) -> Result<(File, Kind)> {
    if path == Path::new("-") {
        return open_standard_output();
    }
    let failed = |error: io::Error| Error::invalid(format!("{}: {error}", path.display()));
    let target = resolve(path).map_err(failed)?;
    let existing = match fs::metadata(&target) {
        Ok(existing) => Some(existing),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(failed(error)),
    };
    match &existing {
        Some(existing) if existing.is_dir() => {
            Err(Error::invalid(format!("{} is a folder; name a file in it", path.display())))
        }
        Some(existing) if is_standard_output(existing) => open_standard_output(),
        Some(existing) if !existing.is_file() || is_descriptor(&target) => {
            // A pipe or a device can't be replaced, and a file that is already open may have other writers.
            // The backup is therefore appended.
            let file = OpenOptions::new().append(true).open(&target).map_err(failed)?;
            Ok((file, Kind::Stream))
        }
        _ => {
            // The backup goes to a new file, which replaces the target when the backup is complete. Only the
            // owner can access the new file.
            let partial = tempfile::Builder::new().prefix(PARTIAL).tempfile_in(folder_of(&target));
            let partial = partial.map_err(|error| not_replaced(path, &error))?;
            if let Some(existing) = existing {
                keep_owner(partial.as_file(), &existing);
            }
            let (file, partial) = partial.into_parts();
            Ok((file, Kind::Replacement { partial, target }))
        }
    }
}

fn open_standard_output() -> Result<(File, Kind)> {
    if io::stdout().is_terminal() {
        return Err(Error::invalid(
            "standard output is a terminal, and a backup is not text; name a file, or write into a \
             pipe, such as plimsoll backup - | gzip > FILE",
        ));
    }
    let file = standard_output().map_err(|error| Error::unavailable(error.to_string()))?;
    Ok((file, Kind::StandardOutput))
}

/// Follows symbolic links to the final path, which need not exist.
///
/// Does not follow file descriptors such as `/dev/fd/3`, although they look like links.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        if is_descriptor(&path) || !path.is_symlink() {
            return Ok(path);
        }
        path = folder_of(&path).join(fs::read_link(&path)?);
    }
    Err(io::Error::other("too many symbolic links"))
}

/// Returns true if the path names an open file of a process, such as `/dev/fd/3`.
fn is_descriptor(path: &Path) -> bool {
    path.starts_with("/dev/fd") || path.starts_with("/proc")
}

fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn not_replaced(path: &Path, error: &io::Error) -> Error {
    Error::invalid(format!(
        "{} can't be written: {error}; name a file in a folder that you may write to, or keep the \
         file and write into it: plimsoll backup - > {}",
        path.display(),
        shell_path(path)
    ))
}

#[cfg(unix)]
fn standard_output() -> io::Result<File> {
    use std::os::fd::AsFd as _;
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

#[cfg(windows)]
fn standard_output() -> io::Result<File> {
    use std::os::windows::io::AsHandle as _;
    io::stdout().as_handle().try_clone_to_owned().map(File::from)
}

#[cfg(unix)]
fn is_standard_output(found: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    let output = standard_output().and_then(|output| output.metadata());
    output.is_ok_and(|output| (output.dev(), output.ino()) == (found.dev(), found.ino()))
}

#[cfg(windows)]
fn is_standard_output(_: &Metadata) -> bool {
    false
}

/// Gives a new backup the owner and the group of the old one.
///
/// The new backup is never world-readable. If the old backup was closed to other users, its group
/// keeps its access. Otherwise only the owner can read the new backup.
#[cfg(unix)]
fn keep_owner(new: &File, old: &Metadata) {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
    let is_owned = fchown(new, Some(old.uid()), Some(old.gid())).is_ok();
    let was_closed_to_others = old.mode() & 0o007 == 0;
    if is_owned && was_closed_to_others {
        // If this fails, the new backup stays private, which is safe.
        let _ = new.set_permissions(fs::Permissions::from_mode(0o600 | old.mode() & 0o060));
    }
}

#[cfg(windows)]
fn keep_owner(_: &File, _: &Metadata) {}

/// Start of the name of an unfinished backup.
const PARTIAL: &str = ".plimsoll-backup-";
/// Maximum number of symbolic links to follow. Linux has the same limit.
const LINKS_MAX: u32 = 40;

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    fn failure(code: i32) -> io::Result<()> {
        Err(io::Error::from_raw_os_error(code))
    }

    #[test]
    fn fsync_replaces_a_sync_that_is_unsupported() {
        let file = tempfile::tempfile().unwrap();
        for code in [libc::ENOTSUP, libc::EOPNOTSUPP, libc::EINVAL, libc::ENOTTY] {
            or_if_unsupported(failure(code), || fsync(&file)).unwrap();
            let error = or_if_unsupported(failure(code), || failure(libc::EIO)).unwrap_err();
            assert_eq!(error.raw_os_error(), Some(libc::EIO));
        }
    }

    #[test]
    fn fsync_follows_no_sync_that_was_attempted() {
        let second_sync = || panic!("the file is synced twice");
        or_if_unsupported(Ok(()), second_sync).unwrap();
        for code in [libc::EIO, libc::ENOSPC, libc::EDQUOT, libc::ETIMEDOUT, libc::ESTALE] {
            let error = or_if_unsupported(failure(code), second_sync).unwrap_err();
            assert_eq!(error.raw_os_error(), Some(code));
        }
    }

    #[test]
    fn fsync_returns_the_error_of_the_system() {
        let (socket, _other_end) = std::os::unix::net::UnixStream::pair().unwrap();
        let file = File::from(std::os::fd::OwnedFd::from(socket));
        assert!(fsync(&file).unwrap_err().raw_os_error().is_some());
    }
}
