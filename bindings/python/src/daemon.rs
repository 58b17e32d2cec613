//! Keeps a daemon thread from aborting the process at exit.
//!
//! Python up to 3.13 calls `pthread_exit` in a thread that wants the GIL during the interpreter's
//! finalization. glibc then unwinds the stack, which aborts the process at a frame of Rust. Such frames
//! are below any Python code that this module causes: a constructor, an import, or a finalizer that an
//! allocation triggers. So the thread sleeps until the process ends instead, as it does from Python
//! 3.14 on. Other C libraries end a thread without unwinding.

/// Protects this thread for the rest of its life. Call it before anything that can run Python code.
pub fn protect_thread() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    let _ = glibc::HANDLER.try_with(|_| ());
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code)]
mod glibc {
    use std::ffi::{c_int, c_void};
    use std::ptr::null_mut;
    use std::time::Duration;

    /// Room for a `struct _pthread_cleanup_buffer` of `pthread.h`.
    type Buffer = [usize; 4];

    // The functions behind the macros of POSIX, as the Linux Standard Base specifies them.
    unsafe extern "C" {
        fn _pthread_cleanup_push(
            buffer: *mut Buffer,
            routine: extern "C" fn(*mut c_void),
            argument: *mut c_void,
        );
        fn _pthread_cleanup_pop(buffer: *mut Buffer, execute: c_int);
    }

    thread_local! {
        pub static HANDLER: Handler = Handler::push();
    }

    /// Cleanup handler of a thread. Its buffer belongs to no frame, so glibc runs it before it unwinds the first.
    pub struct Handler(*mut Buffer);

    impl Handler {
        fn push() -> Self {
            let buffer = Box::into_raw(Box::default());
            // SAFETY: the buffer lives until the handler is removed.
            unsafe { _pthread_cleanup_push(buffer, sleep_during_finalization, null_mut()) };
            Self(buffer)
        }
    }

    impl Drop for Handler {
        fn drop(&mut self) {
            // SAFETY: this thread has pushed the buffer, which came from a box.
            unsafe {
                _pthread_cleanup_pop(self.0, 0);
                drop(Box::from_raw(self.0));
            }
        }
    }

    extern "C" fn sleep_during_finalization(_: *mut c_void) {
        // SAFETY: this function needs neither the GIL nor an interpreter.
        if unsafe { pyo3::ffi::Py_IsInitialized() } == 0 {
            loop {
                std::thread::sleep(Duration::from_secs(3600));
            }
        }
    }
}
