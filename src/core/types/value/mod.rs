//! Values of entries: booleans, integers, floats, byte strings, and tables of them.
//!
//! A store returns exactly the value that was written. An integer remains an integer and a float
//! remains a float, so `1.0` does not equal `1`. A value also keeps its *shape*, which JSON and other
//! languages have beyond Lua: nulls, empty lists, and bytes that look like text. A whole value is never null.
//!
//! Each value has one canonical [encoding]. Two values are equal exactly if their encodings are
//! equal. This means that all NaNs are equal, that `-0.0` does not equal `0.0`, and that `[]` does not equal `{}`.
//!
//! [`Encoded::new`] checks the limits for size and depth.

#[cfg(feature = "store")]
pub(crate) mod builder;
#[cfg(any(feature = "lua-api", feature = "serde", feature = "store"))]
mod conversion_error;
pub(crate) mod document;
pub mod encoding;
#[cfg(feature = "store")]
pub(crate) mod merge;
#[cfg(feature = "serde")]
mod typed;
#[cfg(feature = "store")]
pub(crate) mod unseen;

pub use crate::core::types::value_types::{Table, TableKey, Value};
#[cfg(any(feature = "lua-api", feature = "serde", feature = "store"))]
pub(crate) use conversion_error::ConversionError;
pub use encoding::Encoded;
#[cfg(feature = "store")]
#[doc(hidden)]
pub use merge::{Moves, merge_documents, merge_moved};
#[cfg(all(feature = "serde", feature = "store"))]
pub(crate) use typed::to_storable_value;
#[cfg(feature = "serde")]
pub use typed::{from_value, to_value};
