//! [`Outline`], which tells whether it matters if a function has edited list items or replaced them.
//!
//! An edited item keeps its hidden parts, and a replacement starts without them. Comparing each new
//! item with each old one would take quadratic time. So the old items are laid over each other, and
//! each new item is compared with the result.

use std::collections::{BTreeMap, BTreeSet};

use super::part::whole_number;
use super::{Members, Merged, Old, Part, Result, Sight};
use crate::core::types::value::{ConversionError, TableKey, Value};

/// Stands for all integer keys, because the items of an inner list may have moved too.
const ANY_POSITION: TableKey = TableKey::Integer(0);

/// Bounds for the message, because a stored document can have very many and very long names.
const NAMES_MAX: usize = 10;
const NAME_BYTES_MAX: usize = 80;

/// What any of several old items has at one place, beyond what the function has seen there.
#[derive(Default, PartialEq)]
pub(super) struct Outline {
    /// Names of nulls, and of fields that the type lacks.
    unseen: BTreeSet<TableKey>,
    /// Contents that are stored in another form, such as the 1 that is stored as `1.0`.
    disguised: BTreeSet<Vec<u8>>,
    has_bytes: bool,
    has_list: bool,
    has_empty_list: bool,
    has_map: bool,
    /// True for a map with the keys 1 to n, which looks like a list.
    has_numbered_map: bool,
    /// Stored names of the members that Go writes in another case.
    spellings: BTreeMap<TableKey, TableKey>,
    inner: BTreeMap<TableKey, Self>,
}

impl Outline {
    /// Lays a part of an old item over the others.
    pub fn add<'a>(&mut self, sight: Sight<'a>, old: Old<'a>) -> Result<()> {
        let Old { stored, seen } = old;
        // A table that the function has moved elsewhere has taken its hidden parts along.
        if sight.identities.is_some_and(|identities| identities.is_kept(stored)) {
            return Ok(());
        }
        let Some(table) = seen.table().and(stored.table()) else {
            self.has_bytes |= !sight.has_shapes && stored.is_bytes();
            if stored.plain() != seen.plain() {
                self.disguised.insert(seen.content(false));
            } else if let Some(integer) = whole_number(stored).filter(|_| sight.has_one_number_type)
            {
                self.disguised.insert(Part::new(&Value::Integer(integer)).content(false));
            }
            return Ok(());
        };

        let mut unseen = stored.members();
        unseen.retain(|(key, _)| seen.get(key).is_none());
        if stored.is_list() {
            self.has_list |= !sight.has_shapes;
            self.has_empty_list |= !sight.has_shapes && table.is_empty();
            // An edited list keeps its nulls, but not the items that the type has dropped.
            unseen.retain(|(_, item)| item.value.is_none());
            for item in sight.old_items(old)? {
                self.add_inner(sight, ANY_POSITION, item)?;
            }
        } else {
            // Rust stores an empty `Vec` as `{}`, so that says nothing against a list.
            let may_be_list = sight.is_typed && table.is_empty();
            self.has_map |= !sight.has_shapes && !may_be_list;
            self.has_numbered_map |= !sight.has_shapes && table.implies_list();
            for (key, seen) in seen.members() {
                let name = sight.stored_name(stored, &mut unseen, &key);
                let Some(stored) = stored.get(&name) else { continue };
                self.add_inner(sight, place(&key), Old { stored, seen })?;
                if name != key {
                    self.spellings.insert(key, name);
                }
            }
        }
        self.unseen.extend(unseen.into_iter().map(|(key, _)| key));
        Ok(())
    }

    fn add_inner<'a>(&mut self, sight: Sight<'a>, place: TableKey, old: Old<'a>) -> Result<()> {
        let mut inner = self.inner.remove(&place).unwrap_or_default();
        inner.add(sight, old)?;
        // Most members hide nothing, and need no memory.
        if inner != Self::default() {
            self.inner.insert(place, inner);
        }
        Ok(())
    }

    pub fn has_hidden_parts(&self) -> bool {
        self.has_bytes
            || self.has_empty_list
            || self.has_numbered_map
            || !self.unseen.is_empty()
            || !self.disguised.is_empty()
            || self.inner.values().any(Self::has_hidden_parts)
    }

    /// Fails if a new item would keep hidden parts as an edit of one of the old items.
    pub fn check(&self, sight: Sight<'_>, item: Part<'_>) -> Result<()> {
        if !self.affects(sight, item) {
            return Ok(());
        }
        let mut names = Vec::new();
        self.collect_names("item", &mut names);
        if names.len() > NAMES_MAX {
            names.truncate(NAMES_MAX);
            names.push("...".to_owned());
        }
        let remedy = if sight.is_typed {
            " add the fields to your type,"
        } else if sight.identities.is_some() {
            " change the items in place,"
        } else {
            ""
        };
        Err(ConversionError::new(format!(
            "the update can't tell which items the function has edited, moved or replaced, and they \
             have parts that it can't see ({}); give each item a unique field \"id\",{remedy} or \
             remove and add items in separate updates",
            names.join(", ")
        )))
    }

    fn affects(&self, sight: Sight<'_>, new: Part<'_>) -> bool {
        if sight.origin(new).is_some() {
            return false;
        }
        if !self.disguised.is_empty() && self.disguised.contains(&new.content(false)) {
            return true;
        }
        let Some(table) = new.table() else {
            return self.has_bytes
                && !new.is_bytes()
                && new.value.and_then(Value::as_str).is_some();
        };
        let is_kind_in_doubt = if table.is_empty() {
            self.has_empty_list && self.has_map && !new.has_shape()
        } else {
            self.has_numbered_map && new.is_list()
        };
        is_kind_in_doubt
            || self.unseen.iter().any(|key| new.get(key).is_none())
            || new.members().into_iter().any(|(key, member)| {
                self.inner.get(&place(&key)).is_some_and(|inner| inner.affects(sight, member))
            })
    }

    /// Adds the paths of the hidden parts, until there are more than a message shows.
    fn collect_names(&self, path: &str, names: &mut Vec<String>) {
        let extended = |step: &str| {
            let mut path = format!("{path}{step}");
            path.truncate(path.floor_char_boundary(NAME_BYTES_MAX));
            path
        };
        let hides_kind = self.has_numbered_map || (self.has_empty_list && self.has_map);
        if hides_kind || self.has_bytes || !self.disguised.is_empty() {
            names.push(path.to_owned());
        }
        names.extend(self.unseen.iter().take(NAMES_MAX + 1).map(|key| extended(&key.path_step())));
        for (key, inner) in &self.inner {
            if names.len() > NAMES_MAX {
                return;
            }
            let step = if *key == ANY_POSITION { "[]".to_owned() } else { key.path_step() };
            inner.collect_names(&extended(&step), names);
        }
    }

    /// Returns a part of a new item as the function has returned it.
    ///
    /// The part follows the old items only in what needs no identity: an empty table is a list where
    /// they all have lists, and names keep their case. Otherwise a program that has emptied a list
    /// would change its kind, or fail on its own data.
    pub fn write<'a>(&self, sight: Sight<'a>, new: Part<'a>) -> Result<Merged> {
        let Some(table) = new.table().filter(|_| sight.origin(new).is_none()) else {
            return sight.part(None, new);
        };
        let mut members = Members::default();
        for (key, member) in new.members() {
            let merged = match self.inner.get(&place(&key)) {
                Some(inner) => inner.write(sight, member),
                None => sight.part(None, member),
            };
            let merged = merged.map_err(|error| error.at(&key))?;
            let spelling = self.spellings.get(&key).filter(|name| new.get(name).is_none());
            members.add(spelling.cloned().unwrap_or(key), merged);
        }
        Ok(members.finish(new.is_list() || (table.is_empty() && self.has_list && !self.has_map)))
    }
}

fn place(key: &TableKey) -> TableKey {
    if matches!(key, TableKey::Integer(_)) { ANY_POSITION } else { key.clone() }
}
