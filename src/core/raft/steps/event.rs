//! Events of a Raft node: its steps, and the messages from which it learns commits and read indexes.

use std::fmt;

use super::log::EntryId;
use super::step::Step;
use crate::core::raft::RaftId;

/// Something that one node does.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Event {
    /// The node takes a step.
    Step(Step),
    /// The node sends a message. A step of the same input may describe that message too.
    Sent(Message),
    /// The node handles a message, after it has entered the message's term if it does so.
    Received(Message),
}

/// What a message of Raft says about commits or reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Message {
    /// Sender of the message.
    pub from: RaftId,
    /// Receiver of the message.
    pub to: RaftId,
    /// Term that the message carries, or 0.
    pub term: u64,
    /// Content of the message.
    pub content: Content,
}

/// Content of a [`Message`].
///
/// A `context` is a number that a response repeats, so that it cannot be older than its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "the comment of a variant explains its fields")]
#[non_exhaustive]
pub enum Content {
    /// The leader's entries after `previous` up to `last`, and its commit index.
    Entries { previous: EntryId, last: EntryId, commit: u64 },
    /// The leader's snapshot up to an entry.
    Snapshot { last: EntryId },
    /// A heartbeat with a commit index. If reads wait, it has a context.
    Heartbeat { commit: u64, context: Option<u64> },
    /// The response to a heartbeat with a context: the sender was still in the leader's term.
    Confirmation { context: u64 },
    /// A follower's request for a read index.
    ReadRequest { context: u64 },
    /// The leader's response to that request.
    ReadIndex { context: u64, index: u64 },
    /// The sender's last committed entry, which raft-rs adds to the messages of an election.
    Committed { entry: EntryId },
}

impl Message {
    /// Creates a message.
    #[must_use]
    pub const fn new(from: RaftId, to: RaftId, term: u64, content: Content) -> Self {
        Self { from, to, term, content }
    }
}

impl Event {
    /// Describes the event in one line, with the given names for the nodes.
    pub fn describe(&self, name: impl Fn(RaftId) -> String) -> String {
        match *self {
            Self::Step(ref step) => step.describe(name),
            Self::Sent(Message { from, to, term, content }) => {
                format!("{} sends {} {content} in term {term}", name(from), name(to))
            }
            Self::Received(Message { from, to, term, content }) => {
                format!("{} receives from {} {content} in term {term}", name(to), name(from))
            }
        }
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entries { last, commit, .. } => {
                write!(f, "its log up to {last} and commit index {commit}")
            }
            Self::Snapshot { last } => write!(f, "a snapshot up to {last}"),
            Self::Heartbeat { commit, .. } => write!(f, "a heartbeat with commit index {commit}"),
            Self::Confirmation { .. } => f.write_str("a confirmation for reads"),
            Self::ReadRequest { .. } => f.write_str("a request for a read index"),
            Self::ReadIndex { index, .. } => write!(f, "read index {index}"),
            Self::Committed { entry } => write!(f, "the news that {entry} is committed"),
        }
    }
}
