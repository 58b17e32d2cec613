//! Runs a program of `plimsoll fuzz` on a memory store, and compares each answer with the
//! specification. Each byte of the input makes one choice of the program's generator.

use tokio::runtime::{Builder, Runtime};

thread_local! {
    static RUNTIME: Runtime = Builder::new_current_thread().enable_time().build().unwrap();
}

pub fn run(data: &[u8]) {
    if let Err(failure) = RUNTIME.with(|it| it.block_on(plimsoll::check_fuzzer_input(data))) {
        panic!("{failure}");
    }
}
