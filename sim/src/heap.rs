//! Counts the memory of each thread, and so of each run: for the check for leaks, and for a limit.
#![expect(unsafe_code, reason = "an allocator has no safe interface")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

// The system's allocator would take a fifth of the time. Under madsim, mimalloc reads the simulated
// clock, which only decides when it returns memory to the system. It draws its random numbers when
// a thread first allocates, before any run, so it takes none from the seed.
use mimalloc::MiMalloc as Inner;

/// Memory of one run. The largest runs need about a tenth of it.
pub(crate) const RUN_BYTES_MAX: isize = 2_000_000_000;

thread_local! {
    static BYTES: Cell<isize> = const { Cell::new(0) };
    /// Part of `BYTES` that records the events of a run.
    #[cfg(madsim)]
    static RECORDED_BYTES: Cell<isize> = const { Cell::new(0) };
    /// Flag that this thread sets at the limit, before it stops for good. Without one, it has no limit.
    pub(crate) static ALARM: Cell<Option<&'static AtomicBool>> = const { Cell::new(None) };
}

/// An allocator with a counter. Without it as the global allocator, no leak is noticed.
#[derive(Debug)]
pub struct CountingAllocator;

// SAFETY: each block comes from mimalloc with its size and alignment, and the counter neither allocates nor has a destructor.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        // mimalloc aligns every block to a word. `Inner` still takes its path for aligned blocks, which
        // costs about 2 % of a run.
        if layout.align() <= align_of::<usize>() {
            return unsafe { libmimalloc_sys::mi_malloc(layout.size()).cast() };
        }
        unsafe { Inner.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        unsafe { Inner.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(layout.size(), new_size);
        unsafe { Inner.realloc(pointer, layout, new_size) }
    }
}

fn count(old_size: usize, new_size: usize) {
    let bytes = BYTES.get().wrapping_sub_unsigned(old_size).wrapping_add_unsigned(new_size);
    BYTES.set(bytes);
    // An allocator must not panic, so another thread reports the run.
    while bytes > RUN_BYTES_MAX
        && let Some(alarm) = ALARM.get()
    {
        alarm.store(true, Ordering::Relaxed);
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Returns the bytes that this thread has allocated and not freed.
#[cfg(madsim)]
pub(crate) fn bytes_in_use() -> isize {
    // madsim frees its records of finished tasks only when it counts them.
    madsim::runtime::Handle::current().metrics().num_tasks();
    BYTES.get() - RECORDED_BYTES.get()
}

/// Hides from the check for leaks what is allocated until the result is dropped.
///
/// The run that explains a failure records its events, and must not fail for that instead.
#[cfg(madsim)]
pub(crate) fn for_recording() -> impl Sized {
    struct Since(isize);
    impl Drop for Since {
        fn drop(&mut self) {
            RECORDED_BYTES.set(RECORDED_BYTES.get() + BYTES.get() - self.0);
        }
    }
    Since(BYTES.get())
}
