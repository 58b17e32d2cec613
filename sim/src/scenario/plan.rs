//! Settings of one simulated run, and their text form in a schedule file.
//!
//! Each setting is a number, and is written as one line: the name of its field and its value.

use std::fmt;

use plimsoll::raft::Options;
use plimsoll::storage::StorageOptions;

/// Maximum number of nodes in a simulated cluster, including nodes that join later.
///
/// With this limit, a set of directed links between the nodes fits into 64 bits.
pub const HOSTS_MAX: u64 = 8;

/// Determines whether the simulated nodes form their cluster before or during the simulation.
///
/// Recorded simulations store the discriminant, so the values must not change.
#[derive(Clone, Copy, Debug)]
pub(super) enum BootstrapMode {
    /// The cluster already exists when the run starts.
    BeforeRun = 0,
    /// The cluster does not exist yet when the simulation starts. The nodes must form it.
    DuringRun = 1,
    /// The nodes form the cluster during the simulation, and one node too many takes part.
    ///
    /// For example, four nodes start, although each expects a cluster of three.
    DuringRunWithExtraNode = 2,
}

/// Parts of the engine that each simulated node runs.
///
/// Recorded simulations store the discriminant, so the values must not change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Parts {
    Raft = 0,
    Replicas = 1,
    Both = 2,
}

macro_rules! plan {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// Settings of one simulated run, such as the number of nodes.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Plan {
            /// Name of the kind of simulation, such as `elections`.
            pub scenario: String,
            // Each setting becomes a public `u64` field with its doc comment.
            $($(#[doc = $doc])+ pub $name: u64,)+
        }

        impl Plan {
            /// Returns a plan without a scenario name, in which every setting is 0.
            pub(super) const fn zeroed() -> Self {
                Self { scenario: String::new(), $($name: 0,)+ }
            }

            fn set(&mut self, name: &str, value: u64) -> Result<(), String> {
                match name {
                    $(stringify!($name) => self.$name = value,)+
                    _ => return Err(format!("unknown setting {name:?}")),
                }
                Ok(())
            }
        }

        impl fmt::Display for Plan {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                writeln!(f, "scenario {}", self.scenario)?;
                $(writeln!(f, "{} {}", stringify!($name), self.$name)?;)+
                Ok(())
            }
        }
    };
}

plan! {
    /// Seed for the natural randomness of a simulation, such as message delays and keys.
    ///
    /// Injected faults do not use this seed.
    natural,
    /// Number of nodes that bootstrap the cluster.
    nodes,
    /// Number of spare nodes. They start outside the cluster, and may join it during the
    /// simulation.
    spares,
    /// Code for when the simulated nodes form their cluster:
    /// - `0`: The cluster already exists when the simulation starts.
    /// - `1`: The nodes form the cluster during the simulation.
    /// - `2`: Like `1`, but one extra node takes part, such as a fourth in a cluster of three.
    founding,
    /// Time until the simulator repairs all faults, in milliseconds.
    duration_ms,
    /// Number of clients.
    clients,
    /// Maximum number of operations in a burst. A client starts them together, and then pauses.
    burst_max,
    /// Average time between two bursts of operations of a client, in milliseconds.
    burst_period_ms,
    /// Number of different keys that the simulated clients use in each keyspace.
    keys,
    /// Number of open watches.
    watches,
    /// Upper limit for how long a simulated client waits for a response, in milliseconds.
    patience_ms,
    /// Percentage of writes that have a time to live.
    ttl_percent,
    /// Longest time to live, in milliseconds.
    ttl_ms_max,
    /// Percentage of operations that are reads.
    read_percent,
    /// Percentage of reads that list keys.
    list_percent,
    /// Percentage of writes that have a condition.
    condition_percent,
    /// Percentage of writes that are transactions.
    transact_percent,
    /// Time between two ticks of a node, in milliseconds.
    tick_ms,
    /// Number of ticks between heartbeats.
    heartbeat_ticks,
    /// Minimum Raft election timeout in ticks. Each node picks a random timeout of up to twice
    /// this.
    election_ticks,
    /// Largest difference between two clocks that still counts as agreement, in milliseconds.
    clock_bound_ms,
    /// Number of log entries between snapshots.
    snapshot_threshold,
    /// Number of snapshot bytes in one message.
    chunk_bytes,
    /// Size of the largest snapshot that a node keeps in memory, in bytes.
    snapshot_kept_bytes,
    /// Size of a log segment in bytes.
    segment_bytes,
    /// Shortest latency of a link without faults, in microseconds.
    link_us_min,
    /// Longest latency of a link without faults, in microseconds.
    link_us_max,
    /// Shortest latency of a disk without faults, in microseconds.
    disk_us_min,
    /// Longest latency of a disk without faults, in microseconds.
    disk_us_max,
    /// Code for the parts that each node runs: `0` is Raft, `1` is CRDT replicas, and `2` is both.
    crdt,
    /// Maximum number of tombstones in a CRDT replica.
    tombstones_max,
    /// Size of a CRDT replica's log at which the replica saves a snapshot, in bytes.
    record_bytes_max,
    /// Percentage of writes to CRDT replicas that are deletes.
    delete_percent,
    /// Lifetime of the keys of the replicas' clients, in milliseconds; 0 means unlimited.
    ///
    /// After this time, the clients abandon their keys and use new ones.
    key_life_ms,
    /// Time between two shifts of the network partitions in a run without Raft, in milliseconds.
    ///
    /// Each shift changes which nodes can reach each other. 0 disables the shifts.
    shift_ms,
}

impl Plan {
    /// Returns the seed for the simulation's natural randomness, such as message delays and keys.
    ///
    /// Injected faults do not use this seed.
    pub(crate) const fn fault_free_seed(&self) -> u64 {
        self.natural
    }

    pub(super) const fn with_fault_free_seed(mut self, seed: u64) -> Self {
        self.natural = seed;
        self
    }

    /// Parses the settings of a recorded simulation. Each line is a name and a value, as in
    /// `nodes 3`.
    pub(crate) fn parse(lines: &[&str]) -> Result<Self, String> {
        let mut plan = Self::zeroed();
        for line in lines {
            let Some((name, value)) = line.split_once(' ') else {
                return Err(format!("expected a setting and its value, found {line:?}"));
            };
            if name == "scenario" {
                value.clone_into(&mut plan.scenario);
            } else {
                let not_a_number = |_| format!("the value in {line:?} is not a number");
                plan.set(name, value.parse().map_err(not_a_number)?)?;
            }
        }
        if plan.nodes == 0 || plan.nodes + plan.spares > HOSTS_MAX {
            return Err(format!("a run needs 1 to {HOSTS_MAX} nodes, including spares"));
        }
        if plan.tick_ms == 0 {
            return Err("tick_ms must be 1 or more".to_owned());
        }
        Ok(plan)
    }

    /// Returns true if each node runs a Raft member.
    pub(crate) const fn has_raft(&self) -> bool {
        self.crdt != Parts::Replicas as u64
    }

    /// Returns true if each node runs CRDT replicas.
    pub(crate) const fn has_replicas(&self) -> bool {
        self.crdt != Parts::Raft as u64
    }

    pub(crate) const fn set_parts(&mut self, parts: Parts) {
        self.crdt = parts as u64;
    }

    /// Sets whether the cluster is bootstrapped before or during the run.
    pub(super) const fn set_bootstrap_mode(&mut self, mode: BootstrapMode) {
        self.founding = mode as u64;
    }

    /// Sets the size of the log at which a CRDT replica saves a snapshot.
    ///
    /// The field `record_bytes_max` limits the total size of all records in the log.
    pub(super) const fn set_snapshot_threshold_bytes(&mut self, log_bytes: u64) {
        self.record_bytes_max = log_bytes;
    }

    /// Makes the clients of the replicas abandon their keys and use new ones at this interval.
    pub(super) const fn switch_keys_every_ms(&mut self, interval_ms: u64) {
        self.key_life_ms = interval_ms;
    }

    /// Makes the network partitions of a run without Raft shift at this interval.
    ///
    /// Each shift changes which nodes can reach each other.
    pub(super) const fn repartition_every_ms(&mut self, interval_ms: u64) {
        self.shift_ms = interval_ms;
    }

    /// Returns the Raft options of every node.
    #[must_use]
    pub fn options(&self) -> Options {
        Options {
            tick_ms: self.tick_ms,
            heartbeat_ticks: to_usize(self.heartbeat_ticks),
            election_ticks: to_usize(self.election_ticks),
            clock_bound_ms: self.clock_bound_ms,
            snapshot_threshold: self.snapshot_threshold,
            chunk_bytes: to_usize(self.chunk_bytes),
            snapshot_kept_bytes: self.snapshot_kept_bytes,
            ..Options::default()
        }
    }

    /// Returns the storage options of every node.
    #[must_use]
    pub fn storage_options(&self) -> StorageOptions {
        StorageOptions { segment_bytes: to_usize(self.segment_bytes) }
    }

    /// Returns the longest election timeout in microseconds.
    #[must_use]
    pub const fn election_us(&self) -> u64 {
        // Raft randomizes the election timeout up to twice the shortest one.
        let longest_timeout_ms = 2 * self.election_ticks * self.tick_ms;
        longest_timeout_ms * 1_000
    }
}

fn to_usize(setting: u64) -> usize {
    usize::try_from(setting).expect("a setting fits in usize")
}
