//! Rules that need the content of messages: a follower's commits, and reads.
//!
//! A read is fresh if a majority was still in the leader's term after the read began. A node knows
//! that from contexts, because no response can be older than the context that it repeats. So the
//! reads and the new contexts of the whole cluster are numbered in their order. Such a number is a
//! *moment*.
//!
//! Each rule here looks at a step that the other rules have already taken.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{History, Leadership};
use super::node::{AbstractNode, Role, Verdict, require};
use super::rule;
use crate::core::raft::steps::configuration::Configuration;
use crate::core::raft::steps::event::{Content, Message};
use crate::core::raft::steps::log::EntryId;
use crate::core::raft::steps::step::Action;
use crate::core::raft::{RaftId, RequestId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Messages {
    sent: BTreeSet<Message>,
    /// Newest moment.
    now: u64,
    /// Moment at which each context was first sent.
    contexts: BTreeMap<u64, u64>,
    knowledge: BTreeMap<RaftId, Knowledge>,
}

/// What a node has learned from messages since its last start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Knowledge {
    last_received: Option<Message>,
    /// Commit index of the node before the current step.
    commit: u64,
    /// Term and context of each heartbeat that the node has received while it was in that term.
    confirmable: BTreeSet<(u64, u64)>,
    reads: BTreeMap<RequestId, WaitingRead>,
    /// Reads that the node has served as the leader, by term.
    served: BTreeMap<u64, ServedReads>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct WaitingRead {
    moment: u64,
    /// Lowest read index that a leader has sent for this read.
    index: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ServedReads {
    /// Commit index of the leader when it first knew of a read, by the moment of that read.
    noted: BTreeMap<u64, u64>,
    /// Newest moment that each follower has confirmed.
    confirmations: BTreeMap<RaftId, u64>,
    /// Newest moment that a majority has confirmed.
    confirmed: u64,
}

/// The node that acts, and what the other rules know of it.
#[derive(Clone, Copy)]
pub(super) struct Actor<'a> {
    pub id: RaftId,
    pub node: &'a AbstractNode,
    pub configuration: &'a Configuration,
    pub history: &'a History,
}

impl Messages {
    /// Checks and records a step.
    pub fn take(&mut self, actor: Actor<'_>, action: &Action) -> Verdict {
        let memory = &actor.node.memory;
        let knowledge = self.knowledge.entry(actor.id).or_default();
        let received = knowledge.last_received.filter(|message| message.term == memory.term);
        let received = received.map(|message| message.content);
        match *action {
            Action::Start { .. } => {
                *knowledge = Knowledge { commit: actor.node.disk.commit, ..Knowledge::default() };
            }
            Action::Accept { previous, ref entries, .. } => {
                let end = entries.last().copied().unwrap_or(previous);
                let is_received = matches!(
                    received,
                    Some(Content::Entries { previous: start, last, .. }) if start == previous && last == end
                );
                require(is_received, rule::WAS_SENT)?;
            }
            Action::Restore { snapshot } => {
                require(received == Some(Content::Snapshot { last: snapshot }), rule::WAS_SENT)?;
            }
            Action::Commit { index } if !actor.is_leader() && index > knowledge.commit => {
                let told = knowledge.last_received.map_or(0, |message| actor.commit_in(message));
                require(index <= told, "a follower commits only what a message has told it")?;
            }

            Action::StartRead { request } => {
                self.now += 1;
                knowledge.reads.insert(request, WaitingRead { moment: self.now, index: None });
                knowledge.note_read(actor, self.now);
            }
            Action::Lead => {
                let moments: Vec<_> = knowledge.reads.values().map(|read| read.moment).collect();
                for moment in moments {
                    knowledge.note_read(actor, moment);
                }
            }
            // Under the new configuration, the same confirmations may be a majority.
            Action::Apply { changes: Some(_), .. } => knowledge.count_confirmations(actor),
            Action::AnswerRead { request, index } => {
                knowledge.answer_read(actor, request, index)?
            }
            Action::Fail { request } => _ = knowledge.reads.remove(&request),
            _ => {}
        }
        knowledge.commit = knowledge.commit.max(memory.commit);
        Ok(())
    }

    /// Checks and records a message that a node sends.
    pub fn send(&mut self, actor: Actor<'_>, message: Message) -> Verdict {
        let Actor { id, node, history, .. } = actor;
        let term = message.term;
        let knowledge = self.knowledge.entry(id).or_default();
        match message.content {
            Content::Entries { previous, last, commit } => {
                history.check_entries(id, term, previous, &[last], commit)?;
            }
            Content::Snapshot { last } => history.check_entries(id, term, last, &[], last.index)?,
            Content::Heartbeat { commit, context } => {
                // The follower will take this commit index without comparing any entry.
                let leadership = history.leadership(id, term)?;
                let acknowledged = leadership.acknowledged.get(&message.to).copied().unwrap_or(0);
                require(commit <= leadership.commit, rule::ANNOUNCES_COMMITTED)?;
                require(
                    commit <= acknowledged,
                    "a heartbeat commits only entries that its receiver has acknowledged",
                )?;
                if let Some(context) = context {
                    self.record_context(context);
                }
            }
            Content::Confirmation { context } => {
                let is_asked = knowledge.confirmable.contains(&(term, context));
                require(is_asked, rule::CONFIRMS_ON_REQUEST)?;
            }
            Content::ReadRequest { context } => self.record_context(context),
            Content::ReadIndex { context, index } => {
                let leadership = history.leadership(id, term)?;
                require(index <= leadership.commit, rule::ANNOUNCES_COMMITTED)?;
                let moment = *self.contexts.get(&context).ok_or(rule::READ_INDEX_IS_NOTED)?;
                let served = knowledge.served.get(&term).ok_or(rule::READ_INDEX_IS_NOTED)?;
                served.check_read_index(leadership, moment, EntryId { index, term })?;
            }
            Content::Committed { entry } => {
                let is_committed = entry.index <= node.memory.commit;
                require(
                    is_committed && node.memory.log.contains(entry),
                    rule::ANNOUNCES_COMMITTED,
                )?;
            }
        }
        self.sent.insert(message);
        Ok(())
    }

    /// Checks and records a message that a node receives.
    pub fn receive(&mut self, actor: Actor<'_>, message: Message) -> Verdict {
        require(self.sent.contains(&message), rule::WAS_SENT)?;
        let knowledge = self.knowledge.entry(actor.id).or_default();
        knowledge.last_received = Some(message);

        // The message was sent, so its context has a moment.
        let moment_of = |context| self.contexts[&context];
        let term = actor.node.memory.term;
        match message.content {
            Content::Heartbeat { context: Some(context), .. } if message.term == term => {
                knowledge.confirmable.insert((term, context));
            }
            Content::Confirmation { context } if message.term == term && actor.is_leader() => {
                let served = knowledge.served.entry(term).or_default();
                let newest = served.confirmations.entry(message.from).or_default();
                *newest = moment_of(context).max(*newest);
                knowledge.count_confirmations(actor);
            }
            Content::ReadRequest { context } => knowledge.note_read(actor, moment_of(context)),
            Content::ReadIndex { context, index } => {
                // The index is of no use to reads that began after the request.
                let moment = moment_of(context);
                for read in knowledge.reads.values_mut().filter(|read| read.moment <= moment) {
                    read.index = Some(read.index.map_or(index, |known| known.min(index)));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn record_context(&mut self, context: u64) {
        self.now += 1;
        self.contexts.entry(context).or_insert(self.now);
    }
}

impl Actor<'_> {
    const fn is_leader(self) -> bool {
        matches!(self.node.role, Role::Leader { .. })
    }

    /// Returns the index up to which a message lets this node commit.
    fn commit_in(self, message: Message) -> u64 {
        let memory = &self.node.memory;
        let is_from_own_leader = message.term == memory.term;
        // A node that has an entry also has the sender's log up to that entry.
        let index_if_present =
            |entry: EntryId| if memory.log.contains(entry) { entry.index } else { 0 };
        match message.content {
            Content::Entries { last, commit, .. } if is_from_own_leader => {
                commit.min(index_if_present(last))
            }
            Content::Snapshot { last } if is_from_own_leader => index_if_present(last),
            Content::Heartbeat { commit, .. } if is_from_own_leader => commit,
            Content::ReadIndex { index, .. } => {
                index_if_present(EntryId { index, term: message.term })
            }
            Content::Committed { entry } => index_if_present(entry),
            _ => 0,
        }
    }
}

impl Knowledge {
    /// On a leader, notes the commit index for the read of a moment.
    fn note_read(&mut self, actor: Actor<'_>, moment: u64) {
        if !actor.is_leader() {
            return;
        }
        let served = self.served.entry(actor.node.memory.term).or_default();
        served.noted.entry(moment).or_insert(actor.node.memory.commit);

        // The leader confirms the read itself, which is all that a sole voter needs.
        let newest = served.confirmations.entry(actor.id).or_default();
        *newest = moment.max(*newest);
        self.count_confirmations(actor);
    }

    /// On a leader, records the newest moment that a majority has confirmed.
    ///
    /// The result stays valid after a change of the configuration, and after the leadership.
    fn count_confirmations(&mut self, actor: Actor<'_>) {
        let served = self.served.get_mut(&actor.node.memory.term);
        let Some(served) = served.filter(|_| actor.is_leader()) else { return };
        for moment in served.confirmations.values() {
            let confirms =
                |voter| voter == actor.id || served.confirmations.get(&voter) >= Some(moment);
            if *moment > served.confirmed && actor.configuration.has_quorum(confirms) {
                served.confirmed = *moment;
            }
        }
    }

    fn answer_read(&mut self, actor: Actor<'_>, request: RequestId, index: u64) -> Verdict {
        let read = self.reads.remove(&request).ok_or(rule::READ_HAS_INDEX)?;
        if read.index.is_some_and(|read_index| read_index <= index) {
            return Ok(());
        }

        // A leader sends itself no message, and may have stepped down since the confirmation.
        let mut verdict = Err(rule::READ_HAS_INDEX);
        for (term, served) in &self.served {
            if served.noted.contains_key(&read.moment) {
                let leadership = actor.history.leadership(actor.id, *term)?;
                let read_index = EntryId { index: index.min(leadership.commit), term: *term };
                verdict = verdict.or(served.check_read_index(leadership, read.moment, read_index));
            }
        }
        verdict
    }
}

impl ServedReads {
    /// Checks that the leader may give an entry of its term as the index for the read of a moment.
    fn check_read_index(&self, leadership: &Leadership, moment: u64, entry: EntryId) -> Verdict {
        let noted = self.noted.get(&moment);
        require(noted.is_some_and(|noted| *noted <= entry.index), rule::READ_INDEX_IS_NOTED)?;

        // A new leader does not know how far earlier leaders have committed.
        require(leadership.log.contains(entry), "a read index is an entry of the leader's term")?;
        require(moment <= self.confirmed, "a majority confirms the leader after a read began")
    }
}
