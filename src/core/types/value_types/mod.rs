//! The types [`Value`] and [`Table`], which programs import from [`crate::value`].
//!
//! The types have a module of their own because errors contain values as details, while the
//! conversions in `value` return errors.

mod key;
pub(crate) mod shape;
mod table;
pub(crate) mod view;

use std::fmt;

use bytes::Bytes;

pub use key::TableKey;
pub use table::Table;
use view::Scalar;
pub(crate) use view::canonical_bits;

/// The value of an entry.
#[derive(Clone)]
pub enum Value {
    /// True or false.
    Boolean(bool),
    /// A 64-bit signed integer.
    Integer(i64),
    /// A 64-bit float, including infinities and NaN.
    Float(f64),
    /// A byte string. Other languages get it as text if it is UTF-8, and otherwise as bytes.
    String(Bytes),
    /// A byte string that is never text, such as `b"hi"` in Python. Unless it is UTF-8, a read returns the equal `String`.
    Bytes(Bytes),
    /// A list or map.
    Table(Table),
}

impl Value {
    /// Creates an empty table.
    #[must_use]
    pub fn table() -> Self {
        Self::Table(Table::new())
    }

    /// Returns the value of a scalar that lies in `encoding`. A string shares its bytes.
    pub(crate) fn of_scalar(scalar: Scalar<'_>, encoding: &Bytes) -> Self {
        match scalar {
            Scalar::Boolean(boolean) => Self::Boolean(boolean),
            Scalar::Integer(integer) => Self::Integer(integer),
            Scalar::Float(float) => Self::Float(float),
            Scalar::String(string) => Self::String(encoding.slice_ref(string)),
        }
    }

    /// Makes a string a [`Value::Bytes`].
    pub(crate) fn mark_as_bytes(&mut self) {
        if let Self::String(bytes) = self {
            *self = Self::Bytes(std::mem::take(bytes));
        }
    }

    /// Returns true if the value differs from what it [implies](shape).
    pub(crate) fn has_shape(&self) -> bool {
        match self {
            Self::Bytes(bytes) => str::from_utf8(bytes).is_ok(),
            Self::Table(table) => table.has_shape(),
            _ => false,
        }
    }

    /// Returns true if a language without shapes can't tell the values apart.
    #[cfg(feature = "store")]
    pub(crate) fn looks_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Table(a), Self::Table(b)) => a.looks_like(b),
            (Self::String(a) | Self::Bytes(a), Self::String(b) | Self::Bytes(b)) => a == b,
            _ => self == other,
        }
    }

    /// Returns the name of the type: `boolean`, `integer`, `float`, `string` or `table`.
    #[must_use]
    pub const fn type_name(&self) -> &'static str {
        match self {
            Self::Boolean(_) => "boolean",
            Self::Integer(_) => "integer",
            Self::Float(_) => "float",
            Self::String(_) | Self::Bytes(_) => "string",
            Self::Table(_) => "table",
        }
    }

    /// Returns the boolean, or None for another type.
    #[must_use]
    pub const fn as_bool(&self) -> Option<bool> {
        if let Self::Boolean(b) = self { Some(*b) } else { None }
    }

    /// Returns the integer, or None for another type. A float is never an integer.
    #[must_use]
    pub const fn as_integer(&self) -> Option<i64> {
        if let Self::Integer(i) = self { Some(*i) } else { None }
    }

    /// Returns the float, or None for another type.
    #[must_use]
    pub const fn as_float(&self) -> Option<f64> {
        if let Self::Float(f) = self { Some(*f) } else { None }
    }

    /// Returns the bytes of a string, or None for another type.
    #[must_use]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        if let Self::String(s) | Self::Bytes(s) = self { Some(s) } else { None }
    }

    /// Returns the text of a string, or None if it is not UTF-8 or the value has another type.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        self.as_bytes().and_then(|bytes| std::str::from_utf8(bytes).ok())
    }

    /// Returns the table, or None for another type.
    #[must_use]
    pub const fn as_table(&self) -> Option<&Table> {
        if let Self::Table(t) = self { Some(t) } else { None }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Boolean(a), Self::Boolean(b)) => a == b,
            (Self::Integer(a), Self::Integer(b)) => a == b,
            (Self::Float(a), Self::Float(b)) => canonical_bits(*a) == canonical_bits(*b),
            (Self::String(a), Self::String(b)) | (Self::Bytes(a), Self::Bytes(b)) => a == b,
            (Self::String(a), Self::Bytes(b)) | (Self::Bytes(a), Self::String(b)) => {
                a == b && str::from_utf8(a).is_err()
            }
            (Self::Table(a), Self::Table(b)) => a == b,
            _ => false,
        }
    }
}

impl Eq for Value {}

/// Prints the value in the syntax of Lua, with `null`, `[]` and `b"..."` for what Lua lacks.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Boolean(b) => write!(f, "{b}"),
            Self::Integer(i) => write!(f, "{i}"),
            Self::Float(x) => write!(f, "{x:?}"),
            Self::String(s) | Self::Bytes(s) => {
                f.write_str(if self.has_shape() { "b" } else { "" })?;
                write_bytes(f, s)
            }
            Self::Table(t) => write!(f, "{t:?}"),
        }
    }
}

/// Writes a byte string in double quotes, with the escape sequences of Lua.
fn write_bytes(f: &mut fmt::Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    f.write_str("\"")?;
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => write!(f, "\\{c}")?,
                '\n' => f.write_str("\\n")?,
                c if c.is_control() => write!(f, "\\u{{{:x}}}", u32::from(c))?,
                c => write!(f, "{c}")?,
            }
        }
        for byte in chunk.invalid() {
            write!(f, "\\x{byte:02x}")?;
        }
    }
    f.write_str("\"")
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Boolean(value)
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<i32> for Value {
    fn from(value: i32) -> Self {
        Self::Integer(value.into())
    }
}

impl From<u32> for Value {
    fn from(value: u32) -> Self {
        Self::Integer(value.into())
    }
}

/// Converts a count or a size. A number above `i64::MAX` becomes `i64::MAX`.
impl From<usize> for Value {
    fn from(value: usize) -> Self {
        Self::Integer(i64::try_from(value).unwrap_or(i64::MAX))
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self::Float(value)
    }
}

impl From<&str> for Value {
    fn from(value: &str) -> Self {
        Self::String(Bytes::copy_from_slice(value.as_bytes()))
    }
}

impl From<String> for Value {
    fn from(value: String) -> Self {
        Self::String(value.into())
    }
}

impl From<&[u8]> for Value {
    fn from(value: &[u8]) -> Self {
        Self::String(Bytes::copy_from_slice(value))
    }
}

impl From<Vec<u8>> for Value {
    fn from(value: Vec<u8>) -> Self {
        Self::String(value.into())
    }
}

impl From<Bytes> for Value {
    fn from(value: Bytes) -> Self {
        Self::String(value)
    }
}

impl From<Table> for Value {
    fn from(value: Table) -> Self {
        Self::Table(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_compare_by_bits_and_never_equal_integers() {
        assert_ne!(Value::from(0.0), Value::from(-0.0));
        assert_ne!(Value::from(1.0), Value::from(1));
        assert_eq!(Value::from(f64::NAN), Value::from(-f64::NAN));
    }

    #[test]
    fn debug_output_is_lua_syntax() {
        let mut table = Table::new();
        table.insert(1, "a\"b\n");
        table.insert("k", 1.0);
        table.insert(7, vec![0xff, b'x']);
        let text = format!("{:?}", Value::from(table));
        assert_eq!(text, r#"{"a\"b\n", [7] = "\xffx", ["k"] = 1.0}"#);
    }
}
