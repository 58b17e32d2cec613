//! The link between an engine and its locks and updates, which each handle of the engine carries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::lock_lines::Lines;
use super::update_turns::Turns;
use crate::adapters::process_end::Witness;
use crate::core::types::clock::UnixMillis;
use crate::core::types::limits::LOCK_RELEASE_MS_MAX;

/// Defaults of `raft.clock_bound` and `raft.election_timeout`.
const DEFAULT_TIMING: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(1)];

/// The part of an engine that its locks and updates need.
pub(crate) struct LockContext {
    /// Maximum difference between the clocks of the voters.
    pub(crate) clock_bound: Duration,
    /// Maximum time for a round trip between the voters. A longer one elects no leader.
    pub(crate) election_timeout: Duration,
    /// This process, if the Raft stores are in a folder without peers.
    pub(crate) witness: Option<Witness>,
    /// True once the engine closes. The task of each lock has a receiver.
    pub(super) is_closing: watch::Sender<bool>,
    /// Lines by the id of their store.
    lines: Mutex<BTreeMap<String, Arc<Lines>>>,
    pub(super) updates: Turns,
    /// The store of the handle, if it is explored. It has locks and a clock of its own.
    #[cfg(feature = "explore")]
    pub(crate) explored: Option<super::explorer::ExploredStore>,
}

impl Default for LockContext {
    /// Returns the context for a cluster with the default options.
    fn default() -> Self {
        Self {
            clock_bound: DEFAULT_TIMING[0],
            election_timeout: DEFAULT_TIMING[1],
            witness: None,
            is_closing: watch::Sender::new(false),
            lines: Mutex::default(),
            updates: Turns::default(),
            #[cfg(feature = "explore")]
            explored: None,
        }
    }
}

impl LockContext {
    /// Returns the clock bound and the election timeout of the cluster, or greater configured ones.
    pub(super) fn timing(&self, announced: Option<[Duration; 2]>) -> [Duration; 2] {
        let own = [self.clock_bound, self.election_timeout];
        let Some(announced) = announced else { return own };
        [0, 1].map(|i| {
            if own[i] == DEFAULT_TIMING[i] { announced[i] } else { announced[i].max(own[i]) }
        })
    }

    /// Returns the virtual time, if the store is explored.
    pub(super) fn virtual_time(&self) -> Option<UnixMillis> {
        #[cfg(feature = "explore")]
        if let Some(store) = &self.explored {
            return Some(crate::core::types::clock::Clock::now(&store.explorer));
        }
        None
    }

    /// Tells an explored store that the engine handles the errors of the next call.
    pub(super) fn announce_retries(&self) {
        #[cfg(feature = "explore")]
        if let Some(store) = &self.explored {
            store.explorer.with_run(|run| run.is_next_call_retried = true);
        }
    }

    pub(super) fn lines(&self, store_id: &str) -> Arc<Lines> {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(lines.entry(store_id.to_owned()).or_default())
    }

    /// Ends all locks, and waits for the releases that are under way.
    pub(crate) async fn close(&self) {
        self.is_closing.send_replace(true);
        // An engine without locks needs no timer.
        if !self.is_closing.is_closed() {
            _ = timeout(Duration::from_millis(LOCK_RELEASE_MS_MAX), self.is_closing.closed()).await;
        }
    }
}
