//! The inputs and the output of one node.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use plimsoll::raft::Envelope;
use plimsoll::raft::steps::Step;

use super::entry::{NodeIndex, node_index};

/// Something that happens to one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// The node ticks until it campaigns, or as leader until it steps down.
    Timeout,
    /// The node ticks once. A leader sends heartbeats, and any node retries its waiting requests.
    Tick,
    Receive(Arc<Message>),
    Request(ClientRequest),
    SaveSnapshot,
    Sync,
    /// The node loses its memory and its unsynced writes, and restarts.
    Crash,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientRequest {
    /// A write of the given value. Each write has its own value.
    Put(u8),
    /// A read with the given number.
    Read(u8),
    /// Turns n3 into a learner before the search starts, because a new cluster has only voters.
    Demote,
    /// The membership change that the bounds `promotions` and `removals` describe.
    Change,
    /// Adds a node with an empty disk as a learner.
    Add(NodeIndex),
    /// Turns a node that has joined into a voter.
    Promote(NodeIndex),
}

#[derive(Debug)]
pub struct Message {
    pub envelope: Envelope,
    /// Hash of the encoded envelope. Messages with the same fingerprint count as equal.
    pub fingerprint: u64,
}

/// The visible effects of an input.
#[derive(Debug, Default)]
pub struct Output {
    /// The distinct messages, in the order in which the node has sent them.
    pub sent: Vec<Arc<Message>>,
    /// The successful requests, each with the log index that its response names.
    pub responses: Vec<(ClientRequest, u64)>,
    /// The node's reaction as steps of `plimsoll::raft::steps`.
    pub abstract_steps: Vec<Step>,
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout => f.write_str("times out"),
            Self::Tick => f.write_str("ticks"),
            Self::Receive(message) => write!(f, "receives {message}"),
            Self::Request(ClientRequest::Put(value)) => write!(f, "puts {value}"),
            Self::Request(ClientRequest::Read(_)) => f.write_str("reads"),
            Self::Request(_) => f.write_str("changes the membership"),
            Self::SaveSnapshot => f.write_str("saves a snapshot"),
            Self::Sync => f.write_str("syncs"),
            Self::Crash => f.write_str("crashes"),
        }
    }
}

impl Message {
    pub fn new(envelope: Envelope) -> Self {
        Self { fingerprint: hash_of(&envelope.encode()), envelope }
    }

    pub fn kind(&self) -> &'static str {
        self.envelope.body.kind()
    }

    pub const fn sender(&self) -> NodeIndex {
        node_index(self.envelope.from)
    }

    pub const fn receiver(&self) -> NodeIndex {
        node_index(self.envelope.to)
    }
}

impl PartialEq for Message {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for Message {}

impl Hash for Message {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fingerprint.hash(hasher);
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from n{} to n{}", self.kind(), self.sender(), self.receiver())
    }
}

pub fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
