//! Rules that need the past: who has campaigned, voted and led in each term, and with which log.
//!
//! A message can wait for its sender's disk while the sender moves on to later terms. So a node
//! may send whatever it could have prepared in some term since its last start, and nothing else.
//!
//! Each rule here looks at a step that the other rules have already taken.

use std::collections::{BTreeMap, BTreeSet};

use super::node::{AbstractNode, Role, Verdict, require};
use super::rule;
use crate::core::raft::RaftId;
use crate::core::raft::steps::log::{AbstractLog, EntryId};
use crate::core::raft::steps::step::Action;

/// Kinds of messages in [`Action::Send`] that only a leader prepares.
const KINDS_OF_A_LEADER: [&str; 5] =
    ["append", "heartbeat", "read-index-response", "snapshot", "timeout-now"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    /// Last entry of each candidate, by term and candidate.
    campaigns: BTreeMap<(u64, RaftId), EntryId>,
    /// Term, voter and candidate of each vote that was sent.
    sent_votes: BTreeSet<(u64, RaftId, RaftId)>,
    leaderships: BTreeMap<u64, Leadership>,
    /// Terms of the snapshots that were sent to each node.
    snapshot_terms: BTreeMap<RaftId, BTreeSet<u64>>,
    candidates: Vec<Candidate>,
    /// Index of the newest snapshot that each node has installed.
    installed: BTreeMap<RaftId, u64>,
    lives: BTreeMap<RaftId, Life>,
}

/// A node at the start of a campaign. Only later steps show which of its entries change the members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Candidate {
    log: AbstractLog,
    commit: u64,
    /// Index whose configuration the node has used.
    configured: u64,
}

/// The leader of one term, as it was at its last moment in that role.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leadership {
    leader: RaftId,
    pub log: AbstractLog,
    pub commit: u64,
    /// Highest acknowledgement that each follower has sent.
    sent_acknowledgements: BTreeMap<RaftId, u64>,
    /// Highest acknowledgement of each follower that the leader has received.
    pub acknowledged: BTreeMap<RaftId, u64>,
    /// Last index of the log when the leader last synced or sent entries.
    ///
    /// Later entries have had no effect yet. The leader may have created them after a step that
    /// comes later, because an observer cannot see the order within one input.
    exposed: u64,
    /// Configuration under which the leader has created the entries from an index on.
    ///
    /// The value is the index at which that configuration begins.
    configurations: BTreeMap<u64, u64>,
}

/// What a node has done since its last start. A crash loses all messages that it has prepared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Life {
    terms: BTreeMap<u64, TermOfNode>,
    /// Last entry of the node's log, to notice when the log loses entries.
    last: EntryId,
    /// Indexes of the snapshots that the node has accepted.
    snapshots: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct TermOfNode {
    vote: Option<RaftId>,
    has_campaigned: bool,
    has_led: bool,
    /// Highest index that the node could acknowledge when it left the term.
    acknowledgeable: u64,
    /// Index up to which the node has had the log of this term's leader, ever since it left the term.
    kept: u64,
}

impl History {
    /// Checks and records a step. `node` and the index of its `configuration` include the step.
    pub fn take(
        &mut self,
        id: RaftId,
        action: &Action,
        node: &AbstractNode,
        configuration: u64,
    ) -> Verdict {
        let own_term = node.memory.term;
        match *action {
            Action::Start { .. } => self.start(id, node)?,
            Action::EnterTerm { .. } => self.enter_term(id, node),
            Action::Campaign { .. } => self.campaign(id, node),
            Action::RequestVote { term, last, .. } => {
                require(self.term_of(id, term).has_campaigned, rule::REQUEST_FOLLOWS_CAMPAIGN)?;
                require(self.campaigns.get(&(term, id)) == Some(&last), rule::REPORTS_LAST_ENTRY)?;
            }
            Action::Vote { candidate, last } => {
                let campaign = candidate.and_then(|from| self.campaigns.get(&(own_term, from)));
                require(campaign.is_some() && campaign == last.as_ref(), rule::VOTES_ON_REQUEST)?;
                self.current_term(id, node).vote = candidate;
            }
            Action::GrantVote { to, term } => {
                require(self.term_of(id, term).vote == Some(to), rule::SENDS_CAST_VOTE)?;
                self.sent_votes.insert((term, id, to));
            }
            Action::ReceiveVote { from } => {
                require(self.sent_votes.contains(&(own_term, from, id)), rule::WAS_SENT)?;
            }
            Action::Lead => self.lead(id, node, configuration)?,

            Action::SendEntries { term, previous, ref entries, commit, .. } => {
                self.check_entries(id, term, previous, entries, commit)?;
            }
            Action::Accept { previous, ref entries, .. } => {
                let log = &self.leaderships.get(&own_term).ok_or(rule::WAS_SENT)?.log;
                require(log.contains(previous), rule::WAS_SENT)?;
                require(entries.iter().all(|entry| log.contains(*entry)), rule::WAS_SENT)?;
                self.record_lost_entries(id, node);
            }
            Action::Restore { snapshot } => self.restore(id, node, snapshot)?,
            Action::Install { index } => {
                let life = self.lives.entry(id).or_default();
                require(life.snapshots.contains(&index), rule::INSTALLS_ACCEPTED)?;
                self.installed.insert(id, index);
            }
            Action::Acknowledge { to, term, index } => {
                self.acknowledge(id, node, to, term, index)?
            }
            Action::ReceiveAcknowledgement { from, index } => {
                self.receive_acknowledgement(own_term, from, index)?;
            }
            Action::Send { to, term, kind } => self.send(id, to, term, kind)?,
            _ => {}
        }
        self.follow_leader(action, node, configuration);
        self.lives.entry(id).or_default().last = node.memory.log.last();
        Ok(())
    }

    /// Returns the leadership of a node in a term, if the node may still hold messages from then.
    pub fn leadership(&self, id: RaftId, term: u64) -> Verdict<&Leadership> {
        require(self.term_of(id, term).has_led, rule::ONLY_LEADER_SENDS)?;
        self.leaderships.get(&term).ok_or(rule::ONLY_LEADER_SENDS)
    }

    /// Checks a message with the leader's entries after `previous`, and its commit index.
    pub fn check_entries(
        &self,
        id: RaftId,
        term: u64,
        previous: EntryId,
        entries: &[EntryId],
        commit: u64,
    ) -> Verdict {
        let leadership = self.leadership(id, term)?;
        let is_own = |entry: &EntryId| leadership.log.contains(*entry);
        require(is_own(&previous) && entries.iter().all(is_own), rule::SENDS_OWN_LOG)?;
        require(commit <= leadership.commit, rule::ANNOUNCES_COMMITTED)
    }

    /// Checks the past for an entry that has turned out to be a membership change.
    ///
    /// `replaced` is the index of the configuration that the change replaces.
    pub fn check_change(&self, entry: EntryId, replaced: u64) -> Verdict {
        // A candidate may have one unapplied change, and only if it has not committed that change.
        for candidate in &self.candidates {
            if entry.index > candidate.configured && candidate.log.contains(entry) {
                let is_only_one = replaced <= candidate.configured;
                require(
                    is_only_one && entry.index > candidate.commit,
                    rule::CAMPAIGNS_AFTER_CHANGES,
                )?;
            }
        }

        // The majorities of two configurations are only sure to meet if one follows the other.
        let Some(leadership) = self.leaderships.get(&entry.term) else { return Ok(()) };
        let known = leadership.configurations.range(..=entry.index).next_back();
        require(
            known.is_some_and(|(_, configuration)| *configuration == replaced),
            "a leader proposes a membership change only after it has applied the one before",
        )
    }

    fn start(&mut self, id: RaftId, node: &AbstractNode) -> Verdict {
        // The node has never had the entries that a snapshot from its leader stands for.
        let installed = self.installed.get(&id).copied().unwrap_or(0);
        require(node.applied >= installed, rule::FINDS_WRITTEN_ENTRIES)?;

        let term = node.memory.term;
        // A sole voter leads before its term is durable. If the crash has undone that term, nobody
        // has heard of it, and the node may lead it again.
        self.leaderships.retain(|led, leadership| leadership.leader != id || *led <= term);

        // The node may repeat the vote that it finds on its disk.
        self.lives.insert(id, Life::default());
        self.current_term(id, node).vote = node.memory.vote;
        Ok(())
    }

    fn enter_term(&mut self, id: RaftId, node: &AbstractNode) {
        let life = self.lives.entry(id).or_default();
        if let Some((term, left)) = life.terms.iter_mut().next_back()
            && let Some(leadership) = self.leaderships.get(term)
        {
            left.kept = node.memory.log.common_length(&leadership.log);
            left.acknowledgeable = acknowledgeable(node, leadership);
        }
        life.terms.insert(node.memory.term, TermOfNode::default());
    }

    fn campaign(&mut self, id: RaftId, node: &AbstractNode) {
        self.enter_term(id, node);
        let current = self.current_term(id, node);
        current.vote = Some(id);
        current.has_campaigned = true;
        self.campaigns.insert((node.memory.term, id), node.memory.log.last());
        self.candidates.push(Candidate {
            log: node.memory.log.clone(),
            commit: node.known_commit(),
            configured: node.configured_index(),
        });
    }

    fn lead(&mut self, id: RaftId, node: &AbstractNode, configuration: u64) -> Verdict {
        let memory = &node.memory;
        require(!self.leaderships.contains_key(&memory.term), "a term has one leader")?;

        // Late votes can elect a node after a later term has begun, so only earlier terms count.
        for (term, earlier) in self.leaderships.range(..memory.term) {
            let own_commit = earlier.log.entry(earlier.commit).filter(|entry| entry.term == *term);
            require(
                own_commit.is_none_or(|entry| memory.log.contains(entry)),
                "a leader has all that was committed up to its term",
            )?;
        }

        let exposed = memory.log.last().index;
        let leadership = Leadership {
            leader: id,
            log: memory.log.clone(),
            commit: memory.commit,
            sent_acknowledgements: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            exposed,
            configurations: BTreeMap::from([(exposed + 1, configuration)]),
        };
        self.leaderships.insert(memory.term, leadership);
        self.current_term(id, node).has_led = true;
        Ok(())
    }

    /// Keeps the record of a term up to date with the steps of its leader.
    fn follow_leader(&mut self, action: &Action, node: &AbstractNode, configuration: u64) {
        let Role::Leader { .. } = node.role else { return };
        let Some(leadership) = self.leaderships.get_mut(&node.memory.term) else { return };
        match action {
            Action::Append { last, .. } => leadership.log.extend_to(*last),
            Action::Commit { index } => leadership.commit = *index,
            Action::Sync | Action::SendEntries { .. } => {
                leadership.exposed = leadership.log.last().index;
            }
            Action::Apply { changes: Some(_), .. } => {
                leadership.configurations.insert(leadership.exposed + 1, configuration);
            }
            _ => {}
        }
    }

    fn restore(&mut self, id: RaftId, node: &AbstractNode, snapshot: EntryId) -> Verdict {
        // A step does not say which message it answers. But the leader of the node's term must have
        // been able to send this snapshot, and a snapshot from another term does not count.
        let term = node.memory.term;
        let leadership = self.leaderships.get(&term).ok_or(rule::FOLLOWS_OWN_TERM)?;
        require(snapshot.index <= leadership.commit, rule::FOLLOWS_OWN_TERM)?;
        let terms = self.snapshot_terms.get(&id);
        require(terms.is_none_or(|terms| terms.contains(&term)), rule::FOLLOWS_OWN_TERM)?;
        self.lives.entry(id).or_default().snapshots.insert(snapshot.index);
        self.record_lost_entries(id, node);
        Ok(())
    }

    /// Notes which entries of earlier leaders a node has lost, if its log has not only grown.
    fn record_lost_entries(&mut self, id: RaftId, node: &AbstractNode) {
        let life = self.lives.entry(id).or_default();
        if node.memory.log.contains(life.last) {
            return;
        }
        for (term, past) in &mut life.terms {
            if let Some(leadership) = self.leaderships.get(term) {
                past.kept = past.kept.min(node.memory.log.common_length(&leadership.log));
            }
        }
    }

    fn acknowledge(
        &mut self,
        id: RaftId,
        node: &AbstractNode,
        to: RaftId,
        term: u64,
        index: u64,
    ) -> Verdict {
        // With index 0, raft-rs only tells an outdated leader the new term.
        if index == 0 {
            return self.send(id, to, term, "append-response");
        }

        let past = self.term_of(id, term);
        let leadership = self.leaderships.get_mut(&term).ok_or(rule::ACKNOWLEDGES_ACCEPTED)?;
        require(to == leadership.leader, rule::ACKNOWLEDGES_ACCEPTED)?;
        if term == node.memory.term {
            require(index <= acknowledgeable(node, leadership), rule::ACKNOWLEDGES_ACCEPTED)?;
        } else {
            require(index <= past.acknowledgeable, rule::ACKNOWLEDGES_ACCEPTED)?;
            // Entries that a later leader has replaced need not reach the disk. No majority can
            // acknowledge them, because that leader's voters lacked them.
            let durable = node.disk.log.common_length(&leadership.log);
            require(durable >= index.min(past.kept), rule::ACKNOWLEDGES_DURABLE)?;
        }

        let highest = leadership.sent_acknowledgements.entry(id).or_default();
        *highest = index.max(*highest);
        Ok(())
    }

    fn receive_acknowledgement(&mut self, term: u64, from: RaftId, index: u64) -> Verdict {
        let leadership = self.leaderships.get_mut(&term).ok_or(rule::WAS_SENT)?;
        let highest_sent = leadership.sent_acknowledgements.get(&from).copied().unwrap_or(0);
        require(index <= highest_sent, rule::WAS_SENT)?;
        let highest = leadership.acknowledged.entry(from).or_default();
        *highest = index.max(*highest);
        Ok(())
    }

    fn send(&mut self, id: RaftId, to: RaftId, term: u64, kind: &str) -> Verdict {
        // A request that a follower passes to its leader carries no term.
        let has_been_in_term =
            self.lives.get(&id).is_some_and(|life| life.terms.contains_key(&term));
        require(term == 0 || has_been_in_term, "a message carries a term that its sender has had")?;

        if KINDS_OF_A_LEADER.contains(&kind) {
            self.leadership(id, term)?;
        }
        if kind == "snapshot" {
            self.snapshot_terms.entry(to).or_default().insert(term);
        }
        if kind == "heartbeat-response" {
            let leader = self.leaderships.get(&term).map(|leadership| leadership.leader);
            require(leader == Some(to), rule::CONFIRMS_ON_REQUEST)?;
        }
        Ok(())
    }

    /// Returns what a node has done in a term since its last start, which may be nothing.
    fn term_of(&self, id: RaftId, term: u64) -> TermOfNode {
        let life = self.lives.get(&id);
        life.and_then(|life| life.terms.get(&term)).copied().unwrap_or_default()
    }

    fn current_term(&mut self, id: RaftId, node: &AbstractNode) -> &mut TermOfNode {
        self.lives.entry(id).or_default().terms.entry(node.memory.term).or_default()
    }
}

/// Returns the highest index that a node may acknowledge to the leader of its term.
fn acknowledgeable(node: &AbstractNode, leadership: &Leadership) -> u64 {
    // raft-rs answers an outdated message with its commit index, and compares no entries. Only a
    // leader that a later one has replaced can differ from a committed log, and it can commit
    // nothing that differs.
    node.memory.log.common_length(&leadership.log).max(node.memory.commit)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a node whose log ends with an entry, which it has committed.
    fn node_with(term: u64, last: EntryId) -> AbstractNode {
        let mut node = AbstractNode::default();
        node.memory.term = term;
        node.memory.log.extend_to(last);
        node.memory.commit = last.index;
        node
    }

    /// The other rules should make both steps impossible. These two notice a gap in them.
    #[test]
    fn election_is_rejected_for_its_result() {
        let committed = EntryId { index: 3, term: 2 };
        let mut history = History::default();
        assert_eq!(history.take(RaftId(1), &Action::Lead, &node_with(2, committed), 0), Ok(()));

        let second = history.take(RaftId(2), &Action::Lead, &node_with(2, committed), 0);
        assert_eq!(second, Err("a term has one leader"));
        let behind = node_with(3, EntryId { index: 2, term: 2 });
        let incomplete = history.take(RaftId(2), &Action::Lead, &behind, 0);
        assert_eq!(incomplete, Err("a leader has all that was committed up to its term"));
    }
}
