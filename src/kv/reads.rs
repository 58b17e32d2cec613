//! Reads of the [`StateMachine`]: single keys, listings, recent changes and free space.
//!
//! A read changes nothing, and usually runs on a clone. Its argument `now` is the reader's clock,
//! which decides whether an entry has expired. If log time is later than `now`, the read uses log
//! time, so an entry that has expired for commands never reappears.

use std::sync::Arc;

use super::command::Write;
use super::history::RevisionChange;
use super::key::{KeyRef, QualifiedKey};
use super::machine::StateMachine;
use super::page::{KeyPage, PageQuery};
use super::record::Record;
use crate::clock::UnixMillis;
use crate::entry::ListQuery;
use crate::limits::REMOVALS_MAX;

/// Page of the keys and records that [`StateMachine::list`] returns.
pub type MachinePage = KeyPage<Arc<Record>>;

/// Whether writes fit into a store with a limited number of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreeSpace {
    /// The writes fit.
    Enough,
    /// The writes fit only after expired entries are removed.
    ///
    /// [`Action::making_room`](super::Action::making_room) requests that removal.
    AfterRemovals,
    /// The writes do not fit, even after removing expired entries.
    None,
}

impl StateMachine {
    /// Returns the record of a key, or None if the key is absent or has expired at `now`.
    #[must_use]
    pub fn get(&self, key: KeyRef<'_>, now: UnixMillis) -> Option<&Arc<Record>> {
        self.live_record(&key, now)
    }

    /// Returns one page of the unexpired entries of a keyspace, in key order.
    #[must_use]
    pub fn list(&self, keyspace: &str, query: &ListQuery, now: UnixMillis) -> MachinePage {
        self.list_where(keyspace, query, now, |_| true)
    }

    /// Returns one page of the entries whose key passes the filter `is_visible`.
    ///
    /// Other entries don't count towards the length of the page, so the result does not reveal them.
    #[must_use]
    pub fn list_where(
        &self,
        keyspace: &str,
        query: &ListQuery,
        now: UnixMillis,
        is_visible: impl Fn(&str) -> bool,
    ) -> MachinePage {
        // Expired entries must not reappear if the reader's clock is behind the log.
        let now = now.max(self.log_time);
        let page_query = PageQuery { keyspace, query };

        // Keep the keys of expired entries, so that the scan can stop at the end of the prefix.
        let candidates = self.entries.range(page_query.start()).map(|(key, record)| {
            let live_entry = record.is_live(now).then_some((key, record));
            (key.as_str(), live_entry)
        });
        // A page item is a key and its record. The size of the value counts towards the page limit.
        page_query.fill(candidates, is_visible, |(key, record)| {
            let value_bytes = record.value.len();
            (key.clone(), Arc::clone(record), value_bytes)
        })
    }

    /// Returns the changes after a revision, oldest first.
    ///
    /// Returns None if some of them are no longer in memory. A watcher then has to read all entries.
    pub fn changes_after(
        &self,
        revision: u64,
    ) -> Option<impl ExactSizeIterator<Item = &RevisionChange>> {
        self.history.changes_after(revision)
    }

    /// Returns whether the writes fit into a store of at most `entries_max` entries.
    #[must_use]
    pub fn free_space_for(
        &self,
        writes: &[Write],
        entries_max: usize,
        now: UnixMillis,
    ) -> FreeSpace {
        let now = now.max(self.log_time);

        // Count the new keys and the deleted live entries. An expired entry keeps its space until
        // it is evicted, so neither overwriting nor deleting it changes the count.
        let mut added = 0;
        let mut deleted = 0;
        for write in writes {
            match (write, self.entries.get(write.key())) {
                (Write::Put { .. }, None) => added += 1,
                (Write::Delete { .. }, Some(record)) if record.is_live(now) => deleted += 1,
                _ => {}
            }
        }

        let entries_after = (self.entries.len() + added).saturating_sub(deleted);
        if added == 0 || entries_after <= entries_max {
            FreeSpace::Enough
        } else if self.can_free_by_expiry(entries_after - entries_max, writes, now) {
            FreeSpace::AfterRemovals
        } else {
            FreeSpace::None
        }
    }

    /// Returns whether removing expired entries frees space for `needed` new entries.
    fn can_free_by_expiry(&self, needed: usize, writes: &[Write], now: UnixMillis) -> bool {
        // Removing an expired entry frees no space if one of the writes puts its key again.
        let is_put_again = |key: &QualifiedKey| {
            writes.iter().any(|write| matches!(write, Write::Put { .. }) && write.key() == key)
        };
        let removable_keys = self.entries.expired(now).take(REMOVALS_MAX);
        let freed_keys = removable_keys.filter(|key| !is_put_again(key));
        freed_keys.take(needed).count() == needed
    }
}
