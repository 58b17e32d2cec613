//! Checks that a golden script or a test finds every deliberate bug in the Raft node, and that all
//! of them pass without a bug.

use crate::helpers::script;
use crate::helpers::script::Script;
use crate::node;
use plimsoll::mutant;

/// Scripts can't express exact deadlines.
const TESTS: [(&str, fn()); 2] =
    [("sleep", node::exact_deadline_stays_if_all_nodes_sleep_while_it_is_forwarded)];

/// Returns the scripts and tests that fail with a mutant active.
fn catchers(mutant: Option<&str>) -> Vec<String> {
    mutant::set(mutant);
    let mut catchers = Vec::new();
    for path in script::paths() {
        let golden = std::fs::read_to_string(&path).unwrap();
        let output =
            std::panic::catch_unwind(|| goldenscript::generate(&mut Script::new(), &golden));
        if !matches!(output, Ok(Ok(output)) if output == golden) {
            catchers.push(path.file_name().unwrap().to_string_lossy().into_owned());
        }
    }
    let failing = TESTS.iter().filter(|(_, test)| std::panic::catch_unwind(test).is_err());
    catchers.extend(failing.map(|(name, _)| (*name).to_owned()));
    mutant::set(None);
    catchers
}

#[test]
fn every_mutant_is_caught_and_unchanged_node_passes() {
    assert_eq!(catchers(None), Vec::<String>::new());
    let mut missed = Vec::new();
    for mutant in mutant::RAFT {
        let catchers = catchers(Some(mutant));
        println!("{mutant}: {}", catchers.join(", "));
        if catchers.is_empty() {
            missed.push(*mutant);
        }
    }
    assert!(missed.is_empty(), "not caught: {missed:#?}");
}
