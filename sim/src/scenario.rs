//! Scenarios, and the plans that seeds draw from them.
//!
//! A [`Scenario`] defines how often each kind of fault occurs, and adjusts the default plan. A
//! [`Plan`] contains the settings of one run: sizes, timeouts, latencies and the mix of operations.
//! A recorded schedule contains the plan and the faults that occurred, so a replay does not need
//! the fault rates.
//!
//! Each plan lasts at least one simulated minute, with at least five clients and fifty operations
//! per second. The simulator then repairs all faults and checks that the cluster recovers.

mod overrides;
mod plan;
mod rates;

use plimsoll::limits::RAFT_SNAPSHOT_KEPT_BYTES;

use crate::coverage::Situation;
use crate::faults::{Aim, FaultKind, Rates};
use crate::rng::Rng;
pub(crate) use plan::Parts;
pub use plan::{HOSTS_MAX, Plan};
use rates::{
    BARE_MAJORITY, CALM, CLOCKS, CRASHES, CRDT, DISKS, ELECTIONS, FOUNDING, LAGGARDS, LOCKS,
    LOST_MAJORITY, MEMBERSHIP, NETWORK, NON_NETWORK, OUTAGES, POWER_FAILURES, RACES, REPLICAS_ONLY,
    RESTARTS, SLEEP, TTL, UPGRADE,
};

/// Constant mixed into a simulation's seed to derive a separate seed for its settings.
const SETTINGS_SEED_SALT: u64 = 0x706c_616e;
/// Smallest number of nodes that tolerates the failure of one node.
const FAULT_TOLERANT_NODES_MIN: u64 = 3;
/// Bytes in a kibibyte.
const KIB: u64 = 1_024;

/// Kind of simulation, such as one in which many disks fail.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Name of the scenario on the command line.
    pub name: &'static str,
    /// Description of the scenario in one sentence.
    pub about: &'static str,
    /// Rate of each kind of fault.
    pub rates: Rates,
    /// Changes the default settings of a run to suit this scenario.
    override_default_settings: fn(&mut Plan, &mut Rng),
}

impl Scenario {
    /// Returns all built-in scenarios.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let raft_faults = [NETWORK, NON_NETWORK].concat();
        let all_faults = [NETWORK, NON_NETWORK, REPLICAS_ONLY].concat();

        // Each row has a name, a description, fault rates, and overrides of the default settings.
        vec![
            build("elections", "leaders change often", ELECTIONS, overrides::none),
            build("crash-recovery", "nodes crash and restart", CRASHES, overrides::none),
            build("partitions", "the network is partitioned", NETWORK, overrides::none),
            build("clocks", "clocks jump and drift", CLOCKS, overrides::frequent_ttls),
            build("disks", "disks fail, fill up or corrupt data", DISKS, overrides::small_segments),
            build("membership", "nodes join and leave", MEMBERSHIP, overrides::membership_changes),
            build("laggards", "followers need snapshots", LAGGARDS, overrides::frequent_snapshots)
                .aimed_at(Aim::SlowSaves),
            build(
                "sleep",
                "computers sleep, and clocks are set right",
                SLEEP,
                overrides::long_ttls,
            )
            .aimed_at(Aim::Sleeps),
            build("restarts", "nodes crash in quick succession", RESTARTS, overrides::none),
            build(
                "bare-majority",
                "only a bare majority is repaired",
                BARE_MAJORITY,
                overrides::raft_options,
            )
            .aimed_at(Aim::BareMajorities),
            build("races", "conditional writes race", RACES, overrides::contended_keys)
                .aimed_at(Aim::Echoes),
            build("lost-majority", "one node survives", LOST_MAJORITY, overrides::add_spare_nodes),
            build("founding", "nodes bootstrap a cluster", FOUNDING, overrides::bootstrap),
            build("everything", "all faults at once", &raft_faults, overrides::mix_all_features),
            build("crdt", "CRDT replicas instead of Raft", CRDT, overrides::switch_to_crdt),
            build(
                "whole-node",
                "Raft and CRDT replicas on each node",
                &all_faults,
                overrides::add_replicas,
            ),
            build("locks", "clients compete for a lock", LOCKS, overrides::several_nodes),
            build(
                "upgrade",
                "the cluster begins in an older format",
                UPGRADE,
                overrides::membership_changes,
            ),
            build("outages", "faults outlast all timeouts", OUTAGES, overrides::slow_snapshots)
                .aimed_at(Aim::LongOutages),
            build(
                "power-failures",
                "disks fail in segment changes and recoveries",
                POWER_FAILURES,
                overrides::tiny_segments,
            )
            .aimed_at(Aim::SegmentChanges),
            build(
                "limits",
                "the limits of Raft are small",
                &raft_faults,
                overrides::mix_all_features,
            ),
            build(
                "crdt-limits",
                "the limits of the replicas are small",
                CRDT,
                overrides::switch_to_crdt,
            )
            .aimed_at(Aim::LongOutages),
            build("ttl", "entries expire while leaders change", TTL, overrides::frequent_ttls),
            build("calm", "faults are rare", CALM, overrides::none),
        ]
    }

    const fn aimed_at(mut self, aim: Aim) -> Self {
        self.rates.aim = aim;
        self
    }

    /// Returns the built-in scenario with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|scenario| scenario.name == name)
    }

    /// Creates a scenario with custom fault rates. It keeps the defaults for all other settings.
    #[must_use]
    pub fn custom(name: &'static str, about: &'static str, rates: Rates) -> Self {
        Self { name, about, rates, override_default_settings: overrides::none }
    }

    /// Returns true if the scenario runs CRDT replicas without Raft.
    #[must_use]
    pub fn is_crdt(&self) -> bool {
        // The scenario alone decides whether nodes run Raft, CRDT replicas or both.
        let any_seed = 0;
        !self.plan_for_seed(any_seed).has_raft()
    }

    pub(crate) fn can_inject(&self, fault: FaultKind) -> bool {
        self.rates.per_million(fault) > 0
    }

    /// Returns true if this scenario can produce a situation, such as a change of leader.
    pub(crate) fn can_reach(&self, situation: Situation) -> bool {
        // The scenario alone decides whether nodes run Raft, CRDT replicas or both.
        let any_seed = 0;
        let plan = self.plan_for_seed(any_seed);
        if situation.is_crdt() { plan.has_replicas() } else { plan.has_raft() }
    }

    /// Picks random settings for one simulation, including the number of nodes.
    pub(crate) fn plan_for_seed(&self, seed: u64) -> Plan {
        let requested_nodes = None;
        self.plan(seed, requested_nodes)
    }

    /// Picks random settings for one simulation, such as the number of clients and the timeouts.
    ///
    /// `requested_nodes` sets the size of the cluster, and None picks a random size. Some kinds of
    /// simulations need a larger cluster, so a request for 1 or 2 nodes may be raised.
    #[must_use]
    pub fn plan(&self, seed: u64, requested_nodes: Option<u64>) -> Plan {
        // Draw random default settings, and let the scenario override some of them.
        let mut rng = Rng::for_purpose(seed, SETTINGS_SEED_SALT);
        let mut plan = self.draw_default_plan(requested_nodes, &mut rng);
        (self.override_default_settings)(&mut plan, &mut rng);

        // The requested cluster size wins, unless it is too small to tolerate a failed node.
        if let Some(nodes) = requested_nodes
            && nodes >= FAULT_TOLERANT_NODES_MIN
        {
            plan.nodes = nodes;
        }

        // Spare nodes may join during the run, and each needs a free host.
        let free_hosts = HOSTS_MAX - plan.nodes;
        plan.spares = plan.spares.min(free_hosts);

        // In any scenario, half of the runs keep no snapshot in memory, to test reads from disk.
        plan.snapshot_kept_bytes = rng.pick(&[0, RAFT_SNAPSHOT_KEPT_BYTES]);
        plan
    }

    /// Picks the random default settings of a simulation, which a scenario may then override.
    fn draw_default_plan(&self, requested_nodes: Option<u64>, rng: &mut Rng) -> Plan {
        // Keep the order of these draws: another order gives each seed different settings.
        let link_us_min = rng.pick(&[100, 300, 1_000]);
        let disk_us_min = rng.pick(&[100, 500, 2_000]);

        Plan {
            // This seed drives the run's random choices other than faults, such as message delays.
            natural: rng.next(),
            scenario: self.name.to_owned(),
            nodes: requested_nodes.unwrap_or_else(|| draw_node_count(rng)),
            duration_ms: 60_000,

            // The workload. A client starts a burst of operations at once, and then pauses.
            clients: rng.between(5, 7),
            burst_max: 12,
            burst_period_ms: 600,
            keys: rng.between(2, 8),
            watches: rng.between(1, 3),
            // The longest time that a client waits for a response.
            patience_ms: rng.pick(&[2_000, 3_000, 5_000]),
            ttl_percent: rng.pick(&[0, 10, 30]),
            ttl_ms_max: rng.pick(&[300, 2_000, 8_000]),
            read_percent: rng.between(20, 60),
            list_percent: rng.pick(&[0, 10, 30]),
            condition_percent: rng.pick(&[10, 30, 60]),
            transact_percent: rng.pick(&[0, 10, 30]),

            // The options of the Raft nodes and their storage.
            tick_ms: 100,
            heartbeat_ticks: 2,
            election_ticks: 10,
            clock_bound_ms: rng.pick(&[500, 2_000]),
            snapshot_threshold: rng.pick(&[64, 256, 1_024]),
            chunk_bytes: rng.pick(&[512, 4_096]),
            snapshot_kept_bytes: RAFT_SNAPSHOT_KEPT_BYTES,
            segment_bytes: rng.pick(&[16 * KIB, 64 * KIB]),

            // The latencies of network links and disks, in microseconds.
            link_us_min,
            link_us_max: link_us_min * rng.between(2, 6),
            disk_us_min,
            disk_us_max: disk_us_min * rng.between(2, 4),

            // All other settings are 0, which turns off optional features such as CRDT replicas.
            ..Plan::zeroed()
        }
    }
}

fn build(
    name: &'static str,
    about: &'static str,
    fault_rates: &[(FaultKind, u32)],
    override_default_settings: fn(&mut Plan, &mut Rng),
) -> Scenario {
    let mut rates = Rates::none();
    for &(kind, per_million) in fault_rates {
        rates = rates.with(kind, per_million);
    }
    Scenario { name, about, rates, override_default_settings }
}

/// Picks a random cluster size: usually 3 nodes, and sometimes 5 nodes or a single node.
fn draw_node_count(rng: &mut Rng) -> u64 {
    // Listing a size several times makes it more likely.
    rng.pick(&[3, 3, 3, 3, 5, 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_belongs_to_a_scenario() {
        let scenarios = Scenario::all();
        for kind in FaultKind::ALL {
            assert!(
                scenarios.iter().any(|scenario| scenario.rates.per_million(*kind) > 0),
                "{kind:?}"
            );
        }
    }

    #[test]
    fn every_plan_has_enough_load_and_fits_on_the_hosts() {
        for scenario in Scenario::all() {
            for seed in 0..100 {
                // A run lasts at least a minute, and has at least five clients.
                let plan = scenario.plan_for_seed(seed);
                assert!(plan.duration_ms >= 60_000 && plan.clients >= 5);

                // Clients send operations in bursts, of half the maximum size on average.
                let operations_per_burst = plan.burst_max / 2;
                let operations_per_second =
                    plan.clients * operations_per_burst * 1_000 / plan.burst_period_ms;
                assert!(operations_per_second >= 50, "{plan}");

                // Each node needs a host, including the spare nodes that may join later.
                assert!(plan.nodes + plan.spares <= HOSTS_MAX);
            }
        }
    }
}
