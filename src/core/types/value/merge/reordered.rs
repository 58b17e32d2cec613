//! Finds the stored item behind each item that a function has seen.
//!
//! Usually both have one position. But a type may sort its items or drop some, as a set does. It may
//! also omit, add and convert fields, so items are compared only by the fields that it leaves intact.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::part::hash;
use super::{Old, Part, Result, Sight};
use crate::core::types::value::{ConversionError, TableKey};

/// A number, string or boolean within an item, as hashes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Leaf {
    path: u64,
    value: u64,
}

impl Sight<'_> {
    /// Returns the items of a stored list in the order in which the function has seen them.
    pub(super) fn old_items(self, Old { stored, seen }: Old<'_>) -> Result<Vec<Old<'_>>> {
        if !self.is_typed || !seen.is_list() || stored.plain() == seen.plain() {
            let pair = |(key, seen)| Some(Old { stored: stored.get(&key)?, seen });
            return Ok(seen.items().into_iter().filter_map(pair).collect());
        }
        let stored = stored.items().into_iter().map(|(_, item)| item);
        let stored = Vec::from_iter(stored.filter(|item| self.has_shapes || item.value.is_some()));
        let seen = Vec::from_iter(seen.items().into_iter().map(|(_, item)| item));

        // A field is intact if the whole list has the same values in it, apart from dropped items.
        let mut surpluses: BTreeMap<Leaf, isize> = BTreeMap::new();
        for (items, step) in [(&stored, 1), (&seen, -1)] {
            for leaf in items.iter().flat_map(|item| leaves(*item)) {
                *surpluses.entry(leaf).or_default() += step;
            }
        }
        let has_dropped_items = seen.len() < stored.len();
        surpluses.retain(|_, surplus| *surplus < 0 || (*surplus > 0 && !has_dropped_items));
        let seen_leaves = seen.iter().flat_map(|item| leaves(*item));
        let mut intact_paths = BTreeSet::from_iter(seen_leaves.map(|leaf| leaf.path));
        for leaf in surpluses.keys() {
            intact_paths.remove(&leaf.path);
        }
        let intact = |item: Part<'_>| {
            let mut leaves = leaves(item);
            leaves.retain(|leaf| intact_paths.contains(&leaf.path));
            leaves.sort_unstable();
            leaves
        };

        let mut free: BTreeMap<Vec<Leaf>, VecDeque<Part<'_>>> = BTreeMap::new();
        for item in &stored {
            free.entry(intact(*item)).or_default().push_back(*item);
        }
        let mut pair = |seen| Some(Old { stored: free.get_mut(&intact(seen))?.pop_front()?, seen });
        let items = Vec::from_iter(seen.iter().filter_map(|item| pair(*item)));
        if items.len() < stored.len().min(seen.len()) {
            return Err(ConversionError::new(
                "the type drops or reorders items and changes their fields, so the update can't \
                 tell them apart; read the list into a type that keeps all items in their order",
            ));
        }
        Ok(items)
    }
}

fn leaves(item: Part<'_>) -> Vec<Leaf> {
    let mut leaves = Vec::new();
    let mut open = vec![(0, item)];
    while let Some((path, part)) = open.pop() {
        if part.table().is_none() && part.value.is_some() {
            leaves.push(Leaf { path, value: part.fingerprint() });
        }
        for (key, member) in part.members() {
            // Only names count, because an inner list may be a set too.
            let name = if let TableKey::String(name) = &key { Some(name) } else { None };
            open.push((hash(&(path, name)), member));
        }
    }
    leaves
}
