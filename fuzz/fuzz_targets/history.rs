//! Fuzz target for history files; see `plimsoll_fuzz::targets::history`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use plimsoll_fuzz::memory::Bounded;
use plimsoll_fuzz::targets::history;

#[global_allocator]
static ALLOCATOR: Bounded = Bounded;

fuzz_target!(|data: &[u8]| history::run(data));
