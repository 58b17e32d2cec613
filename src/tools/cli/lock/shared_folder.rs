//! A Raft store without a cluster, which several commands use by turns.
//!
//! An engine keeps the data folder of a standalone node open from its first write on. That would
//! lock out all other commands for as long as a lock is held: the locks of other keys, and even the
//! writes of the command that runs under the lock. So each write here has an engine of its own.

use std::sync::Arc;

use async_trait::async_trait;

use crate::core::policy::Rights;
use crate::core::types::entry::{Entry, Key, ListQuery, Page, PutOptions, Version};
use crate::core::types::error::Result;
use crate::core::types::value::Value;
use crate::stores::config::{EntryKind, RaftRole, RegistryEntry};
use crate::stores::engine::{Plimsoll, Purpose};
use crate::stores::store::{Info, RaftStore, Store, StoreHandle, Watch, WatchQuery};
use crate::tools::cli::open_store::OpenStore;

struct SharedFolder {
    engine: Plimsoll,
    /// Store of an engine that never writes, and therefore reads the files without locking them.
    reader: StoreHandle,
}

/// Returns the handle through which the command takes its lock.
pub fn store_for_lock(opened: &OpenStore) -> StoreHandle {
    let config = opened.engine.config();
    let is_standalone = config.cluster().is_some_and(|cluster| {
        cluster.raft.role == RaftRole::Server && cluster.membership.socket_addr().is_none()
    });
    let has_opened_folder = |entry: &RegistryEntry| {
        entry.auto_start()
            && matches!(entry.kind(), EntryKind::RaftStore(_) | EntryKind::CrdtStore(_))
    };
    if !is_standalone || config.entries().iter().any(has_opened_folder) {
        return opened.store.clone();
    }
    let store = SharedFolder { engine: opened.engine.clone(), reader: opened.store.clone() };
    opened.store.with_store(Arc::new(store))
}

impl SharedFolder {
    /// Opens an engine, writes to its store, and closes it.
    async fn write<T, F>(&self, write: impl FnOnce(StoreHandle) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let engine = Plimsoll::open_for(Purpose::Command, self.engine.config().clone()).await?;
        let engine = engine.as_actor(self.engine.actor().clone());
        let result = match engine.store(self.reader.id()).await {
            Ok(store) => write(store).await,
            Err(error) => Err(error),
        };
        engine.close().await;
        result
    }
}

#[async_trait]
impl Store for SharedFolder {
    fn info(&self) -> Info {
        Info { transact: false, ..RaftStore::common_info() }
    }

    async fn entry(&self, key: &Key) -> Result<Option<Entry>> {
        self.reader.entry(key.as_str()).await
    }

    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry> {
        self.write(|store| async move { store.put(key.as_str(), value, options).await }).await
    }

    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool> {
        self.write(|store| async move { store.delete(key.as_str(), if_version).await }).await
    }

    async fn list(&self, query: &ListQuery, _: &Rights) -> Result<Page> {
        self.reader.list(query).await
    }

    async fn watch(&self, query: &WatchQuery, _: &Rights) -> Result<Watch> {
        self.reader.watch(query).await
    }
}
