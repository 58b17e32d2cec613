//! Settings with which the leader picks the voters itself. `run::membership_rules` checks them.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::raft::{RaftId, Status};

use crate::rng::Rng;
use crate::scenario::Plan;

/// Probability, per million, that a simulation with three initial nodes lets the leader replace
/// failed voters.
const AUTOMATIC_MEMBERSHIP_CHANCE: u32 = 400_000;
/// Probability, per million, that a run has a host that is not eligible to vote.
const INELIGIBLE_HOST_CHANCE: u32 = 300_000;
/// Probability, per million, that a run spreads its hosts over only two racks.
const TWO_RACKS_CHANCE: u32 = 300_000;
/// Failure timeouts from which a simulation picks one, in milliseconds. The leader may demote a
/// voter that is unreachable for this long.
const FAILURE_TIMEOUTS_MS: [u64; 2] = [3_000, 6_000];

/// Rules by which the leader of a simulated cluster automatically replaces unreachable voters.
#[derive(Clone, Copy, Debug)]
pub(super) struct MembershipRules {
    /// Time after which the leader may demote an unreachable voter, in milliseconds.
    pub failure_timeout_ms: u64,
    /// Largest number of Raft voters. Further members stay learners.
    pub voters_max: usize,
    /// Index of a host that is configured to stay a learner, if any. It tests that the leader never
    /// promotes an ineligible node.
    ineligible_host: Option<u8>,
    /// True if all hosts are spread over two racks. False if each pair of hosts has its own rack.
    has_two_racks: bool,
}

impl MembershipRules {
    /// Decides at random whether the leader replaces failed voters automatically in this
    /// simulation.
    pub fn should_enable(plan: &Plan, rng: &mut Rng) -> bool {
        // Such a simulation is limited to three voters, so it must start with three nodes.
        plan.nodes == 3 && rng.chance(AUTOMATIC_MEMBERSHIP_CHANCE)
    }

    /// Picks random rules for the automatic replacement of failed voters.
    pub fn random(rng: &mut Rng) -> Self {
        // Hosts 0 to 2 start as voters, so only a later host can be ineligible to vote.
        let first_joiner = 3;
        Self {
            ineligible_host: rng.chance(INELIGIBLE_HOST_CHANCE).then_some(first_joiner),
            failure_timeout_ms: rng.pick(&FAILURE_TIMEOUTS_MS),
            has_two_racks: rng.chance(TWO_RACKS_CHANCE),
            voters_max: 3,
        }
    }

    /// Returns true if a host may become a voter.
    pub fn is_eligible(&self, host: u8) -> bool {
        self.ineligible_host != Some(host)
    }

    /// Returns the name of the rack (failure domain) that a host is in.
    pub fn failure_domain(&self, host: u8) -> String {
        format!("rack {}", if self.has_two_racks { host % 2 } else { host / 2 })
    }

    /// Returns the number of distinct racks (failure domains) that the given hosts are in.
    pub fn count_domains(&self, hosts: &[u8]) -> usize {
        let domains: BTreeSet<_> = hosts.iter().map(|host| self.failure_domain(*host)).collect();
        domains.len()
    }

    /// Returns true if the cluster has as many voters as allowed, spread over as many racks as
    /// possible. All other members must be learners.
    pub fn has_optimal_voters(
        &self,
        status: &Status,
        host_by_member: &BTreeMap<RaftId, u8>,
    ) -> bool {
        // Ideally, as many eligible members vote as the limit permits, each in its own rack
        // (failure domain). For example, 5 members in 2 racks with a limit of 3 give 3 voters in 2
        // racks.
        let eligible_hosts: Vec<u8> =
            host_by_member.values().copied().filter(|host| self.is_eligible(*host)).collect();
        let best_voter_count = eligible_hosts.len().min(self.voters_max);
        let best_domain_count = self.count_domains(&eligible_hosts).min(best_voter_count);

        let mut voter_hosts = Vec::new();
        for voter in &status.voters {
            let Some(&host) = host_by_member.get(voter) else { return false };
            voter_hosts.push(host);
        }

        let non_voters: BTreeSet<RaftId> =
            host_by_member.keys().copied().filter(|id| !status.voters.contains(id)).collect();
        voter_hosts.len() == best_voter_count
            && self.count_domains(&voter_hosts) == best_domain_count
            && status.learners == non_voters
    }
}
