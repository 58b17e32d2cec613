//! `store.kv.crdt`: a store that works on every node, even without a connection to the others.
//!
//! Each node keeps a replica of all entries. It executes reads and writes on its own replica at
//! once, and exchanges the writes with the other nodes in the background. If two nodes write the
//! same key, all nodes finally keep the write with the greater stamp (time and node). The stamp is
//! the version of the entry.
//!
//! A node cannot know which writes other nodes are executing, so there are no conditional writes,
//! transactions or watches. An entry expires by the clock of the node that executes the read.

use std::time::Duration;

use async_trait::async_trait;

use super::paging::{list_remotely, page_from};
use super::{Backend, Consistency, Info, Store};
use crate::core::crdt::VisibleValue;
use crate::core::gossip::ReplicaKind;
use crate::core::kv::{KeyPage, QualifiedKey};
use crate::core::policy::Rights;
use crate::core::types::entry::{
    Entry, Key, ListQuery, Page, PutOptions, Read, ReadPurpose, Version,
};
use crate::core::types::error::Result;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::{Encoded, Value};
use crate::network::cluster::{ClusterAccess, Replicas};
use crate::network::protocol::ReplicaWriteResult;

/// Time limit of each operation on the store, for example of a read or a write.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Eventually consistent key-value store. It keeps its entries in one keyspace, which the cluster
/// replicates as a CRDT.
pub struct CrdtStore {
    replicas: Replicas,
}

impl CrdtStore {
    /// Creates a store in a keyspace. If `durable` is true, the nodes save the entries on disk. All
    /// nodes must agree on `durable` for a keyspace.
    #[must_use]
    pub const fn new(access: ClusterAccess, keyspace: Keyspace, durable: bool) -> Self {
        let kind = if durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
        Self { replicas: Replicas::new(access, kind, keyspace) }
    }

    /// Waits until the CRDT replica in this process accepts requests, or until `timeout` has passed.
    pub async fn wait_until_ready(&self, timeout: Duration) {
        self.replicas.wait_until_ready(timeout).await;
    }

    pub(crate) const fn common_info(durable: bool) -> Info {
        // All CRDT stores have these guarantees and features in common.
        Info {
            id: String::new(), // `StoreHandle` fills in the id.
            backend: Backend::KvCrdt,
            consistency: Consistency::Eventual,
            durable,
            list: true,
            versioned: true,
            conditional_put: false,
            ttl: true,
            transact: false,
            watch: false,
            synchronous: None, // A disk sync setting that only SQLite stores report.
        }
    }

    fn qualified_key(&self, key: &Key) -> QualifiedKey {
        QualifiedKey::new(self.replicas.keyspace(), key)
    }

    /// Fetches one page of entries from the CRDT replica.
    ///
    /// Only a replica in this process filters the keys by `rights`. If the replica is on a remote
    /// node, the caller must filter the page.
    async fn fetch_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        let rights = rights.clone();
        let filter = rights.are_restricted().then_some(move |key: &str| rights.may_read(key));
        Ok(to_page(query, self.replicas.page(query, filter, TIMEOUT).await?))
    }
}

#[async_trait]
impl Store for CrdtStore {
    fn info(&self) -> Info {
        Self::common_info(self.replicas.kind() == ReplicaKind::Durable)
    }

    async fn read(&self, key: &Key, _: ReadPurpose) -> Result<Read<Option<Entry>>> {
        let stored = self.replicas.get(self.qualified_key(key), TIMEOUT).await?;
        Ok(Read::new(stored.map(|stored| replica_value_to_entry(key.clone(), &stored)), None))
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        self.replicas.has(self.qualified_key(key), TIMEOUT).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let encoded = Encoded::new(&value)?;
        let written =
            self.replicas.put(self.qualified_key(&key), encoded, options.ttl, TIMEOUT).await?;
        Ok(Entry { key, value, version: written.stamp.into(), expires_at: written.deadline })
    }

    async fn delete(&self, key: &Key, _: Option<Version>) -> Result<bool> {
        let ReplicaWriteResult { was_shown: key_existed, .. } =
            self.replicas.delete(self.qualified_key(key), TIMEOUT).await?;
        Ok(key_existed)
    }

    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>> {
        // A local node filters by rights itself. Pages from a remote node are filtered here.
        if !self.replicas.is_client() {
            return self.fetch_page(query, rights).await;
        }
        list_remotely(query, rights, |query| async move {
            self.fetch_page(&query, &Rights::unrestricted()).await
        })
        .await
    }
}

/// Converts a value from a CRDT replica to an [`Entry`].
pub(super) fn replica_value_to_entry(key: Key, stored: &VisibleValue) -> Entry {
    let (value, version) = (stored.value.decode(), stored.stamp.into());
    Entry { key, value, version, expires_at: stored.deadline }
}

pub(super) fn to_page(query: &ListQuery, page: KeyPage<VisibleValue>) -> Read<Page> {
    let entries = page.items.iter().map(|(key, it)| replica_value_to_entry(key.to_key(), it));
    page_from(query, entries, page.has_more, None)
}
