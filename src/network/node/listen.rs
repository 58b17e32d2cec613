//! Accepts connections of other nodes and of clients.
//!
//! The other side must first prove that it has the secret of the cluster. Messages of other nodes
//! go to the driver, the task that runs the Raft node; while it is busy, their connections wait.
//! [`serve`] handles the requests of clients. A connection is closed if the other side belongs to
//! another cluster, is a node of a release that is too old, sends an invalid frame, or sends nothing for some time.

use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::client_connections::serve;
use super::driver_inbox::Input;
use super::events::NET;
use super::frames::Frame;
use super::handle::NodeHandle;
use super::links::KEEPALIVE_INTERVAL;
use super::metrics::{ConnectionKind, ConnectionRejection};
use super::options::NodeObserver;
use super::owned_task::OwnedTask;
use super::receipts::{RECEIPT, RECEIPT_DELAY, SLOW_RECEIPT, Traffic};
use super::replica_driver::ClusterMembers;
use crate::adapters::fork::Marked;
use crate::adapters::transport::{
    Arrival, Connection, Greeting, Role, Secret, TransportError, accept, turn_away,
};
use crate::core::kv::OLDEST_PEER_FORMAT;
use crate::core::types::limits::{CONNECTIONS_MAX, HANDSHAKE_MS_MAX, crossed, limit, reaches};

pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(HANDSHAKE_MS_MAX);
/// This node closes an incoming connection from a peer if nothing arrives for this long.
const PEER_SILENCE_TIMEOUT: Duration = KEEPALIVE_INTERVAL.saturating_mul(4);
/// Maximum number of rejected connections to which the node is sending a "busy" notice at one time.
///
/// Beyond this limit, the node closes excess connections without a notice.
const BUSY_NOTICES_MAX: usize = 64;
/// Time limit for sending a "busy" notice on a connection that exceeds the connection limit.
const BUSY_NOTICE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of listening sockets: one for nodes, one for clients.
const LISTENERS: usize = 2;
/// Number of file descriptors reserved for storage, HTTP, and outgoing and rejected connections.
const RESERVED_FILES: usize = 256;
/// Minimum time between two warnings about rejected connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);
/// Time to wait before trying again when accepting a connection has failed.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts and serves the incoming connections of a node.
#[derive(Clone)]
pub(super) struct Acceptor {
    pub secret: Secret,
    pub greeting: Greeting,
    pub node: NodeHandle,
    pub observer: Option<Arc<dyn NodeObserver>>,
    /// Latest cluster id and member list, published by the Raft driver.
    pub members: watch::Receiver<ClusterMembers>,
    /// Rate limiter for warnings about rejected connections. All listening sockets share it.
    pub warning_limiter: Arc<WarningLimiter>,
}

/// Allows one warning per [`WARNING_INTERVAL`].
#[derive(Default)]
pub(super) struct WarningLimiter {
    last_warning: Mutex<Option<Instant>>,
}

impl WarningLimiter {
    /// Returns true if a warning may be logged now, and if so, starts the wait for the next one.
    fn try_acquire(&self) -> bool {
        let mut last_warning = self.last_warning.lock().unwrap_or_else(PoisonError::into_inner);
        let is_allowed = last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_allowed {
            *last_warning = Some(Instant::now());
        }
        is_allowed
    }
}

impl Acceptor {
    /// Accepts and serves connections in an endless loop. Dropping the future closes all of them.
    pub async fn run(self, listener: Marked<TcpListener>) {
        let connections_max = max_connections(max_open_files()).min(limit!(CONNECTIONS_MAX));
        let connection_permits = Arc::new(Semaphore::new(connections_max));
        let busy_notice_permits = Arc::new(Semaphore::new(limit!(BUSY_NOTICES_MAX)));
        let mut tasks: Vec<OwnedTask> = Vec::new();
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                // The cause is usually temporary, such as too many open files.
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            tasks.retain(|task| !task.is_finished());

            // The task keeps its permit until the connection ends.
            if let Ok(permit) = Arc::clone(&connection_permits).try_acquire_owned() {
                let acceptor = self.clone();
                tasks.push(OwnedTask::spawn(async move {
                    acceptor.serve_connection(stream, from).await;
                    drop(permit);
                }));
                continue;
            }

            // Over the limit. Send a busy notice, so that a client tries another node at once.
            let why = format!("all {connections_max} connections are in use");
            self.report_rejection(ConnectionRejection::Full, from, &why);
            crossed!(CONNECTIONS_MAX, true);
            crossed!(BUSY_NOTICES_MAX, busy_notice_permits.available_permits() == 0);
            if let Ok(permit) = Arc::clone(&busy_notice_permits).try_acquire_owned() {
                tasks.push(OwnedTask::spawn(async move {
                    let started = Instant::now();
                    turn_away(stream, BUSY_NOTICE_TIMEOUT).await;
                    reaches!(started.elapsed(), BUSY_NOTICE_TIMEOUT);
                    drop(permit);
                }));
            }
        }
    }

    /// Authenticates the node or client that has connected, and serves it until the connection ends.
    async fn serve_connection(self, stream: TcpStream, from: SocketAddr) {
        let cluster = self.members.borrow().cluster;
        let greeting = Greeting { cluster, ..self.greeting.clone() };
        let accepting = accept(stream, &self.secret, &greeting, HANDSHAKE_TIMEOUT);
        let connection = match accepting.await {
            Ok(connection) => connection,
            // A health check hangs up, and so does a client that has found another node.
            Err(why @ (TransportError::Cut { .. } | TransportError::Broken { .. })) => {
                self.node.metrics.rejections(ConnectionRejection::Handshake).add(1);
                return debug!(target: NET, node = greeting.name, %from, %why, "has rejected a connection");
            }
            Err(error) => {
                crossed!(HANDSHAKE_MS_MAX, matches!(error, TransportError::Timeout { .. }));
                let why = error.to_string();
                return self.report_rejection(ConnectionRejection::Handshake, from, &why);
            }
        };

        let remote = connection.peer.clone();
        if self.is_foreign(&remote) {
            return self.refuse_foreign(remote, from).await;
        }

        let own_name = &self.greeting.name;
        let (name, role) = (&remote.name, remote.role);
        debug!(target: NET, node = own_name, %from, name, ?role, "has accepted a connection");
        let format = connection.receiver.format;
        let is_outdated = format < OLDEST_PEER_FORMAT;
        match role {
            Role::Peer if is_outdated => {
                let why = format!("{name}: {}", TransportError::Version { peer: format });
                self.report_rejection(ConnectionRejection::Handshake, from, &why);
            }
            Role::Peer => self.receive_from_peer(connection, from).await,
            Role::Client => {
                let goodbye_after = self.observer.and_then(|observer| observer.goodbye_after());
                let closing = async {
                    match goodbye_after {
                        Some(time) => sleep(time).await,
                        None => pending().await,
                    }
                };
                // A question in version 1 expects its answer, and no announcement.
                let members = (!is_outdated).then_some(self.members);
                serve(self.node, members, connection.sender, connection.receiver, closing).await
            }
        }
    }

    /// Counts and logs a rejected connection.
    fn report_rejection(&self, rejection: ConnectionRejection, from: SocketAddr, why: &str) {
        self.node.metrics.rejections(rejection).add(1);
        let node = &self.greeting.name;
        let may_warn = self.warning_limiter.try_acquire();
        if may_warn {
            warn!(target: NET, node, %from, why, "has rejected a connection");
        } else {
            debug!(target: NET, node, %from, why, "has rejected a connection");
        }
    }

    /// Nodes that belong to no cluster yet must be able to connect, to create or join one.
    fn is_foreign(&self, remote: &Greeting) -> bool {
        remote.cluster.zip(self.members.borrow().cluster).is_some_and(|(other, own)| other != own)
    }

    async fn refuse_foreign(&self, remote: Greeting, from: SocketAddr) {
        let why = format!("{} belongs to another cluster", remote.name);
        self.report_rejection(ConnectionRejection::Foreign, from, &why);
        if remote.role == Role::Peer {
            _ = self.node.inbox.send(Input::OtherCluster(remote.address, None)).await;
        }
    }

    /// Receives the frames of another node until the connection ends.
    async fn receive_from_peer(&self, connection: Connection, from: SocketAddr) {
        let Connection { peer, mut sender, mut receiver } = connection;
        // The metrics count this connection as open until we return.
        let metrics = &self.node.metrics;
        let _open_connection = metrics.track_open_connection(ConnectionKind::FromMember);

        // Notify our Raft task that this peer has connected, and pass on the peer's address.
        let open = Arc::new(());
        if let Some(id) = peer.id {
            let connection = Arc::downgrade(&open);
            let format = receiver.format;
            let connected =
                Input::Connected { id, address: peer.address.clone(), format, connection };
            if self.node.inbox.send(connected).await.is_err() {
                return;
            }
        }

        // Only a whole frame shows what the connection carries.
        let mut traffic = &[Traffic::Raft, Traffic::IncomingGossip][..];
        let (mut timer, mut owes_receipt) = (pin!(sleep(PEER_SILENCE_TIMEOUT)), false);
        loop {
            let arrival = tokio::select! {
                biased;
                _ = sender.flush(), if sender.buffered() > 0 => continue,
                arrival = receiver.next_arrival(), if !(owes_receipt && timer.is_elapsed()) => Some(arrival),
                () = &mut timer => None,
            };
            let receipt = match arrival {
                // This node may have got its cluster after the handshake.
                _ if self.is_foreign(&peer) => return self.refuse_foreign(peer, from).await,
                Some(Arrival::Frame(bytes)) => {
                    if !std::mem::replace(&mut owes_receipt, true) {
                        timer.as_mut().reset(Instant::now() + RECEIPT_DELAY);
                    }
                    metrics.received(ConnectionKind::FromMember).add(bytes.len() as u64);
                    let Ok(frame) = Frame::decode(bytes) else { return };
                    match frame {
                        Frame::Keepalive => {}
                        Frame::Gossip(_) => traffic = &[Traffic::IncomingGossip],
                        _ => traffic = &[Traffic::Raft],
                    }
                    if self.deliver(frame).await { continue } else { return }
                }
                Some(Arrival::Slow) => {
                    traffic.iter().for_each(|it| self.node.slow_links.record(peer.id, *it));
                    SLOW_RECEIPT
                }
                Some(Arrival::Closed) => return,
                None if crossed!(PEER_SILENCE_TIMEOUT, !owes_receipt) => return,
                None => RECEIPT,
            };
            if sender.buffered() == 0 {
                _ = sender.push(receipt);
            }
            owes_receipt = false;
            timer.as_mut().reset(Instant::now() + PEER_SILENCE_TIMEOUT);
        }
    }

    /// Passes a frame to the task that handles it. Returns false if the node has stopped.
    async fn deliver(&self, frame: Frame) -> bool {
        let input = match frame {
            Frame::Keepalive => return true,
            Frame::Message(envelope) => Input::Message(envelope),
            Frame::Hello(hello) => Input::Hello(hello),
            Frame::JoinRequest(request) => Input::JoinRequest(request),
            Frame::JoinRejected(reason) => Input::JoinRejected(reason),
            // Gossip is for the CRDT replicas. They have their own queue, which drops messages
            // when it is full, so that gossip never delays Raft.
            Frame::Gossip(message) => {
                self.node.crdt.gossip.send(message);
                return true;
            }
        };
        self.node.inbox.send(input).await.is_ok()
    }
}

/// Returns the maximum number of connections per listening socket.
///
/// Each connection uses a file descriptor. The limit leaves enough descriptors for the storage,
/// because the node must stop if it cannot open its data files.
fn max_connections(max_open_files: Option<usize>) -> usize {
    let Some(max_open_files) = max_open_files else { return CONNECTIONS_MAX };
    let files_per_listener = max_open_files.saturating_sub(RESERVED_FILES) / LISTENERS;
    files_per_listener.clamp(1, CONNECTIONS_MAX)
}

/// Returns the number of files that this process can open besides those that a node may need.
#[cfg(feature = "grpc")]
pub(crate) fn spare_files() -> usize {
    let needed = RESERVED_FILES + LISTENERS * CONNECTIONS_MAX;
    max_open_files().map_or(usize::MAX, |files| files.saturating_sub(needed))
}

/// Returns the maximum number of files that this process may open, or None if the system has no
/// `/proc`.
fn max_open_files() -> Option<usize> {
    let limits = std::fs::read_to_string("/proc/self/limits").ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_leaves_files_for_the_node() {
        // The node reserves 256 files and splits the rest between its member and client listeners.
        // Each listener allows at least one connection.
        for (max_open_files, expected_per_listener) in [
            (None, CONNECTIONS_MAX),
            (Some(1_000_000), CONNECTIONS_MAX),
            (Some(1_024), (1_024 - 256) / 2),
            (Some(258), 1),
            (Some(20), 1),
        ] {
            let connections = max_connections(max_open_files);
            assert_eq!(connections, expected_per_listener, "{max_open_files:?} open files");
        }
    }
}
