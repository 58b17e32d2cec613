//! Starts today's program on the three folders of an earlier release's cluster.

use std::fs::{self, File};
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use super::clock::plimsoll;
use super::sets::{Store, expected, unpack};
use crate::support::ports::free_ports;
use crate::support::wait::retry;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Distance between the ports of two nodes. The second port of a node is for clients.
const PORTS_PER_NODE: u16 = 10;
const PORTS: u16 = PORTS_PER_NODE * NODES.len() as u16;

/// Process of a node, which is killed when this value is dropped.
struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub fn cluster_starts(commit: &str) {
    let set = unpack(&format!("stores-{commit}"));
    let cluster = set.path().join("cluster");
    let first_port = move_to_free_ports(&cluster);
    let _nodes = NODES.map(|name| {
        let log = File::create(cluster.join(name).join("node.log")).unwrap();
        let mut node = plimsoll(&cluster.join(name), &["node", "--config", "plimsoll.yaml"]);
        Node(node.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    });
    let store_at = |place: usize, name: &str| {
        let address = format!("127.0.0.1:{}", first_port + PORTS_PER_NODE * place as u16 + 1);
        Store::new(&cluster, &[name, "--cluster", &address, "--secret-file", "secret"])
    };

    let deployments = expected(set.path().join("deployments.json"));
    let crdt = if commit == "9e7ecb7" { "carts" } else { "sessions" };
    let crdt_entries = expected(set.path().join(format!("{crdt}.json")));
    for (place, name) in NODES.iter().enumerate() {
        // Only the election is awaited. The first listing that a node returns must be right.
        let store = store_at(place, "deployments");
        let serves = retry(Duration::from_secs(60), || match store.try_run("list", &[]) {
            ran if ran.code == 0 => Ok(()),
            ran => Err((ran, fs::read_to_string(cluster.join(name).join("node.log")))),
        });
        serves.expect("the node serves");
        store.assert_equal(&store.list(), &deployments);

        let store = store_at(place, &format!("crdt-durable:{crdt}"));
        store.assert_equal(&store.list(), &crdt_entries);
    }
    store_at(0, "deployments").assert_whole_and_writable(deployments);
}

/// Changes all ports in the configurations, and returns the first new one.
///
/// The folders still name the former addresses, until the members announce their new ones.
fn move_to_free_ports(cluster: &Path) -> u16 {
    let files = NODES.map(|name| cluster.join(name).join("plimsoll.yaml"));
    let first_config = fs::read_to_string(&files[0]).unwrap();
    let old = first_config.lines().find_map(|line| line.trim().strip_prefix("bind_port: "));
    let old: u16 = old.unwrap().parse().unwrap();
    let new = free_ports(PORTS);
    for file in files {
        let mut config = fs::read_to_string(&file).unwrap();
        for offset in 0..PORTS {
            config = config.replace(&(old + offset).to_string(), &(new + offset).to_string());
        }
        fs::write(file, config).unwrap();
    }
    new
}
