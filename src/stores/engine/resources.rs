//! The stores, the databases and the cluster node that a configuration names. Each opens at its first use.
//!
//! SQL tables and the data folders of a standalone node are created by the first write. Only [`Resources::start`], for
//! entries with `auto_start`, creates them in advance.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::OnceCell;

#[cfg(feature = "node")]
use super::replicated::{Kind, ReplicatedStore};
#[cfg(feature = "node")]
use super::supervised::NodeOwner;
#[cfg(feature = "postgres")]
use crate::adapters::sql::PostgresDatabase;
#[cfg(feature = "sql")]
use crate::adapters::sql::{Database, SqliteDatabase, SqliteFile};
use crate::core::supervisor::Role;
use crate::core::types::error::{Error, Result};
use crate::core::types::value::Value;
use crate::stores::config::{Config, EntryId, EntryKind, RegistryEntry};
use crate::stores::store::{MemoryStore, Store};

/// Stores, databases and cluster node of an engine.
pub(super) struct Resources {
    config: Arc<Config>,
    /// Stores by id. A cell is empty until its store is opened.
    stores: BTreeMap<EntryId, OnceCell<Arc<dyn Store>>>,
    /// Databases by id. Each opens its file or connections at its first use.
    #[cfg(feature = "sql")]
    databases: Databases,
    /// Cluster node of this process, or None if the configuration enables no cluster.
    #[cfg(feature = "node")]
    node: Option<NodeOwner>,
}

impl Resources {
    #[cfg_attr(not(feature = "node"), allow(unused_variables))]
    pub(super) fn new(config: Arc<Config>, role: Role) -> Self {
        let store_entries = config.entries().iter().filter(|entry| entry.kind().is_store());
        Self {
            stores: store_entries.map(|entry| (entry.id().clone(), OnceCell::new())).collect(),
            #[cfg(feature = "sql")]
            databases: create_databases(&config),
            #[cfg(feature = "node")]
            node: NodeOwner::new(&config, role),
            config,
        }
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    pub(super) fn store_ids(&self) -> impl Iterator<Item = &str> {
        self.stores.keys().map(EntryId::as_str)
    }

    #[cfg(feature = "node")]
    pub(super) fn node(&self) -> Result<&NodeOwner> {
        self.node.as_ref().ok_or_else(|| {
            Error::invalid(
                "no cluster is enabled; write cluster.enabled: true in the configuration",
            )
            .with_detail("field", "cluster.enabled")
        })
    }

    /// Opens a store or database that is configured with `auto_start`, and creates missing tables and folders.
    pub(super) async fn start(&self, entry: &RegistryEntry) -> Result<()> {
        #[cfg(feature = "sql")]
        if let Some(database) = self.databases.get(entry.id()) {
            return database.check().await.map_err(|error| add_entry_context(entry, error));
        }
        match entry.kind() {
            // A policy has nothing to open.
            EntryKind::Policy(_) => Ok(()),
            // A `kv` entry only points to a store, so start that store.
            EntryKind::Kv(kv) => self.start_store(self.referenced_entry(kv.store())).await,
            _ => self.start_store(entry).await,
        }
    }

    async fn start_store(&self, entry: &RegistryEntry) -> Result<()> {
        self.create_storage(entry).await.map_err(|error| add_entry_context(entry, error))?;
        self.store(entry).await?;
        Ok(())
    }

    /// Creates the SQL table or the data folders of a store, instead of leaving that to the first write.
    async fn create_storage(&self, entry: &RegistryEntry) -> Result<()> {
        match entry.kind() {
            #[cfg(feature = "sql")]
            EntryKind::SqlStore(sql) if sql.options().create_table => {
                self.check_sqlite_folder_can_be_created(sql.database())?;
                let database = self.databases[sql.database()].clone();
                database.create_folder()?;
                // Open a temporary store, which creates the table.
                sql.store_in(database).with_table().await?;
                Ok(())
            }
            #[cfg(feature = "node")]
            EntryKind::RaftStore(_) | EntryKind::CrdtStore(_) => {
                // Opening the node creates its data folders.
                let node = &self.node.as_ref().ok_or_else(|| no_cluster_error(entry))?.node;
                node.call(node.role_of_writes()).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Returns a configured store, and opens the store at the first call.
    pub(super) async fn store(&self, entry: &RegistryEntry) -> Result<Arc<dyn Store>> {
        let cell = self.stores.get(entry.id()).ok_or_else(|| not_a_store_error(entry))?;
        let store = cell.get_or_try_init(|| super::boxed(self.open_store(entry))).await;
        store.cloned().map_err(|error| add_entry_context(entry, error))
    }

    async fn open_store(&self, entry: &RegistryEntry) -> Result<Arc<dyn Store>> {
        match entry.kind() {
            EntryKind::MemoryStore(options) => Ok(MemoryStore::open(*options)),
            #[cfg(feature = "sql")]
            EntryKind::SqlStore(sql) => {
                let database = self.databases[sql.database()].clone();
                // Report a wrong path now, not when the first write creates the table.
                if sql.options().create_table {
                    self.check_sqlite_folder_can_be_created(sql.database())?;
                }
                Ok(sql.store_in(database).with_existing_table().await?)
            }
            #[cfg(feature = "node")]
            EntryKind::RaftStore(options) => {
                self.open_replicated_store(entry, &options.keyspace, Kind::Raft).await
            }
            #[cfg(feature = "node")]
            EntryKind::CrdtStore(options) => {
                self.open_replicated_store(
                    entry,
                    &options.keyspace,
                    Kind::Crdt { durable: options.durable },
                )
                .await
            }
            #[cfg(not(feature = "node"))]
            EntryKind::RaftStore(_) | EntryKind::CrdtStore(_) => Err(self.no_node_error(entry)),
            _ => Err(not_a_store_error(entry)),
        }
    }

    #[cfg(feature = "node")]
    async fn open_replicated_store(
        &self,
        entry: &RegistryEntry,
        keyspace: &crate::core::types::keyspace::Keyspace,
        kind: Kind,
    ) -> Result<Arc<dyn Store>> {
        let node = Arc::clone(&self.node.as_ref().ok_or_else(|| no_cluster_error(entry))?.node);
        let store =
            ReplicatedStore { node, keyspace: keyspace.clone(), kind, is_for_operator: false };
        store.open(entry.auto_start()).await
    }

    /// Returns the error for a replicated store in a build that can't run a node.
    #[cfg(not(feature = "node"))]
    fn no_node_error(&self, entry: &RegistryEntry) -> Error {
        if self.config.cluster().is_none() {
            return no_cluster_error(entry);
        }
        let kind = entry.kind().name();
        let message =
            format!("a {kind} needs the feature node, which this build lacks; add it to the build");
        Error::unavailable(message).with_retryable(false)
    }

    /// Checks that the folder of an SQLite file exists or can be created. Other databases pass the check.
    #[cfg(feature = "sql")]
    fn check_sqlite_folder_can_be_created(&self, database_id: &EntryId) -> Result<()> {
        let entry = self.referenced_entry(database_id);
        let EntryKind::SqliteDatabase(options) = entry.kind() else { return Ok(()) };
        let SqliteFile::Path(file) = &options.file else { return Ok(()) };
        let Some(folder) = file.parent() else { return Ok(()) };
        let Some(parent) = folder.parent() else { return Ok(()) };

        // Only one folder level is ever created, so that a typo does not create a whole tree.
        let parent_is_working_directory = parent.as_os_str().is_empty();
        if folder.is_dir() || parent_is_working_directory || parent.is_dir() {
            return Ok(());
        }
        let error = Error::invalid(format!(
            "file: the folder {} can't be made: there is no folder {}; make it, or correct the path",
            folder.display(),
            parent.display()
        ));
        Err(add_entry_context(entry, error.with_detail("field", "file")))
    }

    fn referenced_entry(&self, id: &EntryId) -> &RegistryEntry {
        self.config.entry(id.as_str()).expect("a valid configuration has no dangling references")
    }

    /// Closes the open stores, then the databases and the node that they use.
    pub(super) async fn close(&self) {
        for store in self.stores.values().filter_map(OnceCell::get) {
            store.close().await;
        }
        #[cfg(feature = "sql")]
        for database in self.databases.values() {
            database.close().await;
        }
        #[cfg(feature = "node")]
        if let Some(node) = &self.node {
            node.close().await;
        }
    }
}

#[cfg(feature = "sql")]
pub(crate) type Databases = BTreeMap<EntryId, Database>;

#[cfg(feature = "sql")]
pub(crate) fn create_databases(config: &Config) -> Databases {
    let mut databases = BTreeMap::new();
    for entry in config.entries() {
        let database: Database = match entry.kind() {
            EntryKind::SqliteDatabase(options) => SqliteDatabase::open(options.clone()).into(),
            #[cfg(feature = "postgres")]
            EntryKind::PostgresDatabase(options) => PostgresDatabase::open(options.clone()).into(),
            _ => continue,
        };
        databases.insert(entry.id().clone(), database);
    }
    databases
}

pub(super) fn not_a_store_error(entry: &RegistryEntry) -> Error {
    let kind = entry.kind().name();
    let remedy = match entry.kind() {
        EntryKind::Policy(_) => "name a store",
        _ => "name a store that uses it",
    };
    Error::invalid(format!("{} is a {kind}, not a store; {remedy}", entry.id()))
}

fn no_cluster_error(entry: &RegistryEntry) -> Error {
    let kind = entry.kind().name();
    Error::invalid(format!(
        "a {kind} needs a cluster, but none is enabled; write cluster.enabled: true in the \
         configuration (one node is enough)"
    ))
    .with_detail("field", "cluster.enabled")
}

/// Prefixes an error with the id of the configuration entry that failed to open, and with its file and line.
fn add_entry_context(entry: &RegistryEntry, error: Error) -> Error {
    let field = error.detail("field").and_then(Value::as_str).unwrap_or_default();
    let is_wrong_cluster_option = field.starts_with("cluster.") && field != "cluster.enabled";
    if is_wrong_cluster_option {
        // The mistake is in the `cluster` section, so the entry's file and line would mislead.
        return error.context(entry.id());
    }
    error.context(format!("{} ({})", entry.id(), entry.location()))
}
