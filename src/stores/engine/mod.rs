//! The engine: opens the entries of a configuration and returns handles on their stores.
//!
//! The engine opens an entry at start (`lifecycle.auto_start`) or at its first use, together with the entries that
//! it refers to. Concurrent first uses open the entry once. If opening fails, the next use tries again. If an entry is
//! broken at start, the engine closes the entries that it has opened, and does not start. If only a database is
//! unreachable, the engine starts, and the first use of the entry tries again.
//!
//! [`Plimsoll::close`] waits for entries that are being opened, so that it closes every store. Later requests for a
//! store return `UNAVAILABLE`.
//!
//! Each crate that awaits an `async fn` compiles its future again, with all that the future awaits and spawns. Below
//! `open` that is the whole engine. So such a method only awaits a plain function, which is never inlined and returns
//! the future in a box. `.ci/package` checks that a caller compiles no more.
//!
//! `resources` opens the stores and databases. The other modules serve the replicated stores:
//! - `replicated` is such a store. It reads the files, through a `folder_cache`, while nobody serves them.
//! - `supervised` finds or starts the node for its calls.
//! - `node` is a client or a `running_node`, which has `node_options` and `node_folders`.
//! - `backup`, with `backup_scope` and `backup_tables`, and `status_json` serve programs and the command line alike.

#[cfg(feature = "node")]
pub(crate) mod backup;
#[cfg(all(feature = "node", feature = "sql"))]
pub(crate) mod backup_scope;
#[cfg(all(feature = "node", feature = "sql"))]
mod backup_tables;
#[cfg(feature = "explore")]
mod explored;
#[cfg(feature = "node")]
mod folder_cache;
#[cfg(feature = "node")]
mod node;
#[cfg(feature = "node")]
mod node_folders;
#[cfg(feature = "node")]
mod node_options;
#[cfg(feature = "node")]
mod replicated;
mod resources;
#[cfg(feature = "node")]
mod running_node;
#[cfg(feature = "node")]
pub(crate) mod status_json;
#[cfg(feature = "node")]
mod supervised;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::RwLock;

use crate::adapters::process_end::Witness;
use crate::core::kv_api::Namespaces;
use crate::core::policy::{Actor, Permission, Policies, Rights, Subject};
use crate::core::supervisor::Role;
use crate::core::types::error::{Error, ErrorKind, Result};
use crate::stores::config::{Config, EntryKind, RaftRole, RegistryEntry, did_you_mean};
use crate::stores::store::{LockContext, RawWallClock, StoreBackend, StoreHandle};

#[cfg(feature = "explore")]
#[doc(hidden)]
pub use explored::ExploredEngine;
#[cfg(feature = "node")]
pub use node::OpenNode;
#[cfg(feature = "cli")]
pub(crate) use node_options::configured_stores;
use resources::Resources;
#[cfg(feature = "cli")]
pub(crate) use resources::{Databases, create_databases};

/// Maximum number of stores in the error for an unknown one.
const LISTED_STORES_MAX: usize = 50;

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
    shared: Arc<SharedEngine>,
    actor: Arc<Actor>,
    /// True for the command line, whose names of CRDT replicas also reach what a store has left behind.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has replicas"))]
    is_for_operator: bool,
}

/// The part of an engine that all actors share.
struct SharedEngine {
    policies: Policies,
    resources: Resources,
    lock_context: Arc<LockContext>,
    /// True once the engine is closed. Read-locked while a store opens, so that closing waits for the store.
    is_closed: RwLock<bool>,
}

impl Plimsoll {
    /// Creates the engine and opens the entries with `auto_start`. The other entries open at their first use.
    ///
    /// # Errors
    /// Returns the error of the first broken entry, and closes the entries that are already open. An unreachable
    /// database is not an error here; its first use tries again.
    pub async fn open(config: Config) -> Result<Self> {
        Self::open_as(Role::Keeper, config).await
    }

    /// Opens the engine as the commands `lock` and `node` do.
    #[cfg(simulated)]
    #[doc(hidden)]
    pub async fn open_in_role(role: Role, config: Config) -> Result<Self> {
        Self::open_as(role, config).await
    }

    #[inline(never)]
    pub(crate) fn open_as(role: Role, config: Config) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            let shared = SharedEngine {
                lock_context: Arc::new(lock_context_for(&config)),
                policies: collect_policies(&config),
                resources: Resources::new(Arc::new(config), role),
                is_closed: RwLock::new(false),
            };
            let engine = Self {
                shared: Arc::new(shared),
                actor: Arc::new(Actor::anonymous()),
                is_for_operator: false,
            };
            for entry in engine.config().entries().iter().filter(|entry| entry.auto_start()) {
                match engine.shared.resources.start(entry).await {
                    Ok(()) => {}
                    // The database may be unreachable only for now. The first use of the entry retries.
                    Err(error) if is_temporary(&error) => {}
                    Err(error) => {
                        engine.close().await;
                        return Err(error);
                    }
                }
            }
            Ok(engine)
        })
    }

    /// Returns the same engine for another actor. Its stores allow this actor what the policies allow.
    ///
    /// The call is cheap and does not change `self`.
    ///
    /// Share a `Plimsoll` only with trusted code: it can act as any actor, and close the engine. Give other code a
    /// [`StoreHandle`], or a Lua state in which the engine is installed.
    #[must_use]
    pub fn as_actor(&self, actor: Actor) -> Self {
        Self { actor: Arc::new(actor), ..self.clone() }
    }

    /// Returns the same engine for an operator, who may move the entries of a CRDT store between its replicas.
    #[cfg(feature = "cli")]
    pub(crate) fn for_operator(&self) -> Self {
        Self { is_for_operator: true, ..self.clone() }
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
        self.boxed_store(id).await
    }

    #[inline(never)]
    fn boxed_store<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<StoreHandle>> {
        Box::pin(async move {
            if id.is_empty() {
                let example = if self.config().entries().is_empty() { "jobs" } else { "app:cache" };
                return Err(Error::invalid(format!(
                    "the id of the store is empty; name one such as {example}"
                )));
            }
            let rights = self.rights(id);
            // Check the permission first, so that a rejection does not reveal whether the store exists.
            rights.check(Permission::Get, Subject::Whole)?;
            let is_closed = self.shared.is_closed.read().await;
            if *is_closed {
                return Err(engine_closed());
            }
            let store = match self.config().entry(id) {
                Some(entry) => self.shared.resources.store(entry).await?,
                #[cfg(feature = "node")]
                None if self.config().has_any_store => {
                    boxed(async { self.store_named(id).await?.open(false).await }).await?
                }
                None => {
                    return Err(unknown_store_error(
                        "the configuration",
                        id,
                        self.store_ids().collect(),
                    ));
                }
            };
            let mut handle = StoreHandle::with_rights(id, store, rights);
            handle.lock_context = Arc::clone(&self.shared.lock_context);
            Ok(handle)
        })
    }

    /// Returns the entry point of the `KV` API, or None if the configuration selects no store for that API.
    ///
    /// The selected store opens at the first call that needs it.
    #[must_use]
    pub fn namespaces(&self) -> Option<Namespaces> {
        let store_id = self.config().kv()?.store().clone();
        let engine = self.clone();
        let backend = StoreBackend::lazy(move || {
            let engine = engine.clone();
            let store_id = store_id.clone();
            Box::pin(async move { engine.store(store_id.as_str()).await })
        });
        Some(Namespaces::new(backend, Arc::new(RawWallClock)))
    }

    /// Closes all stores and databases, and stops the node. Further calls do nothing.
    ///
    /// Existing [`StoreHandle`]s stay safe to call. Whether their calls fail depends on the kind of store.
    /// Locks that are being released get some seconds to finish. Those that are still held after 250 ms are lost.
    pub async fn close(&self) {
        self.boxed_close().await;
    }

    #[inline(never)]
    fn boxed_close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.shared.lock_context.close().await;
            let mut is_closed = self.shared.is_closed.write().await;
            if *is_closed {
                return;
            }
            *is_closed = true;
            self.shared.resources.close().await;
        })
    }

    /// Returns the configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        self.shared.resources.config()
    }

    /// Returns the cluster node of this process, and starts the node if necessary.
    ///
    /// With the role `client`, the result is only a client of the other nodes. The same holds if a store of this
    /// engine has found that another process runs the node.
    ///
    /// If the node fails, the stores go on with a new one, but this method keeps returning the first.
    ///
    /// # Errors
    /// - `INVALID` if the configuration enables no cluster.
    /// - `UNAVAILABLE` after [`Plimsoll::close`].
    /// - Any error from opening the node.
    #[cfg(feature = "node")]
    pub async fn node(&self) -> Result<&OpenNode> {
        self.boxed_node().await
    }

    #[cfg(feature = "node")]
    #[inline(never)]
    fn boxed_node(&self) -> BoxFuture<'_, Result<&OpenNode>> {
        Box::pin(async move { self.shared.resources.node()?.lend().await })
    }

    /// Returns the current node or client, and starts the node like [`Plimsoll::node`].
    #[cfg(feature = "grpc")]
    pub(crate) async fn current_node(&self) -> Result<Arc<OpenNode>> {
        boxed(self.shared.resources.node()?.host()).await
    }

    /// Does the part of [`Plimsoll::close`] that a time limit must not cut short.
    #[cfg(feature = "cli")]
    pub(crate) async fn pass_writes_on(&self) {
        if let Ok(owner) = self.shared.resources.node() {
            owner.pass_writes_on().await;
        }
    }

    /// Lets later writes give up the data folder when they end.
    #[cfg(feature = "cli")]
    pub(crate) fn write_as_guest(&self) {
        if let Ok(owner) = self.shared.resources.node() {
            owner.node.set_role_of_writes(Role::Guest);
        }
    }

    /// Lets later reads use the durable CRDT stores in the folder of a removed member.
    #[cfg(feature = "cli")]
    pub(crate) fn read_after_removal(&self) {
        if let Ok(owner) = self.shared.resources.node() {
            owner.node.reads_after_removal.store(true, std::sync::atomic::Ordering::Relaxed);
        }
    }

    /// Returns the ids of the stores that the actor may open, in order.
    pub fn store_ids(&self) -> impl Iterator<Item = &str> {
        let ids = self.shared.resources.store_ids();
        ids.filter(|id| self.rights(id).allow(Permission::Get, Subject::Whole))
    }

    fn rights(&self, id: &str) -> Rights {
        self.shared.policies.rights(&self.actor, id)
    }
}

/// Returns the error for an unknown store, given the ids of the stores that the actor may open.
fn unknown_store_error(owner: &str, id: &str, mut ids: Vec<&str>) -> Error {
    let suggestion = did_you_mean(id, ids.iter().copied());
    if ids.len() > LISTED_STORES_MAX {
        ids.splice(LISTED_STORES_MAX.., ["and more"]);
    }
    let ids = if ids.is_empty() { "none".to_owned() } else { ids.join(", ") };
    Error::not_found(format!("{owner} has no store {id:?}{suggestion} (its stores: {ids})"))
}

fn lock_context_for(config: &Config) -> LockContext {
    let mut context = LockContext::default();
    if let Some(cluster) = config.cluster() {
        context.clock_bound = cluster.raft.clock_bound;
        context.election_timeout = cluster.raft.election_timeout;
    }
    context.witness = lone_folder(config).and_then(Witness::new);
    context
}

/// Returns the data folder of a node without peers, where a lock passes on when its holder has ended.
fn lone_folder(config: &Config) -> Option<&Path> {
    let cluster = config.cluster()?;
    let is_alone =
        cluster.raft.role == RaftRole::Server && cluster.membership.socket_addr().is_none();
    is_alone.then_some(&cluster.raft.data_dir)
}

fn collect_policies(config: &Config) -> Policies {
    let policies = config.entries().iter().filter_map(|entry| match entry.kind() {
        EntryKind::Policy(policy) => Some(policy.clone()),
        _ => None,
    });
    policies.collect()
}

fn engine_closed() -> Error {
    Error::unavailable("the engine is closed").with_retryable(false)
}

/// Returns true if a retry may succeed without a change of the configuration.
fn is_temporary(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout)
}

impl fmt::Debug for Plimsoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.config().entries().iter().map(RegistryEntry::id)).finish()
    }
}

/// Moves the large future of a rare case to the heap, and hides its type.
///
/// Otherwise every call would copy it, and the compiler would prove again that it is `Send` for each method of
/// an async trait that leads to it.
fn boxed<'a, T>(
    future: impl Future<Output = T> + Send + 'a,
) -> std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>> {
    Box::pin(future)
}
