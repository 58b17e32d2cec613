//! Abstract state of a cluster, and the rules that concern several nodes: majorities, commits and
//! configurations.
//!
//! A step passes three groups of rules: those of this module and `node`, which need only the
//! present state, those of `history`, and those of `messages`. The model checker stores a
//! `RaftSpec` in each of its states. A past would multiply these states, so it uses only the first
//! group.

mod history;
mod messages;
mod node;
mod rule;

use std::collections::{BTreeMap, BTreeSet};

use super::configuration::{Change, Configuration};
use super::event::Event;
use super::log::{AbstractLog, EntryId};
use super::step::{Action, Saved, Step};
use crate::core::raft::RaftId;
use history::History;
use messages::{Actor, Messages};
use node::{AbstractNode, Role, Verdict, require};

const ONLY_VOTER_LEADS: &str = "only a voter leads";

/// Specification of one Raft cluster. The default is the state before any node has started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RaftSpec {
    nodes: BTreeMap<RaftId, AbstractNode>,
    /// Entries that any leader has committed.
    committed: AbstractLog,
    /// Each configuration that a node has applied, by the log index at which it begins.
    configurations: BTreeMap<u64, Configuration>,
    /// True if `history` stays empty.
    ignores_history: bool,
    history: History,
    messages: Messages,
}

impl RaftSpec {
    /// Creates a specification that keeps no past, so that it has few states.
    ///
    /// It trusts each message of an earlier term and each message that a node receives, and does not
    /// know the leader of a term.
    #[must_use]
    pub fn without_history() -> Self {
        Self { ignores_history: true, ..Self::default() }
    }

    /// Takes a step if the rules allow it.
    ///
    /// A step does not show why a follower commits or why a node answers a read. So this method
    /// checks only that both are right; [`Self::take_event`] also checks their reasons.
    ///
    /// # Errors
    /// Returns the rule that forbids the step. The state may then contain a part of the step.
    pub fn take(&mut self, step: &Step) -> Result<(), String> {
        self.take_step(step).map_err(str::to_owned)
    }

    /// Takes an event if the rules allow it. A run uses either this method or [`Self::take`].
    ///
    /// # Errors
    /// Returns the rule that forbids the event. The state may then contain a part of the event.
    pub fn take_event(&mut self, event: &Event) -> Result<(), String> {
        let id = match event {
            Event::Step(step) => {
                self.take(step)?;
                step.node
            }
            Event::Sent(message) => message.from,
            Event::Received(message) => message.to,
        };
        if self.ignores_history {
            return Ok(());
        }

        let node = &*self.nodes.entry(id).or_default();
        let configuration = configuration_at(&self.configurations, node.configured_index());
        let actor = Actor { id, node, configuration, history: &self.history };
        let verdict = match event {
            Event::Step(step) => self.messages.take(actor, &step.action),
            Event::Sent(message) => self.messages.send(actor, *message),
            Event::Received(message) => self.messages.receive(actor, *message),
        };
        verdict.map_err(str::to_owned)
    }

    fn take_step(&mut self, step: &Step) -> Verdict {
        self.take_action(step.node, &step.action)?;
        if self.ignores_history {
            return Ok(());
        }

        if let Action::Apply { entry, changes: Some(_) } = step.action {
            self.history.check_change(entry, self.start_of_configuration(entry.index - 1))?;
        }
        let node = &self.nodes[&step.node];
        let configuration = self.start_of_configuration(node.configured_index());
        self.history.take(step.node, &step.action, node, configuration)
    }

    fn take_action(&mut self, id: RaftId, action: &Action) -> Verdict {
        if let Action::Start { recovered, voters } = action
            && !self.nodes.contains_key(&id)
        {
            return self.first_start(id, recovered, voters);
        }

        let node = self.nodes.entry(id).or_default();
        match *action {
            Action::Start { ref recovered, .. } => node.restart(recovered, &self.committed),
            Action::Write(ref saved) => node.write(saved, &self.committed),
            Action::Sync => node.sync().map(|()| self.update_replicated(id)),

            Action::EnterTerm { term } => node.enter_term(term),
            Action::Campaign { term } => self.campaign(id, term),
            Action::RequestVote { term, last, .. } => node.request_vote(id, term, last),
            Action::Vote { candidate, last } => node.vote(candidate, last),
            Action::GrantVote { to, term } => node.grant_vote(to, term),
            Action::ReceiveVote { from } => {
                if let Role::Candidate { votes } = &mut node.role {
                    votes.insert(from);
                }
                Ok(())
            }
            Action::Lead => self.lead(id),
            Action::StepDown => {
                node.role = Role::Follower;
                Ok(())
            }

            Action::Append { previous, last } => {
                node.append(previous, last)?;
                require(self.configuration_of(id).is_voter(id), ONLY_VOTER_LEADS)
            }
            Action::SendEntries { term, previous, ref entries, commit, .. } => {
                node.send_entries(id, term, (previous, entries), commit)
            }
            Action::Accept { term, previous, ref entries, last } => {
                node.accept(term, (previous, entries), last)
            }
            Action::Restore { snapshot } => node.restore(snapshot, &self.committed),
            Action::Acknowledge { term, index, .. } => node.acknowledge(term, index),
            Action::ReceiveAcknowledgement { from, index } => {
                if let Role::Leader { acknowledged, .. } = &mut node.role
                    && index > acknowledged.get(&from).copied().unwrap_or(0)
                {
                    acknowledged.insert(from, index);
                    self.update_replicated(id);
                }
                Ok(())
            }
            Action::Send { term, .. } => node.send(term),

            Action::Commit { index } => self.commit(id, index),
            Action::Apply { entry, ref changes } => self.apply(id, entry, changes.as_deref()),
            Action::Install { index } => node.install(index),
            Action::Configure(ref configuration) => require(
                configuration == self.configuration_of(id),
                "a configuration changes only as the applied entries say",
            ),

            Action::StartRead { request } => {
                node.reads.insert(request, self.committed.last().index);
                Ok(())
            }
            Action::AnswerRead { request, index } => node.answer_read(request, index),
            Action::Fail { request } => {
                node.reads.remove(&request);
                Ok(())
            }
        }
    }

    fn first_start(&mut self, id: RaftId, recovered: &Saved, voters: &BTreeSet<RaftId>) -> Verdict {
        if self.configurations.is_empty()
            && let Some(first_snapshot) = recovered.snapshot
        {
            self.committed.extend_to(first_snapshot);
            let first = Configuration { voters: voters.clone(), ..Configuration::default() };
            self.configurations.insert(first_snapshot.index, first);
        }
        self.nodes.insert(id, AbstractNode::first_start(recovered, &self.committed)?);
        Ok(())
    }

    fn campaign(&mut self, id: RaftId, term: u64) -> Verdict {
        require(self.configuration_of(id).is_voter(id), "only a voter campaigns")?;
        self.check_changes_are_applied(id)?;
        let node = self.node_mut(id);
        node.enter_term(term)?;
        node.memory.vote = Some(id);
        node.role = Role::Candidate { votes: BTreeSet::from([id]) };
        Ok(())
    }

    /// Checks that a candidate's configuration is at most one change behind its log.
    ///
    /// The majorities of two configurations are only sure to meet if one follows the other.
    fn check_changes_are_applied(&self, id: RaftId) -> Verdict {
        let node = &self.nodes[&id];
        let shared = node.memory.log.common_length(&self.committed);
        let later = self.configurations.range(node.configured_index() + 1..);
        let mut unapplied = later.map(|(index, _)| *index).take_while(|index| *index <= shared);
        let is_committed = |index| index <= node.known_commit();
        require(!unapplied.next().is_some_and(is_committed), rule::CAMPAIGNS_AFTER_CHANGES)?;

        // The message that brought a second change also said that the first one is committed.
        require(unapplied.next().is_none(), rule::CAMPAIGNS_AFTER_CHANGES)
    }

    fn lead(&mut self, id: RaftId) -> Verdict {
        let AbstractNode { role, memory, disk, .. } = &self.nodes[&id];
        let configuration = self.configuration_of(id);
        // A sole voter need not wait for its disk, because no other node can win that term.
        let is_own_vote_safe =
            disk.keeps_vote(memory.term, Some(id)) || configuration.has_quorum(|voter| voter == id);
        let is_elected = match role {
            Role::Candidate { votes } => {
                is_own_vote_safe && configuration.has_quorum(|voter| votes.contains(&voter))
            }
            Role::Follower | Role::Leader { .. } => false,
        };
        require(is_elected, "a leader has the votes of a majority of the voters")?;
        require(self.configuration_of(id).is_voter(id), ONLY_VOTER_LEADS)?;
        self.check_changes_are_applied(id)?;
        self.node_mut(id).role = Role::Leader { acknowledged: BTreeMap::new(), replicated: 0 };
        Ok(())
    }

    /// Records how far a leader may commit. Does nothing on other nodes.
    ///
    /// The recorded index stays valid after a change of the configuration. A leader can commit under
    /// the old and the new configuration in one input, and an observer sees only the final commit index.
    fn update_replicated(&mut self, id: RaftId) {
        let AbstractNode { role, memory, disk, .. } = &self.nodes[&id];
        let Role::Leader { acknowledged, replicated } = role else { return };
        let is_on_majority = |index: &u64| {
            let entry = EntryId { index: *index, term: memory.term };
            self.configuration_of(id).has_quorum(|voter| {
                let has_confirmed = voter == id || acknowledged.get(&voter) >= Some(index);
                has_confirmed
                    && self.nodes.get(&voter).is_some_and(|node| node.disk.log.contains(entry))
            })
        };
        let indexes = acknowledged.values().copied().chain([disk.log.last().index]);
        let highest = indexes.filter(|index| index > replicated).filter(is_on_majority).max();
        if let Some(index) = highest
            && let Role::Leader { replicated, .. } = &mut self.node_mut(id).role
        {
            *replicated = index;
        }
    }

    fn commit(&mut self, id: RaftId, index: u64) -> Verdict {
        let AbstractNode { role, memory, .. } = self.nodes.entry(id).or_default();
        require(index >= memory.commit, "a running node's commit index only grows")?;
        if let Role::Leader { replicated, .. } = role {
            require(
                index <= *replicated,
                "a leader commits only up to an entry of its term that a majority has acknowledged",
            )?;
            if index > self.committed.last().index && self.committed.is_prefix_of(&memory.log) {
                self.committed = memory.log.prefix(index);
            }
        }
        require(
            memory.log.common_length(&self.committed) >= index,
            "all nodes commit the same entries, and a leader commits them first",
        )?;
        memory.commit = index;
        Ok(())
    }

    fn apply(&mut self, id: RaftId, entry: EntryId, changes: Option<&[Change]>) -> Verdict {
        const SAME_CHANGES: &str = "all nodes apply the same membership changes";
        let node = self.nodes.entry(id).or_default();
        // A snapshot has replaced the next entries until the node installs it.
        let is_next = entry.index == node.applied + 1 && node.uninstalled_snapshot.is_none();
        require(is_next, "a node applies entries in order")?;
        require(
            entry.index <= node.memory.commit && self.committed.contains(entry),
            "a node applies only committed entries",
        )?;
        node.applied = entry.index;
        let Some(changes) = changes else {
            return require(!self.configurations.contains_key(&entry.index), SAME_CHANGES);
        };

        // A node that forgot the change in a crash would still need the votes of removed members.
        require(
            node.written().commit >= entry.index,
            "a node writes its commit index when it applies a membership change",
        )?;
        let next = configuration_at(&self.configurations, entry.index - 1).after(changes)?;
        let first_applied = self.configurations.entry(entry.index).or_insert_with(|| next.clone());
        require(*first_applied == next, SAME_CHANGES)?;
        self.update_replicated(id);
        Ok(())
    }

    /// Returns the configuration that a node uses: that of its applied entries or newest snapshot.
    fn configuration_of(&self, id: RaftId) -> &Configuration {
        configuration_at(&self.configurations, self.nodes[&id].configured_index())
    }

    /// Returns the index at which the configuration of an index begins, or 0 if there is none.
    fn start_of_configuration(&self, index: u64) -> u64 {
        self.configurations.range(..=index).next_back().map_or(0, |(start, _)| *start)
    }

    fn node_mut(&mut self, id: RaftId) -> &mut AbstractNode {
        self.nodes.entry(id).or_default()
    }
}

fn configuration_at(configurations: &BTreeMap<u64, Configuration>, index: u64) -> &Configuration {
    static NO_MEMBERS: Configuration = Configuration {
        voters: BTreeSet::new(),
        outgoing: BTreeSet::new(),
        learners: BTreeSet::new(),
    };
    let newest = configurations.range(..=index).next_back();
    newest.map_or(&NO_MEMBERS, |(_, configuration)| configuration)
}
