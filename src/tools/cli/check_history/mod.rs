//! `plimsoll check-history`: reads a recorded history and checks whether it is linearizable.
//!
//! The exit code is 0 for a linearizable history, 1 for a violation, and 2 if the checker can't decide. A
//! history without calls to check also results in exit code 2, because 0 would suggest that the checker had
//! verified something.

mod page;

use std::fs::File;
use std::io::BufReader;

use serde_json::Value as Json;

use super::Exit;
use super::args::CheckHistoryArgs;
use super::inherited::stdin;
use super::output::say;
use crate::adapters::history::file as history_file;
use crate::adapters::history::formats::{self, Recording};
use crate::adapters::history::jepsen::{self, INITIAL_CALL, JepsenHistory};
use crate::core::check::history::{Call, History};
use crate::core::check::reasons::with_guilty_writes;
use crate::core::check::search::{self, Findings, Limits, SearchResult, ValueHistory};
use crate::core::check::verdict::{Verdict, judge};
use crate::core::check::violation::Violation;
use crate::core::types::error::Error;

pub fn check_history(args: &CheckHistoryArgs) -> Result<Exit, Error> {
    // The history is read first: with swapped arguments, the page would replace it.
    let recording = read(args)?;
    page::write_sentence(args, "The check has reached no verdict.")?;
    let exit = match recording {
        Recording::Plimsoll(history) => check_plimsoll(&history, args)?,
        Recording::Jepsen(history) => check_jepsen(&history, args)?,
    };
    if matches!(exit, Exit::Done) {
        page::write_sentence(args, "The history is linearizable.")?;
    }
    Ok(exit)
}

fn check_plimsoll(history: &History, args: &CheckHistoryArgs) -> Result<Exit, Error> {
    let json = args.json;
    let calls = history.calls.len();
    let deliveries = history.deliveries.len(); // Changes that watches received.
    let findings = match judge(history) {
        Verdict::Linearizable(_) if json => {
            say!(r#"{{"verdict":"linearizable","calls":{calls},"deliveries":{deliveries}}}"#);
            return Ok(Exit::Done);
        }
        Verdict::Linearizable(_) => {
            say!("linearizable: {calls} calls, {deliveries} deliveries; the order was verified");
            return Ok(Exit::Done);
        }
        Verdict::Violated(violation) => with_other_keys(violation, history),
        Verdict::Undecided(_) if history.calls.iter().any(Call::depends_on_state) => {
            search_every_key(history, None, Limits::default())
        }
        // The search ignores deliveries, so it would check nothing.
        Verdict::Undecided(why) => return Err(undecided(&why.to_string())),
        Verdict::Empty => return Err(nothing_to_check()),
    };
    if findings.violations.is_empty() {
        let unchecked = ["expiry times", "watch deliveries"];
        return report_order(&findings, calls, deliveries, &unchecked, json);
    }
    report_violations(&findings, json, Call::to_string);
    page::write_page(args, history, &findings.violations, Call::to_string)?;
    Ok(Exit::Negative)
}

fn check_jepsen(recorded: &JepsenHistory, args: &CheckHistoryArgs) -> Result<Exit, Error> {
    let history = &recorded.calls.history;
    let calls = || history.calls.iter().filter(|call| call.id != INITIAL_CALL);
    if !calls().any(Call::depends_on_state) {
        return Err(nothing_to_check());
    }
    let findings = search_every_key(history, Some(&recorded.calls), Limits::default());
    if findings.violations.is_empty() {
        return report_order(&findings, calls().count(), 0, &[], args.json);
    }
    report_violations(&findings, args.json, |call| recorded.describe(call));
    page::write_page(args, history, &findings.violations, |call| recorded.describe(call))?;
    // A call that is wrong on its own saw a value before any write had finished.
    let has_lone_call = findings.violations.iter().any(|violation| violation.calls.len() == 1);
    if has_lone_call && args.initial.is_none() && !args.json {
        say!("the check assumed that registers start empty; if they don't, pass --initial VALUE");
    }
    Ok(Exit::Negative)
}

/// Returns the findings for all keys, the earliest violation first.
fn search_every_key(
    history: &History,
    recorded: Option<&ValueHistory>,
    limits: Limits,
) -> Findings {
    let mut findings = search::search(history, recorded, limits, usize::MAX);
    findings.violations.sort_by_key(|it| it.calls.last().map(|call| call.called_at));
    findings
}

/// Returns the one violation that `judge` found, followed by those that a search finds for other keys.
fn with_other_keys(first: Violation, history: &History) -> Findings {
    let first = with_guilty_writes(&first, history);
    // The verdict is certain already, so this search gives up sooner.
    let limits = Limits { steps_max: Limits::default().steps_max / 10, ..Limits::default() };
    let mut findings = search_every_key(history, None, limits);
    let keys = first.keys();
    let is_same_cause = |other: &Violation| {
        !keys.is_disjoint(&other.keys())
            || other.calls.iter().any(|call| first.calls.iter().any(|it| it.id == call.id))
    };
    let same = findings.violations.iter().position(is_same_cause);
    // `judge` explains more plainly, but its few calls may not be the whole contradiction.
    let listed = History { calls: first.calls.clone(), ..History::default() };
    let is_whole = matches!(search::check(&listed), SearchResult::Violated(_));
    let same = same.map(|index| findings.violations.remove(index));
    findings.violations.insert(0, same.filter(|_| !is_whole).unwrap_or(first));
    findings
}

/// Prints the result of a search without violations. `unchecked` names the parts of the format that
/// the search ignores.
fn report_order(
    findings: &Findings,
    calls: usize,
    deliveries: usize,
    unchecked: &[&str],
    json: bool,
) -> Result<Exit, Error> {
    if let Some(limit) = findings.undecided.first() {
        return Err(undecided(limit));
    }
    if json {
        let verdict = serde_json::json!({
            "verdict": "linearizable",
            "calls": calls,
            "deliveries": deliveries,
            "unchecked": unchecked,
        });
        say!("{verdict}");
    } else {
        say!("linearizable: {calls} calls; a search found an order");
        if !unchecked.is_empty() {
            say!("not checked without labels: {}", unchecked.join(", "));
        }
    }
    Ok(Exit::Done)
}

/// Prints at least one violation, and the keys that remain undecided.
fn report_violations(findings: &Findings, json: bool, describe: impl Fn(&Call) -> String) {
    let Findings { violations, undecided } = findings;
    if json {
        let all: Vec<_> = violations.iter().map(violation_fields).collect();
        let (first, all, undecided) = (&all[0], all.join("},{"), Json::from(&undecided[..]));
        say!(
            r#"{{"verdict":"violated",{first},"violations":[{{{all}}}],"undecided":{undecided}}}"#
        );
        return;
    }
    for violation in violations {
        say!("not linearizable: {}", violation.explanation);
        for call in &violation.calls {
            say!("  {}", describe(call));
        }
    }
    for limit in undecided {
        say!("undecided: {limit}");
    }
    if violations.len() > 1 {
        let keys = violations.iter().flat_map(Violation::keys);
        let keys: Vec<_> = keys.map(|(_, key)| format!("{key:?}")).collect();
        say!("{} violations, in the keys {}", violations.len(), keys.join(", "));
    }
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
    let parse = |text: &String| {
        jepsen::parse_value(text).ok_or_else(|| {
            Error::invalid(format!(
                "--initial: {text:?} is not one value; use EDN or JSON, such as 0"
            ))
        })
    };
    let initial = args.initial.as_ref().map(parse).transpose()?;
    let path = args.file.display();
    let unreadable = |error: &dyn std::fmt::Display| Error::invalid(format!("{path}: {error}"));
    let recording = if args.file.as_os_str() == "-" {
        let input = stdin().map_err(|error| unreadable(&error))?;
        formats::read_with_initial(input, initial.as_ref())
    } else {
        let file = File::open(&args.file).map_err(|error| unreadable(&error))?;
        formats::read_with_initial(BufReader::new(file), initial.as_ref())
    };
    recording.map_err(|error| unreadable(&error.message()))
}

/// Returns the JSON fields of a violation: an explanation, the calls that contradict each other in the
/// format of the history file, and their keys.
fn violation_fields(violation: &Violation) -> String {
    let explanation = Json::from(violation.explanation.as_str());
    let calls: Vec<String> = violation.calls.iter().map(history_file::call_line).collect();
    let keys: Json = violation.keys().into_iter().map(|(_, key)| key.as_str()).collect();
    format!(r#""explanation":{explanation},"calls":[{}],"keys":{keys}"#, calls.join(","))
}
