//! [`Part`], a view of a document with its shape or without it.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::core::types::value::{Table, TableKey, Value};
use crate::core::types::value_types::canonical_bits;
use crate::core::types::value_types::view::Scalar;

/// A document, or one of its members or items.
#[derive(Clone, Copy)]
pub(crate) struct Part<'a> {
    /// None for null.
    pub value: Option<&'a Value>,
    /// True if the view hides the shape of the value.
    is_plain: bool,
}

impl PartialEq for Part<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self.value, other.value) {
            (Some(own), Some(others)) if self.is_plain || other.is_plain => {
                own.looks_like(others) && !self.has_shape() && !other.has_shape()
            }
            (own, others) => own == others,
        }
    }
}

impl<'a> Part<'a> {
    pub const fn new(value: &'a Value) -> Self {
        Self { value: Some(value), is_plain: false }
    }

    /// Returns the part as a language without shapes sees it.
    pub const fn plain(self) -> Self {
        Self { is_plain: true, ..self }
    }

    pub fn table(self) -> Option<&'a Table> {
        self.value?.as_table()
    }

    pub fn has_shape(self) -> bool {
        !self.is_plain && self.value.is_some_and(Value::has_shape)
    }

    /// Returns true for bytes that look like text.
    pub fn is_bytes(self) -> bool {
        self.table().is_none() && self.has_shape()
    }

    pub fn is_list(self) -> bool {
        self.table().is_some_and(if self.is_plain { Table::implies_list } else { Table::is_list })
    }

    pub fn get(self, key: &TableKey) -> Option<Self> {
        let value = self.table()?.get(key.clone());
        let is_null = !self.is_plain && self.table()?.is_null(key.clone());
        (value.is_some() || is_null).then_some(Self { value, ..self })
    }

    /// Returns the members or items, sorted by key.
    pub fn members(self) -> Vec<(TableKey, Self)> {
        let members = self.table().into_iter().flat_map(Table::members);
        let visible = members.filter(|(_, value)| value.is_some() || !self.is_plain);
        visible.map(|(key, value)| (key, Self { value, ..self })).collect()
    }

    /// Returns the members whose key is a position, in their order.
    pub fn items(self) -> Vec<(TableKey, Self)> {
        let mut items = self.members();
        items.retain(|(key, _)| matches!(key, TableKey::Integer(1..)));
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
            Some(Value::String(bytes) | Value::Bytes(bytes)) => {
                out.push(if self.is_bytes() { b'x' } else { b't' });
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
            Some(Value::String(bytes) | Value::Bytes(bytes)) => hash(&(bytes, 0_u8)),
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
pub(crate) fn whole_number(part: Part<'_>) -> Option<i64> {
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
