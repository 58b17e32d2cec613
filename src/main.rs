//! The `plimsoll` binary; everything is in the library.

use std::alloc::{GlobalAlloc, Layout, System};
use std::process::ExitCode;
use std::sync::LazyLock;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Takes small blocks from mimalloc, and large ones from the system.
///
/// mimalloc would keep the memory of a snapshot long after the node has loaded or sent it.
struct Allocator;

const LARGE_BYTES: usize = 8 << 20;

fn uses_mimalloc(bytes: usize) -> bool {
    bytes < LARGE_BYTES && !*HAS_ULIMIT
}

fn allocator_for(bytes: usize) -> &'static dyn GlobalAlloc {
    if uses_mimalloc(bytes) { &mimalloc::MiMalloc } else { &System }
}

// The crate always asks for an alignment, which can take a slow path. Every block has that of a word.
#[allow(unsafe_code, reason = "the function has no preconditions")]
unsafe extern "C" {
    safe fn mi_malloc(bytes: usize) -> *mut u8;
}

/// mimalloc maps at least 128 MiB at a time, and `ulimit` counts them as used. The quota assumes less.
static HAS_ULIMIT: LazyLock<bool> = LazyLock::new(|| {
    cfg_if::cfg_if! {
        if #[cfg(target_os = "linux")] {
            use rustix::process::{Resource, getrlimit};
            [Resource::Data, Resource::As].into_iter().any(|it| getrlimit(it).current.is_some())
        } else {
            false
        }
    }
});

// SAFETY: The size of a block decides its allocator, and callers pass the size of the allocation.
#[allow(unsafe_code, reason = "the trait is unsafe")]
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= align_of::<usize>() && uses_mimalloc(layout.size()) {
            return mi_malloc(layout.size());
        }
        let block = unsafe { allocator_for(layout.size()).alloc(layout) };
        // Huge pages save most page faults. The advice needs an aligned start, and changes no data.
        #[cfg(target_os = "linux")]
        if layout.size() >= LARGE_BYTES && !block.is_null() {
            let skipped = block.align_offset(2 << 20);
            unsafe {
                libc::madvise(
                    block.add(skipped).cast(),
                    layout.size() - skipped,
                    libc::MADV_HUGEPAGE,
                )
            };
        }
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { allocator_for(layout.size()).alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { allocator_for(layout.size()).dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        unsafe {
            if (layout.size() < LARGE_BYTES) == (bytes < LARGE_BYTES) {
                return allocator_for(bytes).realloc(block, layout, bytes);
            }
            let moved = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, layout.size().min(bytes));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

/// The system calls the functions of this section before Rust's runtime starts.
#[cfg(unix)]
#[used]
#[allow(unsafe_code, reason = "the section holds functions of this type")]
#[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func"))]
#[cfg_attr(not(target_vendor = "apple"), unsafe(link_section = ".init_array"))]
static BEFORE_MAIN: extern "C" fn() = plimsoll::cli::capture_inherited;

/// Makes glibc return each large block to the system when it is freed.
///
/// By default, glibc keeps ever larger blocks for reuse, and keeps them for each thread. A member with
/// 200 MiB could then lack the memory for a snapshot, although it uses less than 60 MiB.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "no other thread runs yet")]
fn keep_no_large_blocks() {
    // Under `ulimit`, glibc also has the blocks of mimalloc, such as large values.
    let large_bytes = if *HAS_ULIMIT { 256 << 10 } else { LARGE_BYTES };
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, large_bytes as libc::c_int) };
}

fn main() -> ExitCode {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    keep_no_large_blocks();
    plimsoll::cli::main()
}
