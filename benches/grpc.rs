//! Compares the throughput of gRPC with that of the native protocol, on three local nodes.
//!
//! As in `plimsoll bench`, 256 clients each make one call at a time, with keys of 64 bytes and
//! values of 256. They use the leader, over one shared connection or over one connection each.
//! The two protocols take turns, so that both meet the same noise.
#![allow(clippy::unwrap_used, dead_code)]

#[path = "../tests/stores/server/grpc_client.rs"]
mod grpc_client;
#[path = "../tests/support/ports.rs"]
mod ports;
#[path = "../tests/support/processes/mod.rs"]
mod processes;
#[path = "../tests/support/program.rs"]
mod program;
#[path = "../tests/support/wait.rs"]
mod wait;

use std::sync::Arc;
use std::time::{Duration, Instant};

use plimsoll::client::Client;
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::keyspace::Keyspace;
use plimsoll::store::{RaftStore, StoreHandle};
use tokio::task::JoinSet;

use grpc_client::{GrpcStore, connect};
use processes::{Draw, Processes};

/// The allocator of `plimsoll bench`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CLIENTS: usize = 256;
const KEYS: u64 = 1_000;
const ROUNDS: usize = 5;
const ROUND_TIME: Duration = Duration::from_secs(2);

fn main() {
    let processes = Processes::start();
    let leader = processes.settled_leader();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for connections in [CLIENTS, 1] {
            let (mut native, mut grpc) = (Vec::new(), Vec::new());
            for _ in 0..connections {
                let client =
                    ClusterAccess::Client(Client::new(processes.client_options_of(leader)));
                let keyspace = Keyspace::new("deployments").unwrap();
                let store = RaftStore::new(Arc::new(ClusterSession::new(client)), keyspace);
                native.push(StoreHandle::new("native", Arc::new(store)));

                let client = connect(processes.grpc_address(leader)).await.unwrap();
                let store = GrpcStore::open(client, "app:deployments").await.unwrap();
                grpc.push(StoreHandle::new("grpc", Arc::new(store)));
            }
            for operation in ["put", "get"] {
                compare(operation, &native, &grpc).await;
            }
        }
    });
}

/// Prints the round with the median ratio, and the range of all ratios.
async fn compare(operation: &'static str, native: &[StoreHandle], grpc: &[StoreHandle]) {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let native = calls_per_second(operation, native).await;
        let grpc = calls_per_second(operation, grpc).await;
        rounds.push((grpc / native, native, grpc));
    }
    rounds.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (connections, least, most) = (grpc.len(), rounds[0].0, rounds[ROUNDS - 1].0);
    let (ratio, native, grpc) = rounds[ROUNDS / 2];
    println!(
        "{operation} connections={connections} native={native:.0}/s grpc={grpc:.0}/s \
         ratio={ratio:.2} ({least:.2} to {most:.2})"
    );
}

async fn calls_per_second(operation: &'static str, connections: &[StoreHandle]) -> f64 {
    let start = Instant::now();
    let mut clients = JoinSet::new();
    for (number, store) in (0..).zip(connections.iter().cycle().take(CLIENTS).cloned()) {
        clients.spawn(async move {
            let (mut draw, value, mut calls) = (Draw::new(number), "v".repeat(256), 0);
            while start.elapsed() < ROUND_TIME {
                let key = format!("{:064}", draw.below(KEYS));
                match operation {
                    "put" => store.set(&key, value.as_str(), None).await.unwrap(),
                    _ => drop(store.get(&key).await.unwrap()),
                }
                calls += 1;
            }
            calls
        });
    }
    f64::from(clients.join_all().await.into_iter().sum::<u32>()) / start.elapsed().as_secs_f64()
}
