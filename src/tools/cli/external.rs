//! `plimsoll sim` and `plimsoll models`: these commands run separately installed programs.
//!
//! The programs `plimsoll-sim` and `plimsoll-models` are searched in the folder of this program, then on the
//! `PATH`.

use std::env::ArgsOs;
use std::ffi::{OsStr, OsString};
use std::io;
use std::process::Command;

use super::Exit;
use crate::core::types::error::Error;

/// Runs the external command that the arguments of this process name, or returns None if they name none.
///
/// This happens before the arguments are parsed, because the parser would remove `--` and `--help` from them.
pub fn run_if_requested(mut arguments: ArgsOs) -> Option<Exit> {
    let mut name = arguments.nth(1)?;
    let help = (name == "help").then(|| OsString::from("--help"));
    if help.is_some() {
        name = arguments.next()?;
    }
    let command = COMMANDS.iter().find(|command| name == **command)?;
    Some(run(command, &arguments.chain(help).collect::<Vec<_>>()))
}

/// Runs an external command with these arguments.
///
/// On Unix, the command replaces this process. It therefore receives all signals, and its exit code is that
/// of the process.
pub fn run(command: &str, arguments: &[OsString]) -> Exit {
    let program = format!("plimsoll-{command}");
    let file = format!("{program}{}", std::env::consts::EXE_SUFFIX);
    let beside = std::env::current_exe().map(|own| own.with_file_name(file));
    let error = match beside {
        Ok(path) if path.is_file() => replace_process(path.as_os_str(), arguments),
        _ => replace_process(program.as_ref(), arguments),
    };
    let message = match error.kind() {
        io::ErrorKind::NotFound => format!(
            "{program} is not installed; put the folder of a release's archive on the PATH or, in a \
             clone of Plimsoll, run PLIMSOLL_BUGS=all cargo install --locked --path {command}"
        ),
        _ => format!("{program} can't be started: {error}"),
    };
    Error::invalid(message).into()
}

/// Replaces this process by a program. Returns only if the program can't be started.
fn replace_process(program: &OsStr, arguments: &[OsString]) -> io::Error {
    let mut command = Command::new(program);
    command.args(arguments);
    #[cfg(unix)]
    {
        std::os::unix::process::CommandExt::exec(&mut command)
    }
    #[cfg(not(unix))]
    match command.status() {
        Ok(status) => std::process::exit(status.code().unwrap_or(1)),
        Err(error) => error,
    }
}

const COMMANDS: [&str; 2] = ["sim", "models"];
