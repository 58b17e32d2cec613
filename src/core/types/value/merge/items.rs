//! Recognizes the items of a list after a function has inserted, removed, sorted or changed some.
//!
//! Each old item continues as at most one new item. The first rule that applies decides:
//! 1. The items are equal, and at the same distance from the start or the end of an unchanged stretch.
//! 2. The items are equal.
//! 3. The items share the most members that no other item has, such as an id.
//! 4. The items follow the same item.

use std::collections::BTreeSet;

use super::Part;
use crate::core::types::value::TableKey;

/// Fingerprints, each with the index of an item.
type Index = BTreeSet<(u64, usize)>;

struct Pairs {
    /// For each new item, the index of the old one.
    origins: Vec<Option<usize>>,
    is_taken: Vec<bool>,
}

impl Pairs {
    fn offer(&mut self, new: usize, old: usize) {
        if self.origins[new].is_none() && self.is_taken.get(old) == Some(&false) {
            (self.origins[new], self.is_taken[old]) = (Some(old), true);
        }
    }

    /// Returns the old item that a new one is, unless it has moved away from its predecessor.
    fn expected(&self, new: usize) -> usize {
        new.checked_sub(1).and_then(|it| self.origins[it]).map_or(new, |old| old + 1)
    }
}

/// Returns for each new item the index of the old item that it continues.
pub(super) fn origins(
    old: &[(TableKey, Part<'_>)],
    new: &[(TableKey, Part<'_>)],
) -> Vec<Option<usize>> {
    let mut pairs = Pairs { origins: vec![None; new.len()], is_taken: vec![false; old.len()] };
    let [before, after] =
        [old, new].map(|items| Vec::from_iter(items.iter().map(|it| it.1.fingerprint())));

    for at in 0..old.len().min(new.len()) {
        if before[at] == after[at] {
            pairs.offer(at, at);
        } else if old.len() != new.len() {
            break;
        }
    }
    let from_the_end = (0..new.len()).rev().zip((0..old.len()).rev());
    for (new, old) in from_the_end.take_while(|(new, old)| after[*new] == before[*old]) {
        pairs.offer(new, old);
    }

    let mut free = Index::new();
    free.extend(before.into_iter().zip(0..).filter(|(_, at): &(u64, usize)| !pairs.is_taken[*at]));
    for (at, print) in after.into_iter().enumerate() {
        let equal = owners(&free, print).next();
        if let (None, Some(old)) = (pairs.origins[at], equal) {
            free.remove(&(print, old));
            pairs.offer(at, old);
        }
    }

    if !free.is_empty() {
        pair_by_members(&mut pairs, old, new);
    }
    (0..new.len()).for_each(|at| pairs.offer(at, pairs.expected(at)));
    pairs.origins
}

fn pair_by_members(pairs: &mut Pairs, old: &[(TableKey, Part<'_>)], new: &[(TableKey, Part<'_>)]) {
    let [before, after] = [old, new].map(|items| {
        let mut index = Index::new();
        for (at, (_, item)) in items.iter().enumerate() {
            index.extend(item.member_prints().into_iter().map(|print| (print, at)));
        }
        index
    });
    let mut votes = vec![0_usize; old.len()];
    for (at, (_, item)) in new.iter().enumerate() {
        let is_unique =
            |print: &u64| [&before, &after].iter().all(|it| owners(it, *print).nth(1).is_none());
        let shared = item.member_prints().into_iter().filter(is_unique);
        let candidates = shared.filter_map(|print| owners(&before, print).next());
        let candidates = Vec::from_iter(candidates.filter(|old| !pairs.is_taken[*old]));
        candidates.iter().for_each(|old| votes[*old] += 1);
        if let Some(old) =
            candidates.iter().max_by_key(|old| (votes[**old], **old == pairs.expected(at)))
        {
            pairs.offer(at, *old);
        }
        candidates.iter().for_each(|old| votes[*old] = 0);
    }
}

fn owners(index: &Index, print: u64) -> impl Iterator<Item = usize> {
    index.range((print, 0)..=(print, usize::MAX)).map(|(_, at)| *at)
}
