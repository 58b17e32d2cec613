//! Network proxy for the connections between hosts, and from clients to hosts.
//!
//! Every connection goes through the proxy, which forwards the bytes in both directions. It has two
//! addresses for each host: one for members, which changes when the host moves, and one for
//! clients. After a move, the old address accepts no connections.
//!
//! A *link* carries all traffic from one host or client to another, over any number of connections.
//! The proxy injects these faults:
//! - It *blocks* a link: the bytes wait and arrive later, as in a network that loses packets for a
//!   while.
//! - It *cuts* a link: all its connections close.
//! - It *silences* all connections on a link, or a single one: they stay open, and never carry
//!   anything again.
//! - It *loses long packets* on a link, as a wrong MTU does. TCP repeats the lost packet in vain, so
//!   that direction of its connection carries nothing more.
//! - It *truncates* a connection: the connection closes after a number of bytes, possibly in the
//!   middle of a message.
//!
//! The simulated network adds latencies, and can block all traffic of a host. A host can also be
//! behind a slow [`Wire`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until};

use super::wire::Wire;
use crate::names::NodeName;

/// Endpoint (id in the simulated network) of the first Raft client. Lower ids belong to hosts.
const FIRST_RAFT_CLIENT: Endpoint = 8;
/// Endpoint (id in the simulated network) of the first CRDT client.
pub(super) const FIRST_REPLICA_CLIENT: Endpoint = 20;
/// Number of simulated CRDT clients that call a node directly, without using the network.
pub(super) const LOCAL_REPLICA_CLIENTS: u8 = 3;
/// Network id of the simulated operator, who removes members from the cluster.
pub(super) const OPERATOR: Endpoint = 31;
/// IP address of the proxy.
pub(super) const PROXY_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 9, 1));
/// Port at which the simulator's network proxy accepts client connections for host 0.
///
/// Host 1 has the next port, and so on.
const FIRST_CLIENT_PROXY_PORT: u16 = 6_900;
/// Port at which the simulator's network proxy accepts connections from other members for host 0.
///
/// Host 1 has the next port, and so on. A host gets another port when it changes its address.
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

/// Decision on how many bytes of a chunk the proxy forwards.
enum ChunkVerdict {
    PassWhole,
    TruncateTo(usize),
}

/// Handle to the proxy. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(super) struct Proxy(Arc<SharedProxy>);

#[derive(Debug, Default)]
struct SharedProxy {
    state: Mutex<ProxyState>,
    /// Wakes all forwarding tasks whenever a link is blocked, unblocked or cut.
    faults_changed: Notify,
}

#[derive(Debug, Default)]
struct ProxyState {
    /// Network links that a fault has blocked. The proxy holds back their traffic until the fault
    /// ends.
    blocked_links: BTreeSet<Link>,
    /// Number of cuts of each link so far. A cut is an injected fault that closes connections.
    cut_counts: BTreeMap<Link, u64>,
    /// Pending truncation, if any. This injected fault closes a connection in the middle of its
    /// stream.
    truncation: Option<Truncation>,
    /// Former addresses of hosts that have moved.
    closed_addresses: BTreeSet<SocketAddr>,
    /// Number of accepted connections so far.
    connection_count: u64,
    /// Id of the newest connection that each host or client has opened.
    last_connections: BTreeMap<Endpoint, u64>,
    /// Number of times that the connections which an endpoint has opened were silenced.
    silence_counts: BTreeMap<Endpoint, u64>,
    /// The same for the connections on one link.
    link_silence_counts: BTreeMap<Link, u64>,
    /// Link of each connection that carries data, by the number of the connection.
    working_connections: BTreeMap<u64, Link>,
    /// Size of the longest packet that passes, for the links that lose longer ones.
    packet_limits: BTreeMap<Link, usize>,
    /// Address of the process that has the ports of a host, if several run there.
    redirections: BTreeMap<Endpoint, IpAddr>,
    wires: BTreeMap<Endpoint, Wire>,
}

/// Injected fault that lets `remaining_bytes` more bytes pass over a network link, and then closes
/// the connection.
#[derive(Debug)]
struct Truncation {
    link: Link,
    remaining_bytes: usize,
}

impl Proxy {
    /// Replaces the set of blocked network links. The proxy holds back a link's bytes while it is
    /// blocked.
    pub fn set_blocked_links(&self, links: BTreeSet<Link>) {
        self.lock().blocked_links = links;
        self.0.faults_changed.notify_waiters();
    }

    /// Closes all connections on the given links.
    pub fn cut(&self, links: BTreeSet<Link>) {
        for link in links {
            *self.lock().cut_counts.entry(link).or_default() += 1;
        }
        self.0.faults_changed.notify_waiters();
    }

    pub fn set_wire(&self, endpoint: Endpoint, wire: Wire) {
        self.lock().wires.insert(endpoint, wire);
    }

    pub fn with_wire<T>(&self, endpoint: Endpoint, act: impl FnOnce(&mut Wire) -> T) -> Option<T> {
        self.lock().wires.get_mut(&endpoint).map(act)
    }

    pub fn silence(&self, endpoint: Endpoint) {
        *self.lock().silence_counts.entry(endpoint).or_default() += 1;
        self.0.faults_changed.notify_waiters();
    }

    pub fn silence_link(&self, link: Link) {
        *self.lock().link_silence_counts.entry(link).or_default() += 1;
        self.0.faults_changed.notify_waiters();
    }

    /// Silences one connection from or to a host, and returns its link. `choice` selects it.
    pub fn silence_one_connection(&self, host: Endpoint, choice: u64) -> Option<Link> {
        let connections = &mut self.lock().working_connections;
        let of_host = connections.iter().filter(|(_, link)| link.from == host || link.to == host);
        let numbers: Vec<u64> = of_host.map(|(number, _)| *number).collect();
        let position = choice.checked_rem(numbers.len() as u64)?;
        self.0.faults_changed.notify_waiters();
        connections.remove(&numbers[position as usize])
    }

    /// Makes a link lose each packet that has more than `bytes`.
    pub fn limit_packets(&self, link: Link, bytes: usize) {
        self.lock().packet_limits.insert(link, bytes);
    }

    pub fn end_packet_limits(&self) {
        self.lock().packet_limits.clear();
        self.0.faults_changed.notify_waiters();
    }

    pub fn redirect(&self, host: Endpoint, ip: IpAddr) {
        self.lock().redirections.insert(host, ip);
    }

    /// Injects a fault that lets only `bytes` more bytes pass over a network link. The proxy closes
    /// the first connection that exceeds this limit.
    pub fn truncate_after(&self, link: Link, bytes: usize) {
        self.lock().truncation = Some(Truncation { link, remaining_bytes: bytes });
    }

    /// Lets all packets pass again, and cancels any pending truncation of a connection.
    pub fn end_faults(&self) {
        self.lock().truncation = None;
        self.end_packet_limits();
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

    /// Accepts connections at `listen_address`, and forwards them to a host at `target_address`.
    pub async fn accept_connections(
        self,
        target: Endpoint,
        listen_address: SocketAddr,
        target_address: SocketAddr,
    ) {
        let listener = TcpListener::bind(listen_address).await.expect("the proxy's ports are free");
        loop {
            let (stream, peer) = listener.accept().await.expect("the proxy's listener never fails");

            // If the target has moved to a new address, the old one must stop working.
            if self.is_address_closed(listen_address) {
                drop(stream);
                continue;
            }

            // Record who has connected, and forward the connection in a task of its own.
            let source = endpoint_from_ip(peer.ip());
            let number = self.record_new_connection(source);
            let link = Link { from: source, to: target };
            tokio::spawn(self.clone().forward_connection(stream, number, link, target_address));
        }
    }

    fn is_address_closed(&self, address: SocketAddr) -> bool {
        self.lock().closed_addresses.contains(&address)
    }

    /// Gives a new connection the next id, and remembers it for [`Self::last_connection`].
    fn record_new_connection(&self, source: Endpoint) -> u64 {
        let mut state = self.lock();
        state.connection_count += 1;
        let connection_id = state.connection_count;
        state.last_connections.insert(source, connection_id);
        connection_id
    }

    /// Forwards the traffic of a connection in both directions, until either side or a fault closes
    /// it.
    ///
    /// `link` leads from the side that opened the connection to the host that receives it.
    async fn forward_connection(
        self,
        mut incoming: TcpStream,
        number: u64,
        link: Link,
        host_address: SocketAddr,
    ) {
        // The handshake of TCP takes a round trip.
        for end in [link.to, link.from] {
            if let Some(delay) = self.with_wire(end, |wire| wire.delay) {
                sleep(delay).await;
            }
        }
        let ip = self.lock().redirections.get(&link.to).copied().unwrap_or(host_address.ip());
        let Ok(mut outgoing) = TcpStream::connect((ip, host_address.port())).await else { return };
        let (incoming_reader, incoming_writer) = split(&mut incoming);
        let (outgoing_reader, outgoing_writer) = split(&mut outgoing);

        self.lock().working_connections.insert(number, link);
        let silences = |state: &ProxyState| {
            let of_endpoint = state.silence_counts.get(&link.from).copied();
            let of_link = state.link_silence_counts.get(&link).copied();
            (of_endpoint, of_link, state.working_connections.contains_key(&number))
        };
        // As soon as one branch ends, both streams are dropped and so closed.
        tokio::select! {
            biased;
            () = self.wait_for_next(|it| it.cut_counts.get(&link).copied()) => {}
            () = self.wait_for_next(silences) => std::future::pending().await,
            () = self.forward_bytes(incoming_reader, outgoing_writer, link) => {}
            () = self.forward_bytes(outgoing_reader, incoming_writer, link.reversed()) => {}
        }
        self.lock().working_connections.remove(&number);
    }

    /// Waits until a count of faults grows. Earlier faults don't affect a new connection.
    async fn wait_for_next<T: Eq>(&self, count: impl Fn(&ProxyState) -> T) {
        let initial_count = count(&self.lock());
        while count(&self.lock()) == initial_count {
            self.wait_for_fault_change().await;
        }
    }

    /// Copies bytes from `reader` to `writer` until either side or a fault closes the connection.
    async fn forward_bytes(
        &self,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
        link: Link,
    ) {
        if self.lock().wires.contains_key(&link.to) {
            return self.forward_over_wire(reader, writer, link).await;
        }
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let Ok(received_len) = reader.read(&mut buffer).await else { return };
            let has_sender_closed = received_len == 0;
            if has_sender_closed {
                return;
            }
            let chunk = &buffer[..received_len];

            // Injected faults can block the link for a while, or end the stream within this chunk.
            self.wait_while_blocked(link, chunk.len()).await;
            if let ChunkVerdict::TruncateTo(truncated_len) =
                self.apply_truncation(link, chunk.len())
            {
                let _ = writer.write_all(&chunk[..truncated_len]).await;
                break;
            }
            if write_and_flush(&mut writer, chunk).await.is_err() {
                break;
            }
        }

        // We are ending the stream early. Try to deliver the bytes that are still buffered.
        let _ = writer.flush().await;
    }

    async fn forward_over_wire(
        &self,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
        link: Link,
    ) {
        // Even a sleep until a past time lasts a millisecond.
        let reach = |time| async move {
            if time > Instant::now() {
                sleep_until(time).await;
            }
        };
        let (packets, mut in_flight) = mpsc::unbounded_channel();
        let send = async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(mut length @ 1..) = reader.read(&mut buffer).await {
                // TCP fills a packet with the next message that waits.
                tokio::select! {
                    biased;
                    Ok(more) = reader.read(&mut buffer[length..]) => length += more,
                    () = async {} => {}
                }
                self.wait_while_blocked(link, length).await;
                let times = self.with_wire(link.to, |wire| wire.carry(length));
                let (next_packet, arrival) = times.expect("a wire is never removed");
                _ = packets.send((arrival, buffer[..length].to_vec()));
                reach(next_packet).await;
            }
            drop(packets);
            std::future::pending().await
        };
        let deliver = async {
            while let Some((arrival, packet)) = in_flight.recv().await {
                reach(arrival).await;
                if write_and_flush(&mut writer, &packet).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = deliver => {}
            () = send => {}
        }
    }

    /// Waits until a packet of this size may pass over a link.
    async fn wait_while_blocked(&self, link: Link, bytes: usize) {
        let is_blocked = |state: &ProxyState| {
            let is_too_long = state.packet_limits.get(&link).is_some_and(|limit| bytes > *limit);
            is_too_long || state.blocked_links.contains(&link)
        };
        while is_blocked(&self.lock()) {
            self.wait_for_fault_change().await;
        }
    }

    /// Waits until any link is blocked, unblocked or cut.
    async fn wait_for_fault_change(&self) {
        self.0.faults_changed.notified().await;
    }

    /// Decides whether a chunk of data passes whole, or is cut short by an injected fault.
    fn apply_truncation(&self, link: Link, chunk_len: usize) -> ChunkVerdict {
        // A truncation is an injected fault that lets only a limited number of bytes pass over one
        // link. A link without a truncation has no limit.
        let mut state = self.lock();
        let truncation = state.truncation.as_mut().filter(|truncation| truncation.link == link);
        let Some(truncation) = truncation else { return ChunkVerdict::PassWhole };
        if chunk_len <= truncation.remaining_bytes {
            truncation.remaining_bytes -= chunk_len;
            return ChunkVerdict::PassWhole;
        }

        // The limit lies within this chunk. A truncation strikes only once, so remove it.
        let truncated_len = truncation.remaining_bytes;
        state.truncation = None;
        ChunkVerdict::TruncateTo(truncated_len)
    }

    fn lock(&self) -> MutexGuard<'_, ProxyState> {
        self.0.state.lock().expect("the lock is not poisoned")
    }
}

async fn write_and_flush(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await
}

/// Returns the number that identifies a Raft client in the simulated network.
pub(super) const fn raft_client_endpoint(client_index: u8) -> Endpoint {
    FIRST_RAFT_CLIENT + client_index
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
    // Endpoints are numbered in consecutive ranges: first the nodes, then the clients of the Raft
    // store, then the clients of the CRDT replicas, and finally the operator.
    match endpoint {
        0..FIRST_RAFT_CLIENT => NodeName(endpoint).to_string(),
        FIRST_RAFT_CLIENT..FIRST_REPLICA_CLIENT => {
            format!("client {}", endpoint - FIRST_RAFT_CLIENT)
        }
        FIRST_REPLICA_CLIENT..OPERATOR => {
            format!("replica client {}", replica_client_index(endpoint))
        }
        OPERATOR.. => "the operator".to_owned(),
    }
}

/// Converts a CRDT client's id in the simulated network (its endpoint) to its client index.
pub(super) const fn replica_client_index(endpoint: Endpoint) -> u8 {
    // The local clients take the first indexes, and have no endpoints. For example, with 3 local
    // clients, the first endpoint belongs to client 3.
    let position_among_remote_clients = endpoint - FIRST_REPLICA_CLIENT;
    LOCAL_REPLICA_CLIENTS + position_among_remote_clients
}

/// Returns the address at which a host listens for other cluster members. Members reach it only
/// through the simulator's network proxy.
pub(super) fn member_listen_address(host: u8) -> SocketAddr {
    SocketAddr::new(ip_address(host), MEMBER_PORT)
}

/// Returns the address at which a host listens for clients. Clients reach it only through the
/// simulator's network proxy.
pub(super) fn client_listen_address(host: u8) -> SocketAddr {
    SocketAddr::new(ip_address(host), CLIENT_PORT)
}

/// Returns the address that other members connect to in order to reach a host.
///
/// The simulator's network proxy listens there. The port changes each time the host moves.
pub(super) fn member_proxy_address(host: u8, address_changes: u16) -> SocketAddr {
    let port = FIRST_MEMBER_PROXY_PORT + u16::from(host) + ENDPOINTS_MAX * address_changes;
    SocketAddr::new(PROXY_IP, port)
}

/// Returns the address of the proxy through which clients reach a host.
pub(super) fn client_proxy_address(host: u8) -> SocketAddr {
    SocketAddr::new(PROXY_IP, FIRST_CLIENT_PROXY_PORT + u16::from(host))
}
