//! Programs for people. They may use the terminal, signals and other processes.
//!
//! | read in this order | job |
//! |---|---|
//! | `fuzz` | workloads and faults that test a store, ours or another |
//! | `cli` | the program `plimsoll` |

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "cli")]
pub(crate) mod fuzz;
