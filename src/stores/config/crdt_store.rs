//! The kind `store.kv.crdt`: a replicated store in which every node accepts writes on its own.
//!
//! Entries with the same `namespace` share their data, and need the same value of `durable`: a node has one durable
//! replica and one in memory, and each namespace belongs to one of them.

use super::fields::{Example, Fields};
use super::nodes::YamlMapping;
use crate::core::types::keyspace::Keyspace;

/// Options of a store that is replicated as a CRDT (`store.kv.crdt`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrdtStoreOptions {
    /// Keyspace of the store in the cluster, called `namespace` in YAML. CRDT stores with the same keyspace share data.
    pub keyspace: Keyspace,
    /// True if each node keeps the data on its disk, so that acknowledged writes survive a crash.
    pub durable: bool,
}

/// Reads the options of a CRDT store. Returns None if `namespace` is missing or invalid.
pub(super) fn read(fields: &mut Fields<'_>) -> Option<CrdtStoreOptions> {
    let keyspace =
        fields.required("namespace", Example("sessions"), |value| Keyspace::new(value.text()?));
    let durable = fields.optional("durable", |value| value.boolean()).unwrap_or(false);
    Some(CrdtStoreOptions { keyspace: keyspace?, durable })
}

/// Writes the options of a CRDT store as YAML fields.
pub(super) fn write(options: &CrdtStoreOptions, yaml: &mut YamlMapping) {
    yaml.add_text("namespace", options.keyspace.as_str());
    yaml.add_unquoted("durable", options.durable);
}
