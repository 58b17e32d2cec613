//! Runs a shell command in a process group of its own.
//!
//! A signal for the group also reaches the children of the shell, and Ctrl-C reaches none of them.

use std::process::Command;

#[derive(Clone, Copy)]
pub enum Signal {
    Kill,
    Stop,
    Continue,
}

#[cfg(unix)]
pub fn shell_command(command: &str) -> Command {
    use std::os::unix::process::CommandExt as _;
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).process_group(0);
    shell
}

#[cfg(not(unix))]
pub fn shell_command(command: &str) -> Command {
    let mut shell = Command::new("cmd");
    shell.args(["/C", command]);
    shell
}

/// Sends a signal to a shell and its children. Returns false if all of them have ended.
#[cfg(unix)]
pub fn signal_group(shell_id: u32, signal: Signal) -> bool {
    use rustix::process::{self, Pid, kill_process_group};
    let signal = match signal {
        Signal::Kill => process::Signal::KILL,
        Signal::Stop => process::Signal::STOP,
        Signal::Continue => process::Signal::CONT,
    };
    let group = Pid::from_raw(shell_id.cast_signed());
    group.is_some_and(|group| kill_process_group(group, signal).is_ok())
}

#[cfg(not(unix))]
pub fn signal_group(_shell_id: u32, _signal: Signal) -> bool {
    false
}
