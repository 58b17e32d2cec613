//! The file of `--page`: each violation, among the calls around it.

use std::fs::canonicalize;

use crate::adapters::explain::{self, Contradiction, Page};
use crate::core::check::history::{Call, History};
use crate::core::check::violation::Violation;
use crate::core::types::error::{Error, Result};
use crate::core::types::quote::{shell_argument, shell_path};
use crate::tools::cli::args::CheckHistoryArgs;

/// Number of violations in one file. The terminal lists all.
const VIOLATIONS_MAX: usize = 5;
/// Number of calls around a violation that its timeline has.
const NEIGHBORS_MAX: usize = 500;
const SENTENCE: &str =
    "a single order of all calls, consistent with real time, explains every result";

/// Writes the file that `--page` names, if any.
pub fn write_page(
    args: &CheckHistoryArgs,
    history: &History,
    violations: &[Violation],
    describe: impl Fn(&Call) -> String,
) -> Result<()> {
    let pages = violations.iter().zip(1..=VIOLATIONS_MAX).map(|(violation, number)| Page {
        title: format!("{}, violation {number} of {}", args.file.display(), violations.len()),
        ..draw(history, violation, &describe)
    });
    save(args, pages)
}

/// Writes a page that has only a sentence, so that no page of an earlier check remains.
pub fn write_sentence(args: &CheckHistoryArgs, sentence: &str) -> Result<()> {
    let title = args.file.display().to_string();
    save(args, [Page { title, details: sentence.to_owned(), ..Page::default() }].into_iter())
}

fn save(args: &CheckHistoryArgs, pages: impl Iterator<Item = Page>) -> Result<()> {
    let Some(path) = &args.page else { return Ok(()) };
    if canonicalize(path).is_ok_and(|page| canonicalize(&args.file).is_ok_and(|file| file == page))
    {
        return Err(Error::invalid("--page: this is the file of the history; name another one"));
    }
    let file = if args.file.as_os_str() == "-" { "-".to_owned() } else { shell_path(&args.file) };
    let initial =
        args.initial.as_ref().map(|it| format!(" --initial={}", shell_argument(it.as_bytes())));
    let command = format!("plimsoll check-history {file}{}", initial.unwrap_or_default());
    let pages: Vec<_> = pages.map(|page| Page { command: command.clone(), ..page }).collect();
    explain::save(path, &pages).map_err(Error::invalid)
}

fn draw(history: &History, violation: &Violation, describe: impl Fn(&Call) -> String) -> Page {
    let guilty = &violation.calls;
    let is_guilty = |call: &Call| guilty.iter().any(|it| it.id == call.id);
    let last_start = guilty.last().map_or(0, |call| call.called_at);
    let mut neighbors: Vec<_> = history.calls.iter().collect();
    neighbors.sort_by_key(|call| call.called_at.abs_diff(last_start));
    neighbors.truncate(NEIGHBORS_MAX);
    neighbors.retain(|call| !is_guilty(call));

    let time = |at: u64| format!("time {at}");
    let calls = guilty
        .iter()
        .map(|call| (call, true))
        .chain(neighbors.into_iter().map(|call| (call, false)));
    let events = calls.flat_map(|(call, is_guilty)| {
        explain::events_of_call(call, &describe(call), is_guilty, time)
    });
    let mut events: Vec<_> = events.collect();
    events.sort_by_key(|(at, _)| *at);
    Page {
        invariant: Some(("linearizable".to_owned(), SENTENCE.to_owned())),
        details: violation.explanation.clone(),
        why: Contradiction::of_calls(guilty, &describe, time),
        size: format!("{} of the {} calls in the history.", guilty.len(), history.calls.len()),
        events: events.into_iter().map(|(_, event)| event).collect(),
        ..Page::default()
    }
}
