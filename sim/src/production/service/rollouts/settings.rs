//! The size of the cluster and the options of its nodes, as a seed chooses them.

use std::fmt;
use std::time::Duration;

use plimsoll::node::NodeOptions;
use plimsoll::raft;

use crate::production::service::cluster::ROUND_TRIP_MS_MAX;
use crate::rng::Rng;

pub const SHORT_FAILURE_TIMEOUT_MS: u64 = 10_000;

/// Settings that hold for the whole run.
#[derive(Clone, Copy)]
pub struct Settings {
    pub node_count: usize,
    bootstrap_expect: usize,
    pub voters_max: usize,
    /// True if the nodes other than a sole voter have `eligible: false`.
    are_others_ineligible: bool,
    pub has_zones: bool,
    pub is_impatient: bool,
    election_ticks: usize,
    pub round_trip_ms: u64,
}

impl Settings {
    pub fn draw(rng: &mut Rng) -> Self {
        let sizes =
            [(2, 1), (3, 1), (3, 3), (3, 3), (3, 2), (4, 3), (4, 3), (5, 3), (5, 3), (5, 3)];
        let (node_count, bootstrap_expect) = rng.pick(&sizes);
        // Either setting keeps the other nodes from voting.
        let has_sole_voter = bootstrap_expect == 1;
        let are_others_ineligible = has_sole_voter && rng.chance(500_000);
        let allows_one_voter = has_sole_voter && !are_others_ineligible;
        // A small cluster mostly has votes to give away, and a large one mostly has standbys.
        let voter_limits = if node_count <= 3 { [3, 5, 5] } else { [3, 3, 5] };
        Self {
            node_count,
            bootstrap_expect,
            voters_max: if allows_one_voter { 1 } else { rng.pick(&voter_limits) },
            are_others_ineligible,
            has_zones: rng.chance(700_000),
            is_impatient: rng.chance(400_000),
            // With a long election timeout, the leader notices a stop later than gossip does.
            election_ticks: rng.pick(&[10, 10, 40]),
            round_trip_ms: rng.pick(&[1, 1, 40, ROUND_TRIP_MS_MAX]),
        }
    }

    /// Returns the machine of the only voter, if the cluster has only one.
    pub fn sole_voter(self) -> Option<u8> {
        (self.bootstrap_expect == 1).then_some(0)
    }

    pub fn election_timeout(self) -> Duration {
        let options = raft::Options::default();
        Duration::from_millis(options.tick_ms * self.election_ticks as u64)
    }

    pub fn apply(self, machine: u8, options: &mut NodeOptions) {
        options.raft.election_ticks = self.election_ticks;
        options.bootstrap_expect = self.bootstrap_expect;
        options.voters_max = self.voters_max;
        // Stopped members keep their places until the end of a rollout.
        options.standbys_max = 2 * self.node_count;
        if self.is_impatient {
            options.failure_timeout_ms = SHORT_FAILURE_TIMEOUT_MS;
        }
        if self.sole_voter().is_some_and(|voter| voter != machine) {
            // The node would otherwise start a cluster of its own.
            options.may_create_cluster = false;
            options.is_eligible = !self.are_others_ineligible;
        }
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node_count, bootstrap_expect, voters_max, round_trip_ms, .. } = self;
        write!(f, "{node_count} nodes, bootstrap_expect {bootstrap_expect}, ")?;
        write!(f, "max_voters {voters_max}, round trips up to {round_trip_ms} ms, ")?;
        write!(f, "election timeout {:?}", self.election_timeout())?;
        if self.is_impatient {
            write!(f, ", failure_timeout {SHORT_FAILURE_TIMEOUT_MS} ms")?;
        }
        if self.are_others_ineligible {
            f.write_str(", only n0 is eligible")?;
        }
        Ok(())
    }
}
