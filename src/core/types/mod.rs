//! The types that every other module shares. They import only each other.
//!
//! Read `value` and `entry` (what a store holds), `error`, then `clock` and `hlc` (time) and
//! `codec` (the primitives of all formats). `limits` has the limits that users can meet, and
//! `invariant` the assertions with which a node checks itself.

pub mod clock;
#[doc(hidden)]
pub mod codec;
pub mod entry;
pub mod error;
#[cfg_attr(not(feature = "cli"), allow(dead_code))]
mod error_cause;
#[doc(hidden)]
pub mod fault_errors;
#[cfg(feature = "store")]
pub(crate) mod footprint;
pub mod hlc;
pub(crate) mod increment;
pub(crate) mod invariant;
pub mod keyspace;
pub mod limits;
#[cfg(any(feature = "explain", feature = "node"))]
#[cfg_attr(not(feature = "node"), allow(dead_code))]
pub(crate) mod quote;
pub mod value;
pub(crate) mod value_types;
