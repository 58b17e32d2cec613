//! `plimsoll status`: prints the state of each node as tables or as JSON.

use super::status_json::{role_of, status_json};
use super::{TIMEOUT, client_of};
use crate::cli::Exit;
use crate::cli::args::{ClusterArgs, StatusArgs};
use crate::cli::output::{say, table};
use crate::clock::{Clock as _, UnixMillis};
use crate::crdt::{MemberId, Status as ReplicaStatus};
use crate::error::{Error, Result};
use crate::gossip::SUMMARY_INTERVAL_MS;
use crate::protocol::{DurabilityConflict, MemberStatus, NodeStatus, Phase};
use crate::raft::RaftId;
use crate::store::SystemClock;

/// Runs `plimsoll status`. The exit code is 0 if any node knows a leader, and 3 otherwise.
pub async fn status(args: StatusArgs) -> Result<Exit> {
    let nodes = request_all(&args.cluster).await?;
    let members = || nodes.iter().filter_map(|node| member_of(&node.status));
    let newest_commit = members().map(|member| member.raft.commit).max().unwrap_or(0);
    let has_leader = members().any(|member| member.raft.leader.is_some());
    if args.json {
        let nodes = nodes.iter().map(|node| status_json(&node.address, &node.status));
        say!("{}", nodes.collect::<serde_json::Value>());
    } else {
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
        let late: Vec<_> = nodes.iter().flat_map(|node| late_replica_rows(&node.status)).collect();
        if !late.is_empty() {
            say!();
            let head =
                ["NODE", "REPLICA", "MEMBER", "MISSING", "UNCONFIRMED", "OUT OF SYNC", "REPORTED"];
            table(&head, late);
        }
        for NodeResponse { address, status, .. } in &nodes {
            if let Some(why) = member_of(status).and_then(|member| member.waits_for.as_ref()) {
                say!("{address} waits: {why}");
            }
            if let Ok(status) = status {
                if let Some(refused) = clock_refusals_of(status) {
                    say!("{refused}");
                }
                disputes_of(status).iter().for_each(|dispute| say!("{dispute}"));
            }
        }
    }
    if has_leader { Ok(Exit::Done) } else { Err(Error::unavailable("no node has a leader")) }
}

/// Response of one node.
struct NodeResponse {
    address: String,
    status: Result<NodeStatus>,
    /// Time of this computer when the response arrived.
    received_at: UnixMillis,
}

/// Requests the status of all nodes.
async fn request_all(args: &ClusterArgs) -> Result<Vec<NodeResponse>> {
    let addresses = args.addresses();
    if addresses.is_empty() {
        // Without an address, this returns the error that explains the option --cluster.
        client_of(args, Vec::new())?;
    }
    // All requests run at the same time, so unreachable nodes delay the result by only one timeout.
    let mut requests = Vec::with_capacity(addresses.len());
    for address in addresses {
        let client = client_of(args, vec![address.clone()])?;
        requests.push(tokio::spawn(async move {
            let status = client.status(TIMEOUT).await;
            NodeResponse { address, status, received_at: SystemClock::new().now() }
        }));
    }
    let mut responses = Vec::with_capacity(requests.len());
    for request in requests {
        responses.push(request.await.map_err(|error| Error::internal(error.to_string()))?);
    }
    Ok(responses)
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
            return vec![address, "?".to_owned(), format!("unreachable: {}", error.message())];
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
        member.digest.chars().take(8).collect(),
        clock_difference(member, response.received_at),
        replica_state(node),
        other_nodes_up(node),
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
    let replicas = status.crdt.iter().flat_map(|crdt| crdt.spaces.values());
    let replicas: Vec<_> = replicas.map(|replica| &replica.status).collect();
    let delaying = replicas.iter().map(|replica| delaying_members(replica).len());
    match delaying.max() {
        None => "none".to_owned(),
        // Replicas with the same writes have different values, which indicates a bug or faulty memory.
        _ if replicas.iter().any(|replica| replica.divergences + replica.faults > 0) => {
            "differ".to_owned()
        }
        _ if replicas.iter().any(|replica| !replica.has_joined) => "joining".to_owned(),
        Some(0) => "whole".to_owned(),
        Some(count) => format!("wait for {count}"),
    }
}

/// Returns the members that may have missed a delete, so that the replica must keep its tombstones.
fn delaying_members(replica: &ReplicaStatus) -> &[MemberId] {
    if replica.tombstones == 0 { &[] } else { &replica.blocking }
}

/// Returns one row for each replica of a node: its contents, and the members that delay the removal of
/// tombstones.
fn replica_rows(status: &Result<NodeStatus>) -> Vec<Vec<String>> {
    let (Ok(node), Some(member)) = (status, member_of(status)) else { return Vec::new() };
    let mut rows = Vec::new();
    for (space, replica) in node.crdt.iter().flat_map(|crdt| &crdt.spaces) {
        let delaying = delaying_members(&replica.status).iter().map(|id| name_of(member, *id));
        let digest = format!("{:032x}", replica.digest);
        rows.push(vec![
            node.name.clone(),
            space.as_str().to_owned(),
            (replica.status.registers - replica.status.tombstones).to_string(),
            replica.status.tombstones.to_string(),
            digest.chars().take(8).collect(),
            delaying.collect::<Vec<_>>().join(", "),
        ]);
    }
    rows
}

fn name_of(status: &MemberStatus, id: MemberId) -> String {
    let member = status.members.get(&RaftId(id.0));
    member.map_or_else(|| format!("{:016x}", id.0), |member| member.name.clone())
}

/// Returns a sentence about the writes that a node has rejected because of wrong clocks since it started, or
/// None.
fn clock_refusals_of(status: &NodeStatus) -> Option<String> {
    let refused = status.crdt.as_ref().map_or(0, |crdt| crdt.clock_refusals);
    let writes = if refused == 1 { "write" } else { "writes" };
    let name = &status.name;
    (refused > 0)
        .then(|| format!("{name} has refused {refused} {writes}: clocks are too far apart"))
}

/// Returns one row for each member whose replica has differed for longer than a normal exchange takes.
fn late_replica_rows(status: &Result<NodeStatus>) -> Vec<Vec<String>> {
    let (Ok(node), Some(member)) = (status, member_of(status)) else { return Vec::new() };
    // Each member reports to the others in turn, so its last report may be older than the latest write.
    let usual_ms = 2 * SUMMARY_INTERVAL_MS * member.members.len() as u64;
    let mut rows = Vec::new();
    for (space, replica) in node.crdt.iter().flat_map(|crdt| &crdt.spaces) {
        for (id, lag) in replica.lags.iter().filter(|(_, lag)| lag.apart_ms > usual_ms) {
            rows.push(vec![
                node.name.clone(),
                space.as_str().to_owned(),
                name_of(member, *id),
                lag.missing.to_string(),
                lag.unconfirmed.to_string(),
                format!("{}s", lag.apart_ms / 1_000),
                format!("{}s ago", lag.told_ms / 1_000),
            ]);
        }
    }
    rows
}

/// Returns one sentence for each namespace for which the nodes have different values of `durable`.
fn disputes_of(status: &NodeStatus) -> Vec<String> {
    let Phase::Member(member) = &status.phase else { return Vec::new() };
    let name = |id: &MemberId| member.members.get(&RaftId(id.0)).map(|member| &*member.name);
    let sentence = |dispute: &DurabilityConflict| {
        let DurabilityConflict { keyspace, durable, others, is_refused } = dispute;
        let names: Vec<_> = others.iter().filter_map(name).collect();
        // A node that has been cut off since it started knows the cluster's value, but no member that
        // reported it.
        let names = if names.is_empty() { "other nodes".to_owned() } else { names.join(", ") };
        let node = &status.name;
        let end = if *is_refused { "rejects requests for it" } else { "still serves it" };
        format!(
            "namespace {keyspace}: durable is {durable} on {node}, but {} on {names}; {node} \
             {end}; configure the same value on all nodes",
            !durable
        )
    };
    status.crdt.iter().flat_map(|crdt| &crdt.disputes).map(sentence).collect()
}

/// Returns how many of the nodes that gossip knows are up, for example `2 of 3`.
fn other_nodes_up(status: &NodeStatus) -> String {
    let nodes = || status.crdt.iter().flat_map(|crdt| &crdt.sights);
    format!("{} of {}", nodes().filter(|node| node.is_up).count(), nodes().count())
}
