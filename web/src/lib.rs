//! Shared code of the three WebAssembly modules in `bin/`. `js/instance.js` is the other side.
//!
//! WebAssembly functions take only numbers, so arguments and results travel as lists of [`fields`].
//! JavaScript adds the arguments, calls an operation, and reads the results. An operation returns
//! false if it has failed. Its results then describe the error.
//!
//! Each instance of a module has its own memory, and so its own entries.

pub mod clock;
pub mod fields;
pub mod kv;
