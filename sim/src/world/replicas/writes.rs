//! Writes of CRDT clients.
//!
//! The simulator records each accepted write, to check later that the replicas contain it. A write
//! to the volatile replica is acknowledged at once. A write to the durable replica is acknowledged
//! once its record is synced, because only then can a crash no longer undo it.

use plimsoll::crdt::{ReplicaRejection, Stamp, WriteId, WriteResult};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;

use super::requests::{Change, Operation, record_seen_stamp};
use crate::promises::{Violation, check_deadline};
use crate::world::World;

/// Whether a replica has accepted or rejected a client's write.
pub(super) enum WriteDecision {
    Accepted,
    Rejected(ReplicaRejection),
}

/// Write that a node has accepted, but not yet acknowledged to the client.
#[derive(Clone, Debug)]
pub(super) struct AcceptedWrite {
    operation: Operation,
    key: QualifiedKey,
    timestamp: Stamp,
    id: WriteId,
    /// Id of the log record that must be synced before we acknowledge the write.
    ///
    /// None if the write is never saved to disk.
    log_record_number: Option<u64>,
    /// Time on the node's monotonic clock at which the write times out, in milliseconds.
    timeout_at_ms: u64,
}

impl AcceptedWrite {
    fn new(
        operation: Operation,
        key: &QualifiedKey,
        write_result: &WriteResult,
        timeout_at_ms: u64,
    ) -> Self {
        Self {
            operation,
            key: key.clone(),
            timestamp: write_result.stamp,
            id: write_result.dot,
            log_record_number: write_result.record,
            timeout_at_ms,
        }
    }
}

impl World {
    /// Puts or deletes a key on a running node, on behalf of a client.
    pub(super) fn write(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
        change: Change,
    ) -> Result<WriteDecision, Violation> {
        let replica_kind = operation.replica_kind;
        let now = self.read_clock(host_index);
        let node = self.hosts[host_index].running_node_mut();
        let result = match &change {
            Change::Put { value, ttl } => node.put(replica_kind, key, value.clone(), *ttl, now),
            Change::Delete => node.delete(replica_kind, key, now),
        };
        let write_result = match result {
            Ok(write_result) => write_result,
            Err(rejection) => {
                self.handle_rejection(host_index, operation, rejection)?;
                return Ok(WriteDecision::Rejected(rejection));
            }
        };
        self.record_write(host_index, replica_kind, key, &change, &write_result)?;

        // A write that waits too long for the disk times out.
        let timeout_at_ms = now.monotonic_ms + self.operation_timeout_ms();
        let write = AcceptedWrite::new(operation, key, &write_result, timeout_at_ms);
        self.acknowledge_when_durable(host_index, write)?;

        // The value must expire at the current time plus its TTL. We can check that only if the
        // node trusts its clock.
        if let Change::Put { ttl, .. } = change
            && self.trusts_own_clock(host_index)
        {
            check_deadline(key, write_result.deadline, ttl, now.wall)?;
        }
        Ok(WriteDecision::Accepted)
    }

    /// Records a write that a replica has accepted, so that we can check the replicas' data later.
    fn record_write(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        key: &QualifiedKey,
        change: &Change,
        write_result: &WriteResult,
    ) -> Result<(), Violation> {
        self.trace_accepted_write(host_index, replica_kind, write_result);

        // The checker remembers every write, to compare it with what the replicas contain later.
        let new_value = match change {
            Change::Put { value, .. } => Some(value.clone()),
            Change::Delete => None,
        };
        let write_checker = &mut self.replicas.write_checkers[replica_kind];
        write_checker.record_write(host_index, key, new_value, write_result, self.run.time())
    }

    /// Acknowledges a write once it is synced to disk, or at once if the replica doesn't use a
    /// disk.
    fn acknowledge_when_durable(
        &mut self,
        host_index: u8,
        write: AcceptedWrite,
    ) -> Result<(), Violation> {
        // A write with a log record stays pending until the disk has synced the record.
        let must_wait_for_disk = write.log_record_number.is_some();
        if must_wait_for_disk {
            self.hosts[host_index].replicas.pending_writes.insert(write.operation.number, write);
            return self.process_replica_outputs(host_index);
        }

        // Any other write lives only in memory, so we acknowledge it at once.
        self.process_replica_outputs(host_index)?;
        self.acknowledge(host_index, &write)
    }

    /// Acknowledges the pending writes that a disk sync has made durable.
    pub(super) fn acknowledge_durable_writes(
        &mut self,
        host_index: u8,
        last_synced_record: u64,
    ) -> Result<(), Violation> {
        let is_synced = |write: &AcceptedWrite| {
            write.log_record_number.is_some_and(|number| number <= last_synced_record)
        };
        let pending_writes = &mut self.hosts[host_index].replicas.pending_writes;
        let synced: Vec<_> = pending_writes.extract_if(.., |_, write| is_synced(write)).collect();
        for (_, write) in synced {
            self.acknowledge(host_index, &write)?;
        }
        Ok(())
    }

    /// Reports the success of a write to its client.
    fn acknowledge(&mut self, host_index: u8, write: &AcceptedWrite) -> Result<(), Violation> {
        let operation = write.operation;
        self.trace_acknowledgement(host_index, operation);
        self.replicas.clients.finish(operation.number);

        // From now on, the replica must keep the write.
        let write_checker = &mut self.replicas.write_checkers[operation.replica_kind];
        write_checker.mark_acknowledged_and_check_kept(host_index, write.id)?;

        // A client must read its own writes, so later reads must not return an older value.
        self.record_write_as_seen_by_client(host_index, write);
        Ok(())
    }

    fn record_write_as_seen_by_client(&mut self, host_index: u8, write: &AcceptedWrite) {
        // For each key, we track the newest timestamp that the client has seen at this replica.
        let replica_id = write.id.author;
        let seen_stamps =
            self.replicas.clients.seen_stamps_mut(write.operation, host_index, replica_id);
        record_seen_stamp(seen_stamps, &write.key, write.timestamp);
    }

    /// Gives up on writes that have waited too long for the disk. Their outcome is unknown.
    pub(super) fn time_out_pending_writes(&mut self, host_index: u8) {
        // Once the simulator stops injecting faults, every write must complete, so none times out.
        if self.run.have_faults_ended() {
            return;
        }
        let host = &mut self.hosts[host_index];
        let now_ms = host.now(self.run.now_us).monotonic_ms;
        host.replicas.pending_writes.retain(|operation_number, write| {
            let is_overdue = write.timeout_at_ms <= now_ms;
            if is_overdue {
                self.replicas.clients.finish_with_unknown_outcome(*operation_number);
            }
            !is_overdue
        });
    }
}
