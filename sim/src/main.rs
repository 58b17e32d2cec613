//! Entry point of `cargo sim` and `cargo madsim`, which simulate clusters.

use std::process::ExitCode;

/// The system's allocator would take a fifth of the time. It stays under madsim, which simulates the
/// clock and the random numbers that mimalloc reads.
#[cfg(not(madsim))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("madsim") => madsim_main(),
        Some("convergence") => plimsoll_sim::convergence::cli::main(std::env::args().skip(1)),
        _ => plimsoll_sim::cli::main(),
    }
}

/// Entry point of `cargo madsim`, which runs production nodes on a simulated async runtime.
#[cfg(madsim)]
fn madsim_main() -> ExitCode {
    plimsoll_sim::production::cli::main(std::env::args().skip(1))
}

/// Prints an error, because this build lacks madsim, the simulated async runtime.
///
/// The command `cargo madsim` needs that runtime, which the compiler flag `--cfg madsim` enables.
#[cfg(not(madsim))]
fn madsim_main() -> ExitCode {
    eprintln!(
        "error: this was built without the cfg `madsim`: RUSTFLAGS or a build configuration of yours \
         wins over sim/madsim.toml. Unset RUSTFLAGS and CARGO_ENCODED_RUSTFLAGS, and try again."
    );
    ExitCode::from(2)
}
