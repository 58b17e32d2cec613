//! Problems of a configuration, each with its position, its field and a fix.
//!
//! Reading a configuration does not stop at the first problem. [`into_error`] combines the collected problems into one
//! [`Error`] with a line for each. Problems that only follow from others are not collected.

use std::fmt;
use std::panic::Location;
use std::sync::Arc;

use crate::core::types::error::Error;

/// Position in a text. Line and column count from 1; columns count characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) line: usize,
    pub(super) column: usize,
}

impl Position {
    /// Returns the line and column of a byte in a file, given all the text before that byte.
    fn at_byte(text_before: &str) -> Self {
        let line_start = text_before.rfind('\n').map_or(0, |newline| newline + 1);
        Self {
            line: 1 + text_before.bytes().filter(|byte| *byte == b'\n').count(),
            column: 1 + text_before[line_start..].chars().count(),
        }
    }
}

/// Converts a location in Rust source code, such as a call of the builder, to a line and column.
impl From<&Location<'_>> for Position {
    fn from(location: &Location<'_>) -> Self {
        let place = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        Self { line: place(location.line()), column: place(location.column()) }
    }
}

/// Path from the top of a file to a field, such as `entries[2].cleanup_interval`. Items count from 0. The path of the
/// top is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldPath(String);

impl FieldPath {
    pub(super) fn field(&self, name: &str) -> Self {
        let is_simple = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-');
        if name.is_empty() || !name.bytes().all(is_simple) {
            return Self(format!("{}[{name:?}]", self.0));
        }
        let dot = if self.0.is_empty() { "" } else { "." };
        Self(format!("{}{dot}{name}", self.0))
    }

    pub(super) fn item(&self, index: usize) -> Self {
        Self(format!("{}[{index}]", self.0))
    }
}

/// Position of a value in a configuration: file, line and column, and path of the field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) file: Arc<str>,
    /// Line and column, or None for a problem with the whole file.
    pub(super) position: Option<Position>,
    pub(super) path: FieldPath,
}

impl Origin {
    /// Returns a source location that names only the file, without line and column.
    pub(super) fn for_file(file: &Arc<str>) -> Self {
        Self { file: file.clone(), position: None, path: FieldPath::default() }
    }

    /// Returns the source location of a byte in a file, given all the text before that byte.
    pub(super) fn at_byte(file: &Arc<str>, text_before: &str) -> Self {
        Self { position: Some(Position::at_byte(text_before)), ..Self::for_file(file) }
    }
}

/// Writes `file:line:column`.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        self.position.map_or(Ok(()), |at| write!(f, ":{}:{}", at.line, at.column))
    }
}

/// Mistake in a configuration, and the place where it was found.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) origin: Origin,
    /// Error that describes the mistake and its fix.
    pub(super) error: Error,
}

impl Problem {
    pub(super) fn new(origin: Origin, message: impl Into<String>) -> Self {
        Self { origin, error: Error::invalid(message) }
    }

    /// Adds the limit that the value exceeds to the error details.
    pub(super) fn with_limit(mut self, limit: usize) -> Self {
        self.error = self.error.with_detail("limit", limit);
        self
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.origin)?;
        if !self.origin.path.0.is_empty() {
            write!(f, "{}: ", self.origin.path.0)?;
        }
        f.write_str(self.error.message())
    }
}

/// Returns one error for all problems, sorted by file and position. Its details are those of the first problem.
///
/// # Panics
/// If there is no problem.
pub(super) fn into_error(mut problems: Vec<Problem>) -> Error {
    problems.sort_by_key(|problem| (problem.origin.file.clone(), problem.origin.position));
    let first = problems.first().expect("the caller has found a problem");
    let message = match &*problems {
        [only] => only.to_string(),
        _ => {
            let shown = &problems[..problems.len().min(SHOWN_MAX)];
            let mut message = format!("the configuration has {} problems:", problems.len());
            for problem in shown {
                message.push_str(&format!("\n  {problem}"));
            }
            if shown.len() < problems.len() {
                message.push_str("\n  and more; correct these first");
            }
            message
        }
    };
    let mut error = Error::invalid(message).with_detail("file", &*first.origin.file);
    if let Some(position) = first.origin.position {
        error = error.with_detail("line", position.line).with_detail("column", position.column);
    }
    if !first.origin.path.0.is_empty() {
        error = error.with_detail("field", first.origin.path.0.as_str());
    }
    if let Some(limit) = first.error.detail("limit") {
        error = error.with_detail("limit", limit.clone());
    }
    error.with_cause(problems.iter().find_map(|problem| problem.error.cause()))
}

/// Maximum number of problems that an error lists.
const SHOWN_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn problem_in_line(line: usize) -> Problem {
        let path = FieldPath::default().field("entries").item(2).field("max_size");
        let position = Some(Position { line, column: 7 });
        Problem::new(Origin { file: "app.yaml".into(), position, path }, "is wrong")
    }

    #[test]
    fn error_lists_every_problem_with_details_of_the_first() {
        let one = into_error(vec![problem_in_line(3)]);
        assert_eq!(one.message(), "app.yaml:3:7: entries[2].max_size: is wrong");
        assert_eq!(one.detail("line"), Some(&3_usize.into()));
        assert_eq!(one.detail("field"), Some(&"entries[2].max_size".into()));
        // An error lists at most 20 problems.
        let many = into_error((1..=30).rev().map(problem_in_line).collect());
        assert!(many.message().starts_with("the configuration has 30 problems:\n  app.yaml:1:7:"));
        assert!(many.message().ends_with(
            "app.yaml:20:7: entries[2].max_size: is wrong\n  and more; correct these first"
        ));
    }

    #[test]
    fn positions_count_characters_from_one() {
        assert_eq!(Position::at_byte(""), Position { line: 1, column: 1 });
        assert_eq!(Position::at_byte("a\n\u{e9}\u{e9}"), Position { line: 2, column: 3 });
    }

    #[test]
    fn unusual_field_names_are_quoted_in_paths() {
        let path = FieldPath::default().field("a b").field("").field("c");
        assert_eq!(path.0, "[\"a b\"][\"\"].c");
    }
}
