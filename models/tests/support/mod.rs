//! Helpers that the tests of all models share.
#![allow(clippy::unwrap_used, dead_code)]

use std::collections::BTreeSet;
use std::path::Path;
use std::str::FromStr;

use plimsoll_models::group::{ModelGroup, MutantTest};
use plimsoll_models::search::{SearchOptions, SearchResult, search};

pub fn bounds<B: FromStr<Err = String>>(text: &str) -> B {
    text.parse().unwrap()
}

/// Runs the model checker on one thread, so that counterexamples are as short as possible.
pub fn check_model<G: ModelGroup>(
    mutant: Option<G::Mutant>,
    bounds: G::Bounds,
) -> SearchResult<G::State> {
    search(G::for_search(mutant, bounds), SearchOptions { threads: 1, shows_progress: false })
}

/// Returns the printed lines of the shortest counterexample for a deliberate bug.
pub fn printed_counterexample<G: ModelGroup>(mutant: G::Mutant) -> Vec<String> {
    let bounds = G::mutant_test(mutant).bounds;
    let violation = check_model::<G>(Some(mutant), bounds).violation.unwrap();
    G::for_search(Some(mutant), bounds).describe(&violation.states, violation.invariant)
}

/// Asserts that each deliberate bug violates the expected invariant after the expected number of events.
pub fn assert_mutants_are_detected<G: ModelGroup>(mutants: &[G::Mutant]) {
    for mutant in mutants {
        let test = G::mutant_test(*mutant);
        let result = check_model::<G>(Some(*mutant), test.bounds);
        let violation = result.violation.unwrap();
        assert_eq!(violation.invariant, test.violates, "{}", test.name);
        assert_eq!(violation.states.len() - 1, test.events, "{}", test.name);
        assert_eq!(result.depth, test.events, "{}", test.name);
    }
}

/// Asserts that deliberate bugs have unique names and existing models, and together violate every invariant.
pub fn assert_mutant_list_is_consistent<G: ModelGroup>() {
    let names: BTreeSet<_> = G::MUTANTS.iter().map(|test| test.name).collect();
    assert_eq!(names.len(), G::MUTANTS.len());
    for MutantTest { name, model, .. } in G::MUTANTS {
        assert!(G::MODELS.iter().any(|entry| entry.name == *model), "{name}");
    }
    let violated: BTreeSet<_> = G::MUTANTS.iter().map(|test| test.violates).collect();
    assert_eq!(violated, G::INVARIANTS.iter().map(|invariant| invariant.name).collect());
}

/// Asserts that `models/bugs/<folder>` contains exactly one file for each deliberate bug.
pub fn assert_bug_files_match_the_list<G: ModelGroup>(folder: &str) {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("bugs").join(folder).read_dir().unwrap();
    let files: BTreeSet<_> = files.map(|file| file.unwrap().file_name()).collect();
    assert_eq!(files, G::MUTANTS.iter().map(|test| format!("{}.bug", test.name).into()).collect());
}

pub fn assert_bounds_are_rejected<B: FromStr<Err = String>>(texts: &[&str]) {
    for text in texts {
        assert!(text.parse::<B>().is_err(), "{text}");
    }
}
