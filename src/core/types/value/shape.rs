//! Shapes: what a document of JSON, Python or JavaScript has beyond its [`Value`].
//!
//! A value follows Lua: it has no null, one type for lists and maps, and one for text and bytes.
//! Each value *implies* a document:
//! - A table with exactly the keys 1 to n is a list. Any other table is a map, also the empty one.
//! - A string is text if it is UTF-8.
//!
//! A shape lists the places where a document differs from that. Stores keep it beside the value, so
//! a program that knows no shapes reads the same value with and without one.
//!
//! Like a table, a shape from a store or a parser is *packed*: it is only its encoding. Programs match on
//! shapes, so every public function unpacks a shape before it returns it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::core::types::error::{Error, Result};
use crate::core::types::value_types::view::{Cursor, IS_VALID, Scalar};
use crate::core::types::value_types::{Table, TableKey, Value};

pub(super) const SHAPE_NULL: u8 = 1;
pub(super) const SHAPE_BYTES: u8 = 2;
pub(super) const SHAPE_LIST: u8 = 3;
pub(super) const SHAPE_MAP: u8 = 4;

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
    /// A list or map that is still encoded. Only the engine sees this form.
    #[doc(hidden)]
    Packed(Arc<PackedShape>),
}

/// The canonical encoding of the shape of a table.
pub struct PackedShape {
    pub(super) encoding: Bytes,
    /// Encoding of the table that the shape is known to fit.
    table: Bytes,
    unpacked: OnceLock<Shape>,
}

/// A shape in a valid encoding.
#[derive(Clone, Copy)]
pub(crate) enum ShapeView<'a> {
    Implied,
    Null,
    Bytes,
    List(Parts<'a>),
    Map(Parts<'a>),
}

/// The shapes of the items or members in a valid encoding.
#[derive(Clone, Copy, Default)]
pub(crate) struct Parts<'a> {
    pub count: usize,
    /// Bytes from the first key on.
    bytes: &'a [u8],
}

impl Shape {
    /// Wraps the encoding of a canonical shape that fits the encoded value. An implied shape has no bytes.
    pub(crate) fn packed(value: &Bytes, encoding: Bytes) -> Self {
        match encoding.first() {
            None => Self::Implied,
            Some(&SHAPE_BYTES) => Self::Bytes,
            Some(_) => {
                let table = value.clone();
                Self::Packed(Arc::new(PackedShape { encoding, table, unpacked: OnceLock::new() }))
            }
        }
    }

    /// Returns the shape in the form that programs know.
    pub(crate) fn unpacked(&self) -> &Self {
        match self {
            Self::Packed(packed) => packed.unpacked.get_or_init(|| packed.unpack()),
            shape => shape,
        }
    }

    /// Works like [`Shape::unpacked`], but keeps no copy.
    pub(crate) fn into_unpacked(self) -> Self {
        match self {
            Self::Packed(packed) => packed.unpack(),
            shape => shape,
        }
    }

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
            (Self::Packed(packed), Value::Table(table))
                if table.encoding() == Some(&packed.table) =>
            {
                Some(self.clone())
            }
            (Self::Packed(_), _) => self.unpacked().canonical(value),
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

impl PackedShape {
    fn unpack(&self) -> Shape {
        self.read(&mut Cursor::new(&self.encoding))
    }

    fn read(&self, cursor: &mut Cursor<'_>) -> Shape {
        let with_parts = match cursor.byte("a shape").expect(IS_VALID) {
            SHAPE_NULL => return Shape::Null,
            SHAPE_BYTES => return Shape::Bytes,
            SHAPE_LIST => Shape::List,
            _ => Shape::Map,
        };
        let mut parts = BTreeMap::new();
        for _ in 0..cursor.valid_count() {
            let key = TableKey::of_scalar(cursor.valid_scalar(), &self.encoding);
            parts.insert(key, self.read(cursor));
        }
        with_parts(parts)
    }
}

impl PartialEq for PackedShape {
    fn eq(&self, other: &Self) -> bool {
        self.encoding == other.encoding
    }
}

impl Eq for PackedShape {}

impl fmt::Debug for PackedShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.unpack().fmt(f)
    }
}

impl<'a> ShapeView<'a> {
    /// Reads a valid encoding. An implied shape has no bytes.
    pub fn new(encoding: &'a [u8]) -> Self {
        if encoding.is_empty() { Self::Implied } else { Self::read(&mut Cursor::new(encoding)) }
    }

    fn read(cursor: &mut Cursor<'a>) -> Self {
        let with_parts = match cursor.byte("a shape").expect(IS_VALID) {
            SHAPE_NULL => return Self::Null,
            SHAPE_BYTES => return Self::Bytes,
            SHAPE_LIST => Self::List,
            _ => Self::Map,
        };
        let count = cursor.valid_count();
        let bytes = cursor.rest();
        for _ in 0..count {
            cursor.valid_scalar();
            Self::read(cursor);
        }
        with_parts(Parts { count, bytes })
    }
}

impl<'a> Parts<'a> {
    /// Returns the keys with their shapes, sorted by key.
    pub fn iter(self) -> impl Iterator<Item = (Scalar<'a>, ShapeView<'a>)> {
        let mut cursor = Cursor::new(self.bytes);
        (0..self.count).map(move |_| {
            let key = cursor.valid_scalar();
            (key, ShapeView::read(&mut cursor))
        })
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
