//! Decides whether a node that has started must wait for a vote before it is ready.
//!
//! An operator stops the next node when this one is ready. If this node then has no vote, or a
//! stopped voter still has one, that stop can cost the majority. The leader needs seconds to notice
//! a stop, so the node trusts only the voters that have connected to it since its own start.
//!
//! A standby also waits while its failure domain lacks a vote that another domain can spare. The loss
//! of that other domain could cost the majority. This need can arise at any time, as when a voter
//! returns from a partition without its vote, and the wait then begins again.

use std::collections::BTreeSet;

use super::rules::survives_a_failure;
use crate::core::raft::{Node, Now, RaftId};
use crate::network::node::metadata::GossipView;
use crate::network::node::options::NodeOptions;

/// Election timeouts for which a node that is up to date waits for a vote, but at least as many seconds.
///
/// The leader may have other settings or an older release, or reach voters that this node can't.
const VOTE_TIMEOUTS_MAX: u64 = 60;
/// Time after the start of gossip from which a voter that it has never seen counts as down.
const DISCOVERY_MS: u64 = 5_000;
/// Time for which a standby waits for the vote of its failure domain while a voter seems down.
///
/// After a partition, the standby's own gossip needs some seconds to see the voters again.
const BLOCKED_WAIT_MS: u64 = 15_000;

#[derive(Debug, Default)]
pub struct FirstVote {
    /// True once the wait is over. A standby then stays ready when voters fail.
    is_settled: bool,
    /// Result of the last check of the failure domains.
    domain_vote: DomainVote,
    /// Monotonic time at which the node was first known to be up to date, in milliseconds.
    current_since_ms: Option<u64>,
}

/// Whether the leader would give a standby a vote, so that the voters cover its failure domain.
///
/// The variants are ordered from the weakest reason to wait to the strongest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum DomainVote {
    #[default]
    Needless,
    /// Gossip has yet to bring the failure domain of a voter.
    Unknown,
    /// The vote is lacking, but the leader moves none while a voter is down.
    Blocked,
    Lacking,
}

impl FirstVote {
    /// Returns false if [`Self::is_due`] has nothing to find. It runs after every read, and costs more.
    pub fn needs_check(&self, node: &Node, options: &NodeOptions) -> bool {
        let may_lack_domain_vote = options.failure_domain.is_some() && !node.is_current_voter();
        !self.is_settled || self.domain_vote != DomainVote::Needless || may_lack_domain_vote
    }

    /// Returns true while the node has to wait. `is_current` says that it knows the current members.
    pub fn is_due(
        &mut self,
        node: &Node,
        options: &NodeOptions,
        gossip: Option<&GossipView>,
        is_current: bool,
        now: Now,
    ) -> bool {
        let domain_vote = match &options.failure_domain {
            Some(domain) if options.is_eligible && !node.is_current_voter() => {
                domain_vote(domain, &node.current_voters(), gossip, now.monotonic_ms)
            }
            _ => DomainVote::Needless,
        };

        // Only a new lack starts a new wait, so that a wait that has timed out stays over.
        let is_new_lack = domain_vote >= DomainVote::Blocked && domain_vote > self.domain_vote;
        if self.is_settled && is_new_lack {
            *self = Self::default();
        }
        self.domain_vote = domain_vote;
        if self.is_settled {
            return false;
        }

        let waited_ms = self.current_since_ms.map_or(0, |since_ms| now.monotonic_ms - since_ms);
        let awaits_domain_vote = match domain_vote {
            DomainVote::Needless => false,
            DomainVote::Blocked => waited_ms <= BLOCKED_WAIT_MS,
            DomainVote::Unknown | DomainVote::Lacking => true,
        };
        let (status, own) = (node.status(), node.id());
        let voters = &status.voters;
        let is_due = if status.is_membership_change_in_progress() {
            !(voters.contains(&own) && status.outgoing.contains(&own))
        } else {
            let met = voters.iter().filter(|id| node.has_met(**id)).count();
            let has_own_name =
                |id| node.members().get(id).is_some_and(|it| it.name == options.name);
            !voters.contains(&own)
                && (voters.len() < options.voters_max
                    || voters.iter().any(has_own_name)
                    || awaits_domain_vote
                    || met < voters.len() && !survives_a_failure(met, voters.len()))
        };
        let is_due = is_due && options.is_eligible && !status.is_removed;
        if is_current {
            self.current_since_ms.get_or_insert(now.monotonic_ms);
            let limit_ms = VOTE_TIMEOUTS_MAX * options.raft.election_ms().max(1_000);
            self.is_settled = !is_due || waited_ms > limit_ms;
        }
        is_due && !self.is_settled
    }
}

/// Predicts the leader's rule for failure domains, for a standby in `own_domain`.
fn domain_vote(
    own_domain: &str,
    voters: &BTreeSet<RaftId>,
    gossip: Option<&GossipView>,
    now_ms: u64,
) -> DomainVote {
    let Some(gossip) = gossip else { return DomainVote::Unknown };
    let mut domains = BTreeSet::new();
    let mut has_vote_to_spare = false;
    let mut is_any_unknown = false;
    let mut is_any_down = false;
    let has_had_time = now_ms.saturating_sub(gossip.since_ms) > DISCOVERY_MS;
    for voter in voters {
        let peer = gossip.nodes.get(voter);
        let is_down = peer.map_or(has_had_time, |peer| !peer.is_up);
        is_any_down |= is_down;
        let Some(metadata) = peer.and_then(|peer| peer.metadata.as_ref()) else {
            // No metadata will come from a voter that is down.
            is_any_unknown |= !is_down;
            continue;
        };
        if let Some(domain) = metadata.node.failure_domain.as_deref() {
            has_vote_to_spare |= !domains.insert(domain);
        }
    }

    if domains.contains(own_domain) {
        DomainVote::Needless
    } else if is_any_unknown {
        DomainVote::Unknown
    } else if !has_vote_to_spare {
        DomainVote::Needless
    } else if is_any_down {
        DomainVote::Blocked
    } else {
        DomainVote::Lacking
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::node::metadata::{GossipPeer, NodeMetadata, PublishedMetadata};

    /// Returns the gossip about voters from id 1 on, which are up. An empty text means no domain.
    fn gossip(domains: &[&str]) -> GossipView {
        let peer = |domain: &str| {
            let failure_domain = (!domain.is_empty()).then(|| domain.to_owned());
            let node = NodeMetadata { is_eligible: true, priority: 100, failure_domain };
            let metadata = PublishedMetadata { name: String::new(), node, namespaces: Vec::new() };
            GossipPeer { address: "".into(), is_up: true, since_ms: 0, metadata: Some(metadata) }
        };
        let nodes = (1..).zip(domains).map(|(id, domain)| (RaftId(id), peer(domain))).collect();
        GossipView { since_ms: 0, nodes }
    }

    fn vote_of_c(gossip: &GossipView, now_ms: u64) -> DomainVote {
        domain_vote("c", &[1, 2, 3].map(RaftId).into(), Some(gossip), now_ms)
    }

    #[test]
    fn domain_lacks_a_vote_only_if_another_can_spare_one() {
        assert_eq!(vote_of_c(&gossip(&["a", "b", "a"]), 0), DomainVote::Lacking);
        assert_eq!(vote_of_c(&gossip(&["a", "c", "a"]), 0), DomainVote::Needless);
        assert_eq!(vote_of_c(&gossip(&["a", "b", "d"]), 0), DomainVote::Needless);
        assert_eq!(vote_of_c(&gossip(&["a", "", ""]), 0), DomainVote::Needless);
    }

    #[test]
    fn vote_of_a_domain_is_blocked_by_a_voter_that_is_down_or_never_appears() {
        let two_of_three = gossip(&["a", "a"]);
        assert_eq!(vote_of_c(&two_of_three, DISCOVERY_MS), DomainVote::Unknown);
        assert_eq!(vote_of_c(&two_of_three, DISCOVERY_MS + 1), DomainVote::Blocked);
        assert_eq!(vote_of_c(&gossip(&["a", "c"]), 0), DomainVote::Needless);

        let mut one_is_down = gossip(&["a", "b", "a"]);
        one_is_down.nodes.entry(RaftId(2)).and_modify(|peer| peer.is_up = false);
        assert_eq!(vote_of_c(&one_is_down, 0), DomainVote::Blocked);
    }
}
