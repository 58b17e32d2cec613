//! The stores that a server offers, and the status of their cluster.

use std::time::Duration;

use super::proto::StatusResponse;
use crate::adapters::transport::Secret;
use crate::core::policy::Actor;
use crate::core::types::error::{Error, Result};
use crate::network::cluster::ClusterAccess;
use crate::network::node::NodeHandle;
use crate::network::protocol::{MemberStatus, NodeStatus, Phase};
use crate::stores::engine::Plimsoll;
use crate::stores::store::StoreHandle;

/// Maximum time to wait for the status of the node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Stores of a server, as one actor sees them.
#[derive(Clone)]
pub(super) enum Stores {
    Engine(Plimsoll),
    One(StoreHandle),
}

impl Stores {
    /// Returns the same stores with the permissions of `actor`.
    pub fn as_actor(&self, actor: Actor) -> Self {
        match self {
            Self::Engine(engine) => Self::Engine(engine.as_actor(actor)),
            Self::One(_) => self.clone(),
        }
    }

    /// Returns a store. The detail `store` distinguishes a missing store from a missing key.
    pub async fn open(&self, id: &str) -> Result<StoreHandle> {
        let opened = match self {
            // The command line accepts such a short name, so users try it here too.
            Self::Engine(_) if !id.contains(':') => Err(Error::not_found(format!(
                "there is no store {id:?}; write the whole id, as NAMESPACE:NAME"
            ))),
            Self::Engine(engine) => engine.store(id).await,
            Self::One(store) if store.id() == id => Ok(store.clone()),
            Self::One(_) => Err(Error::not_found(format!("the server has no store {id:?}"))),
        };
        opened.map_err(|error| error.with_detail("store", id))
    }

    /// Returns the node's view of its cluster, and the ids of the stores.
    pub async fn status(&self) -> Result<StatusResponse> {
        let stores = match self {
            Self::Engine(engine) => engine.store_ids().map(str::to_owned).collect(),
            Self::One(store) => vec![store.id().to_owned()],
        };
        let mut status = StatusResponse { stores, ..StatusResponse::default() };
        let Some(cluster) = &self.cluster().await? else {
            return Ok(StatusResponse { ready: true, ..status });
        };

        let node = node_status(cluster).await?;
        status.node = node.name;
        if let Phase::Member(member) = node.phase {
            let leader = member.raft.leader.and_then(|id| member.members.get(&id));
            status.ready = leader.is_some()
                && !member.raft.is_removed
                && !member.refuses_calls()
                && !member
                    .waits_for
                    .as_ref()
                    .is_some_and(|why| why.contains(MemberStatus::AWAITS_VOTE))
                && member.unready_replicas().is_none()
                && !matches!(cluster, ClusterAccess::Node(node) if is_unhealthy(node));
            status.leader = leader.map(|leader| leader.name.clone()).unwrap_or_default();
            status.members = member.members.into_values().map(|member| member.name).collect();
            status.members.sort();
        }
        Ok(status)
    }

    /// Returns the access to the cluster, or None without one. Starts the node if necessary.
    pub async fn cluster(&self) -> Result<Option<ClusterAccess>> {
        match self {
            Self::Engine(engine) if engine.config().cluster().is_some() => {
                Ok(Some(engine.current_node().await?.session().access().clone()))
            }
            _ => Ok(None),
        }
    }

    /// Returns the name of the node, which is empty without a cluster.
    pub fn node_name(&self) -> String {
        let Self::Engine(engine) = self else { return String::new() };
        engine.config().cluster().map(|cluster| cluster.name.clone()).unwrap_or_default()
    }

    /// Reads the secret that all nodes of the cluster share, if they have one.
    pub fn cluster_secret(&self) -> Result<Option<Secret>> {
        let Self::Engine(engine) = self else { return Ok(None) };
        let file = engine.config().cluster().and_then(|cluster| cluster.secret_file.as_ref());
        file.map(Secret::from_file).transpose().map_err(|error| {
            Error::invalid(error.to_string()).with_detail("field", "cluster.secret_file")
        })
    }
}

/// Returns true if a node in this process knows that its calls would fail.
fn is_unhealthy(node: &NodeHandle) -> bool {
    let health = *node.health.borrow();
    health.problem().is_some() || health.has_failed_probe
}

async fn node_status(cluster: &ClusterAccess) -> Result<NodeStatus> {
    match cluster {
        ClusterAccess::Client(client) => client.status(STATUS_TIMEOUT).await,
        ClusterAccess::Node(node) => {
            let status = tokio::time::timeout(STATUS_TIMEOUT, node.status()).await;
            status.ok().flatten().ok_or_else(|| Error::unavailable("the node does not respond"))
        }
    }
}
