//! Runs the command of `plimsoll lock` on systems without the signals of Unix.

use std::ffi::OsString;
use std::io;

use tokio::process::Command;

use super::{TOKEN_VARIABLE, report_failed_start};
use crate::stores::store::Lock;
use crate::tools::cli::signals::StopSignal;

/// Ctrl-C, which the console also sends to the command.
pub struct Signals;

impl Signals {
    pub fn catch() -> io::Result<Self> {
        Ok(Self)
    }

    /// Waits for Ctrl-C, and returns the exit code for it.
    pub async fn exit_code(&mut self) -> u8 {
        StopSignal::received().await.exit_code()
    }
}

/// Runs a command until it ends, and kills it if the lock is lost. Returns its exit code.
pub async fn run(
    command: &[OsString],
    lock: &Lock,
    _: Option<&crate::adapters::process_end::Witness>,
    _: &mut Signals,
) -> io::Result<Option<u8>> {
    let (program, arguments) = command.split_first().expect("the parser requires a command");
    let token = lock.token().to_string();
    let mut child = match Command::new(program).args(arguments).env(TOKEN_VARIABLE, token).spawn() {
        Ok(child) => child,
        Err(error) => return Ok(Some(report_failed_start(program, &error))),
    };
    let id = child.id().unwrap_or_default().to_string();
    let status = tokio::select! {
        status = child.wait() => status?,
        _ = lock.lost() => {
            // This program of Windows also ends the processes that the command has started.
            _ = Command::new("taskkill").args(["/F", "/T", "/PID", &id]).output().await;
            _ = child.start_kill();
            child.wait().await?
        }
    };
    Ok(Some(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)))
}
