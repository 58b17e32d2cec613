//! A running cluster: the tasks that connect the core to the adapters, and the clients.
//!
//! `cargo madsim` runs this wing on a simulated runtime. It therefore takes its time, tasks and
//! sockets from `tokio`, and its `select!` is `biased`.
//!
//! | read in this order | job |
//! |---|---|
//! | `protocol` | the messages between a client and a node |
//! | `node` | the tasks of a node |
//! | `client` | the connection of a client, and its retries |
//! | `cluster` | writes that execute once, through a node or a client |
//! | `http` | metrics and health checks |

#[cfg(feature = "node")]
pub mod client;
#[cfg(feature = "node")]
pub mod cluster;
#[cfg(feature = "http")]
#[doc(hidden)]
pub mod http;
#[cfg(feature = "node")]
pub mod node;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod protocol;
