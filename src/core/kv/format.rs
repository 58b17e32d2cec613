//! Format versions of the replicated data.
//!
//! | version | adds |
//! |---|---|
//! | 1 | |
//! | 2 | the [shapes](crate::value) of values; a hash of its writes with each cached result |
//! | 3 | puts with a [deadline](crate::entry::Ttl::until) |
//! | 4 | increments, and their cached results; requests for puts that keep a deadline |
//!
//! New commands run only in the newest version. A state from an earlier release keeps its version
//! while it replays its log, because every member must arrive at the same bytes. One log entry then
//! switches it for good (`src/core/raft/node/format.rs`).

use super::machine::StateMachine;
use super::wire::FIRST_FORMAT;

impl StateMachine {
    /// Returns the format version of the state.
    #[must_use]
    pub const fn format(&self) -> u8 {
        self.format
    }

    /// Switches to a format version at a log index, unless an earlier entry has done so.
    #[cfg(feature = "raft")]
    pub(crate) fn switch_format(&mut self, index: u64, format: u8) {
        self.switched_at.get_or_insert(index);
        self.format = self.format.max(format);
    }

    /// Returns a new state machine as it is before the switch from an older format version.
    ///
    /// # Panics
    /// Panics if the state machine has executed a command.
    #[doc(hidden)]
    #[must_use]
    pub fn in_older_format(self, format: u8) -> Self {
        assert!(self.is_empty() && self.sessions_len() == 0, "a switch can't be undone");
        let switched_at = (format > FIRST_FORMAT).then_some(0);
        Self { format, switched_at, ..self }
    }
}

#[cfg(feature = "node")]
mod backup {
    use crate::core::kv::history::History;
    use crate::core::kv::session::Sessions;
    use crate::core::kv::{SHAPES_FORMAT, StateMachine};
    use crate::core::types::clock::UnixMillis;

    impl StateMachine {
        /// Returns the state for a backup: only the entries that a read would find.
        ///
        /// The history has deleted and replaced values, and a restore discards it anyway, like the sessions.
        /// Later versions add only commands and their cached results, so more releases can restore the state.
        pub(crate) fn for_backup(self) -> Self {
            let log_time = self.log_time;
            Self {
                format: self.format.min(SHAPES_FORMAT),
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
    }
}
