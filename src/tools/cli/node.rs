//! `plimsoll node`: runs a node of a cluster until a signal stops it or the node fails.
//!
//! The node reports its state through its log.

use std::path::PathBuf;

use tokio::sync::watch;

use super::args::NodeArgs;
use super::log::Log;
use super::output::error_text;
use super::signals::StopSignal;
use super::{Exit, load_config, stdout};
use crate::api::server::Server;
use crate::core::supervisor::Role;
use crate::core::types::error::Error;
use crate::core::types::quote::visible;
use crate::network::node::PublishedState;
use crate::stores::config::ClusterOptions;
use crate::stores::engine::Plimsoll;

/// Runs `plimsoll node`: starts the configured node and its auto-start stores, and waits until the
/// node stops.
///
/// An error goes to the log and not directly to standard error. The log never blocks, so a node can end even
/// if no program reads standard error.
pub async fn node(args: NodeArgs) -> Result<Exit, Error> {
    let log = Log::start(&args.log)?;
    Ok(run(args).await.unwrap_or_else(|error| {
        log.write_raw(&visible(format!("error: {}", error_text(&error)).as_bytes()));
        Exit::Reported(error.kind())
    }))
}

async fn run(args: NodeArgs) -> Result<Exit, Error> {
    let config = load_config(&args.folder, args.config.as_deref())?;
    #[cfg(unix)]
    allow_more_open_files();
    let engine = Plimsoll::open_as(Role::Server, config).await?;
    // A client has access to a cluster, but no node of its own.
    let cluster_access = engine.node().await?;
    let Some(node) = cluster_access.node() else {
        return Err(Error::invalid(
            "this is the configuration of a client; to run a node, set cluster.raft.role: server",
        ));
    };
    let node = node.handle().clone();
    let options = engine.config().cluster().expect("its node was opened");
    let server = match start_server(&engine, args.config).await {
        Ok(server) => server,
        Err(error) => {
            engine.close().await;
            return Err(error);
        }
    };
    let escaped_line = visible(startup_line(options, server.as_ref()).as_bytes());
    // The node runs even if standard output is closed, blocked or on a full disk.
    tokio::task::spawn_blocking(move || _ = stdout::try_write(escaped_line.as_bytes()));
    tokio::spawn(return_memory_when_idle(node.published()));
    let ended = tokio::select! {
        why = node.stopped() => Some(why),
        signal = StopSignal::received() => {
            let signal = signal.as_str();
            let node = &options.name;
            tracing::info!(target: "plimsoll::node", node, signal, "stops on request");
            None
        }
    };
    // The server still takes calls during this wait.
    node.crdt().pass_writes_on().await;
    if let Some(server) = server {
        server.close().await;
    }
    engine.close().await;
    if let Some(broken) = node.alarm.broken() {
        return Err(broken.to_error());
    }
    match ended {
        None => Ok(Exit::Done),
        Some(why) => Err(Error::unavailable(format!("the node has stopped: {why}"))),
    }
}

/// Gives free memory back to the system when the writes pause. mimalloc does so only while it works.
#[allow(unsafe_code, reason = "the function has no preconditions")]
async fn return_memory_when_idle(state: watch::Receiver<PublishedState>) {
    use mimalloc as _;
    unsafe extern "C" {
        safe fn mi_collect(force: bool);
    }
    let (mut previous, mut collected) = (0, 0);
    loop {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        let applied = state.borrow().applied;
        if applied == previous && applied != collected {
            mi_collect(true);
            collected = applied;
        }
        previous = applied;
    }
}

/// Starts the server for gRPC and JSON, if the configuration has one.
async fn start_server(engine: &Plimsoll, config: Option<PathBuf>) -> Result<Option<Server>, Error> {
    let Some(options) = engine.config().grpc() else { return Ok(None) };
    Server::start_with_config(engine, options, config).await.map(Some)
}

/// Raises the soft limit on open files, which is often only 1,024, towards the hard limit.
#[cfg(unix)]
pub(super) fn allow_more_open_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    // This is enough for the connections of all listeners.
    let wanted = 4 * crate::core::types::limits::CONNECTIONS_MAX as u64;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_some_and(|current| current < wanted) {
        let current = Some(maximum.unwrap_or(wanted).min(wanted));
        // After a failure, the listeners accept fewer connections.
        _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
    }
}

/// Returns one line with the name, the addresses and the data directory of the node.
fn startup_line(options: &ClusterOptions, server: Option<&Server>) -> String {
    let name = &options.name;
    let members = options.membership.socket_addr().map(|address| format!("members at {address}"));
    let clients = options.client.socket_addr().map(|address| format!("clients at {address}"));
    let http = options.http.socket_addr().map(|address| format!("http at {address}"));
    let grpc = server.map(|server| format!("grpc at {}", server.address()));
    let is_alone = members.is_none() && clients.is_none();
    let alone = is_alone.then(|| "alone".to_owned());
    let places: Vec<_> = [alone, members, clients, http, grpc].into_iter().flatten().collect();
    format!("node {name}, {}, in {}\n", places.join(", "), options.raft.data_dir.display())
}
