//! Coverage table of the client calls: each method, with each of its variants and endings.
//!
//! The simulator counts each combination, called a *cell*. A cell that stays empty over many runs
//! is a blind spot of the clients. [`Cell::why_impossible`] gives the reason for each cell that
//! cannot occur; all others must occur.

use std::fmt;

use plimsoll::check::history::CallResult;
use plimsoll::error::ErrorKind;

use crate::coverage::Coverage;
use Possibility::{Impossible, Possible};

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
    /// Writes a value only if a condition holds, such as that the key is absent.
    Put,
    /// Deletes a key.
    Delete,
    /// Performs several operations atomically.
    Transact,
    /// Opens a client session.
    OpenSession,
    /// Starts or resumes a watch.
    Watch,
    /// Resends a write whose outcome is unknown, to learn its result without executing it twice.
    Resolve,
}

/// Optional argument of a client call: none, a time to live, a condition or a start position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Variant {
    /// The client calls the method without a time to live, a condition or a start position.
    Plain,
    /// The client writes a value with a time to live.
    Ttl,
    /// The write has a condition: its key must be absent.
    IfAbsent,
    /// The write has a condition: the key must still have the version that the client saw last.
    LastVersion,
    /// The client deliberately passes an outdated version of the key, to test that the write fails.
    OldVersion,
    /// The client passes a version from a different cluster, to test that the write fails.
    ForeignVersion,
    /// The client lists the next page of keys, or resumes a watch after an earlier change.
    After,
}

/// How a call ended: with success, with an error, or with an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    /// The call succeeded.
    Done,
    /// The call failed with this kind of error and had no effect.
    Failed(ErrorKind),
    /// The client does not know whether the call had an effect.
    Unknown,
}

/// Cell of the test coverage table, which counts one kind of client call with one kind of result.
///
/// An example is a `put` that expects an old version and fails with `CONFLICT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// Method that the client calls.
    pub method: Method,
    /// Optional argument of the call, such as a condition or a time to live.
    pub variant: Variant,
    /// How the call ended.
    pub ending: Ending,
}

/// Whether a simulated client's call can have a given result, such as success or a timeout.
enum Possibility {
    Possible,
    /// The call can never have the given result. The text gives the reason.
    Impossible(&'static str),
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
/// Number of endings that are not errors: `Done` and `Unknown`.
const NON_ERROR_ENDING_COUNT: usize = 2;
const ENDING_COUNT: usize = NON_ERROR_ENDING_COUNT + ErrorKind::ALL.len();

/// Number of cells in the test coverage table, including cells that can never occur.
///
/// Each cell counts one kind of client call with one result, such as "put if absent: done".
pub(crate) const CELLS: usize = METHODS.len() * VARIANTS.len() * ENDING_COUNT;

/// Kind of client call, such as "put if absent", under which the coverage report counts results.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CoverageCategory {
    pub method: Method,
    pub variant: Variant,
}

impl CoverageCategory {
    pub const OPEN_SESSION: Self = Self::plain(Method::OpenSession);
    pub const RESOLVE_UNKNOWN_OUTCOME: Self = Self::plain(Method::Resolve);

    /// Returns the test coverage category for calling `method` with only its required arguments.
    pub const fn plain(method: Method) -> Self {
        Self { method, variant: Variant::Plain }
    }

    const fn with_ending(self, ending: Ending) -> Cell {
        Cell { method: self.method, variant: self.variant, ending }
    }
}

impl Coverage {
    pub(crate) fn count_success(&mut self, category: CoverageCategory) {
        self.count_operation(category.with_ending(Ending::Done));
    }

    pub(crate) fn count_failure(&mut self, category: CoverageCategory, error_kind: ErrorKind) {
        self.count_operation(category.with_ending(Ending::Failed(error_kind)));
    }

    pub(crate) fn count_unknown_outcome(&mut self, category: CoverageCategory) {
        self.count_operation(category.with_ending(Ending::Unknown));
    }

    pub(crate) fn count_result(&mut self, category: CoverageCategory, result: &CallResult) {
        match result {
            CallResult::Ok(_) => self.count_success(category),
            CallResult::Failed(rejection) => self.count_failure(category, rejection.kind),
            CallResult::Unknown => self.count_unknown_outcome(category),
        }
    }
}

impl Cell {
    /// Returns all cells of the coverage table: each valid kind of call, with each kind of result.
    pub fn all() -> impl Iterator<Item = Self> {
        // Combine each method with each of its variants, and with each way in which a call can end.
        let mut combinations = Vec::new();
        for method in METHODS {
            for variant in VARIANTS.into_iter().filter(|variant| method.supports(*variant)) {
                let failures = ErrorKind::ALL.into_iter().map(Ending::Failed);
                let endings = [Ending::Done, Ending::Unknown].into_iter().chain(failures);
                combinations.extend(endings.map(|ending| Self { method, variant, ending }));
            }
        }
        combinations.into_iter()
    }

    /// Returns the index of this cell's counter in the flattened coverage table.
    pub(crate) fn counter_index(self) -> usize {
        let ending_index = match self.ending {
            Ending::Done => 0,
            Ending::Unknown => 1,
            Ending::Failed(kind) => {
                let kind_index = ErrorKind::ALL.iter().position(|other| *other == kind);
                NON_ERROR_ENDING_COUNT + kind_index.expect("ErrorKind::ALL lists every kind")
            }
        };

        // The counters form a flattened array: [method][variant of the call][how the call ended].
        let method_index = self.method as usize;
        let variant_index = self.variant as usize;
        (method_index * VARIANTS.len() + variant_index) * ENDING_COUNT + ending_index
    }

    /// Returns the reason why this kind of call can never have this result, or None if it can.
    #[must_use]
    pub fn why_impossible(self) -> Option<&'static str> {
        // Check whether this kind of client call can end in this way.
        let possibility = match self.ending {
            Ending::Done => self.can_succeed(),
            Ending::Unknown => self.can_have_unknown_outcome(),
            Ending::Failed(kind) => self.can_fail_with(kind),
        };
        match possibility {
            Possible => None,
            Impossible(reason) => Some(reason),
        }
    }

    const fn can_succeed(self) -> Possibility {
        // A write cannot succeed if its condition demands a version that the key cannot have.
        match self.variant {
            Variant::ForeignVersion => Impossible("no entry has a version of another epoch"),
            Variant::OldVersion => Impossible("the client has seen a newer version of the key"),
            _ => Possible,
        }
    }

    const fn can_have_unknown_outcome(self) -> Possibility {
        // Can this call end without the client knowing whether it had an effect?
        match self.method {
            // A `Resolve` call resends a write until the client learns the write's outcome.
            Method::Resolve => Impossible("the client retries until the outcome is known"),
            // A failed call may still have opened a session, but the client never uses that one.
            Method::OpenSession => Impossible("the client opens another session instead"),
            method if method.is_read() => Impossible("a read has no effect"),
            _ => Possible,
        }
    }

    fn can_fail_with(self, kind: ErrorKind) -> Possibility {
        use ErrorKind as Kind;

        // Decide whether the test coverage report should expect this call to fail with this error.
        match kind {
            Kind::NotFound | Kind::AlreadyExists | Kind::Conflict => {
                self.can_fail_precondition(kind)
            }

            // A node may be down or slow. Only `Resolve` keeps retrying until it gets an answer.
            Kind::Unavailable | Kind::Timeout if self.method == Method::Resolve => {
                Impossible("the client retries until the outcome is known")
            }
            Kind::Unavailable | Kind::Timeout => Possible,

            // An ordinary run never discards the changes that a watch needs to resume.
            Kind::Invalid if self.resumes_watch() => {
                Impossible("needs 8,192 newer revisions or another epoch")
            }

            // The simulated clients call the Raft engine directly, without the API layer above it.
            Kind::Invalid => Impossible("arguments are checked above the engine"),
            Kind::PermissionDenied => Impossible("permissions are checked above the engine"),
            Kind::RateLimited => Impossible("needs thousands of concurrent operations"),
            Kind::Canceled => Impossible("the clients cancel no requests"),
            Kind::Internal => Impossible("this error would be a bug"),
            Kind::Unknown => Impossible("the engine gives every error a kind"),
        }
    }

    fn can_fail_precondition(self, kind: ErrorKind) -> Possibility {
        // The test coverage report expects each error only from calls with the matching condition.
        match kind {
            ErrorKind::NotFound if self.needs_existing_key() => Possible,
            ErrorKind::AlreadyExists if self.variant == Variant::IfAbsent => Possible,
            ErrorKind::Conflict if self.requires_version() => Possible,
            // `Resolve` only repeats a write, so the report lists the error under that write.
            _ if self.method == Method::Resolve => {
                Impossible("counted as the result of the repeated write")
            }
            _ => Impossible("the call does not depend on the state of the key"),
        }
    }

    /// Returns true if the call fails when the key does not exist.
    fn needs_existing_key(self) -> bool {
        matches!(self.method, Method::Get | Method::Entry) || self.requires_version()
    }

    /// Returns true if the client's call is conditional on the key's version.
    fn requires_version(self) -> bool {
        self.variant.is_version_condition() && self.method != Method::Resolve
    }

    fn resumes_watch(self) -> bool {
        self.method == Method::Watch && self.variant.is_start_position()
    }
}

impl Variant {
    const fn is_version_condition(self) -> bool {
        // A write can expect the last version of its key that the client saw, an older version, or
        // a version from a foreign cluster.
        matches!(self, Self::LastVersion | Self::OldVersion | Self::ForeignVersion)
    }

    const fn is_start_position(self) -> bool {
        // A listing continues after a cursor, and a watch resumes after a revision.
        matches!(self, Self::After)
    }
}

impl Method {
    /// Returns true for read-only client methods, such as `Get` and `List`.
    const fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::Entry | Self::Has | Self::List | Self::Watch)
    }

    /// Returns true if this method takes the given optional argument, as `Set` takes `Ttl`.
    const fn supports(self, variant: Variant) -> bool {
        // Check whether this client method accepts the optional argument that `variant` names.
        let is_plain = matches!(variant, Variant::Plain);
        let has_ttl = matches!(variant, Variant::Ttl);
        let has_start_position = variant.is_start_position();
        let requires_absent_key = matches!(variant, Variant::IfAbsent);
        let requires_version = variant.is_version_condition();

        match self {
            Self::Get | Self::Entry | Self::Has | Self::OpenSession | Self::Resolve => is_plain,
            Self::List | Self::Watch => is_plain || has_start_position,
            Self::Set => is_plain || has_ttl,
            Self::Put => requires_absent_key || requires_version,
            Self::Delete => is_plain || requires_version,
            Self::Transact => is_plain || requires_absent_key || requires_version,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Formats a kind of client call and its result, such as `put if absent: ALREADY_EXISTS`.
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
        let ending = match self.ending {
            Ending::Done => "done",
            Ending::Unknown => "unknown",
            Ending::Failed(error_kind) => error_kind.constant(),
        };
        write!(f, "{method}{variant}: {ending}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_have_distinct_counter_indexes() {
        let indexes: std::collections::BTreeSet<_> = Cell::all().map(Cell::counter_index).collect();
        assert_eq!(indexes.len(), Cell::all().count());
        assert!(indexes.iter().all(|index| *index < CELLS));
    }

    #[test]
    fn more_than_80_cells_are_possible() {
        let possible_cells = Cell::all().filter(|cell| cell.why_impossible().is_none());
        assert!(possible_cells.count() > 80);
    }
}
