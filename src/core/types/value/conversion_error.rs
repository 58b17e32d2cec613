//! [`ConversionError`], which locates a problem inside a nested value.
//!
//! The conversions from Lua and from Rust types recurse into tables. When one fails, each level adds
//! its key on the way out, so a successful conversion builds no path.

use std::fmt;

use crate::core::types::error::Error;
use crate::core::types::value_types::TableKey;

/// Maximum length of the location in an error message, in bytes. A single table key can be very long.
const PATH_BYTES_MAX: usize = 80;

/// Reason why a value can't be converted, with the location of the problem inside the value.
#[derive(Debug)]
pub(crate) struct ConversionError {
    problem: String,
    /// Table keys that lead to the problem, innermost first, such as `[3]` and `.list`.
    path: Vec<String>,
    /// The limit on size or depth, if exceeding it is the problem.
    limit: Option<usize>,
}

impl ConversionError {
    pub(crate) fn new(problem: impl Into<String>) -> Self {
        Self { problem: problem.into(), path: Vec::new(), limit: None }
    }

    #[cfg(any(feature = "lua-api", feature = "serde"))]
    pub(crate) fn over_limit(problem: String, limit: usize) -> Self {
        Self { limit: Some(limit), ..Self::new(problem) }
    }

    /// Records that the error occurred under `key` of a table.
    pub(crate) fn at(mut self, key: &TableKey) -> Self {
        self.path.push(key.path_step());
        self
    }

    /// Returns an `INVALID` error with a message such as `value.list[3]: a function can't be stored`,
    /// which starts with `value_name`.
    pub(crate) fn into_error(self, value_name: &str) -> Error {
        let mut path: String = self.path.into_iter().rev().collect();
        if path.len() > PATH_BYTES_MAX {
            path.truncate(path.floor_char_boundary(PATH_BYTES_MAX));
            path.push_str("...");
        }
        let error = Error::invalid(format!("{value_name}{path}: {}", self.problem));
        match self.limit {
            Some(limit) => error.with_detail("limit", limit),
            None => error,
        }
    }
}

impl fmt::Display for ConversionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem)
    }
}

impl std::error::Error for ConversionError {}
