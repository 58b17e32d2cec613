//! [`Part`], a view of a document that joins its value and its shape.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::core::types::value::shape::{implies_list, null_keys};
use crate::core::types::value::{Shape, Table, TableKey, Value};
use crate::core::types::value_types::canonical_bits;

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
    pub fn member_prints(self) -> Vec<u64> {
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

fn hash(data: &impl Hash) -> u64 {
    // This hasher has fixed keys.
    let mut hasher = DefaultHasher::new();
    data.hash(&mut hasher);
    hasher.finish()
}
