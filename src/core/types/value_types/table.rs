//! Tables: lists and maps in one type, as in Lua, together with their [shapes](super::shape).
//!
//! The array part contains the values of the keys 1 to n, and a map contains all other keys. The few
//! tables that have nulls, or whose keys don't imply their kind, keep that beside these contents.
//!
//! A table from a store or a parser is *packed*: it is only its encoding, until a method looks into it.
//! A server, an import or a copy passes such a table on, and never pays for the tree.
//!
//! **Invariants:**
//! - The map never contains the key n + 1. Equal tables therefore have equal parts, no matter in which
//!   order their keys were inserted.
//! - No key has both a value and a null.

mod unpack;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::{fmt, iter, mem};

use super::shape::SplitEncoding;
use super::{TableKey, Value};

/// A list or map of values. Reading and inserting a key takes O(1) time in the array part, and O(log n) for
/// other keys.
///
/// A key that is null has no value, so only [`members`](Self::members), [`nulls`](Self::nulls) and
/// [`is_null`](Self::is_null) show it.
///
/// ```
/// use plimsoll::Table;
///
/// let mut job = Table::new();
/// job.insert("tags", Table::list());
/// job.insert_null("owner");
/// assert_eq!((job.get("owner"), job.is_null("owner")), (None, true));
/// assert_eq!(format!("{job:?}"), r#"{["owner"] = null, ["tags"] = []}"#);
/// ```
#[derive(Clone)]
pub struct Table(Form);

#[derive(Clone)]
enum Form {
    Plain(Contents),
    Marked(Box<Marked>),
    Packed(Arc<Packed>),
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Contents {
    array: Vec<Value>,
    map: BTreeMap<TableKey, Value>,
}

#[derive(Clone)]
struct Marked {
    contents: Contents,
    nulls: BTreeSet<TableKey>,
    /// Counts while the keys are 1 to n. Without it, such a table is a list unless it is empty.
    is_list: Option<bool>,
}

struct Packed {
    encoding: SplitEncoding,
    unpacked: OnceLock<Table>,
}

impl Contents {
    /// Returns the index in the array part that a key has, or would have if that part were long enough.
    fn index_of(key: &TableKey) -> Option<usize> {
        let TableKey::Integer(position) = key else { return None };
        usize::try_from(*position).ok()?.checked_sub(1)
    }

    fn get(&self, key: &TableKey) -> Option<&Value> {
        let item = Self::index_of(key).and_then(|index| self.array.get(index));
        item.or_else(|| self.map.get(key))
    }

    fn get_mut(&mut self, key: &TableKey) -> Option<&mut Value> {
        let item = Self::index_of(key).and_then(|index| self.array.get_mut(index));
        item.or_else(|| self.map.get_mut(key))
    }

    fn insert(&mut self, key: TableKey, value: Value) {
        match Self::index_of(&key).map(|index| (index, index.cmp(&self.array.len()))) {
            Some((index, Ordering::Less)) => self.array[index] = value,
            Some((_, Ordering::Equal)) => self.push(value),
            _ => _ = self.map.insert(key, value),
        }
    }

    fn push(&mut self, value: Value) {
        self.array.push(value);
        // If the new item has closed a gap, move the items after the gap from the map to the array.
        while !self.map.is_empty() {
            match self.map.remove(&TableKey::position(self.array.len() + 1)) {
                Some(value) => self.array.push(value),
                None => break,
            }
        }
    }

    fn remove(&mut self, key: &TableKey) {
        match Self::index_of(key).filter(|index| *index < self.array.len()) {
            Some(index) => {
                let later_keys = (index + 2..).map(TableKey::position);
                self.map.extend(later_keys.zip(self.array.drain(index..).skip(1)));
            }
            None => _ = self.map.remove(key),
        }
    }
}

impl Table {
    /// Creates an empty table. It is a list while it has exactly the keys 1 to n, and otherwise a map.
    #[must_use]
    pub const fn new() -> Self {
        Self(Form::Plain(Contents { array: Vec::new(), map: BTreeMap::new() }))
    }

    /// Creates an empty list, which is `[]` in JSON.
    #[must_use]
    pub fn list() -> Self {
        let mut list = Self::new();
        list.set_is_list(true);
        list
    }

    /// Wraps the encoding of a table.
    pub(crate) fn packed(encoding: SplitEncoding) -> Self {
        Self(Form::Packed(Arc::new(Packed { encoding, unpacked: OnceLock::new() })))
    }

    /// Returns the encoding of a packed table.
    pub(crate) fn encoding(&self) -> Option<&SplitEncoding> {
        if let Form::Packed(packed) = &self.0 { Some(&packed.encoding) } else { None }
    }

    #[inline]
    fn contents(&self) -> &Contents {
        match &self.0 {
            Form::Plain(contents) => contents,
            Form::Marked(marked) => &marked.contents,
            Form::Packed(packed) => packed.table().contents(),
        }
    }

    fn marked(&self) -> Option<&Marked> {
        match &self.0 {
            Form::Plain(_) => None,
            Form::Marked(marked) => Some(marked),
            Form::Packed(packed) => packed.table().marked(),
        }
    }

    /// Returns the contents for a change, which outdates the encoding of a packed table.
    #[inline]
    fn contents_mut(&mut self) -> &mut Contents {
        if let Form::Packed(packed) = &mut self.0 {
            let own_table = Arc::get_mut(packed).and_then(|packed| packed.unpacked.take());
            *self = own_table.unwrap_or_else(|| Self::unpack(&packed.encoding));
        }
        match &mut self.0 {
            Form::Plain(contents) => contents,
            Form::Marked(marked) => &mut marked.contents,
            Form::Packed(_) => unreachable!("the table was unpacked above"),
        }
    }

    fn marked_mut(&mut self) -> &mut Marked {
        self.contents_mut();
        if let Form::Plain(contents) = &mut self.0 {
            let marked =
                Marked { contents: mem::take(contents), nulls: BTreeSet::new(), is_list: None };
            self.0 = Form::Marked(Box::new(marked));
        }
        match &mut self.0 {
            Form::Marked(marked) => marked,
            _ => unreachable!("the table was marked above"),
        }
    }

    /// Inserts a key, or replaces its value or its null.
    ///
    /// # Panics
    /// If the key is NaN.
    pub fn insert(&mut self, key: impl Into<TableKey>, value: impl Into<Value>) {
        let key = normalized(key.into());
        if self.marked().is_some() {
            self.marked_mut().nulls.remove(&key);
        }
        self.contents_mut().insert(key, value.into());
    }

    /// Makes an item or member null, and removes its value.
    ///
    /// # Panics
    /// If the key is NaN.
    pub fn insert_null(&mut self, key: impl Into<TableKey>) {
        let (key, marked) = (normalized(key.into()), self.marked_mut());
        marked.contents.remove(&key);
        marked.nulls.insert(key);
    }

    /// Appends a value to a list, after its nulls too. In a map, it gets the first positive integer key without a value.
    pub fn push(&mut self, value: impl Into<Value>) {
        let is_list_with_nulls = self.null_count() > 0 && self.is_list();
        let length =
            if is_list_with_nulls { self.len() + self.null_count() } else { self.array().len() };
        self.insert(TableKey::position(length + 1), value);
    }

    /// Makes a table with exactly the keys 1 to n, or without keys, a list or a map. Any other table stays a map.
    pub fn set_is_list(&mut self, is_list: bool) {
        if self.is_list() != is_list && self.has_only_positions() {
            self.marked_mut().is_list = Some(is_list);
        }
    }

    /// Returns true for a list, and false for a map.
    #[must_use]
    pub fn is_list(&self) -> bool {
        let Some(marked) = self.marked() else { return self.implies_list() };
        self.has_only_positions() && marked.is_list.unwrap_or(self.len() + marked.nulls.len() > 0)
    }

    /// Returns true if the table is a list to a language without shapes.
    pub(crate) fn implies_list(&self) -> bool {
        !self.array().is_empty() && self.contents().map.is_empty()
    }

    /// Returns true if the keys, with those of the nulls, are exactly 1 to n.
    fn has_only_positions(&self) -> bool {
        // The keys are distinct, so it is enough that none is outside that range.
        let positions = TableKey::Integer(1)..=TableKey::position(self.len() + self.null_count());
        let (keys, nulls) = (self.contents().map.keys(), self.nulls());
        let ends = [keys.clone().next(), keys.clone().next_back()];
        let null_ends = [nulls.clone().next(), nulls.clone().next_back()];
        ends.into_iter().chain(null_ends).flatten().all(|key| positions.contains(key))
    }

    /// Returns the value of a key, or None if the key is absent or null.
    #[must_use]
    pub fn get(&self, key: impl Into<TableKey>) -> Option<&Value> {
        self.contents().get(&key.into())
    }

    /// Returns true if a key is null, and false if it has a value or is absent.
    #[must_use]
    pub fn is_null(&self, key: impl Into<TableKey>) -> bool {
        self.marked().is_some_and(|marked| marked.nulls.contains(&key.into()))
    }

    /// Returns the array part: the values of the consecutive keys 1 to n.
    #[must_use]
    pub fn array(&self) -> &[Value] {
        &self.contents().array
    }

    /// Returns all key-value pairs except those with the consecutive keys 1 to n, sorted by key.
    pub fn non_array_pairs(&self) -> impl ExactSizeIterator<Item = (&TableKey, &Value)> {
        self.contents().map.iter()
    }

    /// Returns the keys that are null, in order.
    pub fn nulls(&self) -> impl DoubleEndedIterator<Item = &TableKey> + Clone {
        self.marked().map(|marked| marked.nulls.iter()).unwrap_or_default()
    }

    pub(crate) fn null_count(&self) -> usize {
        self.marked().map_or(0, |marked| marked.nulls.len())
    }

    /// Returns all items or members, sorted by key. A null has no value.
    pub fn members(&self) -> impl Iterator<Item = (TableKey, Option<&Value>)> {
        let items = (1..).map(TableKey::Integer).zip(self.array().iter().map(Some));
        let others = self.non_array_pairs().map(|(key, value)| (key.clone(), Some(value)));
        merged(merged(items, others), self.nulls().map(|key| (key.clone(), None)))
    }

    /// Returns the number of keys that have a value.
    #[must_use]
    pub fn len(&self) -> usize {
        self.contents().array.len() + self.contents().map.len()
    }

    /// Returns true if no key has a value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn values(&self) -> impl Iterator<Item = &Value> {
        self.array().iter().chain(self.contents().map.values())
    }

    /// Returns true if the table or one of its values differs from what it implies.
    pub(crate) fn has_shape(&self) -> bool {
        match self.encoding() {
            Some(encoding) => !encoding.shape.is_empty(),
            None => {
                self.null_count() > 0
                    || self.is_list() != self.implies_list()
                    || self.values().any(Value::has_shape)
            }
        }
    }

    /// Returns true if a language without shapes can't tell the tables apart.
    #[cfg(feature = "store")]
    pub(crate) fn looks_like(&self, other: &Self) -> bool {
        if let (Some(own), Some(others)) = (self.encoding(), other.encoding()) {
            return own.value == others.value;
        }
        self.array().len() == other.array().len()
            && self.contents().map.keys().eq(other.contents().map.keys())
            && self.values().zip(other.values()).all(|(own, others)| own.looks_like(others))
    }
}

impl Packed {
    fn table(&self) -> &Table {
        self.unpacked.get_or_init(|| Table::unpack(&self.encoding))
    }
}

fn normalized(key: TableKey) -> TableKey {
    match key {
        TableKey::Float(float) => TableKey::float(float).expect("a table key cannot be NaN"),
        key => key,
    }
}

/// Merges two sequences that are sorted by key.
fn merged<T>(
    left: impl Iterator<Item = (TableKey, T)>,
    right: impl Iterator<Item = (TableKey, T)>,
) -> impl Iterator<Item = (TableKey, T)> {
    let (mut left, mut right) = (left.peekable(), right.peekable());
    iter::from_fn(move || {
        let comes_first = |(key, _): &(TableKey, T)| right.peek().is_none_or(|next| *key < next.0);
        left.next_if(comes_first).or_else(|| right.next())
    })
}

impl Default for Table {
    fn default() -> Self {
        Self::new()
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        match (self.encoding(), other.encoding()) {
            // Equal tables have equal encodings, so two packed ones stay packed.
            (Some(own), Some(others)) => own == others,
            _ => {
                self.contents() == other.contents()
                    && self.nulls().eq(other.nulls())
                    && self.is_list() == other.is_list()
            }
        }
    }
}

impl Eq for Table {}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_list = self.is_list();
        if is_list && self.members().next().is_none() {
            return f.write_str("[]");
        }
        // A map that looks like a list shows its keys.
        let bare_count = match (is_list, self.implies_list()) {
            (true, _) => self.len() + self.null_count(),
            (false, true) => 0,
            (false, false) => self.array().len(),
        };
        let bare_keys = TableKey::Integer(1)..=TableKey::position(bare_count);
        let bare = self.members().filter(|(key, _)| bare_keys.contains(key));
        let others = self.members().filter(|(key, _)| !bare_keys.contains(key));

        f.write_str("{")?;
        for (index, (key, value)) in bare.chain(others).enumerate() {
            f.write_str(if index == 0 { "" } else { ", " })?;
            if index >= bare_count {
                write!(f, "[{key:?}] = ")?;
            }
            match value {
                Some(value) => write!(f, "{value:?}")?,
                None => f.write_str("null")?,
            }
        }
        f.write_str("}")
    }
}

impl<K: Into<TableKey>, V: Into<Value>> FromIterator<(K, V)> for Table {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut table = Self::new();
        for (key, value) in pairs {
            table.insert(key, value);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn order_of_insertions_does_not_matter() {
        let forward: Table = (1..=5).map(|i| (i, i)).collect();
        let backward: Table = (1..=5).rev().map(|i| (i, i)).collect();
        assert_eq!(forward, backward);
        assert_eq!(backward.array().len(), 5);
        assert_eq!(backward.non_array_pairs().len(), 0);
    }

    #[test]
    fn change_of_a_packed_table_drops_its_encoding_and_spares_its_clones() {
        // The encoding of `{true}`.
        let original = Table::packed(SplitEncoding {
            value: Bytes::from_static(&[6, 1, 2, 0]),
            shape: Bytes::new(),
        });
        let mut shared = original.clone();
        let mut alone = Table::packed(original.encoding().unwrap().clone());
        for table in [&mut shared, &mut alone] {
            assert_eq!(table.len(), 1);
            table.insert("a", 2);
            assert_eq!(format!("{table:?}"), r#"{true, ["a"] = 2}"#);
            assert!(table.encoding().is_none());
        }
        assert_eq!(original, Table::from_iter([(1, true)]));
    }

    #[test]
    fn key_has_either_a_value_or_a_null() {
        let full = Table::from_iter([(1, "a"), (2, "b"), (3, "c")]);
        let mut list = full.clone();
        list.insert_null(2);
        assert_eq!(format!("{list:?}"), r#"{"a", null, "c"}"#);
        assert_eq!((list.get(2), list.array().len(), list.is_list()), (None, 1, true));

        let mut longer = list.clone();
        longer.push("d");
        assert_eq!(format!("{longer:?}"), r#"{"a", null, "c", "d"}"#);
        list.insert(2, "b");
        assert_eq!(list, full);
    }

    #[test]
    fn only_a_table_without_gaps_or_names_is_a_list() {
        assert_ne!(Table::list(), Table::new());
        for key in [TableKey::from(0), 2.into(), "a".into(), true.into()] {
            let (mut with_value, mut with_null) = (Table::list(), Table::list());
            with_value.insert(key.clone(), 1);
            with_null.insert_null(key.clone());
            assert!(!with_value.is_list() && !with_null.is_list(), "{key:?}");
        }
        let mut numbered = Table::from_iter([(1, "a")]);
        numbered.set_is_list(false);
        numbered.push("b");
        assert_eq!(format!("{numbered:?}"), r#"{[1] = "a", [2] = "b"}"#);
    }
}
