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

/// When the nodes of a simulated run form their cluster. Schedule files contain these numbers.
#[derive(Clone, Copy, Debug)]
pub(super) enum BootstrapMode {
    /// The cluster already exists when the run starts.
    BeforeRun = 0,
    /// The nodes bootstrap the cluster during the run.
    DuringRun = 1,
    /// The nodes bootstrap the cluster during the run, with one more node than they expect.
    DuringRunWithExtraNode = 2,
}

macro_rules! plan {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// Settings of one simulated run, such as the number of nodes.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Plan {
            /// Name of the scenario.
            pub scenario: String,
            $($(#[doc = $doc])+ pub $name: u64,)+
        }

        impl Plan {
            /// Returns a plan in which every setting is 0.
            pub(super) const fn zeroed(scenario: String) -> Self {
                Self { scenario, $($name: 0,)+ }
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
    /// Seed of all random choices except faults, such as message delays and keys.
    natural,
    /// Number of nodes that bootstrap the cluster.
    nodes,
    /// Number of nodes that may join later.
    spares,
    /// How the cluster is bootstrapped: 0 before the run, 1 during the run, 2 during the run with
    /// one more node than expected.
    founding,
    /// Time until the simulator repairs all faults, in milliseconds.
    duration_ms,
    /// Number of clients.
    clients,
    /// Maximum number of operations that a client starts at once before it pauses.
    burst_max,
    /// Average time between two bursts of operations of a client, in milliseconds.
    burst_period_ms,
    /// Number of keys in each keyspace.
    keys,
    /// Number of open watches.
    watches,
    /// Longest timeout of an operation, in milliseconds.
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
    /// Shortest election timeout, in ticks.
    election_ticks,
    /// Largest difference between two nodes' clocks that still counts as agreement, in milliseconds.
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
    /// 1 if the nodes are CRDT nodes, 0 if they are Raft nodes.
    crdt,
    /// Maximum number of tombstones in a CRDT replica.
    tombstones_max,
    /// Size of a CRDT replica's log at which the replica saves a snapshot, in bytes.
    record_bytes_max,
    /// Percentage of writes to CRDT replicas that are deletes.
    delete_percent,
    /// Time after which CRDT clients move on to a new key, in milliseconds; 0 keeps the keys forever.
    key_life_ms,
    /// Interval at which the CRDT network is repartitioned, in milliseconds; 0 disables this.
    shift_ms,
}

impl Plan {
    /// Returns the seed of all random choices except faults, such as message delays and keys.
    pub(crate) const fn fault_free_seed(&self) -> u64 {
        self.natural
    }

    pub(super) const fn with_fault_free_seed(mut self, seed: u64) -> Self {
        self.natural = seed;
        self
    }

    /// Parses the settings of a run from the lines of a schedule file.
    pub(crate) fn parse(lines: &[&str]) -> Result<Self, String> {
        let mut plan = Self::zeroed(String::new());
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

    /// Returns true if the run simulates CRDT nodes instead of Raft nodes.
    pub(crate) const fn is_crdt(&self) -> bool {
        self.crdt > 0
    }

    /// Makes the run simulate CRDT nodes instead of Raft nodes.
    pub(super) const fn use_crdt_nodes(&mut self) {
        self.crdt = 1;
    }

    /// Sets whether the cluster is bootstrapped before or during the run.
    pub(super) const fn set_bootstrap_mode(&mut self, mode: BootstrapMode) {
        self.founding = mode as u64;
    }

    /// Makes a CRDT replica save a snapshot when its log reaches this size.
    pub(super) const fn snapshot_when_log_reaches(&mut self, log_bytes: u64) {
        self.record_bytes_max = log_bytes;
    }

    /// Makes CRDT clients move on to new keys at this interval.
    pub(super) const fn switch_keys_every_ms(&mut self, interval_ms: u64) {
        self.key_life_ms = interval_ms;
    }

    /// Makes a CRDT run repartition its network at this interval.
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
