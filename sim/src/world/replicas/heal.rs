//! Checks that the replicas recover after all faults have ended.
//!
//! All replicas must converge. They can do so only once no timestamp is ahead of any clock by more
//! than the clock bound. Waiting for that could take hours of simulated time in which nothing else
//! happens. The simulator therefore sets all clocks to a time after every timestamp and every
//! deadline.

use plimsoll::crdt::{MemberId, Replica, ReplicaRejection};
use plimsoll::gossip::{Node, ReplicaKind};
use plimsoll::limits::simulated;

use super::ReplicaPart;
use super::checks::contents_hash;
use super::writes::WriteDecision;
use crate::names::{MemberName, NodeName};
use crate::promises::{
    AVAILABLE_AFTER_HEALING, NO_INTERNAL_ERRORS, OPERATION_ENDS, Violation, check_sees_members,
};
use crate::replica_workload::requests::{Change, Operation};
use crate::replica_workload::{REPLICA_KINDS, requests};
use crate::world::disk_faults::POWER_FAILURE_SEED;
use crate::world::events::ReplicaEvent;
use crate::world::run::WHOLE_CLUSTER;

/// Delay between the end of all faults and the delivery of the newest member list, in microseconds.
const MEMBER_LIST_DELAY_AFTER_HEALING_US: u64 = 500_000;
/// Time from the end of all faults until each node must accept writes again, in microseconds.
const RECOVERY_TIME_US: u64 = 40_000_000;
/// Time within which the replicas must converge and drop all tombstones, in microseconds.
const CONVERGENCE_TIME_US: u64 = 20_000_000;

impl ReplicaPart<'_> {
    /// Prepares a host's replicas for the final checks, after all faults have ended.
    pub(crate) fn heal_replicas_on(&mut self, host_index: u8) {
        // A node uses a failed disk again only after a restart.
        if self.hosts[host_index].replicas.disk.has_failed() {
            self.crash(host_index, POWER_FAILURE_SEED, None);
        }

        if self.replicas.member_hosts.contains(&host_index) {
            // The member may have missed a change of the member list during the faults.
            let event = ReplicaEvent::ReceiveMemberList { host_index };
            self.run.schedule_after(MEMBER_LIST_DELAY_AFTER_HEALING_US, event);
        } else if !self.run.plan.has_raft() {
            // Stop a removed node, but only without Raft: a Raft cluster may still need its vote.
            self.stop_removed_member(host_index);
        }
    }

    /// Schedules a check that the failure detectors report all members as alive.
    pub(crate) fn expect_members_to_see_each_other(&mut self) {
        self.run.schedule_after(RECOVERY_TIME_US, ReplicaEvent::ExpectMembersAlive);
    }

    /// Synchronizes the clocks, and schedules a check that all replicas accept writes again.
    pub(crate) fn set_clocks_and_expect_writes(&mut self) {
        self.synchronize_clocks();
        self.run.schedule_after(RECOVERY_TIME_US, ReplicaEvent::ExpectWrites);
    }

    /// Sets all clocks to one time, at or after every timestamp and deadline of the replicas.
    fn synchronize_clocks(&mut self) {
        // Fast clocks may have produced timestamps in the future. Instead of waiting for them, skip
        // ahead past every reserved timestamp, write timestamp and expiry deadline.
        let mut target_time = self.true_wall_time().max(self.replicas.highest_timestamp_limit);
        for kind in REPLICA_KINDS {
            target_time = target_time.max(self.replicas.write_checkers[kind].latest_instant());
        }

        self.replicas.has_changed_clocks = true;
        for host_index in self.hosts.indexes() {
            let clock = &mut self.hosts[host_index].clock;
            clock.set_drift(self.run.now_us, 0);
            let current_time = clock.now(self.run.now_us).wall;
            clock.step(target_time.0.cast_signed() - current_time.0.cast_signed());
        }
        self.run.record_text(WHOLE_CLUSTER, "all clocks are set to the same time", target_time.0);
    }

    /// Checks that the replicas have recovered from all faults, and schedules their last check.
    pub(super) fn check_recovery_and_schedule_end(&mut self) -> Result<(), Violation> {
        for host_index in &self.replicas.member_hosts {
            self.check_member_is_ready(*host_index)?;
        }
        for host_index in self.replicas.member_hosts.clone() {
            for kind in REPLICA_KINDS {
                self.check_accepts_write(host_index, kind)?;
            }
        }

        // Let the replicas converge before their last check. Two clocks may be off in opposite
        // directions, so we add twice the bound on clock error.
        let clock_bound_us = self.run.plan.clock_bound_ms * 1_000;
        self.run.schedule_after(
            CONVERGENCE_TIME_US.max(2 * self.time_to_examine_tombstones_us()) + 2 * clock_bound_us,
            ReplicaEvent::ExpectConvergence,
        );
        Ok(())
    }

    /// Returns 0, unless the run has lowered the number of tombstones that a replica examines each second.
    fn time_to_examine_tombstones_us(&self) -> u64 {
        let replicas = self.hosts.iter().flat_map(|host| REPLICA_KINDS.map(|it| host.replica(it)));
        let most = replicas.flatten().map(|it| it.map().tombstones_len()).max().unwrap_or(0);
        (most / simulated::value("TOMBSTONES_PER_GC_MAX", usize::MAX)) as u64 * 1_000_000
    }

    /// Checks that a member runs, and has fetched the data of the other members.
    fn check_member_is_ready(&self, host_index: u8) -> Result<(), Violation> {
        let host = &self.hosts[host_index];
        let node = self.require_running_member(host_index)?;

        // Both of its replicas must have joined the cluster, since only then do they serve clients.
        for kind in REPLICA_KINDS {
            let has_joined = node.replica(kind).is_some_and(Replica::has_joined);
            if !has_joined {
                let replica = format!("{} replica", kind.as_str());
                let state = host.describe(self.run.now_us);
                let details =
                    format!("the {replica} of {} has not joined\n{state}", NodeName(host_index));
                return Err(AVAILABLE_AFTER_HEALING
                    .broken(details)
                    .last_event_at(host_index, replica));
            }
        }
        Ok(())
    }

    /// Checks that each member runs, and that its failure detector reports all others as alive.
    pub(super) fn check_members_see_each_other(&self) -> Result<(), Violation> {
        for host_index in &self.replicas.member_hosts {
            let node = self.require_running_member(*host_index)?;
            check_sees_members(*host_index, node, &self.replicas.member_list)?;
        }
        Ok(())
    }

    /// Returns the gossip node of a member, or a violation if the member is down.
    fn require_running_member(&self, host_index: u8) -> Result<&Node, Violation> {
        let host = &self.hosts[host_index];
        let node = host.replicas.node.as_ref();
        node.ok_or_else(|| recovery_violation(host_index, host.describe(self.run.now_us)))
    }

    fn check_accepts_write(&mut self, host_index: u8, kind: ReplicaKind) -> Result<(), Violation> {
        let node_name = NodeName(host_index);
        let kind_name = kind.as_str();
        if self.hosts[host_index].replica(kind).is_none() {
            let details = format!("{node_name} has no {kind_name} replica");
            return Err(recovery_violation(host_index, details));
        }

        let key = self.replicas.clients.keys(kind)[0].clone();
        let number = self.begin_operation(host_index);
        let operation = Operation { number, client_index: 0, replica_kind: kind };
        let put = Change::Put { value: requests::unique_value(number, 0), ttl: None };

        // A replica at its tombstone limit rejects new keys. We allow that only in runs with a
        // limit of 1, which even a healthy replica reaches.
        let has_tiny_tombstone_limit = self.run.plan.tombstones_max == 1;
        match self.write(host_index, operation, &key, put)? {
            WriteDecision::Accepted => Ok(()),
            WriteDecision::Rejected(ReplicaRejection::Tombstones) if has_tiny_tombstone_limit => {
                Ok(())
            }
            WriteDecision::Rejected(reason) => {
                let details =
                    format!("the {kind_name} replica of {node_name} rejects a write: {reason:?}");
                let replica = format!("{kind_name} replica");
                Err(recovery_violation(host_index, details).last_event_at(host_index, replica))
            }
        }
    }

    /// Checks at the end of a run that no operation is pending, and all members have the same data.
    pub(super) fn check_replicas_converged(&mut self) -> Result<(), Violation> {
        self.run.finish_part();

        self.check_no_pending_operations()?;
        for kind in REPLICA_KINDS {
            self.check_convergence(kind)?;
        }
        // Two runs with the same seed must end with the same data, so we record a hash of the data.
        // The durable replicas of all members are equal by now, and any one of them will do.
        let first_member =
            self.replicas.member_hosts.first().map(|host_index| &self.hosts[*host_index]);
        let replica = first_member.and_then(|host| host.replica(ReplicaKind::Durable));
        let data_hash = replica.map_or(0, contents_hash);
        self.run.record_text(WHOLE_CLUSTER, "end of the run", data_hash);

        // The simulator never corrupts a message, so no node may have received a malformed one.
        self.check_no_malformed_messages()
    }

    fn check_no_pending_operations(&self) -> Result<(), Violation> {
        let pending = &self.replicas.clients.pending;
        let Some(oldest) = pending.keys().next() else { return Ok(()) };
        let count = pending.len();
        let descriptions = self.replicas.clients.describe_pending();
        Err(OPERATION_ENDS.broken(format!(
            "{count} operations have no outcome; the oldest is request {oldest}{descriptions}"
        )))
    }

    /// Checks that the replicas of the given kind hold the same entries on all members.
    fn check_convergence(&self, kind: ReplicaKind) -> Result<(), Violation> {
        let mut replicas = Vec::new();
        for host_index in &self.replicas.member_hosts {
            let Some(replica) = self.hosts[*host_index].replica(kind) else {
                let details = format!("{} has no {} replica", NodeName(*host_index), kind.as_str());
                return Err(recovery_violation(*host_index, details));
            };
            replicas.push((*host_index, replica));
        }
        self.replicas.write_checkers[kind].check_converged(&replicas)
    }

    fn check_no_malformed_messages(&self) -> Result<(), Violation> {
        for node in self.hosts.iter().filter_map(|host| host.replicas.node.as_ref()) {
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

/// Returns the violation for a member that still can't serve clients after all faults have ended.
#[track_caller]
fn recovery_violation(host_index: u8, details: String) -> Violation {
    AVAILABLE_AFTER_HEALING.broken(details).last_event_of(host_index)
}
