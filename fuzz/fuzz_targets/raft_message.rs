//! Fuzz target for frames between nodes; see `plimsoll_fuzz::targets::raft_message`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use plimsoll_fuzz::memory::Bounded;
use plimsoll_fuzz::targets::raft_message;

#[global_allocator]
static ALLOCATOR: Bounded = Bounded;

fuzz_target!(|data: &[u8]| raft_message::run(data));
