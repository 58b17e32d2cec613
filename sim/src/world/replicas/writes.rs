//! Writes of CRDT clients.
//!
//! The simulator records each accepted write, to check later that the replicas contain it. A write
//! to the volatile replica is acknowledged at once. A write to the durable replica is acknowledged
//! once its record is synced, because only then can a crash no longer undo it.

use plimsoll::clock::UnixMillis;
use plimsoll::crdt::ReplicaRejection;
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::ReplicaPart;
use crate::promises::Violation;
use crate::replica_workload::ReadSource;
use crate::replica_workload::requests::{Change, Operation};
use crate::trace::EventKind;
use crate::world::host::replicas::AcceptedWrite;

/// Whether a replica has accepted or rejected a client's write.
pub(super) enum WriteDecision {
    Accepted,
    Rejected(ReplicaRejection),
}

impl ReplicaPart<'_> {
    /// Puts or deletes a key on a running node, on behalf of a client.
    pub(super) fn write(
        &mut self,
        host_index: u8,
        operation: Operation,
        key: &QualifiedKey,
        change: Change,
    ) -> Result<WriteDecision, Violation> {
        let Operation { replica_kind: kind, client_index, .. } = operation;
        let now = self.read_clock(host_index);
        let node = self.hosts[host_index].running_node_mut();
        let response = match &change {
            Change::Put { value, ttl } => node.put(kind, key, value.clone(), *ttl, now),
            Change::Delete => node.delete(kind, key, now),
        };

        match response {
            Ok(result) => {
                let timeout_at_ms = now.monotonic_ms + self.run.plan.patience_ms;
                let write = AcceptedWrite { operation, key: key.clone(), result, timeout_at_ms };
                self.record_and_check_write(host_index, &write, change.value(), now.wall)?;
                self.acknowledge_when_durable(host_index, write)?;
                Ok(WriteDecision::Accepted)
            }
            Err(rejection) => {
                self.handle_rejection(host_index, operation, rejection)?;
                if let Some(value) = change.value() {
                    // A rejected value must not appear among the writes that the replicas have made.
                    let write_checker = &self.replicas.write_checkers[kind];
                    let put_results = &mut self.replicas.clients.workload.put_results;
                    put_results.check_rejected(
                        write_checker,
                        key,
                        value,
                        client_index,
                        self.run.time(),
                    )?;
                }
                Ok(WriteDecision::Rejected(rejection))
            }
        }
    }

    /// Records and checks a write that a replica has accepted. `value` is None for a delete.
    fn record_and_check_write(
        &mut self,
        host_index: u8,
        write: &AcceptedWrite,
        value: Option<&Encoded>,
        written_at: UnixMillis,
    ) -> Result<(), Violation> {
        let AcceptedWrite { operation, key, result, .. } = write;
        // The trace identifies a write by its wall clock time and its replica's write counter. It
        // uses the `Put` event for every write, even a delete.
        let UnixMillis(wall) = result.stamp.time.wall;
        let counter = result.write_id.counter;
        let is_durable = operation.replica_kind == ReplicaKind::Durable;
        let event = EventKind::Put { is_durable, wall, counter };

        self.run.record_and_hash(Some(host_index), event, wall ^ counter);
        let write_checker = &mut self.replicas.write_checkers[operation.replica_kind];
        write_checker.record_write(host_index, key, value.cloned(), result, self.run.time())?;

        let Some(value) = value else { return Ok(()) };
        self.replicas.clients.workload.put_results.check_accepted(write_checker, key, value)?;

        // A replica does not follow a clock that was set back by less than the bound.
        let excess_ms =
            if self.trusts_own_clock(host_index) { 0 } else { self.run.plan.clock_bound_ms };
        let workload = &self.replicas.clients.workload;
        workload.check_put_deadline(key, value, result.deadline, written_at, excess_ms)
    }

    /// Acknowledges a write once it is synced to disk, or at once for an in-memory replica.
    fn acknowledge_when_durable(
        &mut self,
        host_index: u8,
        write: AcceptedWrite,
    ) -> Result<(), Violation> {
        let must_wait_for_disk = write.result.record.is_some();
        if must_wait_for_disk {
            self.hosts[host_index].replicas.pending_writes.insert(write.operation.number, write);
            return self.process_replica_outputs(host_index);
        }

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
            write.result.record.is_some_and(|number| number <= last_synced_record)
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
        let AcceptedWrite { operation, key, result, .. } = write;
        self.run.record_and_hash(Some(host_index), operation.success_event(), operation.number);
        self.replicas.clients.finish(operation.number);

        // From now on, the replica must keep the write. The dot is the write's unique id.
        let write_checker = &mut self.replicas.write_checkers[operation.replica_kind];
        write_checker.mark_acknowledged_and_check_kept(host_index, result.write_id)?;

        // A client must read its own writes, so later reads must not return an older value.
        let source = ReadSource::Replica(result.write_id.author);
        self.replicas.clients.workload.record_seen_write(*operation, source, key, result.stamp);
        Ok(())
    }

    /// Gives up on writes that have waited too long for the disk. Their outcome is unknown.
    pub(super) fn time_out_pending_writes(&mut self, host_index: u8) {
        // Once the simulator stops injecting faults, every write must complete, so none times out.
        if self.run.have_faults_ended {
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
