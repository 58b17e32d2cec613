//! Puts back what the function of an update could not see.
//!
//! Few languages hold a whole document. Lua and [`Value`] have no shapes, JavaScript has one type of
//! number, and a struct has only its own fields. So an update compares three documents: the *stored*
//! one, the one that its function has *seen*, and the *new* one that the function has returned.
//!
//! **Invariant:** where the seen and the new document agree, the result is the stored document.
//! Elsewhere it has the new value. Members are matched by name, and the items of a list by [`items`].
//! If the result depends on a match that is not certain, the merge fails.

mod identities;
mod items;
mod outline;
mod part;
mod reordered;

use std::collections::BTreeMap;

use super::shape::implies_list;
use super::{ConversionError, Shape, Table, TableKey, Value};
use crate::core::types::error::Error;
pub(crate) use identities::Identities;
pub use identities::Moves;
pub(crate) use part::Part;

pub(crate) type Document = (Value, Shape);

type Result<T, E = ConversionError> = std::result::Result<T, E>;

/// What a language sees of a document. The default is that of [`Value`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Sight<'a> {
    pub has_shapes: bool,
    /// True if a whole float comes back as an integer.
    pub has_one_number_type: bool,
    /// True if the document has passed through a type of the program.
    pub is_typed: bool,
    /// Set in a language whose tables have an identity.
    pub identities: Option<&'a Identities<'a>>,
    /// If set, all that the type holds is written anew, and this selects the other members that stay.
    pub rewrite: Option<&'a dyn Fn(&TableKey) -> bool>,
}

/// Merges for a type of a language that writes JSON.
///
/// # Errors
/// `INVALID` if list items with hidden parts can't be told apart.
pub fn merge_documents(
    stored: &Document,
    seen: &Document,
    new: &Document,
) -> Result<Document, Error> {
    let sight =
        Sight { has_shapes: true, has_one_number_type: true, is_typed: true, ..Sight::default() };
    let [stored, seen, new] = [stored, seen, new].map(|(value, shape)| Part::new(value, shape));
    sight.merge(stored, seen, new)
}

/// Merges for JavaScript, which loses only the types of numbers.
///
/// # Errors
/// Those of [`merge_documents`].
pub fn merge_moved(stored: &Document, new: &Document, moves: &Moves) -> Result<Document, Error> {
    let identities = moves.identities(stored, new);
    let sight = Sight {
        has_shapes: true,
        has_one_number_type: true,
        identities: Some(&identities),
        ..Sight::default()
    };
    let [stored, new] = [stored, new].map(|(value, shape)| Part::new(value, shape));
    sight.merge(stored, stored, new)
}

/// Merges for a Rust type. `reread` passes a value through that type.
///
/// A member that the type does not write may still be one that it reads, such as the alias of a field.
/// Such a member goes if it would change what the type reads next time.
#[cfg(feature = "serde")]
pub(crate) fn merge_typed(
    stored: Part<'_>,
    seen: &Value,
    new: &Value,
    reread: impl Fn(&Value) -> Option<Value>,
) -> Result<Document, Error> {
    use std::cell::RefCell;
    use std::collections::BTreeSet;

    let merge = |rewrite: Option<&dyn Fn(&TableKey) -> bool>| {
        Sight { is_typed: true, rewrite, ..Sight::default() }.merge(
            stored,
            Part::plain(seen),
            Part::plain(new),
        )
    };
    let meaning = |value: &Value| reread(value).map(|it| Part::plain(&it).fingerprint());
    let is_faithful = |(value, _): &Document| value == new || meaning(value) == meaning(new);
    let exact = merge(None)?;
    if is_faithful(&exact) {
        return Ok(exact);
    }
    let (unseen, mut kept) = (RefCell::new(BTreeSet::new()), BTreeSet::new());
    merge(Some(&|name| {
        unseen.borrow_mut().insert(name.clone());
        false
    }))?;
    // A type that reads one value in different ways, as with the time of day, shows no conflict.
    let is_erratic = meaning(new) != meaning(new);
    for name in unseen.into_inner() {
        let keeps = |member: &TableKey| *member == name || kept.contains(member);
        if is_erratic || is_faithful(&merge(Some(&keeps))?) {
            kept.insert(name);
        }
    }
    merge(Some(&|it| kept.contains(it)))
}

/// A merged part. Null has no value.
type Merged = (Option<Value>, Shape);

#[derive(Clone, Copy)]
struct Old<'a> {
    stored: Part<'a>,
    seen: Part<'a>,
}

#[derive(Default)]
struct Members {
    table: Table,
    shapes: BTreeMap<TableKey, Shape>,
}

impl Members {
    fn add(&mut self, key: TableKey, (value, shape): Merged) {
        if shape != Shape::Implied {
            self.shapes.insert(key.clone(), shape);
        }
        if let Some(value) = value {
            self.table.insert(key, value);
        }
    }

    fn has(&self, key: &TableKey) -> bool {
        self.table.get(key.clone()).is_some() || self.shapes.contains_key(key)
    }

    fn finish(self, is_list: bool) -> Merged {
        let shape = if is_list { Shape::list } else { Shape::map }(&self.table, self.shapes);
        (Some(self.table.into()), shape)
    }
}

impl<'a> Sight<'a> {
    /// Returns the document that an update writes. `new` must be within the limit on depth.
    pub fn merge(self, stored: Part<'a>, seen: Part<'a>, new: Part<'a>) -> Result<Document, Error> {
        let merged = self.part(Some(Old { stored, seen }), new);
        let (value, shape) = merged.map_err(|error| error.into_error("value"))?;
        Ok((value.expect("a whole document is not null"), shape))
    }

    /// Returns the stored table that a new table is, if the language knows it.
    fn origin(self, new: Part<'_>) -> Option<Part<'a>> {
        self.identities?.origin(new)
    }

    fn part(self, old: Option<Old<'a>>, new: Part<'a>) -> Result<Merged> {
        let origin = self.origin(new);
        let as_seen = |stored: Part<'a>| {
            if self.has_shapes { stored } else { Part { shape: &Shape::Implied, ..stored } }
        };
        let old = origin.map(|stored| Old { stored, seen: as_seen(stored) }).or(old);
        if let Some(old) = old.filter(|old| self.is_untouched(*old, new)) {
            return Ok(copy(old.stored));
        }
        if new.table().is_none() {
            let stays_bytes = !self.has_shapes
                && new.value.is_some_and(|it| it.as_str().is_some())
                && old.is_some_and(|old| *old.stored.shape == Shape::Bytes);
            return Ok(copy(if stays_bytes { Part { shape: &Shape::Bytes, ..new } } else { new }));
        }
        let Some(old) = old.filter(|old| old.stored.table().and(old.seen.table()).is_some()) else {
            return self.new_table(new);
        };
        let is_same = origin.is_some();
        match old.stored.is_list() {
            true if self.has_shapes && !new.is_list() => self.new_table(new),
            true => self.list(old, new, is_same),
            false
                if new.is_list() && (self.has_shapes || !has_positions(old.stored)) && !is_same =>
            {
                self.new_table(new)
            }
            false => self.map(old, new, is_same),
        }
    }

    fn is_untouched(self, Old { stored, seen }: Old<'_>, new: Part<'_>) -> bool {
        if self.rewrite.is_some() {
            return stored.value == new.value;
        }
        match (seen.value, new.value) {
            (Some(Value::Float(_)), Some(Value::Integer(integer))) => {
                self.has_one_number_type && part::whole_number(seen) == Some(*integer)
            }
            // Inner tables that look alike may have changed places.
            (Some(Value::Table(_)), _)
                if self.identities.is_some() && *stored.shape != Shape::Implied =>
            {
                false
            }
            _ => seen == new,
        }
    }

    /// Copies a table that continues no stored one. Its inner tables may still do so.
    fn new_table(self, new: Part<'a>) -> Result<Merged> {
        let mut members = Members::default();
        for (key, member) in new.members() {
            let merged = self.part(None, member).map_err(|error| error.at(&key))?;
            members.add(key, merged);
        }
        Ok(members.finish(new.is_list()))
    }

    /// `is_same` says that `new` is known to be the very table that the function has got.
    fn map(self, old: Old<'a>, new: Part<'a>, is_same: bool) -> Result<Merged> {
        let Old { stored, seen } = old;
        // The items of a list that has got a named member may still have moved.
        let mut items = if stored.is_list() { self.items(old, new)? } else { BTreeMap::new() };
        let mut unseen = stored.members();
        unseen.retain(|(key, _)| seen.get(key).is_none() && new.get(key).is_none());
        let (mut members, mut shares_a_name) = (Members::default(), false);
        for (key, member) in new.members() {
            let name = self.stored_name(stored, &mut unseen, &key);
            shares_a_name |= stored.get(&name).is_some();
            if let Some(item) = items.remove(&key) {
                members.add(key, item);
                continue;
            }
            let old = match (stored.get(&name), seen.get(&key)) {
                (Some(stored), Some(seen)) => Some(Old { stored, seen }),
                // The type has filled in a default.
                (None, Some(seen)) if seen == member && self.rewrite.is_none() => continue,
                _ => None,
            };
            members.add(name, self.part(old, member).map_err(|error| error.at(&key))?);
        }
        for (removed, _) in seen.members().iter().filter(|(key, _)| new.get(key).is_none()) {
            self.stored_name(stored, &mut unseen, removed);
        }

        // A table that has nothing in common with the old one replaces it, nulls included.
        let is_emptied = self.identities.is_none() && new.table().is_some_and(Table::is_empty);
        if is_same
            || self.is_typed
            || shares_a_name
            || is_emptied
            || seen.table().is_some_and(Table::is_empty)
        {
            for (key, member) in unseen {
                if self.rewrite.is_none_or(|keeps| keeps(&key)) {
                    members.add(key, copy(member));
                }
            }
        }
        let has_only_items = members.shapes.values().all(|it| *it != Shape::Null);
        // A table with gaps is a map only for that reason, and a list again when they are closed.
        let is_marked_as_map = stored.table().is_some_and(implies_list);
        Ok(members.finish(new.is_list() && has_only_items && !is_marked_as_map))
    }

    /// Returns the name under which a member is stored, and removes it from `unseen`. Go ignores its case.
    fn stored_name(
        self,
        stored: Part<'_>,
        unseen: &mut Vec<(TableKey, Part<'_>)>,
        key: &TableKey,
    ) -> TableKey {
        if self.has_shapes
            && let (TableKey::String(name), None) = (key, stored.get(key))
            && let Some(at) = unseen.iter().position(
                |(it, _)| matches!(it, TableKey::String(it) if it.eq_ignore_ascii_case(name)),
            )
        {
            return unseen.swap_remove(at).0;
        }
        key.clone()
    }

    /// Merges a stored list. It becomes a map if the new table has a key that is no position.
    fn list(self, old: Old<'a>, new: Part<'a>, is_same: bool) -> Result<Merged> {
        let Old { stored, seen } = old;
        let (before, after) = (seen.members(), new.members());
        let Some(mut length) = last_position(&after) else { return self.map(old, new, is_same) };
        let stored_length = stored.members().len();
        let gaps = length - after.len();
        // Without shapes, a null is a gap. A table without nulls that gets a gap may well be a map of numbers.
        let has_nulls = stored.table().is_some_and(|table| table.len() < stored_length);
        let gaps_max = if has_nulls { stored_length } else { 0 };
        let is_list = gaps <= gaps_max;

        let mut members = Members::default();
        for (key, item) in self.items(old, new)? {
            members.add(key, item);
        }
        if is_list && !self.has_shapes {
            let key = |position: usize| TableKey::Integer(position as i64);
            let keeps_its_end =
                is_same || last_position(&before).is_some_and(|last| last <= length);
            while keeps_its_end && stored.get(&key(length + 1)).is_some_and(|it| it.value.is_none())
            {
                length += 1;
            }
            for key in (1..=length).map(key) {
                if !members.has(&key) {
                    members.add(key, (None, Shape::Null));
                }
            }
        }
        Ok(members.finish(is_list))
    }
}

fn copy(part: Part<'_>) -> Merged {
    (part.value.cloned(), part.shape.clone())
}

fn has_positions(map: Part<'_>) -> bool {
    map.members().iter().any(|(key, _)| matches!(key, TableKey::Integer(_)))
}

/// Returns the greatest key, or None if a key is no position.
fn last_position(members: &[(TableKey, Part<'_>)]) -> Option<usize> {
    members.iter().try_fold(0, |last, (key, _)| match key {
        TableKey::Integer(position @ 1..) => Some(usize::try_from(*position).ok()?.max(last)),
        _ => None,
    })
}
