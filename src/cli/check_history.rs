//! `plimsoll check-history`: reads a recorded history and checks whether it is linearizable.
//!
//! The exit code is 0 for a linearizable history, 1 for a violation, and 2 if the checker can't decide. A
//! history without calls to check also results in exit code 2, because 0 would suggest that the checker had
//! verified something.

use std::fs::File;
use std::io::BufReader;

use super::Exit;
use super::args::CheckHistoryArgs;
use super::inherited::stdin;
use super::output::say;
use crate::check::history::History;
use crate::check::verdict::{Verdict, judge};
use crate::check::violation::Violation;
use crate::error::Error;
use crate::history::file as history_file;

pub fn check_history(args: &CheckHistoryArgs) -> Result<Exit, Error> {
    let history = read(args)?;
    let calls = history.calls.len();
    let deliveries = history.deliveries.len(); // Changes that watches received.
    match judge(&history) {
        Verdict::Linearizable(_) if args.json => {
            say!(r#"{{"verdict":"linearizable","calls":{calls},"deliveries":{deliveries}}}"#);
            Ok(Exit::Done)
        }
        Verdict::Linearizable(_) => {
            say!("linearizable: {calls} calls, {deliveries} deliveries; the order was verified");
            Ok(Exit::Done)
        }
        Verdict::Violated(violation) if args.json => {
            say!("{}", violation_json(&violation));
            Ok(Exit::Negative)
        }
        Verdict::Violated(violation) => {
            say!("not linearizable: {violation}");
            Ok(Exit::Negative)
        }
        Verdict::Undecided(why) => Err(Error::invalid(format!(
            "undecided: no violation was found, but nothing is proved either: {why}"
        ))),
        Verdict::Empty => Err(Error::invalid(
            "nothing to check: no recorded result depends on the content of a store",
        )),
    }
}

/// Reads the history. Every error counts as wrong usage, with exit code 2.
fn read(args: &CheckHistoryArgs) -> Result<History, Error> {
    let path = args.file.display();
    let unreadable = |error: &dyn std::fmt::Display| Error::invalid(format!("{path}: {error}"));
    if args.file.as_os_str() == "-" {
        let input = stdin().map_err(|error| unreadable(&error))?;
        return history_file::read(input).map_err(|error| unreadable(&error.message()));
    }
    let file = File::open(&args.file).map_err(|error| unreadable(&error))?;
    history_file::read(BufReader::new(file)).map_err(|error| unreadable(&error.message()))
}

/// Returns the violation as JSON: an explanation and the calls that contradict each other, in the format of
/// the history file.
fn violation_json(violation: &Violation) -> String {
    let explanation = serde_json::Value::from(violation.explanation.as_str());
    let calls: Vec<String> = violation.calls.iter().map(history_file::call_line).collect();
    let calls = calls.join(",");
    format!(r#"{{"verdict":"violated","explanation":{explanation},"calls":[{calls}]}}"#)
}
