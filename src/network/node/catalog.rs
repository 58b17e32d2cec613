//! Finds the stores in the data of a node. A namespace exists as long as it has an entry.

use std::ops::Bound;
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::handle::NodeHandle;
use super::replica_driver::rejection_error;
use crate::core::crdt::{Entry, Replica};
use crate::core::gossip::ReplicaKind;
use crate::core::kv::{KeyRef, StateMachine};
use crate::core::types::clock::UnixMillis;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::PAGE_ITEMS_MAX;
use crate::network::protocol::{StoreKind, StoreRow, StoresQuery};

/// The entries of all stores of one kind.
pub(crate) enum Contents {
    Raft(Box<StateMachine>),
    Crdt(StoreKind, Box<Replica>),
}

impl Contents {
    /// Answers a query, without the entries that have expired at `now`.
    pub async fn stores(self, query: StoresQuery, now: UnixMillis) -> Result<Vec<StoreRow>> {
        let scan = spawn_blocking(move || {
            let start = Bound::Included(match &query {
                StoresQuery::Named(keyspace) => KeyRef { keyspace, key: b"" },
                // No key has this byte, because keys are UTF-8.
                StoresQuery::Counted(_, keyspace) => KeyRef { keyspace, key: b"\xff" },
            });
            Ok(match &self {
                Self::Raft(machine) => rows(StoreKind::Raft, machine.keys_from(start, now), &query),
                Self::Crdt(kind, replica) => {
                    let entries = replica.range(start, now).map_err(rejection_error)?;
                    rows(*kind, entries.map(Entry::key_str), &query)
                }
            })
        });
        scan.await.map_err(|error| Error::internal(format!("the count has failed: {error}")))?
    }
}

fn rows<'a>(
    kind: StoreKind,
    keys: impl Iterator<Item = &'a str>,
    query: &StoresQuery,
) -> Vec<StoreRow> {
    let mut names = keys.filter_map(|key| key.split('\0').next()).peekable();
    let row =
        |name: &str, entries| StoreRow { id: String::new(), kind, namespace: name.into(), entries };
    if let StoresQuery::Named(name) = query {
        return Vec::from_iter(names.next_if_eq(&name.as_str()).map(|name| row(name, 0)));
    }
    let next = || {
        let name = *names.peek()?;
        Some(row(name, std::iter::from_fn(|| names.next_if_eq(&name)).count() as u64))
    };
    std::iter::from_fn(next).take(PAGE_ITEMS_MAX).collect()
}

impl NodeHandle {
    pub(crate) async fn stores(
        &self,
        query: StoresQuery,
        timeout: Duration,
    ) -> Result<Vec<StoreRow>> {
        if let StoresQuery::Counted(kind, _) = query {
            if kind == StoreKind::Raft {
                self.read(timeout).await.map_err(|failure| failure.to_error())?;
            }
            return self.stores_of_kind(kind, query).await;
        }
        // The id of a CRDT store must work without a leader, and that of a Raft store without replicas.
        let mut rows = self.configured_stores.to_vec();
        for kind in StoreKind::REPLICATED {
            rows.extend(self.stores_of_kind(kind, query.clone()).await.unwrap_or_default());
        }
        Ok(rows)
    }

    async fn stores_of_kind(&self, kind: StoreKind, query: StoresQuery) -> Result<Vec<StoreRow>> {
        let replica = match kind {
            StoreKind::Raft => {
                let machine = Box::new(self.published.borrow().machine.clone());
                let now = machine.log_time();
                return Contents::Raft(machine).stores(query, now).await;
            }
            StoreKind::Durable => self.crdt.replica(ReplicaKind::Durable).await?,
            StoreKind::Volatile => self.crdt.replica(ReplicaKind::Volatile).await?,
            StoreKind::Unreplicated => return Ok(Vec::new()),
        };
        Contents::Crdt(kind, Box::new(replica)).stores(query, self.crdt.wall()).await
    }
}
