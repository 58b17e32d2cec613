//! [`TableKey`], the key of an item or member of a table.

use std::cmp::Ordering;
use std::fmt;

use bytes::Bytes;

use super::view::Scalar;
use super::write_bytes;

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

    /// Returns the key of the item at a position, which is counted from 1.
    pub(crate) fn position(position: usize) -> Self {
        Self::Integer(i64::try_from(position).expect("a table fits in memory"))
    }

    /// Converts a value to a key. Returns None for NaN and for a table, which cannot be keys.
    #[cfg(any(feature = "grpc", feature = "lua-api", feature = "serde"))]
    pub(crate) fn from_value(value: super::Value) -> Option<Self> {
        use super::Value;
        match value {
            Value::Boolean(boolean) => Some(Self::Boolean(boolean)),
            Value::Integer(integer) => Some(Self::Integer(integer)),
            Value::Float(float) => Self::float(float),
            Value::String(bytes) | Value::Bytes(bytes) => Some(Self::String(bytes)),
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

#[cfg(test)]
mod tests {
    use super::*;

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
