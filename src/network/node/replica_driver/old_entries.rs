//! Finds the first entry that a store has left in the other replica, for each call on that store.
//!
//! Entries that were moved or dropped leave tombstones in front of that entry, which stay while a member
//! is away. If each call passed them all again, a move would take quadratic time. So a search that
//! meets many of them continues at a *bookmark*.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::core::crdt::{Entry, LwwMap};
use crate::core::gossip::ReplicaKind;
use crate::core::kv::KeyRef;
use crate::core::types::clock::UnixMillis;

/// Number of entries that a search passes without a bookmark.
const NEAR_ENTRIES: usize = 32;

/// Time for which a bookmark counts, in milliseconds. Gossip may still bring an entry in front of it.
const BOOKMARK_MS: u64 = 1_000;

/// The bookmark of each namespace that needs one. Clones share them.
#[derive(Clone, Default)]
pub(super) struct OldEntries(Arc<Mutex<BTreeMap<(ReplicaKind, String), Bookmark>>>);

#[derive(Default)]
struct Bookmark {
    /// Key before which the namespace had no live entry.
    key: Vec<u8>,
    /// Time of the last search from the first key.
    started_at: UnixMillis,
}

impl OldEntries {
    /// Returns the first live entry of a namespace in `map`, which belongs to the replica `kind`.
    pub fn first<'a>(
        &self,
        kind: ReplicaKind,
        map: &'a LwwMap,
        keyspace: &str,
        now: UnixMillis,
    ) -> Option<&'a Entry> {
        let now = now.max(map.expiry_clock());
        let mut entries = map.rest_of_keyspace(KeyRef { keyspace, key: b"" });
        if let Some(near) = entries.by_ref().take(NEAR_ENTRIES).find(|entry| entry.is_visible(now))
        {
            return Some(near);
        }
        // Most stores have left nothing at all, and need no lock.
        entries.next()?;

        let mut bookmarks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let bookmark = bookmarks.entry((kind, keyspace.to_owned())).or_default();
        if bookmark.started_at.0.abs_diff(now.0) >= BOOKMARK_MS {
            *bookmark = Bookmark { key: Vec::new(), started_at: now };
        }
        let mut last = None;
        let found = map
            .rest_of_keyspace(KeyRef { keyspace, key: &bookmark.key })
            .inspect(|entry| last = Some(*entry))
            .find(|entry| entry.is_visible(now));
        if let Some(last) = last {
            bookmark.key = last.key().key().into();
        }
        found
    }
}
