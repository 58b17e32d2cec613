//! Catches the signals that `plimsoll lock` passes on.

use std::io;
use std::os::fd::IntoRawFd as _;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use rustix::process::Signal;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

use crate::tools::cli::inherited::ignores_hangup;

/// Socket to which the handler writes one byte for each signal.
static HANDLER_SOCKET: AtomicI32 = AtomicI32::new(-1);
/// True if SIGINT has arrived, and the command has not dealt with it.
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Returns the signals that are caught. Under `nohup`, SIGHUP stays ignored, also for the command.
pub(super) fn caught() -> impl Iterator<Item = Signal> {
    let hangup = (!ignores_hangup()).then_some(Signal::HUP);
    [Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2].into_iter().chain(hangup)
}

/// Stream of the caught signals. A process creates at most one.
pub struct Signals(UnixStream);

impl Signals {
    /// Installs the handler, so that the signals no longer end the process.
    #[allow(unsafe_code, reason = "tokio's signals lose their order, and can't be restored")]
    pub fn catch() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        HANDLER_SOCKET.store(writer.into_std()?.into_raw_fd(), Ordering::Release);

        for signal in caught() {
            // SAFETY: zeros are a valid action with an empty mask. The handler only calls `write`,
            // which is allowed in a handler.
            let result = unsafe {
                let mut action: libc::sigaction = std::mem::zeroed();
                action.sa_sigaction = handle as *const () as usize;
                action.sa_flags = libc::SA_RESTART;
                libc::sigaction(signal.as_raw(), &raw const action, std::ptr::null_mut())
            };
            if result != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(Self(reader))
    }

    /// Waits for the next signal. Dropping the future loses none.
    pub async fn next(&mut self) -> Signal {
        let byte = self.0.read_u8().await.expect("the handler's socket stays open");
        Signal::from_named_raw(byte.into()).expect("the handler gets only named signals")
    }

    /// Waits for the next signal, and returns the exit code of a process that it has ended.
    pub async fn exit_code(&mut self) -> u8 {
        128 + self.next().await.as_raw() as u8
    }

    /// Forgets an earlier SIGINT, unless the exit code shows that it has ended the command.
    pub fn handle_end_of_command(&self, code: u8) {
        IS_INTERRUPTED.fetch_and(i32::from(code) == 128 + libc::SIGINT, Ordering::SeqCst);
    }

    /// Ends the process by SIGINT if it was interrupted.
    ///
    /// A shell stops its script only then. It takes any exit code for a Ctrl-C that was handled.
    #[allow(unsafe_code, reason = "there is no safe way to remove a handler")]
    pub fn end_if_interrupted(self) {
        if IS_INTERRUPTED.load(Ordering::SeqCst) {
            // SAFETY: the default action runs no code of this process.
            unsafe {
                libc::signal(libc::SIGINT, libc::SIG_DFL);
                libc::raise(libc::SIGINT);
            }
        }
    }
}

#[allow(unsafe_code, reason = "the socket is only a number")]
extern "C" fn handle(signal: libc::c_int) {
    IS_INTERRUPTED.fetch_or(signal == libc::SIGINT, Ordering::SeqCst);
    let byte = signal as u8;
    // SAFETY: the socket is never closed, and the byte is readable.
    unsafe { libc::write(HANDLER_SOCKET.load(Ordering::Acquire), (&raw const byte).cast(), 1) };
}
