//! The kind `store.kv.raft`: a store that the cluster replicates with Raft.
//!
//! Entries with the same `namespace` share their data.

use super::fields::{Example, Fields};
use super::nodes::YamlMapping;
use crate::core::types::keyspace::Keyspace;

/// Options of a store that is replicated with Raft (`store.kv.raft`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStoreOptions {
    /// Keyspace of the store in the cluster, called `namespace` in YAML. Raft stores with the same keyspace share data.
    pub keyspace: Keyspace,
}

/// Reads the options of a Raft store. Returns None if `namespace` is missing or invalid.
pub(super) fn read(fields: &mut Fields<'_>) -> Option<RaftStoreOptions> {
    let keyspace = fields
        .required("namespace", Example("deployments"), |value| Keyspace::new(value.text()?))?;
    Some(RaftStoreOptions { keyspace })
}

/// Writes the options of a Raft store as YAML fields.
pub(super) fn write(options: &RaftStoreOptions, yaml: &mut YamlMapping) {
    yaml.add_text("namespace", options.keyspace.as_str());
}
