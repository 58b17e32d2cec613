//! The errors that a fault of a network or a server gives a call.
//!
//! `explore` injects these, and `cargo madsim` fails if a real call ends with another one.

use super::error::{Error, ErrorKind, Outcome};

/// Each kind with its outcome. A read has no outcome, which counts as none.
pub(crate) const PAIRS: [(ErrorKind, Outcome); 5] = [
    (ErrorKind::Unavailable, Outcome::None),
    (ErrorKind::Timeout, Outcome::Unknown),
    (ErrorKind::Timeout, Outcome::None),
    (ErrorKind::Unavailable, Outcome::Unknown),
    (ErrorKind::RateLimited, Outcome::None),
];

/// Returns true if the table has the kind and the outcome of an error.
#[must_use]
pub fn contains(error: &Error) -> bool {
    PAIRS.contains(&(error.kind(), error.outcome().unwrap_or(Outcome::None)))
}
