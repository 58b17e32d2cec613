//! Description of a store: its kind, its guarantees and the operations that it supports.

use std::fmt;

/// Kind of a store, which determines where its data is and which operations it supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// The store keeps its entries in the memory of this process.
    Memory,
    /// The store keeps its entries in a table of an SQL database.
    Sql,
    /// The store keeps its entries in a cluster that replicates them with Raft (`kv.raft`).
    KvRaft,
    /// The store keeps its entries in a cluster that replicates them as a CRDT (`kv.crdt`).
    KvCrdt,
}

impl Backend {
    /// Returns the name of the backend, such as `kv.raft`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Sql => "sql",
            Self::KvRaft => "kv.raft",
            Self::KvCrdt => "kv.crdt",
        }
    }
}

/// Consistency of a store that several programs or nodes use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Every node always returns the latest value.
    Linearizable,
    /// Eventual consistency: a node may return older values until it has received the latest
    /// writes.
    Eventual,
    /// The store has only one copy of its data, either in memory or in an SQL database.
    Local,
}

impl Consistency {
    /// Returns the name of the consistency level, such as `linearizable`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Eventual => "eventual",
            Self::Local => "local",
        }
    }
}

/// Description of a store, returned by [`StoreHandle::info`](super::StoreHandle::info).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Info {
    /// Id under which the store is configured, such as `app:cache`.
    ///
    /// A store is not told its own id, so [`Store::info`](super::Store::info) leaves this field
    /// empty. The `StoreHandle` that wraps the store fills it in.
    pub id: String,
    /// Backend that holds the store's data: memory, an SQL database, a Raft cluster or CRDT
    /// replicas.
    pub backend: Backend,
    /// Guarantee about how current the results of reads are: linearizable, eventual or local.
    pub consistency: Consistency,
    /// True if successful writes survive a crash of the process and of the computer.
    pub durable: bool,
    /// True if the store supports `list`.
    pub list: bool,
    /// True if entries have versions.
    pub versioned: bool,
    /// True if the store supports conditional writes.
    pub conditional_put: bool,
    /// True if entries can expire.
    pub ttl: bool,
    /// True if the store supports `transact`.
    pub transact: bool,
    /// True if the store supports `watch`.
    pub watch: bool,
    /// `Some("NORMAL")` if the store uses SQLite with `synchronous = NORMAL`, otherwise None.
    ///
    /// With that setting, a power failure can lose the last writes.
    pub synchronous: Option<&'static str>,
}

impl Info {
    /// Returns the name of each capability, and whether the store has it.
    #[must_use]
    pub const fn capabilities(&self) -> [(&'static str, bool); 7] {
        [
            ("durable", self.durable),
            ("list", self.list),
            ("versioned", self.versioned),
            ("conditional_put", self.conditional_put),
            ("ttl", self.ttl),
            ("transact", self.transact),
            ("watch", self.watch),
        ]
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
