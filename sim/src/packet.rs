//! Packets that Raft nodes send over the simulated network.

use plimsoll::raft::{Envelope, Hello, RaftId};

/// Message between Raft nodes.
#[derive(Clone, Debug)]
pub(crate) enum RaftPacket {
    /// Message between members of the cluster.
    Member(Box<Envelope>),
    /// Message with which nodes find each other to start a cluster. The sender is in `hello`.
    Hello { to: RaftId, hello: Box<Hello> },
}

impl RaftPacket {
    /// Returns the sender.
    pub const fn from(&self) -> RaftId {
        match self {
            Self::Member(envelope) => envelope.from,
            Self::Hello { hello, .. } => hello.member.id,
        }
    }

    /// Returns the Raft id of the node to which the packet is sent.
    pub const fn to(&self) -> RaftId {
        match self {
            Self::Member(envelope) => envelope.to,
            Self::Hello { to, .. } => *to,
        }
    }
}
