//! Keeps signals away from the threads of an engine, in a program that has not ignored SIGPIPE.

/// Blocks all signals in this thread, except those of its own faults.
///
/// If the thread then opens an engine, all threads of the engine inherit its mask. A write to a broken
/// socket does not end the program, and the program's handlers run only on its own threads.
#[cfg(unix)]
#[expect(unsafe_code)]
pub fn block_signals() {
    let mut signals = std::mem::MaybeUninit::uninit();
    // SAFETY: `sigfillset` initializes the set before the other functions read it.
    unsafe {
        libc::sigfillset(signals.as_mut_ptr());
        for fault in [libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGSEGV, libc::SIGSYS] {
            libc::sigdelset(signals.as_mut_ptr(), fault);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut());
    }
}

/// Does nothing, because this system has no signals.
#[cfg(not(unix))]
pub const fn block_signals() {}
