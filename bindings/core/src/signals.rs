//! Keeps signals away from the threads of an engine, in a program that has not ignored SIGPIPE, or
//! whose handlers must run on its own threads.

/// Blocks all signals in this thread, except those of its own faults.
///
/// If the thread then opens an engine, all threads of the engine inherit its mask. A write to a broken
/// socket does not end the program, and the program's handlers run only on its own threads.
pub fn block_signals() {
    #[cfg(unix)]
    unix::block();
}

/// Runs `work` as after [`block_signals`], so the threads that it starts inherit that mask.
///
/// Signals that arrive meanwhile are only delayed, because this thread gets its earlier mask back.
pub fn without_signals<T>(work: impl FnOnce() -> T) -> T {
    #[cfg(unix)]
    let _earlier = unix::Restore(unix::block());
    work()
}

#[cfg(unix)]
#[expect(unsafe_code)]
mod unix {
    use std::mem::MaybeUninit;
    use std::ptr::null_mut;

    /// Returns the earlier mask.
    pub fn block() -> libc::sigset_t {
        let mut signals = MaybeUninit::zeroed();
        let mut earlier = MaybeUninit::zeroed();
        // SAFETY: a set consists of integers, so zeros are valid where a function writes only a part of it.
        unsafe {
            libc::sigfillset(signals.as_mut_ptr());
            for fault in [libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGSEGV, libc::SIGSYS] {
                libc::sigdelset(signals.as_mut_ptr(), fault);
            }
            libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), earlier.as_mut_ptr());
            earlier.assume_init()
        }
    }

    /// Sets the mask of this thread when it is dropped, which includes a panic.
    pub struct Restore(pub libc::sigset_t);

    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: the function only reads the set.
            unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const self.0, null_mut()) };
        }
    }
}
