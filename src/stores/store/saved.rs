//! Reads the data that a node has saved on disk, without the node itself.
//!
//! The data is a copy from one moment, so another process can run the node meanwhile. Entries
//! expire as they would if the reader started the node now.

use super::crdt::{self, replica_value_to_entry};
use super::scan::MachineScan;
use super::state_machine::{list_on_blocking_thread, list_readable, to_entry};
use super::wall_time::WithDeadlines as _;
use super::{Backend, RawWallClock, Scan, unsupported};
use crate::core::crdt::Replica;
use crate::core::kv::{KeyRef, PageQuery, QualifiedKey, StateMachine};
use crate::core::policy::Rights;
use crate::core::raft::log_time::LeaderClock;
use crate::core::types::clock::{Clock as _, UnixMillis};
use crate::core::types::entry::{Entry, Key, ListQuery, Page, Read};
use crate::core::types::error::Result;
use crate::core::types::keyspace::Keyspace;
use crate::network::node::catalog::Contents;
use crate::network::node::rejection_error;
use crate::network::protocol::{StoreKind, StoreRow, StoresQuery};

/// Read-only copy of a store, loaded from the files of a node.
pub(crate) enum SavedStore {
    /// Data of a Raft store: the loaded state machine, and the keyspace to read from it.
    Raft(Box<StateMachine>, Keyspace),
    /// Data of a CRDT store: the loaded replica, and the keyspace to read from it.
    Crdt(Box<Replica>, Keyspace),
}

impl SavedStore {
    /// Answers a query about all stores of this kind.
    pub(crate) async fn stores(self, query: StoresQuery) -> Result<Vec<StoreRow>> {
        let wall = RawWallClock.now();
        let (now, contents) = match self {
            Self::Raft(machine, _) => {
                (LeaderClock::resume(&machine, wall).0, Contents::Raft(machine))
            }
            Self::Crdt(replica, _) => (wall, Contents::Crdt(StoreKind::Durable, replica)),
        };
        contents.stores(query, now).await
    }

    /// Returns the entry of a key, or None if the key is absent or has expired.
    pub(crate) fn read(&self, key: &Key) -> Result<Read<Option<Entry>>> {
        let now = RawWallClock.now();
        match self {
            Self::Raft(machine, keyspace) => {
                let (log_time, lag_ms) = LeaderClock::resume(machine, now);
                let unpacked = machine.unpack(KeyRef::new(keyspace, key), log_time);
                let entry = unpacked.map(|it| to_entry(key.clone(), it));
                Ok(Read::new(entry, Some(machine.position())).in_wall_time(|| lag_ms))
            }
            Self::Crdt(replica, keyspace) => {
                let qualified_key = QualifiedKey::new(keyspace, key);
                // A replica may reject reads, for example before it has joined the cluster.
                let live_value =
                    replica.visible_value(&qualified_key, now).map_err(rejection_error)?;
                let entry = live_value.map(|value| replica_value_to_entry(key.clone(), &value));
                Ok(Read::new(entry, None))
            }
        }
    }

    /// Starts a scan of the unexpired entries that the caller may read.
    pub(crate) fn scan(self, query: &ListQuery, rights: &Rights) -> Result<Box<dyn Scan>> {
        let Self::Raft(machine, keyspace) = self else {
            return Err(unsupported(Backend::KvCrdt, "scans"));
        };
        let (now, lag_ms) = LeaderClock::resume(&machine, RawWallClock.now());
        let query = Some(query.clone());
        let rights = rights.clone();
        Ok(Box::new(MachineScan { machine: *machine, keyspace, query, rights, now, lag_ms }))
    }

    /// Returns one page of the unexpired entries that the caller may read.
    pub(crate) async fn list(self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        let now = RawWallClock.now();
        // We list the keys of one keyspace, from data that was loaded from a node's files. That
        // data is either a Raft state machine or a CRDT replica.
        match self {
            Self::Raft(state_machine, keyspace) => {
                let (log_time, lag_ms) = LeaderClock::resume(&state_machine, now);
                let page =
                    list_readable(*state_machine, &keyspace, query, log_time, rights).await?;
                Ok(page.in_wall_time(|| lag_ms))
            }
            Self::Crdt(replica, keyspace) => {
                list_readable_in_replica(replica, keyspace, query, now, rights).await
            }
        }
    }
}

/// Lists one page of entries from a CRDT replica. Skips entries that the caller may not read.
async fn list_readable_in_replica(
    replica: Box<Replica>,
    keyspace: Keyspace,
    query: &ListQuery,
    now: UnixMillis,
    rights: &Rights,
) -> Result<Read<Page>> {
    // Scanning a large replica would stall other async tasks, so the scan runs on a thread for
    // blocking work, with its own copies of the arguments.
    let own_query = query.clone();
    let rights = rights.clone();
    let scan = move || {
        let page_query = PageQuery { keyspace: keyspace.as_str(), query: &own_query };
        replica.page(page_query, now, |key| rights.may_read(key)).map_err(rejection_error)
    };
    let scan_result = list_on_blocking_thread(scan).await?; // Fails if the thread fails.
    let stored_page = scan_result?; // Fails if the replica rejects the read.

    // Decode the stored values into entries for the caller.
    Ok(crdt::to_page(query, stored_page))
}
