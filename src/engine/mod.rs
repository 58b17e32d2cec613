//! The engine: opens the entries of a configuration and returns handles on their stores.
//!
//! The engine opens an entry at start (`lifecycle.auto_start`) or at its first use, together with the entries that
//! it refers to. Concurrent first uses open the entry once. If opening fails, the next use tries again. If an entry is
//! broken at start, the engine closes the entries that it has opened, and does not start. If only a database is
//! unreachable, the engine starts, and the first use of the entry tries again.
//!
//! [`Plimsoll::close`] waits for entries that are being opened, so that it closes every store. Later requests for a
//! store return `UNAVAILABLE`.

#[cfg(feature = "node")]
mod lazy_node;
#[cfg(feature = "node")]
mod local_store;
#[cfg(feature = "node")]
mod node;
#[cfg(feature = "node")]
mod node_folders;
#[cfg(feature = "node")]
mod saved_folder;

use std::collections::BTreeMap;
use std::fmt;
#[cfg(feature = "sql")]
use std::path::Path;
use std::sync::Arc;
#[cfg(feature = "node")]
use std::time::Duration;

use tokio::sync::{OnceCell, RwLock};

use crate::config::{Config, EntryId, EntryKind, RegistryEntry, did_you_mean};
use crate::error::{Error, ErrorKind, Result};
use crate::kv_api::Namespaces;
use crate::policy::{Actor, Permission, Policies, Rights, Subject};
#[cfg(feature = "postgres")]
use crate::sql::PostgresDatabase;
#[cfg(feature = "sql")]
use crate::sql::{Database, SqliteDatabase, SqliteFile, SqliteOptions};
#[cfg(feature = "sql")]
use crate::store::SqlStore;
use crate::store::{MemoryStore, Store, StoreBackend, StoreHandle, WallClock};
use crate::value::Value;

#[cfg(feature = "node")]
use lazy_node::LazyNode;
#[cfg(feature = "node")]
use local_store::{LocalKind, LocalStore};
#[cfg(feature = "node")]
pub use node::OpenNode;
#[cfg(feature = "node")]
use node::Purpose;

/// Engine for a configuration, with the actor that uses it. Clones share the engine.
///
/// [`Plimsoll::open`] returns the engine for an anonymous actor, and [`Plimsoll::as_actor`] for another one. If the
/// configuration has no policies, every actor may do everything.
///
/// ```
/// use plimsoll::config::{Config, LoadOptions};
/// use plimsoll::engine::Plimsoll;
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
/// let text = r#"
/// version: "1.0"
/// namespace: app
/// entries:
///   - name: cache
///     kind: store.memory
/// "#;
/// let config = Config::parse(text, ".", "app.yaml", LoadOptions::default())?;
/// let engine = Plimsoll::open(config).await?;
/// let cache = engine.store("app:cache").await?;
/// cache.set("greeting", "hello", None).await?;
/// assert_eq!(cache.get("greeting").await?, Some("hello".into()));
/// engine.close().await;
/// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
/// ```
#[derive(Clone)]
pub struct Plimsoll {
    inner: Arc<Inner>,
    actor: Arc<Actor>,
}

struct Inner {
    config: Arc<Config>,
    policies: Policies,
    /// Stores by the id of their entry. A cell is empty until its store is opened.
    stores: BTreeMap<EntryId, OnceCell<Arc<dyn Store>>>,
    /// Databases by the id of their entry. Each opens its file or connections at its first use.
    #[cfg(feature = "sql")]
    databases: BTreeMap<EntryId, Database>,
    /// Node of this process, or None if the configuration enables no cluster.
    #[cfg(feature = "node")]
    node: Option<Arc<LazyNode>>,
    is_closed: RwLock<bool>,
}

impl Plimsoll {
    /// Creates the engine and opens the entries with `auto_start`. The other entries open at their first use.
    ///
    /// # Errors
    /// Returns the error of the first broken entry, and closes the entries that are already open. An unreachable
    /// database is not an error here; its first use tries again.
    pub async fn open(config: Config) -> Result<Self> {
        let config = Arc::new(config);
        let inner = Arc::new(Inner {
            policies: policies(&config),
            stores: unopened_stores(&config),
            #[cfg(feature = "sql")]
            databases: databases(&config),
            #[cfg(feature = "node")]
            node: LazyNode::of(&config),
            is_closed: RwLock::new(false),
            config,
        });
        let engine = Self { inner, actor: Arc::new(Actor::anonymous()) };
        for entry in engine.config().entries().iter().filter(|entry| entry.auto_start()) {
            match engine.inner.start(entry).await {
                Err(error) if !is_temporary(&error) => {
                    engine.close().await;
                    return Err(error);
                }
                // If a database is unreachable now, the first use of its stores tries again.
                _ => {}
            }
        }
        Ok(engine)
    }

    /// Returns the same engine for another actor. Its stores allow this actor what the policies allow.
    ///
    /// The call is cheap and does not change `self`.
    ///
    /// Share a `Plimsoll` only with trusted code: it can act as any actor, and close the engine. Give other code a
    /// [`StoreHandle`], or a Lua state in which the engine is installed.
    #[must_use]
    pub fn as_actor(&self, actor: Actor) -> Self {
        Self { inner: Arc::clone(&self.inner), actor: Arc::new(actor) }
    }

    /// Returns the actor that uses the engine.
    #[must_use]
    pub fn actor(&self) -> &Actor {
        &self.actor
    }

    /// Returns a handle on a store, with the rights of the actor. Opens the store if necessary.
    ///
    /// # Errors
    /// - `INVALID` if the id is empty, or the entry is not a store.
    /// - `PERMISSION_DENIED` if the actor lacks `store.get` on the id, whether or not the store exists.
    /// - `NOT_FOUND` if the configuration has no such entry.
    /// - `UNAVAILABLE` after [`Plimsoll::close`].
    /// - Any error from opening the entry.
    pub async fn store(&self, id: &str) -> Result<StoreHandle> {
        if id.is_empty() {
            return Err(Error::invalid("the id of the store is empty; name one such as app:cache"));
        }
        let rights = self.rights(id);
        // Permissions come before the lookup: a rejection must not reveal whether the store exists.
        rights.check(Permission::Get, Subject::Whole)?;
        let entry = self.config().entry(id).ok_or_else(|| self.unknown_store(id))?;
        let is_closed = self.inner.is_closed.read().await;
        if *is_closed {
            return Err(closed());
        }
        let store = self.inner.store(entry).await?;
        Ok(StoreHandle::with_rights(id, store, rights))
    }

    /// Returns the namespaces of the `KV` API, or None if the configuration has no entry of the kind `kv`.
    ///
    /// The store of the namespaces opens at the first call that needs it.
    #[must_use]
    pub fn namespaces(&self) -> Option<Namespaces> {
        let store = self.config().kv()?.store().clone();
        let engine = self.clone();
        let backend = StoreBackend::lazy(move || {
            let (engine, store) = (engine.clone(), store.clone());
            Box::pin(async move { engine.store(store.as_str()).await })
        });
        Some(Namespaces::new(backend, Arc::new(WallClock::new())))
    }

    /// Closes all stores and databases, and stops the node. Further calls do nothing.
    ///
    /// A [`StoreHandle`] can still be called afterwards; the result depends on the kind of store.
    pub async fn close(&self) {
        let mut is_closed = self.inner.is_closed.write().await;
        if std::mem::replace(&mut *is_closed, true) {
            return;
        }
        for store in self.inner.stores.values().filter_map(OnceCell::get) {
            store.close().await;
        }
        #[cfg(feature = "sql")]
        for database in self.inner.databases.values() {
            database.close().await;
        }
        #[cfg(feature = "node")]
        if let Some(node) = &self.inner.node {
            node.close().await;
        }
    }

    /// Returns the configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    /// Returns this process's access to the cluster, a node or a client of other nodes. Opens it if necessary.
    ///
    /// # Errors
    /// - `INVALID` if the configuration enables no cluster.
    /// - `UNAVAILABLE` after [`Plimsoll::close`].
    /// - Any error from opening the node.
    #[cfg(feature = "node")]
    pub async fn node(&self) -> Result<&OpenNode> {
        let Some(node) = &self.inner.node else {
            return Err(Error::invalid(
                "no cluster is enabled; write cluster.enabled: true in the configuration",
            )
            .with_detail("field", "cluster.enabled"));
        };
        node.open(Purpose::RunNode).await
    }

    /// Returns the ids of the stores that the actor may open, in order.
    pub fn store_ids(&self) -> impl Iterator<Item = &str> {
        let ids = self.inner.stores.keys().map(EntryId::as_str);
        ids.filter(|id| self.rights(id).allow(Permission::Get, Subject::Whole))
    }

    fn rights(&self, id: &str) -> Rights {
        self.inner.policies.rights(&self.actor, id)
    }

    /// Returns the error for an unknown store. It suggests only ids of stores that the actor may open.
    fn unknown_store(&self, id: &str) -> Error {
        let near = did_you_mean(id, self.store_ids());
        Error::not_found(format!("the configuration has no store {id:?}{near}"))
    }
}

impl Inner {
    /// Opens an entry of any kind when the engine starts, and creates its missing data.
    async fn start(&self, entry: &RegistryEntry) -> Result<()> {
        if let EntryKind::Policy(_) = entry.kind() {
            // Policies apply from the start and need no opening.
            return Ok(());
        }
        #[cfg(feature = "sql")]
        if let Some(database) = self.databases.get(entry.id()) {
            return database.check().await.map_err(|error| in_entry(entry, error));
        }
        // The namespaces of `KV` are in another entry, their store.
        let store = match entry.kind() {
            EntryKind::Kv(kv) => self.config.entry(kv.store().as_str()).unwrap_or(entry),
            _ => entry,
        };
        self.create_data(store).await.map_err(|error| in_entry(store, error))?;
        self.store(store).await.map(|_| ())
    }

    /// Returns the store of an entry, and opens it if necessary.
    async fn store(&self, entry: &RegistryEntry) -> Result<Arc<dyn Store>> {
        let cell = self.stores.get(entry.id()).ok_or_else(|| no_store(entry))?;
        let store = cell.get_or_try_init(|| self.open_store(entry)).await;
        store.cloned().map_err(|error| in_entry(entry, error))
    }

    async fn open_store(&self, entry: &RegistryEntry) -> Result<Arc<dyn Store>> {
        match entry.kind() {
            EntryKind::MemoryStore(options) => Ok(MemoryStore::open(*options)),
            #[cfg(feature = "sql")]
            EntryKind::SqlStore(sql) => {
                let database = self.databases[sql.database()].clone();
                // The table may be missing until the first write creates it.
                if sql.options().create_table {
                    self.check_folder(sql.database())?;
                }
                Ok(SqlStore::open_existing(database, sql.options().clone()).await?)
            }
            #[cfg(feature = "node")]
            EntryKind::RaftStore(options) => {
                self.open_replicated(entry, LocalKind::Raft(options.clone())).await
            }
            #[cfg(feature = "node")]
            EntryKind::CrdtStore(options) => {
                self.open_replicated(entry, LocalKind::Crdt(options.clone())).await
            }
            #[cfg(not(feature = "node"))]
            EntryKind::RaftStore(_) | EntryKind::CrdtStore(_) => Err(self.no_node(entry)),
            _ => Err(no_store(entry)),
        }
    }

    /// Creates the data that the first write to a store would create, such as its table.
    async fn create_data(&self, entry: &RegistryEntry) -> Result<()> {
        match entry.kind() {
            #[cfg(feature = "sql")]
            EntryKind::SqlStore(sql) if sql.options().create_table => {
                self.check_folder(sql.database())?;
                let database = self.databases[sql.database()].clone();
                database.create_folder()?;
                // Opening a store creates its table. `open_store` later opens the store for use.
                SqlStore::open(database, sql.options().clone()).await.map(drop)
            }
            #[cfg(feature = "node")]
            EntryKind::RaftStore(_) | EntryKind::CrdtStore(_) => match &self.node {
                Some(node) => node.open(Purpose::UseStores).await.map(drop),
                None => Err(no_cluster(entry)),
            },
            _ => Ok(()),
        }
    }

    /// Opens a replicated store. If the node is the only one of its cluster, the node opens when a call needs it.
    #[cfg(feature = "node")]
    async fn open_replicated(
        &self,
        entry: &RegistryEntry,
        kind: LocalKind,
    ) -> Result<Arc<dyn Store>> {
        let Some(node) = &self.node else { return Err(no_cluster(entry)) };
        // The only node of a cluster opens at the first write. Until then, other processes can open its folders.
        if node.is_only_node() {
            let store = LocalStore::new(node, kind);
            // Problems with existing data are reported now, not at the first read.
            store.check().await?;
            return Ok(Arc::new(store));
        }
        match node.open(Purpose::UseStores).await {
            // There is no wait for other members, which may be unreachable for long: each call reports that itself.
            Ok(open) => Ok(kind.open(open, Duration::ZERO).await),
            // Another process runs the node and accepts no clients. Its durable data can still be read.
            Err(_) if node.is_locked() => Ok(Arc::new(LocalStore::new(node, kind))),
            Err(error) => Err(error),
        }
    }

    /// Returns the error for a replicated store in a build that can't run a node.
    #[cfg(not(feature = "node"))]
    fn no_node(&self, entry: &RegistryEntry) -> Error {
        if self.config.cluster().is_none() {
            return no_cluster(entry);
        }
        let kind = entry.kind().name();
        let message =
            format!("a {kind} needs the feature node, which this build lacks; add it to the build");
        Error::unavailable(message).with_retryable(false)
    }

    /// Checks that the folder of an SQLite file exists, or that the first write can create it.
    #[cfg(feature = "sql")]
    fn check_folder(&self, database: &EntryId) -> Result<()> {
        let Some(entry) = self.config.entry(database.as_str()) else { return Ok(()) };
        let EntryKind::SqliteDatabase(SqliteOptions { file: SqliteFile::Path(file), .. }) =
            entry.kind()
        else {
            return Ok(());
        };
        // The first write creates only the last folder of the path, so that a typo does not create a tree of folders.
        let folder = file.parent().filter(|folder| !folder.is_dir());
        let Some(above) = folder.and_then(Path::parent) else { return Ok(()) };
        if above.as_os_str().is_empty() || above.is_dir() {
            return Ok(());
        }
        let error = Error::invalid(format!(
            "file: the folder {} can't be made: there is no folder {}; make it, or correct the path",
            folder.unwrap_or(above).display(),
            above.display()
        ));
        Err(in_entry(entry, error.with_detail("field", "file")))
    }
}

fn policies(config: &Config) -> Policies {
    let policy = |entry: &RegistryEntry| match entry.kind() {
        EntryKind::Policy(policy) => Some(policy.clone()),
        _ => None,
    };
    config.entries().iter().filter_map(policy).collect()
}

/// Returns an empty cell for each store.
fn unopened_stores(config: &Config) -> BTreeMap<EntryId, OnceCell<Arc<dyn Store>>> {
    let stores = config.entries().iter().filter(|entry| entry.kind().is_store());
    stores.map(|entry| (entry.id().clone(), OnceCell::new())).collect()
}

#[cfg(feature = "sql")]
fn databases(config: &Config) -> BTreeMap<EntryId, Database> {
    let database = |entry: &RegistryEntry| match entry.kind() {
        EntryKind::SqliteDatabase(options) => {
            Some(Database::from(SqliteDatabase::open(options.clone())))
        }
        #[cfg(feature = "postgres")]
        EntryKind::PostgresDatabase(options) => {
            Some(Database::from(PostgresDatabase::open(options.clone())))
        }
        _ => None,
    };
    let entries = config.entries().iter();
    entries.filter_map(|entry| Some((entry.id().clone(), database(entry)?))).collect()
}

/// Returns the error for the use of a closed engine.
fn closed() -> Error {
    Error::unavailable("the engine is closed").with_retryable(false)
}

fn no_store(entry: &RegistryEntry) -> Error {
    let (id, kind) = (entry.id(), entry.kind().name());
    let remedy = match entry.kind() {
        EntryKind::Policy(_) => "name a store",
        _ => "name a store that uses it",
    };
    Error::invalid(format!("{id} is a {kind}, not a store; {remedy}"))
}

fn no_cluster(entry: &RegistryEntry) -> Error {
    let kind = entry.kind().name();
    Error::invalid(format!(
        "a {kind} needs a cluster, but none is enabled; write cluster.enabled: true in the \
         configuration (one node is enough)"
    ))
    .with_detail("field", "cluster.enabled")
}

/// Adds the id of the entry to an error from opening it. Adds the position of the entry too, unless the error is about
/// another field of the section `cluster`.
fn in_entry(entry: &RegistryEntry, error: Error) -> Error {
    let field = error.detail("field").and_then(Value::as_str);
    if field.is_some_and(|field| field.starts_with("cluster.") && field != "cluster.enabled") {
        return error.context(entry.id());
    }
    error.context(format!("{} ({})", entry.id(), entry.location()))
}

/// Returns true if opening may succeed later with the same configuration.
fn is_temporary(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout)
}

impl fmt::Debug for Plimsoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.config().entries().iter().map(RegistryEntry::id)).finish()
    }
}
