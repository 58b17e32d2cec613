//! Recording of [histories](crate::check::history), and their file format.
//!
//! [`recorder`] records the calls of clients and the commands that nodes apply. [`file`](mod@file)
//! writes histories to files and reads them.

#[cfg(feature = "store")]
pub mod file;
#[cfg(feature = "raft")]
pub mod recorder;
