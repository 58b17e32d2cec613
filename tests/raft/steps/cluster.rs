//! Builds legal runs for `RaftSpec` from whole exchanges, with their messages, writes and syncs.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::raft::RaftId;
use plimsoll::raft::steps::{
    Action, Change, Content, EntryId, Event, Message, RaftSpec, Saved, Step,
};

/// Last entry of the cluster's first snapshot.
pub const FIRST: EntryId = entry(1, 1);

/// The voters 1, 2 and 3, and node 4, which is no member.
#[derive(Clone, Default)]
pub struct Cluster {
    /// Specification that gets all events.
    with_events: RaftSpec,
    /// Specification that gets only the steps, as from a program of an older release.
    with_steps: RaftSpec,
    /// What each node has in memory.
    nodes: BTreeMap<u64, Saved>,
}

impl Cluster {
    pub fn started() -> Self {
        let mut cluster = Self::default();
        for node in 1..=4 {
            let recovered = Saved { term: 1, commit: 1, snapshot: Some(FIRST), ..Saved::default() };
            cluster.take(node, [start(recovered)]);
        }
        cluster
    }

    /// Node 1 leads term 2 with the vote of node 2. Only the leader has entry 2, on its disk.
    pub fn with_leader() -> Self {
        let mut cluster = Self::started();
        cluster.elect(1, 2, 2);
        cluster.append(1);
        cluster
    }

    /// Like `with_leader`, but node 2 also has entry 2, and the leader has committed it.
    pub fn with_commit() -> Self {
        let mut cluster = Self::with_leader();
        cluster.replicate(1, 2);
        cluster.take(1, [commit(2)]);
        cluster
    }

    /// Returns what a node has in memory, in the form in which it would recover that.
    pub fn memory(&self, node: u64) -> Saved {
        self.nodes[&node].clone()
    }

    /// Returns a write of the node's term, vote and commit index, with some entries.
    pub fn hard_state(&self, node: u64, entries: &[EntryId]) -> Saved {
        Saved { snapshot: None, entries: entries.to_vec(), ..self.memory(node) }
    }

    pub fn last(&self, node: u64) -> EntryId {
        let memory = &self.nodes[&node];
        memory.entries.last().copied().or(memory.snapshot).unwrap()
    }

    #[track_caller]
    pub fn save(&mut self, node: u64, entries: &[EntryId]) {
        self.take(node, [Action::Write(self.hard_state(node, entries)), Action::Sync]);
    }

    #[track_caller]
    pub fn enter(&mut self, node: u64, term: u64) {
        if self.nodes[&node].term < term {
            self.take(node, [Action::EnterTerm { term }]);
        }
    }

    #[track_caller]
    pub fn campaign(&mut self, node: u64, term: u64) {
        self.take(node, [Action::Campaign { term }]);
        self.save(node, &[]);
    }

    /// The candidate asks a node for its vote, and receives it.
    #[track_caller]
    pub fn collect_vote(&mut self, candidate: u64, voter: u64) {
        let term = self.nodes[&candidate].term;
        let last = self.last(candidate);
        self.take(candidate, [Action::RequestVote { to: RaftId(voter), term, last }]);
        self.enter(voter, term);
        self.take(voter, [vote(candidate, last)]);
        self.save(voter, &[]);
        self.take(voter, [Action::GrantVote { to: RaftId(candidate), term }]);
        self.take(candidate, [Action::ReceiveVote { from: RaftId(voter) }]);
    }

    #[track_caller]
    pub fn elect(&mut self, node: u64, voter: u64, term: u64) {
        self.campaign(node, term);
        self.collect_vote(node, voter);
        self.take(node, [Action::Lead]);
    }

    /// The leader appends and syncs one entry.
    #[track_caller]
    pub fn append(&mut self, leader: u64) {
        let previous = self.last(leader);
        let last = entry(previous.index + 1, self.nodes[&leader].term);
        self.take(leader, [Action::Append { previous, last }]);
        self.save(leader, &[last]);
    }

    /// The follower takes the leader's log into its memory. Returns the entries that are new to it.
    #[track_caller]
    pub fn send_log(&mut self, leader: u64, follower: u64) -> Vec<EntryId> {
        let Saved { term, commit, entries, .. } = self.memory(leader);
        let last = self.last(leader);
        let mut new_entries = entries.clone();
        new_entries.retain(|entry| !self.nodes[&follower].entries.contains(entry));

        let to = RaftId(follower);
        let previous = FIRST;
        self.take(
            leader,
            [Action::SendEntries { to, term, previous, entries: entries.clone(), commit }],
        );
        self.enter(follower, term);
        self.deliver(leader, follower, Content::Entries { previous, last, commit });
        self.take(follower, [Action::Accept { term, previous, entries, last }]);
        new_entries
    }

    /// The follower takes the leader's log and commit index, syncs them, and acknowledges.
    #[track_caller]
    pub fn replicate(&mut self, leader: u64, follower: u64) {
        let new_entries = self.send_log(leader, follower);
        let Saved { term, commit: index, .. } = self.memory(leader);
        if index > self.nodes[&follower].commit {
            self.take(follower, [commit(index)]);
        }
        self.save(follower, &new_entries);

        let index = self.last(leader).index;
        self.take(follower, [acknowledge(leader, term, index)]);
        self.take(leader, [Action::ReceiveAcknowledgement { from: RaftId(follower), index }]);
    }

    /// The node writes its commit index, and applies an entry as a membership change.
    #[track_caller]
    pub fn change(&mut self, node: u64, index: u64, changes: &[Change]) {
        self.save(node, &[]);
        self.take(node, [change(index, changes)]);
    }

    /// Returns a message in the sender's current term.
    pub fn message(&self, from: u64, to: u64, content: Content) -> Message {
        Message::new(RaftId(from), RaftId(to), self.nodes[&from].term, content)
    }

    /// One node sends a message, and another one receives it.
    #[track_caller]
    pub fn deliver(&mut self, from: u64, to: u64, content: Content) {
        let message = self.message(from, to, content);
        self.take_event(&Event::Sent(message));
        self.take_event(&Event::Received(message));
    }

    #[track_caller]
    pub fn take_event(&mut self, event: &Event) {
        assert_eq!(self.with_events.take_event(event), Ok(()), "{event:?}");
    }

    #[track_caller]
    pub fn take(&mut self, node: u64, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            self.update_memory(node, &action);
            let step = Step { node: RaftId(node), action };
            assert_eq!(self.with_steps.take(&step), Ok(()), "{step}");
            self.take_event(&Event::Step(step));
        }
    }

    fn update_memory(&mut self, node: u64, action: &Action) {
        let memory = self.nodes.entry(node).or_default();
        match *action {
            Action::Start { ref recovered, .. } => *memory = recovered.clone(),
            Action::EnterTerm { term } => *memory = Saved { term, vote: None, ..memory.clone() },
            Action::Campaign { term } => {
                *memory = Saved { term, vote: Some(RaftId(node)), ..memory.clone() };
            }
            Action::Vote { candidate, .. } => memory.vote = candidate,
            Action::Append { last, .. } => memory.entries.push(last),
            Action::Accept { ref entries, .. } => memory.entries.clone_from(entries),
            Action::Restore { snapshot } => {
                memory.snapshot = Some(snapshot);
                memory.commit = snapshot.index;
                memory.entries.clear();
            }
            Action::Commit { index } => memory.commit = index,
            _ => {}
        }
    }

    /// Asserts that the steps alone forbid an action, by a rule whose text contains `words`.
    #[track_caller]
    pub fn forbids(&self, node: u64, action: Action, words: &str) {
        let step = Step { node: RaftId(node), action };
        let result = self.with_steps.clone().take(&step);
        assert!(result.as_ref().is_err_and(|rule| rule.contains(words)), "{step}: {result:?}");
        self.forbids_event(&Event::Step(step), words);
    }

    /// Asserts that an action is right by chance: only the messages show that it is forbidden.
    #[track_caller]
    pub fn forbids_by_messages(&self, node: u64, action: Action, words: &str) {
        let step = Step { node: RaftId(node), action };
        assert_eq!(self.with_steps.clone().take(&step), Ok(()), "{step}");
        self.forbids_event(&Event::Step(step), words);
    }

    #[track_caller]
    pub fn forbids_message(&self, from: u64, to: u64, content: Content, words: &str) {
        self.forbids_event(&Event::Sent(self.message(from, to, content)), words);
    }

    #[track_caller]
    pub fn forbids_event(&self, event: &Event, words: &str) {
        let result = self.with_events.clone().take_event(event);
        assert!(result.as_ref().is_err_and(|rule| rule.contains(words)), "{event:?}: {result:?}");
    }
}

pub const fn entry(index: u64, term: u64) -> EntryId {
    EntryId { index, term }
}

pub fn ids(nodes: &[u64]) -> BTreeSet<RaftId> {
    nodes.iter().copied().map(RaftId).collect()
}

pub fn start(recovered: Saved) -> Action {
    Action::Start { recovered, voters: ids(&[1, 2, 3]) }
}

pub const fn vote(candidate: u64, last: EntryId) -> Action {
    Action::Vote { candidate: Some(RaftId(candidate)), last: Some(last) }
}

pub const fn acknowledge(leader: u64, term: u64, index: u64) -> Action {
    Action::Acknowledge { to: RaftId(leader), term, index }
}

pub const fn send(to: u64, term: u64, kind: &'static str) -> Action {
    Action::Send { to: RaftId(to), term, kind }
}

pub const fn commit(index: u64) -> Action {
    Action::Commit { index }
}

/// Returns the action that applies an entry of term 2.
pub const fn apply(index: u64) -> Action {
    Action::Apply { entry: entry(index, 2), changes: None }
}

/// Returns the action that applies a membership change of term 2.
pub fn change(index: u64, changes: &[Change]) -> Action {
    Action::Apply { entry: entry(index, 2), changes: Some(changes.to_vec()) }
}
