//! Converts the deadlines in the results of a Raft or memory store from log time to the time of day.
//!
//! The two differ by the [lag](crate::kv::StateMachine::lag_ms) once the wall clocks have stepped.

use crate::core::kv::{CommandResult, WriteResult};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Change, Entry, Page, Read};

/// Result that may contain deadlines.
pub(crate) trait WithDeadlines: Sized {
    fn deadlines(&mut self) -> impl Iterator<Item = &mut UnixMillis>;

    /// Adds the lag to each deadline. Asks for the lag only if there is one.
    fn in_wall_time(mut self, lag_ms: impl FnOnce() -> i64) -> Self {
        let lag_ms = std::cell::LazyCell::new(lag_ms);
        for deadline in self.deadlines() {
            deadline.0 = deadline.0.saturating_add_signed(*lag_ms);
        }
        self
    }
}

impl WithDeadlines for CommandResult {
    fn deadlines(&mut self) -> impl Iterator<Item = &mut UnixMillis> {
        let results = match self {
            Self::Written(result) => std::slice::from_mut(result),
            Self::Transacted(results) => results,
            _ => Default::default(),
        };
        results.iter_mut().filter_map(|result| match result {
            WriteResult::Put { deadline, .. } => deadline.as_mut(),
            _ => None,
        })
    }
}

impl WithDeadlines for Read<Option<Entry>> {
    fn deadlines(&mut self) -> impl Iterator<Item = &mut UnixMillis> {
        self.found.iter_mut().filter_map(|entry| entry.expires_at.as_mut())
    }
}

impl WithDeadlines for Read<Vec<Entry>> {
    fn deadlines(&mut self) -> impl Iterator<Item = &mut UnixMillis> {
        self.found.iter_mut().filter_map(|entry| entry.expires_at.as_mut())
    }
}

impl WithDeadlines for Read<Page> {
    fn deadlines(&mut self) -> impl Iterator<Item = &mut UnixMillis> {
        self.found.items.iter_mut().filter_map(|entry| entry.expires_at.as_mut())
    }
}

impl WithDeadlines for Change {
    fn deadlines(&mut self) -> impl Iterator<Item = &mut UnixMillis> {
        self.events.iter_mut().filter_map(|event| event.entry.as_mut()?.expires_at.as_mut())
    }
}
