//! Nodes that have applied the same log index have the same state.
//!
//! Otherwise, the result of a read would depend on the node. Checked when the applied index of a
//! node changes, by comparing digests: hashes of the whole state machine.

use plimsoll::kv::Digest;
use plimsoll::raft::{Node, RaftId};

use super::{Promise, Violation};
use crate::names::MemberName;
use crate::promises::first_seen::FirstSeenByIndex;

pub(crate) const SAME_STATE_ON_ALL_NODES: Promise = Promise {
    name: "equal digests",
    sentence: "nodes that have applied the same log index have the same state, including client \
               sessions",
};

/// For each log index, the first node that applied it and the resulting hash of that node's state.
#[derive(Debug, Default)]
pub(super) struct Digests {
    first_digests: FirstSeenByIndex<(RaftId, Digest)>,
}

impl Digests {
    pub fn check(&mut self, node: &Node) -> Result<(), Violation> {
        let node_id = node.id();
        let applied_index = node.applied();
        let digest = node.machine().digest();
        let (first_node_id, first_digest) =
            self.first_digests.get_or_insert(applied_index, (node_id, digest));
        if digest == first_digest {
            return Ok(());
        }
        Err(SAME_STATE_ON_ALL_NODES.broken(format!(
            "after index {applied_index}, the state of {} has the digest {digest}, and that of {} \
             had {first_digest}",
            MemberName(node_id.0),
            MemberName(first_node_id.0)
        )).witness(format_args!("{} applies index {applied_index} or installs a snapshot up to index {applied_index}", MemberName(first_node_id.0))).witness(format_args!("{} applies index {applied_index} or installs a snapshot up to index {applied_index}", MemberName(node_id.0))))
    }

    pub fn clear(&mut self) {
        self.first_digests.clear();
    }
}
