//! Reads and writes [histories](crate::check::history) as files.
//!
//! A file starts with the [`HEADER`]. Each further line is a JSON object: a call, a change that a
//! watch delivered, or maintenance work (`upkeep`). `docs/design/history.md` describes all fields.
//!
//! [`read`] rejects unknown fields, because a misspelled field would change what the checkers see.
//! It accepts histories that are not linearizable. [`read`] returns exactly the history that
//! [`write`](fn@write) wrote.

mod fields;
mod read;
pub(super) mod strict;
mod write;

pub use read::read;
pub(super) use read::read_lines;
pub use write::{call_line, write};

/// The first line of a file.
pub const HEADER: &str = r#"{"plimsoll_history":1}"#;
