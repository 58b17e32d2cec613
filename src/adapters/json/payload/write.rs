//! Writes the JSON of a value straight from its encoding.

use std::cell::RefCell;
use std::io::{self, Write};

use bytes::Bytes;
use serde::ser::{Serialize, SerializeMap, Serializer};

use super::{BINARY_MARK, JsonColumn, TYPE_TAG, to_hex};
use crate::core::types::error::Result;
use crate::core::types::value::Value;
use crate::core::types::value::document::{Document, members};
use crate::core::types::value_types::shape::{ShapeView, SplitEncoding};
use crate::core::types::value_types::view::{Scalar, TableView, View};

/// A value that has passed all checks. Serializing it gives the payload.
pub(crate) struct Payload<'a> {
    encoding: SplitEncoding,
    pub(super) column: JsonColumn,
    /// List that takes the bytes of the value, instead of the JSON.
    pub(super) attachments: Option<&'a RefCell<Vec<Bytes>>>,
}

impl Payload<'_> {
    /// Prepares a value for a column of text.
    ///
    /// # Errors
    /// `INVALID` if the value is over a limit.
    pub fn new(value: &Value) -> Result<Self> {
        let encoding = SplitEncoding::new(value)?;
        Ok(Self { encoding, column: JsonColumn::Text, attachments: None })
    }

    /// Returns the size of a buffer that most payloads fit into.
    pub(super) const fn size_hint(&self) -> usize {
        self.encoding.size() * 2
    }
}

impl Serialize for Payload<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let document = Document::new(&self.encoding.value, &self.encoding.shape);
        Json { document, payload: self }.serialize(serializer)
    }
}

/// A part of a payload.
#[derive(Clone, Copy)]
struct Json<'a> {
    document: Document<'a>,
    payload: &'a Payload<'a>,
}

impl<'a> Json<'a> {
    fn serialize_table<S: Serializer>(
        self,
        serializer: S,
        table: TableView<'a>,
    ) -> Result<S::Ok, S::Error> {
        let (is_list, parts) = self.document.shape.of_table(table);
        let children =
            || members(table, parts).map(|(key, document)| (key, Self { document, ..self }));
        if is_list {
            return serializer.collect_seq(children().map(|(_, item)| item));
        }

        // A table with only text keys becomes a plain object. The tag's name is plain if it is null.
        let column = self.payload.column;
        let is_plain = children().all(|(key, member)| {
            let is_null = member.document.value.is_none();
            to_name(key, column).is_some_and(|name| name != TYPE_TAG || is_null)
        });
        if is_plain {
            let named = children().filter_map(|(key, json)| Some((to_name(key, column)?, json)));
            return serializer.collect_map(named);
        }

        // Any other table becomes a tagged object with typed keys, such as `i:5` for the integer 5.
        // Its array part goes first.
        let keys_of_array = Scalar::Integer(1)..=Scalar::Integer(table.array_length as i64);
        let array = children().filter(|(key, _)| keys_of_array.contains(key));
        let others = children().filter(|(key, _)| !keys_of_array.contains(key));
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry(TYPE_TAG, "table")?;
        for (key, json) in array.chain(others) {
            object.serialize_entry(&to_typed_name(key, column), &json)?;
        }
        object.end()
    }

    fn serialize_string<S: Serializer>(
        self,
        serializer: S,
        bytes: &[u8],
    ) -> Result<S::Ok, S::Error> {
        let text = self.payload.column.storable_text(bytes);
        let is_marked = matches!(self.document.shape, ShapeView::Bytes);
        if !is_marked && let Some(text) = text {
            return serializer.serialize_str(text);
        }
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry(TYPE_TAG, "bytes")?;
        if let Some(attachments) = self.payload.attachments {
            object.serialize_entry("at", &attachments.borrow().len())?;
            attachments.borrow_mut().push(self.payload.encoding.value.slice_ref(bytes));
            return object.end();
        }
        object.serialize_entry("hex", &to_hex(bytes))?;
        if is_marked && text.is_none() {
            object.serialize_entry(BINARY_MARK, &())?;
        }
        object.end()
    }
}

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let scalar = match self.document.value {
            None => return serializer.serialize_unit(),
            Some(View::Table(table)) => return self.serialize_table(serializer, table),
            Some(View::Scalar(scalar)) => scalar,
        };
        match scalar {
            Scalar::Boolean(boolean) => serializer.serialize_bool(boolean),
            Scalar::Integer(integer) => serializer.serialize_i64(integer),
            Scalar::Float(float) if self.payload.column.can_store_number(float) => {
                serializer.serialize_f64(float)
            }
            // Tag NaN and the infinities, and for `jsonb` also negative zero.
            Scalar::Float(float) => {
                let text = if float.is_nan() { "nan".to_owned() } else { float.to_string() };
                serializer.collect_map([(TYPE_TAG, "float"), ("value", text.as_str())])
            }
            Scalar::String(bytes) => self.serialize_string(serializer, bytes),
        }
    }
}

/// Returns a table key as a JSON member name, or None if the key is not text.
fn to_name(key: Scalar<'_>, column: JsonColumn) -> Option<&str> {
    match key {
        Scalar::String(bytes) => column.storable_text(bytes),
        Scalar::Boolean(_) | Scalar::Integer(_) | Scalar::Float(_) => None,
    }
}

/// Returns a table key as text with a type prefix, such as `i:5` for the integer 5.
pub(super) fn to_typed_name(key: Scalar<'_>, column: JsonColumn) -> String {
    match key {
        Scalar::Boolean(boolean) => format!("b:{boolean}"),
        Scalar::Integer(integer) => format!("i:{integer}"),
        Scalar::Float(float) => format!("f:{float:?}"),
        Scalar::String(bytes) => match column.storable_text(bytes) {
            Some(text) => format!("s:{text}"),
            None => format!("x:{}", to_hex(bytes)),
        },
    }
}

/// Formats JSON as PostgreSQL prints `jsonb`, so that the text has the same length when it is read.
///
/// PostgreSQL puts a space after each separator and writes floats with all digits and no exponent. Every
/// float gets a fraction, because it would be read as an integer without one.
pub(super) struct JsonbFormatter;

impl serde_json::ser::Formatter for JsonbFormatter {
    fn write_f64<W: ?Sized + Write>(&mut self, writer: &mut W, float: f64) -> io::Result<()> {
        let digits = float.to_string();
        let fraction = if digits.contains('.') { "" } else { ".0" };
        write!(writer, "{digits}{fraction}")
    }

    fn begin_array_value<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        writer.write_all(if first { b"" } else { b", " })
    }

    fn begin_object_key<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        writer.write_all(if first { b"" } else { b", " })
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b": ")
    }
}
