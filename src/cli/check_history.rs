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
use crate::check::history::{Call, History};
use crate::check::search::{self, Limits, SearchResult};
use crate::check::verdict::{Verdict, judge};
use crate::check::violation::Violation;
use crate::error::Error;
use crate::history::file as history_file;
use crate::history::formats::{self, Recording};
use crate::history::jepsen::JepsenHistory;

pub fn check_history(args: &CheckHistoryArgs) -> Result<Exit, Error> {
    match read(args)? {
        Recording::Plimsoll(history) => check_plimsoll(&history, args.json),
        Recording::Jepsen(history) => check_jepsen(&history, args.json),
    }
}

fn check_plimsoll(history: &History, json: bool) -> Result<Exit, Error> {
    let calls = history.calls.len();
    let deliveries = history.deliveries.len(); // Changes that watches received.
    match judge(history) {
        Verdict::Linearizable(_) if json => {
            say!(r#"{{"verdict":"linearizable","calls":{calls},"deliveries":{deliveries}}}"#);
            Ok(Exit::Done)
        }
        Verdict::Linearizable(_) => {
            say!("linearizable: {calls} calls, {deliveries} deliveries; the order was verified");
            Ok(Exit::Done)
        }
        Verdict::Violated(violation) => report_violation(&violation, json, Call::to_string),
        Verdict::Undecided(_) if history.calls.iter().any(Call::depends_on_state) => {
            let unchecked = ["expiry times", "watch deliveries"];
            report_search(search::check(history), history, &unchecked, json, Call::to_string)
        }
        // The search ignores deliveries, so it would check nothing.
        Verdict::Undecided(why) => Err(undecided(&why.to_string())),
        Verdict::Empty => Err(nothing_to_check()),
    }
}

fn check_jepsen(recorded: &JepsenHistory, json: bool) -> Result<Exit, Error> {
    let history = &recorded.calls.history;
    if history.is_empty() {
        return Err(nothing_to_check());
    }
    let result = search::check_values(&recorded.calls, Limits::default());
    report_search(result, history, &[], json, |call| recorded.describe(call))
}

/// Prints the result of a search. `unchecked` names the parts of the format that the search ignores.
fn report_search(
    result: SearchResult,
    history: &History,
    unchecked: &[&str],
    json: bool,
    describe: impl Fn(&Call) -> String,
) -> Result<Exit, Error> {
    let (calls, deliveries) = (history.calls.len(), history.deliveries.len());
    match result {
        SearchResult::Linearizable if json => {
            let verdict = serde_json::json!({
                "verdict": "linearizable",
                "calls": calls,
                "deliveries": deliveries,
                "unchecked": unchecked,
            });
            say!("{verdict}");
            Ok(Exit::Done)
        }
        SearchResult::Linearizable => {
            say!("linearizable: {calls} calls; a search found an order");
            if !unchecked.is_empty() {
                say!("not checked without labels: {}", unchecked.join(", "));
            }
            Ok(Exit::Done)
        }
        SearchResult::Violated(violation) => report_violation(&violation, json, describe),
        SearchResult::Undecided(limit) => Err(undecided(&limit)),
    }
}

fn report_violation(
    violation: &Violation,
    json: bool,
    describe: impl Fn(&Call) -> String,
) -> Result<Exit, Error> {
    if json {
        say!("{}", violation_json(violation));
    } else {
        say!("not linearizable: {}", violation.explanation);
        for call in &violation.calls {
            say!("  {}", describe(call));
        }
    }
    Ok(Exit::Negative)
}

fn undecided(reason: &str) -> Error {
    Error::invalid(format!(
        "undecided: no violation was found, but nothing is proved either: {reason}"
    ))
}

fn nothing_to_check() -> Error {
    Error::invalid("nothing to check: no recorded result depends on the content of a store")
}

/// Reads the history. Every error counts as wrong usage, with exit code 2.
fn read(args: &CheckHistoryArgs) -> Result<Recording, Error> {
    let path = args.file.display();
    let unreadable = |error: &dyn std::fmt::Display| Error::invalid(format!("{path}: {error}"));
    if args.file.as_os_str() == "-" {
        let input = stdin().map_err(|error| unreadable(&error))?;
        return formats::read(input).map_err(|error| unreadable(&error.message()));
    }
    let file = File::open(&args.file).map_err(|error| unreadable(&error))?;
    formats::read(BufReader::new(file)).map_err(|error| unreadable(&error.message()))
}

/// Returns the violation as JSON: an explanation and the calls that contradict each other, in the format of
/// the history file.
fn violation_json(violation: &Violation) -> String {
    let explanation = serde_json::Value::from(violation.explanation.as_str());
    let calls: Vec<String> = violation.calls.iter().map(history_file::call_line).collect();
    let calls = calls.join(",");
    format!(r#"{{"verdict":"violated","explanation":{explanation},"calls":[{calls}]}}"#)
}
