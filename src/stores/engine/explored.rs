//! The stores of a configuration in an explored test. Nothing here opens a file or a connection.

use std::sync::Arc;

use super::resources::not_a_store_error;
use super::{collect_policies, lock_context_for, unknown_store_error};
use crate::core::explore::{Kind, StoreModel};
use crate::core::policy::{Actor, Permission, Policies, Rights, Subject};
use crate::core::types::error::Result;
use crate::core::types::keyspace::Keyspace;
use crate::stores::config::{Config, EntryKind};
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
    /// Creates an engine. Engines with the same name share their data.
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
            Some((_, EntryKind::SqlStore(sql))) => (
                Kind::Sql,
                format!("{} {:?}", sql.database(), sql.options().table),
                sql_info(sql.has_versions()),
            ),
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
                    id,
                    stores.map(|entry| entry.id().as_str()).collect(),
                ));
            }
        };
        let place = format!("{} {} {place}", self.name, info.backend);
        let is_for_kv = self.config.kv().is_some_and(|kv| kv.store().as_str() == id);
        Ok(self.handle(StoreModel { place, id: id.to_owned(), kind, is_for_kv }, info, rights))
    }

    /// Returns the store of `KV`: that of the configuration, or one like the SQLite file of a project.
    #[cfg(feature = "cli")]
    pub(crate) fn store_for_kv(&self) -> Result<StoreHandle> {
        if let Some(kv) = self.config.kv() {
            return self.store(kv.store().as_str());
        }
        let model = StoreModel {
            place: self.name.clone(),
            id: "KV".to_owned(),
            kind: Kind::Sql,
            is_for_kv: true,
        };
        Ok(self.handle(model, sql_info(false), Rights::unrestricted()))
    }

    fn handle(&self, model: StoreModel, info: Info, rights: Rights) -> StoreHandle {
        let (id, mut context) = (model.id.clone(), lock_context_for(&self.config));
        let store = context.explored.insert(ExploredStore::new(&self.explorer, model, info));
        let mut handle = StoreHandle::with_rights(&id, Arc::new(store.clone()), rights);
        handle.lock_context = Arc::new(context);
        handle
    }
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
