//! Linearizable reads with Raft's ReadIndex: a majority confirms the leader, the leader returns its
//! commit index, and this node responds once it has applied the log up to that index.
//!
//! All reads that wait form a *batch* and share one ReadIndex request. The id of a batch consists
//! of raft id, incarnation and a counter, so a response to another node or from before a restart
//! never matches.
//!
//! raft-rs silently drops a ReadIndex request if there is no leader, if the leader has committed no
//! entry of its term, or if a role changes. The node therefore repeats the request after a while
//! and after every change of role, each time with a new id, until the reads reach their deadlines.
//! A late response still confirms the reads of its own batch, because they preceded its request.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::Message;
use xxhash_rust::xxh3::xxh3_128;

use super::Node;
use crate::core::raft::Now;
use crate::core::raft::request::{Failure, FailureReason, RequestId, Success};
use crate::core::types::codec::Writer;
use crate::core::types::limits::crossed;

/// If the leader does not confirm a read within this many heartbeat intervals, the node asks again.
const READ_INDEX_TIMEOUT_HEARTBEATS: u64 = 2;

const BATCH_ID_BYTES: usize = 3 * size_of::<u64>();

/// Linearizable reads that wait for a response.
///
/// Each read moves from `queued` to `unconfirmed` (sent to the leader) to `confirmed` (by the leader).
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// All waiting reads, each with its deadline in milliseconds of monotonic time.
    waiting: BTreeMap<RequestId, u64>,
    /// Reads that will be part of the next ReadIndex request to the leader.
    queued: Vec<RequestId>,
    /// Batches of reads for which this node has asked the leader for its commit index, by batch id.
    unconfirmed: BTreeMap<Vec<u8>, UnconfirmedBatch>,
    /// Batches of reads for which the leader has reported its commit index. They wait until this
    /// node has applied the log up to that index.
    confirmed: Vec<ConfirmedBatch>,
    /// Number of batches of reads that this node has sent to the leader. Gives each batch a unique
    /// id.
    batch_count: u64,
}

/// Group of reads that wait for the leader to report its commit index. They share one request.
#[derive(Debug)]
struct UnconfirmedBatch {
    requests: Vec<RequestId>,
    /// Monotonic time at which this node asked the leader to confirm these reads, in milliseconds.
    ///
    /// None once a later batch contains the reads too.
    sent_ms: Option<u64>,
}

/// Group of reads for which the leader has reported its commit index.
#[derive(Debug)]
struct ConfirmedBatch {
    requests: Vec<RequestId>,
    /// Leader's commit index. This node must apply the log up to this index before it answers the
    /// reads in this batch.
    read_index: u64,
}

impl Reads {
    /// Returns the number of waiting reads.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the length of the queue and the number of batches, which may list reads that have ended.
    pub fn listed_count(&self) -> usize {
        self.queued.len() + self.unconfirmed.len() + self.confirmed.len()
    }

    /// Removes and returns all waiting reads.
    pub fn drain(&mut self) -> Vec<RequestId> {
        let waiting = std::mem::take(self).waiting;
        waiting.into_keys().collect()
    }

    /// Records the commit index (`read_index`) that the leader has reported for a batch of reads.
    pub fn confirm(&mut self, batch_id: &[u8], read_index: u64) {
        if let Some(batch) = self.unconfirmed.remove(batch_id) {
            if batch.sent_ms.is_none() {
                // A read may now wait long for the log, and must not be repeated all that time.
                let confirmed = BTreeSet::from_iter(&batch.requests);
                for later in self.unconfirmed.values_mut() {
                    later.requests.retain(|id| !confirmed.contains(id));
                }
            }
            self.confirmed.push(ConfirmedBatch { requests: batch.requests, read_index });
        }
    }

    /// Moves all reads that the leader has not confirmed back to the queue, so that they are sent again.
    pub fn requeue_unconfirmed(&mut self) {
        for batch in std::mem::take(&mut self.unconfirmed).into_values() {
            if batch.sent_ms.is_some() {
                self.queued.extend(batch.requests);
            }
        }
    }

    /// Queues reads to be sent to the leader again, if the leader has not responded within
    /// `timeout_ms`.
    fn requeue_timed_out(&mut self, timeout_ms: u64, now: Now) {
        for batch in self.unconfirmed.values_mut() {
            let is_late = |sent_ms: &mut u64| now.monotonic_ms - *sent_ms >= timeout_ms;
            if crossed!(READ_INDEX_TIMEOUT_HEARTBEATS, batch.sent_ms.take_if(is_late).is_some()) {
                self.queued.extend(&batch.requests);
            }
        }
    }

    /// Removes and returns the reads that have reached their deadline.
    fn take_expired(&mut self, now: Now) -> Vec<RequestId> {
        let expired: Vec<RequestId> = self
            .waiting
            .extract_if(.., |_, deadline_ms| *deadline_ms <= now.monotonic_ms)
            .map(|(id, _)| id)
            .collect();

        // Reads that have ended may still be listed in the queue or in a batch.
        self.prune_queue_and_batches();
        expired
    }

    fn prune_queue_and_batches(&mut self) {
        // A read passes through three stages. It is queued, then sent to the leader in a batch
        // (unconfirmed), and then confirmed by the leader. Clean up each, and drop empty batches.
        let is_waiting = |id: &RequestId| self.waiting.contains_key(id);
        self.queued.retain(is_waiting);
        self.unconfirmed.retain(|_, batch| {
            batch.requests.retain(is_waiting);
            !batch.requests.is_empty()
        });
        self.confirmed.retain_mut(|batch| {
            batch.requests.retain(is_waiting);
            !batch.requests.is_empty()
        });
    }

    /// Removes and returns the reads that this node can answer, now that it has applied the log up
    /// to `applied_index`.
    fn take_answerable(&mut self, applied_index: u64) -> Vec<RequestId> {
        // The leader confirms a batch of reads with a read index: its commit index at that time.
        // Once we've applied the log up to that index, the reads see all earlier writes.
        let is_applied = |batch: &mut ConfirmedBatch| batch.read_index <= applied_index;
        let mut answerable = Vec::new();
        for batch in self.confirmed.extract_if(.., is_applied) {
            for request in batch.requests {
                // Answer a read only if it is still waiting, so that none gets two responses.
                let was_waiting = self.waiting.remove(&request).is_some();
                if was_waiting {
                    answerable.push(request);
                }
            }
        }
        answerable
    }
}

impl Node {
    /// Queues a linearizable read, or rejects the read if too many requests are waiting at this node.
    pub(super) fn start_read(&mut self, id: RequestId, deadline_ms: u64) {
        if self.has_too_many_requests() {
            return self.respond(id, Err(Failure::without_effect(FailureReason::Busy)));
        }
        self.reads.waiting.insert(id, deadline_ms);
        self.reads.queued.push(id);
    }

    /// Asks the leader for its commit index, with a single request for all queued reads.
    pub(super) fn ask_leader_to_confirm_reads(&mut self, now: Now) {
        if self.reads.queued.is_empty() || self.has_stopped() {
            return;
        }

        // Keep the reads queued until there is a leader to ask.
        if self.leader_id().is_none() {
            return;
        }

        // A new leader delays reads until its state is up to date. This includes removing expired
        // keys, which a read must not return.
        self.expire_keys_before_first_read(now);
        if self.must_delay_reads() {
            return;
        }

        // Ask the leader for its commit index, once for all queued reads (a ReadIndex request).
        let batch_id = self.next_read_batch_id();
        let requests = std::mem::take(&mut self.reads.queued);
        let batch = UnconfirmedBatch { requests, sent_ms: Some(now.monotonic_ms) };
        self.reads.unconfirmed.insert(batch_id.clone(), batch);
        self.raw_node.read_index(batch_id);
    }

    fn next_read_batch_id(&mut self) -> Vec<u8> {
        self.reads.batch_count += 1;

        // The id is unique across nodes and restarts, so an old response never confirms a new read.
        let mut writer = Writer::with_capacity(BATCH_ID_BYTES);
        writer.fixed(self.id.0);
        writer.fixed(self.incarnation);
        writer.fixed(self.reads.batch_count);
        writer.finish().to_vec()
    }

    /// Extends the id in a follower's request by a *tag*: a hash of the requests that wait before it.
    ///
    /// raft-rs takes a heartbeat response with an id as the confirmation of that request and of all
    /// before it. If the network repeats a finished request, a late response would thus confirm newer
    /// reads. A response with the same tag was sent after all of these reads had begun.
    pub(super) fn add_read_tag(&self, request: &mut Message) {
        let Some(entry) = request.entries.first_mut() else { return };
        let mut earlier_ids = Vec::new();
        for waiting in &self.raw_node.raft.read_only.read_index_queue {
            // A copy of a request that still waits shares its response.
            if waiting.starts_with(&entry.data) {
                entry.data = waiting.clone().into();
                return;
            }
            earlier_ids.extend(waiting.iter().take(BATCH_ID_BYTES));
        }
        entry.data = [&entry.data[..], &xxh3_128(&earlier_ids).to_be_bytes()].concat().into();
    }

    /// Restores the follower's id in the response to its request.
    pub(super) fn remove_read_tag(response: &mut Message) {
        if let Some(entry) = response.entries.first_mut() {
            entry.data.truncate(BATCH_ID_BYTES);
        }
    }

    /// Responds to the waiting reads for which the state machine is now sufficiently up to date.
    pub(super) fn respond_to_reads(&mut self) {
        for request in self.reads.take_answerable(self.applied_index) {
            self.respond(request, Ok(Success::Read { index: self.applied_index }));
        }
    }

    /// Retries unanswered ReadIndex requests, and fails the reads that have reached their deadline.
    pub(super) fn retry_reads(&mut self, now: Now) {
        // A ReadIndex request that takes several heartbeat intervals may be lost.
        let heartbeat_ms = self.options.heartbeat_ticks as u64 * self.options.tick_ms;
        self.reads.requeue_timed_out(READ_INDEX_TIMEOUT_HEARTBEATS * heartbeat_ms, now);

        for request in self.reads.take_expired(now) {
            self.respond(request, Err(Failure::without_effect(self.timeout_reason())));
        }
    }
}
