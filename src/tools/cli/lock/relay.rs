//! Passes a signal on to the command, unless the command has got it too.
//!
//! The terminal and `kill %1` signal the whole process group. A second copy would make many programs
//! skip their cleanup. A signal does not say to whom it was sent, so a *witness* in the group reports
//! those that it gets. The witness is a shell, so that `pkill plimsoll` and `pidof` do not find it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::signals::{self, Signals};

/// Time within which copies of a signal count as one.
///
/// `timeout` and systemd first signal `plimsoll lock`, and then the other processes.
const SAME_SIGNAL_TIME: Duration = Duration::from_millis(50);
/// Time without an answer after which the witness may be paused.
const WITNESS_PATIENCE: Duration = Duration::from_millis(200);

pub(super) struct Relay {
    /// Process group of `plimsoll lock`.
    group: libc::pid_t,
    /// None if the system has no shell, or the witness was killed.
    witness: Option<Witness>,
    /// Signals of the group whose copy from `plimsoll lock` has not been dropped yet.
    expected: BTreeSet<i32>,
    /// Time at which the witness has last reported each signal.
    witnessed: BTreeMap<i32, Instant>,
    was_asked_to_stop: bool,
}

/// Returns the group of a process. It is 0 if its leader is outside the container, which rustix rules out.
#[allow(unsafe_code, reason = "the call only takes and returns a number")]
fn group_of(process: Pid) -> libc::pid_t {
    unsafe { libc::getpgid(process.as_raw_nonzero().get()) }
}

impl Relay {
    /// Starts the witness in the group of this process, and waits until it is ready.
    pub async fn start() -> Self {
        let mut relay = Self {
            group: group_of(getpid()),
            witness: Witness::start().ok(),
            expected: BTreeSet::new(),
            witnessed: BTreeMap::new(),
            was_asked_to_stop: false,
        };
        relay.ask_witness().await;
        relay
    }

    /// Passes on the signals of this process.
    pub async fn run(&mut self, mut signals: Signals, command: Pid) -> ! {
        loop {
            let mut batch = vec![signals.next().await];
            self.was_asked_to_stop |= asks_to_stop(batch[0].as_raw());
            let start = Instant::now();
            while let Ok(signal) = timeout_at(start + SAME_SIGNAL_TIME, signals.next()).await {
                if !batch.contains(&signal) {
                    self.was_asked_to_stop |= asks_to_stop(signal.as_raw());
                    batch.push(signal);
                }
            }
            self.ask_witness().await;
            for signal in batch {
                if !(self.has_reached_group(signal, start) && self.is_in_group(command)) {
                    _ = kill_process(command, signal);
                }
            }
        }
    }

    fn has_reached_group(&mut self, signal: Signal, arrival: Instant) -> bool {
        if self.witness.is_none() {
            return [Signal::INT, Signal::QUIT].contains(&signal) && io::stdin().is_terminal();
        }
        let is_recent = |at: &Instant| arrival < *at + SAME_SIGNAL_TIME;
        self.expected.remove(&signal.as_raw())
            || self.witnessed.get(&signal.as_raw()).is_some_and(is_recent)
    }

    fn is_in_group(&self, process: Pid) -> bool {
        group_of(process) == self.group
    }

    /// Ends the witness. Returns true if a signal has asked the command to stop.
    pub async fn finish(&mut self) -> bool {
        self.ask_witness().await;
        if let Some(witness) = self.witness.take() {
            _ = kill_process(witness.id, Signal::KILL);
            _ = rustix::process::waitpid(Some(witness.id), rustix::process::WaitOptions::empty());
        }
        self.was_asked_to_stop
    }

    /// Returns true if a process has got SIGTERM with its group.
    pub fn has_terminated(&self, process: Pid) -> bool {
        self.witnessed.contains_key(&libc::SIGTERM) && self.is_in_group(process)
    }

    /// Records all signals that the witness has got so far.
    async fn ask_witness(&mut self) {
        let Some(witness) = &mut self.witness else { return };
        _ = witness.lines.get_mut().write_all(b"\n").await;
        witness.questions += 1;
        while witness.questions > 0 {
            match timeout(WITNESS_PATIENCE, witness.lines.next_line()).await {
                Ok(Ok(Some(line))) => match line.parse() {
                    Ok(signal) => {
                        self.expected.insert(signal);
                        self.witnessed.insert(signal, Instant::now());
                        self.was_asked_to_stop |= asks_to_stop(signal);
                    }
                    Err(_empty) => witness.questions -= 1,
                },
                Ok(_ended) => {
                    self.witness = None;
                    return;
                }
                Err(_silent) => _ = kill_process(witness.id, Signal::CONT),
            }
        }
    }
}

fn asks_to_stop(signal: i32) -> bool {
    ![libc::SIGUSR1, libc::SIGUSR2].contains(&signal)
}

/// Shell that prints the number of each signal, and answers each line with an empty one.
struct Witness {
    id: Pid,
    lines: Lines<BufReader<UnixStream>>,
    /// Number of lines that the shell has not answered yet.
    questions: usize,
}

impl Witness {
    fn start() -> io::Result<Self> {
        let trap = |signal: Signal| format!("trap 'echo {0}; again=1' {0}; ", signal.as_raw());
        // In some shells, a signal makes `read` fail as the end of the input does.
        let script = signals::caught().map(trap).collect::<String>()
            + r#"while again=; read line && echo || [ "$again" ]; do :; done"#;
        let (socket, far_end) = std::os::unix::net::UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let far_end = OwnedFd::from(far_end);
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &script, "lock-witness"]).env_clear().stderr(Stdio::null());
        let id = Pid::from_child(&shell.stdin(far_end.try_clone()?).stdout(far_end).spawn()?);
        Ok(Self { id, lines: BufReader::new(UnixStream::from_std(socket)?).lines(), questions: 0 })
    }
}
