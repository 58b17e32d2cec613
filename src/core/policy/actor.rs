//! Actors: the users or programs that make calls.

use std::collections::BTreeSet;

use crate::core::types::value::{Table, Value};

/// The user or program that makes a call: an id, groups and metadata.
///
/// The host program sets them, and the engine does not verify them. An actor with an empty id is
/// anonymous. In conditions, its field `actor.id` is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Actor {
    id: String,
    groups: BTreeSet<String>,
    meta: Table,
}

impl Actor {
    /// Creates an actor without id, groups and metadata.
    #[must_use]
    pub fn anonymous() -> Self {
        Self::default()
    }

    /// Creates an actor with an id. An empty id means an anonymous actor.
    #[must_use]
    pub fn new(id: impl Into<String>) -> Self {
        Self { id: id.into(), ..Self::default() }
    }

    /// Adds the actor to a group.
    #[must_use]
    pub fn with_group(mut self, group: impl Into<String>) -> Self {
        self.groups.insert(group.into());
        self
    }

    /// Sets a metadata field. Conditions read it as `actor.meta.NAME`, or `actor.meta.NAME.FIELD`
    /// if the value is a table.
    #[must_use]
    pub fn with_meta(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.meta.insert(name, value);
        self
    }

    /// Returns the id. It is empty for an anonymous actor.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns true if the actor is in at least one of the groups.
    pub(super) fn is_in_any(&self, groups: &BTreeSet<String>) -> bool {
        !self.groups.is_disjoint(groups)
    }

    /// Returns the metadata field at a path of nested tables, or None if it does not exist.
    pub(super) fn meta(&self, path: &[String]) -> Option<&Value> {
        let (first, rest) = path.split_first()?;
        let mut value = self.meta.get(first.as_str())?;
        for name in rest {
            value = value.as_table()?.get(name.as_str())?;
        }
        Some(value)
    }
}
