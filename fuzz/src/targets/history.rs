//! Reads a history file of any format, and runs the checkers on it.
//!
//! A history in Plimsoll's format must round-trip, and the search must not refute a verified order.

use plimsoll::ErrorKind;
use plimsoll::check::search::{self, Limits, SearchResult};
use plimsoll::check::verdict::{Verdict, judge};
use plimsoll::history::file;
use plimsoll::history::formats::{self, Recording};

const LIMITS: Limits = Limits { states_max: 1_000, steps_max: 10_000 };

pub fn run(data: &[u8]) {
    match formats::read(data) {
        Err(error) => assert_eq!(error.kind(), ErrorKind::Invalid, "{error}"),
        Ok(Recording::Plimsoll(history)) => {
            let mut written = Vec::new();
            file::write(&history, &mut written).unwrap();
            assert_eq!(file::read(&written[..]).unwrap(), history);
            if let (Verdict::Linearizable(_), SearchResult::Violated(violation)) =
                (judge(&history), search::check_within(&history, LIMITS))
            {
                panic!("the checkers disagree: {violation}");
            }
        }
        Ok(Recording::Jepsen(history)) => {
            if let SearchResult::Violated(violation) = search::check_values(&history.calls, LIMITS)
            {
                let mut lines = violation.calls.iter().map(|call| history.describe(call));
                assert!(lines.all(|line| line.starts_with("call ")));
            }
        }
    }
}
