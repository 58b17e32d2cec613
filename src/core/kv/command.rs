//! Commands of the state machine, and their results.
//!
//! Executing a command needs no clock, no random number and no configuration. The proposer has
//! resolved all of that and checked the limits, so every replica executes the command alike.

use std::fmt;

use super::key::QualifiedKey;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, PutOptions, Ttl, Version};
use crate::core::types::error::{Cause, Error, ErrorKind};
use crate::core::types::increment::Increment;
use crate::core::types::limits::SESSION_REPLIES_MAX;
use crate::core::types::value::Encoded;

/// Command that all replicas of the state machine execute in the same order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// Client session and sequence number, to detect retries. None for internal commands.
    pub session: Option<SessionStamp>,
    /// Operation to execute.
    pub action: Action,
}

impl Command {
    /// Returns a command without a client session.
    #[must_use]
    pub const fn new(action: Action) -> Self {
        Self { session: None, action }
    }
}

/// Operation that a command executes on the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Executes one write.
    Write {
        /// Write to execute.
        write: Write,
        /// Whether to remove expired entries before writing, to free space in a full store.
        make_room: bool,
    },
    /// Executes all writes if every condition holds, otherwise none. Each key may occur once.
    Transact {
        /// List of writes that the transaction executes atomically.
        writes: Vec<Write>,
        /// Whether to remove expired entries before writing, to free space in a full store.
        make_room: bool,
    },
    /// Advances the state machine's clock and removes expired entries, earliest expiry first.
    ///
    /// One command removes at most [`crate::limits::REMOVALS_MAX`] entries.
    Advance,
    /// Opens a client session. The result contains the session's id.
    OpenSession,
}

impl Action {
    /// Returns the writes to execute: one for a single write, all of a transaction, otherwise none.
    #[must_use]
    pub fn writes(&self) -> &[Write] {
        match self {
            Self::Write { write, .. } => std::slice::from_ref(write),
            Self::Transact { writes, .. } => writes,
            Self::Advance | Self::OpenSession => &[],
        }
    }

    #[cfg(any(feature = "raft", feature = "store"))]
    pub(crate) fn writes_mut(&mut self) -> &mut [Write] {
        match self {
            Self::Write { write, .. } => std::slice::from_mut(write),
            Self::Transact { writes, .. } => writes,
            Self::Advance | Self::OpenSession => &mut [],
        }
    }

    /// Returns the key and the increment, if this action is one.
    #[doc(hidden)]
    #[must_use]
    pub fn increment(&self) -> Option<(&QualifiedKey, Increment)> {
        let Self::Write { write: Write::Put { key, value, ttl, condition }, .. } = self else {
            return None;
        };
        let options = PutOptions { ttl: *ttl, condition: *condition };
        Some((key, Increment::of_put(options, || value.decode())?))
    }

    /// Returns the memory that the entries of all puts will take, in bytes.
    #[cfg(feature = "raft")]
    pub(crate) fn put_bytes(&self) -> u64 {
        let bytes = |write: &Write| match write {
            Write::Put { key, value, ttl, .. } => {
                super::record::data_bytes(key.as_bytes().len(), value.len(), ttl.is_some())
            }
            Write::Delete { .. } | Write::Check { .. } => 0,
        };
        self.writes().iter().map(bytes).sum()
    }

    /// Returns true if the state machine removes expired entries when it executes this action.
    pub(super) const fn removes_expired(&self) -> bool {
        match self {
            Self::Write { make_room, .. } | Self::Transact { make_room, .. } => *make_room,
            Self::Advance => true,
            Self::OpenSession => false,
        }
    }

    /// Sets the `make_room` flag of a write or transaction.
    ///
    /// The state machine then frees space by removing expired entries before it writes.
    #[must_use]
    pub fn making_room(mut self) -> Self {
        match &mut self {
            Self::Write { make_room, .. } | Self::Transact { make_room, .. } => *make_room = true,
            Self::Advance | Self::OpenSession => {}
        }
        self
    }
}

/// Step of a command that concerns one key: a put, a delete, or a read-only check in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets the value of a key.
    Put {
        /// The key.
        key: QualifiedKey,
        /// The value.
        value: Encoded,
        /// Time from the execution of the command until the value expires. None for no limit.
        ttl: Option<Ttl>,
        /// Precondition of the put, for example that the key does not exist yet.
        condition: Condition,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: QualifiedKey,
        /// If set, the key must have this version.
        if_version: Option<Version>,
    },
    /// Tests a precondition on a key, without changing the key. If the test fails, so does the
    /// whole transaction.
    Check {
        /// Key whose current state is tested.
        key: QualifiedKey,
        /// Precondition that the key must meet for the transaction to succeed.
        condition: Condition,
    },
}

impl Write {
    /// Returns the key of this write.
    #[must_use]
    pub const fn key(&self) -> &QualifiedKey {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } | Self::Check { key, .. } => key,
        }
    }

    /// Turns an increment into a write that every release rejects.
    pub(super) fn decline_increment(&mut self) {
        if Increment::keeps_deadline_in(self.condition()).is_some() {
            match self {
                Self::Put { condition, .. } | Self::Check { condition, .. } => {
                    *condition = Increment::DECLINED;
                }
                Self::Delete { if_version, .. } => *if_version = Some(Version::Unversioned),
            }
        }
    }

    /// Returns the precondition that the key must meet for this write to be executed.
    #[must_use]
    pub const fn condition(&self) -> Condition {
        match self {
            Self::Put { condition, .. } | Self::Check { condition, .. } => *condition,
            Self::Delete { if_version: None, .. } => Condition::None,
            Self::Delete { if_version: Some(version), .. } => Condition::Version(*version),
        }
    }
}

/// Unique id of a client session. It is derived from the log entry that opened the session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    /// Random number chosen when the cluster was created or last restored from a backup.
    ///
    /// It keeps session ids from before and after a restore apart.
    pub epoch: u64,
    /// Log index of the command that opened the session.
    pub index: u64,
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}@{}", self.epoch, self.index)
    }
}

/// Client session and sequence number of a command, by which the state machine detects a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionStamp {
    /// Session of the client that sent the command.
    pub session: SessionId,
    /// Sequence number of the command, unique within the session.
    pub seq: u64,
    /// Lowest sequence number that the client may still retry.
    ///
    /// The state machine caches the result of each command for retries. It can drop the results
    /// below this number.
    pub min_retry_seq: u64,
}

/// Log index and time at which a command was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Execution {
    /// Index of the command in the Raft log.
    pub index: u64,
    /// Time at which the command was executed. This is the greatest timestamp in the Raft log up to
    /// the command, so it is the same on all replicas.
    pub log_time: UnixMillis,
}

/// Result of a command. It contains no stored values, so it stays small.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// Result of [`Action::Write`].
    Written(WriteResult),
    /// Results of [`Action::Transact`], one for each write.
    Transacted(Vec<WriteResult>),
    /// Result of [`Action::Advance`], which removes expired entries: the number of entries removed.
    Advanced(usize),
    /// Result of [`Action::OpenSession`].
    SessionOpened(SessionId),
    /// The command was rejected and changed no entry.
    Refused(Rejection),
}

impl CommandResult {
    /// Returns the result of an increment.
    ///
    /// Programs match this enum, so the sum follows the put as a version of the revision 0, which no write has.
    pub(super) fn incremented(put: WriteResult, sum: i64) -> Self {
        let version = Version::Numbered { epoch: sum.cast_unsigned(), revision: 0 };
        Self::Transacted(vec![put, WriteResult::Put { version, deadline: None }])
    }

    /// Returns the result of the put and the sum, if this is the result of an increment.
    #[doc(hidden)]
    #[must_use]
    pub fn sum(&self) -> Option<(WriteResult, i64)> {
        let Self::Transacted(results) = self else { return None };
        let [put, WriteResult::Put { version, deadline: None }] = results[..] else { return None };
        let Version::Numbered { epoch, revision: 0 } = version else { return None };
        Some((put, epoch.cast_signed()))
    }

    /// Returns true if the command was not executed because its client session or sequence number
    /// was invalid.
    #[must_use]
    pub const fn is_session_rejection(&self) -> bool {
        matches!(
            self,
            Self::Refused(Rejection {
                reason: RejectionReason::SessionExpired
                    | RejectionReason::SequenceTooLow
                    | RejectionReason::SequenceTooHigh,
                ..
            })
        )
    }
}

/// Result of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// The value was set.
    Put {
        /// Version of the new value.
        version: Version,
        /// Time at which the new value expires, or None if it never does.
        deadline: Option<UnixMillis>,
    },
    /// Result of a delete: true if the key existed, false if it was already absent.
    Deleted(bool),
    /// Result of a [`Write::Check`], which only tests a precondition on a key: the test has passed.
    Checked,
}

/// Rejection of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// Why the command was rejected.
    pub reason: RejectionReason,
    /// In a transaction: position of the write whose condition does not hold, counted from 1.
    pub index: Option<usize>,
}

/// Reason why the state machine rejected a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionReason {
    /// The write requires that the key does not exist, but the key exists with this version.
    Exists(Version),
    /// The write requires a specific version of the key, but the key does not exist.
    Absent,
    /// The write expected a different version of the key. The payload is the key's actual version.
    OtherVersion(Version),
    /// The command's client session is unknown: it was evicted, never opened, or lost in a restore.
    SessionExpired,
    /// The command is too old: its client has already declared that it will not retry this sequence
    /// number.
    SequenceTooLow,
    /// The client has too many commands in flight: this sequence number is too far ahead of its
    /// oldest unanswered one.
    ///
    /// Rejecting such commands bounds the number of results that must be cached for retries.
    SequenceTooHigh,
}

impl Rejection {
    /// Rejection of a command whose sequence number was used for other writes.
    ///
    /// Older clients decode it too, as a number that is used up. No write has the position 0.
    pub(crate) const NUMBER_OF_OTHER_WRITES: Self =
        Self { reason: RejectionReason::SequenceTooLow, index: Some(0) };

    /// Creates a rejection that blames no particular write, for example for an expired session.
    pub(super) const fn for_whole_command(reason: RejectionReason) -> Self {
        Self { reason, index: None }
    }

    /// Converts the rejection of a write to `key` into an error for the client.
    ///
    /// The error does not state whether the write has taken effect, because an earlier attempt may
    /// have succeeded. The caller must add that information.
    #[must_use]
    pub fn to_error(&self, key: &str) -> Error {
        if *self == Self::NUMBER_OF_OTHER_WRITES {
            return Error::invalid("the request id belongs to another write; use a new number")
                .with_detail("reason", "reused");
        }
        let error = match self.reason {
            RejectionReason::Exists(version) => {
                Error::already_exists(format!("the key {key:?} exists"))
                    .with_detail("version", version.to_string())
            }
            RejectionReason::Absent => Error::absent(key),
            RejectionReason::OtherVersion(current) => Error::conflict(format!(
                "the key {key:?} has another version: read it again and retry"
            ))
            .with_detail("version", current.to_string()),
            RejectionReason::SessionExpired => {
                Error::unavailable("the client session is no longer known")
                    .with_cause(Cause::SessionExpired)
            }
            // The client has already declared that it will no longer retry this operation.
            RejectionReason::SequenceTooLow => {
                Error::invalid("the client has given up asking about this operation")
            }
            RejectionReason::SequenceTooHigh => Error::new(
                ErrorKind::RateLimited,
                format!("more than {SESSION_REPLIES_MAX} operations of the client are unresolved"),
            )
            .with_detail("limit", i64::try_from(SESSION_REPLIES_MAX).unwrap_or(i64::MAX)),
        };

        // The client of a transaction also needs to know which of its writes failed.
        match self.index {
            None => error,
            Some(index) => error.with_detail("index", index),
        }
    }
}
