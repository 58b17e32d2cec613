//! Relays between the processes of a cluster, and between clients and nodes, which inject network
//! faults.
//!
//! A *link* is one direction of traffic. A relay can hold the bytes of a link while the other
//! direction works, disconnect two processes, or reset a connection within a frame.
//!
//! Each relay stands before the address of a node. It learns from the system's table of sockets
//! which process has opened a connection. This needs neither privileges nor a network namespace.
//! The lookup takes milliseconds of processor time, so connections that wait for it share one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{RwLock, watch};
use tokio::time::sleep;

/// Tests with relays share this lock, and a test that opens thousands of sockets takes it alone.
///
/// A relay reads all sockets to find the source of a connection. With thousands of them, on a busy
/// machine, that takes longer than a node waits for its handshake.
pub static SOCKET_TABLE: RwLock<()> = RwLock::const_new(());

/// End of a link: the index of a node, or [`CLIENTS`].
pub type Place = usize;

/// End of a link for all clients in the test process.
pub const CLIENTS: Place = usize::MAX;

/// Direction of traffic, from one end to the other.
pub type Link = (Place, Place);

/// Source and destination of a connection. Several processes may connect from the same port.
type Ends = (SocketAddr, SocketAddr);

/// Current faults of the links.
#[derive(Clone, Default)]
struct Faults {
    cut: BTreeSet<Link>,
    held: BTreeSet<Link>,
}

/// Handle to all links. Clones share the same state.
#[derive(Clone)]
pub struct Links(Arc<Inner>);

struct Inner {
    faults: watch::Sender<Faults>,
    /// Number of bytes that a link still forwards before one of its connections is reset.
    tears: Mutex<BTreeMap<Link, usize>>,
    /// Process ids of the running nodes.
    processes: Mutex<BTreeMap<Place, u32>>,
    /// Last lookup of which process has opened which connection, with its time.
    sources: tokio::sync::Mutex<Option<(Instant, BTreeMap<Ends, Place>)>>,
    pub counts: Counts,
}

/// Number of connections that were forwarded or hit by a fault.
#[derive(Debug, Default)]
pub struct Counts {
    pub carried: AtomicU64,
    pub cut: AtomicU64,
    pub held: AtomicU64,
    pub torn: AtomicU64,
}

impl Links {
    pub fn new() -> Self {
        assert!(fs::exists("/proc/net/tcp").unwrap(), "this test needs /proc/net/tcp of Linux");
        Self(Arc::new(Inner {
            faults: watch::Sender::new(Faults::default()),
            tears: Mutex::default(),
            processes: Mutex::default(),
            sources: tokio::sync::Mutex::default(),
            counts: Counts::default(),
        }))
    }

    /// Records the process id of a node that has started.
    pub fn is_process(&self, place: Place, process: u32) {
        self.0.processes.lock().unwrap().insert(place, process);
    }

    /// Records that the process of a node has ended. The relay then refuses connections to it.
    pub fn has_ended(&self, place: Place) {
        self.0.processes.lock().unwrap().remove(&place);
    }

    /// Closes the connections of some links and refuses new ones.
    pub fn cut(&self, links: impl IntoIterator<Item = Link>) {
        self.0.faults.send_modify(|faults| faults.cut.extend(links));
    }

    /// Holds the bytes on some links. Their connections stay open.
    pub fn hold(&self, links: impl IntoIterator<Item = Link>) {
        self.0.faults.send_modify(|faults| faults.held.extend(links));
    }

    /// Resets a connection of a link after the link has forwarded `bytes` more bytes.
    pub fn tear(&self, link: Link, bytes: usize) {
        self.0.tears.lock().unwrap().insert(link, bytes);
    }

    /// Ends all faults. The relays then forward the bytes that they hold.
    pub fn heal(&self) {
        self.0.tears.lock().unwrap().clear();
        self.0.faults.send_replace(Faults::default());
    }

    pub fn counts(&self) -> &Counts {
        &self.0.counts
    }

    /// Accepts connections and forwards them to the address of a node.
    pub async fn relay(self, listener: TcpListener, to: Place, address: SocketAddr) {
        while let Ok((stream, peer)) = listener.accept().await {
            tokio::spawn(self.clone().carry(stream, peer, to, address));
        }
    }

    async fn carry(self, incoming: TcpStream, peer: SocketAddr, to: Place, address: SocketAddr) {
        let _ = incoming.set_zero_linger();
        if !self.0.processes.lock().unwrap().contains_key(&to) {
            return;
        }
        let Ok(relay) = incoming.local_addr() else { return };
        let mut from = self.source((peer, relay)).await;
        for _ in 0..SOURCE_LOOKS {
            // The process that opened the connection may just be starting.
            if from.is_none() {
                sleep(SOURCE_WAIT).await;
                from = self.source((peer, relay)).await;
            }
        }
        // The process that opened the connection has ended.
        let Some(from) = from else { return };
        let (there, back) = ((from, to), (to, from));
        let is_cut =
            move |faults: &Faults| faults.cut.contains(&there) || faults.cut.contains(&back);
        let mut faults = self.0.faults.subscribe();
        let refused = is_cut(&faults.borrow_and_update());
        let outgoing = if refused { None } else { TcpStream::connect(address).await.ok() };
        let Some(outgoing) = outgoing else {
            self.0.counts.cut.fetch_add(u64::from(refused), Ordering::Relaxed);
            return;
        };
        let _ = outgoing.set_zero_linger();
        for stream in [&incoming, &outgoing] {
            stream.set_nodelay(true).unwrap();
        }
        self.0.counts.carried.fetch_add(1, Ordering::Relaxed);
        let (incoming_reader, incoming_writer) = incoming.into_split();
        let (outgoing_reader, outgoing_writer) = outgoing.into_split();
        tokio::select! {
            _ = faults.wait_for(is_cut) => {
                self.0.counts.cut.fetch_add(1, Ordering::Relaxed);
            }
            () = self.pump(incoming_reader, outgoing_writer, there) => {}
            () = self.pump(outgoing_reader, incoming_writer, back) => {}
        }
    }

    /// Forwards bytes in one direction until either side closes or the connection is torn.
    async fn pump(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, link: Link) {
        let mut faults = self.0.faults.subscribe();
        let mut buffer = vec![0; PIECE_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            if faults.borrow().held.contains(&link) {
                self.0.counts.held.fetch_add(1, Ordering::Relaxed);
                let is_free = faults.wait_for(|faults| !faults.held.contains(&link)).await.is_ok();
                assert!(is_free, "the links are there as long as their relays");
            }
            let torn_after = self.torn_after(link, count);
            let passed = torn_after.unwrap_or(count);
            if to.write_all(&buffer[..passed]).await.is_err() || torn_after.is_some() {
                return;
            }
        }
    }

    /// Returns the number of bytes to forward if the connection is torn within the next `count`
    /// bytes, otherwise None.
    fn torn_after(&self, link: Link, count: usize) -> Option<usize> {
        let mut tears = self.0.tears.lock().unwrap();
        let left = tears.get_mut(&link)?;
        if *left >= count {
            *left -= count;
            return None;
        }
        self.0.counts.torn.fetch_add(1, Ordering::Relaxed);
        tears.remove(&link)
    }

    /// Returns the node or clients that opened a connection, or None if unknown.
    async fn source(&self, ends: Ends) -> Option<Place> {
        let asked = Instant::now();
        let mut sources = self.0.sources.lock().await;
        if sources.as_ref().is_none_or(|(looked, _)| *looked < asked) {
            // The relays must go on accepting, or no connections share the next lookup.
            let (links, began) = (self.clone(), Instant::now());
            let found = tokio::task::spawn_blocking(move || links.look()).await.ok()?;
            *sources = Some((began, found.unwrap_or_default()));
        }
        sources.as_ref()?.1.get(&ends).copied()
    }

    /// Finds out which process has opened which connection, from the table of sockets and the open
    /// files of the processes.
    fn look(&self) -> Option<BTreeMap<Ends, Place>> {
        let table = fs::read_to_string("/proc/net/tcp").ok()?;
        let processes = self.0.processes.lock().unwrap().clone();
        let nodes = processes.into_iter().map(|(place, process)| (place, process.to_string()));
        let mut holders = BTreeMap::new();
        for (place, process) in nodes.chain([(CLIENTS, "self".to_owned())]) {
            let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
            for file in files.filter_map(|file| fs::read_link(file.path()).ok()) {
                let socket = file.to_str().and_then(|it| it.strip_prefix("socket:["));
                holders.extend(socket.map(|it| (it.trim_end_matches(']').to_owned(), place)));
            }
        }
        let end = |field: &str| {
            let (address, port) = field.split_once(':')?;
            let address = u32::from_str_radix(address, 16).ok()?.to_le_bytes();
            Some(SocketAddr::from((address, u16::from_str_radix(port, 16).ok()?)))
        };
        let source = |line: &str| {
            let fields: Vec<_> = line.split_whitespace().collect();
            Some(((end(fields.get(1)?)?, end(fields.get(2)?)?), *holders.get(*fields.get(9)?)?))
        };
        Some(table.lines().filter_map(source).collect())
    }
}

/// Number of further lookups of an unknown connection, and the pause before each.
const SOURCE_LOOKS: usize = 5;
const SOURCE_WAIT: Duration = Duration::from_millis(20);
/// Number of bytes that a relay forwards at once. It is small, so that frames arrive in pieces.
const PIECE_BYTES: usize = 1_400;

#[cfg(target_os = "linux")]
#[tokio::test]
async fn connections_of_two_processes_from_one_port_are_both_cut() {
    use std::os::fd::OwnedFd;

    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (relays, node) = ([bind().await, bind().await], bind().await);
    let shared = crate::support::ports::free_address().parse().unwrap();
    let connect = async |relay: &TcpListener| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(shared).unwrap();
        socket.connect(relay.local_addr().unwrap()).await.unwrap().into_std().unwrap()
    };
    let of_child = OwnedFd::from(connect(&relays[0]).await);
    let _own = connect(&relays[1]).await;
    let mut child = std::process::Command::new("sleep").arg("60").stdin(of_child).spawn().unwrap();

    let links = Links::new();
    links.is_process(0, child.id());
    links.cut([(0, 1), (CLIENTS, 2)]);
    for (to, relay) in (1..).zip(relays) {
        links.is_process(to, std::process::id());
        tokio::spawn(links.clone().relay(relay, to, node.local_addr().unwrap()));
    }
    let Counts { cut, carried, .. } = links.counts();
    let counts = || (cut.load(Ordering::Relaxed), carried.load(Ordering::Relaxed));
    let ended = async || Some(counts()).filter(|(cut, carried)| cut + carried == 2);
    let counts = crate::support::wait::eventually("the relays take both connections", ended).await;
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(counts, (2, 0));
}
