//! [`Unseen`], which stays with a table while a script has it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::NullItems;
use crate::core::types::value::merge::{Part, whole_number};
use crate::core::types::value::{Table, TableKey, Value};

/// Approximate memory of a key or value in a tree, without its string.
const SLOT_BYTES: usize = 2 * size_of::<(TableKey, Value)>();

/// The shape of one table, without those of its inner tables. It shares no bytes with the table.
///
/// A *disguised* value looks like another one: marked bytes like text, and a whole float like an integer
/// if the language has one type of number.
pub(crate) struct Unseen(Kind);

enum Kind {
    /// Items move, so they are recognized by their look.
    List {
        nulls: NullItems,
        disguised: BTreeMap<TableKey, Value>,
        /// Positions of the items that really are what a disguised one looks like.
        genuine: BTreeSet<TableKey>,
    },
    Map {
        /// True if it has the keys 1 to n.
        looks_like_list: bool,
        nulls: Vec<TableKey>,
        bytes: Vec<TableKey>,
        whole_floats: Vec<(TableKey, i64)>,
    },
}

impl Unseen {
    /// Returns None if the table hides nothing, except perhaps that it is a list.
    pub fn of(table: &Table, has_one_number_type: bool) -> Option<Self> {
        let is_disguised = |value: &Value| match value {
            Value::Bytes(_) => true,
            Value::Float(_) => has_one_number_type && whole_number(Part::new(value)).is_some(),
            _ => false,
        };
        let looks_like_list = table.implies_list() && !table.is_list();
        let others = table.non_array_pairs().map(|(_, value)| value);
        let has_disguised = table.array().iter().chain(others).any(is_disguised);
        if !has_disguised && !looks_like_list && table.null_count() == 0 {
            return None;
        }

        let values = || table.members().filter_map(|(key, value)| Some((key, value?)));
        if table.is_list() {
            let disguised = values().filter(|(_, item)| is_disguised(item));
            let disguised = BTreeMap::from_iter(disguised.filter_map(|(_, item)| {
                let look = detached(look_of(item)?);
                let item = match &look {
                    TableKey::String(bytes) => Value::Bytes(bytes.clone()),
                    _ => item.clone(),
                };
                Some((look, item))
            }));
            let is_genuine = |item: &Value| {
                let is_candidate = matches!(item, Value::String(_) | Value::Integer(_));
                is_candidate && look_of(item).is_some_and(|look| disguised.contains_key(&look))
            };
            let genuine =
                values().filter(|(_, item)| is_genuine(item)).map(|(key, _)| key).collect();
            return Some(Self(Kind::List { nulls: NullItems::of(table), disguised, genuine }));
        }

        let (mut bytes, mut whole_floats) = (Vec::new(), Vec::new());
        for (key, member) in values().filter(|(_, member)| is_disguised(member)) {
            match whole_number(Part::new(member)) {
                Some(integer) => whole_floats.push((detached(key), integer)),
                None => bytes.push(detached(key)),
            }
        }
        let nulls = table.nulls().cloned().map(detached).collect();
        Some(Self(Kind::Map { looks_like_list, nulls, bytes, whole_floats }))
    }

    /// Gives the shape back to the table, as far as the changes of the script allow.
    pub fn restore(&self, table: &mut Table) {
        match &self.0 {
            Kind::List { nulls, disguised, genuine } => {
                let stored_form = |(key, item): (TableKey, Option<&Value>)| {
                    let item = item.filter(|item| !matches!(item, Value::Float(_)))?;
                    let stored = disguised.get(&look_of(item)?)?;
                    (!genuine.contains(&key)).then(|| (key, stored.clone()))
                };
                if !disguised.is_empty() {
                    for (key, item) in Vec::from_iter(table.members().filter_map(stored_form)) {
                        table.insert(key, item);
                    }
                }
                nulls.restore(table, true);
                table.set_is_list(true);
            }
            Kind::Map { looks_like_list, nulls, bytes, whole_floats } => {
                for key in bytes {
                    if let Some(Value::String(string)) = table.get(key.clone()) {
                        table.insert(key.clone(), Value::Bytes(string.clone()));
                    }
                }
                for (key, integer) in whole_floats {
                    if table.get(key.clone()) == Some(&Value::Integer(*integer)) {
                        table.insert(key.clone(), *integer as f64);
                    }
                }
                for key in nulls {
                    if table.get(key.clone()).is_none() {
                        table.insert_null(key.clone());
                    }
                }
                if *looks_like_list || table.null_count() > 0 {
                    table.set_is_list(false);
                }
            }
        }
    }

    /// Returns the approximate memory in bytes.
    pub fn memory(&self) -> usize {
        let of_key = |key: &TableKey| SLOT_BYTES + key.as_scalar().size();
        let key_bytes: usize = match &self.0 {
            Kind::List { nulls, disguised, genuine } => {
                nulls.keys.iter().chain(disguised.keys()).chain(genuine).map(of_key).sum()
            }
            Kind::Map { nulls, bytes, whole_floats, .. } => {
                let floats = whole_floats.iter().map(|(key, _)| key);
                nulls.iter().chain(bytes).chain(floats).map(of_key).sum()
            }
        };
        size_of::<Self>() + key_bytes
    }
}

/// Returns how a string or a whole number looks.
fn look_of(value: &Value) -> Option<TableKey> {
    match value {
        Value::String(bytes) | Value::Bytes(bytes) => Some(TableKey::String(bytes.clone())),
        Value::Integer(integer) => Some(TableKey::Integer(*integer)),
        _ => whole_number(Part::new(value)).map(TableKey::Integer),
    }
}

/// Copies a string, which may be a slice of a whole page.
fn detached(key: TableKey) -> TableKey {
    match key {
        TableKey::String(bytes) => TableKey::String(Bytes::copy_from_slice(&bytes)),
        key => key,
    }
}
