//! Catches the signals that `plimsoll lock` passes on, and finds out where they come from.
//!
//! The terminal sends Ctrl-C to the command too. A second copy would make many programs skip their
//! cleanup. Tokio's signals do not name their sender, so this module has a handler of its own.

use std::io;
use std::os::fd::IntoRawFd as _;
use std::sync::atomic::{AtomicI32, Ordering};

use rustix::process::Signal;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

use crate::cli::inherited::ignores_hangup;

/// Socket to which the handler writes one byte for each signal.
static HANDLER_SOCKET: AtomicI32 = AtomicI32::new(-1);
/// Bit of that byte that marks a signal from the terminal. The others are the signal's number.
const FROM_TERMINAL: u8 = 0x80;

/// Stream of the caught signals. A process creates at most one.
pub struct Signals(UnixStream);

/// Signal that the process has received.
pub struct Caught {
    pub signal: Signal,
    /// True if a key has caused the signal, which then goes to the whole process group.
    pub is_from_terminal: bool,
}

impl Signals {
    /// Installs the handler, so that the signals no longer end the process.
    #[allow(unsafe_code, reason = "there is no safe way to learn the sender of a signal")]
    pub fn catch() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        HANDLER_SOCKET.store(writer.into_std()?.into_raw_fd(), Ordering::Release);

        // Under `nohup`, SIGHUP stays ignored, also for the command.
        let hangup = (!ignores_hangup()).then_some(Signal::HUP);
        let others = [Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];
        for signal in others.into_iter().chain(hangup) {
            // SAFETY: zeros are a valid action with an empty mask. The handler has the type that
            // `SA_SIGINFO` requires, and only calls `write`, which is allowed in a handler.
            let result = unsafe {
                let mut action: libc::sigaction = std::mem::zeroed();
                action.sa_sigaction = handle as *const () as usize;
                action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
                libc::sigaction(signal.as_raw(), &raw const action, std::ptr::null_mut())
            };
            if result != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(Self(reader))
    }

    /// Waits for the next signal. Dropping the future loses none.
    pub async fn next(&mut self) -> Caught {
        let byte = self.0.read_u8().await.expect("the handler's socket stays open");
        let signal = Signal::from_named_raw((byte & !FROM_TERMINAL).into());
        let signal = signal.expect("the handler gets only named signals");
        Caught { signal, is_from_terminal: byte & FROM_TERMINAL != 0 }
    }

    /// Waits for the next signal, and returns the exit code of a process that it has ended.
    pub async fn exit_code(&mut self) -> u8 {
        128 + self.next().await.signal.as_raw() as u8
    }
}

#[allow(unsafe_code, reason = "the system passes a pointer")]
extern "C" fn handle(signal: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: with `SA_SIGINFO`, the system passes a valid description of the signal.
    let info = unsafe { &*info };
    // On Linux, a sender outside of a container has the process id 0 too.
    #[cfg(target_os = "linux")]
    let is_from_kernel = info.si_code == libc::SI_KERNEL;
    #[cfg(not(target_os = "linux"))]
    // SAFETY: the caught signals have a sender.
    let is_from_kernel = unsafe { info.si_pid() } == 0;

    let is_from_terminal = is_from_kernel && matches!(signal, libc::SIGINT | libc::SIGQUIT);
    let byte = signal as u8 | if is_from_terminal { FROM_TERMINAL } else { 0 };
    // SAFETY: the socket is never closed, and the byte is readable.
    unsafe { libc::write(HANDLER_SOCKET.load(Ordering::Acquire), (&raw const byte).cast(), 1) };
}
