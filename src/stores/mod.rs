//! The stores that a configuration names. This wing may open files, databases, nodes and clients.
//!
//! | read in this order | job |
//! |---|---|
//! | `store` | one interface for the four kinds of stores, and the handle that checks permissions |
//! | `config` | reads and checks a configuration |
//! | `engine` | opens the stores of a configuration, and its node or client |

#[cfg(feature = "store")]
pub mod config;
#[cfg(feature = "store")]
pub mod engine;
#[cfg(feature = "store")]
pub mod store;
