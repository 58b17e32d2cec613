//! Runs a shell command in a process group of its own.
//!
//! A signal for the group also reaches the children of the shell, and Ctrl-C reaches none of them.

use std::ffi::OsStr;
use std::fs;
use std::process::Command;

#[derive(Clone, Copy)]
pub enum Signal {
    Kill,
    Terminate,
    Stop,
    Continue,
}

pub fn command_in_new_group(program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    command
}

pub fn shell_command(command: &str) -> Command {
    let (shell, option) = if cfg!(unix) { ("sh", "-c") } else { ("cmd", "/C") };
    command_in_new_group(shell, &[option, command])
}

/// Sends a signal to a shell and its children. Returns false if all of them have ended.
#[cfg(unix)]
pub fn signal_group(shell_id: u32, signal: Signal) -> bool {
    use rustix::process::{self, Pid, kill_process_group};
    let signal = match signal {
        Signal::Kill => process::Signal::KILL,
        Signal::Terminate => process::Signal::TERM,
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

/// Makes this process the parent of its orphaned descendants, or stops doing so. Only Linux can.
///
/// The first process of a container may be slow to remove an orphan that has ended. Its id exists
/// meanwhile, and so PostgreSQL refuses to start again.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub fn adopt_orphans(adopts: bool) {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(adopts.then(rustix::process::getpid));
}

/// Removes the children in a group that have ended.
#[cfg_attr(not(unix), allow(unused_variables))]
pub fn reap_group(group: u32) {
    #[cfg(unix)]
    if let Some(group) = rustix::process::Pid::from_raw(group.cast_signed()) {
        while let Ok(Some(_)) =
            rustix::process::waitpgid(group, rustix::process::WaitOptions::NOHANG)
        {}
    }
}

/// Stops the group of a process, and the groups that its descendants have created. Returns their ids.
///
/// For example, each backend of PostgreSQL has a group of its own.
pub fn stop_all_groups(process_id: u32) -> Vec<u32> {
    // Stop the parent first, so that it starts no further child.
    let leads_a_group = signal_group(process_id, Signal::Stop);
    let own_group = leads_a_group.then_some(process_id);
    own_group
        .into_iter()
        .chain(children(process_id).into_iter().flat_map(stop_all_groups))
        .collect()
}

/// Returns the ids of the children of a process. Only Linux lists them.
fn children(process_id: u32) -> Vec<u32> {
    let mut ids = Vec::new();
    for thread in fs::read_dir(format!("/proc/{process_id}/task")).into_iter().flatten().flatten() {
        let list = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        ids.extend(list.split_whitespace().filter_map(|id| id.parse::<u32>().ok()));
    }
    ids
}
