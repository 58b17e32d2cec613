//! Sets `cfg(deliberate_bugs)` if the engine is built with bugs; see `bugs/README.md`.
//!
//! The build script of the models also compiles this file.

use std::env;
use std::path::Path;

/// Follows the engine's `build.rs`, which ignores the variables outside a clone of the repository.
pub fn main() {
    let is_in_clone = Path::new("../bugs/copy_engine.rs").exists();
    for name in ["PLIMSOLL_BUGS", "PLIMSOLL_BUG"] {
        println!("cargo::rerun-if-env-changed={name}");
        if is_in_clone && env::var_os(name).is_some_and(|value| !value.is_empty()) {
            println!("cargo::rustc-cfg=deliberate_bugs");
        }
    }
}
