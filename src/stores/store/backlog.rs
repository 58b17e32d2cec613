//! Changes that a watch has taken from its store before its reader has asked for them.
//!
//! All keys of a store share one history. Without a backlog, busy keys would push the position of a
//! quiet watch out of that history while its reader does other work.

use std::collections::VecDeque;

use super::watch_cursor::missed_changes_error;
use crate::core::types::entry::{Change, Shapes, Version};
use crate::core::types::error::Result;
use crate::core::types::limits::reaches;
use crate::core::types::value::{Encoded, Value};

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
    /// Shapes of the last change that the reader has got.
    pub shapes: Shapes,
}

struct Item {
    position_before: Option<Version>,
    change: Result<Change>,
    shapes: Shapes,
    bytes: usize,
}

impl Backlog {
    pub fn after(delivered: Option<Version>) -> Self {
        Self { delivered, ..Self::default() }
    }

    /// Returns true once after the backlog has filled up. The reader then asks the source for one more
    /// change, to learn at once whether the watch has fallen out of the history meanwhile.
    pub const fn take_overflow(&mut self) -> bool {
        std::mem::replace(&mut self.has_filled_up, false)
    }

    pub fn has_room(&self) -> bool {
        !reaches!(self.bytes, BACKLOG_BYTES_MAX)
    }

    /// Adds a change, or the error that ends the watch and fills the backlog.
    pub fn push(
        &mut self,
        position_before: Option<Version>,
        change: Result<Change>,
        shapes: Shapes,
    ) {
        let reason = change.as_ref().err().and_then(|error| error.detail("reason")?.as_str());
        if reason == Some("compacted") && !self.has_room() {
            self.items.truncate(1);
            self.items[0].change = Err(missed_changes_error(self.delivered));
            return;
        }
        let bytes = change.as_ref().map_or(BACKLOG_BYTES_MAX, |change| {
            let values =
                change.events.iter().flat_map(|event| &event.entry).map(|it| memory_of(&it.value));
            let keys =
                change.events.iter().map(|event| size_of_val(event) + event.key.as_str().len());
            size_of::<Item>() + values.chain(keys).sum::<usize>()
        });
        let had_room = self.has_room();
        self.bytes += bytes;
        self.has_filled_up = had_room && !self.has_room() && change.is_ok();
        self.items.push_back(Item { position_before, change, shapes, bytes });
    }

    pub fn pop(&mut self) -> Option<Result<Change>> {
        let item = self.items.pop_front()?;
        self.bytes -= item.bytes;
        Some(self.deliver(item.change, item.shapes))
    }

    /// Records what the reader gets.
    pub fn deliver(&mut self, change: Result<Change>, shapes: Shapes) -> Result<Change> {
        change.inspect(|change| (self.delivered, self.shapes) = (Some(change.revision), shapes))
    }

    /// Returns the position of the reader, given that of the source.
    pub fn position(&self, of_source: Option<Version>) -> Option<Version> {
        self.items.front().map_or(of_source, |item| item.position_before)
    }
}

fn memory_of(value: &Value) -> usize {
    match value {
        Value::String(bytes) => bytes.len(),
        Value::Table(_) => Encoded::new(value).map_or(0, |it| it.len()) * TABLE_GROWTH,
        _ => 0,
    }
}
