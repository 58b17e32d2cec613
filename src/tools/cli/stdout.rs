//! Standard output. Every command writes through this module.
//!
//! The module stores the first error of a write, and skips all later writes. `Exit::report` reads this error
//! when the command ends, so a command does not have to return errors of its output. A command that runs for
//! a long time checks [`has_failed`] between its steps, and waits for [`pipe_closed`] while it has nothing to
//! write.

use std::io::{self, IsTerminal as _, Write};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::inherited::check_stdout;

/// First error of a write to standard output, or None.
static FAILURE: Mutex<Option<io::Error>> = Mutex::new(None);

/// Writes bytes unchanged.
pub fn write(bytes: &[u8]) {
    if !has_failed() {
        record(try_write(bytes));
    }
}

/// Writes text with styles. The styles are removed if the output is not a terminal.
pub fn write_styled(text: &str) {
    if !has_failed() {
        let write = |()| anstream::stdout().lock().write_all(text.as_bytes());
        record(check_stdout().and_then(write));
    }
}

/// Writes bytes to standard output, and leaves errors to the caller.
///
/// Unlike `std::io::Stdout`, this fails if standard output is closed.
pub fn try_write(bytes: &[u8]) -> io::Result<()> {
    if bytes.is_empty() {
        return Ok(());
    }
    check_stdout()?;
    write_all(&mut io::stdout().lock(), bytes)
}

/// Stores the error of a write, unless there is an earlier one.
fn record(written: io::Result<()>) {
    if let Err(error) = written {
        failure().get_or_insert(error);
    }
}

/// Stores the error of a write by a script, unless there is an earlier one.
///
/// If the reader of a pipe has ended, as `head` does, this function ends the program. Otherwise a script that
/// prints in an endless loop would run forever.
pub fn script_write_failed(error: io::Error) {
    if error.kind() == io::ErrorKind::BrokenPipe {
        std::process::exit(0);
    }
    record(Err(error));
}

/// Returns true if a write has failed.
pub fn has_failed() -> bool {
    failure().is_some()
}

/// Flushes standard output. Fails with the first error of any earlier write.
pub fn finish() -> io::Result<()> {
    if !has_failed() {
        record(retry(|| io::stdout().flush()));
    }
    failure().take().map_or(Ok(()), Err)
}

/// Returns true if standard output is a terminal.
pub fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Waits until the program that reads the output through a pipe has ended.
pub async fn pipe_closed() {
    #[cfg(unix)]
    {
        use std::os::fd::AsFd as _;
        use tokio::io::Interest;
        use tokio::net::unix::pipe::Sender;

        // The sender only waits for events and writes nothing. Therefore the pipe may be in blocking mode.
        let copy = io::stdout().as_fd().try_clone_to_owned();
        if let Ok(pipe) = copy.and_then(Sender::from_owned_fd_unchecked) {
            while let Ok(ready) = pipe.ready(Interest::WRITABLE).await {
                if ready.is_write_closed() {
                    return;
                }
                // A pipe with free space is ready at once, so the loop needs a pause.
                tokio::time::sleep(PIPE_CHECK_INTERVAL).await;
            }
        }
    }
    // Standard output is not a pipe, so wait forever.
    std::future::pending().await
}

fn failure() -> std::sync::MutexGuard<'static, Option<io::Error>> {
    FAILURE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Writes all bytes. This also works for a pipe in non-blocking mode.
pub fn write_all(to: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    let mut written = 0;
    while written < bytes.len() {
        match retry(|| to.write(&bytes[written..]))? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            count => written += count,
        }
    }
    Ok(())
}

/// Repeats a write until it does not block.
///
/// The parent process may have set the pipe to non-blocking mode.
fn retry<T>(mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match write() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(BLOCKED_PAUSE);
            }
            done => return done,
        }
    }
}

/// Time between two checks whether the reader of a pipe has ended.
const PIPE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time to wait before a write that would block is repeated.
const BLOCKED_PAUSE: Duration = Duration::from_millis(5);
