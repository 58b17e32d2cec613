//! Reads the histories in `tests/histories` and compares the verdicts of the checkers with the
//! expected ones.
//!
//! The name of each file describes its history. `UPDATE_GOLDENFILES=1` writes the current verdicts
//! to the files beside them.

use std::fs;
use std::path::{Path, PathBuf};

use plimsoll::check::history::History;
use plimsoll::check::search::{self, SearchResult};
use plimsoll::check::verdict::{Verdict, judge};
use plimsoll::check::witness::{self, WitnessError};
use plimsoll::check::zones;
use plimsoll::history::file as history_file;

/// Returns the paths of all history files, sorted.
pub fn files() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/histories");
    let mut files: Vec<_> =
        fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "jsonl"));
    files.sort();
    files
}

pub fn read(file: &Path) -> History {
    let text = fs::read(file).unwrap();
    history_file::read(text.as_slice()).unwrap_or_else(|error| panic!("{file:?}: {error}"))
}

/// Returns the verdicts of all checkers on a history.
pub fn said(history: &History) -> String {
    let verdict = match judge(history) {
        Verdict::Linearizable(_) => "linearizable".to_owned(),
        Verdict::Violated(violation) => format!("not linearizable: {violation}"),
        Verdict::Undecided(why) => format!("undecided: {why}"),
        Verdict::Empty => "nothing to check".to_owned(),
    };
    let witness = match witness::check(history) {
        Ok(_) => "a certificate".to_owned(),
        Err(WitnessError::Violation(violation)) => violation.explanation,
        Err(WitnessError::Unlabelled(why)) => format!("no label: {}", why.explanation),
    };
    let zones = match zones::check(history) {
        Ok(()) => "nothing".to_owned(),
        Err(violation) => violation.explanation,
    };
    let search = match search::check(history) {
        SearchResult::Linearizable => "an order".to_owned(),
        SearchResult::Violated(violation) => {
            let ids: Vec<u64> = violation.calls.iter().map(|call| call.id).collect();
            format!("{}; calls {ids:?}", violation.explanation)
        }
        SearchResult::Undecided(limit) => limit,
    };
    format!("{verdict}\n\nrecorded order: {witness}\nzones: {zones}\nsearch: {search}\n")
}

/// Returns the expected verdicts for a history file.
pub fn expected(file: &Path) -> String {
    let beside = file.with_extension("txt");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|it| it == "1") {
        fs::write(&beside, said(&read(file))).unwrap();
    }
    fs::read_to_string(&beside).unwrap_or_else(|error| panic!("{beside:?}: {error}"))
}
