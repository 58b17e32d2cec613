//! Decides whether a node that has started must wait for a vote before it is ready.
//!
//! An operator stops the next node when this one is ready. If this node then has no vote, or a
//! stopped voter still has one, that stop can cost the majority. The leader needs seconds to notice
//! a stop, so the node trusts only the voters that have connected to it since its own start.

use super::rules::survives_a_failure;
use crate::core::raft::{Node, Now};
use crate::network::node::options::NodeOptions;

/// Election timeouts for which a node that is up to date waits for a vote, but at least as many seconds.
///
/// The leader may have other settings or an older release, or reach voters that this node can't.
const VOTE_TIMEOUTS_MAX: u64 = 60;

#[derive(Debug, Default)]
pub struct FirstVote {
    /// True once the wait is over. A standby then stays ready, whatever happens to the voters.
    pub is_settled: bool,
    /// Monotonic time at which the node was first known to be up to date, in milliseconds.
    current_since_ms: Option<u64>,
}

impl FirstVote {
    /// Returns true while the node has to wait. `is_current` says that it knows the current members.
    pub fn is_due(
        &mut self,
        node: &Node,
        options: &NodeOptions,
        is_current: bool,
        now: Now,
    ) -> bool {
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
                    || met < voters.len() && !survives_a_failure(met, voters.len()))
        };
        let is_due = is_due && options.is_eligible && !status.is_removed;
        if is_current {
            let waited_ms =
                now.monotonic_ms - *self.current_since_ms.get_or_insert(now.monotonic_ms);
            let limit_ms = VOTE_TIMEOUTS_MAX * options.raft.election_ms().max(1_000);
            self.is_settled = !is_due || waited_ms > limit_ms;
        }
        is_due && !self.is_settled
    }
}
