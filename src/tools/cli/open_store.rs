//! A store that a command has opened.

use std::time::Duration;

use tokio::task::JoinHandle;

use super::args::LocationArgs;
use super::{open, output, secret_file};
use crate::adapters::sql::SqliteFile;
use crate::core::types::error::{Error, ErrorKind};
use crate::network::protocol::{StoreKind, StoreRow, StoresQuery};
use crate::stores::config::{ClusterOptions, Config, CrdtStoreOptions, EntryKind, RaftRole};
use crate::stores::engine::{Plimsoll, configured_stores};
use crate::stores::store::{Backend, StoreHandle};

/// An open store, together with the engine that must be closed after use.
pub struct OpenStore {
    pub engine: Plimsoll,
    pub store: StoreHandle,
    /// Kind and namespace of a replicated store, which can have several names.
    pub place: Option<(StoreKind, String)>,
    /// Runs beside the command, so that it costs no round trip.
    name_check: JoinHandle<Option<()>>,
}

impl OpenStore {
    /// Opens a store of the configuration, or of the cluster that the arguments name.
    pub async fn open(location: &LocationArgs, name: &str) -> Result<Self, Error> {
        Self::open_at(location, &location.cluster.addresses(), name).await
    }

    /// Opens a store like [`OpenStore::open`], but reaches its cluster at the given addresses.
    pub async fn open_at(
        location: &LocationArgs,
        addresses: &[String],
        name: &str,
    ) -> Result<Self, Error> {
        let engine = open_engine(location, addresses).await?;
        let is_id = !addresses.is_empty() && StoreKind::split(name).is_none();
        let mut opened = Self::open_in(engine, name).await.map_err(|error| match error.kind() {
            ErrorKind::Invalid if is_id => Error::invalid(format!(
                "{}; other names are NAMESPACE, crdt:NAMESPACE and crdt-durable:NAMESPACE; \
                 for a local store, leave out --cluster and unset PLIMSOLL_CLUSTER",
                error.message()
            )),
            _ => error,
        })?;
        if let Some((_, namespace)) = StoreKind::split(name).filter(|_| !addresses.is_empty()) {
            opened.store = opened.store.with_id(&format!("cluster:{namespace}"));
        }
        Ok(opened)
    }

    pub async fn open_in(engine: Plimsoll, name: &str) -> Result<Self, Error> {
        let store = open_store(&engine, name).await?;
        let name_check = tokio::spawn(warn_of_namesake(engine.clone(), name.to_owned()));
        let place = match configured_stores(engine.config().entries())
            .into_iter()
            .find(|it| it.id == name)
        {
            Some(row) => (row.kind != StoreKind::Unreplicated).then_some((row.kind, row.namespace)),
            None => engine.resolve_name(name).await.ok().map(|(kind, it)| (kind, it.to_string())),
        };
        Ok(Self { engine, store, place, name_check })
    }

    /// Warns if writes to this store are lost when the process ends.
    pub fn warn_if_in_memory(&self) {
        let id = self.store.id();
        if self.is_in_memory() {
            output::warning(&format!("{id} is in memory: writes are lost when this command ends"));
        }
    }

    /// Returns true if the entries are only in the memory of this process.
    pub fn is_in_memory(&self) -> bool {
        let kind = |id: &str| self.engine.config().entry(id).map(|entry| entry.kind());
        if let Some(EntryKind::SqlStore(store)) = kind(self.store.id())
            && let Some(EntryKind::SqliteDatabase(database)) = kind(store.database().as_str())
        {
            return database.file == SqliteFile::Memory;
        }
        self.store.backend() == Backend::Memory || self.is_only_in_this_process()
    }

    /// Returns true for a `store.kv.crdt` whose only replica is in the memory of this process.
    fn is_only_in_this_process(&self) -> bool {
        let config = self.engine.config();
        let is_volatile = match config.entry(self.store.id()).map(|entry| entry.kind()) {
            Some(kind) => {
                matches!(kind, EntryKind::CrdtStore(CrdtStoreOptions { durable: false, .. }))
            }
            None => self.store.id().starts_with(StoreKind::Volatile.prefix()),
        };
        // A client always talks to other nodes. A server is alone if it does not listen for
        // members.
        let is_alone = |cluster: &ClusterOptions| {
            cluster.raft.role == RaftRole::Server && cluster.membership.bind_addr.is_none()
        };
        is_volatile && config.cluster().is_some_and(is_alone)
    }

    pub async fn close(self) {
        _ = tokio::time::timeout(Duration::from_secs(1), self.name_check).await;
        self.engine.close().await;
    }
}

/// Opens a store of the engine.
///
/// An unknown store is an `INVALID` error (exit code 2), so that scripts can tell it from an absent
/// key (exit code 1).
pub async fn open_store(engine: &Plimsoll, id: &str) -> Result<StoreHandle, Error> {
    let error = match engine.for_operator().store(id).await {
        Err(error) if error.kind() == ErrorKind::NotFound => error,
        opened => return opened,
    };
    let is_built_in = engine
        .config()
        .entries()
        .iter()
        .any(|it| it.location().to_string().starts_with("built-in"));
    let message = match error.message().strip_prefix("the ") {
        Some(rest) if is_built_in => {
            format!("the built-in {rest}; name others with --config, --folder or --cluster")
        }
        _ => error.message().to_owned(),
    };
    Err(Error::invalid(format!("{message}; for a namespace of KV, write kv:NAMESPACE")))
}

/// Opens a client of the cluster at these addresses. Without any, opens the configuration.
pub async fn open_engine(location: &LocationArgs, addresses: &[String]) -> Result<Plimsoll, Error> {
    if addresses.is_empty() {
        return open(&location.config).await;
    }
    check_cluster(location)?;
    let config = Config::for_cluster(&addresses.join(","), secret_file(&location.cluster)?)?;
    Ok(Plimsoll::open(config).await?.as_actor(location.config.actor.to_actor()))
}

/// Warns if a name stands for a store that is not configured, while another store has that name too.
async fn warn_of_namesake(engine: Plimsoll, name: String) -> Option<()> {
    let (kind, namespace) = StoreKind::split(&name).filter(|_| engine.config().has_any_store)?;
    let rows =
        engine.stores(StoreKind::Durable, &StoresQuery::Named(namespace.into())).await.ok()?;
    let is_own = |row: &StoreRow| row.kind == kind && row.namespace == namespace;
    if rows.iter().any(|row| is_own(row) && !row.id.is_empty()) {
        return None;
    }
    // Only an operator who moves or drops the old entries of a store gets at its other replica.
    let is_twin = |row: &StoreRow| row.namespace == namespace && row.kind != StoreKind::Raft;
    if kind != StoreKind::Raft && rows.iter().any(|row| is_twin(row) && !row.id.is_empty()) {
        return None;
    }
    let has_name =
        |row: &StoreRow| row.namespace == namespace || row.id.split(':').nth(1) == Some(namespace);
    // Whoever writes the prefix of a kind knows that there are several.
    let may_be_meant = |row: &StoreRow| kind == StoreKind::Raft || !row.id.is_empty();
    let other = rows.iter().find(|row| has_name(row) && !is_own(row) && may_be_meant(row))?;
    let alias = format!("{}{}", other.kind.prefix(), other.namespace);
    let other = match (other.id.as_str(), alias.as_str()) {
        ("", name) | (name, "") => name.to_owned(),
        (id, alias) => format!("{id} ({alias})"),
    };
    let own = if kind == StoreKind::Raft { "Raft" } else { "CRDT" };
    output::warning(&format!(
        "{name} is a {own} store of its own, with other data than {other}; plimsoll stores lists all names"
    ));
    Some(())
}

/// Checks that `--cluster` comes with a secret file, and without `--config`.
pub fn check_cluster(location: &LocationArgs) -> Result<(), Error> {
    location.config.folder.check_without_cluster()?;
    secret_file(&location.cluster)?;
    if location.config.config.is_none() {
        return Ok(());
    }
    Err(Error::invalid(
        "a configuration and a cluster exclude each other: leave out --config or --cluster, and unset \
         PLIMSOLL_CONFIG or PLIMSOLL_CLUSTER",
    ))
}
