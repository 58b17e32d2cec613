//! The kind `kv`, which selects the store behind the `KV` API.
//!
//! A configuration has at most one such entry. The engine finds it by its kind, so scripts need not know its id.

use super::entry_id::{EntryId, Reference, Wanted};
use super::fields::{Example, Fields};
use super::nodes::YamlMapping;

/// Configuration entry that selects the store in which the Lua `KV` API keeps its data.
#[derive(Clone, Debug)]
pub struct KvEntry {
    pub(super) store: Reference,
}

impl KvEntry {
    /// Returns the id of the store.
    #[must_use]
    pub fn store(&self) -> &EntryId {
        &self.store.target
    }
}

/// Reads a configuration entry of the kind `kv`. Returns None if `store` is missing or invalid.
pub(super) fn read(fields: &mut Fields<'_>) -> Option<KvEntry> {
    let store = Reference::read(fields, "store", Example("app:deployments"), Wanted::Store)?;
    Some(KvEntry { store })
}

/// Writes the id of the selected store as a YAML field.
pub(super) fn write(store: &str, yaml: &mut YamlMapping) {
    yaml.add_text("store", store);
}
