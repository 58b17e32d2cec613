//! Format versions of the replicated data, and conversions for programs that know only an older one.
//!
//! | version | adds |
//! |---|---|
//! | 1 | |
//! | 2 | the [shapes](crate::value::Shape) of values; a hash of its writes with each cached result |
//! | 3 | puts with a [deadline](crate::entry::Ttl::until) |
//! | 4 | increments, and their cached results; requests for puts that keep a deadline, which the leader logs in version 3 |
//!
//! A state machine starts in version 1, where its bytes and its behavior are those of the first
//! release. One log entry switches it to a later version for good (`src/core/raft/node/format.rs`).

use super::machine::StateMachine;
#[cfg(feature = "raft")]
use super::wire::{DEADLINES_FORMAT, FIRST_FORMAT, INCREMENTS_FORMAT, SHAPES_FORMAT};
#[cfg(feature = "raft")]
use crate::core::types::{entry::Ttl, increment::Increment, value::Encoded};

impl StateMachine {
    /// Returns the format version of the state.
    #[must_use]
    pub const fn format(&self) -> u8 {
        self.format
    }

    /// Switches to a format version at a log index, unless an earlier entry has done so.
    #[cfg(any(feature = "raft", feature = "store", test))]
    pub(crate) fn switch_format(&mut self, index: u64, format: u8) {
        self.switched_at.get_or_insert(index);
        self.format = self.format.max(format);
    }
}

#[cfg(feature = "raft")]
impl super::Action {
    /// Returns the oldest format version that can express this action.
    pub(crate) fn format(&self) -> u8 {
        let format = |write: &super::Write| match write {
            _ if Increment::keeps_deadline_in(write.condition()).is_some() => INCREMENTS_FORMAT,
            super::Write::Put { ttl: Some(ttl), .. } if ttl.is_kept() => INCREMENTS_FORMAT,
            super::Write::Put { ttl: Some(ttl), .. } if ttl.deadline().is_some() => {
                DEADLINES_FORMAT
            }
            super::Write::Put { value, .. } if value.has_shape() => SHAPES_FORMAT,
            _ => FIRST_FORMAT,
        };
        self.writes().iter().map(format).fold(FIRST_FORMAT, u8::max)
    }

    pub(crate) fn has_shape(&self) -> bool {
        self.writes()
            .iter()
            .any(|it| matches!(it, super::Write::Put { value, .. } if value.has_shape()))
    }

    /// Removes what a format version can't express.
    ///
    /// An increment becomes a put whose condition fails. The session records that failure under the
    /// increment's number, so no other copy can take effect, and the caller may read and write instead.
    pub(crate) fn reduce_to_format(&mut self, format: u8) {
        for write in self.writes_mut() {
            if format < INCREMENTS_FORMAT {
                write.decline_increment();
            }
            if let super::Write::Put { value, ttl, .. } = write {
                reduce_put(value, ttl, format);
            }
        }
    }
}

/// Removes from a put what a format version can't express.
#[cfg(feature = "raft")]
pub(crate) fn reduce_put(value: &mut Encoded, ttl: &mut Option<Ttl>, format: u8) {
    if format < INCREMENTS_FORMAT {
        *ttl = ttl.map(|ttl| ttl.with_deadline(ttl.deadline()));
    }
    if format < DEADLINES_FORMAT {
        *ttl = ttl.map(|ttl| ttl.with_deadline(None));
    }
    if format < SHAPES_FORMAT {
        *value = value.without_shape();
    }
}

#[cfg(feature = "node")]
mod for_older_clients {
    use std::sync::Arc;

    use crate::core::kv::history::History;
    use crate::core::kv::session::Sessions;
    use crate::core::kv::{QualifiedKey, Record, RevisionChange, StateMachine};
    use crate::core::types::clock::UnixMillis;

    impl Record {
        /// Replaces the record of a key by one without a shape.
        pub(crate) fn remove_shape(self: &mut Arc<Self>, key: &QualifiedKey) {
            if self.value.has_shape() {
                let value = self.value.without_shape();
                *self = Arc::new(Self::new(key, value, self.version, self.deadline));
            }
        }
    }

    impl RevisionChange {
        /// Removes the shapes of all values.
        pub(crate) fn remove_shapes(&mut self) {
            for event in Arc::make_mut(&mut self.events) {
                if let Some(record) = &mut event.record {
                    record.remove_shape(&event.key);
                }
            }
        }
    }

    impl StateMachine {
        /// Returns the state for a backup: only the entries that a read would find.
        ///
        /// The history has deleted and replaced values, and a restore discards it anyway, like the sessions.
        /// Later versions add only commands and their cached results, so more releases can restore the state.
        pub(crate) fn for_backup(self) -> Self {
            let log_time = self.log_time;
            Self {
                format: self.format.min(super::SHAPES_FORMAT),
                sessions: Sessions::default(),
                history: History::starting_after(self.revision),
                ..self
            }
            .without_expired(log_time)
        }

        /// Removes the entries that have expired at the log time `now`. The history must be empty.
        pub(crate) fn without_expired(mut self, now: UnixMillis) -> Self {
            let expired: Vec<_> = self.entries.expired(now).cloned().collect();
            for key in &expired {
                self.entries.remove(key);
            }
            self
        }

        /// Returns the entries in format version 1, for a backup. Takes O(n).
        ///
        /// The copy lacks the sessions and the history, which a restore discards anyway.
        pub(crate) fn in_first_format(&self) -> Self {
            let mut entries = self.entries.clone();
            for entry in self.entries.iter().filter(|it| it.record().value.has_shape()) {
                let (key, mut record) = (&entry.key(), entry.record());
                record.remove_shape(key);
                entries.insert(key, record);
            }
            let (sessions, history) = (Sessions::default(), History::starting_after(self.revision));
            Self {
                format: super::FIRST_FORMAT,
                switched_at: None,
                entries,
                sessions,
                history,
                ..*self
            }
        }
    }
}
