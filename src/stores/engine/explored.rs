//! The stores of a configuration in an explored test. Nothing here opens their data or a connection.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::resources::not_a_store_error;
use super::{collect_policies, lock_context_for, lone_folder, unknown_store_error};
use crate::adapters::sql::schema::TableNames;
use crate::adapters::sql::sqlite::{SqliteFile, SqliteOptions};
use crate::core::explore::{Kind, StoreModel};
use crate::core::policy::{Actor, Permission, Policies, Rights, Subject};
use crate::core::types::error::Result;
use crate::core::types::keyspace::Keyspace;
use crate::stores::config::{Config, EntryKind, RaftRole};
use crate::stores::store::explorer::{ExploredStore, Explorer};
use crate::stores::store::{Backend, Consistency, CrdtStore, Info, RaftStore, StoreHandle};

/// Stands in for the engine of a configuration.
pub struct ExploredEngine {
    pub(crate) explorer: Explorer,
    config: Config,
    policies: Policies,
    actor: Actor,
    name: String,
}

impl ExploredEngine {
    /// Creates an engine. Engines share the data that has the same real place, and all if they have the same name.
    #[must_use]
    pub fn new(explorer: Explorer, config: Config, actor: Actor, name: String) -> Self {
        Self { explorer, policies: collect_policies(&config), config, actor, name }
    }

    /// Returns a store with the kind and the permissions that the configuration gives it.
    ///
    /// # Errors
    /// Those of [`Plimsoll::store`](super::Plimsoll::store) for a wrong id.
    pub fn store(&self, id: &str) -> Result<StoreHandle> {
        let rights = self.policies.rights(&self.actor, id);
        rights.check(Permission::Get, Subject::Whole)?;
        let (model, info) = self.model(id)?;
        Ok(self.handle(model, info, rights))
    }

    /// Returns true if the test has opened the data of a store, by whichever name.
    #[must_use]
    pub fn is_open(&self, id: &str) -> bool {
        let is_open =
            |model| self.explorer.with_run(|run| run.stores.find(&model).next().is_some());
        self.model(id).is_ok_and(|(model, _)| is_open(model))
    }

    fn model(&self, id: &str) -> Result<(StoreModel, Info)> {
        let raft = RaftStore::common_info();
        let (kind, place, info) = match self.config.entry(id).map(|entry| (entry, entry.kind())) {
            Some((_, EntryKind::MemoryStore(options))) => {
                let info = Info {
                    backend: Backend::Memory,
                    consistency: Consistency::Local,
                    durable: false,
                    ..raft
                };
                (Kind::Memory { entries_max: options.entries_max() }, id.to_owned(), info)
            }
            Some((_, EntryKind::SqlStore(sql))) => {
                (Kind::Sql, format!("{:?}", sql.options().table), sql_info(sql.has_versions()))
            }
            Some((_, EntryKind::RaftStore(it))) => {
                (Kind::Raft, it.keyspace.as_str().to_owned(), raft)
            }
            Some((_, EntryKind::CrdtStore(it))) => {
                (Kind::Crdt, it.keyspace.as_str().to_owned(), CrdtStore::common_info(it.durable))
            }
            Some((entry, _)) => return Err(not_a_store_error(entry)),
            None if self.config.has_any_store => {
                (Kind::Raft, Keyspace::new(id)?.as_str().to_owned(), raft)
            }
            None => {
                let stores = self.config.entries().iter().filter(|entry| entry.kind().is_store());
                return Err(unknown_store_error(
                    "the configuration",
                    id,
                    stores.map(|entry| entry.id().as_str()).collect(),
                ));
            }
        };
        let (homes, likeness) = match self.config.entry(id).map(|entry| entry.kind()) {
            Some(EntryKind::MemoryStore(_)) => (vec![self.name.clone()], None),
            Some(EntryKind::SqlStore(sql)) => self.names_of_database(sql.database().as_str()),
            _ => self.names_of_cluster(),
        };
        let within = |home: String| format!("{home} {} {place}", info.backend);
        let model = StoreModel {
            places: homes.into_iter().map(within).collect(),
            likeness: likeness.map(|text| (within(text), self.name.clone())),
            id: id.to_owned(),
            kind,
            is_for_kv: self.config.kv().is_some_and(|kv| kv.store().as_str() == id),
            lone_folder: lone_folder(&self.config).filter(|_| kind == Kind::Raft).map(real_name),
        };
        Ok((model, info))
    }

    /// Returns the names that prove two databases equal, and a text that makes it possible.
    fn names_of_database(&self, id: &str) -> (Vec<String>, Option<String>) {
        match self.config.entry(id).map(|entry| entry.kind()) {
            Some(EntryKind::SqliteDatabase(SqliteOptions {
                file: SqliteFile::Path(path), ..
            })) => (vec![real_name(path)], None),
            #[cfg(feature = "postgres")]
            Some(EntryKind::PostgresDatabase(it)) => (
                vec![format!("{}:{}/{}", it.host, it.port, it.database)],
                Some(it.database.clone()),
            ),
            _ => (vec![format!("{} {id}", self.name)], None),
        }
    }

    /// The same for a cluster. Its nodes have different addresses and folders, but one secret.
    fn names_of_cluster(&self) -> (Vec<String>, Option<String>) {
        let mut names = vec![self.name.clone()];
        let Some(cluster) = self.config.cluster() else { return (names, None) };
        names.extend(
            (cluster.raft.role != RaftRole::Client).then(|| real_name(&cluster.raft.data_dir)),
        );
        let Some(file) = &cluster.secret_file else { return (names, None) };
        let secret = file.is_file().then(|| std::fs::read(file).ok()).flatten();
        names.push(real_name(file));
        names.extend(
            secret.iter().map(|it| xxhash_rust::xxh3::xxh3_64(it.trim_ascii()).to_string()),
        );
        names.extend(cluster.membership.join_addrs.iter().map(ToString::to_string));
        (names, secret.is_none().then(String::new))
    }

    /// Returns the store of `KV`: that of the configuration, or one like the SQLite file of a project.
    #[cfg(feature = "cli")]
    pub(crate) fn store_for_kv(&self) -> Result<StoreHandle> {
        if let Some(kv) = self.config.kv() {
            return self.store(kv.store().as_str());
        }
        let model = StoreModel {
            places: vec![self.name.clone()],
            likeness: None,
            id: "KV".to_owned(),
            kind: Kind::Sql,
            is_for_kv: true,
            lone_folder: None,
        };
        Ok(self.handle(model, sql_info(false), Rights::unrestricted()))
    }

    /// Returns the names of the table that an SQL store without versions creates. Other tables are unknown.
    fn plain_table(&self, id: &str) -> Option<TableNames> {
        let EntryKind::SqlStore(sql) = self.config.entry(id)?.kind() else { return None };
        let options = sql.options();
        (options.create_table && !sql.has_versions()).then(|| TableNames {
            table: options.table.clone(),
            key: options.key_column.clone(),
            payload: options.payload_column.clone(),
            expire: options.expire_column.clone(),
        })
    }

    fn handle(&self, model: StoreModel, info: Info, rights: Rights) -> StoreHandle {
        let (id, mut context) = (model.id.clone(), lock_context_for(&self.config));
        let store = context.explored.insert(ExploredStore::new(&self.explorer, model, info));
        store.plain_table = self.plain_table(&id).map(Arc::new);
        let mut handle = StoreHandle::with_rights(&id, Arc::new(store.clone()), rights);
        handle.lock_context = Arc::new(context);
        handle
    }
}

/// Follows the links in a path as far as it exists.
fn real_name(path: &Path) -> String {
    let mut real = PathBuf::new();
    for part in std::path::absolute(path).unwrap_or_default().components() {
        match part {
            Component::ParentDir => _ = real.pop(),
            _ => real.push(part),
        }
        real = real.canonicalize().unwrap_or(real);
    }
    real.display().to_string()
}

fn sql_info(versioned: bool) -> Info {
    let (backend, consistency, rest) = (Backend::Sql, Consistency::Local, RaftStore::common_info());
    Info {
        backend,
        consistency,
        versioned,
        conditional_put: versioned,
        transact: versioned,
        watch: false,
        ..rest
    }
}
