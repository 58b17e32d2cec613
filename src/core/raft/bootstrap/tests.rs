//! Tests of the bootstrap: simulated nodes with lost messages and restarts, and single nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::core::raft::RaftId;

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
            simulation.boot_from_disk(number);
        }
        simulation
    }

    /// Starts or restarts a node from its disk.
    fn boot_from_disk(&mut self, number: u64) {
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

    fn restart_random_node(&mut self) {
        // The nodes are numbered from 1.
        let number = 1 + self.random_below(self.nodes.len() as u64);
        self.boot_from_disk(number);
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
                Some(_) if crashes_before_saving => self.boot_from_disk(id.0),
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
    // Three nodes expect to form a cluster of three, over a network that loses many messages.
    let node_count = 3;
    let cluster_size = 3;
    let loss_percent = 40;
    let mut simulation = Simulation::new(node_count, cluster_size, seed);
    for tick in 0..200 {
        simulation.tick(tick * TICK_MS, loss_percent);

        // After each tick, there is a 1 in 20 chance that a node restarts.
        if simulation.random_below(20) == 0 {
            simulation.restart_random_node();
        }
    }

    // Every node must have ended up in a cluster, and all of them in the same one.
    let are_all_in_a_cluster = simulation.cluster_by_node.len() == cluster_size;
    let distinct_clusters: BTreeSet<_> = simulation.cluster_by_node.values().collect();
    are_all_in_a_cluster && distinct_clusters.len() == 1
}

#[test]
fn expected_nodes_create_one_cluster_despite_lost_messages() {
    for seed in 1..200 {
        assert!(three_nodes_start_one_cluster(seed), "seed {seed}");
    }
}

#[cfg(deliberate_bugs)]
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
    let cluster_size = 3;
    let loss_percent = 70;
    for seed in 1..200 {
        let mut simulation = Simulation::new(node_count, cluster_size, seed);
        for tick in 0..100 {
            simulation.tick(tick * TICK_MS, loss_percent);
        }

        // Each node saves one agreement, which names one cluster and its founding nodes. We check
        // that every founder of a started cluster has saved that cluster's agreement. A node that
        // two clusters share would fail this check for one of them.
        let saved_agreement =
            |id: RaftId| simulation.saved_identities[&id].bootstrap_agreement.as_ref();
        for (id, started_cluster) in &simulation.cluster_by_node {
            let agreement = saved_agreement(*id).unwrap();
            assert_eq!(agreement.cluster, *started_cluster);
            for founder in &agreement.founders {
                assert_eq!(saved_agreement(founder.id), Some(agreement), "seed {seed}");
            }
        }
    }
}

#[test]
fn fewer_than_twice_the_expected_nodes_form_one_cluster() {
    for seed in 1..600 {
        let expected = 2 + seed % 3;
        let mut simulation = Simulation::new(2 * expected - 1, expected as usize, seed);
        for tick in 0..60 {
            simulation.tick(tick * TICK_MS, if tick < 40 { 60 + seed % 35 } else { 0 });
            if tick < 40 && simulation.random_below(10) == 0 {
                simulation.restart_random_node();
            }
        }

        let cluster_of = |(id, node): (&RaftId, &Bootstrap)| match node.status(now(60 * TICK_MS)) {
            BootstrapStatus::Join { cluster, .. } => Some(cluster),
            _ => simulation.cluster_by_node.get(id).copied(),
        };
        let clusters: BTreeSet<_> = simulation.nodes.iter().map(cluster_of).collect();
        assert!(clusters.len() == 1 && !clusters.contains(&None), "seed {seed}: {clusters:?}");
    }
}

#[test]
fn new_cluster_forms_without_the_join_only_node() {
    // There are four nodes, and a new cluster needs exactly three.
    let node_count = 4;
    let cluster_size = 3;
    let seed = 7;
    let mut simulation = Simulation::new(node_count, cluster_size, seed);

    // Make node 1 join-only: it may join an existing cluster, but never helps to form a new one.
    // We choose node 1 because the node with the lowest id normally proposes the new cluster.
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

fn proposed_agreement(node: &mut Bootstrap) -> BootstrapAgreement {
    node.poll_save().unwrap().bootstrap_agreement.as_ref().unwrap().clone()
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
    let BootstrapAgreement { at: start_time, founders, .. } = proposed_agreement(&mut node);
    assert_eq!(start_time, UnixMillis(4_000));
    assert_eq!(founders.len(), founder_count);
}

#[test]
fn start_time_adds_the_age_of_a_hello_to_the_peers_clock() {
    // Two nodes form a cluster. At monotonic time 0, the peer's hello says its clock shows 4,000.
    let cluster_size = 2;
    let mut node = node_with_lowest_id(cluster_size);
    node.peers.record_hello(Hello::from_founder(member(2), UnixMillis(4_000)), now(0));

    // 500 ms later, our node proposes the cluster. Its own clock shows 9,000, and it estimates the
    // peer's clock at 4,000 + 500.
    node.handle_tick(Now { monotonic_ms: 500, wall: UnixMillis(9_000) });

    // The start time is the median of the clocks. With only two, the earlier one is the median.
    let BootstrapAgreement { at: start_time, .. } = proposed_agreement(&mut node);
    assert_eq!(start_time, UnixMillis(4_500));
}

#[test]
fn node_with_addresses_for_two_clusters_waits_to_meet_the_others() {
    let mut node = Bootstrap { address_count: 4, ..node_with_lowest_id(2) };
    for (ms, proposes) in [(0, false), (MEETING_MS - 1, false), (MEETING_MS, true)] {
        node.handle_hello(Hello::from_founder(member(2), UnixMillis(ms)), now(ms));
        assert_eq!(starts_to_form_a_cluster(&mut node), proposes);
    }
}

#[test]
fn node_that_finds_a_cluster_joins_it() {
    // The node could form a cluster alone, but hears from a member of an existing cluster.
    let cluster_size = 1;
    let mut node = node_with_lowest_id(cluster_size);
    let cluster = ClusterId(5);
    node.handle_hello(hello_from_cluster_member(member(2), cluster), now(0));
    node.handle_tick(now(TICK_MS));

    // The node doesn't form a new cluster, and wants to join the existing one.
    assert!(!starts_to_form_a_cluster(&mut node));
    assert_eq!(node.status(now(TICK_MS)), BootstrapStatus::Join { cluster, via: member(2) });

    // Once the member has been silent for too long, the node forms its own cluster after all.
    node.handle_tick(now(2 * PEER_TIMEOUT_MS));
    assert!(starts_to_form_a_cluster(&mut node));
}

fn hello_from_cluster_member(sender: Member, cluster: ClusterId) -> Hello {
    // The sender already has a cluster, so it doesn't offer to be a founder of a new one.
    let is_founder = false;
    Hello { cluster: Some(cluster), ..Hello::new(sender, UnixMillis(0), is_founder) }
}

fn starts_to_form_a_cluster(node: &mut Bootstrap) -> bool {
    // A node's first step towards a new cluster is to save the cluster's description to disk.
    node.poll_save().is_some()
}
