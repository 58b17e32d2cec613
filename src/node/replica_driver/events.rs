//! Logs the events of the replicas and of gossip.
//!
//! [`EventLogger`] compares the current status with the previous one to find out what has
//! happened. It has no influence on the replicas.

use std::collections::BTreeMap;

use tracing::{error, info, warn};

use super::REPLICA_KINDS;
use crate::clock::Now;
use crate::crdt::{MemberId, Status};
use crate::gossip::{KnownPeer, Node, ReplicaKind};
use crate::node::events::{CLOCK, CRDT, DISK, GOSSIP};
use crate::protocol::DurabilityConflict;

/// Minimum time between two warnings about rejected writes, in milliseconds.
const CLOCK_WARNING_INTERVAL_MS: u64 = 10_000;

/// Logs events of the CRDT replicas and of gossip, for example that a node no longer responds.
///
/// An event is a difference between the current status and the last observed one, which is stored
/// here.
#[derive(Debug)]
pub(super) struct EventLogger {
    /// Name of this node.
    name: String,
    replicas: BTreeMap<ReplicaKind, ObservedReplica>,
    /// Last observed liveness of each other node.
    was_up: BTreeMap<MemberId, bool>,
    /// Number of writes that this node has rejected because clocks differ too much.
    clock_rejections: u64,
    /// Earliest time of the next warning about clock skew, on the monotonic clock.
    next_clock_warning_ms: u64,
    logged_conflicts: Vec<DurabilityConflict>,
}

/// Last observed status of one replica, with its error counters.
#[derive(Debug, Default)]
struct ObservedReplica {
    has_joined: bool,
    divergences: u64,
    version_collisions: u64,
    writes_from_future: u64,
}

impl EventLogger {
    pub const fn new(name: String) -> Self {
        Self {
            name,
            replicas: BTreeMap::new(),
            was_up: BTreeMap::new(),
            clock_rejections: 0,
            next_clock_warning_ms: 0,
            logged_conflicts: Vec::new(),
        }
    }

    /// Logs what has changed in the replicas and in gossip since the last call.
    pub fn log_changes(&mut self, gossip: &Node, clock_rejections: u64, now: Now) {
        self.log_clock_rejections(clock_rejections, now);
        for kind in REPLICA_KINDS {
            if let Some(replica) = gossip.replica(kind) {
                self.log_replica_changes(kind, &replica.status());
            }
        }
        self.log_liveness_changes(gossip);
    }

    /// Logs a rate-limited warning if further writes were rejected because of clock skew.
    fn log_clock_rejections(&mut self, clock_rejections: u64, now: Now) {
        let has_new_rejections = clock_rejections > self.clock_rejections;
        if !has_new_rejections || now.monotonic_ms < self.next_clock_warning_ms {
            return;
        }
        warn!(target: CLOCK, node = self.name, refusals = clock_rejections, "rejects writes: clocks differ too much");
        self.next_clock_warning_ms = now.monotonic_ms + CLOCK_WARNING_INTERVAL_MS;
        self.clock_rejections = clock_rejections;
    }

    /// Logs when a replica becomes ready to serve requests, and when one of its error counters
    /// grows.
    fn log_replica_changes(&mut self, kind: ReplicaKind, status: &Status) {
        let Status {
            has_joined,
            registers: key_count,
            divergences,
            faults: version_collisions,
            from_future: writes_from_future,
            ..
        } = *status;
        let previous = self.replicas.entry(kind).or_default();
        let node = &self.name;
        let kind = kind.as_str();

        if has_joined && !previous.has_joined {
            let incarnation = status.author.incarnation.0;
            info!(target: CRDT, node, space = kind, incarnation, registers = key_count, "the replica has joined and serves requests");
        }
        if divergences > previous.divergences {
            error!(target: CRDT, node, space = kind, divergences, "another replica has seen the same writes but has different content");
        }
        if version_collisions > previous.version_collisions {
            error!(target: CRDT, node, space = kind, faults = version_collisions, "two different writes have the same version");
        }
        if writes_from_future > previous.writes_from_future {
            warn!(target: CRDT, node, space = kind, from_future = writes_from_future, "ignored a write from the future: clocks differ too much");
        }
        *previous =
            ObservedReplica { has_joined, divergences, version_collisions, writes_from_future };
    }

    /// Logs which other nodes have started or stopped to respond to gossip.
    fn log_liveness_changes(&mut self, gossip: &Node) {
        let node = &self.name;
        let mut current = BTreeMap::new();
        for &KnownPeer { ref peer, is_up, .. } in gossip.peers() {
            let was_up = self.was_up.get(&peer.id).copied().unwrap_or(false);
            current.insert(peer.id, is_up);

            let address = &*peer.address;
            let id = format_args!("{:016x}", peer.id.0);
            if is_up && !was_up {
                info!(target: GOSSIP, node, %id, address, "a node is up");
            } else if was_up && !is_up {
                warn!(target: GOSSIP, node, %id, address, "a node is down");
            }
        }
        self.was_up = current;
    }

    /// Logs each new disagreement between nodes about whether a namespace is durable.
    pub fn log_new_conflicts(&mut self, conflicts: Vec<DurabilityConflict>) {
        let node = &self.name;
        for conflict in &conflicts {
            if self.logged_conflicts.contains(conflict) {
                continue;
            }
            let namespace = conflict.keyspace.as_str();
            let is_durable_here = conflict.durable;
            let disagreeing_members = conflict.others.len();
            let rejects_requests = conflict.is_refused;
            warn!(
                target: CRDT, node, namespace,
                durable = is_durable_here, others = disagreeing_members, refused = rejects_requests,
                "nodes have different values of durable for a namespace"
            );
        }
        self.logged_conflicts = conflicts;
    }

    /// Logs that the disk of the replicas has failed, with the reason.
    pub fn log_disk_failure(&self, why: &str) {
        error!(target: DISK, node = self.name, why, "the disk of the replicas has failed");
    }
}
