//! Proof that a process of this computer has ended. Only Linux gives it; in doubt, a process runs.
//!
//! The entry of a lock ends with a *label*, `/process:SCOPE.ID.START`. An id means something only
//! within one boot and one namespace, so a [`Witness`] judges only labels with its own scope.
//!
//! A holder has ended if no process has its id, or if it is a zombie whose threads have all exited.
//! A running process with another start time proves nothing: it may have reused the id, but an
//! emulator invents start times too, and the restore of a checkpoint changes them.
//!
//! Waiters of 0.1.2 do take another start time for proof. A process therefore writes a label only
//! if it can tell that others see the same id and start time. Otherwise it judges no label either.
//!
//! A process finds out its identity at each use. A fork, a restore or a new mount may have changed it.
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
    pub data_folder: PathBuf,
}

/// A process as the other processes of its scope see it.
struct Identity {
    /// The boot, and the namespaces of ids and of time.
    scope: String,
    id: u32,
    /// Start time in ticks since the boot.
    start: u64,
}

impl Witness {
    /// Returns None if the system gives no proof.
    pub fn new(data_folder: &Path) -> Option<Self> {
        system::own_identity().map(|_| Self { data_folder: data_folder.into() })
    }

    /// Returns `SCOPE.ID.START` of this process, or None if others might see something else.
    pub fn name(&self) -> Option<String> {
        let Identity { scope, id, start } = system::own_identity()?;
        Some(format!("{scope}.{id}.{start}"))
    }

    pub fn label(&self, has_job: bool) -> Option<String> {
        let kind = if has_job { "job" } else { "process" };
        Some(format!("/{kind}:{}", self.name()?))
    }

    /// Returns true if a text ends with the label of a process that has certainly ended.
    pub fn proves_end(&self, text: &str) -> bool {
        let label = text.rsplit_once('/').and_then(|(_, label)| label.split_once(':'));
        let Some((kind, name)) = label else { return false };
        let Some(holder) = Identity::parse(name) else { return false };
        if !holder.has_ended() {
            return false;
        }
        match kind {
            "process" => true,
            "job" => self.has_job_ended(name).unwrap_or(false),
            _ => false,
        }
    }

    fn has_job_ended(&self, name: &str) -> io::Result<bool> {
        let ((offset, record), mut found) = (job_record(name), [0; 16]);
        let mut file = File::open(self.data_folder.join(JOBS_FILE))?;
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut found)?;
        Ok(found == record)
    }
}

impl Identity {
    fn parse(name: &str) -> Option<Self> {
        let (rest, start) = name.rsplit_once('.')?;
        let (scope, id) = rest.rsplit_once('.')?;
        Some(Self { scope: scope.to_owned(), id: id.parse().ok()?, start: start.parse().ok()? })
    }

    fn has_ended(&self) -> bool {
        // To `kill`, the other numbers mean groups of processes.
        let Ok(id @ 1..) = i32::try_from(self.id) else { return false };
        // Most holders run, so the costlier look at the own identity comes second.
        system::has_ended(id, self.start)
            && system::own_identity()
                .is_some_and(|own| own.scope == self.scope && own.id != self.id)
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

    use super::Identity;

    /// Length of the UUID that names a boot.
    const BOOT_ID_BYTES: usize = 36;

    /// Fields of a file `stat` in `/proc`.
    struct Stat {
        start: u64,
        /// True if the process only waits for its parent.
        is_dead: bool,
    }

    /// Returns None if other processes might see another id or start time.
    pub fn own_identity() -> Option<Identity> {
        // With several ids, `/proc` belongs to another namespace, and shows other processes.
        // Without the line, as in gVisor, nobody can tell.
        let status = read("/proc/self/status")?;
        let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
        let id = std::process::id();
        if ids.trim() != id.to_string() {
            return None;
        }

        // qemu invents the first file, but passes the second one on. A system that keeps no start
        // times shows 0.
        let start = stat("/proc/self/stat")?.start;
        let start_of_first_thread = stat(&format!("/proc/self/task/{id}/stat"))?.start;
        if start != start_of_first_thread || start == 0 {
            return None;
        }
        Some(Identity { scope: own_scope()?, id, start })
    }

    fn own_scope() -> Option<String> {
        // `/proc/self` lacks the time namespace once the first thread has exited.
        let namespace = |kind| fs::metadata(format!("/proc/thread-self/ns/{kind}"));
        let ids = namespace("pid").ok()?.ino();
        // A time namespace shifts the start times that its processes see. Older kernels have none.
        let times = match namespace("time") {
            Ok(namespace) => namespace.ino(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(_) => return None,
        };

        // Each kernel gives its first namespaces the same numbers, so only the boot tells two kernels
        // apart. A file that a sandbox has mounted over the boot's id may be the same in both.
        let path = "/proc/sys/kernel/random/boot_id";
        let is_from_kernel =
            fs::metadata(path).ok()?.dev() == fs::metadata("/proc/self").ok()?.dev();
        let text = read(path)?;
        let boot = text.trim();
        (is_from_kernel && boot.len() == BOOT_ID_BYTES).then(|| format!("{boot}-{ids}-{times}"))
    }

    pub fn has_ended(id: i32, start: u64) -> bool {
        match stat(&format!("/proc/{id}/stat")) {
            Some(found) => found.is_dead && found.start == start,
            // `/proc` can hide processes, which `kill` does not. But a filter of system calls can
            // make `kill` fail with any error. It then also denies process 1, which always exists.
            None => is_unknown(id) && !is_unknown(1),
        }
    }

    fn is_unknown(id: i32) -> bool {
        // SAFETY: the signal 0 has no effect.
        let has_failed = unsafe { libc::kill(id, 0) } != 0;
        has_failed && io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH)
    }

    fn stat(path: &str) -> Option<Stat> {
        let text = read(path)?;
        let fields = Vec::from_iter(text.rsplit_once(')')?.1.split_whitespace());
        // The state is that of the first thread, which the others can outlive.
        let is_zombie = *fields.first()? == "Z";
        let has_other_threads = *fields.get(17)? != "1";
        let start = fields.get(19)?.parse().ok()?;
        Some(Stat { start, is_dead: is_zombie && !has_other_threads })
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
    use super::Identity;
    use crate::adapters::system::current;

    pub fn own_identity() -> Option<Identity> {
        Some(Identity { scope: String::new(), id: current().ok()?.process_id(), start: 0 })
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
    pub const fn own_identity() -> Option<super::Identity> {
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
        let scope = system::own_identity().unwrap().scope;
        // Linux gives no process such a high id.
        let earlier = format!("{scope}.{}.1", i32::MAX);
        assert!(witness.proves_end(&format!("lock/process:{earlier}")));
        for label in [
            witness.label(false).unwrap(),
            format!("/process:{scope}.{}.1", std::process::id()),
            format!("/process:0{earlier}"),
            format!("/process:{scope}.-4000000.1"),
            format!("/process:{scope}.{}.1", (-4_000_000_i32).cast_unsigned()),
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
