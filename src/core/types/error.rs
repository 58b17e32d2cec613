//! The error type of the engine.
//!
//! An [`Error`] has a kind, a message and a table of details, which are the same in Rust, in Lua and
//! on the command line. The error of a write also has an [`Outcome`], which states whether the write
//! changed the store. The engine itself decides by a private, typed cause, and never by the message.
//!
//! **Invariant:** [`Error::retryable`] is false if the outcome is [`Outcome::Unknown`]. A program that
//! retries only retryable errors therefore never applies a write twice.

use std::collections::BTreeMap;
use std::fmt;

pub(crate) use crate::core::types::error_cause::Cause;
use crate::core::types::value_types::Value;

/// A result with the error type of the engine.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The kind of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ErrorKind {
    /// The key, store or entry does not exist.
    NotFound,
    /// A write requires an absent key, but the key exists.
    AlreadyExists,
    /// The arguments or the configuration are wrong. A retry fails again.
    Invalid,
    /// A policy denies the operation.
    PermissionDenied,
    /// The store cannot execute the operation now: it is full or closed, the cluster has no quorum, or
    /// the database is down.
    Unavailable,
    /// The engine has a bug, or the data is corrupted.
    Internal,
    /// The caller canceled the operation.
    Canceled,
    /// The key does not have the version that a conditional write requires.
    Conflict,
    /// The operation took longer than its timeout.
    Timeout,
    /// There are too many operations at the same time.
    RateLimited,
    /// A script has created the error without giving a kind.
    Unknown,
}

impl ErrorKind {
    /// All kinds, in the order of the documentation.
    pub const ALL: [Self; 11] = [
        Self::NotFound,
        Self::AlreadyExists,
        Self::Invalid,
        Self::PermissionDenied,
        Self::Unavailable,
        Self::Internal,
        Self::Canceled,
        Self::Conflict,
        Self::Timeout,
        Self::RateLimited,
        Self::Unknown,
    ];

    /// Returns the name of the kind that `err:kind()` returns in Lua, such as `NotFound`. It is empty
    /// for [`ErrorKind::Unknown`].
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotFound => "NotFound",
            Self::AlreadyExists => "AlreadyExists",
            Self::Invalid => "Invalid",
            Self::PermissionDenied => "PermissionDenied",
            Self::Unavailable => "Unavailable",
            Self::Internal => "Internal",
            Self::Canceled => "Canceled",
            Self::Conflict => "Conflict",
            Self::Timeout => "Timeout",
            Self::RateLimited => "RateLimited",
            // A script that sets no kind gets an empty name back.
            Self::Unknown => "",
        }
    }

    /// Returns the name of the constant in Lua, such as `NOT_FOUND`.
    #[must_use]
    pub const fn constant(self) -> &'static str {
        match self {
            Self::NotFound => "NOT_FOUND",
            Self::AlreadyExists => "ALREADY_EXISTS",
            Self::Invalid => "INVALID",
            Self::PermissionDenied => "PERMISSION_DENIED",
            Self::Unavailable => "UNAVAILABLE",
            Self::Internal => "INTERNAL",
            Self::Canceled => "CANCELED",
            Self::Conflict => "CONFLICT",
            Self::Timeout => "TIMEOUT",
            Self::RateLimited => "RATE_LIMITED",
            Self::Unknown => "UNKNOWN",
        }
    }

    /// Returns true if a retry of the same operation can succeed.
    const fn is_transient(self) -> bool {
        matches!(self, Self::Unavailable | Self::Conflict | Self::Timeout | Self::RateLimited)
    }
}

/// The effect of a failed write on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The write changed nothing.
    None,
    /// The write may have taken effect, or may still do so.
    Unknown,
}

impl Outcome {
    /// Returns the value of `details.outcome`: `none` or `unknown`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Unknown => "unknown",
        }
    }
}

/// Named values that explain an error, sorted by name.
pub type Details = BTreeMap<String, Value>;

/// An error of the engine.
#[derive(Clone, PartialEq)]
pub struct Error(Box<Inner>);

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    message: String,
    outcome: Option<Outcome>,
    /// Whether a retry can succeed. If None, the error's kind decides.
    retryable: Option<bool>,
    details: Details,
    cause: Option<Cause>,
}

/// Leaves out the cause, which programs can neither see nor set.
impl PartialEq for Inner {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind
            && self.message == other.message
            && self.outcome == other.outcome
            && self.retryable == other.retryable
            && self.details == other.details
    }
}

impl Error {
    /// Creates an error from a kind and a message.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self(Box::new(Inner {
            kind,
            message,
            outcome: None,
            retryable: None,
            details: Details::new(),
            cause: None,
        }))
    }

    /// Creates an error of kind [`ErrorKind::NotFound`].
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::NotFound, message)
    }

    /// Creates the [`ErrorKind::NotFound`] error for an absent key.
    #[must_use]
    pub fn absent(key: &str) -> Self {
        Self::not_found(format!("the key {key:?} is absent"))
    }

    /// Creates an error of kind [`ErrorKind::AlreadyExists`].
    pub fn already_exists(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::AlreadyExists, message)
    }

    /// Creates an error of kind [`ErrorKind::Invalid`].
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    /// Creates an error of kind [`ErrorKind::PermissionDenied`].
    pub fn permission_denied(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::PermissionDenied, message)
    }

    /// Creates an error of kind [`ErrorKind::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    /// Creates an error of kind [`ErrorKind::Conflict`].
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Conflict, message)
    }

    /// Creates an error of kind [`ErrorKind::Timeout`].
    pub fn timeout(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Timeout, message)
    }

    /// Creates an error of kind [`ErrorKind::Internal`].
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Internal, message)
    }

    /// Adds a detail, or replaces the one with the same name. Use [`Error::with_outcome`] for the
    /// outcome.
    #[must_use]
    pub fn with_detail(mut self, name: &str, value: impl Into<Value>) -> Self {
        debug_assert_ne!(name, "outcome", "use with_outcome");
        let value = value.into();
        // Only the reason crosses the wire, and a program's own store has no other way to name a cause.
        if name == "reason" {
            self.0.cause = value.as_str().and_then(Cause::from_reason).or(self.0.cause);
        }
        self.0.details.insert(name.to_owned(), value);
        self
    }

    /// Records whether the failed write may have changed the store.
    ///
    /// # Panics
    /// If `outcome` is unknown for a kind such as `Conflict`, which implies that nothing was written.
    #[must_use]
    pub fn with_outcome(mut self, outcome: Outcome) -> Self {
        use ErrorKind::{Canceled, Internal, Timeout, Unavailable};
        let can_be_unknown = matches!(self.0.kind, Timeout | Unavailable | Canceled | Internal);
        if outcome == Outcome::Unknown {
            assert!(can_be_unknown, "{:?} cannot have an unknown outcome", self.0.kind);
        }
        self.0.outcome = Some(outcome);
        self.0.details.insert("outcome".to_owned(), outcome.as_str().into());
        self
    }

    /// Records whether the failed write may have changed the store, unless that is already
    /// recorded.
    #[must_use]
    pub fn or_outcome(self, outcome: Outcome) -> Self {
        if self.0.outcome.is_some() { self } else { self.with_outcome(outcome) }
    }

    /// Marks the error as retryable or not, regardless of its kind.
    ///
    /// A write with an unknown outcome is still never retryable.
    #[must_use]
    pub fn with_retryable(mut self, retryable: bool) -> Self {
        self.0.retryable = Some(retryable);
        self
    }

    /// Adds a context in front of the message.
    #[must_use]
    pub fn context(mut self, context: impl fmt::Display) -> Self {
        self.0.message = format!("{context}: {}", self.0.message);
        self
    }

    /// Replaces the message, and keeps the rest.
    #[cfg(all(feature = "node", feature = "store"))]
    pub(crate) fn with_message(mut self, message: &str) -> Self {
        message.clone_into(&mut self.0.message);
        self
    }

    /// Returns the kind.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the message, a sentence without a final period.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns whether the failed write may have changed the store, or None if a read failed.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        self.0.outcome
    }

    /// Returns true if a retry can succeed and cannot apply a write twice.
    #[must_use]
    pub fn retryable(&self) -> bool {
        let transient = self.0.retryable.unwrap_or(self.0.kind.is_transient());
        transient && self.0.outcome != Some(Outcome::Unknown)
    }

    /// Returns the details. Those of a failed write include its `outcome`.
    #[must_use]
    pub fn details(&self) -> &Details {
        &self.0.details
    }

    /// Returns the detail with a name.
    #[must_use]
    pub fn detail(&self, name: &str) -> Option<&Value> {
        self.0.details.get(name)
    }

    /// Records the cause, and its `details.reason` if it has one. None changes nothing.
    #[cfg_attr(not(feature = "cli"), allow(dead_code))]
    pub(crate) fn with_cause(mut self, cause: impl Into<Option<Cause>>) -> Self {
        let Some(cause) = cause.into() else { return self };
        self.0.cause = Some(cause);
        if let Some(reason) = cause.reason() {
            self.0.details.insert("reason".to_owned(), reason.into());
        }
        self
    }

    /// Returns the cause, if it is one by which the engine decides.
    #[cfg_attr(not(feature = "cli"), allow(dead_code))]
    pub(crate) fn cause(&self) -> Option<Cause> {
        self.0.cause
    }

    /// Returns true if the cause is one that the engine does not wait out, such as a full store.
    #[cfg_attr(not(feature = "cli"), allow(dead_code))]
    pub(crate) fn needs_action(&self) -> bool {
        self.0.cause.is_some_and(Cause::needs_action)
    }

    /// Returns the error of a memory store that has no room for a write.
    #[cfg(feature = "store")]
    pub(crate) fn full(entries_max: usize) -> Self {
        Self::unavailable(format!("the store is full: it holds max_size = {entries_max} entries"))
            .with_cause(Cause::Full)
            .with_detail("limit", entries_max)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.kind {
            ErrorKind::Unknown => f.write_str(&self.0.message),
            kind => write!(f, "{}: {}", kind.as_str(), self.0.message),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        if !self.0.details.is_empty() {
            write!(f, " {:?}", self.0.details)?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_with_unknown_outcome_is_not_retryable() {
        for kind in [ErrorKind::Timeout, ErrorKind::Unavailable] {
            let error = Error::new(kind, "x");
            assert!(error.retryable());
            assert!(error.clone().with_outcome(Outcome::None).retryable());
            let unknown = error.with_retryable(true).with_outcome(Outcome::Unknown);
            assert!(!unknown.retryable());
            assert_eq!(unknown.detail("outcome"), Some(&"unknown".into()));
        }
    }

    #[test]
    #[should_panic(expected = "cannot have an unknown outcome")]
    fn conflict_cannot_have_an_unknown_outcome() {
        let _ = Error::conflict("x").with_outcome(Outcome::Unknown);
    }

    #[test]
    fn error_kinds_have_distinct_names() {
        let strings: std::collections::BTreeSet<_> =
            ErrorKind::ALL.iter().map(|k| (k.as_str(), k.constant())).collect();
        assert_eq!(strings.len(), ErrorKind::ALL.len());
    }
}
