//! Settings of one simulated run, and their text form in a schedule file.
//!
//! Each setting is a number, and is written as one line: the name of its field and its value.

use std::fmt;

use plimsoll::limits::{RAFT_LOG_BYTES_MAX, simulated};
use plimsoll::raft::Options;
use plimsoll::storage::StorageOptions;

use crate::rng::Rng;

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

/// Replication that each simulated node runs: Raft, CRDT replicas, or both.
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
    /// Number of spare nodes, which start outside the cluster and may join it later.
    spares,
    /// Code for when the simulated nodes form their cluster:
    /// - `0`: The cluster already exists when the simulation starts.
    /// - `1`: The nodes form the cluster during the simulation.
    /// - `2`: Like `1`, but one extra node takes part, such as a fourth in a cluster of three.
    founding,
    /// Time for which the simulator injects faults before it repairs them all, in milliseconds.
    duration_ms,
    /// Number of clients.
    clients,
    /// Maximum number of operations in a burst. A client starts them together, and then pauses.
    burst_max,
    /// Average time between two bursts of operations of a client, in milliseconds.
    burst_period_ms,
    /// Number of different keys that the simulated clients use in each keyspace.
    keys,
    /// Number of watches (subscriptions to changed keys) that the clients keep open.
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
    /// Minimum Raft election timeout in ticks. The randomized timeout is up to twice as long.
    election_ticks,
    /// Maximum tolerated clock skew between two nodes, in milliseconds.
    clock_bound_ms,
    /// Number of log entries between snapshots. With 1, a node takes a snapshot after each entry.
    snapshot_threshold,
    /// Size of the chunks in which a node sends a snapshot or CRDT entries, in bytes.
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
    /// Replication that each node runs: `0` for Raft, `1` for CRDT replicas, and `2` for both.
    crdt,
    /// Maximum number of tombstones in a CRDT replica.
    tombstones_max,
    /// Size of a CRDT replica's log at which the replica saves a snapshot, in bytes.
    record_bytes_max,
    /// Percentage of writes to CRDT replicas that are deletes.
    delete_percent,
    /// Interval at which CRDT clients switch to new keys, in milliseconds; 0 means never.
    key_life_ms,
    /// Time between changes of a CRDT cluster's network partitions, in milliseconds; 0 means never.
    shift_ms,
}

impl Plan {
    /// Returns the seed for the simulation's natural randomness, such as message delays and keys.
    ///
    /// Injected faults do not use this seed.
    pub(crate) const fn fault_free_seed(&self) -> u64 {
        self.natural
    }

    /// Parses the settings of a recorded run. Each line is a name and a value, as in `nodes 3`.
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

    /// Returns true if the cluster begins in an older format version.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.scenario == "upgrade"
    }

    /// Returns true if clients also send increments: where writes are repeated, or the format switches.
    pub(crate) fn has_increments(&self) -> bool {
        matches!(self.scenario.as_str(), "restarts" | "membership" | "outages" | "upgrade")
    }

    /// Returns true if any number of wall clocks may be wrong, also from the start.
    pub(crate) fn has_unreliable_clocks(&self) -> bool {
        self.scenario == "sleep"
    }

    pub(crate) const fn set_parts(&mut self, parts: Parts) {
        self.crdt = parts as u64;
    }

    /// Sets whether the cluster is bootstrapped before or during the run.
    pub(super) const fn set_bootstrap_mode(&mut self, mode: BootstrapMode) {
        self.founding = mode as u64;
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
            log_bytes_max: if self.snapshot_threshold == 1 {
                0
            } else {
                simulated::value("RAFT_LOG_BYTES_MAX", RAFT_LOG_BYTES_MAX)
            },
            chunk_bytes: to_usize(self.chunk_bytes),
            snapshot_kept_bytes: self.snapshot_kept_bytes,
            ..Options::default()
        }
    }

    /// Returns the Raft options of one node.
    ///
    /// The priorities differ only in some scenarios, so that the schedules of others keep replaying.
    pub(crate) fn options_of(&self, host: u8) -> Options {
        let has_priorities = matches!(&*self.scenario, "bare-majority" | "sleep" | "production");
        let drawn = Rng::for_purpose(self.natural, host.into()).pick(&[0, 1, 50, 100, 200]);
        Options { priority: if has_priorities { drawn } else { 0 }, ..self.options() }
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
