//! Measures how soon a write reaches all nodes.

use super::swarm::{Swarm, key, value};
use crate::rng::Rng;

/// Maximum number of nodes that the benchmark starts as one cluster.
///
/// More nodes would take too long to find each other, so they start separately and are then merged.
const NODES_STARTED_TOGETHER_MAX: u64 = 200;
/// Time for which the traffic of the idle cluster is measured, in milliseconds.
const IDLE_MS: u64 = 60_000;
/// Time that the benchmark waits after a write before it measures idle traffic, in milliseconds.
const PAUSE_BEFORE_IDLE_MS: u64 = 5_000;
/// Parts per million in one percent.
const PPM_PER_PERCENT: u32 = 10_000;
/// Time that the benchmark waits after each measured write, in milliseconds.
const PAUSE_AFTER_WRITE_MS: u64 = 1_000;
/// Timeout for the initial data sync between all nodes, in simulated milliseconds.
const START_TIME_MAX_MS: u64 = 1_000_000;
/// Timeout for a write to reach a node, or for a node to join, in simulated milliseconds.
const ARRIVAL_TIME_MAX_MS: u64 = 60_000;
/// Size of the values that the benchmark writes by default, in bytes.
const VALUE_BYTES: usize = 64;
/// Size in bytes of a value that is too large for a node to push, so that its peers must fetch it.
const LARGE_VALUE_BYTES: usize = 20_000;
/// Byte that fills a value whose content does not matter.
const ANY_FILL_BYTE: u8 = 1;
/// Byte that fills the value of each write whose delay the benchmark measures.
const TIMED_WRITE_FILL_BYTE: u8 = 7;

/// Measurement of how writes spread through a cluster: how long it takes, and how many bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct Spread {
    /// Number of nodes.
    pub nodes: u64,
    /// Share of lost messages, in percent.
    pub loss_percent: u32,
    /// For each write, the milliseconds until the last node received it. Sorted in ascending order.
    pub until_all_ms: Vec<u64>,
    /// Times from a write until its arrival at another node, in milliseconds, in ascending order.
    ///
    /// There is one entry for each write and each receiving node.
    pub arrivals_ms: Vec<u64>,
    /// Average number of bytes that each node sends for one write, excluding background traffic.
    pub bytes_per_write: f64,
    /// Bytes per second that an idle node sends, as (replication, failure detection).
    pub idle_bytes: (f64, f64),
}

impl Spread {
    /// Returns a percentile of the time that a write takes to reach all nodes, in milliseconds.
    ///
    /// For example, `percentile_ms(50)` is the median.
    #[must_use]
    pub fn percentile_ms(&self, percent: usize) -> u64 {
        percentile(&self.until_all_ms, percent)
    }

    /// Returns the typical time until half of the nodes have received a write, in milliseconds.
    #[must_use]
    pub fn half_ms(&self) -> u64 {
        percentile(&self.arrivals_ms, 50)
    }

    /// Returns the fraction of nodes (0 to 1) that have received a write after `ms` milliseconds.
    #[must_use]
    pub fn share_after(&self, ms: u64) -> f64 {
        let count = self.arrivals_ms.partition_point(|arrival_ms| *arrival_ms <= ms);
        count as f64 / self.arrivals_ms.len() as f64
    }
}

/// Measures how writes spread through a simulated cluster: how long they take to reach all nodes,
/// and how many bytes the nodes send.
///
/// The cluster is otherwise idle. Each write has a 22-byte key and a 64-byte value.
///
/// # Panics
/// Panics if a write does not reach all nodes within a minute.
#[must_use]
pub fn measure(nodes: u64, loss_percent: u32, writes: usize, seed: u64) -> Spread {
    // Start a cluster that loses the given share of its messages.
    let mut cluster = start_cluster(nodes, seed);
    cluster.lost_per_million = loss_percent * PPM_PER_PERCENT;

    // Nodes gossip even without writes, so we first measure that idle traffic.
    let idle = measure_idle_traffic(&mut cluster, nodes);

    // Measure how long each write takes to reach all nodes, and to arrive at each single node.
    let start_ms = cluster.now_ms();
    let bytes_before = cluster.sent.replica_bytes;
    let WriteDelays { until_all_ms, arrivals_ms } =
        measure_writes(&mut cluster, nodes, writes, seed);

    // To get the traffic of the writes alone, subtract the idle traffic.
    let seconds = (cluster.now_ms() - start_ms) as f64 / 1_000.0;
    let bytes_per_node = (cluster.sent.replica_bytes - bytes_before) as f64 / nodes as f64;
    let bytes_per_write = (bytes_per_node - idle.replica_bytes_per_s * seconds) / writes as f64;
    let idle_bytes = (idle.replica_bytes_per_s, idle.failure_detector_bytes_per_s);
    Spread { nodes, loss_percent, until_all_ms, arrivals_ms, bytes_per_write, idle_bytes }
}

/// Measured delays of all writes, in ascending order.
#[derive(Default)]
struct WriteDelays {
    /// For each write, the milliseconds until all nodes had received it.
    until_all_ms: Vec<u64>,
    /// For each write and each receiving node, the milliseconds until the write arrived there.
    arrivals_ms: Vec<u64>,
}

fn measure_writes(cluster: &mut Swarm, node_count: u64, writes: usize, seed: u64) -> WriteDelays {
    // Mix the cluster size into the seed, so that each size gets its own sequence of writers.
    let mut rng = Rng::for_purpose(seed, node_count);

    let mut delays = WriteDelays::default();
    for write_number in 0..writes {
        // Write a new key on a random node, and record when it arrives at each of the other nodes.
        let key_name = format!("session/{write_number:014}");
        let writer = rng.between(1, node_count);
        let arrivals_ms = write_and_measure_arrivals_ms(cluster, writer, &key_name);

        // The slowest arrival is the time until all nodes have the write.
        if let Some(&slowest_ms) = arrivals_ms.iter().max() {
            delays.until_all_ms.push(slowest_ms);
        }
        delays.arrivals_ms.extend(arrivals_ms);

        // Let the network calm down before the next write.
        cluster.run(PAUSE_AFTER_WRITE_MS);
    }

    // Sort the delays, so that the caller can read percentiles from them.
    delays.until_all_ms.sort_unstable();
    delays.arrivals_ms.sort_unstable();
    delays
}

/// Starts a cluster and waits until every node has exchanged data with all others.
fn start_cluster(nodes: u64, seed: u64) -> Swarm {
    let mut cluster = if nodes <= NODES_STARTED_TOGETHER_MAX {
        Swarm::new(nodes, seed)
    } else {
        // For many nodes, it is faster to start one-node clusters and merge them.
        Swarm::from_single_nodes(nodes, seed)
    };

    // At startup, each replica asks every member for its data. Wait until that traffic is over.
    let have_asked_all = |cluster: &Swarm| {
        cluster.ids().all(|id| cluster.replica(id).members_to_ask().next().is_none())
    };
    let has_finished_in_time = cluster.run_until(START_TIME_MAX_MS, have_asked_all);
    assert!(has_finished_in_time, "all nodes exchange data");

    // Gossip messages grow with each new writer, so let every node write once before we measure.
    for id in 1..=nodes {
        let first_key = key(&format!("first/{id}"));
        cluster.put(id, &first_key, &value(VALUE_BYTES, ANY_FILL_BYTE));
    }
    cluster
}

/// Traffic that one node causes while no client writes.
struct IdleTraffic {
    replica_bytes_per_s: f64,
    failure_detector_bytes_per_s: f64,
}

fn measure_idle_traffic(cluster: &mut Swarm, node_count: u64) -> IdleTraffic {
    // Wait until earlier writes cause no more messages.
    cluster.run(PAUSE_BEFORE_IDLE_MS);
    cluster.reset_traffic_counters();
    cluster.run(IDLE_MS);

    let seconds = IDLE_MS as f64 / 1_000.0;
    let per_node_and_second = |bytes: u64| bytes as f64 / node_count as f64 / seconds;
    IdleTraffic {
        replica_bytes_per_s: per_node_and_second(cluster.sent.replica_bytes),
        // SWIM is the failure detection protocol.
        failure_detector_bytes_per_s: per_node_and_second(cluster.sent.swim_bytes),
    }
}

/// Measures how long large values take to reach a restarted node while another member is down.
/// Returns the longest delay, in milliseconds.
///
/// The restarted node should not wait for the member that is down.
///
/// # Panics
/// Panics if a value takes more than a minute.
#[must_use]
pub fn longest_delay_while_member_is_down(writes: usize, seed: u64) -> u64 {
    const READER: u64 = 1;
    const WRITER: u64 = 2;
    const DOWN_MEMBER: u64 = 3;
    let node_count = 3;
    let mut cluster = Swarm::new(node_count, seed);
    assert!(
        cluster.run_until(ARRIVAL_TIME_MAX_MS, Swarm::have_running_nodes_joined),
        "all nodes join"
    );

    // Stop one member, and wipe the reader. The reader then asks every member for its data, and
    // should not wait for the stopped one.
    cluster.stop(DOWN_MEMBER);
    cluster.restart_without_data(READER);
    let has_rejoined = cluster.run_until(ARRIVAL_TIME_MAX_MS, Swarm::have_running_nodes_joined);
    assert!(has_rejoined, "the restarted node joins");

    // Write values that are too large to be pushed, and measure how soon the reader fetches each.
    let mut longest_ms = 0;
    for number in 0..writes {
        let new_key = key(&format!("large/{number}"));
        let start_ms = cluster.now_ms();
        cluster.put(WRITER, &new_key, &value(LARGE_VALUE_BYTES, ANY_FILL_BYTE));
        let has_arrived = |cluster: &Swarm| cluster.replica(READER).map().entry(&new_key).is_some();
        assert!(
            cluster.run_until(ARRIVAL_TIME_MAX_MS, has_arrived),
            "the reader receives large value {number}"
        );
        longest_ms = longest_ms.max(cluster.now_ms() - start_ms);
    }
    longest_ms
}

/// Writes a key on one node, and returns the delay until each of the other nodes has received it.
fn write_and_measure_arrivals_ms(cluster: &mut Swarm, writer: u64, key_name: &str) -> Vec<u64> {
    // Write the key. The returned timestamp identifies this write on every node.
    let new_key = key(key_name);
    let start_ms = cluster.now_ms();
    let timestamp = cluster.put(writer, &new_key, &value(VALUE_BYTES, TIMED_WRITE_FILL_BYTE));
    let has_write = |cluster: &Swarm, id: u64| {
        cluster.replica(id).map().entry(&new_key).is_some_and(|entry| entry.stamp() == timestamp)
    };

    // Run the cluster for one millisecond at a time, until all other nodes have the write.
    let mut waiting_nodes: Vec<_> = cluster.ids().filter(|id| *id != writer).collect();
    let mut arrivals_ms = Vec::new();
    while !waiting_nodes.is_empty() {
        cluster.run(1);
        let elapsed_ms = cluster.now_ms() - start_ms;

        // Stop waiting for each node that now has the write, and record the elapsed time.
        for _node in waiting_nodes.extract_if(.., |id| has_write(cluster, *id)) {
            arrivals_ms.push(elapsed_ms);
        }
        assert!(elapsed_ms < ARRIVAL_TIME_MAX_MS, "{waiting_nodes:?} never got {key_name}");
    }
    arrivals_ms
}

/// Returns a percentile of sorted numbers by the nearest-rank method, or 0 for an empty slice.
fn percentile(sorted: &[u64], percent: usize) -> u64 {
    let position = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(position).copied().unwrap_or(0)
}
