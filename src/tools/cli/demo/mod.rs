//! `plimsoll demo`: runs a cluster of three nodes on loopback in this process, and shows its features in five
//! parts.
//!
//! 1. The nodes form a cluster.
//! 2. A tour in Lua shows all kinds of stores. Its `store.kv.raft` is on the cluster.
//! 3. Under load, the leader is killed, then two of the three nodes. Clients and Lua scripts continue.
//! 4. One node is cut off, and both sides write to their copies of a `store.kv.crdt`.
//! 5. A checker verifies the recorded history of part 3.
//!
//! The demo ends with exit code 1 if any result differs from its text. `--history FILE` saves the history for
//! `plimsoll check-history`.

mod clients;
mod cluster;
mod counter;
mod partition;
mod text;
mod tour;
mod verdict;

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use super::Exit;
use super::args::DemoArgs;
use super::signals::StopSignal;
use crate::adapters::private_files::file_options;
use crate::adapters::sql::{Identifier, SqliteFile, SqliteOptions};
use crate::core::raft::Request;
use crate::core::types::error::Error;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::quote::shell_path;
use crate::stores::config::{
    ClusterOptions, Config, CrdtStoreOptions, HostAddress, RaftRole, RaftStoreOptions,
};
use crate::stores::engine::Plimsoll;
use crate::stores::store::{MemoryOptions, SqlOptions};
use clients::Clients;
use cluster::{Cluster, NODES};
use counter::CounterScripts;

/// Result of a step of the demo. The error is a message that explains what went wrong.
type DemoResult<T> = Result<T, String>;

/// Runs `plimsoll demo`.
pub async fn demo(args: DemoArgs) -> Exit {
    #[cfg(unix)]
    super::node::allow_more_open_files();
    let began = Instant::now();
    // The clients of the demo record their calls. `--history` saves this recording for another check.
    let opened = open_history(&args).and_then(|file| Ok((file, folder()?)));
    let (history_file, folder) = match opened {
        Ok(opened) => opened,
        Err(error) => return error.into(),
    };
    text::title("Plimsoll, a formally tested key-value engine");
    text::paragraph(
        "This demo takes about 15 seconds. It works in a temporary folder, which it removes in the end.",
    );
    text::gap();
    let result = tokio::select! {
        biased;
        signal = StopSignal::received() => return Exit::Stopped(signal),
        result = run_parts(folder.path(), history_file.as_ref()) => result,
    };
    if let Err(message) = result {
        return Exit::ScriptFailed(message);
    }
    let seconds = began.elapsed().as_secs_f64();
    text::success(&format!("Done in {seconds:.0} s: all checks passed."));
    if let Some(file) = &args.history {
        text::paragraph("To check the history again:");
        text::code(&format!("plimsoll check-history {}", shell_path(file)));
    }
    text::paragraph("Next steps:");
    text::code("plimsoll set app:records greeting hello    # a store in this folder");
    text::code("plimsoll repl                              # try the Lua functions");
    text::code("plimsoll init cluster                      # a cluster of your own");
    Exit::Done
}

/// Opens the file for the history. This happens first, so that a wrong path ends the demo before it starts.
fn open_history(args: &DemoArgs) -> Result<Option<File>, Error> {
    let Some(path) = &args.history else { return Ok(None) };
    let opened = file_options().write(true).create(true).truncate(false).open(path);
    let error = |error| Error::invalid(format!("--history {}: {error}", path.display()));
    opened.map(Some).map_err(error)
}

/// Creates the temporary folder of the demo. Dropping the result removes the folder.
fn folder() -> Result<tempfile::TempDir, Error> {
    tempfile::Builder::new().prefix("plimsoll-demo-").tempdir().map_err(|error| {
        Error::unavailable(format!(
            "no temporary folder: {error}; set TMPDIR to a folder that you may write to"
        ))
    })
}

/// Runs the five parts of the demo. Fails if the stores do not behave as the printed text claims.
async fn run_parts(folder: &Path, history_file: Option<&File>) -> DemoResult<()> {
    let mut cluster = start_cluster(folder).await?;
    let config = config(folder, &cluster).map_err(|error| error.to_string())?;
    let engine = Plimsoll::open(config).await.map_err(|error| error.to_string())?;
    tour_stores(&engine).await?;
    kill_nodes_under_load(&mut cluster, &engine).await?;
    partition::write_during_partition(&cluster).await?;
    engine.close().await;
    // The data is meant to end with the demo, so the last node need not warn of that.
    _ = tracing::subscriber::set_global_default(tracing::subscriber::NoSubscriber::new());
    cluster.close().await;
    verdict::check_history(cluster.into_history(), history_file)
}

/// Part 1 of the demo: starts the nodes, and waits until they have elected a leader.
async fn start_cluster(folder: &Path) -> DemoResult<Cluster> {
    text::title("Part 1: three nodes form a cluster");
    text::paragraph(
        "Each node has a folder and two ports. Their connections are encrypted, with a secret that they \
         share.",
    );
    let began = Instant::now();
    let mut cluster = Cluster::new(folder.to_owned()).map_err(|error| error.to_string())?;
    for node in 0..NODES {
        cluster.start(node).await?;
        let members = cluster.member_address(node);
        let clients = cluster.client_address(node);
        text::event(&format!("{} on {members}, clients on {clients}", Cluster::name(node)));
    }
    let leader = cluster.leader().await?;
    let after = began.elapsed().as_millis();
    text::event(&format!("after {after} ms they have elected {} as leader", Cluster::name(leader)));
    text::gap();
    cluster.wait_for_replicas().await?;
    Ok(cluster)
}

/// Part 2 of the demo: shows each kind of store from Lua.
async fn tour_stores(engine: &Plimsoll) -> DemoResult<()> {
    text::title("Part 2: the stores, from Lua");
    text::paragraph(
        "app:cache is in memory, and app:records in SQLite. The three nodes hold app:deployments, which \
         they replicate by consensus (Raft), and app:sessions, which they replicate by gossip (CRDT).",
    );
    text::gap();
    tour::run(engine).await
}

/// Part 3 of the demo: kills nodes while clients and scripts write.
async fn kill_nodes_under_load(cluster: &mut Cluster, engine: &Plimsoll) -> DemoResult<()> {
    text::title("Part 3: nodes are killed under load");
    text::paragraph(&format!(
        "{CLIENTS} clients read and write five keys as fast as they can. Two Lua scripts increment one \
         counter, each by compare and set."
    ));
    let load = Clients::start(cluster, CLIENTS);
    let counters = CounterScripts::start(engine);
    tokio::time::sleep(LOAD_TIME).await;
    text::event(&format!("{} calls were answered so far", cluster.calls()));
    kill_leader(cluster).await?;
    kill_majority(cluster).await?;
    tokio::time::sleep(LOAD_TIME).await;

    let (counted, in_store) = counters.finish(engine).await?;
    if counted != in_store {
        return Err(format!("the scripts counted to {counted}, the store to {in_store}"));
    }
    text::event(&format!("the scripts made {counted} increments, and the counter is {in_store}"));
    let unknown_writes = load.finish().await?;
    text::event(&format!(
        "the clients got {} answers; the answers to {unknown_writes} writes were lost, and the \
         clients sent these writes again until the cluster confirmed that it had applied each of \
         them exactly once, or not at all",
        cluster.calls()
    ));
    let (index, digest) = cluster.wait_for_equal_data().await?;
    let digest = &digest[..8];
    text::event(&format!("all three nodes hold the same data: digest {digest} at index {index}"));
    text::gap();
    Ok(())
}

/// Kills the leader, and restarts it after the election of another one.
async fn kill_leader(cluster: &mut Cluster) -> DemoResult<()> {
    let old = cluster.leader().await?;
    let began = Instant::now();
    cluster.kill(old);
    text::event(&format!("{}, the leader, is killed without warning", Cluster::name(old)));
    let new = cluster.leader().await?;
    let after = began.elapsed().as_millis();
    text::event(&format!("{} leads after {after} ms; requests waited for it", Cluster::name(new)));
    tokio::time::sleep(LOAD_TIME).await;
    cluster.start(old).await?;
    let index = cluster.catch_up(old).await?;
    text::event(&format!("{} is back, and has caught up at index {index}", Cluster::name(old)));
    Ok(())
}

/// Kills two of the three nodes, and restarts them.
///
/// Without a majority, the third node must not answer a read.
async fn kill_majority(cluster: &mut Cluster) -> DemoResult<()> {
    let survivor = cluster.leader().await?;
    let killed: Vec<_> = (0..NODES).filter(|node| *node != survivor).collect();
    for node in &killed {
        cluster.kill(*node);
    }
    let handle = cluster.handle(survivor).ok_or("the node is not running")?;
    let name = Cluster::name(survivor);
    text::event(&format!("the two others are killed; {name} alone can't know the latest data,"));
    match handle.request(Request::Read, READ_TIMEOUT).await {
        Ok(_) => return Err("a node without a majority answered a read".to_owned()),
        Err(failure) => text::event(&format!(
            "so it does not guess, and returns an error: {}",
            failure.to_error()
        )),
    }
    for node in killed {
        cluster.start(node).await?;
    }
    let began = Instant::now();
    let leader = cluster.leader().await?;
    let after = began.elapsed().as_millis();
    text::event(&format!("both are back, and {} leads after {after} ms", Cluster::name(leader)));
    Ok(())
}

/// Returns the configuration of the demo's engine: one store of each kind, with the Raft and CRDT
/// stores on the demo's cluster.
fn config(folder: &Path, cluster: &Cluster) -> Result<Config, Error> {
    let mut options = ClusterOptions::new("demo", folder.join("client"));
    options.secret_file = Some(cluster.secret_file());
    options.raft.role = RaftRole::Client;
    let unused_default_port = 1; // Each address contains its port.
    let addresses = (0..NODES)
        .map(|node| HostAddress::parse(cluster.client_address(node), unused_default_port));
    options.membership.join_addrs = addresses.collect::<Result<_, _>>()?;
    let table = SqlOptions { create_table: true, ..SqlOptions::new(Identifier::new("records")?) };
    let keyspace = Keyspace::new("deployments")?;
    let sessions = Keyspace::new("sessions")?;
    Config::builder()
        .folder(folder)
        .cluster(options)
        .memory("app:cache", MemoryOptions::default())
        .raft_store("app:deployments", RaftStoreOptions { keyspace })
        .crdt_store("app:sessions", CrdtStoreOptions { keyspace: sessions, durable: false })
        .sqlite("app:database", SqliteOptions::new(SqliteFile::Path("records.db".into())))
        .sql_store("app:records", "app:database", table)
        .build()
}

/// Number of clients that read and write while nodes are killed.
const CLIENTS: u8 = 6;
/// Time for which the clients run undisturbed before the demo's next step.
const LOAD_TIME: Duration = Duration::from_millis(1_500);
/// Time to wait for a read that is expected to fail, because its node has lost the majority.
const READ_TIMEOUT: Duration = Duration::from_millis(1_500);
