//! The process between `plimsoll lock` and its command. It stops the command, and all that the
//! command has started, even if `plimsoll lock` was killed or is paused.
//!
//! The command stays in the process group of `plimsoll lock`, so that it keeps the terminal, and
//! job control works. The supervisor therefore finds the processes by their parents. On Linux it
//! adopts those whose parent has ended; elsewhere they escape.
//!
//! `plimsoll lock` regularly sends an [`Order`] through a socket. The supervisor kills the command
//! when the socket closes, or when the time in the last order is over.

use std::collections::BTreeSet;
use std::env::ArgsOs;
use std::ffi::OsString;
use std::io;
use std::os::fd::{FromRawFd as _, RawFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{self, Pid, Signal, WaitOptions, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::signals::Signals;
use super::{EXIT_LOST, TIME_TO_STOP, report_failed_start};
use crate::cli::{Exit, output};
use crate::error::Error;

/// First argument of the supervisor. The number of its socket and the command follow.
pub(super) const COMMAND: &str = "lock-supervisor";
/// Time between two searches for the processes that have to stop.
const SEARCH_PERIOD: Duration = Duration::from_millis(20);

/// Message from `plimsoll lock` to the supervisor.
pub(super) struct Order {
    /// False if the command has to stop.
    pub is_held: bool,
    /// Time after which the command must no longer run.
    pub kill_in: Duration,
}

impl Order {
    pub(super) fn to_bytes(&self) -> [u8; 8] {
        ((self.kill_in.as_millis() as u64) << 1 | u64::from(self.is_held)).to_be_bytes()
    }

    const fn from_number(number: u64) -> Self {
        Self { is_held: number & 1 == 1, kill_in: Duration::from_millis(number >> 1) }
    }
}

/// Runs the supervisor if the arguments of this process ask for it.
pub(in crate::tools::cli) fn run_if_requested(mut arguments: ArgsOs) -> Option<Exit> {
    arguments.nth(1).filter(|name| name == COMMAND)?;
    let socket: RawFd = arguments.next()?.to_str()?.parse().ok().filter(|socket| *socket > 2)?;
    let program = arguments.next()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let code = runtime.and_then(|runtime| runtime.block_on(supervise(socket, program, arguments)));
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
    let mut signals = Signals::catch()?;
    let mut child_ends = signal(SignalKind::child())?;
    let mut orders = receive_orders(socket)?;
    let Some(Order { is_held: true, kill_in }) = orders.recv().await else { return Ok(EXIT_LOST) };
    let mut kill_at = Instant::now() + kill_in;

    let mut command = Command::new(&program);
    #[cfg(target_os = "linux")]
    tie_to_this_process(&mut command)?;
    let child = match command.args(arguments).spawn() {
        Ok(child) => Pid::from_child(&child),
        Err(error) => return Ok(report_failed_start(&program, &error)),
    };

    let mut was_asked_to_stop = false;
    let kill_at = loop {
        tokio::select! {
            biased;
            caught = signals.next() => {
                was_asked_to_stop |= ![Signal::USR1, Signal::USR2].contains(&caught.signal);
                let is_in_own_group = process::getpgid(Some(child)) == Ok(process::getpgrp());
                if !(caught.is_from_terminal && is_in_own_group) {
                    _ = kill_process(child, caught.signal);
                }
            }
            _ = child_ends.recv() => {
                let Some(status) = reap_children(child) else { continue };
                // A shell that a signal ends leaves its running program behind.
                if was_asked_to_stop || status.signal().is_some() {
                    stop_descendants(child, kill_at).await;
                }
                return Ok(exit_code(status));
            }
            () = sleep_until(kill_at) => break kill_at,
            order = orders.recv() => match order {
                Some(Order { is_held: true, kill_in }) => kill_at = Instant::now() + kill_in,
                Some(Order { is_held: false, kill_in }) => break Instant::now() + kill_in,
                None => break Instant::now(),
            },
        }
    };
    stop_descendants(child, kill_at).await;
    Ok(EXIT_LOST)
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
    use std::os::unix::process::CommandExt as _;
    process::set_child_subreaper(Some(process::getpid()))?;
    let end_with_parent = || Ok(process::set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(end_with_parent) };
    Ok(())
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

/// Sends SIGTERM to all descendants, and waits until they have ended. Sends SIGKILL after
/// [`TIME_TO_STOP`], or at `kill_at` if that is earlier.
async fn stop_descendants(child: Pid, kill_at: Instant) {
    let kill_at = kill_at.min(Instant::now() + TIME_TO_STOP);
    let mut running = descendants(&BTreeSet::new());
    if Instant::now() < kill_at {
        for id in running.iter().copied().filter_map(Pid::from_raw) {
            _ = kill_process(id, Signal::TERM);
            // A paused process handles no signal.
            _ = kill_process(id, Signal::CONT);
        }
    }
    while !running.is_empty() {
        if Instant::now() >= kill_at {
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
