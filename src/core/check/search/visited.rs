//! Remembers the states that the search has visited.
//!
//! A state is stored as a 128-bit fingerprint of the entries and the placed calls, so its size does
//! not depend on the history. Two states collide with a negligible probability, and a collision
//! cannot make a wrong history pass.
//!
//! The unknown writes that were used to reach a state are stored separately. An unused unknown write
//! never hurts, so a second visit is useless if it has used all unknown writes of an earlier visit.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_128;

/// The node of the empty set of unknown writes.
const ROOT: usize = 0;

/// Returns the fingerprint of up to six numbers. The fingerprint of a set is the XOR of its items.
pub(super) fn fingerprint(numbers: &[u64]) -> u128 {
    let mut bytes = [0; 48];
    for (index, number) in numbers.iter().enumerate() {
        bytes[8 * index..8 * index + 8].copy_from_slice(&number.to_le_bytes());
    }
    xxh3_128(&bytes[..8 * numbers.len()])
}

/// A set of unknown writes: the set of the parent node, and one more action.
#[derive(Clone, Copy)]
struct Node {
    parent: usize,
    action: usize,
}

pub(super) struct Visited {
    /// Fingerprints, each with the node of the unknown writes that were used.
    states: BTreeSet<(u128, usize)>,
    nodes: Vec<Node>,
    /// Node of the unknown writes that are in use now.
    current: usize,
    /// For each unknown write in use, the node that added it.
    node_of: Vec<Option<usize>>,
}

impl Visited {
    pub fn new(action_count: usize) -> Self {
        Self {
            states: BTreeSet::new(),
            nodes: vec![Node { parent: ROOT, action: 0 }],
            current: ROOT,
            node_of: vec![None; action_count],
        }
    }

    pub fn state_count(&self) -> usize {
        self.states.len()
    }

    pub fn push_unknown(&mut self, action: usize) {
        self.nodes.push(Node { parent: self.current, action });
        self.current = self.nodes.len() - 1;
        self.node_of[action] = Some(self.current);
    }

    /// Takes back the last unknown write. `was_stored` is true if a stored state refers to it.
    pub fn pop_unknown(&mut self, was_stored: bool) {
        let Node { parent, action } = self.nodes[self.current];
        self.node_of[action] = None;
        self.current = parent;
        if !was_stored {
            self.nodes.pop();
        }
    }

    /// Stores the current state. Returns false if an earlier visit makes this one useless.
    pub fn insert(&mut self, state: u128, steps_taken: &mut usize) -> bool {
        let mut visits = self.states.range((state, 0)..=(state, usize::MAX)).rev();
        !visits.any(|(_, node)| self.is_in_use(*node, steps_taken))
            && self.states.insert((state, self.current))
    }

    /// Returns true if all unknown writes of the node are in use now.
    fn is_in_use(&self, mut node: usize, steps_taken: &mut usize) -> bool {
        while node != ROOT {
            *steps_taken += 1;
            let Node { parent, action } = self.nodes[node];
            match self.node_of[action] {
                None => return false,
                Some(current) if current == node => break,
                Some(_) => node = parent,
            }
        }
        true
    }
}
