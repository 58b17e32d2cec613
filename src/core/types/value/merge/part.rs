//! [`Part`], a view of a document that joins its value and its shape.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::core::types::value::shape::{implies_list, null_keys};
use crate::core::types::value::{Shape, Table, TableKey, Value};
use crate::core::types::value_types::canonical_bits;
use crate::core::types::value_types::view::Scalar;

/// A document, or one of its members or items.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Part<'a> {
    /// None for null.
    pub value: Option<&'a Value>,
    pub shape: &'a Shape,
}

impl<'a> Part<'a> {
    pub const fn new(value: &'a Value, shape: &'a Shape) -> Self {
        Self { value: Some(value), shape }
    }

    pub const fn plain(value: &'a Value) -> Self {
        Self::new(value, &Shape::Implied)
    }

    pub fn table(self) -> Option<&'a Table> {
        self.value?.as_table()
    }

    pub fn is_list(self) -> bool {
        match self.shape {
            Shape::Implied => self.table().is_some_and(implies_list),
            shape => matches!(shape, Shape::List(_)),
        }
    }

    pub fn get(self, key: &TableKey) -> Option<Self> {
        let value = self.table()?.get(key.clone());
        let shape = match self.shape {
            Shape::List(parts) | Shape::Map(parts) => parts.get(key),
            _ => None,
        };
        (value.is_some() || shape.is_some())
            .then(|| Self { value, shape: shape.unwrap_or(&Shape::Implied) })
    }

    /// Returns the members or items, with the nulls at the end.
    pub fn members(self) -> Vec<(TableKey, Self)> {
        let Some(table) = self.table() else { return Vec::new() };
        let mut members = Vec::with_capacity(table.len());
        let mut add = |key: &TableKey| members.extend(self.get(key).map(|it| (key.clone(), it)));
        (1..=table.array().len()).for_each(|position| add(&TableKey::Integer(position as i64)));
        table.non_array_pairs().for_each(|(key, _)| add(key));
        if let Shape::List(parts) | Shape::Map(parts) = self.shape {
            null_keys(parts).for_each(add);
        }
        members
    }

    /// Returns the members whose key is a position, in their order.
    pub fn items(self) -> Vec<(TableKey, Self)> {
        let mut items = self.members();
        items.retain(|(key, _)| matches!(key, TableKey::Integer(1..)));
        items.sort_by(|(left, _), (right, _)| left.cmp(right));
        items
    }

    /// Returns bytes that are equal exactly if the parts are. A hash could be made to collide.
    pub fn content(self, has_one_number_type: bool) -> Vec<u8> {
        let mut content = Vec::new();
        self.write_content(has_one_number_type, &mut content);
        content
    }

    fn write_content(self, has_one_number_type: bool, out: &mut Vec<u8>) {
        if let Some(integer) = whole_number(self).filter(|_| has_one_number_type) {
            return write_scalar(Scalar::Integer(integer), out);
        }
        match self.value {
            None => out.push(b'n'),
            Some(Value::Boolean(boolean)) => write_scalar(Scalar::Boolean(*boolean), out),
            Some(Value::Integer(integer)) => write_scalar(Scalar::Integer(*integer), out),
            Some(Value::Float(float)) => write_scalar(Scalar::Float(*float), out),
            Some(Value::String(bytes)) => {
                out.push(if *self.shape == Shape::Bytes { b'x' } else { b't' });
                write_scalar(Scalar::String(bytes), out);
            }
            Some(Value::Table(_)) => {
                out.push(if self.is_list() { b'[' } else { b'{' });
                for (key, member) in self.members() {
                    write_scalar(key.as_scalar(), out);
                    member.write_content(has_one_number_type, out);
                }
                out.push(b'.');
            }
        }
    }

    /// Returns a hash of the value that ignores the types of numbers, and the order of a list, which may be a set.
    pub fn fingerprint(self) -> u64 {
        match self.value {
            None => 0,
            Some(Value::Boolean(boolean)) => hash(boolean),
            Some(Value::Integer(integer)) => hash(integer),
            Some(Value::Float(float)) => match TableKey::float(*float) {
                Some(TableKey::Integer(integer)) => hash(&integer),
                _ => !hash(&canonical_bits(*float)),
            },
            Some(Value::String(bytes)) => hash(&(bytes, 0_u8)),
            Some(Value::Table(_)) => self.member_prints().into_iter().fold(1, u64::wrapping_add),
        }
    }

    /// Returns a hash of each member with its key.
    fn member_prints(self) -> Vec<u64> {
        let is_list = self.is_list();
        let print = |(key, member): (TableKey, Self)| {
            let name = match key {
                TableKey::String(name) => hash(&name),
                TableKey::Integer(_) if is_list => 0,
                TableKey::Integer(integer) => hash(&integer),
                TableKey::Boolean(boolean) => hash(&boolean),
                TableKey::Float(float) => float.to_bits(),
            };
            hash(&(name, member.fingerprint()))
        };
        self.members().into_iter().map(print).collect()
    }
}

/// Returns the integer that a float becomes in a language with one type of number.
pub(super) fn whole_number(part: Part<'_>) -> Option<i64> {
    let Some(Value::Float(float)) = part.value else { return None };
    match TableKey::float(*float)? {
        // The bits tell -0.0 from 0.
        TableKey::Integer(integer) if (integer as f64).to_bits() == float.to_bits() => {
            Some(integer)
        }
        _ => None,
    }
}

fn write_scalar(scalar: Scalar<'_>, out: &mut Vec<u8>) {
    let (tag, number, bytes): (u8, u64, &[u8]) = match scalar {
        Scalar::Boolean(boolean) => (b'b', boolean.into(), &[]),
        Scalar::Integer(integer) => (b'i', integer.cast_unsigned(), &[]),
        Scalar::Float(float) => (b'f', canonical_bits(float), &[]),
        Scalar::String(bytes) => (b's', bytes.len() as u64, bytes),
    };
    out.push(tag);
    out.extend(number.to_le_bytes());
    out.extend(bytes);
}

pub(super) fn hash(data: &impl Hash) -> u64 {
    // This hasher has fixed keys.
    let mut hasher = DefaultHasher::new();
    data.hash(&mut hasher);
    hasher.finish()
}
