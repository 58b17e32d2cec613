//! Pages of a listing. The state machine and CRDT replicas share this code.
//!
//! The caller iterates over sorted entries from [`PageQuery::start`] on, and [`PageQuery::fill`] collects a
//! page. The page ends when it has the requested number of entries or [`PAGE_BYTES_MAX`] bytes. So a short
//! page is not necessarily the last one; only `has_more` shows that.

use std::ops::Bound;

use super::key::{KeyRef, QualifiedKey};
use crate::core::types::entry::ListQuery;
use crate::core::types::limits::PAGE_BYTES_MAX;

/// One page of a sorted key listing, with data of type `T` for each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage<T> {
    /// Entries, in key order.
    pub items: Vec<(QualifiedKey, T)>,
    /// True if more entries follow this page.
    pub has_more: bool,
}

/// Items of a page, and whether more entries follow them.
pub(crate) struct Selection<Item> {
    pub items: Vec<Item>,
    pub has_more: bool,
}

/// Request for one page of the keys in a keyspace.
#[derive(Clone, Copy, Debug)]
pub struct PageQuery<'a> {
    /// Name of the keyspace (a named group of keys) to list.
    pub keyspace: &'a str,
    /// Key prefix to list, key to continue after, and maximum number of entries.
    pub query: &'a ListQuery,
}

impl<'a> PageQuery<'a> {
    /// Returns the lower bound of the page's keys.
    ///
    /// The first page starts at the query's key prefix. Later pages start after the previous page.
    #[must_use]
    pub fn start(self) -> Bound<KeyRef<'a>> {
        let Self { keyspace, query } = self;
        if query.after.is_empty() || query.after < query.prefix {
            Bound::Included(KeyRef { keyspace, key: &query.prefix })
        } else {
            Bound::Excluded(KeyRef { keyspace, key: &query.after })
        }
    }

    /// Builds one page of a key listing, by taking entries from `candidates` until the page is
    /// full.
    ///
    /// - `candidates` yields keys and entries in key order, beginning at [`PageQuery::start`]. It
    ///   yields None in place of an expired entry.
    /// - `is_visible` returns whether the client may see a key.
    /// - `to_item` converts an entry to `(key, data to return, value size in bytes)`.
    ///
    /// Expired and invisible entries are skipped, and do not count towards the page's size limits.
    pub fn fill<'key, Entry: Copy, Item>(
        self,
        candidates: impl Iterator<Item = (&'key str, Option<Entry>)>,
        is_visible: impl Fn(&str) -> bool,
        to_item: impl Fn(Entry) -> (QualifiedKey, Item, usize),
    ) -> KeyPage<Item> {
        let Selection { items, has_more } = self.select(candidates, is_visible, |_, entry| {
            let (key, item, value_bytes) = to_item(entry);
            ((key, item), value_bytes)
        });
        KeyPage { items, has_more }
    }

    /// Works like [`PageQuery::fill`] for any items. `to_item` also gets the key without its keyspace.
    pub(super) fn select<'key, Entry: Copy, Item>(
        self,
        candidates: impl Iterator<Item = (&'key str, Option<Entry>)>,
        is_visible: impl Fn(&str) -> bool,
        to_item: impl Fn(&str, Entry) -> (Item, usize),
    ) -> Selection<Item> {
        // Stored keys have the form "keyspace\0key", so the requested prefix needs that form too.
        let PageQuery { keyspace, query } = self;
        let qualified_prefix = [keyspace.as_bytes(), b"\0", &query.prefix].concat();
        let mut page = Selection { items: Vec::new(), has_more: false };
        let mut page_bytes = 0;

        for (qualified_key, entry_unless_expired) in candidates {
            // The candidates are sorted, so the first key without the prefix ends the listing.
            if !qualified_key.as_bytes().starts_with(&qualified_prefix) {
                break;
            }

            let Some(entry) = entry_unless_expired else { continue };
            let (_keyspace, key) = QualifiedKey::split(qualified_key);
            if !is_visible(key) {
                continue;
            }

            // This entry belongs in the listing. If the page is full, leave it for the next page.
            let is_full = page.items.len() >= query.items_max() || page_bytes >= PAGE_BYTES_MAX;
            if is_full {
                page.has_more = true;
                break;
            }

            let (item, value_bytes) = to_item(key, entry);
            page_bytes += key.len() + value_bytes;
            page.items.push(item);
        }
        page
    }
}

/// The default is a page with no entries and `has_more` set to false.
impl<T> Default for KeyPage<T> {
    fn default() -> Self {
        Self { items: Vec::new(), has_more: false }
    }
}
