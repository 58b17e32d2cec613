//! Writes the copy of the models' sources that contains the deliberate bugs of `models/bugs`.
//!
//! The script also sets `cfg(deliberate_bugs)` if the engine is built with its own bugs.

#[path = "../bugs/apply.rs"]
mod apply;
#[path = "../sim/build.rs"]
mod engine_bugs;
#[path = "../sim/src/cli/own_bug/format.rs"]
mod format;
#[expect(dead_code, reason = "only the engine accepts the user's own bug")]
#[path = "../sim/src/cli/own_bug/patch.rs"]
mod patch;

use std::env;
use std::path::Path;

fn main() {
    engine_bugs::main();
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rerun-if-changed=bugs");
    if let Err(error) = copy_models() {
        println!("cargo::error={}", error.replace('\n', "\ncargo::error="));
    }
}

fn copy_models() -> apply::Result<()> {
    let package = Path::new(".");
    let target = env::var_os("OUT_DIR").expect("cargo sets the variable");
    let bugs = apply::read_bugs(&package.join("bugs"))?;
    let modules = [("src/modules.rs".to_owned(), apply::module_list(package)?)];
    apply::copy_with_bugs(package, Path::new(&target), &bugs, modules.into())
}
