//! Bootstrap: the expected nodes, the *founders*, agree once and durably on a new cluster.
//!
//! Each node with an empty data directory regularly sends a [`Hello`] to the others. When a node
//! sees exactly the expected number of founders, none of them in a cluster, and has the lowest id,
//! it proposes a [`BootstrapAgreement`]: the id, epoch and founders of the new cluster. Every node
//! without an agreement adopts the one it receives. A node makes its agreement durable before it
//! sends it, and never changes it. When a node has received the same agreement from all founders,
//! it starts from the first snapshot of the cluster, which is the same for all.
//!
//! Log time starts at the median of the founders' clocks at the time of the proposal. It is correct
//! while fewer than half of these clocks are wrong, even if the first leader cannot determine the
//! time.
//!
//! Invariants:
//! 1. Two clusters never share a founder: each node accepts one agreement, and a cluster needs the
//!    agreement of all its founders.
//! 2. A node accepts no agreement while it can reach a member of an existing cluster. It joins that
//!    cluster instead.
//!
//! If nodes see different sets of nodes, they may accept different agreements. They then wait
//! forever and report this in [`Bootstrap::status`]. To resolve it, empty their data directories.
//!
//! # Duties of the driver
//! 1. Pass the nodes that may be reachable to [`Bootstrap::handle_peer`], and call `handle_tick`
//!    regularly.
//! 2. Make the identity from [`Bootstrap::poll_save`] durable, then call
//!    [`Bootstrap::handle_saved`].
//! 3. When [`Bootstrap::initial_state`] returns a snapshot, save the snapshot first and then the
//!    identity. Then create the node with [`Node::new`](super::Node::new). If the node must join an
//!    existing cluster instead, [`Bootstrap::status`] returns `Join`.

mod peers;

use std::collections::VecDeque;

use bytes::Bytes;

use super::identity::{BootstrapAgreement, Identity};
use super::{ClusterId, Member, Now};
use crate::clock::UnixMillis;
use crate::limits::RAFT_FOUNDERS_MAX;
use crate::storage::SnapshotMeta;

pub use peers::Hello;
use peers::{Peers, ReceivedHello};

/// Startup protocol of a node that belongs to no cluster yet.
///
/// The node forms a new cluster with its peers, or finds an existing cluster to join.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    own_member: Member,
    identity: Identity,
    /// Settings for the new cluster, or None if this node only joins an existing one.
    founder_settings: Option<FounderSettings>,
    peers: Peers,
    /// Proposal for the new cluster that this node has accepted, but not saved to disk yet.
    ///
    /// Peers must not learn of the acceptance before it is durable.
    agreement_being_saved: Option<BootstrapAgreement>,
    /// New content of the node's identity file, which [`Bootstrap::poll_save`] returns next.
    identity_to_save: Option<Identity>,
    /// Messages that [`Bootstrap::poll_transmit`] returns next, each with its receiver.
    unsent_hellos: VecDeque<(Member, Hello)>,
}

/// Settings of a founder: a node that forms a new cluster together with others.
#[derive(Clone, Copy, Debug)]
struct FounderSettings {
    /// Number of nodes that form the cluster, including this node.
    founder_count: usize,
    /// Random id for the cluster, used if this node is the one that proposes it.
    cluster: ClusterId,
    /// Random number that becomes part of every key's version, if this node proposes the cluster.
    epoch: u64,
}

/// Progress of the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapStatus {
    /// The node waits until it sees all expected nodes.
    Waiting {
        /// Number of nodes seen, including this one.
        seen: usize,
    },
    /// The node has agreed to form a new cluster, and waits for the other founding members to agree.
    Pledged {
        /// Number of founding members that have agreed, including this node.
        agreed: usize,
    },
    /// The bootstrap has failed permanently, because two nodes have agreed to form different clusters.
    Split,
    /// A cluster exists already, and this node must join it.
    Join {
        /// Id of the existing cluster.
        cluster: ClusterId,
        /// Member of the existing cluster that this node has heard from.
        via: Member,
    },
}

impl Bootstrap {
    /// Starts the bootstrap of a new cluster with `founder_count` nodes, including this node.
    ///
    /// The random cluster id and epoch are used if this node proposes the cluster. A peer that is
    /// silent for `peer_timeout_ms` counts as unreachable.
    ///
    /// # Panics
    /// If `founder_count` is 0 or more than [`RAFT_FOUNDERS_MAX`], or if the node already belongs
    /// to a cluster.
    #[must_use]
    pub fn new(
        own_member: Member,
        identity: Identity,
        founder_count: usize,
        random_cluster_id_and_epoch: (ClusterId, u64),
        peer_timeout_ms: u64,
    ) -> Self {
        // We set up the bootstrap of a founder: one of the nodes that together form a new cluster.
        assert!((1..=RAFT_FOUNDERS_MAX).contains(&founder_count), "founder count is out of range");

        // Two random numbers set the new cluster apart from all others. The id identifies the
        // cluster itself, and the epoch goes into the version numbers of the data that it stores.
        let (cluster, epoch) = random_cluster_id_and_epoch;
        let settings = FounderSettings { founder_count, cluster, epoch };

        // A founder still joins an existing cluster if it finds one first. So it starts out like a
        // joining node, and also has the settings for a new cluster.
        let joining_node = Self::joining(own_member, identity, peer_timeout_ms);
        Self { founder_settings: Some(settings), ..joining_node }
    }

    /// Starts the bootstrap of a node that never forms a new cluster, and only looks for one to join.
    ///
    /// # Panics
    /// If the node already belongs to a cluster.
    #[must_use]
    pub fn joining(own_member: Member, identity: Identity, peer_timeout_ms: u64) -> Self {
        assert!(identity.cluster.is_none(), "the node must not belong to a cluster yet");
        assert_eq!(identity.id, own_member.id, "identity and member must describe the same node");
        Self {
            own_member,
            identity,
            // Only a founder, a node that helps to form a new cluster, has these settings.
            founder_settings: None,
            peers: Peers::new(peer_timeout_ms),
            agreement_being_saved: None,
            identity_to_save: None,
            unsent_hellos: VecDeque::new(),
        }
    }

    /// Adds or updates a peer. This node sends a [`Hello`] to each peer at every tick.
    pub fn handle_peer(&mut self, member: Member) {
        if member.id != self.own_member.id {
            self.peers.add_or_update(member);
        }
    }

    /// Processes a [`Hello`] message from another node.
    pub fn handle_hello(&mut self, hello: Hello, now: Now) {
        if hello.member.id == self.own_member.id {
            return;
        }
        self.peers.record_hello(hello, now);
        self.agree_if_possible(now);
    }

    /// Advances the bootstrap if possible, and sends a [`Hello`] message to each known peer.
    pub fn handle_tick(&mut self, now: Now) {
        self.agree_if_possible(now);
        let hello = self.hello(now);
        for peer in self.peers.members() {
            self.unsent_hellos.push_back((peer.clone(), hello.clone()));
        }
    }

    /// Reports that the data from [`Bootstrap::poll_save`] is durable.
    ///
    /// The node may then announce to its peers which new cluster it has agreed to form.
    pub fn handle_saved(&mut self, now: Now) {
        if let Some(agreement) = self.agreement_being_saved.take() {
            self.identity = self.identity.with_bootstrap_agreement(agreement);
        }
        self.agree_if_possible(now);
    }

    /// Returns the message with which this node introduces itself to others (its *hello*).
    ///
    /// The caller sends it to addresses at which no node has responded yet. Hellos to known nodes
    /// come from [`Bootstrap::poll_transmit`].
    #[must_use]
    pub fn hello(&self, now: Now) -> Hello {
        let agreement = self.identity.bootstrap_agreement().cloned();
        Hello::new(self.own_member.clone(), now.wall, self.is_founder()).with_agreement(agreement)
    }

    /// Returns true if this node starts a cluster with others. Otherwise, it joins an existing one.
    const fn is_founder(&self) -> bool {
        self.founder_settings.is_some()
    }

    /// Returns the next bootstrap message to send, together with its receiver, or None.
    pub fn poll_transmit(&mut self) -> Option<(Member, Hello)> {
        self.unsent_hellos.pop_front()
    }

    /// Returns the node's updated [`Identity`] if the caller must save it to disk, or None.
    ///
    /// The identity changes when the node agrees to form a new cluster.
    pub fn poll_save(&mut self) -> Option<Identity> {
        self.identity_to_save.take()
    }

    /// Returns the identity and the snapshot with which this node starts as a member of the new cluster.
    ///
    /// Returns None until all founding members have agreed to form the cluster.
    #[must_use]
    pub fn initial_state(&self) -> Option<(Identity, SnapshotMeta, Bytes)> {
        // A new cluster may start only after all of its founders (its initial members) have
        // accepted the same agreement, which describes the cluster.
        let agreement = self.identity.bootstrap_agreement()?;
        if !self.have_all_founders_agreed(agreement) {
            return None;
        }

        // Each founder builds the first snapshot from the agreement alone, so they all start with
        // the same state.
        let (meta, snapshot) = agreement.first_snapshot();
        Some((self.identity.as_member_of(agreement.cluster), meta, snapshot))
    }

    fn have_all_founders_agreed(&self, agreement: &BootstrapAgreement) -> bool {
        // Usually, each founder (initial member of the cluster) reports to us that it has agreed.
        if self.agreed_founder_count(agreement) == agreement.founders.len() {
            return true;
        }

        // We may have missed some of these reports. But a founder starts the cluster only after
        // all have agreed, so one founder that has started is proof enough.
        self.has_any_founder_started(agreement)
    }

    /// Returns the progress of the bootstrap.
    #[must_use]
    pub fn status(&self, now: Now) -> BootstrapStatus {
        // An agreement is a promise to form one specific cluster, which each founder (initial
        // member) must make. If we have no agreement yet, we join an existing cluster or wait for
        // more founders.
        let Some(own_agreement) = self.identity.bootstrap_agreement() else {
            return match self.peers.existing_cluster(now) {
                Some((cluster, member)) => BootstrapStatus::Join { cluster, via: member },
                None => BootstrapStatus::Waiting { seen: self.reachable_founders(now).len() },
            };
        };

        // A node never changes its agreement. So if a peer has a different one, we are split for
        // good.
        if self.peers.agreements().any(|agreement| agreement != own_agreement) {
            return BootstrapStatus::Split;
        }

        // Otherwise, we've pledged ourselves to the new cluster. This is the last status: the
        // bootstrap ends once all founders have agreed.
        BootstrapStatus::Pledged { agreed: self.agreed_founder_count(own_agreement) }
    }

    /// Accepts a peer's proposal for the new cluster, or makes a proposal, and starts to save it.
    fn agree_if_possible(&mut self, now: Now) {
        // The nodes that form a new cluster must all accept the same agreement, which describes the
        // cluster. We accept at most one, so that we can never end up in two clusters.
        if self.has_accepted_agreement() {
            return;
        }

        // Don't form a new cluster if we're configured only to join, or if there is one to join.
        if self.is_join_only() || self.peers.existing_cluster(now).is_some() {
            return;
        }

        // Accept a peer's agreement if there is one, and otherwise try to propose our own. It must
        // survive a crash, so we save it to disk before any peer learns that we've accepted it.
        let agreement = self.agreement_from_peers(now).or_else(|| self.propose_agreement(now));
        if let Some(agreement) = agreement {
            self.start_saving_agreement(agreement);
        }
    }

    const fn is_join_only(&self) -> bool {
        !self.is_founder()
    }

    /// Returns true if this node has accepted an agreement, even if it is not durable yet.
    fn has_accepted_agreement(&self) -> bool {
        self.identity.bootstrap_agreement().is_some() || self.agreement_being_saved.is_some()
    }

    fn start_saving_agreement(&mut self, agreement: BootstrapAgreement) {
        // On disk, the agreement is part of the node's identity file. We do no IO ourselves, so we
        // leave the new identity for the caller, which fetches it with `poll_save` and writes it.
        self.identity_to_save = Some(self.identity.with_bootstrap_agreement(agreement.clone()));

        // Keep the agreement aside until the caller confirms the write with `handle_saved`.
        self.agreement_being_saved = Some(agreement);
    }

    /// Returns a reachable peer's proposal for a new cluster that includes this node, or None.
    fn agreement_from_peers(&self, now: Now) -> Option<BootstrapAgreement> {
        self.peers
            .recent_hellos(now)
            .filter_map(|received| received.hello.agreement())
            .find(|agreement| agreement.founders.contains(&self.own_member))
            .cloned()
    }

    /// Creates this node's proposal for the new cluster: its id, start time and founding members.
    ///
    /// Returns None unless exactly the configured number of founding nodes is reachable, and this
    /// node has the lowest id among them.
    fn propose_agreement(&self, now: Now) -> Option<BootstrapAgreement> {
        // The founders are the nodes that together form a new cluster. One of them proposes the
        // agreement, which describes that cluster, once exactly the expected number is reachable.
        let FounderSettings { founder_count, cluster, epoch } = self.founder_settings?;
        let mut founders = self.reachable_founders(now);
        founders.sort_unstable();

        // Only the founder with the lowest id proposes, so that proposals do not compete.
        let has_lowest_id = founders.first() == Some(&self.own_member);
        if founders.len() != founder_count || !has_lowest_id {
            return None;
        }

        // The agreement also fixes the time at which the cluster's clock starts. We take the median
        // of the founders' clocks, because our own clock may be wrong.
        let start_time = self.median_founder_clock(now);
        Some(BootstrapAgreement { cluster, epoch, at: start_time, founders })
    }

    /// Returns the median wall clock time of the reachable nodes that form the cluster, including this node.
    fn median_founder_clock(&self, now: Now) -> UnixMillis {
        let mut clocks = vec![now.wall];
        for ReceivedHello { hello, received_ms } in self.peers.recent_hellos(now) {
            if hello.is_from_founder() {
                // Add the time that has passed since the peer's clock reading arrived.
                let age_ms = now.monotonic_ms.saturating_sub(*received_ms);
                clocks.push(hello.wall.after(age_ms));
            }
        }

        // With an even number of clocks, take the lower of the two middle ones.
        clocks.sort_unstable();
        clocks[(clocks.len() - 1) / 2]
    }

    /// Returns the reachable nodes that want to form a new cluster. This node counts as reachable.
    fn reachable_founders(&self, now: Now) -> Vec<Member> {
        let mut founders = Vec::new();
        for ReceivedHello { hello, .. } in self.peers.recent_hellos(now) {
            if hello.is_from_founder() {
                founders.push(hello.member.clone());
            }
        }
        if self.is_founder() {
            founders.push(self.own_member.clone());
        }
        founders
    }

    /// Returns how many founding members, including this node, are known to have agreed to the new cluster.
    fn agreed_founder_count(&self, agreement: &BootstrapAgreement) -> usize {
        let has_agreed = |founder: &Member| {
            *founder == self.own_member || self.peers.agreement_of(founder.id) == Some(agreement)
        };
        agreement.founders.iter().filter(|founder| has_agreed(founder)).count()
    }

    /// Returns true if another founder reports that it already runs as a member of the new cluster.
    fn has_any_founder_started(&self, agreement: &BootstrapAgreement) -> bool {
        agreement
            .founders
            .iter()
            .filter_map(|founder| self.peers.last_hello(founder.id))
            .any(|hello| hello.cluster == Some(agreement.cluster))
    }
}

#[cfg(test)]
mod tests;
