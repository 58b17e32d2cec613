//! Linearizable reads: the leader confirms its leadership, then this node applies the log up to the
//! confirmed index.
//!
//! All reads that wait share one confirmation, called a *round*. Each round has a unique context of
//! raft id, start number and counter, so a response to another node or from before a restart never
//! matches.
//!
//! raft-rs silently drops a read request if there is no leader, if the leader has committed no
//! entry of its term, or if a role changes. The node therefore repeats a round after a while and
//! after every change of role, each time with a new context, until the requests reach their
//! deadlines.

use std::collections::BTreeMap;

use super::Node;
use crate::codec::Writer;
use crate::limits::RAFT_REQUESTS_MAX;
use crate::raft::Now;
use crate::raft::request::{Failure, FailureReason, RequestId, Success};

/// Reads that wait for a response.
///
/// The leader must confirm that it still leads before a node may respond. One confirmation, called
/// a *round*, serves several reads. Each read is first in `next_round`, then in one of the
/// `rounds`, and then in `confirmed`.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Deadlines of all waiting reads, in milliseconds of monotonic time.
    deadlines: BTreeMap<RequestId, u64>,
    /// Reads for which the node has not asked the leader yet to confirm its leadership.
    next_round: Vec<RequestId>,
    /// Reads for which the leader is confirming its leadership. The key identifies the node's
    /// request to the leader: the response contains the same bytes.
    rounds: BTreeMap<Vec<u8>, Round>,
    /// Reads for which the leader has confirmed its leadership, with the log index that the node
    /// must apply before it responds.
    confirmed: Vec<(u64, Vec<RequestId>)>,
    /// Number of times that the node has asked a leader to confirm its leadership.
    round_count: u64,
}

/// Reads for which the leader confirms its leadership once.
#[derive(Debug)]
struct Round {
    requests: Vec<RequestId>,
    /// Monotonic time at which the node asked the leader for the confirmation, in milliseconds.
    started_ms: u64,
}

impl Reads {
    /// Returns the number of waiting reads.
    pub fn len(&self) -> usize {
        self.deadlines.len()
    }

    /// Removes and returns all waiting reads.
    pub fn drain(&mut self) -> Vec<RequestId> {
        let deadlines = std::mem::take(self).deadlines;
        deadlines.into_keys().collect()
    }

    /// Records that the leader has confirmed its leadership, so that the node may soon respond to
    /// the reads that wait for this.
    ///
    /// `context` identifies the node's request for the confirmation, and thereby the reads. Before
    /// it responds, the node must apply the log up to `index`.
    pub fn confirm_round(&mut self, context: &[u8], index: u64) {
        if let Some(round) = self.rounds.remove(context) {
            self.confirmed.push((index, round.requests));
        }
    }

    /// Starts all unconfirmed reads again: the node will ask the leader for a new confirmation.
    pub fn restart_rounds(&mut self) {
        for (_, round) in std::mem::take(&mut self.rounds) {
            self.next_round.extend(round.requests);
        }
    }
}

impl Node {
    /// Starts a read. It fails if the node has too many waiting requests.
    pub(super) fn start_read(&mut self, id: RequestId, deadline_ms: u64) {
        if self.writes.len() + self.reads.len() >= RAFT_REQUESTS_MAX {
            return self.respond(id, Err(Failure::without_effect(FailureReason::Busy)));
        }
        self.reads.deadlines.insert(id, deadline_ms);
        self.reads.next_round.push(id);
    }

    /// Asks the leader to confirm its leadership. One confirmation serves all reads for which
    /// this node has not asked yet.
    pub(super) fn start_read_round(&mut self, now: Now) {
        if self.reads.next_round.is_empty() || self.has_stopped() {
            return;
        }
        // raft-rs would drop the request if there is no leader, or if the leader has committed no
        // entry of its term.
        if self.leader_id().is_none() || !self.prepare_for_reads(now) {
            return;
        }

        // The context identifies the round in the leader's response. It is unique, so that an old
        // response never confirms a new read.
        self.reads.round_count += 1;
        let mut context = Writer::with_capacity(24);
        context.fixed(self.id.0);
        context.fixed(self.start);
        context.fixed(self.reads.round_count);
        let context = context.finish().to_vec();

        let requests = std::mem::take(&mut self.reads.next_round);
        self.reads.rounds.insert(context.clone(), Round { requests, started_ms: now.monotonic_ms });
        self.raw_node.read_index(context);
    }

    /// Responds to the confirmed reads whose log index is applied.
    pub(super) fn respond_to_reads(&mut self) {
        // The state machine now contains every write that was acknowledged before these reads.
        let applied = self.applied;
        let ready = self.reads.confirmed.extract_if(.., |(index, _)| *index <= applied);
        let requests: Vec<_> = ready.flat_map(|(_, requests)| requests).collect();
        for request in requests {
            if self.reads.deadlines.remove(&request).is_some() {
                self.respond(request, Ok(Success::Read { index: applied }));
            }
        }
    }

    /// Fails the reads that have reached their deadline. For the others, prepares a new request to
    /// the leader if it has not confirmed its leadership in time.
    pub(super) fn retry_reads(&mut self, now: Now) {
        // A node responds to a read only after the leader has confirmed its leadership (Raft's
        // ReadIndex). Each round does this for several reads, with one exchange of heartbeats. If
        // it takes much longer, a message was probably lost.
        let heartbeat_ms = self.options.heartbeat_ticks as u64 * self.options.tick_ms;
        let timeout_ms = ROUND_TIMEOUT_HEARTBEATS * heartbeat_ms;
        let is_lost = |round: &mut Round| now.monotonic_ms - round.started_ms >= timeout_ms;
        let lost_rounds = self.reads.rounds.extract_if(.., |_, round| is_lost(round));
        for (_, round) in lost_rounds {
            self.reads.next_round.extend(round.requests);
        }

        let deadlines = &mut self.reads.deadlines;
        let expired = deadlines.extract_if(.., |_, deadline_ms| *deadline_ms <= now.monotonic_ms);
        let expired: Vec<_> = expired.map(|(id, _)| id).collect();
        if !expired.is_empty() {
            self.fail_reads(&expired);
        }
    }

    /// Fails reads whose deadline has passed. They are no longer in `deadlines`.
    fn fail_reads(&mut self, expired: &[RequestId]) {
        // First, a read waits until the leader has confirmed its leadership, in one round for
        // several reads. Then it waits until this node has applied the log. An expired read can be
        // in each of these lists. Only the reads that still have a deadline remain in them.
        let reads = &mut self.reads;
        let deadlines = &reads.deadlines;
        let is_waiting = |id: &RequestId| deadlines.contains_key(id);
        reads.next_round.retain(is_waiting);
        for round in reads.rounds.values_mut() {
            round.requests.retain(is_waiting);
        }
        reads.rounds.retain(|_, round| !round.requests.is_empty());
        for (_, requests) in &mut reads.confirmed {
            requests.retain(is_waiting);
        }
        reads.confirmed.retain(|(_, requests)| !requests.is_empty());

        let reason = self.timeout_reason();
        for id in expired {
            self.respond(*id, Err(Failure::without_effect(reason.clone())));
        }
    }
}

/// Number of heartbeats after which the node asks the leader again to confirm its leadership.
const ROUND_TIMEOUT_HEARTBEATS: u64 = 2;
