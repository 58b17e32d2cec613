//! [`Document`], a value and its shape that are read in place, and the check of untrusted encodings.
//!
//! Every node checks each value that it receives or loads, so the check builds no tree. It accepts exactly
//! the bytes that the encoder writes.

use std::iter;

use crate::core::types::codec::DecodeError;
use crate::core::types::limits::VALUE_DEPTH_MAX;
use crate::core::types::value_types::TableKey;
use crate::core::types::value_types::shape::{
    Parts, SHAPE_BYTES, SHAPE_LIST, SHAPE_MAP, SHAPE_NULL, ShapeView,
};
use crate::core::types::value_types::view::{Cursor, Scalar, TableView, View};

/// A whole document, or one of its items or members.
#[derive(Clone, Copy)]
pub(crate) struct Document<'a> {
    /// None for null.
    pub value: Option<View<'a>>,
    pub shape: ShapeView<'a>,
}

impl<'a> Document<'a> {
    /// Joins the valid encodings of a value and a shape. An implied shape has no bytes.
    pub fn new(value: &'a [u8], shape: &'a [u8]) -> Self {
        Self { value: Some(Cursor::new(value).valid_value()), shape: ShapeView::new(shape) }
    }

    /// Returns true if the shape describes the value, and says nothing that the value implies.
    pub fn is_canonical(self) -> bool {
        match (self.value, self.shape) {
            (Some(_), ShapeView::Implied) | (None, ShapeView::Null) => true,
            (Some(View::Scalar(Scalar::String(bytes))), ShapeView::Bytes) => {
                str::from_utf8(bytes).is_ok()
            }
            (Some(View::Table(table)), ShapeView::Map(parts)) => {
                let is_implied = parts.count == 0 && !table.implies_list();
                !is_implied && members(table, parts).all(|(_, member)| member.is_canonical())
            }
            (Some(View::Table(table)), ShapeView::List(parts)) => {
                let is_implied = parts.count == 0 && table.implies_list();
                let mut items = (1..).map(Scalar::Integer).zip(members(table, parts));
                !is_implied
                    && items.all(|(position, (key, item))| key == position && item.is_canonical())
            }
            _ => false,
        }
    }
}

/// Returns the items or members of a table, including its nulls, sorted by key.
pub(crate) fn members<'a>(
    table: TableView<'a>,
    parts: Parts<'a>,
) -> impl Iterator<Item = (Scalar<'a>, Document<'a>)> {
    let mut values = table.sorted_pairs().peekable();
    let mut shapes = parts.iter().peekable();
    iter::from_fn(move || {
        let key_of_value = values.peek().map(|(key, _)| *key);
        let key_of_shape = shapes.peek().map(|(key, _)| *key);
        let key = key_of_value.into_iter().chain(key_of_shape).min()?;
        let value = values.next_if(|(next, _)| *next == key).map(|(_, value)| value);
        let shape = shapes.next_if(|(next, _)| *next == key).map(|(_, shape)| shape);
        Some((key, Document { value, shape: shape.unwrap_or(ShapeView::Implied) }))
    })
}

/// Checks the value at the cursor, which lies in `depth` tables.
pub(super) fn check_value(cursor: &mut Cursor<'_>, depth: usize) -> Result<(), DecodeError> {
    if !cursor.enter_table() {
        return cursor.scalar("a tag").map(drop);
    }
    if depth >= VALUE_DEPTH_MAX {
        return Err(cursor.expected("a table nested too deeply"));
    }
    let array_length = cursor.count("the length of an array part")?;
    for _ in 0..array_length {
        check_value(cursor, depth + 1)?;
    }

    // Each table has only one encoding, so the other keys must not include 1 to n + 1.
    let keys_of_array = Scalar::Integer(1)..=Scalar::Integer(array_length as i64 + 1);
    let mut previous = None;
    for _ in 0..cursor.count("the number of other keys")? {
        let key = check_key(cursor, previous)?;
        if keys_of_array.contains(&key) {
            return Err(cursor.expected("keys that are not of the array part"));
        }
        check_value(cursor, depth + 1)?;
        previous = Some(key);
    }
    Ok(())
}

/// Checks the syntax of the shape at the cursor, which lies in `depth` lists or maps.
pub(super) fn check_shape(cursor: &mut Cursor<'_>, depth: usize) -> Result<(), DecodeError> {
    match cursor.byte("a shape")? {
        SHAPE_NULL | SHAPE_BYTES => return Ok(()),
        SHAPE_LIST | SHAPE_MAP if depth < VALUE_DEPTH_MAX => {}
        _ => return Err(cursor.expected("a shape")),
    }
    let mut previous = None;
    for _ in 0..cursor.count("the number of parts")? {
        previous = Some(check_key(cursor, previous)?);
        check_shape(cursor, depth + 1)?;
    }
    Ok(())
}

/// Reads a key that must be greater than the `previous` one.
fn check_key<'a>(
    cursor: &mut Cursor<'a>,
    previous: Option<Scalar<'a>>,
) -> Result<Scalar<'a>, DecodeError> {
    let key = cursor.scalar("a table key")?;
    // NaN is no key, and the canonical form of a key such as 2.0 is the integer 2.
    if let Scalar::Float(float) = key
        && !matches!(TableKey::float(float), Some(TableKey::Float(_)))
    {
        return Err(cursor.expected("a float key that is not an integer"));
    }
    if Some(key) <= previous {
        return Err(cursor.expected("keys in order"));
    }
    Ok(key)
}
