//! Abstract model of Raft's steps, against which the simulator and the models check real nodes.
//!
//! An [`Observer`] watches one node from outside, and translates each input and its outputs into
//! [`Step`]s. [`RaftSpec`] holds the abstract state of the whole cluster. It takes a step only if
//! the rules of Raft allow it, and implements these rules independently of the node and of raft-rs.
//!
//! The model has no network. It checks each message when a node sends it, and assumes that a node
//! receives only messages that were sent. It leaves out pre-votes, timers, log time and the
//! content of commands: an entry is an index and a term.

mod configuration;
mod log;
mod observer;
mod spec;
mod step;

pub use configuration::{Change, Configuration};
pub use log::EntryId;
pub use observer::Observer;
pub use spec::RaftSpec;
pub use step::{Action, Saved, Step};
