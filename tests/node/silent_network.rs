//! Tests networks that lose packets without an error, as behind a firewall or with a pulled cable.
//! Members and clients must replace connections that are dead but not closed.
//!
//! A proxy stands in for the network. Connections that were open during a loss stay dead
//! afterwards, like those of a system that waits long before it sends lost packets again.
#![cfg(unix)]

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use plimsoll::client::{Client, ClientOptions};
use plimsoll::entry::Key;
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::support::processes::{NODES, PATIENCE, Processes};

/// A network between addresses. Its number grows with each loss and each recovery: odd while packets
/// are lost.
struct Network {
    runtime: Runtime,
    number: watch::Sender<u64>,
}

impl Network {
    fn new() -> Self {
        Self { runtime: Runtime::new().unwrap(), number: watch::Sender::new(0) }
    }

    /// Puts a proxy before an address. Returns the address of the proxy.
    fn before(&self, address: String) -> String {
        let address: SocketAddr = address.parse().unwrap();
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let proxy = listener.local_addr().unwrap().to_string();
        let number = self.number.subscribe();
        self.runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(carry(stream, address, number.clone()));
            }
        });
        proxy
    }

    /// Puts a proxy with a wrong MTU before an address. Returns the address of the proxy.
    fn narrow_path_to(&self, address: String) -> String {
        let address: SocketAddr = address.parse().unwrap();
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let proxy = listener.local_addr().unwrap().to_string();
        self.runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(carry_short_packets(stream, address));
            }
        });
        proxy
    }

    fn lose_packets(&self) {
        self.number.send_modify(|number| *number += 1);
    }

    fn recover(&self) {
        self.number.send_modify(|number| *number += 1);
    }
}

/// Passes bytes on until the network loses packets. Then both ends see an open, silent connection until
/// they close it.
async fn carry(near: TcpStream, address: SocketAddr, mut number: watch::Receiver<u64>) {
    let accepted_in = *number.borrow_and_update();
    let mut ends = vec![near];
    if accepted_in.is_multiple_of(2) {
        let Ok(far) = TcpStream::connect(address).await else { return };
        ends.push(far);
        let [near, far] = &mut ends[..] else { unreachable!("both ends are there") };
        tokio::select! {
            _ = tokio::io::copy_bidirectional(near, far) => return,
            _ = number.changed() => {}
        }
    }
    for mut end in ends {
        tokio::spawn(async move {
            let mut lost = [0; 4_096];
            while let Ok(1..) = end.read(&mut lost).await {}
            let _ = end.shutdown().await;
        });
    }
}

/// Passes the bytes of a client on until it sends a long packet. All later bytes wait behind that one
/// for ever. The bytes of the node always arrive.
async fn carry_short_packets(near: TcpStream, address: SocketAddr) -> std::io::Result<()> {
    let (mut from_client, mut to_client) = near.into_split();
    let (mut from_node, mut to_node) = TcpStream::connect(address).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_node, &mut to_client).await });

    let mut packet = [0; 4_096];
    let mut is_stuck = false;
    while let length @ 1.. = from_client.read(&mut packet).await? {
        is_stuck |= length > NARROW_MTU;
        if !is_stuck {
            to_node.write_all(&packet[..length]).await?;
        }
    }
    Ok(())
}

#[test]
fn cluster_serves_again_soon_after_a_silent_loss() {
    let network = Network::new();
    let mut processes = Processes::made();
    let proxies: Vec<_> =
        (0..NODES).map(|node| network.before(processes.member_address(node))).collect();
    for (node, own) in proxies.iter().enumerate() {
        let others = proxies.iter().filter(|proxy| *proxy != own);
        let others: Vec<_> = others.map(|proxy| format!("\"{proxy}\"")).collect();
        processes.edit(node, |line| match line.trim_start().starts_with("join_addrs:") {
            true => {
                format!("    advertise_addr: \"{own}\"\n    join_addrs: [{}]", others.join(", "))
            }
            false => line.to_owned(),
        });
    }
    processes.run_all();
    processes.serves();

    network.lose_packets();
    processes.wait(PATIENCE, || {
        let (has_written, text) = processes.cli(&["set", "deployments", "k", "lost"]);
        if has_written { Err(format!("a node commits alone: {text}")) } else { Ok(()) }
    });
    std::thread::sleep(Duration::from_secs(3));
    network.recover();
    processes.wait(PATIENCE, || {
        let (has_written, text) = processes.cli(&["set", "deployments", "k", "v"]);
        if has_written { Ok(()) } else { Err(text) }
    });
}

#[test]
fn client_moves_to_another_node_when_its_connection_is_silent() {
    let (network, intact) = (Network::new(), Network::new());
    let processes = Processes::start();
    processes.serves();
    let options = processes.client_options(0);
    let first = network.before(processes.client_address(0));
    let addresses = vec![first, intact.before(processes.client_address(1))];
    let client = Client::new(ClientOptions { addresses, ..options });
    let keyspace = Keyspace::new("deployments").unwrap();
    let key = QualifiedKey::new(&keyspace, &Key::new("none").unwrap());

    network.runtime.block_on(async {
        assert!(!client.has(key.clone(), PATIENCE).await.unwrap());
        network.lose_packets();
        let began = Instant::now();
        let has = client.has(key, STORE_TIMEOUT).await;
        assert!(!has.unwrap(), "after {:?}", began.elapsed());
    });
}

/// The tests of five broken paths take 10 s. Unless they extend its deadline, a write ends after 8 s.
#[test]
fn long_crdt_write_passes_over_nodes_behind_a_wrong_mtu() {
    let network = Network::new();
    let processes = Processes::start();
    processes.serves();
    let store = "crdt-durable:sessions";
    processes.wait(PATIENCE, || {
        let (has_written, text) = processes.cli_at([0], &["set", store, "short", "v"]);
        if has_written { Ok(()) } else { Err(text) }
    });
    let mut addresses: Vec<_> =
        (0..5).map(|_| network.narrow_path_to(processes.client_address(0))).collect();
    addresses.push(processes.client_address(0));
    let addresses = addresses.join(",");

    let value = "x".repeat(2 * NARROW_MTU);
    let (has_written, text) =
        processes.cli(&["set", store, "long", &value, "--cluster", &addresses]);
    assert!(has_written, "{text}");
    let (_, stored) = processes.cli_at([0], &["get", store, "long"]);
    assert!(stored.contains(&value), "{stored}");
}

/// Size of the longest packet that a narrow path carries, in bytes.
const NARROW_MTU: usize = 1_400;
/// Time that stores give an operation.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
