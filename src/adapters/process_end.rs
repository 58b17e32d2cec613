//! Proof that a process of this computer has ended. Only Linux gives it; in doubt, a process runs.
//!
//! The entry of a lock ends with a *label*, `/process:SCOPE.ID.START`. An id and a start time mean
//! something only within one boot and one pair of namespaces, so a [`Witness`] judges only labels
//! with its own scope.
//!
//! `plimsoll lock` has the label `/job:…`, because its job can outlive it. Nobody can see how its
//! supervisor has ended, so the supervisor records the end of the job in the file `_sys/ended-jobs`.
//! The file has a fixed number of slots. If a record is overwritten or lost, the lock merely expires.
#![allow(dead_code, reason = "each feature needs another part")]

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_128;

#[cfg(feature = "node")]
pub(crate) use system::has_hung_up;

const JOBS_FILE: &str = "_sys/ended-jobs";
const JOB_SLOTS: u64 = 4_096;

/// This process, as one of those that share a data folder.
pub(crate) struct Witness {
    scope: String,
    /// `SCOPE.ID.START` of this process.
    pub name: String,
    pub data_folder: PathBuf,
}

impl Witness {
    /// Returns None if the system gives no proof.
    pub fn new(data_folder: &Path) -> Option<Self> {
        let (scope, id, start) = system::own_process()?;
        Some(Self { name: format!("{scope}.{id}.{start}"), scope, data_folder: data_folder.into() })
    }

    pub fn label(&self, has_job: bool) -> String {
        format!("/{}:{}", if has_job { "job" } else { "process" }, self.name)
    }

    /// Returns true if a text ends with the label of a process that has certainly ended.
    pub fn proves_end(&self, text: &str) -> bool {
        let prove = || {
            let (kind, name) = text.rsplit_once('/')?.1.split_once(':')?;
            let (id, start) = name.strip_prefix(&self.scope)?.strip_prefix('.')?.split_once('.')?;
            let id = id.parse().ok().filter(|id| *id > 0 && name != self.name)?;
            system::has_ended(id, start.parse().ok()?).then_some(())?;
            Some(kind == "process" || kind == "job" && self.has_job_ended(name).ok()?)
        };
        prove() == Some(true)
    }

    fn has_job_ended(&self, name: &str) -> io::Result<bool> {
        let ((offset, record), mut found) = (job_record(name), [0; 16]);
        let mut file = File::open(self.data_folder.join(JOBS_FILE))?;
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut found)?;
        Ok(found == record)
    }
}

/// Records that the job of the process with this name has ended.
#[cfg(all(unix, feature = "cli"))]
pub(crate) fn record_end_of_job(data_folder: &Path, name: &str) -> io::Result<()> {
    use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

    use super::private_files::{copy_owner_and_mode, file_options};

    let path = data_folder.join(JOBS_FILE);
    if let Ok(new) = file_options().write(true).create_new(true).open(&path) {
        copy_owner_and_mode(&File::open(data_folder.join("_sys/raft/lock"))?, &new);
    }
    let (offset, record) = job_record(name);
    let file = file_options().write(true).custom_flags(libc::O_NOFOLLOW).open(path)?;
    file.write_all_at(&record, offset)
}

fn job_record(name: &str) -> (u64, [u8; 16]) {
    let hash = xxh3_128(name.as_bytes());
    (hash as u64 % JOB_SLOTS * 16, hash.to_be_bytes())
}

#[cfg(all(target_os = "linux", not(madsim)))]
#[expect(unsafe_code, reason = "the standard library lacks `kill` and `poll`")]
mod system {
    use std::os::unix::fs::MetadataExt as _;
    use std::{fs, io};

    /// Returns the scope, the id and the start time of this process.
    pub fn own_process() -> Option<(String, u32, u64)> {
        // With several ids, `/proc` belongs to another namespace, and shows other processes.
        let status = read("/proc/self/status")?;
        let id = status.lines().find_map(|it| it.strip_prefix("NSpid:"))?.trim().parse().ok()?;
        let namespace = |kind| fs::metadata(format!("/proc/self/ns/{kind}")).map(|it| it.ino());
        // A time namespace shifts the start times that its processes see. Older kernels have none.
        let (ids, times) = (namespace("pid").ok()?, namespace("time").unwrap_or(0));
        let boot = read("/proc/sys/kernel/random/boot_id")?;
        Some((format!("{}-{ids}-{times}", boot.trim()), id, start_and_end("self")?.0))
    }

    pub fn has_ended(id: i32, start: u64) -> bool {
        // Unlike `/proc`, this call does not hide the processes of other users.
        // SAFETY: the signal 0 has no effect.
        let is_unknown = unsafe { libc::kill(id, 0) } != 0
            && io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH);
        is_unknown || start_and_end(&id.to_string()).is_some_and(|it| it.0 != start || it.1)
    }

    /// Returns the start time of a process, and true if it only waits for its parent.
    fn start_and_end(id: &str) -> Option<(u64, bool)> {
        let stat = read(&format!("/proc/{id}/stat"))?;
        let fields = Vec::from_iter(stat.rsplit_once(')')?.1.split_whitespace());
        let (state, threads, start) = (*fields.first()?, *fields.get(17)?, fields.get(19)?);
        // The state is that of the first thread, which the others can outlive.
        Some((start.parse().ok()?, state == "Z" && threads == "1"))
    }

    /// The name of a process may contain any byte.
    fn read(path: &str) -> Option<String> {
        Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
    }

    /// Returns true if the other end of a socket is closed, even if its last bytes are unread.
    pub fn has_hung_up(socket: i32) -> bool {
        let mut question = libc::pollfd { fd: socket, events: libc::POLLRDHUP, revents: 0 };
        // SAFETY: the call gets one valid element, and does not wait.
        unsafe { libc::poll(&raw mut question, 1, 0) > 0 }
    }
}

#[cfg(simulated)]
mod system {
    use crate::adapters::system::current;

    pub fn own_process() -> Option<(String, u32, u64)> {
        Some((String::new(), current().ok()?.process_id(), 0))
    }

    pub fn has_ended(id: i32, _start: u64) -> bool {
        current().is_ok_and(|system| system.has_ended(id))
    }

    /// The number of a simulated socket is the id of its client.
    pub fn has_hung_up(socket: i32) -> bool {
        has_ended(socket, 0)
    }
}

#[cfg(not(any(simulated, all(target_os = "linux", not(madsim)))))]
mod system {
    pub const fn own_process() -> Option<(String, u32, u64)> {
        None
    }

    pub const fn has_ended(_id: i32, _start: u64) -> bool {
        false
    }

    pub const fn has_hung_up(_socket: i32) -> bool {
        false
    }
}

#[cfg(all(test, target_os = "linux", feature = "cli"))]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn only_a_label_of_the_same_scope_is_proof() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("_sys/raft/lock")).unwrap();
        let witness = Witness::new(folder.path()).unwrap();
        // An earlier process with the id of this one.
        let earlier = format!("{}.{}.0", witness.scope, std::process::id());
        assert!(witness.proves_end(&format!("lock/process:{earlier}")));
        for label in [
            witness.label(false),
            format!("/process:0{earlier}"),
            format!("/process:{}.-4000000.0", witness.scope),
            format!("/future:{earlier}"),
            format!("/job:{earlier}"),
            "/1/2/3/4".to_owned(),
        ] {
            assert!(!witness.proves_end(&label), "{label}");
        }
        record_end_of_job(folder.path(), &earlier).unwrap();
        assert!(witness.proves_end(&format!("/job:{earlier}")));
    }

    #[test]
    fn socket_has_hung_up_although_bytes_are_unread() {
        let (own, mut other) = std::os::unix::net::UnixStream::pair().unwrap();
        other.write_all(b"last write").unwrap();
        assert!(!has_hung_up(own.as_raw_fd()));
        other.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(has_hung_up(own.as_raw_fd()));
    }
}
