//! Logs the events of the replicas and of gossip.
//!
//! [`EventLogger`] compares the current status with the previous one to find out what has
//! happened. It has no influence on the replicas.

use std::collections::BTreeMap;
use std::io::Write as _;

use tracing::{error, info, warn};

use super::REPLICA_KINDS;
use crate::core::crdt::{Incarnation, MemberId, Status};
use crate::core::gossip::{KnownPeer, Node, ReplicaKind};
use crate::core::types::clock::Now;
use crate::network::node::events::{CLOCK, CRDT, DISK, GOSSIP};
use crate::network::protocol::DurabilityConflict;

/// Minimum time between two warnings about rejected writes, in milliseconds.
const CLOCK_WARNING_INTERVAL_MS: u64 = 10_000;

/// Logs events of the CRDT replicas and of gossip, for example that a node no longer responds.
///
/// It detects events by remembering the status and comparing it with the next status.
#[derive(Debug)]
pub(super) struct EventLogger {
    /// Name of this node.
    name: String,
    replicas: BTreeMap<ReplicaKind, ObservedReplica>,
    /// For each other node, whether it was up at the previous check.
    was_up: BTreeMap<MemberId, bool>,
    /// Number of writes that this node has rejected because clocks differ too much.
    clock_rejections: u64,
    /// Earliest time of the next warning about clock skew, on the monotonic clock.
    next_clock_warning_ms: u64,
    logged_conflicts: Vec<DurabilityConflict>,
}

/// Last observed status of one replica, with its error counters.
#[derive(Clone, Copy, Debug, Default)]
struct ObservedReplica {
    has_joined: bool,
    divergences: u64,
    /// Number of times that two different writes had the same version.
    version_collisions: u64,
    /// Number of times that the replica rejected received writes, because their timestamps were too
    /// far in the future.
    writes_from_future: u64,
}

impl ObservedReplica {
    const fn from_status(status: &Status) -> Self {
        Self {
            has_joined: status.has_joined,
            divergences: status.divergences,
            version_collisions: status.faults,
            writes_from_future: status.from_future,
        }
    }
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

    /// Logs what has happened since the last call: writes rejected because of clock skew, changes
    /// in the status of the CRDT replicas, and peers that came up or went down.
    pub fn log_changes(&mut self, gossip: &Node, clock_rejections: u64, now: Now) {
        self.log_clock_rejections(clock_rejections, now);
        for kind in REPLICA_KINDS {
            if let Some(replica) = gossip.replica(kind) {
                self.log_replica_changes(kind, &replica.quick_status());
            }
        }
        self.log_liveness_changes(gossip);
    }

    /// Warns if clock skew has caused writes to be rejected since the last warning. The warnings
    /// are rate-limited.
    fn log_clock_rejections(&mut self, clock_rejections: u64, now: Now) {
        let has_new_rejections = clock_rejections > self.clock_rejections;
        if !has_new_rejections || now.monotonic_ms < self.next_clock_warning_ms {
            return;
        }
        warn!(target: CLOCK, node = self.name, refusals = clock_rejections, "rejects writes: clocks differ too much");
        self.next_clock_warning_ms = now.monotonic_ms + CLOCK_WARNING_INTERVAL_MS;
        self.clock_rejections = clock_rejections;
    }

    /// Writes a log message if a CRDT replica has just become ready, or has detected new errors.
    fn log_replica_changes(&mut self, kind: ReplicaKind, status: &Status) {
        // We detect changes by comparing the replica's status with the one from the previous call.
        let current = ObservedReplica::from_status(status);
        let previous = self.replicas.insert(kind, current).unwrap_or_default();

        if current.has_joined && !previous.has_joined {
            self.log_replica_joined(kind, status);
        }
        self.log_new_errors(kind, previous, current);
    }

    fn log_replica_joined(&self, kind: ReplicaKind, status: &Status) {
        // We log to the target for CRDT events. In the log, `space` is the kind of replica (durable
        // or volatile), and `registers` is its number of keys. The incarnation is a number that
        // grows each time the replica starts after losing data.
        let Incarnation(incarnation) = status.author.incarnation;
        info!(
            target: CRDT, node = self.name, space = kind.as_str(), incarnation,
            registers = status.registers, "the replica has joined and serves requests"
        );
    }

    /// Logs each kind of error that a CRDT replica has detected since the previous check.
    fn log_new_errors(
        &self,
        kind: ReplicaKind,
        previous: ObservedReplica,
        current: ObservedReplica,
    ) {
        // In each log line, the field `space` is the kind of replica: durable or volatile.
        let node = &self.name;
        if current.divergences > previous.divergences {
            error!(
                target: CRDT, node, space = kind.as_str(), divergences = current.divergences,
                "another replica has seen the same writes but has different content"
            );
        }
        if current.version_collisions > previous.version_collisions {
            error!(
                target: CRDT, node, space = kind.as_str(), faults = current.version_collisions,
                "two different writes have the same version"
            );
        }
        if current.writes_from_future > previous.writes_from_future {
            warn!(
                target: CRDT, node, space = kind.as_str(), from_future = current.writes_from_future,
                "ignored a write from the future: clocks differ too much"
            );
        }
    }

    /// Logs each peer that has come up or gone down since the previous check.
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
        // In a conflict, nodes disagree on the setting `durable` of a namespace (or keyspace).
        for conflict in &conflicts {
            if self.logged_conflicts.contains(conflict) {
                continue;
            }
            let is_durable_on_this_node = conflict.durable;
            let disagreeing_node_count = conflict.others.len();
            let are_requests_refused = conflict.is_refused;
            warn!(
                target: CRDT,
                node = self.name,
                namespace = conflict.keyspace.as_str(),
                durable = is_durable_on_this_node,
                others = disagreeing_node_count,
                refused = are_requests_refused,
                "nodes have different values of durable for a namespace"
            );
        }
        self.logged_conflicts = conflicts;
    }

    /// Logs that the node stops with writes that may be nowhere else.
    ///
    /// No call can return this loss, so a process without a log gets it on standard error.
    pub fn log_unconfirmed_writes(&self, kind: ReplicaKind, count: usize) {
        let (node, space) = (&self.name, kind.as_str());
        let effect = match kind {
            ReplicaKind::Volatile => "they may be lost",
            ReplicaKind::Durable => "only the data folder of this node may have them",
        };
        warn!(
            target: CRDT, node, space, unconfirmed_writes = count, effect,
            "stops with writes that no other node has confirmed"
        );
        if !tracing::dispatcher::has_been_set() && !cfg!(simulated) {
            _ = writeln!(
                std::io::stderr(),
                "warning: no other node has confirmed {count} of the writes to {space} CRDT stores \
                 before this node stopped; {effect}"
            );
        }
    }

    /// Logs that the disk of the replicas has failed, with the reason.
    pub fn log_disk_failure(&self, why: &str) {
        error!(target: DISK, node = self.name, why, "the disk of the replicas has failed");
    }
}
