//! Format versions of the replicated data, and conversions for programs that know only the first.
//!
//! | version | adds |
//! |---|---|
//! | 1 | |
//! | 2 | the [shapes](crate::value::Shape) of values; a hash of its writes with each cached result |
//!
//! A state machine starts in version 1, where its bytes and its behavior are those of the first
//! release. One log entry switches it to version 2 for good (`src/core/raft/node/format.rs`).

use super::machine::StateMachine;
use super::wire::{FIRST_FORMAT, NEWEST_FORMAT};

impl StateMachine {
    /// Returns the format version of the state.
    #[must_use]
    pub const fn format(&self) -> u8 {
        if self.switched_at.is_some() { NEWEST_FORMAT } else { FIRST_FORMAT }
    }

    /// Switches to format version 2 at a log index, unless an earlier entry has done so.
    #[cfg(any(feature = "raft", feature = "store", test))]
    pub(crate) fn switch_format(&mut self, index: u64) {
        self.switched_at.get_or_insert(index);
    }
}

#[cfg(feature = "raft")]
impl super::Action {
    /// Removes the shapes of all values. Returns false if there was none.
    pub(crate) fn remove_shapes(&mut self) -> bool {
        let writes = match self {
            Self::Write { write, .. } => std::slice::from_mut(write),
            Self::Transact { writes, .. } => writes,
            Self::Advance | Self::OpenSession => return false,
        };
        let mut had_shape = false;
        for write in writes {
            if let super::Write::Put { value, .. } = write {
                had_shape |= value.has_shape();
                *value = value.without_shape();
            }
        }
        had_shape
    }
}

#[cfg(feature = "node")]
mod for_older_clients {
    use std::sync::Arc;

    use crate::core::kv::history::History;
    use crate::core::kv::session::Sessions;
    use crate::core::kv::{QualifiedKey, Record, RevisionChange, StateMachine};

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
            Self { switched_at: None, entries, sessions, history, ..*self }
        }
    }
}
