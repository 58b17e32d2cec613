//! The other nodes during bootstrap: the [`Hello`] with which a node introduces itself, and the
//! last hello from each peer.

use std::collections::BTreeMap;

use crate::core::raft::identity::BootstrapAgreement;
use crate::core::raft::{ClusterId, Member, Now, RaftId};
use crate::core::types::clock::UnixMillis;

/// Message in which a node introduces itself during bootstrap.
///
/// Nodes without a cluster send it, and members of a cluster send it to such nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Sender of the message.
    pub member: Member,
    /// Cluster that the sender belongs to, or None if the sender has not formed or joined one yet.
    pub cluster: Option<ClusterId>,
    /// Sender's promise to form a specific new cluster, or None if it has made no such promise.
    ///
    /// The sender saves the promise to disk before it sends it.
    pub agreement: Option<BootstrapAgreement>,
    /// Sender's wall clock at the time of sending.
    pub wall: UnixMillis,
    /// True if the sender is a founder: a node that wants to form a new cluster. False if it only
    /// wants to join an existing cluster.
    pub is_from_founder: bool,
}

impl Hello {
    /// Returns the answer of a member, which names its cluster, or None if this hello needs none.
    ///
    /// A hello that names a cluster is an answer itself.
    #[doc(hidden)]
    #[must_use]
    pub fn answer(&self, member: Member, cluster: ClusterId, now: Now) -> Option<Self> {
        let answer = Self { cluster: Some(cluster), ..Self::new(member, now.wall, false) };
        self.cluster.is_none().then_some(answer)
    }

    /// Creates the introduction message of a node that has no cluster, and has not agreed to form
    /// one.
    pub(in crate::core::raft) const fn new(
        sender: Member,
        sender_clock: UnixMillis,
        is_founder: bool,
    ) -> Self {
        Self {
            member: sender,
            cluster: None,
            agreement: None,
            wall: sender_clock,
            is_from_founder: is_founder,
        }
    }

    /// Attaches the sender's agreement to form a new cluster. The agreement must already be on
    /// disk.
    pub(in crate::core::raft) fn with_agreement(
        self,
        agreement: Option<BootstrapAgreement>,
    ) -> Self {
        Self { agreement, ..self }
    }

    /// Creates the first message of a founder: a node that wants to form a new cluster.
    #[cfg(test)]
    pub(crate) const fn from_founder(member: Member, wall: UnixMillis) -> Self {
        let is_founder = true;
        Self::new(member, wall, is_founder)
    }
}

/// Other nodes that may take part in the bootstrap, and what each has last reported.
#[derive(Clone, Debug)]
pub(super) struct Peers {
    by_id: BTreeMap<RaftId, Peer>,
    /// Time after which a silent peer counts as unreachable, in milliseconds.
    timeout_ms: u64,
}

#[derive(Clone, Debug)]
struct Peer {
    member: Member,
    last_hello: Option<ReceivedHello>,
}

#[derive(Clone, Debug)]
pub(super) struct ReceivedHello {
    pub hello: Hello,
    /// Monotonic time at which the message arrived, in milliseconds.
    pub received_ms: u64,
}

impl Peers {
    pub const fn new(timeout_ms: u64) -> Self {
        Self { by_id: BTreeMap::new(), timeout_ms }
    }

    /// Adds a peer, or updates its name and address. The last message from a known peer is kept.
    pub fn add_or_update(&mut self, member: Member) {
        let last_hello = self.by_id.remove(&member.id).and_then(|peer| peer.last_hello);
        self.by_id.insert(member.id, Peer { member, last_hello });
    }

    /// Stores a `Hello` message that has just arrived. If the sender is unknown, adds it to the
    /// peers.
    pub fn record_hello(&mut self, hello: Hello, now: Now) {
        let member = hello.member.clone();
        let last_hello = Some(ReceivedHello { hello, received_ms: now.monotonic_ms });
        self.by_id.insert(member.id, Peer { member, last_hello });
    }

    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values().map(|peer| &peer.member)
    }

    /// Returns the last `Hello` message from each peer, skipping peers that have been silent for
    /// longer than `timeout_ms`.
    pub fn recent_hellos(&self, now: Now) -> impl Iterator<Item = &ReceivedHello> {
        let oldest_ms = now.monotonic_ms.saturating_sub(self.timeout_ms);
        let hellos = self.by_id.values().filter_map(|peer| peer.last_hello.as_ref());
        hellos.filter(move |received| received.received_ms >= oldest_ms)
    }

    /// Looks for a reachable peer that already belongs to a cluster. Returns the cluster's id and
    /// the peer, or None.
    pub fn existing_cluster(&self, now: Now) -> Option<(ClusterId, Member)> {
        self.recent_hellos(now).find_map(|ReceivedHello { hello, .. }| {
            let cluster = hello.cluster?;
            Some((cluster, hello.member.clone()))
        })
    }

    /// Returns the last hello from a peer, regardless of its age.
    pub fn last_hello(&self, id: RaftId) -> Option<&Hello> {
        let received = self.by_id.get(&id)?.last_hello.as_ref()?;
        Some(&received.hello)
    }

    /// Returns a peer's agreement to form a new cluster, or None if the peer has reported no
    /// agreement.
    pub fn agreement_of(&self, id: RaftId) -> Option<&BootstrapAgreement> {
        // An old message counts too, because a node leaves no agreement that all founders accept.
        self.last_hello(id)?.agreement.as_ref()
    }

    /// Returns the agreements that the peers have reported.
    pub fn agreements(&self) -> impl Iterator<Item = &BootstrapAgreement> {
        self.by_id.keys().filter_map(|id| self.agreement_of(*id))
    }
}
