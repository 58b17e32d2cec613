//! Which tables of a new document are the very tables that the function has got.
//!
//! Lua and JavaScript know that. Such a table keeps its hidden parts wherever the function moves it.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use super::Part;
use crate::core::types::value::{TableKey, Value};

/// Pairs of a new and a stored table, by their addresses within the two documents.
#[derive(Default)]
pub(crate) struct Identities<'a> {
    origins: BTreeMap<*const Value, Part<'a>>,
    kept: BTreeSet<*const Value>,
}

impl<'a> Identities<'a> {
    pub fn add(&mut self, new: &Value, stored: Part<'a>) {
        self.origins.insert(ptr::from_ref(new), stored);
        self.kept.extend(stored.value.map(ptr::from_ref));
    }

    /// Returns the stored table that a part of the new document is.
    pub(super) fn origin(&self, new: Part<'_>) -> Option<Part<'a>> {
        self.origins.get(&ptr::from_ref(new.value?)).copied()
    }

    /// Returns true if the new document has a stored table anywhere.
    pub(super) fn is_kept(&self, stored: Part<'_>) -> bool {
        stored.value.is_some_and(|value| self.kept.contains(&ptr::from_ref(value)))
    }
}

/// Identities as a language outside this crate reports them.
///
/// The root of a document has the number 0. Its other tables follow from 1, each as the number of
/// its parent and its key there.
#[derive(Debug, Default)]
pub struct Moves {
    /// Tables of the stored document.
    pub stored: Vec<(usize, TableKey)>,
    /// Tables of the new document.
    pub new: Vec<(usize, TableKey)>,
    /// Numbers of a new table and of the stored table that it is.
    pub same: Vec<(usize, usize)>,
}

impl Moves {
    pub(super) fn identities<'a>(&self, stored: &'a Value, new: &Value) -> Identities<'a> {
        let stored = tables(stored, &self.stored);
        let new = tables(new, &self.new);
        let mut identities = Identities::default();
        for (new_number, stored_number) in &self.same {
            if let Some(Some(Part { value: Some(new), .. })) = new.get(*new_number)
                && let Some(Some(stored)) = stored.get(*stored_number)
            {
                identities.add(new, *stored);
            }
        }
        identities
    }
}

/// Returns the tables by their numbers. A place that holds none gets None.
fn tables<'a>(document: &'a Value, places: &[(usize, TableKey)]) -> Vec<Option<Part<'a>>> {
    let mut tables = vec![Some(Part::new(document))];
    for (parent, key) in places {
        let member = tables.get(*parent).and_then(|parent| (*parent)?.get(key));
        tables.push(member.filter(|member| member.table().is_some()));
    }
    tables
}
