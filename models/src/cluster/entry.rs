//! Log entries as the invariants see them, and the voters that result from the entries.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::kv::{LogEntry, Write};
use plimsoll::raft::RaftId;
use plimsoll::value::Value;
use protobuf::Message as _;
use raft_rs::eraftpb::{ConfChangeType, ConfChangeV2};

/// Number of a node, as in `n0`.
pub type NodeIndex = u8;

pub const fn raft_id(node: NodeIndex) -> RaftId {
    RaftId(node as u64 + 1)
}

pub const fn node_index(id: RaftId) -> NodeIndex {
    (id.0 - 1) as NodeIndex
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    pub index: u64,
    pub term: u64,
    pub content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Content {
    /// The empty entry with which a leader begins its term.
    Empty,
    Put {
        value: u8,
        timestamp: UnixMillis,
        encoded: Bytes,
    },
    /// The leader's record of the lag of log time.
    Lag {
        timestamp: UnixMillis,
        encoded: Bytes,
    },
    /// A membership change: each affected node, and whether it votes from now on.
    ///
    /// A change of several nodes starts a joint phase, which needs majorities of the old and the new voters.
    Change(Vec<(NodeIndex, bool)>),
    EndOfJointPhase,
}

impl Entry {
    pub fn decode(index: u64, term: u64, is_membership_change: bool, data: &Bytes) -> Self {
        let content = match (is_membership_change, data.is_empty()) {
            (false, true) => Content::Empty,
            (false, false) => decode_put(data),
            (true, _) => decode_change(data),
        };
        Self { index, term, content }
    }

    pub const fn is_put(&self) -> bool {
        matches!(self.content, Content::Put { .. })
    }
}

fn decode_put(encoded: &Bytes) -> Content {
    let LogEntry { stamp, command } = LogEntry::decode(encoded.clone()).expect("a node wrote it");
    let [Write::Put { key, value, .. }] = command.action.writes() else {
        unreachable!("clients send only puts")
    };
    if key.key() != "k" {
        return Content::Lag { timestamp: stamp, encoded: encoded.clone() };
    }
    let Value::Integer(value) = value.decode() else { unreachable!("clients put only integers") };
    Content::Put { value: value as u8, timestamp: stamp, encoded: encoded.clone() }
}

fn decode_change(encoded: &Bytes) -> Content {
    let changes = ConfChangeV2::parse_from_bytes(encoded).expect("a node wrote it").changes;
    if changes.is_empty() {
        return Content::EndOfJointPhase;
    }
    let roles = changes.iter().map(|change| {
        (node_index(RaftId(change.node_id)), change.change_type == ConfChangeType::AddNode)
    });
    Content::Change(roles.collect())
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} (", self.index)?;
        match &self.content {
            Content::Empty => write!(f, "empty"),
            Content::Put { value, .. } => write!(f, "put {value}"),
            Content::Lag { .. } => write!(f, "lag of log time"),
            Content::Change(_) => write!(f, "membership change"),
            Content::EndOfJointPhase => write!(f, "end of the joint phase"),
        }?;
        write!(f, ", term {})", self.term)
    }
}

/// The voters of the cluster. The model computes quorums itself, so that it can find bugs in the engine's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Voters {
    pub current: BTreeSet<NodeIndex>,
    /// The previous voters during a joint phase. Empty at all other times.
    pub outgoing: BTreeSet<NodeIndex>,
}

impl Voters {
    /// Returns the voters after a node has applied an entry.
    pub fn after(&self, entry: &Entry) -> Self {
        let mut voters = self.clone();
        match &entry.content {
            Content::Empty | Content::Put { .. } | Content::Lag { .. } => {}
            Content::EndOfJointPhase => voters.outgoing.clear(),
            Content::Change(roles) => {
                if roles.len() > 1 {
                    voters.outgoing.clone_from(&self.current);
                }
                for &(node, votes) in roles {
                    if votes {
                        voters.current.insert(node)
                    } else {
                        voters.current.remove(&node)
                    };
                }
            }
        }
        voters
    }

    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    pub fn contains(&self, node: NodeIndex) -> bool {
        self.current.contains(&node) || self.outgoing.contains(&node)
    }

    /// Returns true if the nodes include a majority of the current voters, and of the outgoing ones.
    pub fn is_quorum(&self, nodes: &BTreeSet<NodeIndex>) -> bool {
        let has_majority =
            |voters: &BTreeSet<_>| voters.intersection(nodes).count() > voters.len() / 2;
        has_majority(&self.current) && (!self.is_joint() || has_majority(&self.outgoing))
    }
}

impl fmt::Display for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&node_names(&self.current))?;
        if self.is_joint() {
            write!(f, " jointly with {}", node_names(&self.outgoing))?;
        }
        Ok(())
    }
}

/// Formats a set of nodes, such as `{n0 n2}`.
pub fn node_names(nodes: &BTreeSet<NodeIndex>) -> String {
    crate::trace_format::format_set(nodes.iter().map(|node| format!("n{node}")))
}
