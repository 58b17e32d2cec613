//! Facts about the past that the invariants need, but that no node is sure to remember.
//!
//! The history is part of the model's state, so each additional fact multiplies the states.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use plimsoll::kv::{Digest, LogEntry, StateMachine};

use super::entry::{Content, Entry, NodeIndex, Voters, raft_id};
use super::host::{EPOCH, START_TIME};
use super::input::{ClientRequest, Input};
use super::member::{Member, Step};

/// Index of the snapshot from which a cluster starts.
const FIRST_INDEX: u64 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The term and the winner of each election.
    pub leaders: BTreeSet<(u64, NodeIndex)>,
    /// The committed entries after the first snapshot. Each comes from the first node that committed its index.
    pub committed: Vec<Commit>,
    /// The first election or commit that lacked a quorum, or None.
    pub decision_without_quorum: Option<Decision>,
    /// The value of each acknowledged put, and the log index that its response named.
    pub acknowledged_puts: BTreeSet<(u8, u64)>,
    /// Index of the newest put that a client has seen, in a response to a put or to a read.
    finished_index: u64,
    /// For each waiting read, `finished_index` at its start.
    pub waiting_reads: BTreeMap<u8, u64>,
    /// The reads that have returned.
    pub reads: BTreeSet<FinishedRead>,
    /// The voters in the first snapshot.
    first_voters: Voters,
    /// A state machine that has applied `committed`, and nothing else.
    machine: StateMachine,
    /// Hash of the state machine in the first snapshot.
    first_digest: Digest,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Commit {
    pub entry: Entry,
    /// Term of the first node that committed the entry. The entry may be of an earlier term.
    pub term: u64,
    /// The voters after this entry.
    pub voters: Voters,
    /// Hash of the state machine after this entry.
    digest: Digest,
}

/// An election or a commit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Decision {
    /// The event, such as `n1 becomes leader`.
    pub description: String,
    /// The nodes that had the vote or the entry on disk.
    pub supporters: BTreeSet<NodeIndex>,
    pub voters: Voters,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FinishedRead {
    pub node: NodeIndex,
    pub began_after_a_put: bool,
    /// Index of an entry that the read did not see, although a client had seen it before the read
    /// began. None for a correct read.
    pub missed_index: Option<u64>,
}

impl History {
    pub fn new(founder_count: u8) -> Self {
        let machine = StateMachine::with_log_time(EPOCH, START_TIME);
        Self {
            leaders: BTreeSet::new(),
            committed: Vec::new(),
            decision_without_quorum: None,
            acknowledged_puts: BTreeSet::new(),
            finished_index: 0,
            waiting_reads: BTreeMap::new(),
            reads: BTreeSet::new(),
            first_voters: Voters { current: (0..founder_count).collect(), ..Voters::default() },
            first_digest: machine.digest(),
            machine,
        }
    }

    /// Records a step. `members` are all members after the step.
    ///
    /// Most steps add nothing, so the history is copied only if it changes.
    pub fn record(self: &mut Arc<Self>, step: &Step, members: &[Arc<Member>]) {
        let Step { before, after, .. } = step;
        if after.is_leader() && !self.leaders.contains(&(after.status.term, after.index)) {
            Arc::make_mut(self).record_election(before, after, members);
        }
        for entry in &after.log {
            if entry.index == self.last_index() + 1 && entry.index <= after.status.commit {
                Arc::make_mut(self).record_commit(step, entry, members);
            }
        }
        if let Input::Request(ClientRequest::Read(number)) = step.input {
            let finished_index = self.finished_index;
            Arc::make_mut(self).waiting_reads.insert(number, finished_index);
        }
        for &(request, index) in &step.output.responses {
            Arc::make_mut(self).record_response(after.index, request, index);
        }
    }

    fn record_election(&mut self, candidate: &Member, leader: &Member, members: &[Arc<Member>]) {
        let (node, term) = (leader.index, leader.status.term);
        self.leaders.insert((term, node));

        let has_voted = |member: &Member| {
            let saved = member.durable.hard_state;
            let has_saved_vote = (saved.term, saved.vote) == (term, raft_id(node).0);

            // A node in a later term has overwritten its vote, so assume that it voted.
            let is_in_later_term = saved.term > term;

            // The leader's own vote may be unsynced, because it sends nothing until the sync.
            has_saved_vote || is_in_later_term || member.index == node
        };
        let supporters = nodes_where(members, has_voted);
        let voters = self.voters_at(candidate.status.applied).clone();
        if !voters.is_quorum(&supporters) {
            let description = format!("n{node} becomes leader of term {term}");
            self.decision_without_quorum.get_or_insert(Decision {
                description,
                supporters,
                voters,
            });
        }
    }

    fn record_commit(&mut self, step: &Step, entry: &Entry, members: &[Arc<Member>]) {
        // One step can apply a membership change and then commit more entries. So accept a quorum
        // of any configuration between the node's applied index before the step and this entry.
        let supporters = nodes_where(members, |member| member.durable.has(entry));
        let mut applied_indexes = step.before.status.applied..entry.index;
        let voters = self.voters_at(entry.index - 1).clone();
        let voters_after = voters.after(entry);
        if !applied_indexes.any(|index| self.voters_at(index).is_quorum(&supporters)) {
            let description = format!("n{} commits {entry}", step.after.index);
            self.decision_without_quorum.get_or_insert(Decision {
                description,
                supporters,
                voters,
            });
        }

        if let Content::Put { encoded, .. } | Content::Lag { encoded, .. } = &entry.content {
            let LogEntry { stamp, command } =
                LogEntry::decode(encoded.clone()).expect("it is a put");
            self.machine.apply(entry.index, stamp, &command);
        }
        let (term, digest) = (step.after.status.term, self.machine.digest());
        self.committed.push(Commit { entry: entry.clone(), term, voters: voters_after, digest });
    }

    fn record_response(&mut self, node: NodeIndex, request: ClientRequest, index: u64) {
        match request {
            ClientRequest::Put(value) => _ = self.acknowledged_puts.insert((value, index)),
            ClientRequest::Read(number) => {
                let seen_index = self.waiting_reads.remove(&number).expect("the read has begun");
                let missed_index = (seen_index > index).then_some(seen_index);
                let began_after_a_put = seen_index > 0;
                self.reads.insert(FinishedRead { node, began_after_a_put, missed_index });
            }
            ClientRequest::Demote
            | ClientRequest::Change
            | ClientRequest::Add(_)
            | ClientRequest::Promote(_) => return,
        }

        // Only puts change what a read returns, so find the last put that the client has seen.
        let is_seen_put = |entry: &&Entry| entry.index <= index && entry.is_put();
        let last_put = self.committed.iter().map(|commit| &commit.entry).rfind(is_seen_put);
        self.finished_index = self.finished_index.max(last_put.map_or(0, |entry| entry.index));
    }

    pub fn last_index(&self) -> u64 {
        FIRST_INDEX + self.committed.len() as u64
    }

    /// Returns the committed entry at an index, or None if the index is not committed or is in the first snapshot.
    pub fn commit_at(&self, index: u64) -> Option<&Commit> {
        self.committed.get(index.checked_sub(FIRST_INDEX + 1)? as usize)
    }

    /// Returns the voters of a node that has applied the log up to an index.
    pub fn voters_at(&self, index: u64) -> &Voters {
        self.commit_at(index).map_or(&self.first_voters, |commit| &commit.voters)
    }

    /// Returns the hash of a state machine that has applied the log up to an index.
    pub fn digest_at(&self, index: u64) -> Digest {
        self.commit_at(index).map_or(self.first_digest, |commit| commit.digest)
    }
}

impl Hash for History {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        // The other fields are constant, or follow from `committed`.
        (&self.leaders, &self.committed, &self.decision_without_quorum).hash(hasher);
        (&self.acknowledged_puts, self.finished_index, &self.waiting_reads, &self.reads)
            .hash(hasher);
    }
}

fn nodes_where(members: &[Arc<Member>], test: impl Fn(&Member) -> bool) -> BTreeSet<NodeIndex> {
    members.iter().filter(|member| test(member)).map(|member| member.index).collect()
}
