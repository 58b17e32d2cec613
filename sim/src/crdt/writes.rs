//! Writes of CRDT clients.
//!
//! The simulator records each accepted write, to check later that the replicas contain it. A write
//! to the volatile replica is acknowledged at once. A write to the durable replica is acknowledged
//! once its record is synced, because only then can a crash no longer undo it.

use plimsoll::crdt::{ReplicaRejection, Stamp, WriteId, WriteResult};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;

use super::CrdtWorld;
use super::requests::{Change, Operation, record_seen_stamp};
use crate::invariants::{Violation, check_deadline};
use crate::trace::EventKind;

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
    stamp: Stamp,
    id: WriteId,
    /// Number of the log record to sync before the write is acknowledged, or None for an in-memory write.
    record_number: Option<u64>,
    /// Time on the node's monotonic clock at which the write times out, in milliseconds.
    timeout_at_ms: u64,
}

impl CrdtWorld {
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
        let node = self.hosts[host_index].node.as_mut().expect("the node is up");
        let result = match &change {
            Change::Put { value, ttl } => node.put(replica_kind, key, value.clone(), *ttl, now),
            Change::Delete => node.delete(replica_kind, key, now),
        };
        let written = match result {
            Ok(written) => written,
            Err(rejection) => {
                self.handle_rejection(host_index, operation, rejection)?;
                return Ok(WriteDecision::Rejected(rejection));
            }
        };
        self.record_write(host_index, replica_kind, key, &change, &written)?;

        let write = AcceptedWrite {
            operation,
            key: key.clone(),
            stamp: written.stamp,
            id: write_id(&written),
            record_number: written.record,
            timeout_at_ms: now.monotonic_ms + self.operation_timeout_ms(),
        };
        self.acknowledge_when_durable(host_index, write)?;

        // The expiry time of a value is predictable only if the node trusts its own clock.
        if let Change::Put { ttl, .. } = change
            && self.trusts_own_clock(host_index)
        {
            check_deadline(key, written.deadline, ttl, now.wall)?;
        }
        Ok(WriteDecision::Accepted)
    }

    /// Adds an accepted write to the event trace, and to the list of writes that replicas
    /// are checked against.
    fn record_write(
        &mut self,
        host_index: u8,
        replica_kind: ReplicaKind,
        key: &QualifiedKey,
        change: &Change,
        written: &WriteResult,
    ) -> Result<(), Violation> {
        // The trace has one event for both puts and deletes.
        let wall_ms = written.stamp.time.wall.0;
        let counter = write_id(written).counter;
        let is_durable = replica_kind == ReplicaKind::Durable;
        let trace_event = EventKind::Put { is_durable, wall: wall_ms, counter };

        // XOR combines both values into one input for the hash that compares two runs.
        let fingerprint = wall_ms ^ counter;
        self.run.record_and_hash(Some(host_index), trace_event, fingerprint);

        let value = match change {
            Change::Put { value, .. } => Some(value.clone()),
            Change::Delete => None,
        };
        self.write_logs[replica_kind].record_write(host_index, key, value, written, self.run.time())
    }

    /// Acknowledges a write at once if it stays in memory, and otherwise after the next disk sync.
    fn acknowledge_when_durable(
        &mut self,
        host_index: u8,
        write: AcceptedWrite,
    ) -> Result<(), Violation> {
        // A write with a log record waits for the disk sync. Processing the node's outputs passes
        // the record to the disk.
        let has_log_record = write.record_number.is_some();
        if has_log_record {
            self.hosts[host_index].pending_writes.insert(write.operation.number, write);
            return self.process_outputs(host_index);
        }

        // Any other write stays in memory. Send the node's messages, and respond at once.
        self.process_outputs(host_index)?;
        self.acknowledge(host_index, &write)
    }

    /// Acknowledges the pending writes that a disk sync has made durable.
    pub(super) fn acknowledge_durable_writes(
        &mut self,
        host_index: u8,
        last_synced_record: u64,
    ) -> Result<(), Violation> {
        let is_synced = |write: &AcceptedWrite| {
            write.record_number.is_some_and(|number| number <= last_synced_record)
        };
        let pending_writes = &mut self.hosts[host_index].pending_writes;
        let synced: Vec<_> = pending_writes.extract_if(.., |_, write| is_synced(write)).collect();
        for (_, write) in synced {
            self.acknowledge(host_index, &write)?;
        }
        Ok(())
    }

    /// Reports the success of a write to its client.
    fn acknowledge(&mut self, host_index: u8, write: &AcceptedWrite) -> Result<(), Violation> {
        let operation = write.operation;
        let fingerprint = operation.number;
        self.run.record_and_hash(Some(host_index), operation.success_event(), fingerprint);
        self.clients.finish(operation.number);
        self.write_logs[operation.replica_kind].acknowledge(host_index, write.id)?;

        // Later reads of this client must not return an older write, as long as the client uses the
        // same replica on the same host.
        let replica_id = write.id.author;
        let seen_stamps = self.clients.seen_stamps(operation, host_index, replica_id);
        record_seen_stamp(seen_stamps, &write.key, write.stamp);
        Ok(())
    }

    /// Times out the writes that have waited too long for the disk. Their outcome is unknown.
    pub(super) fn time_out_pending_writes(&mut self, host_index: u8) {
        // Once all faults are healed, no write times out: each must become durable.
        if self.run.is_healed {
            return;
        }
        let host = &mut self.hosts[host_index];
        let now_ms = host.now(self.run.now_us).monotonic_ms;
        let overdue = host.pending_writes.extract_if(.., |_, write| write.timeout_at_ms <= now_ms);
        for (operation_number, _) in overdue {
            self.clients.finish_with_unknown_outcome(operation_number);
        }
    }
}

const fn write_id(written: &WriteResult) -> WriteId {
    // "Dot" is the CRDT term for the unique id of a write.
    written.dot
}
