//! Recognizes the format of a history by its first line, and reads it.

use std::io::BufRead;

use super::file;
use super::jepsen::{self, JepsenHistory, Syntax};
use super::lines::{Lines, line_error};
use crate::check::history::History;
use crate::error::Result;

/// A history in one of the supported formats.
#[derive(Debug)]
pub enum Recording {
    /// A history in [Plimsoll's format](super::file).
    Plimsoll(History),
    /// A history of Jepsen or Porcupine: EDN, JSON lines or a text log.
    Jepsen(JepsenHistory),
}

/// Reads a history in any supported format.
///
/// # Errors
/// - `INVALID` if a line does not match the format. `details.line` contains its number.
/// - `UNAVAILABLE` if the reader fails
pub fn read(reader: impl BufRead) -> Result<Recording> {
    let mut lines = Lines::new(reader);
    let first = String::from_utf8_lossy(lines.next_with_text()?.unwrap_or_default());
    let start: Vec<char> = first.chars().filter(|it| !it.is_whitespace()).take(3).collect();
    // Plimsoll's reader explains a missing header.
    let is_plimsoll = first.contains("\"plimsoll_history\"")
        || (first.contains("\"keyspace\"") && !first.contains("\"process\""));
    let syntax = match start[..] {
        [] => return Err(line_error(1, "the history is empty")),
        ['{', '"', ..] if is_plimsoll => None,
        ['{', '"', ..] => Some(Syntax::JsonLines),
        ['[', '{', '"'] => {
            let problem = "a JSON array is not supported; write one object per line";
            return Err(line_error(lines.number, problem));
        }
        ['{' | '(' | ';' | '#', ..] | ['['] | ['[', '{' | '#' | ';' | ']', ..] => Some(Syntax::Edn),
        _ => Some(Syntax::TextLog),
    };
    lines.repeat();
    match syntax {
        None => file::read_lines(lines).map(Recording::Plimsoll),
        Some(syntax) => jepsen::read(lines, syntax).map(Recording::Jepsen),
    }
}
