//! Starts `plimsoll` and other programs.
//!
//! A process runs in the folder of its test, which is also its home. It inherits no variable that
//! could lead it to the user's own configuration, cluster, modules or accounts.

use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

#[cfg(unix)]
pub use rustix::process::Signal;

pub const PLIMSOLL: &str = env!("CARGO_BIN_EXE_plimsoll");

const HIDDEN_PREFIXES: [&str; 8] = [
    "PLIMSOLL_CONFIG",
    "PLIMSOLL_CLUSTER",
    "PLIMSOLL_SECRET_FILE",
    "PLIMSOLL_LOG",
    "LUA_",
    "AWS_",
    "CLICOLOR",
    "NO_COLOR",
];

/// Output and exit code of a process. The code is -1 after a signal.
#[derive(Debug, PartialEq)]
pub struct Ran {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

pub fn plimsoll(folder: impl AsRef<Path>, arguments: &[&str]) -> Command {
    command(PLIMSOLL, folder, arguments)
}

pub fn command(
    program: impl AsRef<OsStr>,
    folder: impl AsRef<Path>,
    arguments: &[&str],
) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(&folder).stdin(Stdio::null());
    command.env_clear().envs(environment(folder.as_ref()));
    command
}

/// Returns a command for a pseudo-terminal.
#[cfg(unix)]
pub fn terminal_command(
    program: &str,
    folder: impl AsRef<Path>,
    arguments: &[&str],
) -> pty_process::blocking::Command {
    let command = pty_process::blocking::Command::new(program).args(arguments);
    command.current_dir(&folder).env_clear().envs(environment(folder.as_ref()))
}

fn environment(home: &Path) -> impl Iterator<Item = (OsString, OsString)> {
    let inherited = std::env::vars_os().filter(|(name, _)| {
        !HIDDEN_PREFIXES.iter().any(|it| name.to_string_lossy().starts_with(it))
    });
    inherited.chain([("HOME".into(), home.into())])
}

/// Runs `plimsoll` without input until it ends.
pub fn run(folder: impl AsRef<Path>, arguments: &[&str]) -> Ran {
    finish(&mut plimsoll(folder, arguments), b"")
}

/// Runs a command with this standard input until it ends.
pub fn finish(command: &mut Command, stdin: &[u8]) -> Ran {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A program that reads no input may have ended.
    let _ = child.stdin.take().unwrap().write_all(stdin);
    ended(child)
}

pub fn ended(child: Child) -> Ran {
    let output = child.wait_with_output().unwrap();
    Ran {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

#[cfg(unix)]
pub fn signal(child: &Child, signal: Signal) {
    rustix::process::kill_process(rustix::process::Pid::from_child(child), signal).unwrap();
}

/// Fails the test unless all these programs are in the `PATH`.
#[track_caller]
pub fn require(programs: &[&str]) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    for program in programs {
        let is_found = std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
        assert!(is_found, "this test needs {program}; install it, and add it to the PATH");
    }
}

/// Raises this process's limit on open files, which all its tests share, and fails below `needed`.
#[track_caller]
pub fn require_open_files(needed: u64) {
    #[cfg(unix)]
    {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let allowed = maximum.unwrap_or(u64::MAX).min(needed.max(8_192));
        assert!(allowed >= needed, "this test needs {needed} open files; raise `ulimit -Hn`");
        setrlimit(Resource::Nofile, Rlimit { current: current.map(|it| it.max(allowed)), maximum })
            .unwrap();
    }
}
