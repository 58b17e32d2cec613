//! Reads and writes values in any format that serde supports, for example JSON.
//!
//! A format can restrict the values: JSON has no byte strings, and only strings as keys. A null in the
//! input means that the key or item is absent. A null on its own is an error.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::ser::{Serialize, Serializer};

use super::{NO_VALUE, item_key};
use crate::core::types::value::{Table, TableKey, Value};

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Boolean(boolean) => serializer.serialize_bool(*boolean),
            Self::Integer(integer) => serializer.serialize_i64(*integer),
            Self::Float(float) => serializer.serialize_f64(*float),
            Self::String(bytes) | Self::Bytes(bytes) => serialize_string(bytes, serializer),
            Self::Table(table) => table.serialize(serializer),
        }
    }
}

/// Writes a list if the table has only an array part. Otherwise, and for an empty table, it writes a
/// map.
impl Serialize for Table {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.non_array_pairs().len() == 0 && !self.is_empty() {
            return serializer.collect_seq(self.array());
        }
        let array = self.array().iter().enumerate().map(|(index, value)| (item_key(index), value));
        let other = self.non_array_pairs().map(|(key, value)| (key.clone(), value));
        serializer.collect_map(array.chain(other))
    }
}

impl Serialize for TableKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Boolean(boolean) => serializer.serialize_bool(*boolean),
            Self::Integer(integer) => serializer.serialize_i64(*integer),
            Self::Float(float) => serializer.serialize_f64(*float),
            Self::String(bytes) => serialize_string(bytes, serializer),
        }
    }
}

fn serialize_string<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => serializer.serialize_str(text),
        Err(_) => serializer.serialize_bytes(bytes),
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Nullable(value) = Nullable::deserialize(deserializer)?;
        value.ok_or_else(|| de::Error::custom(NO_VALUE))
    }
}

impl<'de> Deserialize<'de> for Table {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::Table(table) => Ok(table),
            other => Err(de::Error::invalid_type(Unexpected::Other(other.type_name()), &"a table")),
        }
    }
}

impl<'de> Deserialize<'de> for TableKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_value(Value::deserialize(deserializer)?)
            .ok_or_else(|| de::Error::custom("NaN or a table can't be a key"))
    }
}

/// A value, or None for null.
struct Nullable(Option<Value>);

impl<'de> Deserialize<'de> for Nullable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NullableVisitor).map(Self)
    }
}

struct NullableVisitor;

type VisitResult<E> = Result<Option<Value>, E>;

impl<'de> Visitor<'de> for NullableVisitor {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a boolean, a signed 64-bit integer, a float, a string or a table")
    }

    fn visit_bool<E>(self, value: bool) -> VisitResult<E> {
        Ok(Some(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> VisitResult<E> {
        Ok(Some(value.into()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> VisitResult<E> {
        match i64::try_from(value) {
            Ok(integer) => Ok(Some(integer.into())),
            Err(_) => Err(E::invalid_value(Unexpected::Unsigned(value), &self)),
        }
    }

    fn visit_f64<E>(self, value: f64) -> VisitResult<E> {
        Ok(Some(value.into()))
    }

    fn visit_str<E>(self, value: &str) -> VisitResult<E> {
        Ok(Some(value.into()))
    }

    fn visit_string<E>(self, value: String) -> VisitResult<E> {
        Ok(Some(value.into()))
    }

    fn visit_bytes<E>(self, value: &[u8]) -> VisitResult<E> {
        Ok(Some(value.into()))
    }

    fn visit_byte_buf<E>(self, value: Vec<u8>) -> VisitResult<E> {
        Ok(Some(value.into()))
    }

    fn visit_none<E>(self) -> VisitResult<E> {
        Ok(None)
    }

    fn visit_unit<E>(self) -> VisitResult<E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> VisitResult<D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> VisitResult<D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> VisitResult<A::Error> {
        // The items get the keys 1 to n. A null means that the item is absent, so its key is left out.
        let mut table = Table::new();
        for index in 0.. {
            match items.next_element()? {
                Some(Nullable(Some(value))) => table.insert(item_key(index), value),
                Some(Nullable(None)) => {}
                None => break,
            }
        }
        Ok(Some(table.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> VisitResult<A::Error> {
        let mut table = Table::new();
        while let Some((key, Nullable(value))) = members.next_entry::<TableKey, Nullable>()? {
            if let Some(value) = value {
                table.insert(key, value);
            }
        }
        Ok(Some(table.into()))
    }
}
