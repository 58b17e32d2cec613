//! Final checks of the CRDT replicas, after all faults are repaired.
//!
//! A replica rejects writes whose timestamps are too far ahead of its clock. After clock faults,
//! the replicas could therefore need minutes of idle time to converge. The run skips this time: it
//! sets all clocks to a time after every timestamp and every expiry time.

use std::collections::BTreeSet;
use std::time::Duration;

use plimsoll::crdt::{MemberId, Replica};
use plimsoll::gossip::ReplicaKind;
use plimsoll::limits::{CLOCK_RESERVE_MS, NODE_STALL_MS_MAX};
use plimsoll::protocol::CrdtStatus;

use super::Run;
use crate::names::{MemberName, NodeName};
use crate::production::deadlines::with_last_event_of_client;
use crate::production::event_log::EventKind;
use crate::production::replica_checker::{describe_inconsistencies, has_inconsistency};
use crate::production::runtime::now;
use crate::promises::{self, Violation};
use crate::replica_workload::REPLICA_KINDS;

/// Time within which all CRDT replicas must accept writes again, once all faults are repaired.
///
/// The repair makes all clocks jump forward, and a node may reject writes until it learns that the
/// clocks of its peers have jumped too.
const ACCEPT_WRITES_TIMEOUT: Duration = Duration::from_secs(20);
/// Time within which all writes must reach all replicas, and the tombstones must be deleted.
const SETTLE_TIME: Duration = Duration::from_secs(40);

/// Copy of one node's CRDT replicas and their status, for the final checks.
struct NodeReplicas {
    host_index: u8,
    volatile: Replica,
    durable: Replica,
    status: CrdtStatus,
}

impl Run {
    /// Checks that the CRDT replicas converge after all faults are repaired.
    ///
    /// Each replica must accept writes again. The replicas must then become equal and drop all
    /// tombstones.
    pub(super) async fn expect_equal_replicas(&mut self) -> Result<(), Violation> {
        let deadline = now() + SETTLE_TIME;
        while self.shared.lock().replica_checker.counts.pending > 0 && now() < deadline {
            self.run_cluster_briefly().await?;
        }

        // Clock faults may have left writes with timestamps far in the future. Other replicas
        // reject them until their own clocks get there, so advance the clocks instead of waiting.
        self.advance_clocks_past_all_writes();
        self.wait_until_replicas_accept_writes().await?;
        self.wait_until_replicas_converge().await?;

        let mut state = self.shared.lock();
        state.event_log.add(None, EventKind::Major, format_args!("all replicas are equal"));
        state.replica_checker.update_merge_statistics();
        Ok(())
    }

    /// Checks that all client calls to the CRDT replicas have ended.
    pub(super) fn check_no_replica_call_is_pending(&self) -> Result<(), Violation> {
        let state = self.shared.lock();
        let pending_calls = state.replica_checker.counts.pending;
        if pending_calls > 0 {
            let mut details = format!("{pending_calls} calls of replica clients have no outcome");
            if let Some(oldest) = state.deadlines.describe_oldest() {
                details += &format!("; the oldest is {oldest}");
            }
            return Err(with_last_event_of_client(promises::OPERATION_ENDS.broken(details)));
        }
        Ok(())
    }

    /// Waits until the replicas of all members are equal and have the expected contents.
    async fn wait_until_replicas_converge(&mut self) -> Result<(), Violation> {
        let deadline = now() + SETTLE_TIME;
        loop {
            self.run_cluster_briefly().await?;
            let result = self.check_convergence().await;
            if result.is_ok() || now() > deadline {
                return result;
            }
        }
    }

    /// Sets all wall clocks to the same time, later than every timestamp and expiry time so far.
    fn advance_clocks_past_all_writes(&self) {
        // Find the latest time that any clock has shown, or that any write contains.
        let mut state = self.shared.lock();
        let latest_time_in_writes = state.replica_checker.latest_time_in_writes();
        let latest_time = state.highest_clock_reading().max(latest_time_in_writes);

        // Add a margin, because a restart can move a replica's timestamps ahead by this much.
        // The second part applies after a slow disk.
        let new_time = latest_time.after(CLOCK_RESERVE_MS + NODE_STALL_MS_MAX);
        for host in &mut state.hosts {
            host.set_wall_time(new_time);
        }
        let text = format_args!("all clocks are set to {}", new_time.0);
        state.event_log.add(None, EventKind::Major, text);
    }

    /// Waits until every CRDT replica in the cluster has accepted a test write.
    async fn wait_until_replicas_accept_writes(&mut self) -> Result<(), Violation> {
        let deadline = now() + ACCEPT_WRITES_TIMEOUT;
        for host_index in self.expected_member_hosts() {
            for replica_kind in REPLICA_KINDS {
                while !self.shared.try_replica_write(host_index, replica_kind).await {
                    self.run_cluster_briefly().await?;
                    if now() > deadline {
                        let (kind, node) = (replica_kind.as_str(), NodeName(host_index));
                        let details = format!("the {kind} replica of {node} rejects writes");
                        return Err(promises::AVAILABLE_AFTER_HEALING
                            .broken(details)
                            .last_event_of(host_index));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that the replicas of all members are equal and have the expected content.
    async fn check_convergence(&self) -> Result<(), Violation> {
        // Fetch a copy of the volatile and the durable replica from every member.
        let mut nodes = Vec::new();
        for host_index in self.expected_member_hosts() {
            let Some(node) = self.fetch_replicas(host_index).await else {
                let details = format!("the replicas of {} do not respond", NodeName(host_index));
                return Err(promises::AVAILABLE_AFTER_HEALING
                    .broken(details)
                    .last_event_of(host_index));
            };
            nodes.push(node);
        }

        // Every node must see its peers as alive, and must have found no inconsistency.
        let members: BTreeSet<_> = nodes.iter().map(NodeReplicas::member).collect();
        for node in &nodes {
            node.check_sees_all_peers(&members)?;
            node.check_error_counters()?;
        }

        // Compare the replicas with each other, and with all recorded writes.
        let state = self.shared.lock();
        for replica_kind in REPLICA_KINDS {
            let replicas: Vec<_> =
                nodes.iter().map(|node| (node.host_index, node.replica(replica_kind))).collect();
            state.replica_checker.write_log(replica_kind).check_converged(&replicas)?;
        }
        Ok(())
    }

    /// Fetches a copy of a node's CRDT replicas, or None if the node does not respond.
    async fn fetch_replicas(&self, host_index: u8) -> Option<NodeReplicas> {
        let node = self.shared.lock().host(host_index).node_handle.clone()?;
        let volatile = node.crdt().replica(ReplicaKind::Volatile).await.ok()?;
        let durable = node.crdt().replica(ReplicaKind::Durable).await.ok()?;
        Some(NodeReplicas { host_index, volatile, durable, status: node.crdt().status().await? })
    }
}

impl NodeReplicas {
    /// Returns the node's in-memory or on-disk replica.
    const fn replica(&self, kind: ReplicaKind) -> &Replica {
        match kind {
            ReplicaKind::Volatile => &self.volatile,
            ReplicaKind::Durable => &self.durable,
        }
    }

    /// Returns this node's member id, as its CRDT replicas know it.
    fn member(&self) -> MemberId {
        self.volatile.author().member
    }

    /// Checks that this node considers all other members alive.
    fn check_sees_all_peers(&self, members: &BTreeSet<MemberId>) -> Result<(), Violation> {
        // All faults have healed by now, so this node must see every other member as alive.
        for &member in members {
            if member != self.member() && !self.sees_as_alive(member) {
                let name = NodeName(self.host_index);
                let details = format!("{name} does not see {} as alive", MemberName(member.0));
                return Err(promises::SEEN_AFTER_HEALING
                    .broken(details)
                    .last_event_of(self.host_index));
            }
        }
        Ok(())
    }

    fn sees_as_alive(&self, member: MemberId) -> bool {
        // The node's status lists each peer that it has seen through gossip, and whether it is up.
        let CrdtStatus { peers: seen_peers, .. } = &self.status;
        seen_peers.iter().any(|peer| peer.member == member && peer.is_up)
    }

    /// Checks that the node reports no malformed messages and no inconsistencies in its replicas.
    fn check_error_counters(&self) -> Result<(), Violation> {
        let malformed_messages = self.status.malformed;
        let is_inconsistent = has_inconsistency(&self.volatile) || has_inconsistency(&self.durable);
        if malformed_messages > 0 || is_inconsistent {
            return Err(promises::NO_INTERNAL_ERRORS.broken(format!(
                "{} reports {malformed_messages} malformed messages, {} in its volatile replica, \
                 and {} in its durable one",
                NodeName(self.host_index),
                describe_inconsistencies(&self.volatile),
                describe_inconsistencies(&self.durable)
            )));
        }
        Ok(())
    }
}
