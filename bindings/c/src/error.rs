//! Errors as C sees them.

use std::ffi::c_char;
use std::ptr;

use plimsoll::error::{Error, ErrorKind, Outcome};
use plimsoll::json::payload;
use plimsoll::value::{Table, Value};

use crate::input::Text;
use crate::memory::Arena;

/// Kind of an error. Later versions may add kinds.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum plimsoll_kind_t {
    /// The key or store does not exist.
    PLIMSOLL_NOT_FOUND = 1,
    /// A write requires an absent key, or someone else holds the lock.
    PLIMSOLL_ALREADY_EXISTS = 2,
    /// An argument or the configuration is wrong, or the store lacks the operation.
    PLIMSOLL_INVALID = 3,
    /// A policy denies the operation.
    PLIMSOLL_PERMISSION_DENIED = 4,
    /// The store is full or closed, the cluster has no quorum, or the database is down.
    PLIMSOLL_UNAVAILABLE = 5,
    /// The library has a bug, or the data is corrupted.
    PLIMSOLL_INTERNAL = 6,
    /// The call was canceled, or what it waited for has closed.
    PLIMSOLL_CANCELED = 7,
    /// The key has another version, or the lock is lost.
    PLIMSOLL_CONFLICT = 8,
    /// The operation took too long.
    PLIMSOLL_TIMEOUT = 9,
    /// There are too many operations at the same time.
    PLIMSOLL_RATE_LIMITED = 10,
}

/// Effect of a failed call on the store.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum plimsoll_outcome_t {
    /// The call was no write.
    PLIMSOLL_OUTCOME_NO_WRITE = 0,
    /// The write changed nothing.
    PLIMSOLL_OUTCOME_NONE = 1,
    /// The write may have taken effect, or may still do so.
    PLIMSOLL_OUTCOME_UNKNOWN = 2,
}

/// Error of a call.
#[repr(C)]
pub struct plimsoll_error_t {
    pub kind: plimsoll_kind_t,
    pub outcome: plimsoll_outcome_t,
    /// Whether a retry can succeed, and cannot apply a write twice.
    pub retryable: bool,
    /// Name of the kind, such as "NotFound".
    pub kind_name: *const c_char,
    pub message: *const c_char,
    /// JSON object with details such as "reason", "version" or "index".
    pub details: *const c_char,
}

/// An error with the parts that C does not see.
#[repr(C)]
struct WholeError {
    public: plimsoll_error_t,
    details: Vec<(String, *const c_char)>,
}

pub fn export(error: &Error) -> *mut plimsoll_error_t {
    let kind = match error.kind() {
        ErrorKind::NotFound => plimsoll_kind_t::PLIMSOLL_NOT_FOUND,
        ErrorKind::AlreadyExists => plimsoll_kind_t::PLIMSOLL_ALREADY_EXISTS,
        ErrorKind::Invalid => plimsoll_kind_t::PLIMSOLL_INVALID,
        ErrorKind::PermissionDenied => plimsoll_kind_t::PLIMSOLL_PERMISSION_DENIED,
        ErrorKind::Unavailable => plimsoll_kind_t::PLIMSOLL_UNAVAILABLE,
        // Only scripts make errors without a kind.
        ErrorKind::Internal | ErrorKind::Unknown => plimsoll_kind_t::PLIMSOLL_INTERNAL,
        ErrorKind::Canceled => plimsoll_kind_t::PLIMSOLL_CANCELED,
        ErrorKind::Conflict => plimsoll_kind_t::PLIMSOLL_CONFLICT,
        ErrorKind::Timeout => plimsoll_kind_t::PLIMSOLL_TIMEOUT,
        ErrorKind::RateLimited => plimsoll_kind_t::PLIMSOLL_RATE_LIMITED,
    };
    let outcome = match error.outcome() {
        None => plimsoll_outcome_t::PLIMSOLL_OUTCOME_NO_WRITE,
        Some(Outcome::None) => plimsoll_outcome_t::PLIMSOLL_OUTCOME_NONE,
        Some(Outcome::Unknown) => plimsoll_outcome_t::PLIMSOLL_OUTCOME_UNKNOWN,
    };

    let mut arena = Arena::default();
    let (mut table, mut details) = (Table::new(), Vec::new());
    for (name, value) in error.details() {
        let Ok(json) = payload::encode(value) else { continue };
        details.push((name.clone(), arena.text(value.as_bytes().unwrap_or(&json))));
        table.insert(name.as_str(), value.clone());
    }
    let public = plimsoll_error_t {
        kind,
        outcome,
        retryable: error.retryable(),
        kind_name: arena.text(error.kind().as_str()),
        message: arena.text(error.message().replace('\0', "\\0")),
        details: arena.text(payload::encode(&table.into()).unwrap_or_else(|_| b"{}".into())),
    };
    arena.into_block(WholeError { public, details }).cast()
}

/// Rebuilds as much of an error as `resolve` needs. It reads only members that C sees, so that a
/// wrapper for another language can keep a copy of them.
pub fn import(error: &plimsoll_error_t) -> Error {
    let mut imported = Error::unavailable("");
    if error.outcome == plimsoll_outcome_t::PLIMSOLL_OUTCOME_UNKNOWN {
        imported = imported.with_outcome(Outcome::Unknown);
    }
    // SAFETY: the member is a string, or NULL.
    let details = unsafe { Text::new(error.details) };
    if let Ok(json) = details.required("details")
        && let Ok(Value::Table(details)) = payload::decode(json.as_bytes())
        && let Some(operation) = details.get("operation")
    {
        imported = imported.with_detail("operation", operation.clone());
    }
    imported
}

/// Returns a detail of an error, or NULL if it has none of that name. The error owns the result.
///
/// A string has no quotes, and any other value is JSON.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn plimsoll_error_detail(
    error: *const plimsoll_error_t,
    name: Text,
) -> *const c_char {
    // SAFETY: the error is NULL, or comes from `export`.
    let error = unsafe { error.cast::<WholeError>().as_ref() };
    let (Some(error), Ok(name)) = (error, name.required("name")) else { return ptr::null() };
    error.details.iter().find(|(known, _)| known == name).map_or(ptr::null(), |(_, text)| *text)
}
