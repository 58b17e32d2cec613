//! Connects the C library, which Lua needs, to the module. `c/runtime.c` has the parts that need C.
//!
//! The library is wasi-libc, which expects an operating system. The functions here replace those
//! that would call one.

use std::alloc::{GlobalAlloc, Layout};

use plimsoll::clock::Clock;
use plimsoll_web::clock::HostClock;

use crate::js;

/// Alignment of all memory that `malloc` returns, in bytes.
const MALLOC_ALIGNMENT: usize = 16;

// The archive with `c/runtime.c` comes first, so that its functions replace those of the library.
#[link(name = "setjmp", kind = "static", modifiers = "+whole-archive")]
#[link(name = "c")]
unsafe extern "C" {
    safe fn __wasm_call_ctors();
    fn aligned_alloc(alignment: usize, size: usize) -> *mut u8;
    fn realloc(address: *mut u8, size: usize) -> *mut u8;
    fn free(address: *mut u8);
}

/// Runs the constructors of the C library. If the module did not call them, the linker would make
/// every operation run them.
pub fn initialize() {
    __wasm_call_ctors();
}

/// Allocator of the C library. Rust uses it too, because it assumes that it owns the whole heap.
struct Malloc;

#[global_allocator]
static ALLOCATOR: Malloc = Malloc;

// SAFETY: each method passes its contract on to the C function of the same purpose.
unsafe impl GlobalAlloc for Malloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { aligned_alloc(layout.align(), layout.pad_to_align().size()) }
    }

    unsafe fn dealloc(&self, address: *mut u8, _: Layout) {
        unsafe { free(address) }
    }

    unsafe fn realloc(&self, address: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // `realloc` would lose a larger alignment. No type of this module has one.
        if layout.align() > MALLOC_ALIGNMENT {
            return std::ptr::null_mut();
        }
        unsafe { realloc(address, size) }
    }
}

/// C's `time`, for `os.time` and `os.date`: returns the Unix time of the engine in seconds.
#[unsafe(no_mangle)]
extern "C" fn time(copy: Option<&mut i64>) -> i64 {
    let seconds = (HostClock.now().0 / 1000) as i64;
    if let Some(copy) = copy {
        *copy = seconds;
    }
    seconds
}

/// C's `arc4random`, with which `table.sort` escapes from a series of bad pivots.
#[unsafe(no_mangle)]
extern "C" fn arc4random() -> u32 {
    (js::monotonic_ms() * 1e6) as u64 as u32
}

/// Bytes that `writev` has to write.
#[repr(C)]
struct Buffer {
    address: *const u8,
    length: usize,
}

/// C's `writev`, for `print` and `io.write`: passes all buffers to JavaScript, and returns their size.
#[unsafe(no_mangle)]
unsafe extern "C" fn writev(_file: i32, buffers: *const Buffer, count: usize) -> usize {
    // SAFETY: the C library passes `count` valid buffers.
    let buffers = unsafe { std::slice::from_raw_parts(buffers, count) };
    for buffer in buffers {
        unsafe { js::write_output(buffer.address, buffer.length) };
    }
    buffers.iter().map(|buffer| buffer.length).sum()
}

/// Makes Cargo link the module again when the C file changes.
const _: &str = include_str!("../../../c/runtime.c");
