//! Estimates the memory of decoded values, which can be hundreds of times their encoded size.

use super::entry::{Entry, ListQuery};
use super::value::{Table, TableKey, Value};

/// Number of pairs for which a node of a `BTreeMap` has room.
const NODE_PAIRS: usize = 11;

/// Bytes of memory that a page may still take, or None without a limit.
pub(crate) struct PageRoom(Option<usize>);

impl PageRoom {
    pub const fn of(query: &ListQuery) -> Self {
        Self(query.memory_max)
    }

    pub fn take(&mut self, entry: &Entry) {
        if let Some(room) = &mut self.0 {
            *room = room.saturating_sub(entry.key.as_str().len() + of_value(&entry.value));
        }
    }

    pub const fn is_used_up(&self) -> bool {
        matches!(self.0, Some(0))
    }
}

/// Returns the heap memory of a value in bytes.
pub(crate) fn of_value(value: &Value) -> usize {
    match value {
        Value::String(bytes) | Value::Bytes(bytes) => bytes.len(),
        Value::Table(table) => {
            let pairs = table.non_array_pairs().map(|(key, value)| of_key(key) + of_value(value));
            let values = table.array().iter().map(of_value).chain(pairs);
            of_slots(table) + of_nulls(table) + values.sum::<usize>()
        }
        _ => 0,
    }
}

/// Returns the heap memory of the nulls of a table, without those of its inner tables.
pub(crate) fn of_nulls(table: &Table) -> usize {
    of_map::<()>(table.null_count()) + table.nulls().map(of_key).sum::<usize>()
}

/// Returns the heap memory of a table without that of its strings, nulls and inner tables.
pub(crate) fn of_slots(table: &Table) -> usize {
    // A `Vec` starts with room for four items.
    table.array().len().next_multiple_of(4) * size_of::<Value>()
        + of_map::<Value>(table.non_array_pairs().len())
}

const fn of_map<V>(pairs: usize) -> usize {
    // A full node splits into two that are half empty.
    let nodes = pairs.div_ceil(if pairs <= NODE_PAIRS { NODE_PAIRS } else { NODE_PAIRS / 2 + 1 });
    nodes * NODE_PAIRS * size_of::<(TableKey, V)>()
}

const fn of_key(key: &TableKey) -> usize {
    if let TableKey::String(bytes) = key { bytes.len() } else { 0 }
}
