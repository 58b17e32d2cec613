//! Rules of Raft, against which the simulators and the models check real nodes.
//!
//! An [`Observer`] watches one node from outside, and translates each input and its outputs into
//! [`Event`]s. [`RaftSpec`] holds the abstract state of the whole cluster. It takes an event only
//! if its rules allow it, and shares no code with the node or with raft-rs.
//!
//! A [`Step`] is an event without the content of heartbeats and of the messages about reads. From
//! steps alone, `RaftSpec` can tell whether a follower's commit or a read is right. It needs all
//! events to tell whether the node could know that.
//!
//! The rules leave out pre-votes, timers, log time and the content of commands: an entry is an
//! index and a term. `models/proof` has the rules for fixed voters a second time, under the same
//! names, with a proof that they are safe. Nothing proves the rules for membership changes.

mod configuration;
mod event;
mod log;
mod observer;
mod spec;
mod step;

pub use configuration::{Change, Configuration};
pub use event::{Content, Event, Message};
pub use log::EntryId;
pub use observer::Observer;
pub use spec::RaftSpec;
pub use step::{Action, Saved, Step};
