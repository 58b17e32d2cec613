//! Runs the golden scripts of the Raft node. Each file in `tests/raft_scripts` tests one behaviour
//! of a cluster, which is its name.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --test raft scripts::` writes the expected output again; review
//! it before you commit it. `Line` in `helpers/script.rs` lists the commands.

use crate::helpers::script;
use crate::helpers::script::Script;

#[test]
fn golden_scripts_print_the_expected_output() {
    let paths = script::paths();
    assert!(paths.len() >= 30, "the scripts were found");
    let mut failures = Vec::new();
    for path in paths {
        println!("{}", path.display());
        let run = || goldenscript::run(&mut Script::new(), &path);
        match std::panic::catch_unwind(run) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => failures.push(format!("{}: {error}", path.display())),
            Err(_) => failures.push(format!("{}: panicked; see the output above", path.display())),
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
