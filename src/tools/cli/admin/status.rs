//! `plimsoll status`: prints the state of each node as tables or as JSON.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;

use super::restore::{raft_folder, replica_folder};
use super::{TIMEOUT, client_of, config_of};
use crate::adapters::storage_fs::is_unused;
use crate::core::crdt::{MemberId, Status as ReplicaStatus};
use crate::core::gossip::{Lag, SUMMARY_INTERVAL_MS};
use crate::core::raft::RaftId;
use crate::core::types::clock::{Clock as _, UnixMillis};
use crate::core::types::error::{Error, Result};
use crate::network::protocol::{
    DurabilityConflict, MET_ANOTHER_CLUSTER, MemberStatus, NodeStatus, Phase,
};
use crate::stores::config::{Config, RaftRole};
use crate::stores::engine::Plimsoll;
use crate::stores::engine::status_json::{role_of, status_json};
use crate::stores::store::SystemClock;
use crate::tools::cli::Exit;
use crate::tools::cli::args::{ClusterArgs, StatusArgs};
use crate::tools::cli::output::{progress, say, table};

/// Number of leading digits of a digest that the tables show.
const DIGEST_DIGITS: usize = 8;

/// Runs `plimsoll status`. The exit code is 0 if the nodes are one cluster with a leader, else 3.
pub async fn status(args: StatusArgs) -> Result<Exit> {
    let nodes = match config_of(&args.nodes)? {
        Some(config) => request_configured(config).await?,
        None => request_all(&args.nodes.cluster).await?,
    };
    if nodes.is_empty() {
        say!("{}", if args.json { "[]" } else { "no node: no Raft or CRDT store has data" });
        return Ok(Exit::Done);
    }
    let members = || nodes.iter().filter_map(|node| member_of(&node.status));
    let newest_commit = members().map(|member| member.raft.commit).max().unwrap_or(0);
    let has_leader = members().any(|member| member.raft.leader.is_some());
    if args.json {
        let nodes = nodes.iter().map(|node| status_json(&node.address, &node.status));
        say!("{}", nodes.collect::<serde_json::Value>());
    } else {
        print_tables(&nodes, newest_commit);
        nodes.iter().for_each(print_problems);
    }
    check_one_cluster(&nodes)?;
    if has_leader { Ok(Exit::Done) } else { Err(Error::unavailable("no node has a leader")) }
}

/// Fails if the nodes belong to different clusters, or if one of them has met another cluster.
fn check_one_cluster(nodes: &[NodeResponse]) -> Result<()> {
    let members = || nodes.iter().filter_map(|it| Some((&*it.address, member_of(&it.status)?)));
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for (address, member) in members() {
        clusters.entry(member.cluster).or_default().push(address);
    }
    if clusters.len() > 1 {
        let groups = clusters.iter().map(|(id, nodes)| format!("{} in {id}", nodes.join(", ")));
        return Err(Error::unavailable(format!(
            "the nodes belong to different clusters ({}); keep one, and let the other nodes join \
             it with empty data folders",
            groups.collect::<Vec<_>>().join("; ")
        )));
    }
    if let Some((address, _)) = members().find(|(_, member)| member.refuses_calls()) {
        return Err(Error::unavailable(MET_ANOTHER_CLUSTER).context(address));
    }
    let mut names = BTreeMap::new();
    for node in nodes {
        if let Ok(NodeStatus { name, phase: Phase::Member(member), .. }) = &node.status
            && let Some(other) = names.insert(member.raft.id, name).filter(|other| *other != name)
        {
            return Err(Error::unavailable(format!(
                "{other:?} and {name:?} run on copies of one data folder; keep one, and let the \
                 other join it with an empty folder"
            )));
        }
    }
    Ok(())
}

/// Prints the nodes, their CRDT replicas, and the replicas that lag behind.
fn print_tables(nodes: &[NodeResponse], newest_commit: u64) {
    let head = [
        "ADDRESS",
        "NAME",
        "ROLE",
        "TERM",
        "APPLIED",
        "LAG",
        "ENTRIES",
        "DIGEST",
        "CLOCK",
        "REPLICAS",
        "OTHERS UP",
    ];
    table(&head, nodes.iter().map(|node| status_row(node, newest_commit)).collect());

    let replicas: Vec<_> = nodes.iter().flat_map(|node| replica_rows(&node.status)).collect();
    if !replicas.is_empty() {
        say!();
        table(&["NODE", "REPLICA", "KEYS", "TOMBSTONES", "DIGEST", "WAITS FOR"], replicas);
    }

    let lagging: Vec<_> = nodes.iter().flat_map(|node| lag_rows(&node.status)).collect();
    if !lagging.is_empty() {
        say!();
        let head =
            ["NODE", "REPLICA", "MEMBER", "MISSING", "UNCONFIRMED", "OUT OF SYNC", "REPORTED"];
        table(&head, lagging);
    }
}

/// Prints one sentence for each problem that a node has reported.
fn print_problems(response: &NodeResponse) {
    let Ok(node) = &response.status else { return };
    let member = member_of(&response.status);
    if let Some(reason) = member.and_then(|member| member.waits_for.as_ref()) {
        say!("{} waits: {reason}", response.address);
    }
    let Some(crdt) = &node.crdt else { return };
    let refused = crdt.clock_refusals;
    if refused > 0 {
        let writes = if refused == 1 { "write" } else { "writes" };
        say!("{} has refused {refused} {writes}: clocks are too far apart", node.name);
    }
    let Some(member) = member else { return };
    for conflict in &crdt.durability_conflicts {
        say!("{}", describe_conflict(&node.name, member, conflict));
    }
}

/// Response of one node.
struct NodeResponse {
    address: String,
    status: Result<NodeStatus>,
    /// Time of this computer when the response arrived.
    received_at: UnixMillis,
}

/// Requests the status of a configuration's node, if it has one, or of the nodes of a client.
async fn request_configured(config: Config) -> Result<Vec<NodeResponse>> {
    let Some(cluster) = config.cluster() else { return Ok(Vec::new()) };
    if cluster.raft.role == RaftRole::Client {
        let addresses = cluster.membership.join_addrs.iter().map(ToString::to_string).collect();
        return request_all(&ClusterArgs::new(addresses, cluster.secret_file.clone())).await;
    }
    let data_dir = &cluster.raft.data_dir;
    let address = data_dir.display().to_string();
    // A look at the status must not found a cluster.
    if is_unused(&raft_folder(data_dir)) && is_unused(&replica_folder(data_dir)) {
        return match cluster.membership.bind_addr {
            Some(_) => Err(Error::unavailable("the node has never run; start it").context(address)),
            None => Ok(Vec::new()),
        };
    }
    let engine = Plimsoll::open(config).await?;
    let (result, received_at) = (engine.node_status().await, SystemClock::new().now());
    engine.close().await;
    let (status, is_own) = result?;
    if is_own {
        progress("no program runs the node; this command has started it for a moment");
    }
    Ok(vec![NodeResponse { address, status: Ok(status), received_at }])
}

/// Requests the status of all nodes.
async fn request_all(args: &ClusterArgs) -> Result<Vec<NodeResponse>> {
    let addresses = args.addresses();
    if addresses.is_empty() {
        // Without an address, this returns the error that explains the option --cluster.
        client_of(args, Vec::new())?;
    }
    // All requests run at the same time, so unreachable nodes delay the result by only one timeout.
    let requests = addresses.into_iter().map(|address| async move {
        let client = client_of(args, vec![address])?;
        let nodes = client.resolve_names().await;
        let has_one_node = nodes.len() == 1;
        try_join_all(nodes.into_iter().map(async |address| {
            let client =
                if has_one_node { client.clone() } else { client_of(args, vec![address.clone()])? };
            let status = client.status(TIMEOUT).await;
            Ok::<_, Error>(NodeResponse { address, status, received_at: SystemClock::new().now() })
        }))
        .await
    });
    Ok(try_join_all(requests).await?.into_iter().flatten().collect())
}

fn member_of(status: &Result<NodeStatus>) -> Option<&MemberStatus> {
    match status {
        Ok(NodeStatus { phase: Phase::Member(status), .. }) => Some(status),
        _ => None,
    }
}

fn status_row(response: &NodeResponse, newest_commit: u64) -> Vec<String> {
    let address = response.address.clone();
    let node = match &response.status {
        Ok(node) => node,
        Err(error) => {
            let why = error.message().trim_start_matches("no connection to ");
            let why = why.trim_start_matches(&format!("{address}: "));
            return vec![address, "?".to_owned(), format!("unreachable: {why}")];
        }
    };
    let Phase::Member(member) = &node.phase else {
        return vec![address, node.name.clone(), "no cluster yet".to_owned()];
    };
    let log_lag = newest_commit.saturating_sub(member.raft.applied);
    vec![
        address,
        node.name.clone(),
        role_of(member).to_owned(),
        member.raft.term.to_string(),
        member.raft.applied.to_string(),
        log_lag.to_string(),
        member.entries.to_string(),
        member.digest.chars().take(DIGEST_DIGITS).collect(),
        clock_difference(member, response.received_at),
        replica_state(node),
        other_nodes_up(node, member),
    ]
}

/// Returns the difference between the clock of the node and the clock of this computer.
///
/// The difference includes the time that the response took.
fn clock_difference(status: &MemberStatus, local_time: UnixMillis) -> String {
    format!("{:+}ms", i128::from(status.wall_ms) - i128::from(local_time.0))
}

/// Returns the state of the CRDT replicas of a node. If the replicas have different states, returns the worst
/// one.
fn replica_state(status: &NodeStatus) -> String {
    let replicas = status.crdt.iter().flat_map(|crdt| crdt.replicas.values());
    let replicas: Vec<_> = replicas.map(|replica| &replica.status).collect();
    if replicas.is_empty() {
        return "none".to_owned();
    }
    // Replicas with the same writes but different values indicate a bug or faulty memory.
    if replicas.iter().any(|replica| replica.divergences + replica.faults > 0) {
        return "differ".to_owned();
    }
    if replicas.iter().any(|replica| !replica.has_joined) {
        return "joining".to_owned();
    }
    if let Phase::Member(member) = &status.phase
        && let Some(state) = member.unready_replicas()
    {
        return state.to_owned();
    }
    let blocker_counts = replicas.iter().map(|replica| tombstone_blockers(replica).len());
    match blocker_counts.max().unwrap_or(0) {
        0 => "whole".to_owned(), // The healthy state.
        count => format!("wait for {count}"),
    }
}

/// Returns the members that block the removal of a replica's tombstones.
///
/// A tombstone must stay while any member may have missed the delete. A replica that has not copied
/// from every member waits for them even without tombstones.
fn tombstone_blockers(replica: &ReplicaStatus) -> &[MemberId] {
    if replica.tombstones == 0 && (replica.is_whole || !replica.has_joined) {
        &[]
    } else {
        &replica.blocking
    }
}

/// Returns one table row for each CRDT replica of a node.
fn replica_rows(status: &Result<NodeStatus>) -> Vec<Vec<String>> {
    let (Ok(node), Some(member)) = (status, member_of(status)) else { return Vec::new() };
    let mut rows = Vec::new();
    for (kind, replica) in node.crdt.iter().flat_map(|crdt| &crdt.replicas) {
        let blockers = tombstone_blockers(&replica.status).iter().map(|id| name_of(member, *id));
        let live_keys = replica.status.registers - replica.status.tombstones;
        let digest = format!("{:032x}", replica.digest);
        rows.push(vec![
            node.name.clone(),
            kind.as_str().to_owned(),
            live_keys.to_string(),
            replica.status.tombstones.to_string(),
            digest.chars().take(DIGEST_DIGITS).collect(),
            blockers.collect::<Vec<_>>().join(", "),
        ]);
    }
    rows
}

fn name_of(status: &MemberStatus, id: MemberId) -> String {
    let member = status.members.get(&RaftId(id.0));
    member.map_or_else(|| format!("{:016x}", id.0), |member| member.name.clone())
}

/// Returns one table row for each member that has been out of sync with this node for unusually long.
fn lag_rows(status: &Result<NodeStatus>) -> Vec<Vec<String>> {
    let (Ok(node), Some(member)) = (status, member_of(status)) else { return Vec::new() };
    // A member reports to one peer per interval, so a lag of up to two full rounds is normal.
    let round_ms = SUMMARY_INTERVAL_MS * member.members.len() as u64;
    let mut rows = Vec::new();
    for (kind, replica) in node.crdt.iter().flat_map(|crdt| &crdt.replicas) {
        for (id, lag) in &replica.lags {
            let Lag { apart_ms: out_of_sync_ms, told_ms: report_age_ms, .. } = lag;
            if *out_of_sync_ms <= 2 * round_ms {
                continue;
            }
            rows.push(vec![
                node.name.clone(),
                kind.as_str().to_owned(),
                name_of(member, *id),
                lag.missing.to_string(),
                lag.unconfirmed.to_string(),
                format!("{}s", out_of_sync_ms / 1_000),
                format!("{}s ago", report_age_ms / 1_000),
            ]);
        }
    }
    rows
}

/// Describes a namespace whose `durable` setting differs between `node` and other members.
fn describe_conflict(node: &str, status: &MemberStatus, conflict: &DurabilityConflict) -> String {
    let DurabilityConflict { keyspace, durable, others, is_refused } = conflict;
    let name = |id: &MemberId| status.members.get(&RaftId(id.0)).map(|member| &*member.name);
    let names: Vec<_> = others.iter().filter_map(name).collect();
    // A node that has been cut off since its start does not know which members disagree.
    let names = if names.is_empty() { "other nodes".to_owned() } else { names.join(", ") };
    let consequence = if *is_refused { "rejects requests for it" } else { "still serves it" };
    format!(
        "namespace {keyspace}: durable is {durable} on {node}, but {} on {names}; {node} \
         {consequence}; configure the same value on all nodes",
        !durable
    )
}

/// Returns how many of a node's gossip peers are up, for example `2 of 3`.
fn other_nodes_up(status: &NodeStatus, member: &MemberStatus) -> String {
    let nodes = || status.crdt.iter().flat_map(|crdt| &crdt.peers);
    // Gossip remembers former members for a while.
    let known = nodes().filter(|it| it.is_up || member.members.contains_key(&RaftId(it.member.0)));
    format!("{} of {}", nodes().filter(|node| node.is_up).count(), known.count())
}
