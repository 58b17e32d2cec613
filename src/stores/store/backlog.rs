//! Changes that a watch has taken from its store before its reader has asked for them.
//!
//! All keys of a store share one history. Without a backlog, busy keys would push the position of a
//! quiet watch out of that history while its reader does other work.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use super::watch_cursor::missed_changes_error;
use crate::core::types::entry::{Change, Version};
use crate::core::types::error::Result;
use crate::core::types::footprint;
use crate::core::types::limits::reaches;
use crate::core::types::value::Value;
use crate::core::types::value_types::shape::SplitEncoding;

/// Memory from which on a backlog takes no further change, in bytes.
const BACKLOG_BYTES_MAX: usize = 256 << 10;
/// Estimated ratio between the memory of a table and its encoded size.
const TABLE_GROWTH: usize = 4;

#[derive(Default)]
pub(super) struct Backlog {
    items: VecDeque<Item>,
    bytes: usize,
    has_filled_up: bool,
    /// Version of the last change that the reader has got, or from which it has resumed.
    delivered: Option<Version>,
    /// Bytes that are left for this backlog and the others of a script with a memory limit.
    pub shared_room: Option<Arc<AtomicIsize>>,
}

/// Bytes that a change takes from a shared room until it is dropped.
struct Share(Arc<AtomicIsize>, isize);

impl Drop for Share {
    fn drop(&mut self) {
        self.0.fetch_add(self.1, Ordering::Relaxed);
    }
}

pub(super) fn is_used_up(shared_room: Option<&Arc<AtomicIsize>>) -> bool {
    shared_room.is_some_and(|room| room.load(Ordering::Relaxed) <= 0)
}

struct Item {
    position_before: Option<Version>,
    change: Result<Change>,
    bytes: usize,
    _share: Option<Share>,
}

impl Backlog {
    pub fn after(delivered: Option<Version>) -> Self {
        Self { delivered, ..Self::default() }
    }

    /// Returns true once after the backlog has filled up. The reader then asks the source for one more
    /// change, to learn at once whether the watch has fallen out of the history meanwhile.
    pub fn take_overflow(&mut self) -> bool {
        std::mem::replace(&mut self.has_filled_up, false) && !is_used_up(self.shared_room.as_ref())
    }

    pub fn has_room(&self) -> bool {
        !self.is_full() && !is_used_up(self.shared_room.as_ref())
    }

    fn is_full(&self) -> bool {
        reaches!(self.bytes, BACKLOG_BYTES_MAX)
    }

    /// Adds a change, or the error that ends the watch and fills the backlog.
    pub fn push(&mut self, position_before: Option<Version>, change: Result<Change>) {
        let reason = change.as_ref().err().and_then(|error| error.detail("reason")?.as_str());
        if reason == Some("compacted") && self.is_full() {
            self.items.truncate(1);
            self.items[0].change = Err(missed_changes_error(self.delivered));
            return;
        }
        let size_by = |measure: fn(&Value) -> usize| {
            change.as_ref().ok().map(|change| {
                let values = change
                    .events
                    .iter()
                    .flat_map(|event| &event.entry)
                    .map(|it| measure(&it.value));
                let keys =
                    change.events.iter().map(|event| size_of_val(event) + event.key.as_str().len());
                size_of::<Item>() + values.chain(keys).sum::<usize>()
            })
        };
        let bytes = size_by(memory_of).unwrap_or(BACKLOG_BYTES_MAX);
        let share = self.shared_room.clone().map(|room| {
            let bytes = size_by(footprint::of_value).unwrap_or(0).cast_signed();
            room.fetch_sub(bytes, Ordering::Relaxed);
            Share(room, bytes)
        });
        let had_room = !self.is_full();
        self.bytes += bytes;
        self.has_filled_up = had_room && self.is_full() && change.is_ok();
        self.items.push_back(Item { position_before, change, bytes, _share: share });
    }

    pub fn pop(&mut self) -> Option<Result<Change>> {
        let item = self.items.pop_front()?;
        self.bytes -= item.bytes;
        Some(self.deliver(item.change))
    }

    /// Records what the reader gets.
    pub fn deliver(&mut self, change: Result<Change>) -> Result<Change> {
        change.inspect(|change| self.delivered = Some(change.revision))
    }

    /// Returns the position of the reader, given that of the source.
    pub fn position(&self, of_source: Option<Version>) -> Option<Version> {
        self.items.front().map_or(of_source, |item| item.position_before)
    }
}

fn memory_of(value: &Value) -> usize {
    match value {
        Value::String(bytes) | Value::Bytes(bytes) => bytes.len(),
        Value::Table(_) => {
            SplitEncoding::new(value).map_or(0, |encoding| encoding.size()) * TABLE_GROWTH
        }
        _ => 0,
    }
}
