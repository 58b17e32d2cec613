//! Tables with the semantics of Lua: lists and maps in one type.
//!
//! The array part contains the values of the keys 1 to n, and a map contains all other keys.
//!
//! A table from a store or a parser is *packed*: it is only its encoding, until a method looks into it.
//! A server, an import or a copy passes such a table on, and never pays for the tree.
//!
//! **Invariant:** the map never contains the key n + 1. Equal tables therefore have equal parts, no
//! matter in which order their keys were inserted.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::view::{Cursor, Scalar};
use super::{Value, write_bytes};

/// The smallest float above all `i64` numbers.
const TWO_TO_63: f64 = 9_223_372_036_854_775_808.0;

/// A key of a table. Keys are ordered by type (booleans, integers, floats, strings), then by value.
#[derive(Clone)]
pub enum TableKey {
    /// True or false.
    Boolean(bool),
    /// An integer.
    Integer(i64),
    /// A float that is neither NaN nor equal to an integer. Create it with [`TableKey::float`].
    Float(f64),
    /// A byte string.
    String(Bytes),
}

impl TableKey {
    /// Creates a key from a float. As in Lua, `2.0` is the integer key 2. Returns None for NaN, which
    /// cannot be a key.
    #[must_use]
    pub fn float(float: f64) -> Option<Self> {
        if float.is_nan() {
            return None;
        }
        if float.fract() == 0.0 && (-TWO_TO_63..TWO_TO_63).contains(&float) {
            return Some(Self::Integer(float as i64));
        }
        Some(Self::Float(float))
    }

    /// Converts a value to a key. Returns None for NaN and for a table, which cannot be keys.
    #[cfg(any(feature = "grpc", feature = "lua-api", feature = "serde"))]
    pub(crate) fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::Boolean(boolean) => Some(Self::Boolean(boolean)),
            Value::Integer(integer) => Some(Self::Integer(integer)),
            Value::Float(float) => Self::float(float),
            Value::String(bytes) => Some(Self::String(bytes)),
            Value::Table(_) => None,
        }
    }

    /// Returns the Lua syntax that reads this key of a table: `.name`, `[3]` or `["a b"]`.
    #[must_use]
    pub fn path_step(&self) -> String {
        if let Self::String(bytes) = self
            && let Ok(text) = std::str::from_utf8(bytes)
            && is_lua_name(text)
        {
            return format!(".{text}");
        }
        format!("[{self:?}]")
    }

    /// Returns the key of a scalar that lies in `encoding`. A string shares its bytes.
    pub(crate) fn of_scalar(scalar: Scalar<'_>, encoding: &Bytes) -> Self {
        match scalar {
            Scalar::Boolean(boolean) => Self::Boolean(boolean),
            Scalar::Integer(integer) => Self::Integer(integer),
            Scalar::Float(float) => Self::Float(float),
            Scalar::String(string) => Self::String(encoding.slice_ref(string)),
        }
    }

    #[inline]
    pub(crate) fn as_scalar(&self) -> Scalar<'_> {
        match self {
            Self::Boolean(boolean) => Scalar::Boolean(*boolean),
            Self::Integer(integer) => Scalar::Integer(*integer),
            Self::Float(float) => Scalar::Float(*float),
            Self::String(string) => Scalar::String(string),
        }
    }
}

fn is_lua_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

impl Ord for TableKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_scalar().cmp(&other.as_scalar())
    }
}

impl PartialOrd for TableKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for TableKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for TableKey {}

impl fmt::Debug for TableKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Boolean(b) => write!(f, "{b}"),
            Self::Integer(i) => write!(f, "{i}"),
            Self::Float(x) => write!(f, "{x:?}"),
            Self::String(s) => write_bytes(f, s),
        }
    }
}

impl From<bool> for TableKey {
    fn from(key: bool) -> Self {
        Self::Boolean(key)
    }
}

impl From<i64> for TableKey {
    fn from(key: i64) -> Self {
        Self::Integer(key)
    }
}

impl From<i32> for TableKey {
    fn from(key: i32) -> Self {
        Self::Integer(key.into())
    }
}

impl From<&str> for TableKey {
    fn from(key: &str) -> Self {
        Self::String(Bytes::copy_from_slice(key.as_bytes()))
    }
}

impl From<String> for TableKey {
    fn from(key: String) -> Self {
        Self::String(key.into())
    }
}

impl From<Bytes> for TableKey {
    fn from(key: Bytes) -> Self {
        Self::String(key)
    }
}

/// A table of values. Reading and inserting a key takes O(1) time in the array part, and O(log n) for
/// other keys.
#[derive(Clone)]
pub struct Table(Form);

#[derive(Clone)]
enum Form {
    Unpacked(Contents),
    Packed(Arc<Packed>),
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Contents {
    array: Vec<Value>,
    map: BTreeMap<TableKey, Value>,
}

struct Packed {
    /// Valid encoding of the table, within the limits and without a shape.
    encoding: Bytes,
    contents: OnceLock<Contents>,
}

impl Contents {
    /// Decodes a whole table. Its strings share the bytes of the encoding.
    fn unpack(encoding: &Bytes) -> Self {
        let mut cursor = Cursor::new(encoding);
        assert!(cursor.enter_table(), "only a table is packed");
        Self::read(&mut cursor, encoding)
    }

    /// Decodes the table whose tag the cursor has read.
    fn read(cursor: &mut Cursor<'_>, encoding: &Bytes) -> Self {
        let read_value = |cursor: &mut Cursor<'_>| match cursor.enter_table() {
            true => Value::Table(Table(Form::Unpacked(Self::read(cursor, encoding)))),
            false => Value::of_scalar(cursor.valid_scalar(), encoding),
        };
        let array = (0..cursor.valid_count()).map(|_| read_value(cursor)).collect();
        let mut map = BTreeMap::new();
        for _ in 0..cursor.valid_count() {
            let key = TableKey::of_scalar(cursor.valid_scalar(), encoding);
            map.insert(key, read_value(cursor));
        }
        Self { array, map }
    }
}

impl Table {
    /// Creates an empty table.
    #[must_use]
    pub const fn new() -> Self {
        Self(Form::Unpacked(Contents { array: Vec::new(), map: BTreeMap::new() }))
    }

    /// Wraps the valid encoding of a table.
    pub(crate) fn packed(encoding: Bytes) -> Self {
        Self(Form::Packed(Arc::new(Packed { encoding, contents: OnceLock::new() })))
    }

    /// Returns the encoding of a packed table.
    pub(crate) fn encoding(&self) -> Option<&Bytes> {
        match &self.0 {
            Form::Unpacked(_) => None,
            Form::Packed(packed) => Some(&packed.encoding),
        }
    }

    #[inline]
    fn contents(&self) -> &Contents {
        match &self.0 {
            Form::Unpacked(contents) => contents,
            Form::Packed(packed) => {
                packed.contents.get_or_init(|| Contents::unpack(&packed.encoding))
            }
        }
    }

    /// Returns the contents for a change, which outdates the encoding of a packed table.
    #[inline]
    fn contents_mut(&mut self) -> &mut Contents {
        if let Form::Packed(packed) = &mut self.0 {
            let own_contents = Arc::get_mut(packed).and_then(|packed| packed.contents.take());
            let contents = own_contents.unwrap_or_else(|| Contents::unpack(&packed.encoding));
            self.0 = Form::Unpacked(contents);
        }
        match &mut self.0 {
            Form::Unpacked(contents) => contents,
            Form::Packed(_) => unreachable!("the table was unpacked above"),
        }
    }

    /// Inserts a key, or replaces its value.
    ///
    /// # Panics
    /// If the key is NaN.
    pub fn insert(&mut self, key: impl Into<TableKey>, value: impl Into<Value>) {
        let value = value.into();
        let key = match key.into() {
            TableKey::Float(float) => TableKey::float(float).expect("a table key cannot be NaN"),
            key => key,
        };
        let contents = self.contents_mut();
        if let TableKey::Integer(i) = key
            && let Ok(position) = usize::try_from(i)
            && position >= 1
        {
            match position.cmp(&(contents.array.len() + 1)) {
                Ordering::Less => contents.array[position - 1] = value,
                Ordering::Equal => self.push(value),
                Ordering::Greater => {
                    contents.map.insert(key, value);
                }
            }
            return;
        }
        contents.map.insert(key, value);
    }

    /// Appends a value under the first unused positive integer key.
    pub fn push(&mut self, value: impl Into<Value>) {
        let contents = self.contents_mut();
        contents.array.push(value.into());
        // If the new item has closed a gap, move the items after the gap from the map to the array.
        while !contents.map.is_empty() {
            let next = i64::try_from(contents.array.len() + 1).expect("a table fits in memory");
            match contents.map.remove(&TableKey::Integer(next)) {
                Some(value) => contents.array.push(value),
                None => break,
            }
        }
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: impl Into<TableKey>) -> Option<&Value> {
        let key = key.into();
        if let TableKey::Integer(i) = key
            && let Ok(position) = usize::try_from(i)
            && (1..=self.contents().array.len()).contains(&position)
        {
            return self.contents().array.get(position - 1);
        }
        self.contents().map.get(&key)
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

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.contents().array.len() + self.contents().map.len()
    }

    /// Returns true if the table has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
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
            _ => self.contents() == other.contents(),
        }
    }
}

impl Eq for Table {}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        let mut separator = "";
        for value in &self.contents().array {
            write!(f, "{separator}{value:?}")?;
            separator = ", ";
        }
        for (key, value) in &self.contents().map {
            write!(f, "{separator}[{key:?}] = {value:?}")?;
            separator = ", ";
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
        let original = Table::packed(Bytes::from_static(&[6, 1, 2, 0]));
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
    fn float_key_with_an_integral_value_becomes_an_integer() {
        assert_eq!(TableKey::float(2.0), Some(TableKey::Integer(2)));
        assert_eq!(TableKey::float(-0.0), Some(TableKey::Integer(0)));
        assert_eq!(TableKey::float(f64::NAN), None);
        for float in [0.5, f64::INFINITY, 9.3e18, -9.3e18] {
            assert!(matches!(TableKey::float(float), Some(TableKey::Float(_))), "{float}");
        }
        assert_eq!(
            TableKey::float(-9_223_372_036_854_775_808.0),
            Some(TableKey::Integer(i64::MIN))
        );
    }
}
