//! Logs the events of the replicas and of gossip.
//!
//! [`ReplicaEvents`] compares the current status with the previous one to find out what has
//! happened. It has no influence on the replicas.

use std::collections::BTreeMap;

use tracing::{error, info, warn};

use super::SPACES;
use crate::clock::Now;
use crate::crdt::{MemberId, Status};
use crate::gossip::{Node, ReplicaKind};
use crate::node::events::{CLOCK, CRDT, DISK, GOSSIP};
use crate::protocol::DurabilityConflict;

/// Minimum time between two warnings about rejected writes, in milliseconds.
const CLOCK_WARNING_INTERVAL_MS: u64 = 10_000;

/// Logs events of the CRDT replicas and of gossip, for example that a node no longer responds.
///
/// An event is a difference between the current status and the last observed one, which is stored
/// here.
#[derive(Debug)]
pub(super) struct ReplicaEvents {
    /// Name of this node.
    name: String,
    replicas: BTreeMap<ReplicaKind, ObservedReplica>,
    /// Other nodes, and whether each one responds to gossip.
    nodes: BTreeMap<MemberId, bool>,
    /// Number of writes that this node has rejected because clocks differ too much.
    clock_refusals: u64,
    /// Time before which no further warning about clocks is logged, on the monotonic clock.
    next_clock_warning_ms: u64,
    disputes: Vec<DurabilityConflict>,
}

/// Last observed status of one replica. The fields are those of [`Status`].
#[derive(Debug, Default)]
struct ObservedReplica {
    has_joined: bool,
    divergences: u64,
    faults: u64,
    from_future: u64,
}

impl ReplicaEvents {
    pub const fn new(name: String) -> Self {
        Self {
            name,
            replicas: BTreeMap::new(),
            nodes: BTreeMap::new(),
            clock_refusals: 0,
            next_clock_warning_ms: 0,
            disputes: Vec::new(),
        }
    }

    /// Logs what has changed in the replicas and in gossip since the last call.
    pub fn on_tick(&mut self, gossip: &Node, clock_refusals: u64, now: Now) {
        self.report_clock_refusals(clock_refusals, now);
        for space in SPACES {
            if let Some(replica) = gossip.replica(space) {
                self.report_replica(space, &replica.status());
            }
        }
        self.report_nodes(gossip);
    }

    /// Logs that writes were rejected because clocks differ too much, but not too often.
    fn report_clock_refusals(&mut self, clock_refusals: u64, now: Now) {
        let has_new_refusals = clock_refusals > self.clock_refusals;
        if !has_new_refusals || now.monotonic_ms < self.next_clock_warning_ms {
            return;
        }
        let (node, refusals) = (&self.name, clock_refusals);
        warn!(target: CLOCK, node, refusals, "rejects writes: clocks differ too much");
        self.next_clock_warning_ms = now.monotonic_ms + CLOCK_WARNING_INTERVAL_MS;
        self.clock_refusals = clock_refusals;
    }

    /// Logs that a replica has joined the others, and each kind of problem that is new.
    fn report_replica(&mut self, space: ReplicaKind, status: &Status) {
        let previous = self.replicas.entry(space).or_default();
        let (node, space) = (&self.name, space.as_str());
        let Status { registers, divergences, faults, from_future, .. } = *status;
        if status.has_joined && !previous.has_joined {
            let incarnation = status.author.incarnation.0;
            info!(target: CRDT, node, space, incarnation, registers, "the replica has joined and serves requests");
        }
        if divergences > previous.divergences {
            error!(target: CRDT, node, space, divergences, "another replica has seen the same writes but has different content");
        }
        if faults > previous.faults {
            error!(target: CRDT, node, space, faults, "two different writes have the same version");
        }
        if from_future > previous.from_future {
            warn!(target: CRDT, node, space, from_future, "ignored a write from the future: clocks differ too much");
        }
        *previous =
            ObservedReplica { has_joined: status.has_joined, divergences, faults, from_future };
    }

    /// Logs which other nodes have started or stopped to respond to gossip.
    fn report_nodes(&mut self, gossip: &Node) {
        let node = &self.name;
        let mut current = BTreeMap::new();
        // Gossip returns the last known status of every other node.
        for status in gossip.peers() {
            let (id, address, is_up) = (status.peer.id, &*status.peer.address, status.is_up);
            let was_up = self.nodes.get(&id).copied().unwrap_or(false);
            current.insert(id, is_up);
            let id = format_args!("{:016x}", id.0);
            if is_up && !was_up {
                info!(target: GOSSIP, node, %id, address, "a node is up");
            } else if was_up && !is_up {
                warn!(target: GOSSIP, node, %id, address, "a node is down");
            }
        }
        self.nodes = current;
    }

    /// Logs new conflicts between nodes that configure different values of `durable` for a
    /// namespace.
    pub fn report_disputes(&mut self, disputes: Vec<DurabilityConflict>) {
        let node = &self.name;
        for dispute in &disputes {
            if self.disputes.contains(dispute) {
                continue;
            }
            let DurabilityConflict { keyspace, durable, others, is_refused } = dispute;
            let (namespace, others, refused) = (keyspace.as_str(), others.len(), is_refused);
            warn!(target: CRDT, node, namespace, durable, others, refused, "nodes have different values of durable for a namespace");
        }
        self.disputes = disputes;
    }

    /// Logs that the disk of the replicas has failed, with the reason.
    pub fn report_disk_failure(&self, why: &str) {
        error!(target: DISK, node = self.name, why, "the disk of the replicas has failed");
    }
}
