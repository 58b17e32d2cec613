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

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::identity::{BootstrapAgreement, Identity};
use super::state::first_snapshot;
use super::{ClusterId, Member, Now, RaftId};
use crate::clock::UnixMillis;
use crate::limits::RAFT_FOUNDERS_MAX;
use crate::storage::SnapshotMeta;

/// Startup protocol of a node that belongs to no cluster yet.
///
/// The node forms a new cluster with its peers, or finds an existing cluster to join.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    own_member: Member,
    identity: Identity,
    /// Number of nodes that start the cluster, or 0 if this node only joins an existing one.
    founder_count: usize,
    /// Random cluster id to use if this node is the one that proposes the new cluster.
    proposed_cluster: ClusterId,
    /// Random number that becomes part of every key's version, if this node proposes the new cluster.
    proposed_epoch: u64,
    /// Time after which a silent peer counts as unreachable, in milliseconds.
    peer_timeout_ms: u64,
    peers: BTreeMap<RaftId, Peer>,
    /// Proposal for the new cluster that this node has accepted, but not saved to disk yet.
    ///
    /// Peers must not learn of the acceptance before it is durable.
    unsaved_agreement: Option<BootstrapAgreement>,
    /// New content of the node's identity file, which [`Bootstrap::poll_save`] returns next.
    identity_to_save: Option<Identity>,
    /// Messages that [`Bootstrap::poll_transmit`] returns next, each with its receiver.
    unsent_hellos: VecDeque<(Member, Hello)>,
}

/// Another node that may take part in the bootstrap.
#[derive(Clone, Debug)]
struct Peer {
    member: Member,
    last_hello: Option<ReceivedHello>,
}

#[derive(Clone, Debug)]
struct ReceivedHello {
    hello: Hello,
    /// Monotonic time at which the message arrived, in milliseconds.
    received_ms: u64,
}

/// Message in which a node introduces itself during bootstrap.
///
/// Nodes without a cluster send it, and members of a cluster send it to such nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Sender of the message.
    pub member: Member,
    /// Cluster of the sender, or None.
    pub cluster: Option<ClusterId>,
    /// Id and founding members of the new cluster that the sender has durably agreed to form, or None.
    pub pledge: Option<BootstrapAgreement>,
    /// Sender's wall clock at the time of sending.
    pub wall: UnixMillis,
    /// True if the sender wants to found a new cluster, false if it only joins an existing one.
    pub founds: bool,
}

impl Hello {
    /// Returns the new cluster that the sender has durably agreed to form, or None.
    pub(super) const fn agreement(&self) -> Option<&BootstrapAgreement> {
        self.pledge.as_ref()
    }

    /// Returns true if the sender helps to form a new cluster, and does not only want to join one.
    pub(super) const fn is_from_founder(&self) -> bool {
        self.founds
    }

    /// Returns the first message of a node that wants to form a new cluster, and has not agreed to one yet.
    #[cfg(test)]
    pub(crate) const fn from_founder(member: Member, wall: UnixMillis) -> Self {
        let is_founder = true;
        Self { member, cluster: None, pledge: None, wall, founds: is_founder }
    }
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
    /// `new_cluster_and_epoch` must be random. They become the cluster's id and epoch if this node
    /// proposes the cluster. A peer that is silent for `peer_timeout_ms` counts as unreachable.
    ///
    /// # Panics
    /// If `founder_count` is 0 or more than [`RAFT_FOUNDERS_MAX`], or if the node already belongs
    /// to a cluster.
    #[must_use]
    pub fn new(
        own_member: Member,
        identity: Identity,
        founder_count: usize,
        new_cluster_and_epoch: (ClusterId, u64),
        peer_timeout_ms: u64,
    ) -> Self {
        assert!((1..=RAFT_FOUNDERS_MAX).contains(&founder_count), "founder count is out of range");
        assert!(identity.cluster.is_none(), "the node must not belong to a cluster yet");
        assert_eq!(identity.id, own_member.id, "identity and member must describe the same node");

        let (proposed_cluster, proposed_epoch) = new_cluster_and_epoch;
        Self {
            own_member,
            identity,
            founder_count,
            proposed_cluster,
            proposed_epoch,
            peer_timeout_ms,
            peers: BTreeMap::new(),
            unsaved_agreement: None,
            identity_to_save: None,
            unsent_hellos: VecDeque::new(),
        }
    }

    /// Starts the bootstrap of a node that never forms a new cluster, and only looks for one to join.
    ///
    /// # Panics
    /// If the node already belongs to a cluster.
    #[must_use]
    pub fn joining(own_member: Member, identity: Identity, peer_timeout_ms: u64) -> Self {
        // A joining node never proposes a cluster, so it needs no founders and no random ids.
        let unused_cluster_and_epoch = (ClusterId(0), 0);

        // `new` rejects a founder count of 0, so pass a valid count and reset it afterwards.
        let placeholder_count = 1;
        let bootstrap = Self::new(
            own_member,
            identity,
            placeholder_count,
            unused_cluster_and_epoch,
            peer_timeout_ms,
        );
        Self { founder_count: 0, ..bootstrap }
    }

    /// Adds or updates a peer. This node sends a [`Hello`] to each peer at every tick.
    pub fn handle_peer(&mut self, member: Member) {
        if member.id != self.own_member.id {
            let last_hello = self.peers.remove(&member.id).and_then(|peer| peer.last_hello);
            self.peers.insert(member.id, Peer { member, last_hello });
        }
    }

    /// Processes a [`Hello`] message from another node.
    pub fn handle_hello(&mut self, hello: Hello, now: Now) {
        if hello.member.id == self.own_member.id {
            return;
        }
        let member = hello.member.clone();
        let last_hello = Some(ReceivedHello { hello, received_ms: now.monotonic_ms });
        self.peers.insert(member.id, Peer { member, last_hello });
        self.agree_if_possible(now);
    }

    /// Advances the bootstrap if possible, and sends a [`Hello`] message to each known peer.
    pub fn handle_tick(&mut self, now: Now) {
        self.agree_if_possible(now);
        let hello = self.hello(now);
        for peer in self.peers.values() {
            self.unsent_hellos.push_back((peer.member.clone(), hello.clone()));
        }
    }

    /// Reports that the data from [`Bootstrap::poll_save`] is durable.
    ///
    /// The node may then announce to its peers which new cluster it has agreed to form.
    pub fn handle_saved(&mut self, now: Now) {
        if let Some(agreement) = self.unsaved_agreement.take() {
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
        Hello {
            member: self.own_member.clone(),
            cluster: None,
            pledge: self.identity.bootstrap_agreement().cloned(),
            wall: now.wall,
            founds: self.is_founder(),
        }
    }

    /// Returns true if this node starts a cluster with others. Otherwise, it joins an existing one.
    const fn is_founder(&self) -> bool {
        self.founder_count > 0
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
        let agreement = self.identity.bootstrap_agreement()?;
        let BootstrapAgreement { cluster, epoch, at: start_time, founders } = agreement;

        // Start once all founders have agreed. This node knows that either from their hellos, or
        // because another founder has started, which no founder does earlier.
        let have_all_agreed = self.agreed_founder_count(agreement) == founders.len();
        if !have_all_agreed && !self.has_any_founder_started(agreement) {
            return None;
        }

        // All founders derive the same snapshot: an empty state whose key versions carry `epoch`.
        let (meta, snapshot) = first_snapshot(*cluster, *epoch, *start_time, founders);
        Some((self.identity.as_member_of(*cluster), meta, snapshot))
    }

    /// Returns the progress of the bootstrap.
    #[must_use]
    pub fn status(&self, now: Now) -> BootstrapStatus {
        // Until this node has agreed on a new cluster, it may still join an existing one.
        let Some(own_agreement) = self.identity.bootstrap_agreement() else {
            return match self.existing_cluster(now) {
                Some((cluster, member)) => BootstrapStatus::Join { cluster, via: member },
                None => BootstrapStatus::Waiting { seen: self.reachable_founders(now).len() },
            };
        };

        // An agreement is final, so a peer with a different one splits the founders for good.
        let mut peer_agreements = self.peers.keys().filter_map(|id| self.peer_agreement(*id));
        if peer_agreements.any(|agreement| agreement != own_agreement) {
            return BootstrapStatus::Split;
        }

        // This node is bound by its agreement (has pledged), and waits for the other founders.
        BootstrapStatus::Pledged { agreed: self.agreed_founder_count(own_agreement) }
    }

    /// Accepts a peer's proposal for the new cluster, or makes a proposal, and starts to save it.
    fn agree_if_possible(&mut self, now: Now) {
        // A node agrees to only one new cluster, and prefers to join an existing cluster.
        let has_agreed =
            self.identity.bootstrap_agreement().is_some() || self.unsaved_agreement.is_some();
        if has_agreed || !self.is_founder() || self.existing_cluster(now).is_some() {
            return;
        }

        let proposal = self.agreement_from_peers(now).or_else(|| self.propose_agreement(now));
        let Some(agreement) = proposal else { return };

        // Save the agreement to disk first. Peers learn of it only once it is durable.
        self.identity_to_save = Some(self.identity.with_bootstrap_agreement(agreement.clone()));
        self.unsaved_agreement = Some(agreement);
    }

    /// Returns a reachable peer's proposal for a new cluster that includes this node, or None.
    fn agreement_from_peers(&self, now: Now) -> Option<BootstrapAgreement> {
        self.recent_hellos(now)
            .filter_map(|received| received.hello.agreement())
            .find(|agreement| agreement.founders.contains(&self.own_member))
            .cloned()
    }

    /// Creates this node's proposal for the new cluster: its id, start time and founding members.
    ///
    /// Returns None unless exactly the configured number of founding nodes is reachable, and this
    /// node has the lowest id among them.
    fn propose_agreement(&self, now: Now) -> Option<BootstrapAgreement> {
        let mut founders = self.reachable_founders(now);
        founders.sort_unstable();

        // Only the founder with the lowest id proposes, so that proposals do not compete.
        let has_lowest_id = founders.first() == Some(&self.own_member);
        if founders.len() != self.founder_count || !has_lowest_id {
            return None;
        }
        let start_time = self.median_founder_clock(now);
        Some(BootstrapAgreement {
            cluster: self.proposed_cluster,
            epoch: self.proposed_epoch,
            at: start_time,
            founders,
        })
    }

    /// Returns the median wall clock time of the reachable nodes that form the cluster, including this node.
    fn median_founder_clock(&self, now: Now) -> UnixMillis {
        let mut clocks = vec![now.wall];
        for ReceivedHello { hello, received_ms } in self.recent_hellos(now) {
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

    /// Returns the latest [`Hello`] message of each peer that has sent one within the peer timeout.
    fn recent_hellos(&self, now: Now) -> impl Iterator<Item = &ReceivedHello> {
        let oldest_ms = now.monotonic_ms.saturating_sub(self.peer_timeout_ms);
        let hellos = self.peers.values().filter_map(|peer| peer.last_hello.as_ref());
        hellos.filter(move |received| received.received_ms >= oldest_ms)
    }

    /// Returns the reachable nodes that want to form a new cluster. This node counts as reachable.
    fn reachable_founders(&self, now: Now) -> Vec<Member> {
        let mut founders = Vec::new();
        for ReceivedHello { hello, .. } in self.recent_hellos(now) {
            if hello.is_from_founder() {
                founders.push(hello.member.clone());
            }
        }
        if self.is_founder() {
            founders.push(self.own_member.clone());
        }
        founders
    }

    /// Returns an existing cluster and the member that reported it, or None.
    fn existing_cluster(&self, now: Now) -> Option<(ClusterId, Member)> {
        self.recent_hellos(now).find_map(|ReceivedHello { hello, .. }| {
            let cluster = hello.cluster?;
            Some((cluster, hello.member.clone()))
        })
    }

    /// Returns the last bootstrap message from a peer, regardless of its age.
    fn last_hello(&self, id: RaftId) -> Option<&Hello> {
        let received = self.peers.get(&id)?.last_hello.as_ref()?;
        Some(&received.hello)
    }

    /// Returns the new cluster that a peer has agreed to form, or None if the peer has reported none.
    fn peer_agreement(&self, id: RaftId) -> Option<&BootstrapAgreement> {
        // An old message counts too, because a node never changes its agreement.
        self.last_hello(id)?.agreement()
    }

    /// Returns how many founding members, including this node, are known to have agreed to the new cluster.
    fn agreed_founder_count(&self, agreement: &BootstrapAgreement) -> usize {
        let has_agreed = |founder: &Member| {
            *founder == self.own_member || self.peer_agreement(founder.id) == Some(agreement)
        };
        agreement.founders.iter().filter(|founder| has_agreed(founder)).count()
    }

    /// Returns true if another founder reports that it already runs as a member of the new cluster.
    fn has_any_founder_started(&self, agreement: &BootstrapAgreement) -> bool {
        agreement
            .founders
            .iter()
            .filter_map(|founder| self.last_hello(founder.id))
            .any(|hello| hello.cluster == Some(agreement.cluster))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PEER_TIMEOUT_MS: u64 = 1_000;
    /// Time between two ticks of the simulated nodes.
    const TICK_MS: u64 = 100;

    fn now(ms: u64) -> Now {
        Now { monotonic_ms: ms, wall: UnixMillis(ms) }
    }

    fn member(number: u64) -> Member {
        Member { id: RaftId(number), name: format!("n{number}"), address: format!("a{number}") }
    }

    /// Simulated nodes during bootstrap. They restart at random, and messages are lost.
    struct Simulation {
        nodes: BTreeMap<RaftId, Bootstrap>,
        /// Identity that each node has saved to its simulated disk.
        saved_identities: BTreeMap<RaftId, Identity>,
        /// Cluster of each node that has completed the bootstrap.
        cluster_by_node: BTreeMap<RaftId, ClusterId>,
        /// Number of nodes that start a cluster together.
        founder_count: usize,
        /// State of the random number generator.
        random_state: u64,
    }

    impl Simulation {
        /// Starts the nodes 1 to `count`. Each waits until it sees `founder_count` nodes.
        fn new(count: u64, founder_count: usize, seed: u64) -> Self {
            let ids = (1..=count).map(RaftId);
            let mut simulation = Self {
                nodes: BTreeMap::new(),
                saved_identities: ids.map(|id| (id, Identity::new(id))).collect(),
                cluster_by_node: BTreeMap::new(),
                founder_count,
                random_state: seed,
            };
            for number in 1..=count {
                simulation.start(number);
            }
            simulation
        }

        /// Starts or restarts a node from its disk.
        fn start(&mut self, number: u64) {
            let id = RaftId(number);
            let count = self.saved_identities.len() as u64;
            let cluster_and_epoch =
                (ClusterId(self.random_below(u64::MAX)), self.random_below(u64::MAX));
            let identity = self.saved_identities[&id].clone();
            let mut node = Bootstrap::new(
                member(number),
                identity,
                self.founder_count,
                cluster_and_epoch,
                PEER_TIMEOUT_MS,
            );
            for peer in 1..=count {
                node.handle_peer(member(peer));
            }
            self.nodes.insert(id, node);
        }

        /// Returns a random number below a limit.
        fn random_below(&mut self, limit: u64) -> u64 {
            // Xorshift generator.
            self.random_state ^= self.random_state << 13;
            self.random_state ^= self.random_state >> 7;
            self.random_state ^= self.random_state << 17;
            self.random_state % limit
        }

        /// Advances every node by one tick. Each message is lost with a probability of
        /// `loss_percent`.
        fn tick(&mut self, ms: u64, loss_percent: u64) {
            let ids: Vec<_> = self.nodes.keys().copied().collect();
            for id in ids {
                let crashes_before_saving = self.random_below(8) == 0;
                let node = self.nodes.get_mut(&id).unwrap();
                node.handle_tick(now(ms));
                let hellos: Vec<_> = std::iter::from_fn(|| node.poll_transmit()).collect();

                // Some nodes restart before their agreement is durable, and so forget it.
                match node.poll_save() {
                    Some(_) if crashes_before_saving => self.start(id.0),
                    Some(identity) => {
                        self.saved_identities.insert(id, identity);
                        node.handle_saved(now(ms));
                    }
                    None => {}
                }
                if let Some((identity, ..)) = self.nodes[&id].initial_state() {
                    self.cluster_by_node.insert(id, identity.cluster.unwrap());
                }

                // Nodes that are in the new cluster report it to the others.
                for (to, mut hello) in hellos {
                    hello.cluster = self.cluster_by_node.get(&id).copied();
                    let is_lost = self.random_below(100) < loss_percent;
                    if !is_lost && let Some(receiver) = self.nodes.get_mut(&to.id) {
                        receiver.handle_hello(hello, now(ms));
                    }
                }
            }
        }
    }

    /// Simulates three nodes that start a cluster. Returns true if they end in the same cluster.
    fn three_nodes_start_one_cluster(seed: u64) -> bool {
        let node_count = 3;
        let founder_count = 3;
        let loss_percent = 40;
        let mut simulation = Simulation::new(node_count, founder_count, seed);
        for tick in 0..200 {
            simulation.tick(tick * TICK_MS, loss_percent);

            // Restart a random node in one of 20 ticks.
            if simulation.random_below(20) == 0 {
                let node = simulation.random_below(node_count) + 1;
                simulation.start(node);
            }
        }

        let have_all_finished = simulation.cluster_by_node.len() == founder_count;
        let distinct_clusters: BTreeSet<_> = simulation.cluster_by_node.values().collect();
        have_all_finished && distinct_clusters.len() == 1
    }

    #[test]
    fn expected_nodes_create_one_cluster_despite_lost_messages() {
        for seed in 1..200 {
            assert!(three_nodes_start_one_cluster(seed), "seed {seed}");
        }
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn every_mutant_is_caught() {
        for mutant in crate::mutant::BOOTSTRAP {
            crate::mutant::set(Some(mutant));
            let is_caught = (1..200).any(|seed| !three_nodes_start_one_cluster(seed));
            crate::mutant::set(None);
            assert!(is_caught, "{mutant}");
        }
    }

    #[test]
    fn clusters_never_share_a_founding_node() {
        // Five nodes each expect a cluster of three. Most messages are lost, so the nodes see
        // different sets of three, and could start several clusters.
        let node_count = 5;
        let founder_count = 3;
        let loss_percent = 70;
        for seed in 1..200 {
            let mut simulation = Simulation::new(node_count, founder_count, seed);
            for tick in 0..100 {
                simulation.tick(tick * TICK_MS, loss_percent);
            }

            // If a cluster has started, all its founders must have saved the same agreement.
            let saved_agreement =
                |id: RaftId| simulation.saved_identities[&id].bootstrap_agreement();
            for (id, cluster) in &simulation.cluster_by_node {
                let agreement = saved_agreement(*id).unwrap();
                assert_eq!(agreement.cluster, *cluster);
                for founder in &agreement.founders {
                    assert_eq!(saved_agreement(founder.id), Some(agreement), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn join_only_node_neither_counts_nor_creates_a_cluster() {
        let node_count = 4;
        let founder_count = 3;
        let seed = 7;
        let mut simulation = Simulation::new(node_count, founder_count, seed);

        // Make node 1 join-only. With the lowest id, it would otherwise propose the new cluster.
        let identity = simulation.saved_identities[&RaftId(1)].clone();
        let mut join_only_node = Bootstrap::joining(member(1), identity, PEER_TIMEOUT_MS);
        for peer in 2..=4 {
            join_only_node.handle_peer(member(peer));
        }
        simulation.nodes.insert(RaftId(1), join_only_node);

        let loss_percent = 0;
        for tick in 0..20 {
            simulation.tick(tick * TICK_MS, loss_percent);
        }

        // The other three nodes have formed the cluster, and node 1 wants to join it.
        let nodes_in_cluster: Vec<_> = simulation.cluster_by_node.keys().copied().collect();
        assert_eq!(nodes_in_cluster, [RaftId(2), RaftId(3), RaftId(4)]);
        let status = simulation.nodes[&RaftId(1)].status(now(20 * TICK_MS));
        assert!(matches!(status, BootstrapStatus::Join { .. }), "{status:?}");
    }

    /// Starts the bootstrap of a cluster of `founder_count` nodes on the node with the lowest id.
    fn node_with_lowest_id(founder_count: usize) -> Bootstrap {
        let identity = Identity::new(RaftId(1));
        let cluster_and_epoch = (ClusterId(7), 8);
        Bootstrap::new(member(1), identity, founder_count, cluster_and_epoch, PEER_TIMEOUT_MS)
    }

    fn take_agreement_to_save(node: &mut Bootstrap) -> BootstrapAgreement {
        node.poll_save().unwrap().bootstrap_agreement().unwrap().clone()
    }

    #[test]
    fn log_time_starts_at_the_median_of_the_first_clocks() {
        let founder_count = 4;
        let mut node = node_with_lowest_id(founder_count);
        let now = Now { monotonic_ms: 500, wall: UnixMillis(4_400) };
        node.handle_hello(Hello::from_founder(member(2), UnixMillis(4_000)), now);
        node.handle_hello(Hello::from_founder(member(3), UnixMillis(1_000_000)), now);
        node.handle_hello(Hello::from_founder(member(4), UnixMillis(0)), now);

        // The clocks are 0, 4,000, 4,400 and 1,000,000. The median is the lower middle value.
        let BootstrapAgreement { at: start_time, founders, .. } = take_agreement_to_save(&mut node);
        assert_eq!(start_time, UnixMillis(4_000));
        assert_eq!(founders.len(), founder_count);
    }

    #[test]
    fn start_time_adds_the_age_of_a_hello_to_the_peers_clock() {
        // At monotonic time 0, the peer's clock showed 4,000.
        let founder_count = 2;
        let mut node = node_with_lowest_id(founder_count);
        let hello = Hello::from_founder(member(2), UnixMillis(4_000));
        let last_hello = Some(ReceivedHello { hello, received_ms: 0 });
        node.peers.insert(RaftId(2), Peer { member: member(2), last_hello });

        // 500 ms later, the peer's clock must be at 4,500. The cluster starts at the lower clock.
        node.handle_tick(Now { monotonic_ms: 500, wall: UnixMillis(9_000) });
        let BootstrapAgreement { at: start_time, .. } = take_agreement_to_save(&mut node);
        assert_eq!(start_time, UnixMillis(4_500));
    }

    #[test]
    fn node_that_finds_a_cluster_joins_it() {
        // The node could form a cluster alone, but hears from a member of an existing cluster.
        let founder_count = 1;
        let mut node = node_with_lowest_id(founder_count);
        let cluster = ClusterId(5);
        let member_hello = Hello {
            cluster: Some(cluster),
            member: member(2),
            wall: UnixMillis(0),
            // The member takes no part in founding a new cluster, and has agreed to none.
            founds: false,
            pledge: None,
        };
        node.handle_hello(member_hello, now(0));
        node.handle_tick(now(TICK_MS));

        // The node saves no agreement for a new cluster, and wants to join the existing one.
        assert_eq!(node.poll_save(), None);
        assert_eq!(node.status(now(TICK_MS)), BootstrapStatus::Join { cluster, via: member(2) });

        // Once the member has been silent for too long, the node starts its own cluster.
        node.handle_tick(now(2 * PEER_TIMEOUT_MS));
        assert!(node.poll_save().is_some());
    }
}
