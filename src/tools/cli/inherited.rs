//! State that this process inherits from its parent: closed standard streams, and the handling of SIGHUP.
//!
//! The binary reads this state before Rust's runtime starts. The runtime opens `/dev/null` for closed
//! standard streams, so output would be lost without an error.

use std::io::{self, StdinLock};
use std::sync::atomic::{AtomicBool, Ordering};

static IS_INPUT_CLOSED: AtomicBool = AtomicBool::new(false);
static IS_OUTPUT_CLOSED: AtomicBool = AtomicBool::new(false);
#[cfg(unix)]
static IS_HANGUP_IGNORED: AtomicBool = AtomicBool::new(false);

/// Records which standard streams are closed, and whether SIGHUP is ignored.
///
/// The binary calls this before `main`, because Rust's runtime reopens closed streams.
#[cfg(unix)]
#[doc(hidden)]
#[allow(
    unsafe_code,
    reason = "there is no safe way to ask for descriptors and signals at this time"
)]
pub extern "C" fn capture() {
    let streams = [
        (libc::STDIN_FILENO, libc::O_WRONLY, Some(&IS_INPUT_CLOSED)),
        (libc::STDOUT_FILENO, libc::O_RDONLY, Some(&IS_OUTPUT_CLOSED)),
        (libc::STDERR_FILENO, libc::O_RDONLY, None),
    ];
    for (descriptor, mode, is_closed) in streams {
        // SAFETY: the call only reads a flag, and is valid for any descriptor.
        if unsafe { libc::fcntl(descriptor, libc::F_GETFD) } != -1 {
            continue;
        }
        // The descriptor gets a file that is open in the wrong mode. Each use of it fails, as for a closed
        // descriptor, also in Lua and in programs that a script starts. A file that is opened later can't get
        // its number.
        // SAFETY: the path is a C string. `open` returns the lowest free number, which is this descriptor.
        unsafe { libc::open(c"/dev/null".as_ptr(), mode) };
        if let Some(is_closed) = is_closed {
            is_closed.store(true, Ordering::Relaxed);
        }
    }
    // SAFETY: the process has only one thread, and the signal gets its previous handler back.
    unsafe {
        let handler = libc::signal(libc::SIGHUP, libc::SIG_IGN);
        if handler == libc::SIG_IGN {
            IS_HANGUP_IGNORED.store(true, Ordering::Relaxed);
        } else {
            libc::signal(libc::SIGHUP, handler);
        }
    }
}

/// Returns true if the parent process has made this process ignore the end of the terminal, as `nohup` does.
#[cfg(unix)]
pub fn ignores_hangup() -> bool {
    IS_HANGUP_IGNORED.load(Ordering::Relaxed)
}

/// Returns standard input.
///
/// # Errors
/// Standard input is closed.
pub fn stdin() -> io::Result<StdinLock<'static>> {
    open(&IS_INPUT_CLOSED).map(|()| io::stdin().lock())
}

/// Checks that standard output is open.
///
/// # Errors
/// Standard output is closed.
pub fn check_stdout() -> io::Result<()> {
    open(&IS_OUTPUT_CLOSED)
}

fn open(is_closed: &AtomicBool) -> io::Result<()> {
    match is_closed.load(Ordering::Relaxed) {
        true => Err(io::Error::other("it is closed")),
        false => Ok(()),
    }
}
