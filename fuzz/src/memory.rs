//! Aborts a target that trusts a length in its input.
//!
//! Without a sanitizer, libFuzzer limits only the memory that a target has touched.

use std::alloc::{GlobalAlloc, Layout, System};

const ALLOCATION_BYTES_MAX: usize = 16 << 20;

/// Allocator that fails for a block that no short input justifies.
pub struct Bounded;

// SAFETY: every block comes from `System`, and null reports a failure.
unsafe impl GlobalAlloc for Bounded {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > ALLOCATION_BYTES_MAX {
            return std::ptr::null_mut();
        }
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { System.dealloc(block, layout) }
    }
}
