//! Recognizes the items of a list after a function has inserted, removed, sorted or changed some.
//!
//! A new item continues an old one only if that is certain. The first rule that applies decides:
//! 1. The language knows that they are one table.
//! 2. They look the same. Among several such items, their order or their stored form must settle it.
//! 3. They have the same `id`, and no other remaining item has it.
//!
//! A position proves nothing. The remaining items may have been edited or replaced, so they are
//! written as they are, unless an [`Outline`] shows that an edit would have kept more.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use super::outline::Outline;
use super::{Merged, Old, Part, Result, Sight};
use crate::core::types::value::TableKey;

/// The indexes of the old and the new items that have one content, or one id.
#[derive(Default)]
struct Group {
    old: Vec<usize>,
    new: Vec<usize>,
}

/// Numbers the distinct contents of a list, so that items compare in constant time.
struct Looks {
    groups: Vec<Group>,
    /// For each old item, the index of its group.
    old: Vec<usize>,
    new: Vec<usize>,
}

impl Looks {
    fn new(sight: Sight<'_>, old: &[Old<'_>], new: &[Part<'_>]) -> Self {
        let mut numbers = BTreeMap::new();
        let mut number = |item: Part<'_>| {
            let next = numbers.len();
            *numbers.entry(item.content(sight.has_one_number_type)).or_insert(next)
        };
        let old = Vec::from_iter(old.iter().map(|item| number(item.seen)));
        let new = Vec::from_iter(new.iter().map(|item| number(sight.visible(*item))));
        let mut groups = Vec::from_iter(numbers.values().map(|_| Group::default()));
        old.iter().enumerate().for_each(|(at, look)| groups[*look].old.push(at));
        new.iter().enumerate().for_each(|(at, look)| groups[*look].new.push(at));
        Self { groups, old, new }
    }
}

/// Returns the first places at which `whole` has all of `part` in order, or None if it has not.
fn places_in(whole: &[usize], part: impl Iterator<Item = usize>) -> Option<Vec<usize>> {
    let mut places = 0..whole.len();
    part.map(|look| places.find(|at| whole[*at] == look)).collect()
}

impl<'a> Sight<'a> {
    /// Merges those members of `new` whose key is a position.
    pub(super) fn items(self, list: Old<'a>, new: Part<'a>) -> Result<BTreeMap<TableKey, Merged>> {
        let mut merged = BTreeMap::new();
        let mut tracked = BTreeSet::new();
        let mut keys = Vec::new();
        let mut after = Vec::new();
        for (key, item) in new.items() {
            if let Some(stored) = self.origin(item) {
                tracked.insert(stored.value.map(ptr::from_ref));
                let item = self.part(None, item).map_err(|error| error.at(&key))?;
                merged.insert(key, item);
            } else {
                keys.push(key);
                after.push(item);
            }
        }
        let mut before = self.old_items(list)?;
        before.retain(|old| !tracked.contains(&old.stored.value.map(ptr::from_ref)));

        let origins = self.origins(&before, &after);
        let remaining = if origins.contains(&None) {
            Remaining::new(self, unmatched(&origins, before.len()).map(|at| before[at]))?
        } else {
            Remaining::default()
        };
        for ((key, item), origin) in keys.into_iter().zip(after).zip(origins) {
            let item = match origin {
                Some(at) => self.part(Some(before[at]), item),
                None => {
                    remaining.candidates_for(self, item).check(self, item)?;
                    remaining.all.write(self, item)
                }
            };
            let item = item.map_err(|error| error.at(&key))?;
            merged.insert(key, item);
        }
        Ok(merged)
    }

    /// Returns for each new item the index of the old item that it certainly is.
    fn origins(self, old: &[Old<'_>], new: &[Part<'_>]) -> Vec<Option<usize>> {
        let looks = Looks::new(self, old, new);
        let places_among_additions = places_in(&looks.new, looks.old.iter().copied());
        let mut origins = vec![None; new.len()];
        let mut paired_by_order = Vec::new();
        for group in &looks.groups {
            let Some(first) = group.old.first().map(|at| old[*at]) else { continue };
            let pairs = group.new.iter().zip(&group.old);
            let are_interchangeable = group.old.iter().all(|at| old[*at].stored == first.stored);
            if let Some(equals) = self.equal_items(group, old, new) {
                group.new.iter().zip(equals).for_each(|(new, old)| origins[*new] = Some(old));
            } else if are_interchangeable && group.new.len() <= group.old.len() {
                pairs.for_each(|(new, old)| origins[*new] = Some(*old));
            } else if are_interchangeable && first.stored.table().is_none() {
                // A number or string has no identity, so each copy of it is stored alike.
                group.new.iter().for_each(|new| origins[*new] = Some(group.old[0]));
            } else if let Some(places) = &places_among_additions {
                group.old.iter().for_each(|old| origins[places[*old]] = Some(*old));
            } else if group.new.len() == group.old.len() {
                pairs.for_each(|(new, old)| origins[*new] = Some(*old));
                paired_by_order.extend(&group.new);
            }
        }

        let mut ids: BTreeMap<Vec<u8>, Group> = BTreeMap::new();
        for at in unmatched(&origins, old.len()) {
            if let Some(id) = self.stored_id(old[at]) {
                ids.entry(id).or_default().old.push(at);
            }
        }
        for at in (0..new.len()).filter(|at| origins[*at].is_none()) {
            if let Some(id) = self.id(new[at]) {
                ids.entry(id).or_default().new.push(at);
            }
        }
        for group in ids.values() {
            if let ([old], [new]) = (&group.old[..], &group.new[..]) {
                origins[*new] = Some(*old);
            }
        }

        // A function that has moved any item may also have exchanged those that look the same.
        let staying = origins.iter().flatten().map(|old| looks.old[*old]);
        if places_in(&looks.old, staying).is_none() {
            paired_by_order.into_iter().for_each(|new: usize| origins[new] = None);
        }
        origins
    }

    /// Returns an equal old item for each new item of a group, if these have brought their shapes along.
    fn equal_items(self, group: &Group, old: &[Old<'_>], new: &[Part<'_>]) -> Option<Vec<usize>> {
        if self.has_shapes || !group.new.iter().any(|at| new[*at].has_shape()) {
            return None;
        }
        let mut by_content: BTreeMap<Vec<u8>, Vec<usize>> = BTreeMap::new();
        for at in &group.old {
            by_content.entry(old[*at].stored.content(false)).or_default().push(*at);
        }
        let take_equal = |at: &usize| {
            // Further copies of an item continue the last one.
            let equals = by_content.get_mut(&new[*at].content(false))?;
            if equals.len() > 1 { equals.pop() } else { equals.first().copied() }
        };
        group.new.iter().map(take_equal).collect()
    }

    /// Returns the name and the value of an item's id. Go writes a field without a tag in upper case.
    fn id_member(self, item: Part<'_>) -> Option<(TableKey, Part<'_>)> {
        let names: &[&str] =
            if self.is_typed && self.has_shapes { &["id", "ID", "Id"] } else { &["id"] };
        names.iter().find_map(|name| {
            let key = TableKey::from(*name);
            let id = item.get(&key).filter(|id| id.value.is_some())?;
            Some((key, id))
        })
    }

    fn id(self, item: Part<'_>) -> Option<Vec<u8>> {
        self.id_member(item).map(|(_, id)| self.visible(id).content(self.has_one_number_type))
    }

    /// A default that the type has filled in is no id, because a new item gets it too.
    fn stored_id(self, item: Old<'_>) -> Option<Vec<u8>> {
        self.id_member(item.stored).and_then(|_| self.id(item.seen))
    }

    /// Returns the members that an item has beside its id, or None if it has no others.
    fn beside_id(self, item: Part<'_>) -> Option<Vec<(TableKey, Vec<u8>)>> {
        let (id, _) = self.id_member(item)?;
        let others = self.visible(item).members().into_iter().filter(|(key, _)| *key != id);
        let others = others.map(|(key, member)| (key, member.content(self.has_one_number_type)));
        Some(Vec::from_iter(others)).filter(|others| !others.is_empty())
    }
}

/// Returns the indexes of the old items that no new item continues.
fn unmatched(origins: &[Option<usize>], old_count: usize) -> impl Iterator<Item = usize> + use<> {
    let mut is_matched = vec![false; old_count];
    origins.iter().flatten().for_each(|old| is_matched[*old] = true);
    (0..old_count).filter(move |at| !is_matched[*at])
}

/// The old items that no new item certainly continues.
#[derive(Default)]
struct Remaining {
    all: Outline,
    without_id: Outline,
    /// Ids of the items that have hidden parts, and what these items have beside their ids.
    ids: BTreeSet<Vec<u8>>,
    beside_ids: BTreeSet<Vec<(TableKey, Vec<u8>)>>,
}

impl Remaining {
    fn new<'a>(sight: Sight<'a>, items: impl Iterator<Item = Old<'a>>) -> Result<Self> {
        let mut remaining = Self::default();
        for item in items {
            remaining.all.add(sight, item)?;
            let Some(id) = sight.stored_id(item) else {
                remaining.without_id.add(sight, item)?;
                continue;
            };
            let mut own = Outline::default();
            own.add(sight, item)?;
            if own.has_hidden_parts() {
                remaining.ids.insert(id);
                remaining.beside_ids.extend(sight.beside_id(item.seen));
            }
        }
        Ok(remaining)
    }

    /// Returns the outline of the old items that the function may have edited to get a new one.
    ///
    /// Items with different ids are different items. But if only the id differs, the function may
    /// have renumbered the item.
    fn candidates_for(&self, sight: Sight<'_>, item: Part<'_>) -> &Outline {
        let has_new_id = sight.id(item).is_some_and(|id| !self.ids.contains(&id));
        let may_be_renumbered =
            || sight.beside_id(item).is_some_and(|others| self.beside_ids.contains(&others));
        if has_new_id && !may_be_renumbered() { &self.without_id } else { &self.all }
    }
}
