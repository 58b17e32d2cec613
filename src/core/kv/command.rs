//! Commands of the state machine, and their results.
//!
//! Executing a command needs no clock, no random number and no configuration. The proposer has
//! resolved all of that and checked the limits, so every replica executes the command alike.

use std::fmt;

use super::key::QualifiedKey;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Condition, Ttl, Version};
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
    /// Adds to the integer of a key. It is rejected if the key has another value, or if the sum overflows.
    Increment {
        /// The key of the counter.
        key: QualifiedKey,
        /// The step, and what becomes of the deadline.
        increment: Increment,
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

/// The time to live of a put or an increment, whose deadline the proposer may still change.
#[cfg(any(feature = "raft", feature = "store"))]
pub(crate) struct ProposedTtl<'a> {
    pub key: &'a QualifiedKey,
    pub condition: Condition,
    pub ttl: &'a mut Ttl,
}

impl Action {
    /// Returns the puts, deletes and checks: one for a single write, all of a transaction, otherwise none.
    #[must_use]
    pub fn writes(&self) -> &[Write] {
        match self {
            Self::Write { write, .. } => std::slice::from_ref(write),
            Self::Transact { writes, .. } => writes,
            Self::Increment { .. } | Self::Advance | Self::OpenSession => &[],
        }
    }

    /// Returns the keys that the action writes or checks, in order.
    pub fn keys(&self) -> impl Iterator<Item = &QualifiedKey> {
        let counter = match self {
            Self::Increment { key, .. } => Some(key),
            _ => None,
        };
        self.writes().iter().map(Write::key).chain(counter)
    }

    /// Returns the time to live of each put or increment that has one, with its key.
    pub fn ttls(&self) -> impl Iterator<Item = (&QualifiedKey, Ttl)> {
        let of_increment = match self {
            Self::Increment { key, increment, .. } => increment.ttl.map(|ttl| (key, ttl)),
            _ => None,
        };
        let of_puts = self.writes().iter().filter_map(|write| match write {
            Write::Put { key, ttl: Some(ttl), .. } => Some((key, *ttl)),
            _ => None,
        });
        of_puts.chain(of_increment)
    }

    /// Lends out what [`Self::ttls`] returns.
    #[cfg(any(feature = "raft", feature = "store"))]
    pub(crate) fn proposed_ttls(&mut self) -> impl Iterator<Item = ProposedTtl<'_>> {
        let mut of_increment = None;
        let writes = match self {
            Self::Write { write, .. } => std::slice::from_mut(write),
            Self::Transact { writes, .. } => writes,
            Self::Increment { key, increment: Increment { ttl: Some(ttl), .. }, .. } => {
                of_increment = Some(ProposedTtl { key, condition: Condition::None, ttl });
                &mut []
            }
            Self::Increment { .. } | Self::Advance | Self::OpenSession => &mut [],
        };
        let of_puts = writes.iter_mut().filter_map(|write| match write {
            Write::Put { key, ttl: Some(ttl), condition, .. } => {
                Some(ProposedTtl { key, condition: *condition, ttl })
            }
            _ => None,
        });
        of_puts.chain(of_increment)
    }

    /// Returns the memory that the entries of all puts will take, in bytes. An increment counts as a new counter.
    #[cfg(feature = "raft")]
    pub(crate) fn put_bytes(&self) -> u64 {
        use super::record::data_bytes;
        if let Self::Increment { key, increment, .. } = self {
            let value = Encoded::of_integer(increment.by);
            return data_bytes(key.as_bytes().len(), value.len(), increment.ttl.is_some());
        }
        let bytes = |write: &Write| match write {
            Write::Put { key, value, ttl, .. } => {
                data_bytes(key.as_bytes().len(), value.len(), ttl.is_some())
            }
            Write::Delete { .. } | Write::Check { .. } => 0,
        };
        self.writes().iter().map(bytes).sum()
    }

    /// Returns true if the state machine removes expired entries when it executes this action.
    pub(super) const fn removes_expired(&self) -> bool {
        match self {
            Self::Write { make_room, .. }
            | Self::Transact { make_room, .. }
            | Self::Increment { make_room, .. } => *make_room,
            Self::Advance => true,
            Self::OpenSession => false,
        }
    }

    /// Sets the `make_room` flag of a write, a transaction or an increment.
    ///
    /// The state machine then frees space by removing expired entries before it writes.
    #[must_use]
    pub fn making_room(mut self) -> Self {
        match &mut self {
            Self::Write { make_room, .. }
            | Self::Transact { make_room, .. }
            | Self::Increment { make_room, .. } => *make_room = true,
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

    /// Returns the put that a leader of 0.1.3 logs in place of an increment that it [declines](Increment::declined).
    #[must_use]
    pub fn declined_increment(key: &QualifiedKey, increment: Increment) -> Self {
        let options = increment.declined();
        let value = Encoded::of_integer(increment.by);
        Self::Put { key: key.clone(), value, ttl: options.ttl, condition: options.condition }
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
    /// Result of [`Action::Increment`].
    Incremented {
        /// The new value of the counter.
        sum: i64,
        /// Version of the new value.
        version: Version,
        /// Time at which the counter expires, or None if it never does.
        deadline: Option<UnixMillis>,
    },
    /// Result of [`Action::Advance`], which removes expired entries: the number of entries removed.
    Advanced(usize),
    /// Result of [`Action::OpenSession`].
    SessionOpened(SessionId),
    /// The command was rejected and changed no entry.
    Refused(Rejection),
}

impl CommandResult {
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
