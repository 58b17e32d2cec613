//! Converts values to Rust types, as a deserializer for serde.
//!
//! Most types read the value as it is. This module has special rules for options, enums, tuples with
//! absent items, and floats that are stored as integers.

use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, MapAccess,
    SeqAccess, Unexpected, VariantAccess, Visitor,
};
use serde::forward_to_deserialize_any;

use super::{item_key, too_deep_error};
use crate::core::types::limits::VALUE_DEPTH_MAX;
use crate::core::types::value::{ConversionError, Table, TableKey, Value};

/// The error for a table or value that does not describe an enum variant.
const NO_VARIANT: &str =
    "expected the name of an enum variant, or a table with this name as its only key";

type Result<T> = std::result::Result<T, ConversionError>;

/// Rust type into which the key-value pairs of a table are deserialized.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Map,
    Struct,
}

/// Deserializes one value or key.
#[derive(Clone, Copy)]
pub(super) struct ValueDeserializer<'de> {
    input: Input<'de>,
    /// Nesting depth of the value; 0 at the top level.
    depth: usize,
}

/// Input of the deserializer, borrowed from a [`Value`] or a [`TableKey`].
#[derive(Clone, Copy)]
enum Input<'de> {
    /// No value: the table lacks this tuple item, or an enum variant is given by its name alone.
    Missing,
    Boolean(bool),
    Integer(i64),
    Float(f64),
    String(&'de [u8]),
    Table(&'de Table),
}

impl<'de> From<&'de Value> for Input<'de> {
    fn from(value: &'de Value) -> Self {
        match value {
            Value::Boolean(boolean) => Self::Boolean(*boolean),
            Value::Integer(integer) => Self::Integer(*integer),
            Value::Float(float) => Self::Float(*float),
            Value::String(bytes) | Value::Bytes(bytes) => Self::String(bytes),
            Value::Table(table) => Self::Table(table),
        }
    }
}

impl<'de> From<&'de TableKey> for Input<'de> {
    fn from(key: &'de TableKey) -> Self {
        match key {
            TableKey::Boolean(boolean) => Self::Boolean(*boolean),
            TableKey::Integer(integer) => Self::Integer(*integer),
            TableKey::Float(float) => Self::Float(*float),
            TableKey::String(bytes) => Self::String(bytes),
        }
    }
}

impl<'de> ValueDeserializer<'de> {
    pub(super) fn new(value: &'de Value) -> Self {
        Self { input: value.into(), depth: 0 }
    }

    /// Creates the deserializer for a key or value of this table.
    const fn nested(self, input: Input<'_>) -> ValueDeserializer<'_> {
        ValueDeserializer { input, depth: self.depth + 1 }
    }

    /// Returns the table, or an error if the value has another type.
    fn table(self, expected: &dyn de::Expected) -> Result<&'de Table> {
        match self.input {
            Input::Table(_) if self.depth >= VALUE_DEPTH_MAX => Err(too_deep_error()),
            Input::Table(table) => Ok(table),
            _ => Err(self.unexpected(expected)),
        }
    }

    /// Returns the error for a value of the wrong type.
    fn unexpected(self, expected: &dyn de::Expected) -> ConversionError {
        let unexpected = match self.input {
            Input::Missing => return ConversionError::new("the value is missing"),
            Input::Boolean(boolean) => Unexpected::Bool(boolean),
            Input::Integer(integer) => Unexpected::Signed(integer),
            Input::Float(float) => Unexpected::Float(float),
            Input::String(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => Unexpected::Str(text),
                Err(_) => Unexpected::Bytes(bytes),
            },
            Input::Table(_) => Unexpected::Other("table"),
        };
        ConversionError::invalid_type(unexpected, expected)
    }

    /// Deserializes a table as a list. Its keys must be exactly 1 to n.
    fn list<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let table = self.table(&visitor)?;
        if let Some((key, _)) = table.non_array_pairs().next() {
            let key = key.path_step();
            return Err(ConversionError::new(format!("a list cannot have the key {key}")));
        }
        visitor.visit_seq(Items { table, parent: self, next: 0, count: table.array().len() })
    }

    /// Deserializes a table as a tuple of `count` items. An item may be absent if its type is an `Option`.
    fn tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        let table = self.table(&visitor)?;

        // Items may be absent, but every key must be a position within the tuple.
        let last = i64::try_from(count).unwrap_or(i64::MAX);
        let is_position =
            |key: &TableKey| matches!(key, TableKey::Integer(i) if (1..=last).contains(i));
        if let Some((key, _)) = table.non_array_pairs().find(|(key, _)| !is_position(key)) {
            let key = key.path_step();
            return Err(ConversionError::new(format!(
                "a tuple of {count} cannot have the key {key}"
            )));
        }
        if table.array().len() > count {
            return Err(ConversionError::invalid_length(table.array().len(), &visitor));
        }
        visitor.visit_seq(Items { table, parent: self, next: 0, count })
    }

    /// Deserializes the key-value pairs of a table into a map or a struct.
    fn map<V: Visitor<'de>>(self, target: Target, visitor: V) -> Result<V::Value> {
        let table = self.table(&visitor)?;
        // Array items have the implicit keys 1 to n.
        let array_pairs = (1..).zip(table.array()).map(|(position, value)| Pair {
            key: Input::Integer(position),
            key_for_errors: TableKey::Integer(position),
            value,
        });
        let non_array_pairs = table.non_array_pairs().map(|(key, value)| Pair {
            key: Input::from(key),
            key_for_errors: key.clone(),
            value,
        });
        let pairs = array_pairs.chain(non_array_pairs);
        visitor.visit_map(Pairs { pairs, parent: self, target, next: None, left: table.len() })
    }
}

impl<'de> Deserializer<'de> for ValueDeserializer<'de> {
    type Error = ConversionError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.input {
            Input::Missing => Err(self.unexpected(&visitor)),
            Input::Boolean(boolean) => visitor.visit_bool(boolean),
            Input::Integer(integer) => visitor.visit_i64(integer),
            Input::Float(float) => visitor.visit_f64(float),
            Input::String(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => visitor.visit_borrowed_str(text),
                Err(_) => visitor.visit_borrowed_bytes(bytes),
            },
            // A table whose keys are 1 to n is a list, also an empty one.
            Input::Table(table) if table.non_array_pairs().len() == 0 => self.list(visitor),
            Input::Table(_) => self.map(Target::Map, visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 char str string identifier
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let exact = match self.input {
            Input::Integer(integer) => {
                let float = integer as f32;
                (float as i128 == i128::from(integer)).then_some(float)
            }
            Input::Float(float) => {
                let narrow = float as f32;
                (f64::from(narrow) == float || float.is_nan()).then_some(narrow)
            }
            _ => return self.deserialize_any(visitor),
        };
        visitor.visit_f32(exact.ok_or_else(|| self.unexpected(&"a float of 32 bits"))?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let Input::Integer(integer) = self.input else {
            return self.deserialize_any(visitor);
        };
        let float = integer as f64;
        if float as i128 != i128::from(integer) {
            return Err(self.unexpected(&"a float of 64 bits"));
        }
        visitor.visit_f64(float)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.input {
            Input::String(bytes) => visitor.visit_borrowed_bytes(bytes),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.input {
            Input::Missing => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.input {
            Input::Table(table) if table.is_empty() => visitor.visit_unit(),
            _ => Err(self.unexpected(&visitor)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.list(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        self.tuple(count, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.tuple(count, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.map(Target::Map, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.map(Target::Struct, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        // An enum variant without content is a string with its name.
        if let Input::String(_) = self.input {
            let content = Self { input: Input::Missing, ..self };
            return visitor.visit_enum(Variant { name: self, content });
        }
        // Any other variant is a table with a single pair: `{name = content}`.
        let table = self.table(&visitor)?;
        let Some((key, content)) = table.non_array_pairs().next() else {
            return Err(ConversionError::new(NO_VARIANT));
        };
        if table.len() > 1 {
            return Err(ConversionError::new(NO_VARIANT));
        }
        let name = self.nested(key.into());
        let content = self.nested(content.into());
        visitor.visit_enum(Variant { name, content })
    }

    /// Skips the value, which can have any depth.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }
}

/// Deserializes the items of a list or tuple.
struct Items<'de> {
    table: &'de Table,
    parent: ValueDeserializer<'de>,
    /// Position of the next item, starting at 0.
    next: usize,
    count: usize,
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = ConversionError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.next == self.count {
            return Ok(None);
        }
        // An item of a tuple may be absent. If its type is an option, it becomes None.
        let key = item_key(self.next);
        self.next += 1;
        let item = self.table.get(key.clone()).map_or(Input::Missing, Input::from);
        seed.deserialize(self.parent.nested(item)).map(Some).map_err(|error| error.at(&key))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.count - self.next)
    }
}

/// One key-value pair of a table.
struct Pair<'de> {
    key: Input<'de>,
    /// Owned copy of the key, which locates an error in the message.
    key_for_errors: TableKey,
    value: &'de Value,
}

/// Deserializes the keys and values of a map or struct.
struct Pairs<'de, I> {
    pairs: I,
    parent: ValueDeserializer<'de>,
    target: Target,
    /// The next value to read, with its key.
    next: Option<(TableKey, &'de Value)>,
    /// Number of pairs that are left.
    left: usize,
}

impl<'de, I: Iterator<Item = Pair<'de>>> MapAccess<'de> for Pairs<'de, I> {
    type Error = ConversionError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        let Some(Pair { key, key_for_errors, value }) = self.pairs.next() else {
            return Ok(None);
        };
        self.left -= 1;
        let is_string = matches!(key, Input::String(_));
        let deserialized_key = if self.target == Target::Struct && !is_string {
            // Serde would take a number for the index of a field. Pass a text such as `[3]` instead,
            // which matches no field.
            seed.deserialize(key_for_errors.path_step().into_deserializer())?
        } else {
            let deserializer = self.parent.nested(key);
            seed.deserialize(deserializer).map_err(|error| error.at(&key_for_errors))?
        };
        self.next = Some((key_for_errors, value));
        Ok(Some(deserialized_key))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        let (key, value) = self.next.take().expect("serde reads each key before its value");
        seed.deserialize(self.parent.nested(value.into())).map_err(|error| error.at(&key))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

/// Deserializes an enum variant.
struct Variant<'de> {
    name: ValueDeserializer<'de>,
    content: ValueDeserializer<'de>,
}

impl<'de> EnumAccess<'de> for Variant<'de> {
    type Error = ConversionError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(self.name)?, self))
    }
}

impl<'de> Variant<'de> {
    /// Deserializes the content of the enum variant, and adds the variant's name to any error.
    fn read<T>(self, read: impl FnOnce(ValueDeserializer<'de>) -> Result<T>) -> Result<T> {
        let Input::String(name) = self.name.input else { return read(self.content) };
        let step = TableKey::String(bytes::Bytes::copy_from_slice(name));
        read(self.content).map_err(|error| error.at(&step))
    }
}

impl<'de> VariantAccess<'de> for Variant<'de> {
    type Error = ConversionError;

    fn unit_variant(self) -> Result<()> {
        match self.content.input {
            Input::Missing => Ok(()),
            _ => self.read(|content| Err(content.unexpected(&"no content"))),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        self.read(|content| seed.deserialize(content))
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        self.read(|content| content.tuple(count, visitor))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.read(|content| content.map(Target::Struct, visitor))
    }
}
