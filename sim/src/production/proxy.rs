//! Network proxy for the connections between hosts, and from clients to hosts.
//!
//! Every connection goes through the proxy, which forwards the bytes in both directions. It has two
//! addresses for each host: one for members, which changes when the host moves, and one for
//! clients. After a move, the old address accepts no connections.
//!
//! A *link* carries all traffic from one host or client to another, over any number of connections.
//! The proxy injects three faults:
//! - It *blocks* a link: the bytes wait and arrive later, as in a network that loses packets for a
//!   while.
//! - It *cuts* a link: all its connections close.
//! - It *truncates* a connection: the connection closes after a number of bytes, possibly in the
//!   middle of a message.
//!
//! The simulated network adds latencies, and can block all traffic of a host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use crate::names::NodeName;

/// Network id of the first remote client of the Raft store. The lower ids belong to hosts.
pub(super) const FIRST_RAFT_CLIENT: Endpoint = 8;
/// Network id of the first remote client of the CRDT replicas.
pub(super) const FIRST_REPLICA_CLIENT: Endpoint = 20;
/// Number of clients that call a CRDT replica from within the process of its node.
pub(super) const LOCAL_REPLICA_CLIENTS: u8 = 3;
/// Network id of the simulated operator, who removes members from the cluster.
pub(super) const OPERATOR: Endpoint = 31;
/// IP address of the proxy.
pub(super) const PROXY_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 9, 1));
/// Proxy port for client connections to host 0. Host `n` uses this port plus `n`.
const FIRST_CLIENT_PROXY_PORT: u16 = 6_900;
/// Proxy port at which other members reach host 0. Host `n` starts with this port plus `n`.
const FIRST_MEMBER_PROXY_PORT: u16 = 7_000;
/// Largest number of hosts and clients in the simulated network.
const ENDPOINTS_MAX: u16 = 32;
/// Port at which hosts listen for other members.
const MEMBER_PORT: u16 = 7_100;
/// Port at which hosts listen for clients.
const CLIENT_PORT: u16 = 7_101;
/// Number of bytes that the proxy forwards at once. It is small, so that large frames arrive in
/// pieces.
const CHUNK_BYTES: usize = 1_400;

/// Id of a host or client in the simulated network, from which its IP address is derived.
///
/// The id of a host is its index. Clients have higher ids.
pub(super) type Endpoint = u8;

/// One-way path from one host or client to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    pub from: Endpoint,
    pub to: Endpoint,
}

impl Link {
    pub const fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }
}

/// Handle to the proxy. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(super) struct Proxy(Arc<SharedProxy>);

#[derive(Debug, Default)]
struct SharedProxy {
    state: Mutex<ProxyState>,
    /// Wakes all forwarding tasks whenever a link is blocked, unblocked or cut.
    changed: Notify,
}

#[derive(Debug, Default)]
struct ProxyState {
    /// Links whose bytes wait in the proxy.
    blocked_links: BTreeSet<Link>,
    /// Number of times that a fault has closed connections.
    cut_count: u64,
    /// Links whose connections were closed by the most recent fault.
    last_cut: BTreeSet<Link>,
    /// Pending fault that will close a connection in the middle of its stream.
    truncation: Option<Truncation>,
    /// Former addresses of hosts that have moved.
    closed_addresses: BTreeSet<SocketAddr>,
    /// Number of accepted connections so far.
    connection_count: u64,
    /// Id of the newest connection that each host or client has opened.
    last_connections: BTreeMap<Endpoint, u64>,
}

/// Fault that closes a connection after a given number of further bytes.
#[derive(Debug)]
struct Truncation {
    link: Link,
    remaining_bytes: usize,
}

/// Action that the proxy takes on the bytes that it has just received.
enum Forwarding {
    /// Forward all bytes.
    All,
    /// Forward only the first bytes, as many as given here, and close the connection.
    PartThenClose(usize),
    /// Keep the bytes until the link is unblocked.
    Wait,
}

impl Proxy {
    /// Replaces the set of blocked network links. The proxy holds back a link's bytes while it is blocked.
    pub fn set_blocked_links(&self, links: BTreeSet<Link>) {
        self.lock().blocked_links = links;
        self.0.changed.notify_waiters();
    }

    /// Closes all connections on the given links.
    pub fn cut(&self, links: BTreeSet<Link>) {
        {
            let mut state = self.lock();
            state.cut_count += 1;
            state.last_cut = links;
        }
        self.0.changed.notify_waiters();
    }

    /// Lets `bytes` more bytes pass over a link, and then closes the connection that sends more.
    pub fn truncate_after(&self, link: Link, bytes: usize) {
        self.lock().truncation = Some(Truncation { link, remaining_bytes: bytes });
    }

    /// Unblocks all links, and cancels any pending truncation of a connection.
    pub fn end_faults(&self) {
        self.lock().truncation = None;
        self.set_blocked_links(BTreeSet::new());
    }

    /// Makes the proxy refuse new connections to one of its addresses.
    pub fn close_address(&self, address: SocketAddr) {
        self.lock().closed_addresses.insert(address);
    }

    /// Returns the id of the newest connection that a host or client has opened, or None if it has
    /// opened no connection.
    pub fn last_connection(&self, from: Endpoint) -> Option<u64> {
        self.lock().last_connections.get(&from).copied()
    }

    /// Accepts connections at `proxy_address`, and forwards them to the host at `host_address`.
    pub async fn accept_connections(
        self,
        host: Endpoint,
        proxy_address: SocketAddr,
        host_address: SocketAddr,
    ) {
        let listener = TcpListener::bind(proxy_address).await.expect("the proxy's ports are free");
        loop {
            let (stream, peer) = listener.accept().await.expect("the proxy's listener never fails");
            let link = Link { from: endpoint_from_ip(peer.ip()), to: host };
            {
                // Drop connections to the former address of a host that has moved.
                let mut state = self.lock();
                if state.closed_addresses.contains(&proxy_address) {
                    continue;
                }
                state.connection_count += 1;
                let connection_id = state.connection_count;
                state.last_connections.insert(link.from, connection_id);
            }
            tokio::spawn(self.clone().forward_connection(stream, link, host_address));
        }
    }

    /// Forwards a connection in both directions until either side or a fault closes it.
    ///
    /// `link.from` has opened the connection.
    async fn forward_connection(self, incoming: TcpStream, link: Link, host_address: SocketAddr) {
        let Ok(outgoing) = TcpStream::connect(host_address).await else { return };
        let (incoming_reader, incoming_writer) = split(incoming);
        let (outgoing_reader, outgoing_writer) = split(outgoing);

        // As soon as one branch ends, both streams are dropped and so closed.
        tokio::select! {
            biased;
            () = self.wait_for_cut(link) => {}
            () = self.forward_bytes(incoming_reader, outgoing_writer, link) => {}
            () = self.forward_bytes(outgoing_reader, incoming_writer, link.reversed()) => {}
        }
    }

    /// Waits until [`Self::cut`] closes all connections of a link.
    async fn wait_for_cut(&self, link: Link) {
        let mut known_cuts = self.lock().cut_count;
        loop {
            self.0.changed.notified().await;

            // Blocking a link wakes this task too, so check that there was a new cut.
            let state = self.lock();
            if state.cut_count != known_cuts && state.last_cut.contains(&link) {
                return;
            }
            known_cuts = state.cut_count;
        }
    }

    /// Copies bytes from `reader` to `writer` until either side or a fault closes the connection.
    async fn forward_bytes(
        &self,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
        link: Link,
    ) {
        // A read of 0 bytes means that the sender has closed the connection.
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(received_bytes @ 1..) = reader.read(&mut buffer).await {
            // A fault may delay the bytes, or let only some of them pass.
            let (allowed_bytes, must_close) = loop {
                match self.next_forwarding(link, received_bytes) {
                    Forwarding::All => break (received_bytes, false),
                    Forwarding::PartThenClose(bytes) => break (bytes, true),
                    Forwarding::Wait => self.0.changed.notified().await,
                }
            };

            let write_result = writer.write_all(&buffer[..allowed_bytes]).await;
            if must_close || write_result.is_err() || writer.flush().await.is_err() {
                // Deliver the bytes written so far before closing.
                let _ = writer.flush().await;
                return;
            }
        }
    }

    /// Decides whether to forward, delay or truncate the bytes that have just arrived on a link.
    fn next_forwarding(&self, link: Link, received_bytes: usize) -> Forwarding {
        let mut state = self.lock();
        if state.blocked_links.contains(&link) {
            return Forwarding::Wait;
        }

        // If this link is to be truncated, count down to the byte at which the connection closes.
        let truncation = state.truncation.as_mut().filter(|truncation| truncation.link == link);
        let Some(truncation) = truncation else { return Forwarding::All };
        if received_bytes <= truncation.remaining_bytes {
            truncation.remaining_bytes -= received_bytes;
            return Forwarding::All;
        }
        let last_bytes = truncation.remaining_bytes;
        state.truncation = None;
        Forwarding::PartThenClose(last_bytes)
    }

    fn lock(&self) -> MutexGuard<'_, ProxyState> {
        self.0.state.lock().expect("the lock is not poisoned")
    }
}

/// Returns the IP address of a host or client.
pub(super) const fn ip_address(endpoint: Endpoint) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, endpoint + 1))
}

/// Returns the host or client with this IP address.
fn endpoint_from_ip(ip: IpAddr) -> Endpoint {
    match ip {
        IpAddr::V4(ip) => ip.octets()[3] - 1,
        IpAddr::V6(_) => unreachable!("the simulated network uses only IPv4"),
    }
}

/// Returns the name of a host or client in traces and reports.
pub(super) fn endpoint_name(endpoint: Endpoint) -> String {
    match endpoint {
        0..FIRST_RAFT_CLIENT => NodeName(endpoint).to_string(),
        FIRST_RAFT_CLIENT..FIRST_REPLICA_CLIENT => {
            format!("client {}", endpoint - FIRST_RAFT_CLIENT)
        }
        FIRST_REPLICA_CLIENT..OPERATOR => {
            // The lowest client numbers belong to the local clients, which have no endpoint.
            let client_index = LOCAL_REPLICA_CLIENTS + (endpoint - FIRST_REPLICA_CLIENT);
            format!("replica client {client_index}")
        }
        OPERATOR.. => "the operator".to_owned(),
    }
}

/// Returns the address at which a host listens for other members, behind the proxy.
pub(super) fn member_listen_address(host: u8) -> SocketAddr {
    SocketAddr::new(ip_address(host), MEMBER_PORT)
}

/// Returns the address at which a host listens for clients, behind the proxy.
pub(super) fn client_listen_address(host: u8) -> SocketAddr {
    SocketAddr::new(ip_address(host), CLIENT_PORT)
}

/// Returns the proxy address at which other members reach a host.
///
/// The port changes each time the host moves to a new address.
pub(super) fn member_proxy_address(host: u8, address_changes: u16) -> SocketAddr {
    let port = FIRST_MEMBER_PROXY_PORT + u16::from(host) + ENDPOINTS_MAX * address_changes;
    SocketAddr::new(PROXY_IP, port)
}

/// Returns the address of the proxy through which clients reach a host.
pub(super) fn client_proxy_address(host: u8) -> SocketAddr {
    SocketAddr::new(PROXY_IP, FIRST_CLIENT_PROXY_PORT + u16::from(host))
}
