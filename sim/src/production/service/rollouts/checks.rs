//! What must hold between the steps of a rollout: the spread of the votes, and calm around a stop.
//!
//! These checks let no time pass while all is well. A pause would hide the bugs that only a hasty
//! operator meets.

use std::collections::BTreeSet;
use std::time::Duration;

use plimsoll::protocol::MemberStatus;
use plimsoll::raft::RaftId;

use super::Run;
use crate::production::service::cluster::Checked;
use crate::production::service::history::{Election, NEW_VOTERS};
use crate::promises::{ORDERLY_STOP_COSTS_NO_TIMEOUT, VOTES_ARE_SPREAD};

/// A stop that the node was asked for, and that must cause no further election.
pub struct OrderlyStop {
    node: u8,
    /// Term of the leader after the stop.
    term: u64,
}

impl Run<'_> {
    /// Checks that the voters cover as many zones as they can, unless a node is not ready.
    pub(super) async fn expect_spread_votes(&self) -> Checked {
        if self.zones.is_empty() {
            return Ok(());
        }
        let (_, before) = self.cluster.leader().await?;
        let Some(zone) = self.zone_without_its_vote(&before).await else { return Ok(()) };
        let nodes = self.cluster.running();
        for &node in &nodes {
            if self.cluster.readiness(node).await.is_err() {
                return Ok(());
            }
        }

        // The probes take time, in which the leader may have moved a vote.
        let (_, after) = self.cluster.leader().await?;
        if after.raft.voters != before.raft.voters || after.raft.outgoing != before.raft.outgoing {
            return Ok(());
        }
        let waiting =
            nodes.iter().find(|node| self.zones[node] == zone).expect("the zone has a node");
        let zones =
            Vec::from_iter(nodes.iter().map(|node| format!("n{node} in {}", self.zones[node])));
        let voters = self.cluster.journal.lock().history.names(&after.raft.voters, &after);
        let details = format!(
            "n{waiting} is ready without a vote, although its zone {zone} has none and another has several\n\
             the voters are {voters}; the zones are: {}",
            zones.join(", ")
        );
        let violation = VOTES_ARE_SPREAD.broken(details).last_event_of(*waiting);
        Err(violation.last_event_about(NEW_VOTERS))
    }

    /// Returns a zone that has a node but no voter, if another zone has a vote to spare.
    async fn zone_without_its_vote(&self, leader: &MemberStatus) -> Option<char> {
        // A voter that has stopped is not ready.
        let running = self.running_ids().await;
        let raft = &leader.raft;
        if !raft.voters.is_subset(&running) || !raft.outgoing.is_subset(&running) {
            return None;
        }

        // During a change, the loss of a zone must leave a majority of the old voters too.
        let records = self.cluster.journal.lock();
        let zone_of = |id: &RaftId| records.history.machine_of(*id).map(|node| self.zones[&node]);
        [&raft.voters, &raft.outgoing].into_iter().find_map(|voters| {
            let covered = BTreeSet::from_iter(voters.iter().filter_map(zone_of));
            let uncovered = running.iter().filter_map(zone_of).find(|zone| !covered.contains(zone));
            uncovered.filter(|_| covered.len() < voters.len())
        })
    }

    /// Checks an orderly stop that has just ended. `before` is the last election before it.
    pub(super) async fn expect_handover(
        &mut self,
        node: u8,
        asked_at: Duration,
        before: Election,
    ) -> Checked {
        let mut term = before.term;
        if before.winner == node {
            self.cluster.leader().await?;
            let election = self.cluster.journal.lock().history.election;
            let election = election.expect("the cluster has a leader");
            let waited = election.time.saturating_sub(asked_at);
            let timeout = self.settings.election_timeout();
            if waited >= timeout {
                let details = format!(
                    "the leader n{node} has no successor for {} ms after it is asked to stop; the \
                     election timeout is {timeout:?}",
                    waited.as_millis()
                );
                let violation = ORDERLY_STOP_COSTS_NO_TIMEOUT.broken(details);
                return Err(violation.last_event_at(node, "is asked to stop").last_election());
            }
            term = election.term;
        }
        self.orderly_stop = Some(OrderlyStop { node, term });
        Ok(())
    }

    /// Checks that the leader has stayed since the last stop, if that was orderly.
    pub(super) fn expect_no_election_since_orderly_stop(&mut self) -> Checked {
        let Some(OrderlyStop { node, term }) = self.orderly_stop.take() else { return Ok(()) };
        let election = self.cluster.journal.lock().history.election;
        if election.is_some_and(|election| election.term > term) {
            let details =
                format!("the leader of term {term} loses its role after the stop of n{node}");
            let violation = ORDERLY_STOP_COSTS_NO_TIMEOUT.broken(details);
            return Err(violation.last_event_at(node, "is asked to stop").last_election());
        }
        Ok(())
    }
}
