//! The status of a node as JSON, for `plimsoll status --json` and the packages.

use serde_json::{Value, json};

use crate::core::crdt::MemberId;
use crate::core::gossip::Lag;
use crate::core::raft::Role;
use crate::core::types::error::Result;
use crate::network::protocol::{
    DurabilityConflict, MemberStatus, NodeStatus, PeerStatus, Phase, ReplicaStatus,
};

impl super::Plimsoll {
    /// Returns [`status`](Self::status) as the object that the command line prints for a node, without its address.
    #[doc(hidden)]
    pub async fn status_json(&self) -> Result<String> {
        let mut json = status_json("", &Ok(self.status().await?));
        json.as_object_mut().map(|object| object.shift_remove("address"));
        Ok(json.to_string())
    }
}

/// Returns the status of one node as a JSON object.
pub(crate) fn status_json(address: &str, status: &Result<NodeStatus>) -> Value {
    let node = match status {
        Ok(node) => node,
        Err(error) => {
            return json!({"address": address, "role": "unreachable", "error": error.message()});
        }
    };
    let mut object = match &node.phase {
        // The node has not bootstrapped or joined a cluster yet.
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
        "clock_unresolved": raft.was_elected_while_clocks_disagreed,
        "wall_ms": status.wall_ms,
        "log_time_ms": status.log_time_ms,
        "waits_for": status.waits_for,
        "members": members_json(status),
    })
}

/// Returns the role of a member, for the JSON output and for the table.
pub(crate) fn role_of(status: &MemberStatus) -> &'static str {
    let raft = &status.raft;
    match raft.role {
        _ if raft.is_removed => "removed",
        // No majority of clocks agreed on the time when this leader was elected.
        Role::Leader if raft.was_elected_while_clocks_disagreed => "leader (clock unresolved)",
        Role::Leader => "leader",
        Role::PreCandidate | Role::Candidate => "candidate",
        Role::Follower if raft.learners.contains(&raft.id) => {
            // A non-voter is either a standby or a plain learner.
            let assigned_role = status.member_states.get(&raft.id).map(|state| state.role);
            assigned_role.map_or("learner", |role| role.as_str())
        }
        Role::Follower if raft.voters.contains(&raft.id) => "follower",
        Role::Follower => "waiting to be added",
    }
}

fn members_json(status: &MemberStatus) -> Vec<Value> {
    let mut members = Vec::new();
    for member in status.members.values() {
        let state = status.member_states.get(&member.id);
        let role = state.map(|state| state.role.as_str());
        let unreachable_ms = state.and_then(|state| state.unreachable_ms);
        members.push(json!({
            "id": member.id.to_string(),
            "name": member.name,
            "address": member.address,
            "votes": status.raft.voters.contains(&member.id),
            "part": role,
            "failure_domain": state.and_then(|state| state.failure_domain.as_deref()),
            "away_ms": unreachable_ms,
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
    let replicas = crdt.replicas.iter();
    let replicas = replicas.map(|(space, replica)| (space.as_str(), replica_json(replica)));
    object["replicas"] = replicas.collect();

    object["disputes"] = crdt.durability_conflicts.iter().map(durability_conflict_json).collect();
    // The persisted upper bound of this node's timestamps.
    object["reserved_ms"] = crdt.timestamp_limit.0.into();
    object["clock_refusals"] = crdt.clock_refusals.into();
    object["seen"] = crdt.peers.iter().map(gossip_peer_json).collect();
}

fn durability_conflict_json(conflict: &DurabilityConflict) -> Value {
    json!({
        "namespace": conflict.keyspace.as_str(),
        "durable": conflict.durable,
        "others": conflict.others.iter().map(id_json).collect::<Value>(),
        "refused": conflict.is_refused,
    })
}

fn gossip_peer_json(peer: &PeerStatus) -> Value {
    json!({
        "id": id_json(&peer.member),
        "address": peer.address,
        "up": peer.is_up,
        "for_ms": peer.for_ms,
    })
}

fn lag_json(member: &MemberId, lag: &Lag) -> Value {
    json!({
        "id": id_json(member),
        "missing": lag.missing,         // Writes that this replica lacks.
        "unconfirmed": lag.unconfirmed, // Writes that the member may lack.
        "apart_ms": lag.apart_ms,       // Time since both were in sync.
        "told_ms": lag.told_ms,         // Age of the member's last report.
    })
}

fn replica_json(replica: &ReplicaStatus) -> Value {
    let status = &replica.status;
    let lags = replica.lags.iter().map(|(member, lag)| lag_json(member, lag));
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
