//! Derives abstract events from the inputs, the outputs and the visible state of one node.
//!
//! The observer checks no rules. It also translates a forbidden change into a step, so that
//! `RaftSpec` can reject it.

use std::mem::take;

use raft::eraftpb::{ConfChangeType, ConfState, Entry, Message, MessageType};
use xxhash_rust::xxh3::xxh3_64;

use super::configuration::{Change, Configuration};
use super::event::{self, Content, Event};
use super::log::EntryId;
use super::step::{Action, Saved, Step};
use crate::core::raft::node::{decode_change, has_command};
use crate::core::raft::{
    Body, DiskWrite, Envelope, Node, RaftId, Request, RequestId, Response, Role, StateChange,
    Success,
};

/// Translates the inputs of one node into events, one input at a time.
///
/// Before the node handles a message, a request or a sync, record that input. Afterwards, record
/// every output and call [`Observer::events`] or [`Observer::steps`]. The observer is then ready for
/// the next input, and equivalent to a new one.
#[derive(Debug, Default)]
pub struct Observer {
    /// State of the node before the input.
    before: View,
    /// Configuration before the input, or None if the node has just started.
    configuration: Option<ConfState>,
    /// Actions of the input itself, followed by those derived so far.
    actions: Vec<Action>,
    received: Option<Received>,
    received_message: Option<event::Message>,
    sent_messages: Vec<event::Message>,
    writes: Vec<Action>,
    state_changes: Vec<Action>,
    messages_and_responses: Vec<Action>,
}

/// The part of a node's state that the observer compares before and after an input.
#[derive(Clone, Copy, Debug, Default)]
struct View {
    term: u64,
    vote: Option<RaftId>,
    is_candidate: bool,
    is_leader: bool,
    last: EntryId,
    commit: u64,
    applied: u64,
}

/// Received message that can explain a change of the node's vote or log.
#[derive(Debug)]
enum Received {
    VoteRequest { from: RaftId, term: u64, last: EntryId },
    Entries { term: u64, previous: EntryId, entries: Vec<EntryId> },
    Snapshot(EntryId),
}

impl View {
    fn of(node: &Node) -> Self {
        Self {
            term: node.term(),
            vote: node.vote(),
            is_candidate: node.role() == Role::Candidate,
            is_leader: node.role() == Role::Leader,
            last: entry_at(node, node.last_log_index()),
            commit: node.commit(),
            applied: node.applied(),
        }
    }
}

impl Observer {
    /// Observes a running node. The specification must already have taken the node's earlier steps.
    #[must_use]
    pub fn new(node: &Node) -> Self {
        let configuration = Some(node.log().configuration().clone());
        Self { before: View::of(node), configuration, ..Self::default() }
    }

    /// Observes a node that [`Node::new`] has just returned. The start counts as the first input.
    #[must_use]
    pub fn after_start(node: &Node) -> Self {
        let view = View::of(node);
        let meta = node.recovered_snapshot();
        let snapshot = EntryId { index: meta.index, term: meta.term };
        let entries = (snapshot.index + 1..=view.last.index).map(|index| entry_at(node, index));
        let recovered = Saved {
            term: view.term,
            vote: view.vote,
            commit: view.commit,
            snapshot: (snapshot.index > 0).then_some(snapshot),
            entries: entries.collect(),
        };
        Self {
            before: View { commit: snapshot.index, applied: snapshot.index, ..view },
            actions: vec![Action::Start { recovered, voters: node.status().voters }],
            ..Self::default()
        }
    }

    /// Records a message that `node` is about to receive.
    pub fn record_received(&mut self, node: &Node, envelope: &Envelope) {
        let Body::Raft(message) = &envelope.body else { return };
        if envelope.to != node.id() || envelope.cluster != node.cluster() {
            return;
        }
        self.received_message = abstract_message(envelope, message);
        let (from, term, index) = (envelope.from, message.term, message.index);
        let position = EntryId { index, term: message.log_term };
        let is_consent = !message.reject && term == self.before.term;
        match message.get_msg_type() {
            MessageType::MsgRequestVoteResponse if is_consent && self.before.is_candidate => {
                self.actions.push(Action::ReceiveVote { from });
            }
            MessageType::MsgAppendResponse if is_consent && self.before.is_leader => {
                self.actions.push(Action::ReceiveAcknowledgement { from, index });
            }
            MessageType::MsgRequestVote => {
                self.received = Some(Received::VoteRequest { from, term, last: position });
            }
            MessageType::MsgAppend => {
                let entries = entries_of(message);
                self.received = Some(Received::Entries { term, previous: position, entries });
            }
            MessageType::MsgSnapshot => {
                let snapshot = message.get_snapshot().get_metadata();
                let last = EntryId { index: snapshot.index, term: snapshot.term };
                self.received = Some(Received::Snapshot(last));
            }
            _ => {}
        }
    }

    /// Records a request that the node is about to receive.
    pub fn record_request(&mut self, id: RequestId, request: &Request) {
        if matches!(request, Request::Read) {
            self.actions.push(Action::StartRead { request: id });
        }
    }

    /// Records that the node's oldest unsynced write has become durable.
    ///
    /// If one sync covers several outputs of [`Node::poll_disk_write`], call this once for each.
    pub fn record_sync(&mut self) {
        self.actions.push(Action::Sync);
    }

    /// Records an output of [`Node::poll_disk_write`].
    pub fn record_write(&mut self, write: &DiskWrite) {
        let hard_state = write.batch.hard_state.unwrap_or_default();
        let entries = write.batch.entries.iter();
        self.writes.push(Action::Write(Saved {
            term: hard_state.term,
            vote: (hard_state.vote != 0).then_some(RaftId(hard_state.vote)),
            commit: hard_state.commit,
            snapshot: write.batch.reset.map(|(index, term)| EntryId { index, term }),
            entries: entries
                .map(|entry| EntryId { index: entry.index, term: entry.term })
                .collect(),
        }));
    }

    /// Records an output of [`Node::poll_transmit`].
    pub fn record_sent(&mut self, envelope: &Envelope) {
        let Body::Raft(message) = &envelope.body else { return };
        self.sent_messages.extend(abstract_message(envelope, message));
        let Message { term, index, commit, reject, .. } = **message;
        let (to, position) = (envelope.to, EntryId { index, term: message.log_term });
        self.messages_and_responses.push(match message.get_msg_type() {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => return,
            MessageType::MsgRequestVote => Action::RequestVote { to, term, last: position },
            MessageType::MsgRequestVoteResponse if !reject => Action::GrantVote { to, term },
            MessageType::MsgAppend => {
                let entries = entries_of(message);
                Action::SendEntries { to, term, previous: position, entries, commit }
            }
            MessageType::MsgAppendResponse if !reject => Action::Acknowledge { to, term, index },
            _ => Action::Send { to, term, kind: envelope.body.kind() },
        });
    }

    /// Records an output of [`Node::poll_state_change`].
    pub fn record_state_change(&mut self, change: &StateChange) {
        self.state_changes.push(match change {
            StateChange::Installed { index } => Action::Install { index: *index },
            StateChange::Applied(command) => {
                let entry = EntryId { index: command.index, term: command.term };
                Action::Apply { entry, changes: None }
            }
        });
    }

    /// Records an output of [`Node::poll_response`].
    pub fn record_response(&mut self, response: &Response) {
        let request = response.request;
        self.messages_and_responses.push(match response.result {
            Ok(Success::Read { index }) => Action::AnswerRead { request, index },
            Ok(_) => return,
            Err(_) => Action::Fail { request },
        });
    }

    /// Returns the steps among the [`Self::events`].
    pub fn steps(&mut self, node: &Node) -> Vec<Step> {
        let steps = self.events(node).into_iter().filter_map(|event| match event {
            Event::Step(step) => Some(step),
            Event::Sent(_) | Event::Received(_) => None,
        });
        steps.collect()
    }

    /// Returns what `node` has done for the input, each event after those that it depends on.
    pub fn events(&mut self, node: &Node) -> Vec<Event> {
        let after = View::of(node);
        self.derive_election(node.id(), after);
        // A node takes the term of a message before it looks at the content.
        let steps_before_message = self.actions.len();
        self.derive_log_change(node, after);
        self.derive_commits_and_applies(node, after);

        // A leader that removes itself commits and applies that change before it steps down.
        if self.before.is_leader && !after.is_leader && after.term == self.before.term {
            self.actions.push(Action::StepDown);
        }
        self.actions.append(&mut self.messages_and_responses);

        self.before = after;
        self.received = None;

        let mut events = Vec::with_capacity(self.actions.len() + self.sent_messages.len() + 1);
        let mut steps = self.actions.drain(..).map(|action| Step { node: node.id(), action });
        events.extend(steps.by_ref().take(steps_before_message).map(Event::Step));
        events.extend(self.received_message.take().map(Event::Received));
        events.extend(steps.map(Event::Step));
        events.extend(self.sent_messages.drain(..).map(Event::Sent));
        events
    }

    fn derive_election(&mut self, own_id: RaftId, after: View) {
        let View { term, vote, .. } = after;
        let before = self.before;
        let mut known_vote = before.vote;
        if term == before.term {
            if before.is_candidate && !after.is_candidate && !after.is_leader {
                self.actions.push(Action::StepDown);
            }
        } else if vote == Some(own_id) {
            self.actions.push(Action::Campaign { term });
            known_vote = vote;
        } else {
            self.actions.push(Action::EnterTerm { term });
            known_vote = None;
        }

        if vote != known_vote {
            let last = match self.received {
                Some(Received::VoteRequest { from, term: requested_term, last }) => {
                    (Some(from) == vote && requested_term == term).then_some(last)
                }
                _ => None,
            };
            self.actions.push(Action::Vote { candidate: vote, last });
        }
        if after.is_leader && !(before.is_leader && term == before.term) {
            self.actions.push(Action::Lead);
        }
    }

    fn derive_log_change(&mut self, node: &Node, after: View) {
        // Compare only the last entry. Any other change of the log shows in the node's next disk write.
        let last = after.last;
        if last == self.before.last {
            return;
        }
        self.actions.push(match self.received.take() {
            Some(Received::Entries { term, previous, entries }) => {
                Action::Accept { term, previous, entries, last }
            }
            Some(Received::Snapshot(snapshot)) if snapshot == last => Action::Restore { snapshot },
            _ => Action::Append { previous: entry_at(node, self.before.last.index), last },
        });
    }

    fn derive_commits_and_applies(&mut self, node: &Node, after: View) {
        let applies = self.applies(node);
        let mut commit = self.before.commit;
        let mut commit_up_to = |index: u64| {
            (index != std::mem::replace(&mut commit, index)).then_some(Action::Commit { index })
        };

        // A leader may commit the entries after a membership change with the new majority. So the
        // commit index stops at each change, until that change is applied. The writes contain the
        // new commit index, and a change is applied only after such a write.
        let last_change = applies.iter().rposition(|action| change_index(action).is_some());
        let (up_to_last_change, rest) = applies.split_at(last_change.map_or(0, |last| last + 1));
        for run in up_to_last_change.split_inclusive(|action| change_index(action).is_some()) {
            let index = run.last().and_then(change_index).expect("a run ends with a change");
            self.actions.extend(commit_up_to(index.max(self.before.commit).min(after.commit)));
            self.actions.append(&mut self.writes);
            self.actions.extend_from_slice(run);
        }
        self.actions.extend(commit_up_to(after.commit));
        self.actions.append(&mut self.writes);
        self.actions.extend_from_slice(rest);

        let configuration = node.log().configuration();
        let has_installed = applies.iter().any(|action| matches!(action, Action::Install { .. }));
        let is_unchanged =
            self.configuration.as_ref().is_some_and(|before| is_same(before, configuration));
        if last_change.is_some() || has_installed || !is_unchanged {
            self.configuration = Some(configuration.clone());
            let status = node.status();
            self.actions.push(Action::Configure(Configuration {
                voters: status.voters,
                outgoing: status.outgoing,
                learners: status.learners,
            }));
        }
    }

    /// Returns the recorded state changes, and between them the entries that a node applies without
    /// reporting them: membership changes and empty entries.
    fn applies(&mut self, node: &Node) -> Vec<Action> {
        let unreported = |index| {
            let trimmed = || node.trimmed_entries().iter().find(|entry| entry.index == index);
            node.log().entry(index).or_else(trimmed).and_then(apply_unless_command)
        };
        let mut applies = Vec::new();
        let mut applied = self.before.applied;
        for action in take(&mut self.state_changes) {
            if let Action::Apply { entry, .. } = action {
                applies.extend((applied + 1..entry.index).filter_map(unreported));
                applied = entry.index;
            } else if let Action::Install { index } = action {
                applied = index;
            }
            applies.push(action);
        }
        applies.extend((applied + 1..=node.applied()).filter_map(unreported));
        applies
    }
}

/// Returns true if two configurations are equal.
///
/// Most of their lists are empty. `==` would pass the dangling pointer of an empty list to `memcmp`,
/// which is very slow for such a pointer on processors with AVX-512.
fn is_same(left: &ConfState, right: &ConfState) -> bool {
    left.voters.iter().eq(&right.voters)
        && left.learners.iter().eq(&right.learners)
        && left.voters_outgoing.iter().eq(&right.voters_outgoing)
        && left.learners_next.iter().eq(&right.learners_next)
        && left.auto_leave == right.auto_leave
}

/// Returns the entry of a node at an index. Its term is 0 if the node has never had the entry.
fn entry_at(node: &Node, index: u64) -> EntryId {
    let term_if_trimmed = || {
        // Each term begins with an entry without a command.
        let earlier = node.trimmed_entries().iter().rfind(|entry| entry.index <= index);
        let term = earlier.map_or(node.recovered_snapshot().term, |entry| entry.term);
        (index < node.log().first_index()).then_some(term)
    };
    EntryId { index, term: node.term_at(index).or_else(term_if_trimmed).unwrap_or(0) }
}

/// Returns what a message says about commits or reads, or None if it says nothing about them.
fn abstract_message(envelope: &Envelope, message: &Message) -> Option<event::Message> {
    let Message { index, commit, .. } = *message;
    let heartbeat_context = (!message.context.is_empty()).then(|| xxh3_64(&message.context));
    let read_context = || message.entries.first().map(|entry| xxh3_64(&entry.data));
    let content = match message.get_msg_type() {
        MessageType::MsgAppend => {
            let previous = EntryId { index, term: message.log_term };
            let last = message.entries.last();
            let last =
                last.map_or(previous, |entry| EntryId { index: entry.index, term: entry.term });
            Content::Entries { previous, last, commit }
        }
        MessageType::MsgSnapshot => {
            let snapshot = message.get_snapshot().get_metadata();
            Content::Snapshot { last: EntryId { index: snapshot.index, term: snapshot.term } }
        }
        MessageType::MsgHeartbeat => Content::Heartbeat { commit, context: heartbeat_context },
        MessageType::MsgHeartbeatResponse => Content::Confirmation { context: heartbeat_context? },
        MessageType::MsgReadIndex => Content::ReadRequest { context: read_context()? },
        MessageType::MsgReadIndexResp => Content::ReadIndex { context: read_context()?, index },
        // Only the messages of an election name the term of a commit index.
        _ if message.commit_term != 0 => {
            Content::Committed { entry: EntryId { index: commit, term: message.commit_term } }
        }
        _ => return None,
    };
    Some(event::Message::new(envelope.from, envelope.to, message.term, content))
}

fn entries_of(message: &Message) -> Vec<EntryId> {
    message.entries.iter().map(|entry| EntryId { index: entry.index, term: entry.term }).collect()
}

/// Returns the action that applies a membership change or an empty entry, or None for a command.
fn apply_unless_command(entry: &Entry) -> Option<Action> {
    if has_command(entry) {
        return None;
    }
    let changes = decode_change(entry).map(|decoded| {
        let changes = decoded.changes.iter().map(|change| match change.change_type {
            ConfChangeType::AddNode => Change::Voter(RaftId(change.node_id)),
            ConfChangeType::AddLearnerNode => Change::Learner(RaftId(change.node_id)),
            ConfChangeType::RemoveNode => Change::Remove(RaftId(change.node_id)),
        });
        changes.collect()
    });
    Some(Action::Apply { entry: EntryId { index: entry.index, term: entry.term }, changes })
}

/// Returns the log index of the membership change that an action applies, or None.
const fn change_index(action: &Action) -> Option<u64> {
    match action {
        Action::Apply { entry, changes: Some(_) } => Some(entry.index),
        _ => None,
    }
}
