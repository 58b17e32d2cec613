//! Counts the memory of each thread, and so of each run, for the check for leaks.
#![expect(unsafe_code, reason = "an allocator has no safe interface")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static BYTES: Cell<isize> = const { Cell::new(0) };
}

/// The system's allocator with a counter. Without it as the global allocator, no leak is noticed.
#[derive(Debug)]
pub struct CountingAllocator;

// SAFETY: each call goes to `System` unchanged, and the counter neither allocates nor has a destructor.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(layout.size(), new_size);
        unsafe { System.realloc(pointer, layout, new_size) }
    }
}

fn count(old_size: usize, new_size: usize) {
    BYTES.set(BYTES.get().wrapping_sub_unsigned(old_size).wrapping_add_unsigned(new_size));
}

/// Returns the bytes that this thread has allocated and not freed.
pub(super) fn bytes_in_use() -> isize {
    // madsim frees its records of finished tasks only when it counts them.
    madsim::runtime::Handle::current().metrics().num_tasks();
    BYTES.get()
}
