//! Lets a test program whose tests mostly wait run four of them at a time on a small machine.
//!
//! The harness runs one test for each core, so two tests that wait for timers leave two cores idle.
//! A fixed `RUST_TEST_THREADS` in `.cargo/config.toml` would slow down a machine with many cores.
//! So the program sets that variable itself, before the harness reads it. A value of the user, and
//! `--test-threads`, take precedence.
#![cfg(target_os = "linux")]
#![allow(unsafe_code)]

/// Number of tests at a time for which their timeouts are chosen, on two cores.
const THREADS: usize = 4;

// SAFETY: the loader calls each function of this section before `main`, with the C convention.
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_MAIN: extern "C" fn() = raise_test_threads;

extern "C" fn raise_test_threads() {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if cores >= THREADS || std::env::var_os("RUST_TEST_THREADS").is_some() {
        return;
    }
    // More than two tests on one core would use up the margins of their timeouts.
    let threads = THREADS.min(2 * cores);
    // SAFETY: before `main`, the process has no other thread that could read the environment.
    unsafe { std::env::set_var("RUST_TEST_THREADS", threads.to_string()) };
}
