//! Fuzz target for conditional writes; see `plimsoll_fuzz::targets::conditional_write`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use plimsoll_fuzz::targets::conditional_write;

fuzz_target!(|data: &[u8]| conditional_write::run(data));
