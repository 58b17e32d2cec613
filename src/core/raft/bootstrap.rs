//! Bootstrap: the expected nodes, the *founders*, agree once and durably on a new cluster.
//!
//! Each node with an empty data directory regularly sends a [`Hello`] to the others. When a node
//! sees the expected number of founders or more, none of them in a cluster, and has the lowest id,
//! it proposes a [`BootstrapAgreement`]: the id, epoch and founders of the new cluster. Every founder
//! without an agreement adopts the one it receives. A node makes its agreement durable before it
//! sends it. When a node has received the same agreement from all founders, it starts from the first
//! snapshot of the cluster, which is the same for all. The other nodes join that cluster.
//!
//! Nodes that see different sets of nodes may propose different agreements. An agreement is *void*
//! if one of its founders has an agreement with a greater cluster id, or belongs to another cluster.
//! A node leaves only a void agreement, and only for a greater one or for a running cluster.
//!
//! Log time starts at the median of the founders' clocks at the time of the proposal. It is correct
//! while fewer than half of these clocks are wrong, even if the first leader cannot determine the
//! time.
//!
//! Invariants:
//! 1. Two clusters never share a founder. A cluster needs the agreement of all its founders, and the
//!    first founder that makes an agreement void has skipped it for good.
//! 2. A node accepts no agreement while it can reach a member of an existing cluster. It joins that
//!    cluster instead.
//! 3. Fewer than twice the expected number of nodes form one cluster, if all keep their disks. Any two
//!    of their agreements share a founder, and the least one that is not void blocks nobody for ever.
//!
//! # Duties of the driver
//! 1. Pass the nodes that may be reachable to [`Bootstrap::handle_peer`], and call `handle_tick`
//!    regularly.
//! 2. Make the identity from [`Bootstrap::poll_save`] durable, then call
//!    [`Bootstrap::handle_saved`].
//! 3. When [`Bootstrap::initial_state`] returns a snapshot, save the snapshot first and then the
//!    identity. Then create the node with [`Node::new`](super::Node::new). If the node must join an
//!    existing cluster instead, [`Bootstrap::status`] returns `Join`.
//!
//! The production node and the simulator get the writes of 2 and 3 from `Bootstrap::poll_write`.

mod peers;

use std::collections::VecDeque;

use bytes::Bytes;

use super::identity::{BootstrapAgreement, Identity};
use super::{ClusterId, Member, Now};
use crate::core::storage::{Disk, SnapshotMeta, Storage, StorageError};
use crate::core::types::clock::UnixMillis;
use crate::core::types::limits::RAFT_FOUNDERS_MAX;

pub use peers::Hello;
use peers::{Peers, ReceivedHello};

/// Time for which a node waits to meet more founders, if there may be enough for two clusters.
const MEETING_MS: u64 = 2_000;

/// Startup protocol of a node that belongs to no cluster yet.
///
/// The node forms a new cluster with its peers, or finds an existing cluster to join.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    own_member: Member,
    identity: Identity,
    /// Settings for forming a new cluster, or None if this node only joins an existing cluster.
    founder_settings: Option<FounderSettings>,
    peers: Peers,
    /// Agreement to form a new cluster, while this node is still saving it to disk.
    ///
    /// Peers must not learn that this node has agreed before the agreement is durable.
    agreement_being_saved: Option<BootstrapAgreement>,
    /// New content of the node's identity file. The caller has yet to fetch it and write it to
    /// disk.
    identity_to_save: Option<Identity>,
    /// Messages that [`Bootstrap::poll_transmit`] returns next, each with its receiver.
    unsent_hellos: VecDeque<(Member, Hello)>,
    /// True once the caller has fetched the write that makes this node part of a cluster.
    has_ended: bool,
    /// Number of nodes whose addresses the driver knows, with this one.
    pub(crate) address_count: usize,
    /// Monotonic time in milliseconds since which this node has seen enough founders.
    enough_since_ms: Option<u64>,
    /// Revision at which the cluster starts if this node is its only founder.
    first_revision: u64,
}

/// State that a node must make durable before its bootstrap continues or ends.
#[derive(Clone, Debug)]
pub enum BootstrapWrite {
    /// The node agrees to form a cluster. [`Bootstrap::handle_saved`] follows the write.
    Agreement(Identity),
    /// The node forms a cluster with this first snapshot, and then starts from its storage.
    NewCluster(Identity, SnapshotMeta, Bytes),
    /// The node starts from its storage, and then asks this member to let it join.
    Join(Identity, Member),
}

impl BootstrapWrite {
    /// Makes the state durable.
    pub fn save<D: Disk>(&self, storage: &mut Storage<D>) -> Result<(), StorageError> {
        // Save the snapshot first. Otherwise, a crash could leave us with the id of a cluster but
        // without its data.
        if let Self::NewCluster(_, meta, snapshot) = self {
            storage.save_snapshot(*meta, snapshot)?;
        }
        let (Self::Agreement(identity) | Self::NewCluster(identity, ..) | Self::Join(identity, _)) =
            self;
        storage.save_identity(&identity.encode())
    }
}

/// Settings of a founder: a node that forms a new cluster together with others.
#[derive(Clone, Copy, Debug)]
struct FounderSettings {
    /// Number of nodes that form the cluster, including this node.
    founder_count: usize,
    /// Random id that the new cluster gets if the other nodes accept this node's proposal.
    cluster: ClusterId,
    /// Random number that the new cluster gets if the other nodes accept this node's proposal.
    ///
    /// Every version of a key contains the epoch, so that two clusters never issue the same
    /// version.
    epoch: u64,
}

/// Progress of the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapStatus {
    /// The node waits until it sees all expected nodes.
    Waiting {
        /// Number of reachable nodes that want to form the new cluster. This node counts if it
        /// wants to.
        seen: usize,
    },
    /// The node has agreed to form a new cluster, and waits for the other founding members to agree.
    Pledged {
        /// Number of founding members that have agreed to form the new cluster, including this
        /// node.
        agreed: usize,
    },
    /// Two nodes have agreed to form different clusters. If this lasts, a founder is down or has lost its disk.
    Split,
    /// A cluster exists already, and this node must join it.
    Join {
        /// Id of the cluster that this node must join.
        cluster: ClusterId,
        /// Member through which this node has learned of the cluster.
        via: Member,
    },
}

impl Bootstrap {
    /// Time after which a production node gives up on a silent peer, in milliseconds.
    #[doc(hidden)]
    pub const PEER_TIMEOUT_MS: u64 = 2_000;

    /// Prepares this node to form a new cluster of `founder_count` nodes, including itself.
    ///
    /// The caller supplies two random numbers: a cluster id, and an *epoch* that makes the versions
    /// of keys unique to the cluster. They are used only if this node proposes the cluster to its
    /// peers.
    ///
    /// A peer that is silent for `peer_timeout_ms` counts as unreachable.
    ///
    /// # Panics
    /// Panics if `founder_count` is 0 or more than [`RAFT_FOUNDERS_MAX`], or if the node already
    /// belongs to a cluster.
    #[must_use]
    pub fn new(
        own_member: Member,
        identity: Identity,
        founder_count: usize,
        random_cluster_id_and_epoch: (ClusterId, u64),
        peer_timeout_ms: u64,
    ) -> Self {
        // Founders are the initial members of a new cluster.
        assert!((1..=RAFT_FOUNDERS_MAX).contains(&founder_count), "founder count is out of range");

        // The random id and epoch distinguish the new cluster from all others.
        let (cluster, epoch) = random_cluster_id_and_epoch;
        let settings = FounderSettings { founder_count, cluster, epoch };

        // Start out like a joining node, because we may still find an existing cluster.
        let joining_node = Self::joining(own_member, identity, peer_timeout_ms);
        Self { founder_settings: Some(settings), ..joining_node }
    }

    /// Prepares this node to look for an existing cluster to join. The node never forms a new
    /// cluster.
    ///
    /// # Panics
    /// Panics if the node already belongs to a cluster.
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
            has_ended: false,
            address_count: 0,
            enough_since_ms: None,
            first_revision: 0,
        }
    }

    /// Lets a cluster that this node founds alone start at a revision, so that its tokens are greater.
    #[cfg(feature = "node")]
    pub(crate) fn with_first_revision(self, first_revision: u64) -> Self {
        Self { first_revision, ..self }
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

    /// Agrees to form a new cluster if this node can do so now, and sends a [`Hello`] message to
    /// each known peer.
    pub fn handle_tick(&mut self, now: Now) {
        self.agree_if_possible(now);
        // The other founders may not know this node, but it needs their hellos.
        let founders = self.identity.bootstrap_agreement.as_ref().map(|it| it.founders.clone());
        for founder in founders.into_iter().flatten() {
            if self.peers.members().all(|peer| peer.id != founder.id) {
                self.handle_peer(founder);
            }
        }
        let hello = self.hello(now);
        for peer in self.peers.members() {
            self.unsent_hellos.push_back((peer.clone(), hello.clone()));
        }
    }

    /// Notifies this node that the caller has saved the identity from [`Bootstrap::poll_save`] to
    /// disk.
    ///
    /// The saved identity contains the node's promise to form a new cluster. Now that the promise
    /// survives a crash, the node may announce it to its peers.
    pub fn handle_saved(&mut self, now: Now) {
        if let Some(agreement) = self.agreement_being_saved.take() {
            self.identity = self.identity.with_bootstrap_agreement(agreement);
        }
        self.agree_if_possible(now);
    }

    /// Returns the message with which this node introduces itself to other nodes.
    ///
    /// The caller sends this message to addresses at which no node has responded yet. For known
    /// peers, the caller gets the messages from [`Bootstrap::poll_transmit`] instead.
    #[must_use]
    pub fn hello(&self, now: Now) -> Hello {
        let agreement = self.identity.bootstrap_agreement.as_ref().cloned();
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

    /// Returns new content for the node's identity file, or None if there is nothing to save.
    ///
    /// Besides the node's id, this file stores the node's promise to form a new cluster. The caller
    /// must save the file so that the promise survives a crash.
    pub fn poll_save(&mut self) -> Option<Identity> {
        self.identity_to_save.take()
    }

    /// Returns the next state to save. Returns None until the previous write has ended.
    #[doc(hidden)]
    pub fn poll_write(&mut self, now: Now) -> Option<BootstrapWrite> {
        if self.has_ended {
            return None;
        }
        if self.agreement_being_saved.is_some() {
            return self.poll_save().map(BootstrapWrite::Agreement);
        }
        let write = if let BootstrapStatus::Join { cluster, via } = self.status(now) {
            BootstrapWrite::Join(self.identity.as_member_of(cluster), via)
        } else {
            let (identity, meta, snapshot) = self.initial_state()?;
            BootstrapWrite::NewCluster(identity, meta, snapshot)
        };
        self.has_ended = true;
        Some(write)
    }

    /// Returns the data that this node needs to start as a member of the new cluster: its own
    /// updated identity, and the cluster's first snapshot.
    ///
    /// Returns None until all founding members have agreed to form the cluster.
    #[must_use]
    pub fn initial_state(&self) -> Option<(Identity, SnapshotMeta, Bytes)> {
        // A new cluster may start only after all of its founders (its initial members) have
        // accepted the same agreement, which describes the cluster.
        let agreement = self.identity.bootstrap_agreement.as_ref()?;
        if !self.have_all_founders_agreed(agreement) {
            return None;
        }

        // Each founder builds the first snapshot from the agreement alone, so they all start with
        // the same state. Only a sole founder can add to it.
        let revision = if agreement.founders.len() == 1 { self.first_revision } else { 0 };
        let (meta, snapshot) = agreement.first_snapshot(revision);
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

    /// Returns how far this node has got in forming or finding a cluster.
    #[must_use]
    pub fn status(&self, now: Now) -> BootstrapStatus {
        // We haven't agreed to form a cluster yet: report an existing one, or that we're waiting.
        let Some(own_agreement) = self.binding_agreement() else {
            return match self.peers.existing_cluster(now) {
                Some((cluster, member)) => BootstrapStatus::Join { cluster, via: member },
                None => BootstrapStatus::Waiting { seen: self.reachable_founders(now).len() },
            };
        };

        // A peer has agreed to form a different cluster than we have.
        if self.peers.agreements().any(|agreement| agreement != own_agreement) {
            return BootstrapStatus::Split;
        }

        // We have agreed ("pledged"). Report how many of the initial members have agreed so far.
        BootstrapStatus::Pledged { agreed: self.agreed_founder_count(own_agreement) }
    }

    /// Agrees to form a new cluster, if this node can do so now.
    fn agree_if_possible(&mut self, now: Now) {
        // Agree to form at most one cluster, so that we never end up in two.
        if self.has_agreed() {
            return;
        }

        // Don't form a new cluster if we're configured only to join, or if there is one to join.
        if self.is_join_only() || self.peers.existing_cluster(now).is_some() {
            return;
        }

        // Agree to the cluster that a peer proposes, or else propose one. Saving makes it binding.
        let agreement = self.agreement_from_peers(now).or_else(|| self.propose_agreement(now));
        if let Some(agreement) = agreement {
            self.start_saving_agreement(agreement);
        }
    }

    const fn is_join_only(&self) -> bool {
        !self.is_founder()
    }

    /// Returns true if this node has agreed to form a new cluster, even if the agreement is not on
    /// disk yet.
    fn has_agreed(&self) -> bool {
        self.binding_agreement().is_some() || self.agreement_being_saved.is_some()
    }

    fn binding_agreement(&self) -> Option<&BootstrapAgreement> {
        self.identity.bootstrap_agreement.as_ref().filter(|agreement| !self.is_void(agreement))
    }

    /// Returns true if a founder has shown that this cluster will never start.
    fn is_void(&self, agreement: &BootstrapAgreement) -> bool {
        agreement.founders.iter().filter_map(|it| self.peers.last_hello(it.id)).any(|hello| {
            hello.cluster.is_some_and(|cluster| cluster != agreement.cluster)
                || hello.agreement.as_ref().is_some_and(|other| other.cluster > agreement.cluster)
        })
    }

    /// Returns the number of nodes within reach that want to form a cluster, with this one.
    #[cfg(feature = "node")]
    pub(crate) fn count_founders(&self, now: Now) -> usize {
        self.reachable_founders(now).len()
    }

    fn start_saving_agreement(&mut self, agreement: BootstrapAgreement) {
        // On disk, the agreement is part of the node's identity file. We do no IO ourselves, so we
        // leave the new identity for the caller, which fetches it with `poll_save` and writes it.
        self.identity_to_save = Some(self.identity.with_bootstrap_agreement(agreement.clone()));

        // Keep the agreement aside until the caller confirms the write with `handle_saved`.
        self.agreement_being_saved = Some(agreement);
    }

    /// Returns an agreement to form a new cluster that a reachable peer has reported, or None.
    ///
    /// Only agreements that list this node as a founding member count.
    fn agreement_from_peers(&self, now: Now) -> Option<BootstrapAgreement> {
        let own_cluster = self.identity.bootstrap_agreement.as_ref().map(|own| own.cluster);
        self.peers
            .recent_hellos(now)
            .filter_map(|received| received.hello.agreement.as_ref())
            .filter(|agreement| agreement.founders.contains(&self.own_member))
            .filter(|agreement| Some(agreement.cluster) > own_cluster)
            .max_by_key(|agreement| agreement.cluster)
            .cloned()
    }

    /// Drafts the agreement to form a new cluster: the cluster's id, start time and founding
    /// members.
    ///
    /// Returns None if too few founding members are reachable, or if one of them has a
    /// lower id than this node.
    fn propose_agreement(&mut self, now: Now) -> Option<BootstrapAgreement> {
        // The founders are the nodes that together form a new cluster. One of them proposes the
        // agreement, which describes that cluster, once the expected number is reachable.
        let FounderSettings { founder_count, cluster, epoch } = self.founder_settings?;
        let mut founders = self.reachable_founders(now);
        founders.sort_unstable();

        // Only the founder with the lowest id proposes, so that proposals do not compete.
        let has_lowest_id = founders.first() == Some(&self.own_member);
        if founders.len() < founder_count
            || !has_lowest_id
            || self.identity.bootstrap_agreement.is_some()
        {
            return None;
        }

        let waited_ms = now.monotonic_ms - *self.enough_since_ms.get_or_insert(now.monotonic_ms);
        if founder_count > 1 && self.address_count >= 2 * founder_count && waited_ms < MEETING_MS {
            return None;
        }

        // Two agreements that share a founder can't both succeed, however many nodes there are.
        founders[1..].sort_by_key(|founder| self.peers.agreement_of(founder.id).is_none());
        founders.truncate(founder_count);
        founders.sort_unstable();

        // The agreement also fixes the time at which the cluster's clock starts. We take the median
        // of the founders' clocks, because our own clock may be wrong.
        let start_time = self.median_founder_clock(now);
        Some(BootstrapAgreement { cluster, epoch, at: start_time, founders })
    }

    fn median_founder_clock(&self, now: Now) -> UnixMillis {
        // Collect the clocks of the founders, the nodes that form the new cluster. We are one.
        let mut clocks = vec![now.wall];
        for ReceivedHello { hello: message, received_ms } in self.peers.recent_hellos(now) {
            if message.is_from_founder {
                // The peer's clock has advanced since its message arrived.
                let age_ms = now.monotonic_ms.saturating_sub(*received_ms);
                clocks.push(message.wall.after(age_ms));
            }
        }

        // With an even number of clocks, take the lower of the two middle ones.
        clocks.sort_unstable();
        clocks[(clocks.len() - 1) / 2]
    }

    fn reachable_founders(&self, now: Now) -> Vec<Member> {
        // Founders are the nodes that want to form a new cluster. A peer counts as reachable if it
        // has recently sent us a `Hello` message.
        let mut founders = Vec::new();
        for ReceivedHello { hello, .. } in self.peers.recent_hellos(now) {
            if hello.is_from_founder {
                founders.push(hello.member.clone());
            }
        }
        if self.is_founder() {
            founders.push(self.own_member.clone());
        }
        founders
    }

    /// Returns how many initial members of a new cluster are known to have accepted `agreement`.
    /// This node counts too.
    fn agreed_founder_count(&self, agreement: &BootstrapAgreement) -> usize {
        let has_agreed = |founder: &Member| {
            *founder == self.own_member || self.peers.agreement_of(founder.id) == Some(agreement)
        };
        agreement.founders.iter().filter(|founder| has_agreed(founder)).count()
    }

    /// Returns true if one of the new cluster's initial members (its founders) reports that it
    /// already runs in that cluster.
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
