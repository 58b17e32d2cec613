//! Converts between values and Rust types, with serde.
//!
//! [`to_value`] lists the value for each Rust type. [`from_value`] returns the original data for every
//! type whose `Serialize` and `Deserialize` match, with three exceptions:
//! - `Some(None)` becomes `None`.
//! - A map loses the keys whose value is `None`.
//! - An empty map becomes an empty list if the type does not determine which one it expects. This
//!   applies to untagged and internally tagged enums and to flattened fields.

mod from;
mod impls;
mod into;

use std::cell::Cell;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::ConversionError;
use super::encoding::too_large;
use crate::core::types::error::Result;
use crate::core::types::limits::VALUE_DEPTH_MAX;
use crate::core::types::value_types::{TableKey, Value};

/// Error message for a `None` in a list or at the top level, where no key can be omitted instead.
const NO_VALUE: &str = "None is not a value; omit the key instead";

/// Converts a Rust type to a value.
///
/// | Rust type | [`Value`] |
/// |---|---|
/// | `bool`, integers, floats | the same; an integer must fit into an `i64` |
/// | `&str`, `String`, `char`; the bytes of serde | string |
/// | `None` | absent key in a struct, map or tuple; an error in a list or on its own |
/// | `Some(x)`, a newtype struct | the value of `x` |
/// | a list, set, slice, tuple or tuple struct | table with the keys 1 to n |
/// | a map | table with booleans, numbers, strings or unit variants as keys |
/// | a struct | table with the field names as keys |
/// | `()`, a unit struct | empty table |
/// | a unit variant of an enum | string with its name |
/// | another variant of an enum | table with its name as the only key; only the name if the content is `None` |
///
/// [`from_value`] converts a number only if this does not change it: a float never becomes an integer,
/// and an integer becomes a float only if the float represents it exactly. It ignores unknown fields
/// of a struct, unless the struct has the attribute `#[serde(deny_unknown_fields)]`.
///
/// Serde treats `Vec<u8>` as a list of numbers. To store a byte string, use a field of type [`Value`],
/// or a type that calls `serialize_bytes`.
///
/// ```
/// # use plimsoll::value::{from_value, to_value, Value};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Debug, PartialEq, Serialize, Deserialize)]
/// struct User { name: String, visits: u32, nick: Option<String> }
///
/// let alice = User { name: "Alice".into(), visits: 1, nick: None };
/// let value = to_value(&alice)?;
/// let table = value.as_table().unwrap();
/// assert_eq!(table.get("visits"), Some(&Value::Integer(1)));
/// assert_eq!(table.get("nick"), None);
/// assert_eq!(from_value::<User>(&value)?, alice);
/// # Ok::<(), plimsoll::error::Error>(())
/// ```
///
/// # Errors
/// `INVALID` for an integer that does not fit into an `i64`, `None` without a key, an invalid or
/// duplicate key, more than [`VALUE_DEPTH_MAX`] nested tables, or an error of the type itself. The
/// message contains the path, such as `value.user.items[3]`. The first item has the number 1.
pub fn to_value<T: Serialize + ?Sized>(data: &T) -> Result<Value> {
    to_value_within(data, usize::MAX)
}

/// Converts like [`to_value`] for a write, and stops as soon as the value is too large for a store.
#[cfg(feature = "store")]
pub(crate) fn to_storable_value<T: Serialize + ?Sized>(data: &T) -> Result<Value> {
    to_value_within(data, crate::core::types::limits::VALUE_BYTES_MAX)
}

fn to_value_within<T: Serialize + ?Sized>(data: &T, bytes_max: usize) -> Result<Value> {
    let size = into::Size { bytes: Cell::new(0), bytes_max };
    let converted = into::value_of(data, &size);
    if size.bytes.get() > bytes_max {
        return Err(too_large(size.bytes.get()));
    }
    let value = converted.map_err(|error| error.into_error("value"))?;
    value.ok_or_else(|| ConversionError::new(NO_VALUE).into_error("value"))
}

/// Converts a value to a Rust type, which can borrow strings from the value.
///
/// # Errors
/// `INVALID` if the type does not accept the value. The message contains the path.
pub fn from_value<'de, T: Deserialize<'de>>(value: &'de Value) -> Result<T> {
    T::deserialize(from::ValueDeserializer::new(value)).map_err(|error| error.into_error("value"))
}

fn too_deep_error() -> ConversionError {
    let problem =
        format!("the value is nested too deeply: the limit is {VALUE_DEPTH_MAX} levels of tables");
    ConversionError::over_limit(problem, VALUE_DEPTH_MAX)
}

impl serde::ser::Error for ConversionError {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self::new(problem.to_string())
    }
}

impl serde::de::Error for ConversionError {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self::new(problem.to_string())
    }
}

/// Returns the table key of a list item. The index starts at 0, the key at 1.
fn item_key(index: usize) -> TableKey {
    TableKey::Integer(i64::try_from(index + 1).expect("a list fits in memory"))
}
