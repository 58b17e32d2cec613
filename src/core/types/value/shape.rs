//! Shapes: what a document of JSON, Python or JavaScript has beyond its [`Value`].
//!
//! A value follows Lua: it has no null, one type for lists and maps, and one for text and bytes.
//! Each value *implies* a document:
//! - A table with exactly the keys 1 to n is a list. Any other table is a map, also the empty one.
//! - A string is text if it is UTF-8.
//!
//! A shape lists the places where a document differs from that. Stores keep it beside the value, so
//! a program that knows no shapes reads the same value with and without one.

use std::collections::BTreeMap;

use crate::core::types::error::{Error, Result};
use crate::core::types::value_types::{Table, TableKey, Value};

/// Differences between a document and the one that its value implies.
///
/// The document `{"tags": [], "owner": null}` has the value `{ tags = {} }`. Its shape is a `Map`
/// in which `tags` is a `List` and `owner` is `Null`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shape {
    /// The value describes the whole document.
    #[default]
    Implied,
    /// An item or member is null. Its table lacks the key.
    Null,
    /// The string is bytes, not text.
    Bytes,
    /// The table is a list. The map has the shapes of its items, by position from 1.
    List(BTreeMap<TableKey, Shape>),
    /// The table is a map. The map has the shapes of its members.
    Map(BTreeMap<TableKey, Shape>),
}

impl Shape {
    /// Returns the shape of a list. `parts` contains no implied shape.
    pub(crate) fn list(table: &Table, parts: BTreeMap<TableKey, Self>) -> Self {
        if parts.is_empty() && implies_list(table) { Self::Implied } else { Self::List(parts) }
    }

    /// Returns the shape of a map. `parts` contains no implied shape.
    pub(crate) fn map(table: &Table, parts: BTreeMap<TableKey, Self>) -> Self {
        if parts.is_empty() && !implies_list(table) { Self::Implied } else { Self::Map(parts) }
    }

    /// Returns the [canonical](Self::canonical) shape, or `INVALID` if it does not fit the value.
    pub(crate) fn checked(&self, value: &Value) -> Result<Self> {
        self.canonical(value).ok_or_else(|| {
            Error::invalid("the shape does not fit the value; pass the shape of this value")
        })
    }

    /// Returns the same shape without what the value implies, or None if it does not fit the value.
    pub(crate) fn canonical(&self, value: &Value) -> Option<Self> {
        match (self, value) {
            (Self::Implied, _) => Some(Self::Implied),
            (Self::Bytes, Value::String(_)) if value.as_str().is_none() => Some(Self::Implied),
            (Self::Bytes, Value::String(_)) => Some(Self::Bytes),
            (Self::Map(parts), Value::Table(table)) => {
                Some(Self::map(table, canonical_parts(table, parts)?))
            }
            (Self::List(parts), Value::Table(table)) => {
                // The keys are distinct, so they are exactly 1 to n if none is outside that range.
                let parts = canonical_parts(table, parts)?;
                let length = table.len() + null_keys(&parts).count();
                let is_position = |key: &TableKey| match key {
                    TableKey::Integer(position) => (1..=length as i64).contains(position),
                    _ => false,
                };
                let has_no_gap = table.non_array_pairs().all(|(key, _)| is_position(key))
                    && parts.keys().all(is_position);
                has_no_gap.then(|| Self::list(table, parts))
            }
            _ => None,
        }
    }
}

/// Returns true if a table without a shape is a list.
pub(crate) fn implies_list(table: &Table) -> bool {
    !table.is_empty() && table.non_array_pairs().len() == 0
}

/// Returns the keys of the items or members that are null.
pub(crate) fn null_keys(parts: &BTreeMap<TableKey, Shape>) -> impl Iterator<Item = &TableKey> {
    parts.iter().filter(|(_, shape)| **shape == Shape::Null).map(|(key, _)| key)
}

fn canonical_parts(
    table: &Table,
    parts: &BTreeMap<TableKey, Shape>,
) -> Option<BTreeMap<TableKey, Shape>> {
    let mut canonical = BTreeMap::new();
    for (key, shape) in parts {
        if matches!(key, TableKey::Float(float) if TableKey::float(*float).as_ref() != Some(key)) {
            return None;
        }
        let shape = match table.get(key.clone()) {
            Some(value) => shape.canonical(value)?,
            None => (*shape == Shape::Null).then_some(Shape::Null)?,
        };
        if shape != Shape::Implied {
            canonical.insert(key.clone(), shape);
        }
    }
    Some(canonical)
}
