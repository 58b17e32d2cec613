//! Serves the other processes of this computer that use the node's configuration.
//!
//! Such a process may end at any time, and another one takes over. When it closes in order, the
//! server says goodbye on each connection, so that no write is left with an unknown outcome. The node
//! stops before the clients have read that: a paused client would else delay the next node, and cost locks.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::client_connections::serve;
use super::driver_inbox::Input;
use super::handle::NodeHandle;
use super::listen::{ACCEPT_PAUSE, HANDSHAKE_TIMEOUT};
use super::owned_task::OwnedTask;
use crate::adapters::transport::{Greeting, Role, local};
use crate::core::gossip::ReplicaKind;
use crate::core::kv::NEWEST_FORMAT;
use crate::core::types::limits::CONNECTIONS_MAX;

/// Time for which a closing server waits for its running requests, and then again for its clients.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which the first clients wait until the CRDT replicas of a starting node are ready.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// Server on a Unix socket. Dropping it closes all connections.
pub(crate) struct LocalServer {
    /// True once the server closes. Each task that still needs the node has a receiver.
    is_closing: watch::Sender<bool>,
    /// Each connection has one of these permits.
    permits: Arc<Semaphore>,
    task: OwnedTask,
}

impl LocalServer {
    pub(crate) fn start(listener: local::Listener, node: NodeHandle, name: String) -> Self {
        let (is_closing, mut receiver) = watch::channel(false);
        let greeting =
            Greeting { role: Role::Peer, cluster: None, id: None, name, address: String::new() };
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let (sender, free) = (is_closing.clone(), Arc::clone(&permits));
        let task = OwnedTask::spawn(async move {
            let mut connections = Vec::new();
            tokio::select! {
                biased;
                () = accept(&listener, &node, &greeting, sender, free, &mut connections) => {}
                _ = receiver.wait_for(|is_closing| *is_closing) => {}
                // The socket of a failed node would keep other processes from starting a new one.
                () = node.closed() => {}
            }
            drop((listener, receiver));
            // The connections end with this task.
            std::future::pending::<()>().await;
        });
        Self { is_closing, permits, task }
    }

    /// Removes the socket, and answers the running requests.
    pub(crate) async fn close(&self) {
        self.is_closing.send_replace(true);
        _ = timeout(GOODBYE_TIMEOUT, self.is_closing.closed()).await;
    }

    /// Gives the clients time to read their goodbye, and ends the connections.
    pub(crate) async fn linger(&self) {
        _ = timeout(GOODBYE_TIMEOUT, self.permits.acquire_many(CONNECTIONS_MAX as u32)).await;
        self.abort();
    }

    /// Removes the socket, and ends the connections without a goodbye.
    pub(crate) fn abort(&self) {
        self.task.abort();
    }
}

impl NodeHandle {
    /// Waits until the node takes no more requests. Unlike `stopped`, it does not wake at each write.
    pub(crate) async fn closed(&self) {
        self.inbox.closed().await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.inbox.is_closed()
    }

    /// Stops the node as after a failure of its disks.
    pub(crate) async fn fail(&self, why: String) {
        _ = self.inbox.send(Input::ReplicasFailed(why)).await;
    }
}

async fn accept(
    listener: &local::Listener,
    node: &NodeHandle,
    greeting: &Greeting,
    is_closing: watch::Sender<bool>,
    permits: Arc<Semaphore>,
    connections: &mut Vec<OwnedTask>,
) {
    let replicas_are_ready = async {
        node.crdt().until_readable(ReplicaKind::Durable).await;
        node.crdt().until_readable(ReplicaKind::Volatile).await;
    };
    _ = timeout(READY_TIMEOUT, replicas_are_ready).await;

    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok(stream) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (node, greeting, is_closing) = (node.clone(), greeting.clone(), is_closing.clone());
        connections.retain(|task| !task.is_finished());
        connections.push(OwnedTask::spawn(async move {
            // A process that only tests whether the socket is served sends no handshake.
            if let Ok(connection) = local::accept(stream, &greeting, HANDSHAKE_TIMEOUT).await {
                let is_older = connection.receiver.format < NEWEST_FORMAT;
                let _older = is_older.then(|| node.older_processes.subscribe());
                let mut is_closing = is_closing.subscribe();
                let closing = async move {
                    _ = is_closing.wait_for(|is_closing| *is_closing).await;
                    is_closing
                };
                serve(node, None, connection.sender, connection.receiver, closing).await;
            }
            drop(permit);
        }));
    }
}

impl std::fmt::Debug for LocalServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalServer")
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::adapters::storage_fs::FsDisk;
    use crate::adapters::transport::Secret;
    use crate::core::types::clock::{ManualClock, UnixMillis};
    use crate::network::node::{ClusterNode, Disks, NetworkOptions, NodeOptions, RandomNumbers};

    #[tokio::test]
    async fn server_waits_only_briefly_for_its_replicas_and_for_a_silent_client() {
        // The node never finds the other founders, so its replicas never become ready.
        let folder = tempfile::tempdir().unwrap();
        let network = NetworkOptions {
            secret: Secret::parse(&"0123456789abcdef".repeat(4)).unwrap(),
            listen: "127.0.0.1:0".into(),
            listen_clients: None,
            advertise: "127.0.0.1:0".into(),
            join: Vec::new(),
        };
        let alone = NodeOptions::alone("n1", Arc::new(ManualClock::new(UnixMillis(1))));
        let options = NodeOptions { bootstrap_expect: 3, network: Some(network), ..alone };
        let disk = |name| FsDisk::open(&folder.path().join(name)).unwrap();
        let disks = Disks { raft: disk("raft"), crdt: Some(disk("crdt")) };
        let node =
            ClusterNode::open_on(disks, options, RandomNumbers::from_system()).await.unwrap();
        let (socket, start) = (folder.path().join("socket"), Instant::now());
        let server = LocalServer::start(
            local::Listener::bind(&socket, &folder.path().join("raft/lock")).unwrap(),
            node.handle().clone(),
            "n1".into(),
        );

        let greeting = Greeting {
            role: Role::Client,
            cluster: None,
            id: None,
            name: "c".into(),
            address: String::new(),
        };
        let patience = Duration::from_secs(15);
        let _silent = local::connect(&socket, &greeting, patience).await.unwrap();
        assert!(start.elapsed() >= READY_TIMEOUT);
        server.close().await;
        assert!(server.is_closing.is_closed(), "the client keeps the node");
        timeout(patience, server.linger()).await.expect("the server gives up on the client");
        assert!(start.elapsed() >= READY_TIMEOUT + GOODBYE_TIMEOUT);
    }
}
