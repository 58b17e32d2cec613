//! Runs three engines as one cluster, with a Raft store and a CRDT store, and stops one of them.
//! `cargo run --example cluster`
//!
//! Each engine has its own folder and port, as it would on its own machine.
use std::error::Error;
use std::io::{Write, stdout};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

use plimsoll::config::{ClusterOptions, CrdtStoreOptions, HostAddress, RaftStoreOptions};
use plimsoll::keyspace::Keyspace;
use plimsoll::{Condition, Config, ErrorKind, Plimsoll, PutOptions};
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(60);

/// Opens the engine that listens on `port`. The nodes form a cluster once all `ports` answer.
async fn open(
    folder: &Path,
    secret: &Path,
    port: u16,
    ports: [u16; 3],
) -> plimsoll::Result<Plimsoll> {
    let name = format!("node-{port}");
    let mut cluster = ClusterOptions::new(&name, folder.join(&name));
    cluster.secret_file = Some(secret.to_owned());
    cluster.membership.bind_addr = Some(Ipv4Addr::LOCALHOST.into());
    cluster.membership.bind_port = port;
    cluster.membership.join_addrs =
        ports.map(|port| HostAddress { host: "127.0.0.1".into(), port }).into();
    cluster.raft.bootstrap_expect = ports.len();

    let sessions = CrdtStoreOptions { keyspace: Keyspace::new("sessions")?, durable: true };
    let config = Config::builder()
        .cluster(cluster)
        .raft_store("app:owners", RaftStoreOptions { keyspace: Keyspace::new("owners")? })
        .crdt_store("app:sessions", sessions)
        .build()?;
    let engine = Plimsoll::open(config).await?;
    // The node would otherwise start with the first use of a store, but its peers need it now.
    engine.node().await?;
    Ok(engine)
}

/// Repeats a call while that is safe and may help, as during an election.
async fn retry<T>(call: impl AsyncFn() -> plimsoll::Result<T>) -> plimsoll::Result<T> {
    loop {
        match call().await {
            Err(error) if error.retryable() => sleep(PAUSE).await,
            result => return result,
        }
    }
}

/// Runs the example in an empty folder, and prints its results to `out`.
pub async fn run(
    folder: &Path,
    ports: [u16; 3],
    out: &mut impl Write,
) -> Result<(), Box<dyn Error>> {
    // Anyone who knows the secret can join, so its file must be private, as a temporary one is.
    // For a real cluster, `plimsoll init` draws a random secret.
    let secret = tempfile::NamedTempFile::new_in(folder)?;
    std::fs::write(&secret, "5a".repeat(32))?;
    let a = open(folder, secret.path(), ports[0], ports).await?;
    let b = open(folder, secret.path(), ports[1], ports).await?;
    let c = open(folder, secret.path(), ports[2], ports).await?;
    let owners_on_a = a.store("app:owners").await?;
    let owners_on_b = b.store("app:owners").await?;
    let owners_on_c = c.store("app:owners").await?;

    // A read of a Raft store needs a leader, so it also waits for the cluster.
    timeout(PATIENCE, retry(async || owners_on_a.has("job").await)).await??;

    // A Raft store is linearizable: all nodes see a write at once, and only one claim succeeds.
    // The claim is not repeated: a second attempt could find the key of the first one.
    let if_absent = PutOptions { condition: Condition::Absent, ..PutOptions::default() };
    owners_on_a.put("job", "a", if_absent).await?;
    let late = owners_on_b.put("job", "b", if_absent).await.expect_err("a has the job");
    assert_eq!(late.kind(), ErrorKind::AlreadyExists);
    writeln!(out, "a claims the job, and b gets {:?}", late.kind())?;

    // A CRDT store accepts a write without asking the others, and they get it a little later.
    let sessions_on_a = a.store("app:sessions").await?;
    let sessions_on_c = c.store("app:sessions").await?;
    timeout(PATIENCE, retry(async || sessions_on_a.set("alice", "online", None).await)).await??;
    let arrival = async {
        while !retry(async || sessions_on_c.has("alice").await).await? {
            sleep(PAUSE).await;
        }
        sessions_on_c.get("alice").await
    };
    let session = timeout(PATIENCE, arrival).await??;
    writeln!(out, "c receives the session: {session:?}")?;

    // Two of three nodes are a majority, so the Raft store goes on.
    a.close().await;
    let owner = timeout(PATIENCE, retry(async || owners_on_c.get("job").await)).await??;
    assert_eq!(owner, Some("a".into()));
    writeln!(out, "without a, c still reads the owner: {owner:?}")?;

    b.close().await;
    c.close().await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The system picks three free ports, which are free again when the listeners are dropped.
    let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let mut ports = [0; 3];
    for (port, listener) in ports.iter_mut().zip([listen()?, listen()?, listen()?]) {
        *port = listener.local_addr()?.port();
    }
    run(tempfile::tempdir()?.path(), ports, &mut stdout()).await
}
