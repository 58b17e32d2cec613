//! The results of calls as C sees them.

use std::ffi::c_char;
use std::ptr;

use plimsoll::entry::{Change, Entry, EventKind, OperationResult, Page, Read, Version};
use plimsoll::json::payload;
use plimsoll::store::Info;

use crate::memory::Arena;

/// Entry of a store.
#[repr(C)]
pub struct plimsoll_entry_t {
    pub key: *const c_char,
    /// Value as JSON.
    pub json: *const c_char,
    /// Content of a value that is bytes or text, followed by a NUL. NULL for any other value.
    pub bytes: *const c_char,
    /// Number of `bytes`, without the NUL.
    pub size: usize,
    /// Version for the option `if_version`.
    pub version: *const c_char,
    /// Unix time in seconds from which the entry counts as absent, or 0 for never.
    pub expires_at: f64,
    /// Position after which a watch misses no change. Only from `plimsoll_get` in a store with
    /// watches; otherwise NULL.
    pub position: *const c_char,
}

/// Entries in the order of their keys.
#[repr(C)]
pub struct plimsoll_page_t {
    pub items: *const *const plimsoll_entry_t,
    pub count: usize,
    /// Option `after` for the next page.
    pub cursor: *const c_char,
    /// Whether another page follows. That is possible even if this one is not full.
    pub has_more: bool,
    /// Position after which a watch misses no change, or NULL in a store without watches.
    pub position: *const c_char,
}

/// Result of one write.
#[repr(C)]
pub struct plimsoll_result_t {
    /// Version that a put has written, or NULL for another operation.
    pub version: *const c_char,
    /// Unix time in seconds at which the entry of a put expires, or 0.
    pub expires_at: f64,
    /// Whether a delete has found the key.
    pub deleted: bool,
}

/// One result for each operation.
#[repr(C)]
pub struct plimsoll_results_t {
    pub items: *const *const plimsoll_result_t,
    pub count: usize,
}

/// What has happened to a key.
#[repr(C)]
pub enum plimsoll_event_type_t {
    PLIMSOLL_EVENT_PUT = 1,
    PLIMSOLL_EVENT_DELETE = 2,
    PLIMSOLL_EVENT_EXPIRE = 3,
}

/// Change of one key.
#[repr(C)]
pub struct plimsoll_event_t {
    pub r#type: plimsoll_event_type_t,
    pub key: *const c_char,
    /// New entry after a put, otherwise NULL.
    pub entry: *const plimsoll_entry_t,
}

/// All events of one write.
#[repr(C)]
pub struct plimsoll_change_t {
    pub events: *const *const plimsoll_event_t,
    pub count: usize,
    /// Position after this change.
    pub revision: *const c_char,
}

/// Kind of a store, and what it supports.
#[repr(C)]
pub struct plimsoll_info_t {
    pub id: *const c_char,
    /// "memory", "sql", "kv.raft" or "kv.crdt".
    pub backend: *const c_char,
    /// "local", "linearizable" or "eventual".
    pub consistency: *const c_char,
    pub durable: bool,
    pub list: bool,
    pub versioned: bool,
    pub conditional_put: bool,
    pub ttl: bool,
    pub transact: bool,
    pub watch: bool,
}

fn expires_at(entry: &Entry) -> f64 {
    entry.expires_at.map_or(0.0, |time| time.0 as f64 / 1_000.0)
}

impl Arena {
    pub fn entry(&mut self, entry: &Entry, at: Option<Version>) -> plimsoll_entry_t {
        let json = payload::encode(&entry.value);
        let bytes = entry.value.as_bytes();
        plimsoll_entry_t {
            key: self.text(entry.key.as_str()),
            json: self.text(json.expect("a store returns valid values")),
            bytes: bytes.map_or(ptr::null(), |bytes| self.text(bytes)),
            size: bytes.map_or(0, <[u8]>::len),
            version: self.text(entry.version.to_string()),
            expires_at: expires_at(entry),
            position: self.optional_text(at),
        }
    }

    pub fn page(&mut self, read: &Read<Page>) -> plimsoll_page_t {
        let page = &read.found;
        let items = page.items.iter().map(|it| self.entry(it, None));
        let items = items.collect();
        plimsoll_page_t {
            items: self.pointers(items),
            count: page.items.len(),
            cursor: self.text(page.cursor.as_str()),
            has_more: page.has_more,
            position: self.optional_text(read.position),
        }
    }

    pub fn result(&mut self, result: &OperationResult) -> plimsoll_result_t {
        let entry = if let OperationResult::Put(entry) = result { Some(entry) } else { None };
        plimsoll_result_t {
            version: self.optional_text(entry.map(|entry| entry.version)),
            expires_at: entry.map_or(0.0, expires_at),
            deleted: matches!(result, OperationResult::Deleted(true)),
        }
    }

    pub fn results(&mut self, results: &[OperationResult]) -> plimsoll_results_t {
        let items = results.iter().map(|result| self.result(result)).collect();
        plimsoll_results_t { items: self.pointers(items), count: results.len() }
    }

    pub fn change(&mut self, change: &Change) -> plimsoll_change_t {
        let events = change.events.iter().map(|event| plimsoll_event_t {
            r#type: match event.kind {
                EventKind::Put => plimsoll_event_type_t::PLIMSOLL_EVENT_PUT,
                EventKind::Delete => plimsoll_event_type_t::PLIMSOLL_EVENT_DELETE,
                EventKind::Expire => plimsoll_event_type_t::PLIMSOLL_EVENT_EXPIRE,
            },
            key: self.text(event.key.as_str()),
            entry: event.entry.as_ref().map_or(ptr::null(), |entry| {
                let entry = self.entry(entry, None);
                self.array(vec![entry])
            }),
        });
        let events = events.collect();
        plimsoll_change_t {
            events: self.pointers(events),
            count: change.events.len(),
            revision: self.text(change.revision.to_string()),
        }
    }

    pub fn info(&mut self, info: &Info) -> plimsoll_info_t {
        plimsoll_info_t {
            id: self.text(info.id.as_str()),
            backend: self.text(info.backend.as_str()),
            consistency: self.text(info.consistency.as_str()),
            durable: info.durable,
            list: info.list,
            versioned: info.versioned,
            conditional_put: info.conditional_put,
            ttl: info.ttl,
            transact: info.transact,
            watch: info.watch,
        }
    }
}
