//! Puts back what the function of an update could not see.
//!
//! Few languages hold a whole document. Lua has no shapes, JavaScript has one type of number, and a
//! struct has only its own fields. A function in Rust that builds a table from the values of another drops its
//! shape too. So an update compares three documents: the *stored* one, the one that its function has
//! *seen*, and the *new* one that the function has returned.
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

use super::unseen::NullItems;
use super::{ConversionError, Table, TableKey, Value};
use crate::core::types::error::Error;
pub(crate) use identities::Identities;
pub use identities::Moves;
pub(crate) use part::{Part, whole_number};

type Result<T, E = ConversionError> = std::result::Result<T, E>;

/// What a language sees of a document. The default is that of [`Value`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Sight<'a> {
    /// True if the function certainly sees shapes. Otherwise, the new document may still have some.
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
pub fn merge_documents(stored: &Value, seen: &Value, new: &Value) -> Result<Value, Error> {
    let sight =
        Sight { has_shapes: true, has_one_number_type: true, is_typed: true, ..Sight::default() };
    sight.merge(stored, seen, new)
}

/// Merges for JavaScript, which loses only the types of numbers.
///
/// # Errors
/// Those of [`merge_documents`].
pub fn merge_moved(stored: &Value, new: &Value, moves: &Moves) -> Result<Value, Error> {
    let identities = moves.identities(stored, new);
    let sight = Sight {
        has_shapes: true,
        has_one_number_type: true,
        identities: Some(&identities),
        ..Sight::default()
    };
    sight.merge(stored, stored, new)
}

/// Merges for a Rust type. `reread` passes a value through that type.
///
/// A member that the type does not write may still be one that it reads, such as the alias of a field.
/// Such a member goes if it would change what the type reads next time.
#[cfg(feature = "serde")]
pub(crate) fn merge_typed(
    stored: &Value,
    seen: &Value,
    new: &Value,
    reread: impl Fn(&Value) -> Option<Value>,
) -> Result<Value, Error> {
    use std::cell::RefCell;
    use std::collections::BTreeSet;

    let merge = |rewrite: Option<&dyn Fn(&TableKey) -> bool>| {
        Sight { is_typed: true, rewrite, ..Sight::default() }.merge(stored, seen, new)
    };
    let meaning = |value: &Value| reread(value).map(|it| Part::new(&it).fingerprint());
    let is_faithful = |value: &Value| value.looks_like(new) || meaning(value) == meaning(new);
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
type Merged = Option<Value>;

#[derive(Clone, Copy)]
struct Old<'a> {
    stored: Part<'a>,
    seen: Part<'a>,
}

#[derive(Default)]
struct Members(Table);

impl Members {
    fn add(&mut self, key: TableKey, member: Merged) {
        match member {
            Some(value) => self.0.insert(key, value),
            None => self.0.insert_null(key),
        }
    }

    fn finish(mut self, is_list: bool) -> Merged {
        self.0.set_is_list(is_list);
        Some(self.0.into())
    }
}

impl<'a> Sight<'a> {
    /// Returns the document that an update writes. `new` must be within the limit on depth.
    pub fn merge(self, stored: &'a Value, seen: &'a Value, new: &'a Value) -> Result<Value, Error> {
        let old = Old { stored: Part::new(stored), seen: self.visible(Part::new(seen)) };
        let merged = self.part(Some(old), Part::new(new));
        Ok(merged
            .map_err(|error| error.into_error("value"))?
            .expect("a whole document is not null"))
    }

    /// Returns what the function certainly sees of a part.
    const fn visible(self, part: Part<'_>) -> Part<'_> {
        if self.has_shapes { part } else { part.plain() }
    }

    /// Returns the stored table that a new table is, if the language knows it.
    fn origin(self, new: Part<'_>) -> Option<Part<'a>> {
        self.identities?.origin(new)
    }

    fn part(self, old: Option<Old<'a>>, new: Part<'a>) -> Result<Merged> {
        let origin = self.origin(new);
        let old = origin.map(|stored| Old { stored, seen: self.visible(stored) }).or(old);
        if let Some(old) = old.filter(|old| self.is_untouched(*old, new)) {
            return Ok(old.stored.value.cloned());
        }
        if new.table().is_none() {
            let mut scalar = new.value.cloned();
            if !self.has_shapes && old.is_some_and(|old| old.stored.is_bytes()) {
                scalar.iter_mut().for_each(Value::mark_as_bytes);
            }
            return Ok(scalar);
        }
        let Some(old) = old.filter(|old| old.stored.table().and(old.seen.table()).is_some()) else {
            return self.new_table(new);
        };
        let is_same = origin.is_some();
        match old.stored.is_list() {
            true if !new.is_list() && (self.has_shapes || new.plain().is_list()) => {
                self.new_table(new)
            }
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
            return stored.plain() == new.plain();
        }
        match (seen.value, new.value) {
            (Some(Value::Float(_)), Some(Value::Integer(integer))) => {
                self.has_one_number_type && whole_number(seen) == Some(*integer)
            }
            // Inner tables that look alike may have changed places.
            (Some(Value::Table(_)), _) if self.identities.is_some() && stored.has_shape() => {
                stored == new
            }
            _ => seen == new || stored == new,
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
                    members.add(key, member.value.cloned());
                }
            }
        }
        let has_only_items = members.0.null_count() == 0;
        // A table with gaps is a map only for that reason, and a list again when they are closed.
        let is_marked_as_map = stored.table().is_some_and(Table::implies_list);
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
        let Some(length) = last_position(new) else { return self.map(old, new, is_same) };
        let mut members = Members::default();
        for (key, item) in self.items(old, new)? {
            members.add(key, item);
        }
        if !self.has_shapes
            && let Some(stored) = stored.table()
        {
            let keeps_its_end = is_same || last_position(seen).is_some_and(|last| last <= length);
            NullItems::of(stored).restore(&mut members.0, keeps_its_end);
        }
        Ok(members.finish(true))
    }
}

fn has_positions(map: Part<'_>) -> bool {
    map.members().iter().any(|(key, _)| matches!(key, TableKey::Integer(_)))
}

fn last_position(part: Part<'_>) -> Option<usize> {
    super::unseen::last_position(part.members().into_iter().map(|(key, _)| key))
}
