//! The state of a cluster model: the members, the history and the network.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::abstraction::Abstraction;
use super::history::History;
use super::input::{ClientRequest, Input, Message, hash_of};
use super::member::{Member, Step, StepCache};

/// A state of a cluster model.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct State {
    pub(crate) cluster: Arc<Cluster>,
    /// The messages that can still arrive, sorted by fingerprint. A delivery does not remove one.
    pub(crate) network: Vec<Arc<Message>>,
}

/// A state without its network.
#[derive(Clone, PartialEq, Eq)]
pub struct Cluster {
    pub(crate) members: Vec<Arc<Member>>,
    pub(crate) history: Arc<History>,
    /// Hash of `history`, which is expensive to compute and rarely changes.
    history_hash: u64,
    pub(crate) abstraction: Arc<Abstraction>,
    pub(crate) counts: EventCounts,
}

/// Number of events so far, for each kind that has a bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct EventCounts {
    pub timeouts: u8,
    pub puts: u8,
    pub reads: u8,
    pub changes: u8,
    pub joins: u8,
    pub promotions_after_join: u8,
    pub crashes: u8,
    pub slow_syncs: u8,
}

impl Cluster {
    pub(super) fn new(cache: &StepCache) -> Self {
        let mut members = Vec::new();
        let mut abstraction = Abstraction::initial();
        for node in 0..cache.setup.bounds.node_count() {
            let (member, start) = cache.first_member(node);
            cache.take_abstract_steps(&mut abstraction, &start);
            members.push(member);
        }
        let history = Arc::new(History::new(cache.setup.founder_count()));
        Self {
            members,
            abstraction,
            history_hash: hash_of(&history),
            history,
            counts: EventCounts::default(),
        }
    }

    /// Applies the step of one member, counts its input, and records it in the history.
    pub(super) fn take(&mut self, cache: &StepCache, step: &Step) {
        cache.take_abstract_steps(&mut self.abstraction, &step.abstract_steps);
        self.members[usize::from(step.after.index)] = Arc::clone(&step.after);
        match step.input {
            Input::Timeout => self.counts.timeouts += 1,
            Input::Request(ClientRequest::Put(_)) => self.counts.puts += 1,
            Input::Request(ClientRequest::Read(_)) => self.counts.reads += 1,
            Input::Request(ClientRequest::Change) => self.counts.changes += 1,
            Input::Request(ClientRequest::Add(_)) => self.counts.joins += 1,
            Input::Request(ClientRequest::Promote(_)) => self.counts.promotions_after_join += 1,
            Input::Crash => self.counts.crashes += 1,
            _ => {}
        }

        let old_history = Arc::clone(&self.history);
        self.history.record(step, &self.members);
        if !Arc::ptr_eq(&old_history, &self.history) {
            self.history_hash = hash_of(&self.history);
        }
    }
}

impl Hash for Cluster {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.members, self.history_hash, &self.abstraction, self.counts).hash(hasher);
    }
}

/// One line for each member and message, as the explorer shows them.
impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for member in &self.cluster.members {
            let Member { index, status, log, .. } = &**member;
            let log: Vec<_> = log.iter().map(ToString::to_string).collect();
            let (role, term, commit) = (status.role, status.term, status.commit);
            writeln!(
                f,
                "n{index}: {role:?} in term {term}, committed {commit}: {}",
                log.join(", ")
            )?;
        }
        self.network.iter().try_for_each(|message| writeln!(f, "in the network: {message}"))
    }
}
