//! A store that a command has opened.

use super::args::LocationArgs;
use super::{open, output, secret_file};
use crate::adapters::sql::SqliteFile;
use crate::core::types::error::{Error, ErrorKind};
use crate::core::types::keyspace::Keyspace;
use crate::stores::config::{
    CLIENT_PORT, ClusterOptions, Config, CrdtStoreOptions, EntryKind, HostAddress, RaftRole,
    RaftStoreOptions,
};
use crate::stores::engine::Plimsoll;
use crate::stores::store::{Backend, StoreHandle};

/// An open store, together with the engine that must be closed after use.
pub struct OpenStore {
    pub engine: Plimsoll,
    pub store: StoreHandle,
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
        let (engine, id) = match addresses.is_empty() {
            true => (open(&location.config).await?, name.to_owned()),
            false => connect(location, addresses, name).await?,
        };
        let store = open_store(&engine, &id).await?;
        Ok(Self { engine, store })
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
        let entry = config.entry(self.store.id());
        let is_volatile = entry.is_some_and(|entry| {
            matches!(entry.kind(), EntryKind::CrdtStore(CrdtStoreOptions { durable: false, .. }))
        });
        // A client always talks to other nodes. A server is alone if it does not listen for
        // members.
        let is_alone = |cluster: &ClusterOptions| {
            cluster.raft.role == RaftRole::Server && cluster.membership.bind_addr.is_none()
        };
        is_volatile && config.cluster().is_some_and(is_alone)
    }

    pub async fn close(self) {
        self.engine.close().await;
    }
}

/// Opens a store of the engine.
///
/// An unknown store is an `INVALID` error (exit code 2), so that scripts can tell it from an absent
/// key (exit code 1).
pub async fn open_store(engine: &Plimsoll, id: &str) -> Result<StoreHandle, Error> {
    let error = match engine.store(id).await {
        Err(error) if error.kind() == ErrorKind::NotFound => error,
        opened => return opened,
    };
    Err(Error::invalid(format!("{}; for a namespace of KV, write kv:NAMESPACE", error.message())))
}

/// Opens an engine as a client of the cluster that `--cluster` names. Returns the engine and the id
/// of its only store.
///
/// The user writes `NAMESPACE` for a `store.kv.raft`, and `crdt:NAMESPACE` or `crdt-durable:NAMESPACE` for a
/// `store.kv.crdt`.
async fn connect(
    location: &LocationArgs,
    addresses: &[String],
    store: &str,
) -> Result<(Plimsoll, String), Error> {
    check_cluster(location)?;
    let (namespace, crdt_durable) = match store.split_once(':') {
        None => (store, None),
        Some((CRDT, namespace)) => (namespace, Some(false)),
        Some((CRDT_DURABLE, namespace)) => (namespace, Some(true)),
        Some(_) => {
            return Err(Error::invalid(format!(
                "{store} is a store of a configuration; with --cluster, name a store by its \
                 namespace: NAMESPACE for store.kv.raft, {CRDT}:NAMESPACE or \
                 {CRDT_DURABLE}:NAMESPACE for store.kv.crdt; to use the configuration, leave out \
                 --cluster and unset PLIMSOLL_CLUSTER"
            )));
        }
    };
    let keyspace = Keyspace::new(namespace)?;

    // An engine needs a configuration, so build one with this client and one store.
    let mut options = ClusterOptions::new("client", ".");
    options.secret_file.clone_from(&location.cluster.secret_file);
    options.raft.role = RaftRole::Client;
    let addresses = addresses.iter().map(|address| HostAddress::parse(address, CLIENT_PORT));
    options.membership.join_addrs = addresses.collect::<Result<_, _>>()?;
    let id = format!("cluster:{namespace}");
    let builder = Config::builder().cluster(options);
    let builder = match crdt_durable {
        None => builder.raft_store(&id, RaftStoreOptions { keyspace }),
        Some(durable) => builder.crdt_store(&id, CrdtStoreOptions { keyspace, durable }),
    };
    let engine = Plimsoll::open(builder.build()?).await?;
    Ok((engine.as_actor(location.config.actor.to_actor()), id))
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

/// Prefix that selects a volatile CRDT store on the command line, as in `crdt:NAMESPACE`.
const CRDT: &str = "crdt";
const CRDT_DURABLE: &str = "crdt-durable";
