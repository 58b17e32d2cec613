//! The process between `plimsoll lock` and its command. It stops the command, and all that the
//! command has started, even if `plimsoll lock` was killed or is paused.
//!
//! The command stays in the process group of `plimsoll lock`, so that it keeps the terminal, and
//! job control works. The supervisor therefore finds the processes by their parents. On Linux it
//! adopts those whose parent has ended; elsewhere they escape.
//!
//! The supervisor itself leaves the group, so that Ctrl-Z and `kill -9 %1` do not reach it. It also
//! leaves the session. Otherwise the system would take it for a shell that resumes a paused group.
//!
//! `plimsoll lock` regularly sends an [`Order`] through a socket. The supervisor kills the command
//! when the socket closes, or when the time in the last order is over.

use std::collections::BTreeSet;
use std::env::{ArgsOs, var, var_os};
use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, RawFd};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{self, Pid, Signal, WaitOptions, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::relay::Relay;
use super::signals::Signals;
use super::{EXIT_LOST, TIME_TO_STOP, report_failed_start};
use crate::adapters::boot_clock::now;
use crate::adapters::process_end::record_end_of_job;
use crate::core::types::error::Error;
use crate::tools::cli::{Exit, output};

/// First argument of the supervisor. The number of its socket and the command follow.
pub(super) const COMMAND: &str = "lock-supervisor";
/// Where and under which name the supervisor records the end of the job. The command gets neither.
pub(super) const FOLDER_VARIABLE: &str = "PLIMSOLL_SUPERVISOR_FOLDER";
pub(super) const HOLDER_VARIABLE: &str = "PLIMSOLL_SUPERVISOR_HOLDER";
/// Longest time between two looks at the clock. Timers stand still while the computer sleeps.
const CLOCK_PERIOD: Duration = Duration::from_millis(100);
/// Time between two searches for the processes that have to stop.
const SEARCH_PERIOD: Duration = Duration::from_millis(20);

/// Message from `plimsoll lock` to the supervisor.
pub(super) struct Order {
    /// False if the command has to stop.
    pub is_held: bool,
    /// Time on the boot clock from which the command must no longer run.
    pub kill_at: Duration,
}

impl Order {
    pub(super) fn to_bytes(&self) -> [u8; 8] {
        ((self.kill_at.as_millis() as u64) << 1 | u64::from(self.is_held)).to_be_bytes()
    }

    const fn from_number(number: u64) -> Self {
        Self { is_held: number & 1 == 1, kill_at: Duration::from_millis(number >> 1) }
    }
}

/// Runs the supervisor if the arguments of this process ask for it.
pub(in crate::tools::cli) fn run_if_requested(mut arguments: ArgsOs) -> Option<Exit> {
    arguments.nth(1).filter(|name| name == COMMAND)?;
    let socket: RawFd = arguments.next()?.to_str()?.parse().ok().filter(|socket| *socket > 2)?;
    let program = arguments.next()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let code = runtime.and_then(|runtime| runtime.block_on(supervise(socket, program, arguments)));
    // If this process adopts all orphans and has no child, nothing of the job is left.
    let mut waits = std::iter::repeat_with(|| process::wait(WaitOptions::NOHANG));
    if let Some(Err(Errno::CHILD)) = waits.find(|it| !matches!(it, Ok(Some(_))))
        && adopts_orphans()
        && let (Some(folder), Ok(name)) = (var_os(FOLDER_VARIABLE), var(HOLDER_VARIABLE))
    {
        _ = record_end_of_job(folder.as_ref(), &name);
    }
    Some(match code {
        Ok(code) => Exit::Code(code),
        Err(error) => Error::unavailable(format!("the command can't be run: {error}")).into(),
    })
}

/// Returns the exit code that a shell reports for a process.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default()) as u8
}

/// Runs the command, and returns its exit code.
async fn supervise(socket: RawFd, program: OsString, arguments: ArgsOs) -> io::Result<u8> {
    let mut child_ends = signal(SignalKind::child())?;
    let mut orders = receive_orders(socket)?;
    let Some(Order { is_held: true, mut kill_at }) = orders.recv().await else {
        return Ok(EXIT_LOST);
    };
    let mut relay = Relay::start().await;

    let mut command = Command::new(&program);
    command.env_remove(FOLDER_VARIABLE).env_remove(HOLDER_VARIABLE);
    #[cfg(target_os = "linux")]
    tie_to_this_process(&mut command)?;
    let (child, signals) = match start_and_leave_group(command.args(arguments), kill_at) {
        Ok(started) => started,
        Err(error) => {
            relay.finish().await;
            return Ok(if now() < kill_at {
                report_failed_start(&program, &error)
            } else {
                EXIT_LOST
            });
        }
    };

    let until_end_or_loss = async {
        let mut is_held = true;
        while is_held && now() < kill_at {
            tokio::select! {
                biased;
                order = orders.recv() => {
                    Order { is_held, kill_at } = order.unwrap_or(Order { is_held: false, kill_at: now() });
                }
                _ = child_ends.recv() => if let Some(status) = reap_children(child) {
                    return Some(status);
                },
                () = sleep(kill_at.saturating_sub(now()).min(CLOCK_PERIOD)) => {}
            }
        }
        None
    };
    let status = tokio::select! {
        status = until_end_or_loss => status,
        never = relay.run(signals, child) => never,
    };
    let Some(status) = status else {
        drop(relay);
        stop_descendants(child, kill_at, |_| false).await;
        return Ok(EXIT_LOST);
    };
    // A shell that a signal ends leaves its running program behind.
    if relay.finish().await || status.signal().is_some() {
        stop_descendants(child, kill_at, |id| relay.has_terminated(id)).await;
    }
    Ok(exit_code(status))
}

/// Starts the command in the group of this process, which leaves the group and catches signals.
///
/// Only a fork can leave a process behind in the group. That process waits before it runs the
/// program, so that no signal finds a running command with an unprotected supervisor.
#[allow(unsafe_code, reason = "the new process waits between fork and exec")]
fn start_and_leave_group(command: &mut Command, kill_at: Duration) -> io::Result<(Pid, Signals)> {
    let (socket, mut far_end) = std::os::unix::net::UnixStream::pair()?;
    let near_end = socket.as_raw_fd();
    // SAFETY: the closure only makes system calls, and nothing in the new process uses `near_end`.
    unsafe {
        command.pre_exec(move || {
            libc::close(near_end);
            far_end.write_all(&[0])?;
            far_end.read_exact(&mut [0])?;
            if now() < kill_at { Ok(()) } else { Err(Errno::TIMEDOUT.into()) }
        })
    };
    let runtime = tokio::runtime::Handle::current();
    let hang_up = || _ = socket.shutdown(std::net::Shutdown::Both);
    let leave = || {
        let _runtime = runtime.enter();
        (&socket).read_exact(&mut [0])?;
        process::setsid()?;
        let signals = Signals::catch()?;
        // If a signal has ended the new process, its status says so.
        _ = (&socket).write_all(&[0]);
        io::Result::Ok(signals)
    };
    // `spawn` returns only when the program runs.
    std::thread::scope(|scope| {
        let leaving = scope.spawn(|| leave().inspect_err(|_| hang_up()));
        let child = command.spawn();
        hang_up();
        Ok((Pid::from_child(&child?), leaving.join().expect("the thread does not panic")?))
    })
}

/// Returns the orders that arrive on the inherited socket. The channel closes with the socket.
#[allow(unsafe_code, reason = "an inherited socket is only a number")]
fn receive_orders(socket: RawFd) -> io::Result<mpsc::Receiver<Order>> {
    // SAFETY: the call only reads a flag, and is valid for any number.
    if unsafe { libc::fcntl(socket, libc::F_GETFD) } == -1 {
        return Err(io::Error::other("only plimsoll lock can start its supervisor"));
    }
    // SAFETY: `plimsoll lock` has opened the socket for this process, in which nothing else uses it.
    let socket = unsafe { std::os::unix::net::UnixStream::from_raw_fd(socket) };
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    socket.set_nonblocking(true)?;
    let mut socket = UnixStream::from_std(socket)?;
    let (sender, orders) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok(number) = socket.read_u64().await {
            _ = sender.send(Order::from_number(number)).await;
        }
    });
    Ok(orders)
}

/// Makes this process adopt the command's orphans, and makes the command end with this process.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "only the new process can ask for the signal")]
fn tie_to_this_process(command: &mut Command) -> io::Result<()> {
    process::set_child_subreaper(Some(process::getpid()))?;
    let end_with_parent = || Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(end_with_parent) };
    Ok(())
}

/// Asks the system, because a sandbox can report the success of a call that it has ignored.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the answer has to start as 0, in case this call is ignored too")]
fn adopts_orphans() -> bool {
    let mut answer: libc::c_int = 0;
    // SAFETY: the call writes one integer to this address.
    unsafe { libc::prctl(libc::PR_GET_CHILD_SUBREAPER, &raw mut answer) };
    answer != 0
}

#[cfg(not(target_os = "linux"))]
const fn adopts_orphans() -> bool {
    false
}

/// Collects all children that have ended. Returns the status of `child` if it is among them.
fn reap_children(child: Pid) -> Option<ExitStatus> {
    let mut found = None;
    while let Ok(Some((id, status))) = process::wait(WaitOptions::NOHANG) {
        if id == child {
            found = Some(ExitStatus::from_raw(status.as_raw()));
        }
    }
    found
}

/// Sends SIGTERM to the descendants that lack it, and waits until all have ended. Sends SIGKILL
/// after [`TIME_TO_STOP`], or at `kill_at` if that is earlier.
async fn stop_descendants(child: Pid, kill_at: Duration, has_sigterm: impl Fn(Pid) -> bool) {
    let kill_at = kill_at.min(now() + TIME_TO_STOP);
    let mut running = descendants(&BTreeSet::new());
    if now() < kill_at {
        for id in running.iter().copied().filter_map(Pid::from_raw) {
            if !has_sigterm(id) {
                _ = kill_process(id, Signal::TERM);
            }
            // A paused process handles no signal.
            _ = kill_process(id, Signal::CONT);
        }
    }
    while !running.is_empty() {
        if now() >= kill_at {
            let ids = running.iter().copied().filter_map(Pid::from_raw);
            let denials = ids.filter(|id| kill_process(*id, Signal::KILL) == Err(Errno::PERM));
            if denials.count() == running.len() {
                output::warning(&format!("processes of another user keep running: {running:?}"));
                return;
            }
        }
        sleep(SEARCH_PERIOD).await;
        reap_children(child);
        running = descendants(&running);
    }
}

/// Returns the ids of the descendants of this process, and of the `known` ones and their descendants.
fn descendants(known: &BTreeSet<i32>) -> BTreeSet<i32> {
    let own_id = std::process::id().cast_signed();
    let parents = processes_with_parents();
    let mut found = BTreeSet::new();
    loop {
        let count = found.len();
        for (id, parent) in &parents {
            if *parent == own_id || known.contains(id) || found.contains(parent) {
                found.insert(*id);
            }
        }
        if found.len() == count {
            return found;
        }
    }
}

/// Returns the id of each process with that of its parent.
#[cfg(target_os = "linux")]
fn processes_with_parents() -> Vec<(i32, i32)> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let read = |entry: std::fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        // The file has the form `id (name) state parent ...`, and the name may contain any byte.
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        Some((id, stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?))
    };
    entries.filter_map(read).collect()
}

/// Returns the id of each process with that of its parent.
#[cfg(not(target_os = "linux"))]
fn processes_with_parents() -> Vec<(i32, i32)> {
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-o", "pid=", "-o", "ppid="]).stdout(std::process::Stdio::piped());
    let Ok(ps) = ps.spawn() else { return Vec::new() };
    let id_of_ps = ps.id().cast_signed();
    let table = ps.wait_with_output().map(|output| output.stdout).unwrap_or_default();
    let read = |line: &str| {
        let mut ids = line.split_whitespace().map(str::parse::<i32>);
        Some((ids.next()?.ok().filter(|id| *id != id_of_ps)?, ids.next()?.ok()?))
    };
    String::from_utf8_lossy(&table).lines().filter_map(read).collect()
}
