//! The names of replicated stores in an engine without a configuration.
//!
//! `NAMESPACE` is a Raft store, and `crdt:NAMESPACE` and `crdt-durable:NAMESPACE` are CRDT stores. In a
//! cluster, any other name with a colon is an id in the configuration of the nodes.

use std::sync::Arc;

use super::{Kind, ReplicatedStore, Source};
use crate::core::types::error::{Error, Result};
use crate::core::types::keyspace::Keyspace;
use crate::network::protocol::{StoreKind, StoreRow, StoresQuery};
use crate::stores::engine::supervised::{PATIENCE, SupervisedNode};
use crate::stores::engine::{Plimsoll, unknown_store_error};

impl StoreKind {
    /// Returns what stands before the namespace in the name of such a store.
    pub(crate) const fn prefix(self) -> &'static str {
        match self {
            Self::Durable => "crdt-durable:",
            Self::Volatile => "crdt:",
            Self::Raft | Self::Unreplicated => "",
        }
    }

    /// Returns the kind and the namespace in a name, or None for the id of a configuration.
    pub(crate) fn split(name: &str) -> Option<(Self, &str)> {
        let (prefix, namespace) = name.split_at(name.find(':').map_or(0, |at| at + 1));
        Self::REPLICATED.into_iter().find(|it| it.prefix() == prefix).map(|it| (it, namespace))
    }
}

impl ReplicatedStore {
    fn of_kind(node: &Arc<SupervisedNode>, kind: StoreKind, keyspace: Keyspace) -> Self {
        let kind = match kind {
            StoreKind::Raft => Kind::Raft,
            _ => Kind::Crdt { durable: kind == StoreKind::Durable },
        };
        Self { node: Arc::clone(node), keyspace, kind, is_for_operator: false }
    }
}

impl Plimsoll {
    /// Returns the store with a name. It has no state of its own, so each call makes a new one.
    pub(in crate::stores::engine) async fn store_named(
        &self,
        name: &str,
    ) -> Result<ReplicatedStore> {
        let (kind, keyspace) = self.resolve_name(name).await?;
        let mut store =
            ReplicatedStore::of_kind(&self.shared.resources.node()?.node, kind, keyspace);
        // An id stands for the setting of one node, which may differ from that of the cluster.
        store.is_for_operator = self.is_for_operator && StoreKind::split(name).is_some();
        Ok(store)
    }

    /// Only the first use of an id asks a node.
    pub(crate) async fn resolve_name(&self, name: &str) -> Result<(StoreKind, Keyspace)> {
        let node = &self.shared.resources.node()?.node;
        let in_folder = node.is_standalone().then_some((StoreKind::Raft, name));
        if let Some((kind, namespace)) = StoreKind::split(name).or(in_folder) {
            let rule = "without a configuration, a store has a name in lowercase, such as jobs";
            return Ok((kind, Keyspace::new(namespace).map_err(|error| error.context(rule))?));
        }
        let find = |rows: &[StoreRow]| rows.iter().find(|row| row.id == name).cloned();
        if find(&node.stores_of_cluster.borrow()).is_none() {
            let rows = self.stores(StoreKind::Raft, &StoresQuery::Named(String::new())).await;
            node.stores_of_cluster.send_replace(rows.map_err(|error| error.context(name))?);
        }
        let rows = node.stores_of_cluster.borrow();
        match find(&rows) {
            Some(StoreRow { kind: StoreKind::Unreplicated, .. }) => Err(Error::invalid(format!(
                "{name} is not a replicated store; reach it through the configuration, gRPC or HTTP"
            ))),
            Some(row) => Ok((row.kind, Keyspace::new(&row.namespace)?)),
            None => {
                let ids = rows.iter().map(|row| row.id.as_str()).collect();
                Err(Error::invalid(unknown_store_error("the cluster", name, ids).message()))
            }
        }
    }

    /// Asks the node, or else the files of one kind of store.
    pub(crate) async fn stores(
        &self,
        kind: StoreKind,
        query: &StoresQuery,
    ) -> Result<Vec<StoreRow>> {
        let node = &self.shared.resources.node()?.node;
        // The source of any keyspace has all of them.
        let store = &ReplicatedStore::of_kind(node, kind, Keyspace::new("stores")?);
        let is_named = matches!(query, StoresQuery::Named(_));
        let read = |source| async move {
            match source {
                Source::Node(route) => {
                    // This waits for the replica of a node that has just started.
                    store.store_on(&route).await;
                    route.session().access().stores(query.clone(), PATIENCE).await
                }
                Source::Files(saved) => saved.stores(query.clone()).await,
                Source::Empty => Ok(Vec::new()),
            }
        };
        // The look at a name is no reason to run the node.
        if is_named && node.is_standalone() {
            return match node.route_of_read().await? {
                Some(route) => read(Source::Node(route)).await,
                None => read(store.files().await?.unwrap_or(Source::Empty)).await,
            };
        }
        store.reading(read).await
    }
}
