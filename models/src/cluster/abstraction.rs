//! Checks the steps of all nodes against the abstract model of Raft, `plimsoll::raft::steps`.
//!
//! The simulators also check the rules that need the past of a run, which would multiply the states.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex};

use plimsoll::raft::steps::{RaftSpec, Step};

use super::entry::node_index;
use super::input::hash_of;

/// The abstract state of a cluster, or a description of the first rule that a node has broken.
#[derive(Debug, PartialEq, Eq)]
pub struct Abstraction {
    state: Result<RaftSpec, String>,
    fingerprint: u64,
}

/// The abstract steps that a node takes for one input.
#[derive(Debug)]
pub struct AbstractSteps {
    steps: Vec<Step>,
    fingerprint: u64,
}

/// The abstract states and transitions that a search has computed so far.
#[derive(Debug, Default)]
pub struct AbstractionCache(Mutex<Tables>);

#[derive(Debug, Default)]
struct Tables {
    states: HashMap<u64, Arc<Abstraction>>,
    /// States by the fingerprints of the previous state and of the steps.
    successors: HashMap<(u64, u64), Arc<Abstraction>>,
}

impl Abstraction {
    /// Returns the state before any node has started.
    pub fn initial() -> Arc<Self> {
        Arc::new(Self::new(Ok(RaftSpec::without_history())))
    }

    fn new(state: Result<RaftSpec, String>) -> Self {
        Self { fingerprint: hash_of(&state), state }
    }

    fn after(&self, steps: &[Step]) -> Result<RaftSpec, String> {
        let mut spec = self.state.clone()?;
        for step in steps {
            let node = node_index(step.node);
            spec.take(step).map_err(|rule| format!("n{node} breaks the rule that {rule}"))?;
        }
        Ok(spec)
    }

    pub fn broken_rule(&self) -> Option<&String> {
        self.state.as_ref().err()
    }
}

impl Hash for Abstraction {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fingerprint.hash(hasher);
    }
}

impl AbstractSteps {
    pub fn new(steps: Vec<Step>) -> Self {
        Self { fingerprint: hash_of(&steps), steps }
    }
}

impl AbstractionCache {
    pub fn after(&self, before: &Abstraction, steps: &AbstractSteps) -> Arc<Abstraction> {
        let Tables { states, successors } =
            &mut *self.0.lock().expect("no thread panics with the lock");
        let successor = successors.entry((before.fingerprint, steps.fingerprint));
        Arc::clone(successor.or_insert_with(|| {
            let after = Abstraction::new(before.after(&steps.steps));
            Arc::clone(states.entry(after.fingerprint).or_insert_with(|| Arc::new(after)))
        }))
    }
}
