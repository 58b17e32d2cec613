//! Table of all operations with their variants and outcomes.
//!
//! The simulator counts each combination, called a *cell*. A cell that stays empty over many runs
//! is a blind spot of the clients. [`Cell::excluded`] gives the reason for each cell that cannot
//! occur; all others must occur.

use std::fmt;

use plimsoll::check::history::CallResult;
use plimsoll::error::ErrorKind;

use crate::coverage::Coverage;

/// Method that a client calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    /// Reads a value.
    Get,
    /// Reads an entry with its version.
    Entry,
    /// Checks whether a key exists.
    Has,
    /// Lists a page of keys.
    List,
    /// Writes a value without a condition.
    Set,
    /// Writes a value with a condition.
    Put,
    /// Deletes a key.
    Delete,
    /// Performs several operations atomically.
    Transact,
    /// Opens a client session.
    OpenSession,
    /// Starts or resumes a watch.
    Watch,
    /// Repeats a write to learn its unknown outcome.
    Resolve,
}

/// Option with which a client calls a method, such as a condition or a time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Variant {
    /// The call has no option, such as a condition or a time to live.
    Plain,
    /// The written entry expires after a time to live.
    Ttl,
    /// The write has a condition: its key must be absent.
    IfAbsent,
    /// The write has a condition: its key must still have the version that the client saw last.
    LastVersion,
    /// The write has a condition that fails: its key must have an older version than the one that
    /// the client saw last.
    OldVersion,
    /// The write has a condition that fails: its key must have a version from another epoch. A
    /// restored cluster begins a new epoch, so that it never reuses a version.
    ForeignVersion,
    /// The call has a start position: the cursor of a listing, or the revision of a watch.
    After,
}

/// End of a call: success, an error, or an unknown outcome. It does not contain the returned data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    /// The call succeeded.
    Done,
    /// The call failed with this kind of error and had no effect.
    Failed(ErrorKind),
    /// The client does not know whether the call had an effect.
    Unknown,
}

/// One combination of method, option and outcome, for example a `put` with a condition that fails
/// with `CONFLICT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// Method that the client calls.
    pub method: Method,
    /// Option with which the client calls the method, such as a condition or a time to live.
    pub variant: Variant,
    /// Outcome of the call.
    pub ending: Ending,
}

const METHODS: [Method; 11] = [
    Method::Get,
    Method::Entry,
    Method::Has,
    Method::List,
    Method::Set,
    Method::Put,
    Method::Delete,
    Method::Transact,
    Method::OpenSession,
    Method::Watch,
    Method::Resolve,
];
const VARIANTS: [Variant; 7] = [
    Variant::Plain,
    Variant::Ttl,
    Variant::IfAbsent,
    Variant::LastVersion,
    Variant::OldVersion,
    Variant::ForeignVersion,
    Variant::After,
];
const ENDINGS: usize = 2 + ErrorKind::ALL.len();

/// Number of combinations of a method, an option and an outcome, including impossible ones.
pub(crate) const CELLS: usize = METHODS.len() * VARIANTS.len() * ENDINGS;

/// Counts an operation with its outcome. After many runs, the simulator reports the combinations
/// that have never occurred.
pub(super) fn count_operation(
    coverage: &mut Coverage,
    method: Method,
    variant: Variant,
    ending: Ending,
) {
    coverage.cell(Cell { method, variant, ending });
}

impl Ending {
    /// Returns how a call with this outcome has ended, without the returned data.
    pub(super) fn of(outcome: &CallResult) -> Self {
        match outcome {
            CallResult::Ok(_) => Self::Done,
            CallResult::Failed(refusal) => Self::Failed(refusal.kind),
            CallResult::Unknown => Self::Unknown,
        }
    }
}

impl Cell {
    /// Returns the rows of the coverage report: each method with each option that it supports and
    /// each outcome. An option is, for example, a condition or a time to live.
    pub fn all() -> impl Iterator<Item = Self> {
        // The simulator counts how often its clients called each method with each option, and how
        // these calls ended. A combination that never occurs in many runs is not tested. These are
        // all combinations; most methods support only some of the options (variants).
        let mut cells = Vec::new();
        for method in METHODS {
            for variant in VARIANTS.into_iter().filter(|variant| method.supports(*variant)) {
                let failures = ErrorKind::ALL.into_iter().map(Ending::Failed);
                let endings = [Ending::Done, Ending::Unknown].into_iter().chain(failures);
                cells.extend(endings.map(|ending| Self { method, variant, ending }));
            }
        }
        cells.into_iter()
    }

    /// Returns the position of the counter for this combination of method, option and outcome, in a
    /// list of [`CELLS`] counters.
    pub(crate) fn counter_index(self) -> usize {
        // The simulator counts how often its clients called each method with each option, and how
        // these calls ended. The counters stand in a list that is sorted by method, option and
        // outcome.
        let ending = match self.ending {
            Ending::Done => 0,
            Ending::Unknown => 1,
            // One counter for each kind of error follows.
            Ending::Failed(kind) => {
                let position = ErrorKind::ALL.iter().position(|other| *other == kind);
                2 + position.expect("all kinds are listed")
            }
        };
        let (method, option) = (self.method as usize, self.variant as usize);
        (method * VARIANTS.len() + option) * ENDINGS + ending
    }

    /// Returns the reason why this combination of method, option and outcome cannot occur in a run,
    /// or None if it can.
    #[must_use]
    pub fn excluded(self) -> Option<&'static str> {
        // The simulator counts how often its clients called each method with each option, and how
        // these calls ended. Its report shows these reasons for the combinations that cannot occur.
        match self.ending {
            Ending::Done => match self.variant {
                Variant::ForeignVersion => Some("no entry has a version of another epoch"),
                Variant::OldVersion => Some("the client has seen a newer version of the key"),
                _ => None,
            },
            Ending::Unknown => match self.method {
                // To resolve a write, the client repeats it until it learns the outcome.
                Method::Resolve => Some("the client retries until the outcome is known"),
                // The cluster removes the unused session, so it does not matter whether the first
                // call had an effect.
                Method::OpenSession => Some("the client opens another session instead"),
                method if method.is_read() => Some("a read has no effect"),
                _ => None,
            },
            Ending::Failed(kind) => self.why_failure_is_impossible(kind),
        }
    }

    /// Returns the reason why this method and option cannot fail with an error of this kind, or
    /// None if they can.
    fn why_failure_is_impossible(self, kind: ErrorKind) -> Option<&'static str> {
        use ErrorKind as Kind;

        // The simulated clients should receive every possible error at least once. For all others,
        // the report on the tested situations shows one of these reasons.
        //
        // The method `Resolve` repeats a write until the client learns its unknown outcome. If the
        // write itself has failed, the error counts for the method of that write, such as `put`.
        let is_resolving = self.method == Method::Resolve;
        match kind {
            // These errors describe the state of a key. Only some calls depend on it.
            Kind::NotFound if self.needs_existing_key() => None,
            Kind::AlreadyExists if self.variant == Variant::IfAbsent => None,
            Kind::Conflict if self.requires_version() => None,
            Kind::NotFound | Kind::AlreadyExists | Kind::Conflict if is_resolving => {
                Some("counted as the result of the repeated write")
            }
            Kind::NotFound | Kind::AlreadyExists | Kind::Conflict => {
                Some("the call does not depend on the state of the key")
            }

            // Any call fails if its node is down or too slow. To resolve a write, however, the
            // client then tries again, so the call has not ended.
            Kind::Unavailable | Kind::Timeout if is_resolving => {
                Some("the client retries until the outcome is known")
            }
            Kind::Unavailable | Kind::Timeout => None,

            // A watch can resume only while the node still has all changes since its last revision.
            Kind::Invalid if (self.method, self.variant) == (Method::Watch, Variant::After) => {
                Some("needs 8,192 newer revisions or another epoch")
            }

            // The simulated clients use the Raft nodes directly. Arguments and permissions are
            // checked in the layers above.
            Kind::Invalid => Some("arguments are checked above the engine"),
            Kind::PermissionDenied => Some("permissions are checked above the engine"),
            Kind::RateLimited => Some("needs thousands of concurrent operations"),
            Kind::Canceled => Some("the clients cancel no requests"),
            Kind::Internal => Some("this error would be a bug"),
            Kind::Unknown => Some("the engine gives every error a kind"),
        }
    }

    /// Returns true if the call fails when the key does not exist.
    fn needs_existing_key(self) -> bool {
        matches!(self.method, Method::Get | Method::Entry) || self.requires_version()
    }

    /// Returns true if the call succeeds only if the key has a certain version.
    fn requires_version(self) -> bool {
        matches!(self.variant, Variant::LastVersion | Variant::OldVersion | Variant::ForeignVersion)
            && self.method != Method::Resolve
    }
}

impl Method {
    /// Returns true if the method changes no entry.
    const fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::Entry | Self::Has | Self::List | Self::Watch)
    }

    /// Returns true if clients can call this method with an option, such as a condition or a time
    /// to live. [`Variant::Plain`] stands for a call without options.
    const fn supports(self, option: Variant) -> bool {
        // Options are, for example, a time to live or a condition. A write with a condition
        // succeeds only if its key is absent, or if the key has a certain version.
        let has_no_option = matches!(option, Variant::Plain);
        let has_ttl = matches!(option, Variant::Ttl);
        let has_start_position = matches!(option, Variant::After);
        let requires_absent_key = matches!(option, Variant::IfAbsent);
        let requires_version =
            matches!(option, Variant::LastVersion | Variant::OldVersion | Variant::ForeignVersion);

        match self {
            Self::Get | Self::Entry | Self::Has | Self::OpenSession | Self::Resolve => {
                has_no_option
            }
            Self::List | Self::Watch => has_no_option || has_start_position,
            // Clients write without a condition through `set`, and with a condition through `put`.
            Self::Set => has_no_option || has_ttl,
            Self::Put => requires_absent_key || requires_version,
            Self::Delete => has_no_option || requires_version,
            Self::Transact => has_no_option || requires_absent_key || requires_version,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The report on the tested situations contains such a line for each way in which a client
        // call can end, for example `put if absent: ALREADY_EXISTS`.
        let method = match self.method {
            Method::Get => "get",
            Method::Entry => "entry",
            Method::Has => "has",
            Method::List => "list",
            Method::Set => "set",
            Method::Put => "put",
            Method::Delete => "delete",
            Method::Transact => "transact",
            Method::OpenSession => "open session",
            Method::Watch => "watch",
            Method::Resolve => "resolve",
        };
        let variant = match self.variant {
            Variant::Plain => "",
            Variant::Ttl => " with ttl",
            Variant::IfAbsent => " if absent",
            Variant::LastVersion => " if at the last version",
            Variant::OldVersion => " if at an old version",
            Variant::ForeignVersion => " if at a foreign version",
            Variant::After => " after",
        };
        match self.ending {
            Ending::Done => write!(f, "{method}{variant}: done"),
            Ending::Unknown => write!(f, "{method}{variant}: unknown"),
            Ending::Failed(kind) => write!(f, "{method}{variant}: {}", kind.constant()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_have_distinct_numbers() {
        let numbers: std::collections::BTreeSet<_> = Cell::all().map(Cell::counter_index).collect();
        assert_eq!(numbers.len(), Cell::all().count());
        assert!(numbers.iter().all(|number| *number < CELLS));
        assert!(Cell::all().filter(|cell| cell.excluded().is_none()).count() > 80);
    }
}
