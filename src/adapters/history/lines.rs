//! Reads the lines of a history file, within the limits on their number and length.

use std::io::BufRead;

use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{HISTORY_LINE_BYTES_MAX, HISTORY_LINES_MAX};

/// Some editors write this mark at the start of a file.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns the error for a problem in a line.
pub(super) fn line_error(line: usize, problem: impl std::fmt::Display) -> Error {
    Error::invalid(format!("line {line}: {problem}")).with_detail("line", line)
}

/// Reads lines, and checks their number and length.
pub(super) struct Lines<R> {
    reader: R,
    lines_max: usize,
    /// Number of the current line, starting at 1.
    pub number: usize,
    line: Vec<u8>,
    /// True if the next read returns the current line again.
    repeats: bool,
}

impl<R: BufRead> Lines<R> {
    pub fn new(reader: R) -> Self {
        Self { reader, lines_max: HISTORY_LINES_MAX, number: 0, line: Vec::new(), repeats: false }
    }

    /// Makes the next read return the current line again, unless it is empty.
    pub fn repeat(&mut self) {
        self.repeats = !self.line.is_empty();
    }

    /// Returns the next line that is not blank, or None at the end.
    pub fn next_with_text(&mut self) -> Result<Option<&[u8]>> {
        while let Some(line) = self.next()? {
            if !line.trim_ascii().is_empty() {
                return Ok(Some(&self.line));
            }
        }
        Ok(None)
    }

    /// Returns the next line without its line break, or None at the end.
    pub fn next(&mut self) -> Result<Option<&[u8]>> {
        if std::mem::take(&mut self.repeats) {
            return Ok(Some(&self.line));
        }
        self.line.clear();
        let limit = HISTORY_LINE_BYTES_MAX as u64 + 1;
        let mut limited = std::io::Read::take(&mut self.reader, limit);
        let bytes_read = limited.read_until(b'\n', &mut self.line).map_err(|error| {
            Error::unavailable(format!("cannot read line {}: {error}", self.number + 1))
        })?;
        if bytes_read == 0 {
            return Ok(None);
        }
        self.number += 1;
        if self.line.last() == Some(&b'\n') {
            self.line.pop();
            if self.line.last() == Some(&b'\r') {
                self.line.pop();
            }
        }
        if self.line.len() > HISTORY_LINE_BYTES_MAX {
            let problem = format!("the line is longer than {HISTORY_LINE_BYTES_MAX} bytes");
            return Err(
                line_error(self.number, problem).with_detail("limit", HISTORY_LINE_BYTES_MAX)
            );
        }
        if self.number > self.lines_max {
            let problem = format!("a history has at most {} lines", self.lines_max);
            return Err(line_error(self.number, problem).with_detail("limit", self.lines_max));
        }
        if self.number == 1 && self.line.starts_with(BYTE_ORDER_MARK) {
            self.line.drain(..BYTE_ORDER_MARK.len());
        }
        Ok(Some(&self.line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Allows only two lines, because reaching the real limit would take too long.
    #[test]
    fn history_with_too_many_lines_is_rejected() {
        let mut lines = Lines { lines_max: 2, ..Lines::new(&b"1\n2\n3\n"[..]) };
        assert_eq!(lines.next(), Ok(Some(&b"1"[..])));
        assert_eq!(lines.next(), Ok(Some(&b"2"[..])));
        let error = lines.next().expect_err("the third line exceeds the limit");
        assert_eq!(error.message(), "line 3: a history has at most 2 lines");
        assert_eq!(error.detail("limit"), Some(&2.into()));
    }
}
