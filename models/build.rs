//! Sets `cfg(deliberate_bugs)` if the engine is built with bugs.

#[path = "../sim/build.rs"]
mod engine_bugs;

fn main() {
    engine_bugs::main();
}
