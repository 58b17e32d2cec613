//! An open folder. Its path may later lead to the folder of another node.
//!
//! On Unix, each change therefore goes through the folder's handle. Windows uses the path, and does
//! not rename a folder with open files.

#[cfg(not(simulated))]
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

#[cfg(unix)]
use crate::adapters::fork::Marked;
use crate::adapters::system::File;

#[derive(Debug)]
pub(crate) struct Folder {
    /// Absolute path, because the process may change its working directory.
    pub(crate) path: PathBuf,
    #[cfg(unix)]
    handle: Marked<File>,
}

/// Way to open a file for reading and writing. A new file is private.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opening {
    Existing,
    New,
    ExistingOrNew,
    /// An existing file, past the page cache. Only Linux offers that.
    Direct,
}

/// What a path leads to, compared with an open file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Same,
    Other,
    Nothing,
}

#[cfg(simulated)]
pub(super) fn look_up(path: &Path, file: &File) -> Found {
    match File::open(path) {
        Ok(it) if it.descriptor.inode() == file.descriptor.inode() => Found::Same,
        Ok(_) => Found::Other,
        Err(_) => Found::Nothing,
    }
}

#[cfg(not(simulated))]
pub(super) fn look_up(path: &Path, file: &File) -> Found {
    #[cfg(unix)]
    use std::os::unix::fs::MetadataExt as _;
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if system::is_same_without_times(path, file) {
        return Found::Same;
    }
    // The system does not reuse the number of an open file.
    match (fs::metadata(path).map_err(|error| error.kind()), file.metadata()) {
        (Err(ErrorKind::NotFound | ErrorKind::NotADirectory), _) => Found::Nothing,
        #[cfg(unix)]
        (Ok(it), Ok(own)) if (it.dev(), it.ino()) != (own.dev(), own.ino()) => Found::Other,
        // Other errors prove nothing. For example, the process may have given up its privileges.
        _ => Found::Same,
    }
}

#[cfg(unix)]
impl Folder {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: std::path::absolute(path)?, handle: Marked::open(|| File::open(path))? })
    }

    /// Returns true if the path still leads to this folder.
    pub(crate) fn is_in_place(&self) -> bool {
        look_up(&self.path, &self.handle) == Found::Same
    }

    /// Locks the folder, if its file system can. Returns false if someone else has the lock.
    pub(crate) fn try_lock(&self) -> bool {
        !matches!(self.handle.try_lock(), Err(std::fs::TryLockError::WouldBlock))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }
}

#[cfg(simulated)]
impl Folder {
    pub(crate) fn file(&self, name: &str, opening: Opening) -> io::Result<File> {
        let folder = &self.handle.descriptor;
        match (opening, folder.open_at(name)) {
            (Opening::Direct, _) => return Err(ErrorKind::Unsupported.into()),
            (Opening::New, _) | (Opening::ExistingOrNew, Err(_)) => {
                folder.create_at(name, false)?
            }
            _ => {}
        }
        folder.open_at(name).map(File::new)
    }

    pub(crate) fn reopen(&self) -> io::Result<File> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.handle.descriptor.rename_at(from, to)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        self.handle.descriptor.unlink_at(name)
    }
}

#[cfg(all(unix, not(simulated)))]
#[allow(unsafe_code, reason = "the standard library reaches files only by their paths")]
mod system {
    use std::ffi::CString;
    use std::os::fd::{AsRawFd as _, FromRawFd as _};

    use super::{File, Folder, Opening, io};

    impl Folder {
        pub(crate) fn file(&self, name: &str, opening: Opening) -> io::Result<File> {
            let flags = match opening {
                Opening::Existing => 0,
                Opening::New => libc::O_CREAT | libc::O_EXCL,
                Opening::ExistingOrNew => libc::O_CREAT,
                #[cfg(target_os = "linux")]
                Opening::Direct => libc::O_DIRECT,
                #[cfg(not(target_os = "linux"))]
                Opening::Direct => return Err(io::ErrorKind::Unsupported.into()),
            };
            #[cfg(target_os = "linux")]
            let flags = flags | libc::O_LARGEFILE;
            self.open_at(name, flags | libc::O_RDWR)
        }

        /// Returns a second handle of the folder, which does not keep it locked.
        pub(crate) fn reopen(&self) -> io::Result<File> {
            self.open_at(".", libc::O_RDONLY)
        }

        fn open_at(&self, name: &str, flags: libc::c_int) -> io::Result<File> {
            let (folder, name) = (self.handle.as_raw_fd(), CString::new(name)?);
            // SAFETY: the name is a C string, and nothing else owns the new descriptor.
            unsafe {
                let file =
                    call(|| libc::openat(folder, name.as_ptr(), flags | libc::O_CLOEXEC, 0o600))?;
                Ok(File::from_raw_fd(file))
            }
        }

        pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
            let (folder, from, to) =
                (self.handle.as_raw_fd(), CString::new(from)?, CString::new(to)?);
            // SAFETY: the names are C strings.
            call(|| unsafe { libc::renameat(folder, from.as_ptr(), folder, to.as_ptr()) }).map(drop)
        }

        pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
            let name = CString::new(name)?;
            // SAFETY: the name is a C string.
            call(|| unsafe { libc::unlinkat(self.handle.as_raw_fd(), name.as_ptr(), 0) }).map(drop)
        }
    }

    /// Returns true if a path is known to lead to an open file.
    ///
    /// Once someone has read the times of a file, Linux records the exact time of its next write.
    /// That would slow down each sync, so this function asks only for the file's number.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    pub(super) fn is_same_without_times(path: &super::Path, file: &File) -> bool {
        let id = |start: libc::c_int, path: &[u8]| {
            let (path, flags) = (CString::new(path).ok()?, libc::AT_EMPTY_PATH);
            // SAFETY: the path is a C string, and zeros are a valid `statx`.
            unsafe {
                let mut it: libc::statx = std::mem::zeroed();
                let result = libc::syscall(
                    libc::SYS_statx,
                    start,
                    path.as_ptr(),
                    flags,
                    libc::STATX_INO,
                    &raw mut it,
                );
                (result == 0).then_some((it.stx_dev_major, it.stx_dev_minor, it.stx_ino))
            }
        };
        let own = id(file.as_raw_fd(), b"");
        own.is_some() && own == id(libc::AT_FDCWD, path.as_os_str().as_encoded_bytes())
    }

    /// Makes a system call, and repeats it if a signal interrupts it.
    fn call(call: impl Fn() -> libc::c_int) -> io::Result<libc::c_int> {
        loop {
            match (call(), io::Error::last_os_error()) {
                (-1, error) if error.kind() == io::ErrorKind::Interrupted => {}
                (-1, error) => return Err(error),
                (result, _) => return Ok(result),
            }
        }
    }
}

#[cfg(not(unix))]
impl Folder {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: std::path::absolute(path)? })
    }

    pub(crate) fn is_in_place(&self) -> bool {
        self.path.is_dir()
    }

    pub(crate) fn try_lock(&self) -> bool {
        true
    }

    pub(crate) fn file(&self, name: &str, opening: Opening) -> io::Result<File> {
        if opening == Opening::Direct {
            return Err(ErrorKind::Unsupported.into());
        }
        let mut options = File::options();
        // Without `FILE_SHARE_DELETE`, nobody can remove the lock file, and hence the folder.
        #[cfg(windows)]
        if name == super::LOCK_FILE {
            const FILE_SHARE_READ_AND_WRITE: u32 = 3;
            std::os::windows::fs::OpenOptionsExt::share_mode(
                &mut options,
                FILE_SHARE_READ_AND_WRITE,
            );
        }
        options.create(opening == Opening::ExistingOrNew).create_new(opening == Opening::New);
        options.read(true).write(true).open(self.path.join(name))
    }

    pub(crate) fn reopen(&self) -> io::Result<File> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
