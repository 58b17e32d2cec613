//! Writes that cannot be acknowledged yet.
//!
//! A write passes through three stages. It may first wait for a timestamp: the node reserves
//! timestamps on disk before it uses them, so that none repeats after a restart. After its
//! execution, a durable write waits until its record is on disk. The response follows when the
//! changed replica has been published for readers.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::clock::Now;
use crate::crdt::{ReplicaRejection, WriteResult};
use crate::entry::Ttl;
use crate::gossip::{Node, ReplicaKind};
use crate::hlc::ClockRejection;
use crate::kv::QualifiedKey;
use crate::node::options::NodeObserver;
use crate::value::Encoded;

/// Write to a CRDT replica, with the channel for its result.
pub(super) struct Write {
    pub space: ReplicaKind,
    pub key: QualifiedKey,
    pub action: Action,
    pub answer: ResponseSender,
}

pub(super) enum Action {
    Put(Encoded, Option<Ttl>),
    Delete,
}

pub(super) type ResponseSender = oneshot::Sender<Result<WriteResult, ReplicaRejection>>;

/// Writes to the CRDT replicas whose callers have not received a result yet.
#[derive(Default)]
pub(super) struct PendingWrites {
    /// Writes that wait until the node has reserved later timestamps on disk. They have not been
    /// executed.
    waiting_for_timestamp: VecDeque<Write>,
    /// Executed writes whose record is not durable yet, in the order of their records.
    waiting_for_disk: VecDeque<ExecutedWrite>,
    /// Results of finished writes. Each is sent to its caller once readers on this node can see the
    /// changed replica.
    finished: Vec<(ResponseSender, Result<WriteResult, ReplicaRejection>)>,
    /// Number of writes that were rejected because clocks differ too much.
    pub clock_refusals: u64,
    probe: Option<Arc<dyn NodeObserver>>,
}

/// Write whose record is not durable yet.
struct ExecutedWrite {
    /// Number of the record that contains the write.
    record: u64,
    answer: ResponseSender,
    written: WriteResult,
}

impl PendingWrites {
    pub fn new(probe: Option<Arc<dyn NodeObserver>>) -> Self {
        Self { probe, ..Self::default() }
    }

    /// Executes a write, or lets it wait until the node has reserved later timestamps on disk.
    pub fn execute(&mut self, write: Write, node: &mut Node, now: Now) {
        let has_caller_left = write.answer.is_closed();
        if has_caller_left {
            return;
        }

        // Writes get only timestamps that the node has reserved on disk, so that none repeats after
        // a restart. If the reserved ones are used up, the write waits for the next ones.
        let result = self.try_write(&write, node, now);
        if matches!(result, Err(ReplicaRejection::Clock(ClockRejection::Unreserved))) {
            self.waiting_for_timestamp.push_back(write);
            return;
        }
        if matches!(result, Err(ReplicaRejection::Clock(_))) {
            self.clock_refusals += 1;
        }

        // The durable replica saves each write in a record. The write is acknowledged when the
        // record is on disk.
        if let Ok(written @ WriteResult { record: Some(record), .. }) = result {
            let answer = write.answer;
            self.waiting_for_disk.push_back(ExecutedWrite { record, answer, written });
            return;
        }

        // All other results are ready for the caller.
        self.finished.push((write.answer, result));
    }

    /// Executes a write in its replica, if the replica accepts it now.
    fn try_write(
        &self,
        write: &Write,
        node: &mut Node,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        let Write { space, key, action, .. } = write;
        if node.replica(*space).is_none() {
            return Err(ReplicaRejection::NotJoined);
        }
        let (value, written) = match action {
            Action::Put(value, ttl) => {
                (Some(value), node.put(*space, key, value.clone(), *ttl, now)?)
            }
            Action::Delete => (None, node.delete(*space, key, now)?),
        };

        // In a simulation, an observer records all executed writes.
        if let Some(probe) = &self.probe {
            probe.replica_written(*space, key, value, &written);
        }
        Ok(written)
    }

    /// Executes the writes that have waited for a timestamp, now that the node has reserved later
    /// ones on disk.
    pub fn retry_waiting_for_timestamp(&mut self, node: &mut Node, now: Now) {
        for write in std::mem::take(&mut self.waiting_for_timestamp) {
            self.execute(write, node, now);
        }
    }

    /// Rejects the writes that wait for a timestamp, because the node stops before it can reserve
    /// one. The writes have had no effect.
    pub fn reject_waiting_for_timestamp(&mut self) {
        for write in std::mem::take(&mut self.waiting_for_timestamp) {
            self.finished
                .push((write.answer, Err(ReplicaRejection::Clock(ClockRejection::Unreserved))));
        }
        self.respond();
    }

    /// Finishes the writes whose records are durable: all records up to the given one.
    pub fn handle_durable(&mut self, last_record: u64) {
        let is_durable = |write: &mut ExecutedWrite| write.record <= last_record;
        while let Some(write) = self.waiting_for_disk.pop_front_if(is_durable) {
            self.finished.push((write.answer, Ok(write.written)));
        }
    }

    /// Responds to the finished writes.
    ///
    /// The changed replicas must have been published before, so that callers can read their own
    /// writes.
    pub fn respond(&mut self) {
        for (answer, result) in self.finished.drain(..) {
            // The caller may have gone away.
            _ = answer.send(result);
        }
    }

    pub fn are_waiting_for_timestamp(&self) -> bool {
        !self.waiting_for_timestamp.is_empty()
    }

    pub fn are_waiting(&self) -> bool {
        self.are_waiting_for_timestamp() || !self.waiting_for_disk.is_empty()
    }
}
