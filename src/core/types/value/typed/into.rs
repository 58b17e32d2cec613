//! Converts Rust types to values, as a serializer for serde.
//!
//! `None` has no value. In a struct, map or tuple, its key is absent. Elsewhere it is an error.

use std::cell::Cell;

use serde::ser::{self, Serialize};

use super::{NO_VALUE, item_key, too_deep_error};
use crate::core::types::limits::VALUE_DEPTH_MAX;
use crate::core::types::value::{ConversionError, Table, TableKey, Value};

type Result<T> = std::result::Result<T, ConversionError>;

/// Result of serializing Rust data. It is `Ok(None)` for Rust's `None`, which no [`Value`] represents.
type SerializeResult = Result<Option<Value>>;

/// Least size of the encoding of all members so far, and the size at which the conversion stops.
pub(super) struct Size {
    pub bytes: Cell<usize>,
    pub bytes_max: usize,
}

/// Converts a Rust type to a value.
pub(super) fn value_of<T: Serialize + ?Sized>(value: &T, size: &Size) -> SerializeResult {
    value.serialize(ValueSerializer { depth: 0, size })
}

/// Serializes one value.
#[derive(Clone, Copy)]
struct ValueSerializer<'a> {
    /// Nesting depth of the value; 0 at the top level.
    depth: usize,
    size: &'a Size,
}

impl<'a> ValueSerializer<'a> {
    /// Returns a builder for a table one level deeper, or an error at the depth limit.
    fn start_table(self) -> Result<TableBuilder<'a>> {
        let depth = self.depth + 1;
        if depth > VALUE_DEPTH_MAX {
            return Err(too_deep_error());
        }
        let inner = Self { depth, ..self };
        Ok(TableBuilder { table: Table::new(), items: 0, pending_key: None, inner, variant: None })
    }

    /// Returns a builder for the fields of an enum variant. The result is `{variant = {fields}}`.
    fn start_variant(self, variant: &'static str) -> Result<TableBuilder<'a>> {
        let outer = self.start_table()?;
        Ok(TableBuilder { variant: Some(variant), ..outer.inner.start_table()? })
    }
}

/// Converts an integer of any size.
fn integer(value: impl TryInto<i64> + std::fmt::Display + Copy) -> SerializeResult {
    match value.try_into() {
        Ok(integer) => Ok(Some(Value::Integer(integer))),
        Err(_) => Err(ConversionError::new(format!(
            "{value} does not fit into a signed 64-bit integer; use a string"
        ))),
    }
}

impl<'a> ser::Serializer for ValueSerializer<'a> {
    type Ok = Option<Value>;
    type Error = ConversionError;
    type SerializeSeq = TableBuilder<'a>;
    type SerializeTuple = TableBuilder<'a>;
    type SerializeTupleStruct = TableBuilder<'a>;
    type SerializeTupleVariant = TableBuilder<'a>;
    type SerializeMap = TableBuilder<'a>;
    type SerializeStruct = TableBuilder<'a>;
    type SerializeStructVariant = TableBuilder<'a>;

    fn serialize_bool(self, value: bool) -> SerializeResult {
        Ok(Some(value.into()))
    }

    fn serialize_i8(self, value: i8) -> SerializeResult {
        integer(value)
    }

    fn serialize_i16(self, value: i16) -> SerializeResult {
        integer(value)
    }

    fn serialize_i32(self, value: i32) -> SerializeResult {
        integer(value)
    }

    fn serialize_i64(self, value: i64) -> SerializeResult {
        integer(value)
    }

    fn serialize_i128(self, value: i128) -> SerializeResult {
        integer(value)
    }

    fn serialize_u8(self, value: u8) -> SerializeResult {
        integer(value)
    }

    fn serialize_u16(self, value: u16) -> SerializeResult {
        integer(value)
    }

    fn serialize_u32(self, value: u32) -> SerializeResult {
        integer(value)
    }

    fn serialize_u64(self, value: u64) -> SerializeResult {
        integer(value)
    }

    fn serialize_u128(self, value: u128) -> SerializeResult {
        integer(value)
    }

    fn serialize_f32(self, value: f32) -> SerializeResult {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> SerializeResult {
        Ok(Some(value.into()))
    }

    fn serialize_char(self, value: char) -> SerializeResult {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> SerializeResult {
        Ok(Some(value.into()))
    }

    fn serialize_bytes(self, value: &[u8]) -> SerializeResult {
        Ok(Some(value.into()))
    }

    fn serialize_none(self) -> SerializeResult {
        Ok(None)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> SerializeResult {
        value.serialize(self)
    }

    fn serialize_unit(self) -> SerializeResult {
        Ok(Some(self.start_table()?.table.into()))
    }

    fn serialize_unit_struct(self, _: &'static str) -> SerializeResult {
        self.serialize_unit()
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> SerializeResult {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> SerializeResult {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> SerializeResult {
        // The variant becomes the table `{variant = content}`.
        let mut builder = self.start_table()?;
        builder.field(variant.into(), value)?;

        // For `None` as content, store only the name, as for a unit variant.
        let has_content = !builder.table.is_empty();
        if has_content { builder.finish() } else { self.serialize_str(variant) }
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<TableBuilder<'a>> {
        self.start_table()
    }

    fn serialize_tuple(self, _: usize) -> Result<TableBuilder<'a>> {
        self.start_table()
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<TableBuilder<'a>> {
        self.start_table()
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<TableBuilder<'a>> {
        self.start_variant(variant)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<TableBuilder<'a>> {
        self.start_table()
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<TableBuilder<'a>> {
        self.start_table()
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<TableBuilder<'a>> {
        self.start_variant(variant)
    }
}

/// Collects the content of a table.
struct TableBuilder<'a> {
    table: Table,
    /// Number of list or tuple items so far, including skipped `None` items.
    items: usize,
    /// Map key that waits for its value. Serde passes keys and values in separate calls.
    pending_key: Option<TableKey>,
    /// Serializer for the values of the table.
    inner: ValueSerializer<'a>,
    /// Name of the enum variant, if the builder collects the fields of a variant.
    variant: Option<&'static str>,
}

impl TableBuilder<'_> {
    /// Serializes the value for a table key, and adds the key to any error.
    fn value_at<T: Serialize + ?Sized>(&self, key: &TableKey, value: &T) -> SerializeResult {
        value.serialize(self.inner).map_err(|error| self.add_variant(error.at(key)))
    }

    /// Inserts a key with its value. A Rust `None` inserts nothing.
    fn field<T: Serialize + ?Sized>(&mut self, key: TableKey, value: &T) -> Result<()> {
        let Some(value) = self.value_at(&key, value)? else { return Ok(()) };

        // The members of an inner table have counted themselves. A position takes no room.
        let key_bytes = if let TableKey::String(name) = &key { 2 + name.len() } else { 0 };
        let value_bytes = match &value {
            Value::Table(_) => 3,
            Value::String(string) | Value::Bytes(string) => 2 + string.len(),
            Value::Boolean(_) | Value::Integer(_) | Value::Float(_) => 1,
        };
        let size = self.inner.size;
        size.bytes.set(size.bytes.get() + key_bytes + value_bytes);
        if size.bytes.get() > size.bytes_max {
            return Err(ConversionError::new("the value is too large"));
        }
        self.table.insert(key, value);
        Ok(())
    }

    /// Inserts a list or tuple item under the next position. A Rust `None` leaves the position empty.
    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        self.items += 1;
        self.field(item_key(self.items - 1), value)
    }

    fn finish(self) -> SerializeResult {
        let table = Value::from(self.table);
        Ok(Some(match self.variant {
            None => table,
            Some(variant) => Table::from_iter([(variant, table)]).into(),
        }))
    }

    /// Records in an error that it occurred inside the enum variant, if a variant is being built.
    fn add_variant(&self, error: ConversionError) -> ConversionError {
        match self.variant {
            None => error,
            Some(variant) => error.at(&variant.into()),
        }
    }
}

impl ser::SerializeTuple for TableBuilder<'_> {
    type Ok = Option<Value>;
    type Error = ConversionError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        self.item(value)
    }

    fn end(self) -> SerializeResult {
        self.finish()
    }
}

impl ser::SerializeTupleStruct for TableBuilder<'_> {
    type Ok = Option<Value>;
    type Error = ConversionError;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        self.item(value)
    }

    fn end(self) -> SerializeResult {
        self.finish()
    }
}

impl ser::SerializeTupleVariant for TableBuilder<'_> {
    type Ok = Option<Value>;
    type Error = ConversionError;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        self.item(value)
    }

    fn end(self) -> SerializeResult {
        self.finish()
    }
}

impl ser::SerializeStruct for TableBuilder<'_> {
    type Ok = Option<Value>;
    type Error = ConversionError;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<()> {
        self.field(name.into(), value)
    }

    fn end(self) -> SerializeResult {
        self.finish()
    }
}

impl ser::SerializeStructVariant for TableBuilder<'_> {
    type Ok = Option<Value>;
    type Error = ConversionError;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<()> {
        self.field(name.into(), value)
    }

    fn end(self) -> SerializeResult {
        self.finish()
    }
}

impl ser::SerializeSeq for TableBuilder<'_> {
    type Ok = Option<Value>;
    type Error = ConversionError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        self.item(value)?;
        // Each item of a list needs a value, because a table can't store the length in another way.
        if self.table.len() < self.items {
            return Err(ConversionError::new(NO_VALUE).at(&item_key(self.items - 1)));
        }
        Ok(())
    }

    fn end(self) -> SerializeResult {
        self.finish()
    }
}

impl ser::SerializeMap for TableBuilder<'_> {
    type Ok = Option<Value>;
    type Error = ConversionError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        let key = to_key(value_of(value, self.inner.size)?)?;
        if self.table.get(key.clone()).is_some() {
            return Err(ConversionError::new("the key occurs twice").at(&key));
        }
        self.pending_key = Some(key);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        let key = self.pending_key.take().expect("serde writes each key before its value");
        self.field(key, value)
    }

    fn end(self) -> SerializeResult {
        self.finish()
    }
}

/// Converts a serialized map key into a [`TableKey`], or returns an error if its type is not allowed.
fn to_key(value: Option<Value>) -> Result<TableKey> {
    match value {
        None => Err(ConversionError::new("None can't be a key")),
        Some(Value::Table(_)) => Err(ConversionError::new("a table can't be a key")),
        Some(value) => {
            TableKey::from_value(value).ok_or_else(|| ConversionError::new("NaN can't be a key"))
        }
    }
}
