//! Reads events from Jepsen's `history.txt`, and from its logs.
//!
//! Both write an event as the columns process, type, f, value and error, for example
//! `7 :fail :cas [1 2] no leader`. The error is arbitrary text, and may continue on further lines.
//! A log puts the name of a logger before the columns, and has many other messages.

use std::borrow::Cow;
use std::io::BufRead;

use serde_json::Value as Json;

use super::operations::{Event, Function, Pairing, Status};
use super::{edn, events};
use crate::adapters::history::file::HEADER;
use crate::adapters::history::lines::{Lines, line_error};
use crate::core::types::error::Result;

/// The loggers of events, in older and newer versions of Jepsen.
const LOGGERS: [&str; 2] = ["jepsen.util", "jepsen.print"];

/// The kind of file, which its first event shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    Unknown,
    Log,
    /// A `history.txt`. The flag is true if the last event may continue on the next line.
    Table(bool),
}

pub(super) fn read(lines: &mut Lines<impl BufRead>, pairing: &mut Pairing) -> Result<()> {
    let mut layout = Layout::Unknown;
    let mut number = lines.number;
    while let Some(bytes) = lines.next()? {
        let text = String::from_utf8_lossy(bytes);
        // A carriage return alone ends a line too.
        for line in text.split('\r').filter(|line| !line.trim().is_empty()) {
            let is_damaged = matches!(text, Cow::Owned(_));
            layout = read_line(line, number, is_damaged, layout, pairing)?;
        }
        number += 1;
    }
    if layout == Layout::Unknown {
        let formats = "Jepsen's history.edn, history.txt or jepsen.log, its events as JSON";
        let problem = format!(
            "unknown format, or no events; use {formats}, or a file that starts with {HEADER}"
        );
        return Err(line_error(1, problem));
    }
    Ok(())
}

/// Adds the event of a line, if it has one. `is_damaged` is true if the line was not UTF-8.
fn read_line(
    line: &str,
    number: usize,
    is_damaged: bool,
    layout: Layout,
    pairing: &mut Pairing,
) -> Result<Layout> {
    if layout != Layout::Log {
        // A log starts with the options of its test, whose lines may resemble columns.
        let is_certain = |it: &Columns| {
            events::status(&it.status).is_some()
                && (it.process.is_u64() || it.process == ":nemesis")
        };
        let columns = Columns::split(line).filter(|it| layout != Layout::Unknown || is_certain(it));
        match (columns, layout) {
            (Some(columns), _) => {
                return Columns { is_damaged, ..columns }.add(number, pairing).map(Layout::Table);
            }
            (None, Layout::Table(true)) => return Ok(layout),
            (None, Layout::Table(false)) => {
                return Err(line_error(
                    number,
                    "an event must have the columns process, type, f and value",
                ));
            }
            (None, _) => {}
        }
    }
    let logged = LOGGERS.iter().find_map(|logger| logged_event(logger, line.split_once(logger)?.1));
    if let Some(columns) = logged {
        Columns { is_damaged, ..columns }.add(number, pairing)?;
        return Ok(Layout::Log);
    }
    // Each test starts with new registers.
    if layout == Layout::Log && line.contains("jepsen.core") && line.contains(" Running test") {
        return Err(line_error(number, "a second test starts here; check one test at a time"));
    }
    Ok(layout)
}

/// Returns the columns of a logger's message, if it is an event.
pub(super) fn logged_event<'t>(logger: &str, message: &'t str) -> Option<Columns<'t>> {
    let is_porcupine = message.starts_with(" - ");
    let message = message.trim_start().strip_prefix(['-', ':']).unwrap_or(message).trim_start();
    // Some versions put the time of the event in brackets before it.
    let timed = message.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let columns = Columns::split(timed.map_or(message, |(_, rest)| rest))?;
    LOGGERS.contains(&logger).then_some(Columns { is_porcupine, ..columns })
}

/// The text of an event.
pub(super) struct Columns<'t> {
    process: Json,
    status: Json,
    /// The columns f, value and error.
    rest: &'t str,
    /// True for the layout `jepsen.util - ` of the logs that Porcupine checks.
    is_porcupine: bool,
    /// True if bytes of the line that were not UTF-8 have been replaced.
    is_damaged: bool,
}

impl<'t> Columns<'t> {
    /// Returns None unless the text starts like an event.
    fn split(text: &'t str) -> Option<Self> {
        let (process, rest) = first_word(text);
        let (word, rest) = first_word(rest);
        let status = Json::from(word);
        let is_status = events::status(&status).is_some();
        let process = match process.parse::<i64>() {
            // A damaged type is an error, and no reason to skip the line.
            Ok(number) if is_status || word.starts_with(':') => Json::from(number),
            Err(_) if is_status && word.starts_with(':') => process.into(),
            _ => return None,
        };
        Some(Self { process, status, rest, is_porcupine: false, is_damaged: false })
    }

    /// Adds the event. Returns true if its text may continue on the next line.
    pub fn add(self, line: usize, pairing: &mut Pairing) -> Result<bool> {
        if events::is_from_outside(&self.process, Some(&self.status)) {
            return Ok(true);
        }
        let error = |problem: String| line_error(line, problem);
        let (function, rest) = first_word(self.rest);
        let function = (!function.is_empty()).then(|| Json::from(function.trim_matches('"')));
        let parsed = edn::first_value(rest, line).and_then(|parsed| {
            let (value, after) = parsed.ok_or_else(|| error("the event has no value".into()))?;
            let has_error = !after.is_empty();
            let is_next_column = after.iter().find(|byte| **byte != b' ') == Some(&b'\t');
            if has_error && self.rest.contains('\t') && !is_next_column {
                return Err(error("the column value has several values".into()));
            }
            if self.is_damaged && value.to_string().contains(char::REPLACEMENT_CHARACTER) {
                return Err(error("the text is not UTF-8".into()));
            }
            Ok((value, has_error))
        });
        let value = parsed.as_ref().ok().map(|(value, _)| value);
        let function = events::function(function.as_ref(), value).map_err(error)?;
        let mut event =
            events::new_event(&self.process, &self.status, function, line).map_err(error)?;
        let (value, has_error) = match parsed {
            Err(_) if !event.uses_value() => (Json::Null, true),
            parsed => parsed?,
        };

        // Porcupine reads a compare-and-set that failed without an error as a failed comparison.
        let is_plain_failure = event.status == Status::Fail && value.is_array() && !has_error;
        if self.is_porcupine && function == Function::Cas && is_plain_failure {
            event.status = Status::Mismatch;
        }
        pairing.add(Event { value, ..event })?;
        Ok(has_error)
    }
}

/// Splits a text into its first word and the words after it.
fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}
