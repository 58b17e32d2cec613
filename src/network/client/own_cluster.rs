//! Keeps a client from moving back to a cluster that its own was restored or recovered from.
//!
//! Former members have the secret and their old addresses, and a majority of them serves the old data.
//! 1. A node of a restored cluster announces its [`Generation`] before its first response.
//! 2. From then on, the client asks a node of any other cluster for its status before it sends a request.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::time::timeout;

use super::CONNECT_TIMEOUT;
use crate::adapters::transport::{Connection, TransportError};
use crate::core::raft::ClusterId;
use crate::core::raft::lineage::Generation;
use crate::core::types::codec::Reader;
use crate::network::protocol::{
    ClientFrame, ClientRequest, ClientResponse, MemberStatus, NodeFrame, Phase,
};

/// Ids from here on belong to the requests that a client makes for itself. Callers never reach them.
pub const FIRST_OWN_ID: u64 = u64::MAX / 2;

/// The latest restored cluster that any connection of a client has used.
#[derive(Clone, Default)]
pub struct OwnCluster(Arc<Mutex<Option<Generation>>>);

impl OwnCluster {
    /// Returns a new connection, unless its node belongs to an earlier cluster.
    pub async fn admit(&self, mut connection: Connection) -> Result<Connection, TransportError> {
        if !self.excludes(connection.peer.cluster) {
            return Ok(connection);
        }
        // A node without a cluster may yet join the earlier one.
        let Ok(Some(status)) = timeout(CONNECT_TIMEOUT, ask_for_status(&mut connection)).await
        else {
            return Err(TransportError::Broken {
                why: "the node reports no cluster yet".to_owned(),
            });
        };
        let other = status.cluster;
        let own = self.follow(Generation { cluster: other, revision: status.revision });
        if own != other {
            let why = format!(
                "the node belongs to cluster {other}, but this client has used cluster {own}, which a \
                 restore or recovery has created with later versions; start a node of {own}, or open \
                 the engine again to use {other}"
            );
            return Err(TransportError::Broken { why });
        }
        connection.peer.cluster = Some(other);
        Ok(connection)
    }

    /// Returns true if the client has used a restored cluster, and this is another one.
    pub fn excludes(&self, cluster: Option<ClusterId>) -> bool {
        self.lock().is_some_and(|own| Some(own.cluster) != cluster)
    }

    /// Handles the announcement of a node, and returns the node's cluster.
    pub fn handle_announcement(&self, bytes: Bytes) -> Option<ClusterId> {
        let mut reader = Reader::new(bytes);
        let cluster = ClusterId(reader.fixed("a cluster id").ok()?);
        self.follow(Generation { cluster, revision: reader.fixed("a revision").ok()? });
        Some(cluster)
    }

    /// Moves on to another cluster unless that is an earlier one, and returns the client's cluster.
    fn follow(&self, other: Generation) -> ClusterId {
        let mut own = self.lock();
        let own = own.get_or_insert(other);
        if own.is_replaced_by(other) {
            *own = other;
        }
        own.cluster
    }

    fn lock(&self) -> MutexGuard<'_, Option<Generation>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the status of the node on an idle connection, or None if it belongs to no cluster.
pub(crate) async fn ask_for_status(connection: &mut Connection) -> Option<Box<MemberStatus>> {
    let ClientResponse::Status(status) = ask(connection, ClientRequest::Status).await? else {
        return None;
    };
    let Phase::Member(member) = status.phase else { return None };
    Some(member)
}

/// Sends a request on an idle connection. The node's announcements stay for the next reader.
pub async fn ask(connection: &mut Connection, request: ClientRequest) -> Option<ClientResponse> {
    // A node frees an id a moment after its response, so the two kinds of questions share none.
    let id = FIRST_OWN_ID + u64::from(request != ClientRequest::Status);
    let frame =
        ClientFrame::Request { id, timeout_ms: CONNECT_TIMEOUT.as_millis() as u64, request };
    connection.sender.push(&frame.encode()).ok()?;
    connection.sender.flush().await.ok()?;
    let mut others = Vec::new();
    loop {
        let frame = connection.receiver.receive().await.ok()??;
        match NodeFrame::decode(frame.clone()).ok()? {
            NodeFrame::Response { id: answered, response } if answered == id => {
                connection.receiver.put_back(others);
                return Some(response);
            }
            _ => others.push(frame),
        }
    }
}
