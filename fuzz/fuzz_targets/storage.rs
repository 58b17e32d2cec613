//! Fuzz target for the log and backups; see `plimsoll_fuzz::targets::storage`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use plimsoll_fuzz::memory::Bounded;
use plimsoll_fuzz::targets::storage;

#[global_allocator]
static ALLOCATOR: Bounded = Bounded;

fuzz_target!(|data: &[u8]| storage::run(data));
