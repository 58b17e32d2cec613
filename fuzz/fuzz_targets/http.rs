//! Fuzz target for HTTP and gRPC requests; see `plimsoll_fuzz::targets::http`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use plimsoll_fuzz::memory::Bounded;
use plimsoll_fuzz::targets::http;

#[global_allocator]
static ALLOCATOR: Bounded = Bounded;

fuzz_target!(|data: &[u8]| http::run(data));
