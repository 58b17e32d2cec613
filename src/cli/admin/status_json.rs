//! JSON output of `plimsoll status --json`.

use serde_json::{Value, json};

use crate::crdt::MemberId;
use crate::error::Result;
use crate::protocol::{MemberStatus, NodeStatus, Phase, ReplicaStatus};
use crate::raft::Role;

/// Returns the status of one node as a JSON object.
pub(super) fn status_json(address: &str, status: &Result<NodeStatus>) -> Value {
    let node = match status {
        Ok(node) => node,
        Err(error) => {
            return json!({"address": address, "role": "unreachable", "error": error.message()});
        }
    };
    let mut object = match &node.phase {
        Phase::Founding(_) => json!({"address": address, "name": node.name, "role": "founding"}),
        Phase::Member(member) => member_json(address, &node.name, member),
    };
    add_crdt(&mut object, node);
    object
}

fn member_json(address: &str, name: &str, status: &MemberStatus) -> Value {
    let raft = &status.raft;
    json!({
        "address": address,
        "name": name,
        "id": raft.id.to_string(),
        "cluster": status.cluster.to_string(),
        "role": role_of(status),
        "term": raft.term,
        "leader": raft.leader.map(|id| id.to_string()),
        "commit": raft.commit,
        "applied": raft.applied,
        "revision": status.revision,
        "entries": status.entries,
        "digest": status.digest,
        "clock_unresolved": raft.clock_unresolved,
        "wall_ms": status.wall_ms,
        "log_time_ms": status.log_time_ms,
        "waits_for": status.waits_for,
        "members": members_json(status),
    })
}

/// Returns the role of a member, for the JSON output and for the table.
pub(super) fn role_of(status: &MemberStatus) -> &'static str {
    let raft = &status.raft;
    match raft.role {
        _ if raft.is_removed => "removed",
        // No majority of clocks agreed on the time when this leader was elected.
        Role::Leader if raft.clock_unresolved => "leader (clock unresolved)",
        Role::Leader => "leader",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Follower if raft.learners.contains(&raft.id) => {
            status.standings.get(&raft.id).map_or("learner", |standing| standing.part.as_str())
        }
        Role::Follower if raft.voters.contains(&raft.id) => "follower",
        Role::Follower => "waiting to be added",
    }
}

fn members_json(status: &MemberStatus) -> Vec<Value> {
    let mut members = Vec::new();
    for member in status.members.values() {
        // Role, failure domain and reachability of the member, as the responding node knows them.
        let standing = status.standings.get(&member.id);
        members.push(json!({
            "id": member.id.to_string(),
            "name": member.name,
            "address": member.address,
            "votes": status.raft.voters.contains(&member.id),
            "part": standing.map(|standing| standing.part.as_str()),
            "failure_domain": standing.and_then(|standing| standing.failure_domain.as_deref()),
            "away_ms": standing.and_then(|standing| standing.away_ms),
        }));
    }
    members
}

/// Adds the state of the CRDT replicas and of gossip to the JSON object of a node.
fn add_crdt(object: &mut Value, node: &NodeStatus) {
    let Some(crdt) = &node.crdt else {
        object["replicas"] = Value::Null;
        object["seen"] = json!([]);
        return;
    };
    let replicas = crdt.spaces.iter();
    let replicas = replicas.map(|(space, replica)| (space.as_str(), replica_json(replica)));
    object["replicas"] = replicas.collect();

    // Conflicts between configurations: this node and `others` differ in whether a namespace is durable.
    // If most nodes contradict this one, it refuses calls on the namespace.
    let conflicts = crdt.disputes.iter().map(|conflict| {
        json!({
            "namespace": conflict.keyspace.as_str(), "durable": conflict.durable,
            "others": conflict.others.iter().map(id_json).collect::<Value>(),
            "refused": conflict.is_refused,
        })
    });
    object["disputes"] = conflicts.collect();

    // Writes get unique timestamps. To keep them unique after a restart, the node saves an upper limit on
    // disk (`reserved`) and continues there. It rejects writes if the clocks of the nodes differ too much.
    object["reserved_ms"] = crdt.reserved.0.into();
    object["clock_refusals"] = crdt.clock_refusals.into();

    // Other nodes that gossip has found: whether they respond, and since when.
    let other_nodes = crdt.sights.iter().map(|node| {
        json!({
            "id": id_json(&node.member), "address": node.address,
            "up": node.is_up, "for_ms": node.for_ms,
        })
    });
    object["seen"] = other_nodes.collect();
}

fn replica_json(replica: &ReplicaStatus) -> Value {
    let status = &replica.status;
    // Writes that this replica or another member lacks, since when, and the age of the member's last report.
    let lags = replica.lags.iter().map(|(member, lag)| {
        json!({
            "id": id_json(member), "missing": lag.missing, "unconfirmed": lag.unconfirmed,
            "apart_ms": lag.apart_ms, "told_ms": lag.told_ms,
        })
    });
    json!({
        "incarnation": status.author.incarnation.0,
        "epoch": status.epoch,
        "joined": status.has_joined,
        "whole": status.is_whole,
        "blocking": status.blocking.iter().map(id_json).collect::<Value>(),
        "registers": status.registers,
        "tombstones": status.tombstones,
        "dropped": status.dropped,
        "faults": status.faults,
        "from_future": status.from_future,
        "divergences": status.divergences,
        "digest": format!("{:032x}", replica.digest),
        "coverage_runs": replica.coverage_runs,
        "lags": lags.collect::<Value>(),
    })
}

fn id_json(id: &MemberId) -> Value {
    format!("{:016x}", id.0).into()
}
