//! Former names in `limits`.

use crate::core::types::limits;

/// Former name of [`limits::RAFT_UNSYNCED_WRITES_MAX`].
#[deprecated(note = "renamed to `RAFT_UNSYNCED_WRITES_MAX`")]
pub const RAFT_PERSISTS_MAX: usize = limits::RAFT_UNSYNCED_WRITES_MAX;

/// Former name of [`limits::CRDT_TRIE_NODES_PER_MESSAGE_MAX`].
#[deprecated(note = "renamed to `CRDT_TRIE_NODES_PER_MESSAGE_MAX`")]
pub const CRDT_PATHS_MAX: usize = limits::CRDT_TRIE_NODES_PER_MESSAGE_MAX;

/// Former name of [`limits::CRDT_PENDING_RECORDS_MAX`].
#[deprecated(note = "renamed to `CRDT_PENDING_RECORDS_MAX`")]
pub const CRDT_RECORDS_MAX: usize = limits::CRDT_PENDING_RECORDS_MAX;

/// Former name of [`limits::CRDT_QUEUED_IDS_PER_KEY_MAX`].
#[deprecated(note = "renamed to `CRDT_QUEUED_IDS_PER_KEY_MAX`")]
pub const CRDT_SUPERSEDED_MAX: usize = limits::CRDT_QUEUED_IDS_PER_KEY_MAX;

/// Former name of [`limits::GOSSIP_CACHE_BYTES_MAX`].
#[deprecated(note = "renamed to `GOSSIP_CACHE_BYTES_MAX`")]
pub const GOSSIP_RUMOR_BYTES_MAX: usize = limits::GOSSIP_CACHE_BYTES_MAX;

/// Former name of [`limits::GOSSIP_METADATA_BYTES_MAX`].
#[deprecated(note = "renamed to `GOSSIP_METADATA_BYTES_MAX`")]
pub const GOSSIP_ABOUT_BYTES_MAX: usize = limits::GOSSIP_METADATA_BYTES_MAX;
