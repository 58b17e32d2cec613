//! Writes that cannot be acknowledged yet.
//!
//! A write passes through up to three stages:
//! 1. It is *blocked* while the clock is at the timestamp limit, until a higher limit is on disk.
//! 2. After its execution, a write to the durable replica waits until its log record is on disk.
//! 3. The caller gets the result once the changed replica has been published for readers.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::core::crdt::{ReplicaRejection, WriteResult};
use crate::core::gossip::{self, ReplicaKind};
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::Now;
use crate::core::types::entry::Ttl;
use crate::core::types::error::Error;
use crate::core::types::hlc::ClockRejection;
use crate::core::types::value::Encoded;
use crate::network::node::options::NodeObserver;

/// A client's request to put or delete a key in a CRDT replica, with the channel for the result.
pub(super) struct Write {
    pub replica_kind: ReplicaKind,
    pub key: QualifiedKey,
    pub action: WriteAction,
    pub result_sender: ResultSender,
}

pub(super) enum WriteAction {
    Put(Encoded, Option<Ttl>),
    Delete,
}

impl WriteAction {
    /// Returns the value to write, or None for a delete.
    const fn value(&self) -> Option<&Encoded> {
        match self {
            Self::Put(value, _) => Some(value),
            Self::Delete => None,
        }
    }
}

/// Reason why a write was not executed.
pub(super) enum Refusal {
    Replica(ReplicaRejection),
    Full(Error),
    Stopping,
    /// The leader is about to remove this node.
    Paused,
}

pub(super) type ResultSender = oneshot::Sender<Result<WriteResult, Refusal>>;

/// Holds client writes from their arrival until their result is sent.
#[derive(Default)]
pub(super) struct PendingWrites {
    /// Writes that cannot execute yet, because the clock has reached the timestamp limit.
    ///
    /// Timestamps must stay below a limit that is saved on disk, so that none repeats after a
    /// restart.
    blocked_writes: VecDeque<Write>,
    /// Executed writes that are not on disk yet, oldest first.
    waiting_for_disk: VecDeque<UnsyncedWrite>,
    /// Results that are ready to be sent to their callers.
    finished: Vec<(ResultSender, Result<WriteResult, ReplicaRejection>)>,
    /// Number of writes that were rejected because clocks differ too much.
    pub clock_rejections: u64,
    observer: Option<Arc<dyn NodeObserver>>,
}

/// An executed write that is not on disk yet.
struct UnsyncedWrite {
    /// Sequence number of the log record that contains the write.
    log_record: u64,
    result_sender: ResultSender,
    result: WriteResult,
}

impl PendingWrites {
    pub fn new(observer: Option<Arc<dyn NodeObserver>>) -> Self {
        Self { observer, ..Self::default() }
    }

    #[cfg(simulated)]
    pub fn waiting_count(&self) -> u64 {
        (self.blocked_writes.len() + self.waiting_for_disk.len()) as u64
    }

    /// Executes a client's write on a CRDT replica, or queues it for a retry if it cannot run yet.
    pub fn execute(&mut self, write: Write, node: &mut gossip::Node, now: Now) {
        let has_caller_left = write.result_sender.is_closed();
        if has_caller_left {
            return;
        }

        // This also stops a write that has waited for a timestamp since before the pause.
        if node.has_paused(write.replica_kind, now) {
            _ = write.result_sender.send(Err(Refusal::Paused));
            return;
        }

        match self.apply_to_replica(&write, node, now) {
            Ok(result) => self.finish_when_durable(write.result_sender, result),

            // Timestamps must stay below a limit that is saved on disk, so that none repeats after
            // a restart. `Unreserved` means that we've reached the limit, so the write must wait
            // until a higher limit is saved.
            Err(ReplicaRejection::Clock(ClockRejection::Unreserved)) => {
                self.blocked_writes.push_back(write);
            }

            // Any other rejection is final, so we queue it as the write's result. We count the
            // rejections due to clock skew, for monitoring.
            Err(rejection) => {
                if matches!(rejection, ReplicaRejection::Clock(ClockRejection::Ahead { .. })) {
                    self.clock_rejections += 1;
                }
                self.finished.push((write.result_sender, Err(rejection)));
            }
        }
    }

    fn finish_when_durable(&mut self, result_sender: ResultSender, result: WriteResult) {
        // The durable replica puts each write into a numbered log record. We may only acknowledge
        // the write once that record is on disk.
        if let Some(log_record) = result.record {
            self.waiting_for_disk.push_back(UnsyncedWrite { log_record, result_sender, result });
            return;
        }

        // The in-memory replica has no log, so its writes are finished at once.
        self.finished.push((result_sender, Ok(result)));
    }

    fn apply_to_replica(
        &self,
        write: &Write,
        node: &mut gossip::Node,
        now: Now,
    ) -> Result<WriteResult, ReplicaRejection> {
        // The gossip node owns our replicas, but the requested one may not have started yet.
        // To the client, that's the same as a replica that is still joining the cluster.
        let Write { replica_kind, key, action, .. } = write;
        if node.replica(*replica_kind).is_none() {
            return Err(ReplicaRejection::NotJoined);
        }

        // Apply the write. The gossip node also starts to spread it to the other members.
        let result = match action {
            WriteAction::Put(value, ttl) => {
                node.put(*replica_kind, key, value.clone(), *ttl, now)?
            }
            WriteAction::Delete => node.delete(*replica_kind, key, now)?,
        };

        // In a simulation, an observer records all executed writes.
        if let Some(observer) = &self.observer {
            observer.replica_written(*replica_kind, key, action.value(), &result);
        }
        Ok(result)
    }

    /// Retries the blocked writes.
    ///
    /// A write is blocked while its timestamp would exceed the upper limit that is saved on disk.
    pub fn retry_blocked_writes(&mut self, node: &mut gossip::Node, now: Now) {
        for write in std::mem::take(&mut self.blocked_writes) {
            self.execute(write, node, now);
        }
    }

    /// Rejects all writes that are still blocked, because the node is stopping.
    ///
    /// These writes have not been executed, so they have no effect.
    pub fn reject_blocked_writes(&mut self) {
        let no_timestamp = ReplicaRejection::Clock(ClockRejection::Unreserved);
        for write in std::mem::take(&mut self.blocked_writes) {
            self.finished.push((write.result_sender, Err(no_timestamp)));
        }
        self.respond();
    }

    /// Completes the writes that were waiting for the disk, now that the log is saved up to
    /// `last_record`.
    pub fn handle_durable(&mut self, last_record: u64) {
        let is_durable = |write: &mut UnsyncedWrite| write.log_record <= last_record;
        while let Some(write) = self.waiting_for_disk.pop_front_if(is_durable) {
            self.finished.push((write.result_sender, Ok(write.result)));
        }
    }

    /// Sends the results of finished writes to their clients.
    ///
    /// Call this only after the writes are visible to reads, so that a client can read its own
    /// write.
    pub fn respond(&mut self) {
        for (result_sender, result) in self.finished.drain(..) {
            // The caller may have gone away.
            _ = result_sender.send(result.map_err(Refusal::Replica));
        }
    }

    pub fn has_blocked_writes(&self) -> bool {
        !self.blocked_writes.is_empty()
    }

    pub fn has_unfinished_writes(&self) -> bool {
        self.has_blocked_writes() || !self.waiting_for_disk.is_empty()
    }
}
