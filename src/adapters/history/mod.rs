//! Recording of [histories](crate::check::history), and their file format.
//!
//! [`recorder`] records the calls of clients and the commands that nodes apply. [`file`](mod@file)
//! writes histories to files and reads them. [`formats`] also reads the histories of other tools.

#[cfg(feature = "store")]
pub mod file;
#[cfg(feature = "store")]
pub mod formats;
#[cfg(feature = "store")]
pub mod jepsen;
#[cfg(feature = "store")]
mod lines;
#[cfg(feature = "raft")]
pub mod recorder;
