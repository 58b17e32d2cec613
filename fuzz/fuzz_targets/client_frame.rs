//! Fuzz target for frames between clients and nodes; see `plimsoll_fuzz::targets::client_frame`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use plimsoll_fuzz::memory::Bounded;
use plimsoll_fuzz::targets::client_frame;

#[global_allocator]
static ALLOCATOR: Bounded = Bounded;

fuzz_target!(|data: &[u8]| client_frame::run(data));
