//! Bootstrap: the expected nodes agree once, durably, on the members of a new cluster.
//!
//! Each node with an empty data directory regularly sends a *hello* to the others, with its cluster
//! (none yet) and its pledge. A *pledge* is the agreement to start one cluster with a fixed id,
//! epoch and list of founding members. When a node sees exactly the expected number of nodes, none
//! of them in a cluster, and has the lowest id, it creates a pledge. Every node without a pledge
//! adopts the one it receives. A node makes its pledge durable before it sends it, and never
//! changes it. When a node has received the same pledge from all founding members, it starts from
//! the first snapshot of the cluster, which is the same for all.
//!
//! Log time starts at the median of the founding members' clocks at the time of the pledge. It is
//! correct while fewer than half of these clocks are wrong, even if the first leader cannot
//! determine the time.
//!
//! Invariants:
//! 1. Two clusters never share a founding member: each node makes one pledge, and a cluster needs
//!    the pledges of all its founding members.
//! 2. A node makes no pledge while it can reach a member of an existing cluster. It joins that
//!    cluster instead.
//!
//! If nodes see different sets of nodes, they may make different pledges. They then wait forever
//! and report this in [`Bootstrap::status`]. To resolve it, empty their data directories.
//!
//! # Duties of the driver
//! 1. Pass the nodes that may be reachable to [`Bootstrap::handle_peer`], and call `handle_tick`
//!    regularly.
//! 2. Make the identity from [`Bootstrap::poll_save`] durable, then call [`Bootstrap::handle_saved`].
//! 3. When [`Bootstrap::founded`] returns a snapshot, save the snapshot first and then the identity.
//!    Then create the node with [`Node::new`](super::Node::new). If the node must join an existing
//!    cluster instead, [`Bootstrap::status`] returns `Join`.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::identity::{BootstrapAgreement, Identity};
use super::state::first_snapshot;
use super::{ClusterId, Member, Now, RaftId};
use crate::clock::UnixMillis;
use crate::limits::RAFT_FOUNDERS_MAX;
use crate::storage::SnapshotMeta;

/// Node that belongs to no cluster yet, and starts or joins one.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    own: Member,
    identity: Identity,
    /// Number of nodes that start the cluster, or 0 if this node only joins an existing one.
    founder_count: usize,
    /// Random id for a new cluster that this node may propose.
    new_cluster: ClusterId,
    /// Random epoch for the state machine of a new cluster that this node may propose.
    new_epoch: u64,
    /// Time after which a silent node no longer counts as present, in milliseconds.
    peer_timeout_ms: u64,
    peers: BTreeMap<RaftId, Peer>,
    /// Agreement of this node to start a certain cluster, while it is not durable yet. Until then,
    /// the node must not send it.
    unsaved_pledge: Option<BootstrapAgreement>,
    /// Identity that the driver must make durable next, or None.
    unsaved_identity: Option<Identity>,
    /// Messages that the driver must send next, each with its receiver.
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
    /// Cluster that the sender has agreed to start together with others, or None. The agreement is
    /// durable and final.
    pub pledge: Option<BootstrapAgreement>,
    /// Sender's wall clock at the time of sending.
    pub wall: UnixMillis,
    /// True if the sender takes part in starting a cluster. False if it only joins an existing one.
    pub founds: bool,
}

/// Progress of the bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapStatus {
    /// The node waits until it sees all expected nodes.
    Waiting {
        /// Number of nodes seen, including this one.
        seen: usize,
    },
    /// The node has agreed to start a certain cluster, and waits until all its founding members
    /// have agreed to the same one.
    Pledged {
        /// Number of founding members that have agreed, including this node.
        agreed: usize,
    },
    /// Nodes have agreed to start different clusters. This is final, so the bootstrap has failed.
    Split,
    /// A cluster exists already, and this node must join it.
    Join {
        /// Id of the existing cluster.
        cluster: ClusterId,
        /// Member that reported the cluster.
        via: Member,
    },
}

impl Bootstrap {
    /// Creates a node that starts a cluster of `founder_count` nodes, including itself.
    ///
    /// `new_cluster_and_epoch` are random numbers. Nodes that were silent for `peer_timeout_ms` do
    /// not count as present.
    ///
    /// # Panics
    /// If `founder_count` is 0 or more than [`RAFT_FOUNDERS_MAX`], or if the node already belongs
    /// to a cluster.
    #[must_use]
    pub fn new(
        own: Member,
        identity: Identity,
        founder_count: usize,
        new_cluster_and_epoch: (ClusterId, u64),
        peer_timeout_ms: u64,
    ) -> Self {
        assert!((1..=RAFT_FOUNDERS_MAX).contains(&founder_count), "a cluster has founders");
        assert!(identity.cluster.is_none() && identity.id == own.id, "it belongs to no cluster");

        // The nodes introduce themselves to each other with hellos. When `founder_count` nodes see
        // each other, one of them proposes a new cluster, with the random id and epoch that it
        // received here. Each node then makes a pledge: its durable agreement to start it.
        let (new_cluster, new_epoch) = new_cluster_and_epoch;
        Self {
            own,
            identity,
            founder_count,
            new_cluster,
            new_epoch,
            peer_timeout_ms,
            peers: BTreeMap::new(),
            unsaved_pledge: None,
            unsaved_identity: None,
            unsent_hellos: VecDeque::new(),
        }
    }

    /// Creates a node that starts no cluster and waits until it sees an existing one.
    ///
    /// # Panics
    /// If the node already belongs to a cluster.
    #[must_use]
    pub fn joining(own: Member, identity: Identity, peer_timeout_ms: u64) -> Self {
        let unused = (ClusterId(0), 0);
        Self { founder_count: 0, ..Self::new(own, identity, 1, unused, peer_timeout_ms) }
    }

    /// Adds another node's address. This node regularly introduces itself there.
    pub fn handle_peer(&mut self, member: Member) {
        if member.id != self.own.id {
            let last_hello = self.peers.remove(&member.id).and_then(|peer| peer.last_hello);
            self.peers.insert(member.id, Peer { member, last_hello });
        }
    }

    /// Processes the introduction of another node.
    pub fn handle_hello(&mut self, hello: Hello, now: Now) {
        if hello.member.id == self.own.id {
            return;
        }
        let member = hello.member.clone();
        let last_hello = Some(ReceivedHello { hello, received_ms: now.monotonic_ms });
        self.peers.insert(member.id, Peer { member, last_hello });
        self.pledge_if_possible(now);
    }

    /// Introduces this node to all known nodes. If it has seen all expected nodes, it first agrees
    /// to start a new cluster with them.
    pub fn handle_tick(&mut self, now: Now) {
        self.pledge_if_possible(now);
        let hello = self.hello(now);
        for peer in self.peers.values() {
            self.unsent_hellos.push_back((peer.member.clone(), hello.clone()));
        }
    }

    /// Reports that the identity from [`Bootstrap::poll_save`] is durable.
    pub fn handle_saved(&mut self, now: Now) {
        if let Some(pledge) = self.unsaved_pledge.take() {
            self.identity.pledge = Some(pledge);
        }
        self.pledge_if_possible(now);
    }

    /// Returns the message with which this node introduces itself to others (its *hello*).
    ///
    /// The caller sends it to addresses at which no node has responded yet. Hellos to known nodes
    /// come from [`Bootstrap::poll_transmit`].
    #[must_use]
    pub fn hello(&self, now: Now) -> Hello {
        let (member, pledge) = (self.own.clone(), self.identity.pledge.clone());
        Hello { member, cluster: None, pledge, wall: now.wall, founds: self.starts_cluster() }
    }

    /// Returns true if this node starts a cluster with others. Otherwise, it joins an existing one.
    const fn starts_cluster(&self) -> bool {
        self.founder_count > 0
    }

    /// Returns the next hello to send with its receiver, or None.
    pub fn poll_transmit(&mut self) -> Option<(Member, Hello)> {
        self.unsent_hellos.pop_front()
    }

    /// Returns the next identity to make durable, or None.
    pub fn poll_save(&mut self) -> Option<Identity> {
        self.unsaved_identity.take()
    }

    /// Returns what this node needs for its start in the new cluster: an identity and a snapshot.
    ///
    /// Returns None until all founding members have agreed to start this cluster.
    #[must_use]
    pub fn founded(&self) -> Option<(Identity, SnapshotMeta, Bytes)> {
        // A *pledge* is a node's durable agreement to start a certain cluster with certain members.
        // The cluster starts once all of them have made the same pledge.
        let pledge = self.identity.pledge.as_ref()?;
        let have_all_pledged = self.pledge_count(pledge) == pledge.founders.len();

        // A member that has started no longer sends its pledge. Its start shows that all founding
        // members have made this pledge.
        let may_start = have_all_pledged || self.has_member_started(pledge);
        if !may_start {
            return None;
        }

        // The pledge determines the snapshot, so all founding members start from the same one.
        let (meta, bytes) =
            first_snapshot(pledge.cluster, pledge.epoch, pledge.at, &pledge.founders);
        let identity =
            Identity { cluster: Some(pledge.cluster), pledge: None, ..self.identity.clone() };
        Some((identity, meta, bytes))
    }

    /// Returns the progress of the bootstrap.
    #[must_use]
    pub fn status(&self, now: Now) -> BootstrapStatus {
        // Several nodes start a cluster together. Each of them first makes a *pledge*: the durable
        // agreement to start one particular cluster with certain members, the founders. Without a
        // pledge, the node waits for the others or joins an existing cluster.
        let Some(pledge) = &self.identity.pledge else {
            return match self.existing_cluster(now) {
                Some((cluster, member)) => BootstrapStatus::Join { cluster, via: member },
                None => BootstrapStatus::Waiting { seen: self.present_founders(now).len() },
            };
        };

        // The founders send each other hellos with their pledges. The cluster starts only if all of
        // these are equal. Nodes never change them, so the start has failed if two differ.
        let mut pledges = self.peers.keys().filter_map(|id| self.last_hello(*id)?.pledge.as_ref());
        if pledges.any(|other| other != pledge) {
            return BootstrapStatus::Split;
        }
        BootstrapStatus::Pledged { agreed: self.pledge_count(pledge) }
    }

    /// Makes a pledge: the durable agreement of this node to start one particular cluster.
    ///
    /// A node makes only one pledge, and none if it can join an existing cluster.
    fn pledge_if_possible(&mut self, now: Now) {
        // A *pledge* is a node's durable agreement to start one particular cluster with others.
        // Each node makes only one.
        let has_pledged = self.identity.pledge.is_some() || self.unsaved_pledge.is_some();
        let may_start_cluster = self.starts_cluster() && self.existing_cluster(now).is_none();
        if has_pledged || !may_start_cluster {
            return;
        }

        // All nodes must agree on the same cluster. If another node has made a pledge, this node
        // makes the same one. Otherwise, it may propose a new cluster.
        let Some(pledge) = self.received_pledge(now).or_else(|| self.create_pledge(now)) else {
            return;
        };
        // The driver takes the unsaved identity and makes it durable. Then `handle_saved` moves the
        // unsaved pledge into `identity`, and the node may send it.
        let identity = Identity { pledge: Some(pledge.clone()), ..self.identity.clone() };
        self.unsaved_identity = Some(identity);
        self.unsaved_pledge = Some(pledge);
    }

    /// Returns the new cluster that another node has agreed to start with this node, or None.
    fn received_pledge(&self, now: Now) -> Option<BootstrapAgreement> {
        let mut pledges =
            self.recent_hellos(now).filter_map(|received| received.hello.pledge.as_ref());
        pledges.find(|pledge| pledge.founders.contains(&self.own)).cloned()
    }

    /// Proposes a new cluster if this node sees exactly the expected nodes and has the lowest id.
    fn create_pledge(&self, now: Now) -> Option<BootstrapAgreement> {
        let mut founders = self.present_founders(now);
        founders.sort_unstable();
        if founders.len() != self.founder_count || founders.first() != Some(&self.own) {
            return None;
        }
        let at = self.median_clock(now);
        Some(BootstrapAgreement { cluster: self.new_cluster, epoch: self.new_epoch, at, founders })
    }

    /// Returns the median clock of the nodes that are present. Of two middle values, the lower one
    /// counts.
    fn median_clock(&self, now: Now) -> UnixMillis {
        // Nodes that start a cluster together send each other a hello with their clock. Other nodes
        // only want to join a cluster, so their clocks do not count.
        let mut clocks = vec![now.wall];
        for ReceivedHello { hello, received_ms } in self.recent_hellos(now) {
            let starts_cluster = hello.founds;
            if starts_cluster {
                // The other clock has advanced since the hello arrived.
                let age_ms = now.monotonic_ms.saturating_sub(*received_ms);
                clocks.push(hello.wall.after(age_ms));
            }
        }
        clocks.sort_unstable();
        clocks[(clocks.len() - 1) / 2]
    }

    /// Returns the last hellos of the nodes that are present.
    fn recent_hellos(&self, now: Now) -> impl Iterator<Item = &ReceivedHello> {
        let oldest_ms = now.monotonic_ms.saturating_sub(self.peer_timeout_ms);
        let hellos = self.peers.values().filter_map(|peer| peer.last_hello.as_ref());
        hellos.filter(move |received| received.received_ms >= oldest_ms)
    }

    /// Returns the nodes that are present and take part in starting a cluster, including this node.
    fn present_founders(&self, now: Now) -> Vec<Member> {
        // Some nodes only join an existing cluster. They do not count as founders of a new one.
        let mut founders = Vec::new();
        for ReceivedHello { hello, .. } in self.recent_hellos(now) {
            let starts_cluster = hello.founds;
            if starts_cluster {
                founders.push(hello.member.clone());
            }
        }
        if self.starts_cluster() {
            founders.push(self.own.clone());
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

    /// Returns the last hello of a node, regardless of its age.
    fn last_hello(&self, id: RaftId) -> Option<&Hello> {
        let received = self.peers.get(&id)?.last_hello.as_ref()?;
        Some(&received.hello)
    }

    /// Returns how many founding members have agreed to start this cluster, as far as known here.
    fn pledge_count(&self, pledge: &BootstrapAgreement) -> usize {
        // Old messages count too, because a node never changes its pledge.
        let has_pledged = |founder: &&Member| {
            let sent_pledge = self.last_hello(founder.id).and_then(|hello| hello.pledge.as_ref());
            **founder == self.own || sent_pledge == Some(pledge)
        };
        pledge.founders.iter().filter(has_pledged).count()
    }

    /// Returns true if another founding member has already started in the new cluster.
    fn has_member_started(&self, pledge: &BootstrapAgreement) -> bool {
        let mut hellos = pledge.founders.iter().filter_map(|founder| self.last_hello(founder.id));
        hellos.any(|hello| hello.cluster == Some(pledge.cluster))
    }
}

#[cfg(test)]
mod tests {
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
    struct Founders {
        nodes: BTreeMap<RaftId, Bootstrap>,
        /// Identity of each node on its disk.
        saved_identities: BTreeMap<RaftId, Identity>,
        /// Cluster of each node that has completed the bootstrap.
        cluster_by_node: BTreeMap<RaftId, ClusterId>,
        /// Number of nodes that start a cluster together.
        expected: usize,
        /// State of the random number generator.
        random: u64,
    }

    impl Founders {
        /// Starts the nodes 1 to `count`. Each waits until it sees `expected` nodes.
        fn new(count: u64, expected: usize, seed: u64) -> Self {
            let ids = (1..=count).map(RaftId);
            let mut founders = Self {
                nodes: BTreeMap::new(),
                saved_identities: ids.map(|id| (id, Identity::new(id))).collect(),
                cluster_by_node: BTreeMap::new(),
                expected,
                random: seed,
            };
            for number in 1..=count {
                founders.start(number);
            }
            founders
        }

        /// Starts or restarts a node from its disk.
        fn start(&mut self, number: u64) {
            let id = RaftId(number);
            let count = self.saved_identities.len() as u64;
            let random = (ClusterId(self.draw(u64::MAX)), self.draw(u64::MAX));
            let identity = self.saved_identities[&id].clone();
            let mut node =
                Bootstrap::new(member(number), identity, self.expected, random, PEER_TIMEOUT_MS);
            for peer in 1..=count {
                node.handle_peer(member(peer));
            }
            self.nodes.insert(id, node);
        }

        /// Returns a random number below a limit.
        fn draw(&mut self, below: u64) -> u64 {
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            self.random % below
        }

        /// Advances every node by one tick. Each message is lost with a probability of
        /// `loss_percent`.
        fn tick(&mut self, ms: u64, loss_percent: u64) {
            let ids: Vec<_> = self.nodes.keys().copied().collect();
            for id in ids {
                let restarts = self.draw(8) == 0;
                let node = self.nodes.get_mut(&id).unwrap();
                node.handle_tick(now(ms));
                let hellos: Vec<_> = std::iter::from_fn(|| node.poll_transmit()).collect();

                // Some nodes restart before their pledge is durable, and so forget it.
                match node.poll_save() {
                    Some(_) if restarts => self.start(id.0),
                    Some(identity) => {
                        self.saved_identities.insert(id, identity);
                        node.handle_saved(now(ms));
                    }
                    None => {}
                }
                if let Some((identity, ..)) = self.nodes[&id].founded() {
                    self.cluster_by_node.insert(id, identity.cluster.unwrap());
                }

                // Nodes that are in the new cluster report it to the others.
                for (to, mut hello) in hellos {
                    hello.cluster = self.cluster_by_node.get(&id).copied();
                    let is_lost = self.draw(100) < loss_percent;
                    if !is_lost && let Some(receiver) = self.nodes.get_mut(&to.id) {
                        receiver.handle_hello(hello, now(ms));
                    }
                }
            }
        }
    }

    /// Simulates three nodes that start a cluster. Returns true if they end in the same cluster.
    fn three_nodes_start_one_cluster(seed: u64) -> bool {
        // The network loses 40 % of the messages, and a node restarts in one of 20 ticks.
        let (node_count, expected, loss_percent) = (3, 3, 40);
        let mut founders = Founders::new(node_count, expected, seed);
        for tick in 0..200 {
            founders.tick(tick * TICK_MS, loss_percent);
            let must_restart = founders.draw(20) == 0;
            if must_restart {
                let node = founders.draw(node_count) + 1;
                founders.start(node);
            }
        }

        let mut clusters = founders.cluster_by_node.values();
        let first_cluster = clusters.next();
        founders.cluster_by_node.len() == 3 && clusters.all(|other| Some(other) == first_cluster)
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
        // There are five nodes, but each expects a cluster of three. Most messages are lost, so the
        // nodes see different sets of three, and could start several clusters.
        let (node_count, expected, loss_percent) = (5, 3, 70);
        for seed in 1..200 {
            let mut founders = Founders::new(node_count, expected, seed);
            for tick in 0..100 {
                founders.tick(tick * TICK_MS, loss_percent);
            }

            // A pledge is a node's durable agreement to start a certain cluster with certain
            // members. If a cluster has started, all its members must have made the same pledge.
            for (id, cluster) in &founders.cluster_by_node {
                let pledge = founders.saved_identities[id].pledge.as_ref().unwrap();
                assert_eq!(pledge.cluster, *cluster);
                for founder in &pledge.founders {
                    let other_pledge = founders.saved_identities[&founder.id].pledge.as_ref();
                    assert_eq!(other_pledge, Some(pledge), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn join_only_node_neither_counts_nor_creates_a_cluster() {
        // In this simulation, the nodes 2, 3 and 4 start a cluster of three. Node 1 only joins an
        // existing one. It has the lowest id, so it would otherwise propose the new cluster.
        let (node_count, expected, seed) = (4, 3, 7);
        let mut founders = Founders::new(node_count, expected, seed);
        let identity = founders.saved_identities[&RaftId(1)].clone();
        let mut joining = Bootstrap::joining(member(1), identity, PEER_TIMEOUT_MS);
        for peer in 2..=4 {
            joining.handle_peer(member(peer));
        }
        founders.nodes.insert(RaftId(1), joining);

        let loss_percent = 0;
        for tick in 0..20 {
            founders.tick(tick * TICK_MS, loss_percent);
        }

        // The cluster has exactly three members, and node 1 has found it.
        let ids: Vec<_> = founders.cluster_by_node.keys().map(|id| id.0).collect();
        assert_eq!(ids, [2, 3, 4]);
        let status = founders.nodes[&RaftId(1)].status(now(20 * TICK_MS));
        assert!(matches!(status, BootstrapStatus::Join { .. }), "{status:?}");
    }

    /// Returns the hello of a node without a cluster that takes part in starting one.
    fn hello_of(number: u64, wall_ms: u64) -> Hello {
        Hello {
            member: member(number),
            cluster: None,
            pledge: None,
            wall: UnixMillis(wall_ms),
            founds: true,
        }
    }

    /// Returns node 1, which starts a cluster of `expected` nodes.
    fn first_node(expected: usize) -> Bootstrap {
        let identity = Identity::new(RaftId(1));
        Bootstrap::new(member(1), identity, expected, (ClusterId(7), 8), PEER_TIMEOUT_MS)
    }

    #[test]
    fn log_time_starts_at_the_median_of_the_first_clocks() {
        let mut node = first_node(4);
        let now = Now { monotonic_ms: 500, wall: UnixMillis(4_400) };
        for (number, wall_ms) in [(2, 4_000), (3, 1_000_000), (4, 0)] {
            node.handle_hello(hello_of(number, wall_ms), now);
        }
        // The clocks are 0, 4,000, 4,400 and 1,000,000. Of two middle values, the lower one counts.
        let pledge = node.poll_save().unwrap().pledge.unwrap();
        assert_eq!((pledge.at, pledge.founders.len()), (UnixMillis(4_000), 4));
    }

    #[test]
    fn clock_in_an_old_hello_has_advanced() {
        let mut node = first_node(2);
        let last_hello = Some(ReceivedHello { hello: hello_of(2, 4_000), received_ms: 0 });
        node.peers.insert(RaftId(2), Peer { member: member(2), last_hello });
        node.handle_tick(Now { monotonic_ms: 500, wall: UnixMillis(9_000) });
        assert_eq!(node.poll_save().unwrap().pledge.unwrap().at, UnixMillis(4_500));
    }

    #[test]
    fn node_that_finds_a_cluster_joins_it() {
        // Node 1 would start a cluster on its own. Node 2 reports that it is a member of a cluster.
        let mut node = first_node(1);
        let cluster = ClusterId(5);
        let hello = Hello { cluster: Some(cluster), founds: false, ..hello_of(2, 0) };
        node.handle_hello(hello, now(0));
        node.handle_tick(now(100));

        // Before a node starts a cluster, it saves its decision. This node has decided nothing.
        assert_eq!(node.poll_save(), None);
        assert_eq!(node.status(now(100)), BootstrapStatus::Join { cluster, via: member(2) });

        // The member of the cluster has been silent for too long, so this node starts its own.
        node.handle_tick(now(2_000));
        let decision = node.poll_save();
        assert!(decision.is_some());
    }
}
