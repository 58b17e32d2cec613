//! Recognizes the format of a history by its first line, and reads it.

use std::io::BufRead;

use serde_json::Value as Json;

use super::file;
use super::jepsen::{self, JepsenHistory, Syntax};
use super::lines::{Lines, line_error};
use crate::core::check::history::History;
use crate::core::types::error::{Error, Result};

/// A history in one of the supported formats.
#[derive(Debug)]
pub enum Recording {
    /// A history in [Plimsoll's format](super::file).
    Plimsoll(History),
    /// A history of Jepsen or Porcupine: EDN, JSON, `history.txt` or a log.
    Jepsen(JepsenHistory),
}

/// Reads a history in any supported format.
///
/// # Errors
/// - `INVALID` if a line does not match the format, or the history is not one of registers.
///   `details.line` contains the number of the line.
/// - `UNAVAILABLE` if the reader fails
pub fn read(reader: impl BufRead) -> Result<Recording> {
    read_with_initial(reader, None)
}

/// Reads a history whose registers all start with the value `initial`, if one is given.
pub(crate) fn read_with_initial(reader: impl BufRead, initial: Option<&Json>) -> Result<Recording> {
    let mut lines = Lines::new(reader);
    let first = lines.next_with_text()?.unwrap_or_default();
    if let Some(problem) = encoding_problem(first) {
        return Err(line_error(1, problem));
    }
    let first = String::from_utf8_lossy(first);
    let start: Vec<char> = first.chars().filter(|it| !it.is_whitespace()).take(2).collect();
    // Plimsoll's reader explains a missing header.
    let is_plimsoll = first.contains("\"plimsoll_history\"")
        || (first.contains("\"keyspace\"") && !first.contains("\"process\""));
    let syntax = match start[..] {
        [] => return Err(line_error(1, "the history is empty")),
        ['{', '"'] if is_plimsoll => None,
        ['#', ..] if first.starts_with("# ") => Some(Syntax::Text),
        ['{' | '(' | ';' | '#', ..] | ['['] | ['[', '{' | '#' | ';' | ']'] => Some(Syntax::Maps),
        _ => Some(Syntax::Text),
    };
    lines.repeat();
    match syntax {
        None if initial.is_some() => Err(Error::invalid(
            "a history in Plimsoll's format starts empty; omit the initial value",
        )),
        None => file::read_lines(lines).map(Recording::Plimsoll),
        Some(syntax) => jepsen::read(lines, syntax, initial).map(Recording::Jepsen),
    }
}

/// Explains why a file that starts with these bytes is not UTF-8 text.
fn encoding_problem(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x1f, 0x8b, ..] | [b'P', b'K', 3, 4, ..] => Some("the file is compressed; unpack it"),
        [b'J', b'E', b'P', b'S', b'E', b'N', 0, ..] => {
            Some("this is Jepsen's binary file; use the history.edn beside it")
        }
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => {
            Some("the file is UTF-16, UTF-32 or binary; save it as UTF-8")
        }
        _ => None,
    }
}
