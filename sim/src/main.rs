//! Entry point of `cargo sim` and `cargo madsim`, which simulate clusters.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: plimsoll_sim::CountingAllocator = plimsoll_sim::CountingAllocator;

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
    plimsoll_sim::cli::madsim_main(std::env::args().skip(1))
}

/// Prints an error, because this build lacks madsim, the simulated async runtime.
///
/// The command `cargo madsim` needs that runtime, which the compiler flag `--cfg madsim` enables.
#[cfg(not(madsim))]
fn madsim_main() -> ExitCode {
    eprintln!(
        "error: this program was built without madsim, which needs a build of its own. In a clone \
         of Plimsoll, run `cargo madsim`."
    );
    if std::env::var_os("CARGO").is_some() {
        eprintln!(
            "RUSTFLAGS and CARGO_ENCODED_RUSTFLAGS replace its flags, so they must be unset."
        );
    }
    ExitCode::from(2)
}
