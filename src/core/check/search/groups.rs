//! Splits the calls into groups that share no keys.
//!
//! A history is linearizable if each group is. Only transactions and lists connect keys.

use std::collections::BTreeMap;

use super::steps::Action;

/// Returns the groups, smallest first. The calls of each group are sorted by their start.
pub(super) fn split(mut actions: Vec<Action>, key_count: usize) -> Vec<Vec<Action>> {
    let mut sets = DisjointSets { parents: (0..key_count).collect() };
    // For each key, the end of the longest range of keys that starts there.
    let mut range_ends = vec![0; key_count];
    for action in &actions {
        for keys in action.steps.iter().map(|step| step.keys()) {
            let start = keys.start as usize;
            sets.join(first_key(action), start);
            range_ends[start] = range_ends[start].max(keys.end as usize);
        }
    }
    let mut covered_end = 0;
    for (key, range_end) in range_ends.into_iter().enumerate() {
        if key < covered_end {
            sets.join(key - 1, key);
        }
        covered_end = covered_end.max(range_end);
    }

    actions.sort_by_key(|action| action.call.called_at);
    let mut groups: BTreeMap<usize, Vec<Action>> = BTreeMap::new();
    for action in actions {
        groups.entry(sets.root(first_key(&action))).or_default().push(action);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(Vec::len);
    groups
}

fn first_key(action: &Action) -> usize {
    action.steps[0].keys().start as usize
}

/// Union-find over keys.
struct DisjointSets {
    parents: Vec<usize>,
}

impl DisjointSets {
    fn root(&mut self, mut key: usize) -> usize {
        while self.parents[key] != key {
            self.parents[key] = self.parents[self.parents[key]];
            key = self.parents[key];
        }
        key
    }

    fn join(&mut self, one: usize, other: usize) {
        let (one, other) = (self.root(one), self.root(other));
        self.parents[other] = one;
    }
}
