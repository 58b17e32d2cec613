//! End of a run: heals all faults and checks that the cluster recovers.
//!
//! Healing ends partitions, pauses and disk faults, and starts stopped nodes. All replicas must
//! then converge. They can do so only once no timestamp is ahead of any clock by more than the
//! clock bound. Waiting for that could take hours of virtual time in which nothing else happens.
//! The simulator therefore sets all clocks to a time after every timestamp and every deadline.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{MemberId, Replica, ReplicaRejection};
use plimsoll::gossip::{Node, ReplicaKind};

use super::events::Event;
use super::messages::IMMEDIATELY_US;
use super::requests::{self, Change, Operation};
use super::writes::WriteDecision;
use super::{CrdtWorld, REPLICA_KINDS};
use crate::invariants::{
    AVAILABLE_AFTER_HEALING, NO_INTERNAL_ERRORS, OPERATION_ENDS, SEEN_AFTER_HEALING, Violation,
};
use crate::names::{MemberName, NodeName};

/// Random seed for a crash with which the simulator stops a node on purpose.
///
/// The seed of a crash decides which unsynced data survives.
const FIXED_CRASH_SEED: u64 = 0;
/// Time from the end of all faults until each node receives the newest member list, in
/// microseconds.
const MEMBER_LIST_DELAY_AFTER_HEALING_US: u64 = 500_000;
/// Time from the end of all faults until each node must accept writes again, in microseconds.
const RECOVERY_TIME_US: u64 = 40_000_000;
/// Time within which the replicas must converge and drop all tombstones, in microseconds.
const CONVERGENCE_TIME_US: u64 = 20_000_000;

impl CrdtWorld {
    /// Ends all faults, and schedules the check that the cluster recovers.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        // The last phase of the run begins. From now on, the simulator injects no more faults.
        self.run.is_healed = true;
        self.trace_end_of_all_faults();

        // Repair the network, and deliver all messages that faults have held back.
        let mut delayed_packets = self.network.heal();
        delayed_packets.extend(self.held_messages.release_all());
        for packet in delayed_packets {
            self.schedule(IMMEDIATELY_US, Event::Deliver(packet));
        }

        // Repair the clocks and the hosts, and give the cluster some time to recover.
        self.synchronize_clocks();
        for host_index in self.hosts.indexes() {
            self.heal_host(host_index)?;
        }
        self.schedule(RECOVERY_TIME_US, Event::CheckRecovery);
        Ok(())
    }

    /// Repairs one simulated computer at the end of the fault phase.
    ///
    /// If its node is a cluster member, the node runs afterwards. Any other node is stopped.
    fn heal_host(&mut self, host_index: u8) -> Result<(), Violation> {
        // Repair the disk, and end any pause of the node.
        let disk = &mut self.hosts[host_index].disk;
        disk.set_full(false);
        disk.extra_delay_us = 0;
        self.resume(host_index)?;

        // A node uses a failed disk again only after a restart, so we stop such a node first.
        if self.hosts[host_index].disk.has_failed() {
            self.stop_node(host_index);
        }

        // Every member must be running from now on, and every removed node must be down.
        if self.member_hosts.contains(&host_index) {
            self.start_if_down_and_send_member_list(host_index);
        } else {
            self.stop_removed_member(host_index);
        }
        Ok(())
    }

    fn stop_node(&mut self, host_index: u8) {
        // Simulated nodes have no orderly shutdown, so a crash is the only way to stop one.
        self.crash(host_index, FIXED_CRASH_SEED);
    }

    fn start_if_down_and_send_member_list(&mut self, host_index: u8) {
        if !self.hosts[host_index].is_up() {
            self.schedule_start(host_index, IMMEDIATELY_US);
        }

        // The member may have missed a change of the member list during the faults.
        self.schedule(MEMBER_LIST_DELAY_AFTER_HEALING_US, Event::ReceiveMemberList { host_index });
    }

    /// Sets all clocks to the same time. That time is at or after every timestamp and expiry
    /// deadline.
    fn synchronize_clocks(&mut self) {
        // Fast clocks may have produced timestamps in the future. Instead of waiting for them, skip
        // ahead past every reserved timestamp, write timestamp and expiry deadline.
        let mut target_time = self.true_wall_time().max(self.highest_timestamp_limit);
        for replica_kind in REPLICA_KINDS {
            target_time = target_time.max(self.write_checkers[replica_kind].latest_instant());
        }
        let UnixMillis(target_ms) = target_time;

        // Make each clock run at the right speed again, and step it to the target time.
        self.has_changed_clocks = true;
        for host_index in self.hosts.indexes() {
            let clock = &mut self.hosts[host_index].clock;
            let drift_ppm = 0;
            clock.set_drift(self.run.now_us, drift_ppm);
            let UnixMillis(current_ms) = clock.now(self.run.now_us).wall;
            clock.step(target_ms.cast_signed() - current_ms.cast_signed());
        }
        self.trace_clock_synchronization(target_time);
    }

    /// Checks that the cluster has recovered from all faults, and schedules the end of the
    /// simulation.
    pub(super) fn check_recovery_and_schedule_end(&mut self) -> Result<(), Violation> {
        // The cluster has recovered if every member is ready and accepts writes.
        for host_index in &self.member_hosts {
            self.check_member_is_ready(*host_index)?;
        }
        for host_index in self.member_hosts.clone() {
            for replica_kind in REPLICA_KINDS {
                self.check_accepts_write(host_index, replica_kind)?;
            }
        }

        // Let the replicas converge before the run ends. Two clocks may be off in opposite
        // directions, so we add twice the bound on clock error.
        let clock_bound_us = self.run.plan.clock_bound_ms * 1_000;
        self.schedule(CONVERGENCE_TIME_US + 2 * clock_bound_us, Event::End);
        Ok(())
    }

    /// Checks that a member runs, sees all other members alive, and has fetched their data.
    fn check_member_is_ready(&self, host_index: u8) -> Result<(), Violation> {
        // All faults ended a while ago, so the member must be up and see all other members alive.
        let host = &self.hosts[host_index];
        let Some(node) = &host.node else {
            return Err(recovery_violation(host.describe(self.run.now_us)));
        };
        self.check_sees_other_members(host_index, node)?;

        // Both of its replicas must have joined the cluster, since only then do they serve clients.
        for replica_kind in REPLICA_KINDS {
            let has_joined = node.replica(replica_kind).is_some_and(Replica::has_joined);
            if !has_joined {
                return Err(recovery_violation(host.describe(self.run.now_us)));
            }
        }
        Ok(())
    }

    /// Checks that the failure detector of a node reports all other members as alive.
    fn check_sees_other_members(&self, host_index: u8, node: &Node) -> Result<(), Violation> {
        for other_host in self.member_hosts.iter().filter(|other| **other != host_index) {
            let member = self.hosts[*other_host].member_id();
            let is_alive = node.peers().any(|status| status.is_up && status.peer.id == member);
            if !is_alive {
                return Err(SEEN_AFTER_HEALING.broken(format!(
                    "{} does not see {} as alive",
                    NodeName(host_index),
                    MemberName(member.0)
                )));
            }
        }
        Ok(())
    }

    fn check_accepts_write(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
    ) -> Result<(), Violation> {
        // All faults ended a while ago, so the replica must be running and accept a test write.
        let node_name = NodeName(host_index);
        let kind_name = replica_kind.as_str();
        if self.hosts[host_index].replica(replica_kind).is_none() {
            let details = format!("{node_name} has no {kind_name} replica");
            return Err(recovery_violation(details));
        }

        // Put a small value under the first key, on behalf of the first client.
        let key = self.clients.keys(replica_kind)[0].clone();
        let number = self.clients.begin_operation(host_index, self.run.now_us);
        let operation = Operation { number, client_index: 0, replica_kind };
        let padding_bytes = 0;
        let put = Change::Put { value: requests::unique_value(number, padding_bytes), ttl: None };

        // A replica rejects new keys while it stores its maximum number of tombstones. Some runs
        // set that maximum to 1, which even a healthy replica reaches, so we excuse the rejection.
        let has_tiny_tombstone_limit = self.run.plan.tombstones_max == 1;
        match self.write(host_index, operation, &key, put)? {
            WriteDecision::Accepted => Ok(()),
            WriteDecision::Rejected(ReplicaRejection::Tombstones) if has_tiny_tombstone_limit => {
                Ok(())
            }
            WriteDecision::Rejected(reason) => Err(recovery_violation(format!(
                "the {kind_name} replica of {node_name} rejects a write: {reason:?}"
            ))),
        }
    }

    /// Ends the simulation, and checks that no operation is pending and all members have the same
    /// data.
    pub(super) fn end_run(&mut self) -> Result<(), Violation> {
        self.run.is_over = true;

        // The cluster has had time to settle. Every operation must have ended, and all members must
        // have the same data.
        self.check_no_pending_operations()?;
        for replica_kind in REPLICA_KINDS {
            self.check_convergence(replica_kind)?;
        }
        self.trace_end_of_run();

        // The simulator never corrupts a message, so no node may have received a malformed one.
        self.check_no_malformed_messages()
    }

    fn check_no_pending_operations(&self) -> Result<(), Violation> {
        let count = self.clients.pending_count();
        if count == 0 {
            return Ok(());
        }
        let descriptions = self.clients.describe_pending();
        Err(OPERATION_ENDS.broken(format!("{count} operations have no outcome{descriptions}")))
    }

    /// Checks that the replicas of the given kind hold the same entries on all members.
    fn check_convergence(&self, replica_kind: ReplicaKind) -> Result<(), Violation> {
        let mut replicas = Vec::new();
        for host_index in &self.member_hosts {
            let Some(replica) = self.hosts[*host_index].replica(replica_kind) else {
                return Err(recovery_violation("a replica is missing"));
            };
            replicas.push((*host_index, replica));
        }
        self.write_checkers[replica_kind].check_converged(&replicas)
    }

    fn check_no_malformed_messages(&self) -> Result<(), Violation> {
        for node in self.hosts.iter().filter_map(|host| host.node.as_ref()) {
            let malformed_count = node.malformed();
            if malformed_count > 0 {
                let MemberId(id) = node.me().id;
                let details =
                    format!("{} received {malformed_count} malformed messages", MemberName(id));
                return Err(NO_INTERNAL_ERRORS.broken(details));
            }
        }
        Ok(())
    }
}

/// Builds the error for a member that still can't serve clients after all simulated faults ended.
#[track_caller]
fn recovery_violation(details: impl Into<String>) -> Violation {
    AVAILABLE_AFTER_HEALING.broken(details)
}
