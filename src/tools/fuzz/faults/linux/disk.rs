//! Imitates a power failure for a folder, by watching the system calls of the processes that use it.
//!
//! 1. [`Disk::arm`] makes all files durable, as the kernel does after half a minute. Without that,
//!    even a careful server may lose the files of its set-up, and never start again.
//! 2. Each sync waits until its file has been copied.
//! 3. After [`Disk::stall`], no sync returns. A store that answers before its sync is done goes on.
//! 4. The caller kills the processes, and [`Disk::cut`] puts the copies back.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::kernel::Listener;
use super::on_new_thread;
use super::synced_files::SyncedFiles;
use crate::tools::fuzz::faults::PowerCut;
use crate::tools::fuzz::totals::lock;

/// Time that a killed process gets to end.
const EXIT_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq)]
enum Meaning {
    /// Changes the file whose descriptor is in the argument with this index.
    Write(usize),
    SyncFile,
    SyncMapping,
    SyncAll,
    /// Opens a way to sync without a further system call.
    Bypass(&'static str),
}

const CALLS: [(i64, Meaning); 16] = [
    (libc::SYS_write, Meaning::Write(0)),
    (libc::SYS_writev, Meaning::Write(0)),
    (libc::SYS_pwrite64, Meaning::Write(0)),
    (libc::SYS_pwritev, Meaning::Write(0)),
    (libc::SYS_pwritev2, Meaning::Write(0)),
    (libc::SYS_ftruncate, Meaning::Write(0)),
    (libc::SYS_fallocate, Meaning::Write(0)),
    (libc::SYS_splice, Meaning::Write(2)),
    (libc::SYS_copy_file_range, Meaning::Write(2)),
    (libc::SYS_fsync, Meaning::SyncFile),
    (libc::SYS_fdatasync, Meaning::SyncFile),
    (libc::SYS_msync, Meaning::SyncMapping),
    (libc::SYS_sync, Meaning::SyncAll),
    (libc::SYS_syncfs, Meaning::SyncAll),
    (libc::SYS_io_uring_setup, Meaning::Bypass("io_uring")),
    (libc::SYS_io_submit, Meaning::Bypass("asynchronous IO (io_submit)")),
];

/// What a call makes durable.
enum Durable {
    Ranges(Vec<(File, Range<u64>)>),
    /// The truncation of a file that is about to be written. It is no sync.
    Emptiness(fs::Metadata),
    /// The file of a synchronous write. The call is reported before its data is there.
    WrittenFile(File),
    Everything,
}

pub struct Disk {
    /// Jobs for the thread that has the filter.
    launcher: Sender<Box<dyn FnOnce() + Send>>,
    shared: Arc<Shared>,
}

struct Shared {
    folder: PathBuf,
    listener: Listener,
    seen: Mutex<Seen>,
    /// Has a lock of its own, so that a write to a socket does not wait for a copy.
    armed: Mutex<Option<Armed>>,
}

#[derive(Default)]
struct Seen {
    /// The threads that have called since the disk was armed. None if it is not armed.
    threads: Option<BTreeSet<u32>>,
    /// True if a watched process has ever changed a file in the folder.
    has_writer: bool,
    /// Reason why a sync may have been missed.
    blind_spot: Option<String>,
}

#[derive(Default)]
struct Armed {
    files: SyncedFiles,
    syncs: u64,
    /// The calls that wait since the stall. None before it.
    stalled: Option<Vec<u64>>,
}

impl Disk {
    /// Fails if this system can't watch system calls.
    pub fn probe() -> io::Result<()> {
        on_new_thread(|| Listener::install(&[libc::SYS_sync]).map(drop))
    }

    pub fn new(folder: &Path) -> io::Result<Self> {
        // Each file of the folder stays open while the disk is armed.
        let maximum = getrlimit(Resource::Nofile).maximum;
        let current = Some(maximum.unwrap_or(u64::MAX).min(1 << 16));
        if getrlimit(Resource::Nofile).current < current {
            _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
        }

        let (launcher, jobs) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        thread::Builder::new().spawn(|| jobs.into_iter().for_each(|job| job()))?;
        let listener = run_on(&launcher, || Listener::install(&CALLS.map(|(number, _)| number)))?;
        let (seen, armed) = Default::default();
        let shared = Arc::new(Shared { folder: folder.canonicalize()?, listener, seen, armed });
        let (watcher, copier, (sender, syncs)) = (shared.clone(), shared.clone(), mpsc::channel());
        thread::Builder::new().spawn(move || watcher.watch(&sender))?;
        thread::Builder::new().spawn(move || copier.copy(syncs))?;
        Ok(Self { launcher, shared })
    }

    /// Runs a function, and watches the processes that it starts.
    pub fn launch<T: Send + 'static>(&self, start: impl FnOnce() -> T + Send + 'static) -> T {
        run_on(&self.launcher, start)
    }

    pub fn arm(&self) -> io::Result<()> {
        let mut armed = lock(&self.shared.armed);
        lock(&self.shared.seen).threads = Some(BTreeSet::new());
        armed.insert(Armed::default()).files.sync_all(&self.shared.folder)
    }

    pub fn stall(&self) {
        if let Some(armed) = &mut *lock(&self.shared.armed) {
            armed.stalled.get_or_insert_default();
        }
    }

    /// Lets all calls pass again, without a power failure.
    pub fn disarm(&self) {
        self.take_armed();
    }

    fn take_armed(&self) -> (Armed, BTreeSet<u32>) {
        let armed = lock(&self.shared.armed).take().unwrap_or_default();
        armed.stalled.iter().flatten().for_each(|id| self.shared.listener.resume(*id));
        (armed, lock(&self.shared.seen).threads.take().unwrap_or_default())
    }

    /// Removes what was not synced. The disk must be armed, and its processes killed.
    pub fn cut(&self) -> io::Result<PowerCut> {
        let (Armed { files, syncs, .. }, threads) = self.take_armed();
        let deadline = Instant::now() + EXIT_TIME;
        while let Some(program) = threads.iter().find_map(|id| running_program(*id)) {
            if Instant::now() >= deadline {
                let program = program.display();
                return Err(io::Error::other(format!(
                    "{program} has outlived the kill; it must stay in the foreground"
                )));
            }
            thread::sleep(Duration::from_millis(2));
        }

        let folder = &self.shared.folder;
        let (changed, mut spared) = files.restore(folder)?;
        // A server may sync its output, which lies beside the folder.
        spared.retain(|path| path.parent() != folder.parent());
        let seen = lock(&self.shared.seen);
        let stranger = (!changed.is_empty() && !seen.has_writer && syncs == 0)
            .then(|| "the process that writes {dir} is no child of the command".to_owned());
        let name = |path: &PathBuf| path.strip_prefix(folder).unwrap_or(path).display().to_string();
        Ok(PowerCut {
            syncs,
            changed_files: changed.iter().map(name).collect(),
            outside_file: spared.pop(),
            blind_spot: seen.blind_spot.clone().or(stranger),
        })
    }
}

impl Shared {
    /// Passes on the calls that make something durable, and resumes the others.
    fn watch(&self, syncs: &Sender<(u64, Durable)>) {
        while let Some(call) = self.listener.receive() {
            match self.interpret(&call) {
                Ok(Some(durable)) => {
                    _ = syncs.send((call.id, durable));
                    continue;
                }
                // A thread that is being killed loses its files first.
                Err(error) if error.kind() != io::ErrorKind::NotFound && is_running(call.pid) => {
                    self.miss_sync(&error);
                }
                _ => {}
            }
            self.listener.resume(call.id);
        }
    }

    fn interpret(&self, call: &libc::seccomp_notif) -> io::Result<Option<Durable>> {
        let (thread, number, arguments) = (call.pid, i64::from(call.data.nr), call.data.args);
        let (_, meaning) =
            CALLS.into_iter().find(|it| it.0 == number).expect("the filter has no others");
        let about = |table: &str, index: usize| {
            format!("/proc/{thread}/{table}/{}", arguments[index] as i32)
        };
        let mut seen = lock(&self.seen);
        match meaning {
            Meaning::Bypass(name) => {
                seen.blind_spot = Some(format!("the store uses {name}, whose syncs can't be seen"));
            }
            Meaning::Write(index) if !seen.has_writer => {
                let path = fs::read_link(about("fd", index));
                seen.has_writer = path.is_ok_and(|path| path.starts_with(&self.folder));
            }
            _ => {}
        }
        let Some(threads) = &mut seen.threads else { return Ok(None) };
        threads.insert(thread);

        Ok(match meaning {
            Meaning::Write(index) if fs::metadata(about("fd", index))?.is_file() => {
                let info = fs::read_to_string(about("fdinfo", index))?;
                let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
                let flags =
                    flags.and_then(|it| i32::from_str_radix(it.trim(), 8).ok()).unwrap_or(0);
                let call_flags = if number == libc::SYS_pwritev2 { arguments[5] as i32 } else { 0 };
                if flags & libc::O_DSYNC == 0
                    && call_flags & (libc::RWF_DSYNC | libc::RWF_SYNC) == 0
                {
                    let file = fs::metadata(about("fd", index))?;
                    return Ok((file.len() == 0).then_some(Durable::Emptiness(file)));
                }
                Some(Durable::WrittenFile(File::open(about("fd", index))?))
            }
            Meaning::SyncFile if fs::metadata(about("fd", 0))?.is_file() => {
                Some(Durable::Ranges(vec![(File::open(about("fd", 0))?, 0..u64::MAX)]))
            }
            // The names in a folder are durable anyway.
            Meaning::SyncFile => Some(Durable::Ranges(Vec::new())),
            Meaning::SyncMapping if arguments[2] as i32 & libc::MS_SYNC != 0 => {
                Some(Durable::Ranges(mapped_files(thread, arguments[0], arguments[1])?))
            }
            Meaning::SyncAll => Some(Durable::Everything),
            _ => None,
        })
    }

    fn copy(&self, syncs: Receiver<(u64, Durable)>) {
        for (id, durable) in syncs {
            if let Some(Armed { files, syncs, stalled }) = &mut *lock(&self.armed) {
                let is_sync = !matches!(durable, Durable::Emptiness(_));
                if is_sync && let Some(stalled) = stalled {
                    stalled.push(id);
                    continue;
                }
                *syncs += u64::from(is_sync);
                let copied = match durable {
                    Durable::Ranges(list) => {
                        list.into_iter().try_for_each(|it| files.sync_range(it.0, it.1))
                    }
                    Durable::Emptiness(file) => {
                        files.empty(&file);
                        Ok(())
                    }
                    Durable::WrittenFile(file) => files.keep(file),
                    Durable::Everything => files.sync_all(&self.folder),
                };
                copied.unwrap_or_else(|error| self.miss_sync(&error));
            }
            self.listener.resume(id);
        }
    }

    fn miss_sync(&self, error: &io::Error) {
        lock(&self.seen).blind_spot = Some(format!("a file of the store can't be read: {error}"));
    }
}

fn run_on<T: Send + 'static>(
    thread: &Sender<Box<dyn FnOnce() + Send>>,
    job: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (sender, result) = mpsc::channel();
    _ = thread.send(Box::new(move || _ = sender.send(job())));
    result.recv().expect("the thread runs as long as it can get jobs")
}

/// Returns false for a thread that has ended, or has begun to.
fn is_running(thread: u32) -> bool {
    fs::read_to_string(format!("/proc/{thread}/status")).is_ok_and(|it| it.contains("\nVmSize:"))
}

/// Returns the program of a thread of another process, unless the thread has ended.
fn running_program(thread: u32) -> Option<PathBuf> {
    let is_own = Path::new(&format!("/proc/self/task/{thread}")).exists();
    fs::read_link(format!("/proc/{thread}/exe")).ok().filter(|_| !is_own)
}

/// Returns the parts of files that a thread has mapped to a range of addresses.
fn mapped_files(thread: u32, address: u64, length: u64) -> io::Result<Vec<(File, Range<u64>)>> {
    use std::os::unix::ffi::OsStrExt as _;
    let end =
        address.saturating_add(length).checked_next_multiple_of(rustix::param::page_size() as u64);
    // A line has the addresses, the permissions, the offset, the device, the inode and the path.
    let part_in_range = |line: &[u8]| {
        let (fields, path) = line.split_at(line.iter().position(|byte| *byte == b'/')?);
        let mut fields = str::from_utf8(fields).ok()?.split(' ');
        let ((low, high), offset) = (fields.next()?.split_once('-')?, fields.nth(1)?);
        let [low, high, offset] =
            [low, high, offset].map(|it| u64::from_str_radix(it, 16).unwrap_or(0));
        let [from, to] = [address, end?].map(|it| it.max(low).min(high) - low + offset);
        let path = Path::new(std::ffi::OsStr::from_bytes(path));
        (from < to && path.is_file()).then(|| Ok((File::open(path)?, from..to)))
    };
    fs::read(format!("/proc/{thread}/maps"))?
        .split(|byte| *byte == b'\n')
        .filter_map(part_in_range)
        .collect()
}
