//! Passes the writes, reads and states of the CRDT replicas to the checks, and records violations.

use std::collections::BTreeMap;

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::{MemberId, MemberList, Replica, VisibleValue, WriteResult};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::event_log::EventKind;
use super::hosts::Host;
use super::state::RunState;
use crate::replica_workload::ReadSource;
use crate::replica_workload::requests::Operation;

impl RunState {
    /// Records a write that a CRDT replica has accepted, and checks its timestamp, its id and its
    /// expiry time, and that no client was told of its rejection. A delete has no `value`.
    pub fn record_replica_write(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        write: &WriteResult,
    ) {
        let operation = if value.is_some() { "put" } else { "delete" };
        let text = format_args!("accepts the {operation} of {key:?}");
        self.event_log.add(Some(host_index), EventKind::Normal, text);

        let now = self.event_log.step_and_time();
        let write_log = self.replica_checker.write_log_mut(replica_kind);
        let result = write_log.record_write(host_index, key, value.cloned(), write, now);
        self.record_any_violation(result);

        let confirmations = &mut self.replica_checker.confirmations;
        let result = confirmations.check_write(host_index, replica_kind, write.write_id);
        self.record_any_violation(result);

        if let Some(value) = value {
            let write_log = self.replica_checker.write_log(replica_kind);
            let result = self.replica_workload.put_results.check_accepted(write_log, key, value);
            self.record_any_violation(result);
            self.check_expiry_time(host_index, key, value, write.deadline);
        }
    }

    /// Checks that a value that was just put expires after the time to live that its client chose.
    fn check_expiry_time(
        &mut self,
        host_index: u8,
        key: &QualifiedKey,
        value: &Encoded,
        deadline: Option<UnixMillis>,
    ) {
        // If a fault has changed the host's clock, the time of the write is unknown.
        let host = self.host(host_index);
        if host.has_changed_clock {
            return;
        }

        // The deadline must be the time of the write plus the time to live. The node read its
        // clock an instant ago, so the time of the write is this millisecond or the previous one.
        let now = host.wall_time();
        let workload = &self.replica_workload;
        let mut result = workload.check_put_deadline(key, value, deadline, now, 0);
        if result.is_err() {
            result = workload.check_put_deadline(key, value, deadline, UnixMillis(now.0 - 1), 0);
        }
        self.record_any_violation(result);
    }

    /// Checks that a node's CRDT replicas are consistent with the recorded writes. The node calls
    /// this after each message, request or timer.
    ///
    /// `member_list` is absent until the node knows the members of the cluster.
    pub fn check_replicas(
        &mut self,
        host_index: u8,
        member: MemberId,
        member_list: Option<&MemberList>,
        replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
        // The checks depend on who the members are, so update the members first.
        let result = self.replica_checker.update_members(host_index, member, member_list);
        self.record_any_violation(result);

        // One fast clock can expire a value on all nodes, so judge expiry by the highest time.
        let highest_time = self.highest_clock_reading();
        for (kind, replica) in replicas {
            let Self { hosts, replica_checker, event_log, .. } = self;
            let host = &hosts[usize::from(host_index)];
            let result =
                replica_checker.check_replica(host, *kind, replica, highest_time, event_log);
            self.record_any_violation(result);
        }
    }

    /// Counts the start of a client's call to a CRDT replica. Returns a unique number for the call.
    pub fn begin_replica_call(&mut self) -> u64 {
        let counts = &mut self.replica_checker.counts;
        counts.operations += 1;
        counts.pending += 1;
        counts.operations
    }

    /// Updates the statistics after a client's call to a CRDT replica has ended.
    pub fn end_replica_call(&mut self, is_outcome_known: bool) {
        let counts = &mut self.replica_checker.counts;
        counts.pending -= 1;
        counts.known_outcomes += u64::from(is_outcome_known);
    }

    /// Checks the result of a client's read from a CRDT replica. `value` is None for an absent key.
    pub fn check_replica_read(
        &mut self,
        operation: Operation,
        source: ReadSource,
        key: &QualifiedKey,
        value: Option<&VisibleValue>,
    ) {
        // One fast clock can expire a value on all nodes, so judge expiry by the highest time.
        let highest_time = self.highest_clock_reading();
        let write_log = self.replica_checker.write_log(operation.replica_kind);
        let workload = &mut self.replica_workload;
        let result = workload.check_read(write_log, operation, source, key, value, highest_time);
        self.record_any_violation(result);
    }

    /// Returns the highest time that the clock of any host has ever shown.
    pub fn highest_clock_reading(&self) -> UnixMillis {
        self.hosts.iter().map(Host::highest_clock_reading).max().unwrap_or(UnixMillis(0))
    }
}
