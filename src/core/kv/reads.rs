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
use super::packed::Packed;
use super::page::{KeyPage, PageQuery};
use super::record::Record;
#[cfg(feature = "store")]
use super::{packed::Unpacked, page::Selection};
use crate::core::types::clock::UnixMillis;
#[cfg(feature = "store")]
use crate::core::types::entry::Key;
use crate::core::types::entry::ListQuery;
use crate::core::types::limits::{REMOVALS_MAX, limit};

/// Page of the keys and records that [`StateMachine::list`] returns.
pub type MachinePage = KeyPage<Arc<Record>>;

/// Result of checking whether a store has enough free capacity for some writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreeSpace {
    /// The store has enough free capacity for the writes.
    Enough,
    /// The store has room for the writes only if it first removes expired entries.
    ///
    /// To have them removed, call [`Action::making_room`](super::Action::making_room) before
    /// writing.
    AfterRemovals,
    /// The store has no free space for the writes, even if it removes expired entries.
    None,
}

impl StateMachine {
    /// Returns the earliest deadline among the entries with a selected key.
    #[cfg(all(feature = "node", feature = "store"))]
    pub(crate) fn next_deadline_of(
        &self,
        is_selected: impl Fn(&super::QualifiedKey) -> bool,
    ) -> Option<UnixMillis> {
        let key = self.entries.expired(UnixMillis(u64::MAX)).find(|key| is_selected(key))?;
        self.entries.get(key)?.deadline()
    }

    /// Returns the record of a key, or None if the key is absent or has expired at `now`.
    #[must_use]
    pub fn record(&self, key: KeyRef<'_>, now: UnixMillis) -> Option<Arc<Record>> {
        self.live_entry(&key.to_bytes(), now).map(Packed::record)
    }

    /// Borrows what [`StateMachine::record`] returns.
    ///
    /// The entry keeps that record until its key changes, which doubles the memory of a small entry.
    #[must_use]
    pub fn get(&self, key: KeyRef<'_>, now: UnixMillis) -> Option<&Arc<Record>> {
        self.live_entry(&key.to_bytes(), now).map(Packed::kept_record)
    }

    /// Returns one page of the unexpired entries of a keyspace, in key order.
    #[must_use]
    pub fn list(&self, keyspace: &str, query: &ListQuery, now: UnixMillis) -> MachinePage {
        self.list_where(keyspace, query, now, |_| true)
    }

    /// Returns one page of the entries whose key passes the filter `may_read_key`.
    ///
    /// Other entries don't count towards the length of the page, so the result does not reveal them.
    #[must_use]
    pub fn list_where(
        &self,
        keyspace: &str,
        query: &ListQuery,
        now: UnixMillis,
        may_read_key: impl Fn(&str) -> bool,
    ) -> MachinePage {
        let page_query = PageQuery { keyspace, query };
        page_query.fill(self.candidates(page_query, now), may_read_key, |entry| {
            let record =
                if query.omits_values { entry.record_without_value() } else { entry.record() };
            let value_bytes = record.value.len();
            (entry.key(), record, value_bytes)
        })
    }

    /// Works like [`StateMachine::record`], for a store.
    #[cfg(feature = "store")]
    pub(crate) fn unpack(&self, key: KeyRef<'_>, now: UnixMillis) -> Option<Unpacked> {
        self.live_entry(&key.to_bytes(), now).map(Packed::unpack)
    }

    /// Works like [`StateMachine::list_where`], for a store.
    #[cfg(feature = "store")]
    pub(crate) fn unpack_page(
        &self,
        page_query: PageQuery<'_>,
        now: UnixMillis,
        may_read_key: impl Fn(&str) -> bool,
    ) -> Selection<(Key, Unpacked)> {
        page_query.select(self.candidates(page_query, now), may_read_key, |key, entry| {
            let unpacked = if page_query.query.omits_values {
                entry.unpack_without_value()
            } else {
                entry.unpack()
            };
            let value_bytes = unpacked.value.len();
            ((Key::new(key).expect("a stored key is valid"), unpacked), value_bytes)
        })
    }

    /// Returns the keys from the start of a page on, each with its entry unless that has expired.
    fn candidates<'a>(
        &'a self,
        page_query: PageQuery<'a>,
        now: UnixMillis,
    ) -> impl Iterator<Item = (&'a str, Option<&'a Packed>)> {
        // If the reader's clock is behind ours, use ours, so that expired entries don't reappear.
        let now = now.max(self.log_time);
        let entries = self.entries.range(page_query.start());
        entries.map(move |it| (it.key_text(), it.is_live(now).then_some(it)))
    }

    /// Returns the qualified keys of the unexpired entries, in order.
    #[cfg(feature = "node")]
    pub(crate) fn keys_from<'a>(
        &'a self,
        start: std::ops::Bound<KeyRef<'a>>,
        now: UnixMillis,
    ) -> impl Iterator<Item = &'a str> {
        self.entries.range(start).filter(move |it| it.is_live(now)).map(Packed::key_text)
    }

    /// Returns the memory that this copy takes beside a later state, as the quota counts it.
    #[cfg(feature = "node")]
    pub(crate) fn bytes_not_shared_with(&self, later: &Self) -> u64 {
        self.entries.bytes_not_shared_with(&later.entries)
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

    /// Counts the entries that have expired at `now`, up to `most`.
    #[cfg(feature = "raft")]
    pub(crate) fn count_expired(&self, now: UnixMillis, most: usize) -> usize {
        self.entries.expired(now).take(most).count()
    }

    /// Returns true if the expired entries take this many bytes, or are too many to add up.
    #[cfg(feature = "raft")]
    pub(crate) fn may_free(&self, bytes: u64, now: UnixMillis) -> bool {
        let (now, most) = (now.max(self.log_time), limit!(REMOVALS_MAX));
        let expired = self.entries.expired(now).filter_map(|key| self.entries.get(key));
        self.count_expired(now, most) == most
            || expired.map(Packed::data_bytes).sum::<u64>() >= bytes
    }

    /// Checks whether there is enough free space for `writes`, given a capacity of `entries_max`
    /// entries.
    #[must_use]
    pub fn free_space_for(
        &self,
        writes: &[Write],
        entries_max: usize,
        now: UnixMillis,
    ) -> FreeSpace {
        // If the caller's clock is behind ours, use ours to decide which entries have expired.
        let now = now.max(self.log_time);

        // The writes fit if they add no key, or if the store stays within its limit.
        let KeyCounts { added, deleted } = self.count_added_and_deleted_keys(writes, now);
        let entries_after_writes = (self.entries.len() + added).saturating_sub(deleted);
        if added == 0 || entries_after_writes <= entries_max {
            return FreeSpace::Enough;
        }

        // Expired entries take up space until they are removed, so removing them may make room.
        let excess_entries = entries_after_writes - entries_max;
        if self.can_free_by_removing_expired(excess_entries, writes, now) {
            FreeSpace::AfterRemovals
        } else {
            FreeSpace::None
        }
    }

    fn count_added_and_deleted_keys(&self, writes: &[Write], now: UnixMillis) -> KeyCounts {
        let mut counts = KeyCounts { added: 0, deleted: 0 };
        for write in writes {
            match (write, self.entries.get(write.key())) {
                // Overwriting a record takes no extra space, even if the record has expired.
                (Write::Put { .. }, None) => counts.added += 1,
                // Deleting an expired record does nothing, so it frees no space.
                (Write::Delete { .. }, Some(record)) if record.is_live(now) => counts.deleted += 1,
                _ => {}
            }
        }
        counts
    }

    /// Returns true if removing expired keys would make room for `needed_entries` new keys.
    fn can_free_by_removing_expired(
        &self,
        needed_entries: usize,
        writes: &[Write],
        now: UnixMillis,
    ) -> bool {
        // Removing an expired key frees no space if one of the writes puts that key back.
        let is_put_back = |key: &QualifiedKey| {
            writes.iter().any(|write| matches!(write, Write::Put { .. }) && write.key() == key)
        };

        // One command can only remove the first `REMOVALS_MAX` expired keys.
        let removable_keys = self.entries.expired(now).take(limit!(REMOVALS_MAX));
        let freed_keys = removable_keys.filter(|key| !is_put_back(key));

        // To save time, we stop counting as soon as we have enough.
        let freed_entries = freed_keys.take(needed_entries).count();
        freed_entries >= needed_entries
    }
}

/// Effect of a list of writes on the number of keys in the store.
struct KeyCounts {
    added: usize,
    deleted: usize,
}
