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
use crate::cluster::{ClusterAccess, Replicas};
use crate::crdt::VisibleValue;
use crate::entry::{Entry, Key, ListQuery, Page, PutOptions, Version};
use crate::error::Result;
use crate::gossip::ReplicaKind;
use crate::keyspace::Keyspace;
use crate::kv::{KeyPage, QualifiedKey};
use crate::policy::Rights;
use crate::value::{Encoded, Value};

/// Time limit of each operation on the store, for example of a read or a write.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Store in one keyspace that the nodes of a cluster replicate as a CRDT.
pub struct CrdtStore {
    replicas: Replicas,
}

impl CrdtStore {
    /// Creates a store in a keyspace. If `durable` is true, the nodes save the entries on disk.
    /// Every node must use the same value for the same keyspace.
    #[must_use]
    pub const fn new(access: ClusterAccess, keyspace: Keyspace, durable: bool) -> Self {
        let space = if durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
        Self { replicas: Replicas::new(access, space, keyspace) }
    }

    /// Waits until the replica of this process can execute requests, but not longer than `wait`.
    pub async fn until_joined(&self, wait: Duration) {
        self.replicas.until_joined(wait).await;
    }

    /// Returns the [`Info`] of every store of this kind.
    pub(crate) const fn common_info(durable: bool) -> Info {
        Info {
            id: String::new(),
            backend: Backend::KvCrdt,
            consistency: Consistency::Eventual,
            durable,
            list: true,
            versioned: true,
            conditional_put: false,
            ttl: true,
            transact: false,
            watch: false,
            synchronous: None,
        }
    }

    fn qualified(&self, key: &Key) -> QualifiedKey {
        QualifiedKey::new(self.replicas.keyspace(), key)
    }

    /// Returns one page of entries. The node in this process skips entries that `rights` do not
    /// allow to read. A remote node does not receive the rights, so it returns all entries.
    async fn page(&self, query: &ListQuery, rights: &Rights) -> Result<Page> {
        let rights = rights.clone();
        let filter = rights.are_restricted().then_some(move |key: &str| rights.may_read(key));
        Ok(to_page(self.replicas.page(query, filter, TIMEOUT).await?))
    }
}

#[async_trait]
impl Store for CrdtStore {
    fn info(&self) -> Info {
        Self::common_info(self.replicas.space() == ReplicaKind::Durable)
    }

    async fn entry(&self, key: &Key) -> Result<Option<Entry>> {
        let shown = self.replicas.get(self.qualified(key), TIMEOUT).await?;
        Ok(shown.map(|shown| to_entry(key.clone(), &shown)))
    }

    async fn has(&self, key: &Key) -> Result<bool> {
        self.replicas.has(self.qualified(key), TIMEOUT).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        let encoded = Encoded::new(&value)?;
        let written =
            self.replicas.put(self.qualified(&key), encoded, options.ttl, TIMEOUT).await?;
        Ok(Entry { key, value, version: written.stamp.into(), expires_at: written.deadline })
    }

    async fn delete(&self, key: &Key, _: Option<Version>) -> Result<bool> {
        Ok(self.replicas.delete(self.qualified(key), TIMEOUT).await?.was_shown)
    }

    async fn list(&self, query: &ListQuery, rights: &Rights) -> Result<Page> {
        // Only a node in this process knows the rights of the caller.
        if !self.replicas.is_client() {
            return self.page(query, rights).await;
        }
        list_remotely(query, rights, |query| async move {
            self.page(&query, &Rights::unrestricted()).await
        })
        .await
    }
}

/// Returns an entry in the form that all stores share. `shown` is the entry of the replica.
pub(super) fn to_entry(key: Key, shown: &VisibleValue) -> Entry {
    Entry {
        key,
        value: shown.value.decode(),
        version: shown.stamp.into(),
        expires_at: shown.deadline,
    }
}

pub(super) fn to_page(page: KeyPage<VisibleValue>) -> Page {
    let items = page.items.iter().map(|(key, shown)| to_entry(key.to_key(), shown)).collect();
    page_from(items, page.has_more)
}
