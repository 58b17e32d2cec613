//! Reads events from EDN, JSON lines and Jepsen's text log.

use std::io::BufRead;

use serde_json::Value as Json;

use super::edn::Parser;
use super::operations::{Event, Function, Pairing, Status};
use crate::error::Result;
use crate::history::file::HEADER;
use crate::history::file::strict::Strict;
use crate::history::lines::{Lines, line_error};

/// The name of the logger that precedes each event in a text log.
const LOGGER: &str = "jepsen.util";

/// Reads a series of maps, or one vector or list of maps.
pub(super) fn read_edn(lines: &mut Lines<impl BufRead>, pairing: &mut Pairing) -> Result<()> {
    let mut parser = Parser::new(lines);
    let close = parser.open_sequence()?;
    while let Some((map, line)) = parser.next_item(close, 0)? {
        add_map(map, line, pairing)?;
    }
    match parser.peek_token()? {
        Some(_) => Err(line_error(parser.line_number(), "text follows the end of the history")),
        None => Ok(()),
    }
}

pub(super) fn read_json_lines(
    lines: &mut Lines<impl BufRead>,
    pairing: &mut Pairing,
) -> Result<()> {
    while let Some(line) = lines.next_with_text()? {
        let Strict(map) = serde_json::from_slice(line)
            .map_err(|error| line_error(lines.number, format!("invalid JSON: {error}")))?;
        add_map(map, lines.number, pairing)?;
    }
    Ok(())
}

/// Reads lines such as `INFO jepsen.util - 7 :ok :cas [1 2]`, and skips all other log messages.
pub(super) fn read_text_log(lines: &mut Lines<impl BufRead>, pairing: &mut Pairing) -> Result<()> {
    while let Some(line) = lines.next()? {
        let line = String::from_utf8_lossy(line).into_owned();
        // A carriage return alone ends a message too.
        for (_, message) in line.split('\r').filter_map(|part| part.split_once(LOGGER)) {
            let message = message.trim_start_matches([' ', '\t', '-', ':']);
            if message.split_whitespace().next().is_some_and(|word| word.parse::<u64>().is_ok()) {
                add_log_message(message, lines.number, pairing)?;
            }
        }
    }
    if pairing.operations.is_empty() {
        let formats = "Jepsen's EDN, its text log, its events as JSON lines";
        let problem = format!("unknown format; use {formats}, or a file that starts with {HEADER}");
        return Err(line_error(1, problem));
    }
    Ok(())
}

fn add_log_message(message: &str, line: usize, pairing: &mut Pairing) -> Result<()> {
    let mut lines = Lines::new(message.as_bytes());
    lines.number = line - 1;
    let mut parser = Parser::new(&mut lines);
    let mut next = |name: &str| match parser.next_item(None, 0)? {
        Some((value, _)) => Ok(value),
        None => Err(line_error(line, format!("the event has no {name}"))),
    };
    let (process, status, function, value) =
        (next("process")?, next("type")?, next("f")?, next("value")?);

    let event = new_event(&process, &status, &function, line);
    let mut event = event.map_err(|problem| line_error(line, problem))?;
    // Porcupine reads a compare-and-set that failed without an error as a failed comparison.
    let has_error = !value.is_array() || parser.peek_token()?.is_some();
    if event.status == Status::Fail && event.function == Function::Cas && !has_error {
        event.status = Status::Mismatch;
    }
    pairing.add(Event { value, ..event })
}

fn add_map(map: Json, line: usize, pairing: &mut Pairing) -> Result<()> {
    let Json::Object(mut map) = map else {
        return Err(line_error(line, "an event must be a map with process, type, f and value"));
    };
    let field = |name: &str| {
        map.get(name).ok_or_else(|| line_error(line, format!("the event has no {name}")))
    };
    if name(field("process")?) == Some("nemesis") {
        return Ok(());
    }
    if let Some(index) = map.get("index").and_then(Json::as_u64) {
        pairing.check_index(index, line)?;
    }
    let event = new_event(field("process")?, field("type")?, field("f")?, line);
    let event = event.map_err(|problem| line_error(line, problem))?;
    // A missing value would turn a read into a claim that the register was empty.
    if event.status == Status::Ok && event.function.is_read()
        || event.status == Status::Invoke && !event.function.is_read()
    {
        field("value")?;
    }
    let value = map.remove("value").unwrap_or_default();
    pairing.add(Event { key: map.remove("key"), value, ..event })
}

/// Returns an event without a key or a value.
fn new_event(process: &Json, status: &Json, function: &Json, line: usize) -> Result<Event, String> {
    let process =
        process.as_u64().and_then(|number| u32::try_from(number).ok()).ok_or_else(|| {
            format!("process: {process} is invalid; use a number below 2^32, or nemesis")
        })?;
    let status = match name(status) {
        Some("invoke") => Status::Invoke,
        Some("ok") => Status::Ok,
        Some("fail") => Status::Fail,
        Some("info") => Status::Info,
        _ => return Err(format!("type: {status} is unknown; use invoke, ok, fail or info")),
    };
    let function =
        Function::ALL.into_iter().find(|known| name(function) == Some(known.name())).ok_or_else(
            || format!("f: {function} is not supported; use read, write, cas, get, put or append"),
        )?;
    Ok(Event { line, process, status, function, key: None, value: Json::Null })
}

/// Returns the text of a string, or of a keyword without its colon.
fn name(value: &Json) -> Option<&str> {
    value.as_str().map(|text| text.strip_prefix(':').unwrap_or(text))
}
