//! Makes signals work when the program is process 1 of a container.
//!
//! The system delivers no signal to process 1 unless it has a handler, and most commands rely on the
//! default action. So process 1 runs the command in a child, and passes its signals on.

use std::mem::zeroed;
use std::ptr::null_mut;

use libc::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};

/// Returns None in the process that must run the command. In process 1, returns that command's exit code.
///
/// The process must have no other thread.
#[allow(unsafe_code, reason = "the standard library can neither fork nor wait for a signal")]
pub fn supervise() -> Option<u8> {
    if std::process::id() != 1 {
        return None;
    }
    // SAFETY: Zeros are valid for these C types, all pointers refer to locals, and one thread may fork.
    unsafe {
        let (mut awaited, mut before, mut info, mut status) = (zeroed(), zeroed(), zeroed(), 0);
        libc::sigemptyset(&raw mut awaited);
        for signal in [SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2] {
            libc::sigaddset(&raw mut awaited, signal);
        }
        libc::signal(SIGCHLD, libc::SIG_DFL);
        libc::sigprocmask(libc::SIG_BLOCK, &raw const awaited, &raw mut before);
        let child = libc::fork();
        if child <= 0 {
            libc::sigprocmask(libc::SIG_SETMASK, &raw const before, null_mut());
            return None;
        }
        loop {
            match libc::sigwaitinfo(&raw const awaited, &raw mut info) {
                -1 | SIGCHLD => {}
                // A terminal sends these to the child too, and a second one would abort its cleanup.
                SIGINT | SIGQUIT if info.si_code == libc::SI_KERNEL => {}
                signal => _ = libc::kill(child, signal),
            }
            while let ended @ 1.. = libc::waitpid(-1, &raw mut status, libc::WNOHANG) {
                if ended == child && libc::WIFSIGNALED(status) {
                    return Some(128 + libc::WTERMSIG(status) as u8);
                } else if ended == child {
                    return Some(libc::WEXITSTATUS(status) as u8);
                }
            }
        }
    }
}
