//! One member of a Raft cluster: raft-rs's node, the log in memory, the state machine and the
//! waiting requests.
//!
//! [`crate::raft`] lists the duties of the driver. The submodules are:
//! - `elections` passes messages to raft-rs, reacts to changes of role and restricts campaigns.
//! - `ready` processes the output of raft-rs: messages, entries to persist and committed entries.
//! - `apply` applies committed commands to the state machine.
//! - `leading` adds timestamps to commands and proposes them on the leader.
//! - `flow` limits what the leader sends to a slow follower.
//! - `giving_way` makes a leader step down whose long messages get lost.
//! - `writes` and `reads` track requests until they end.
//! - `clock_checks` compares the node's wall clock with the clocks of the other voters.
//! - `snapshots` takes snapshots; `snapshot_sender` and `snapshot_receiver` transfer them.
//! - `catch_up` keeps the entries that a follower needs after its snapshot.
//! - `membership` changes the members.
//! - `format` switches the cluster to a newer format version.
//! - `self_check` asserts Raft's rules on what the node saves, sends and applies.
//! - `leftovers` lists what the node holds for unfinished work.
//! - `fingerprint` hashes the state for a model checker.

mod apply;
mod catch_up;
mod clock_checks;
mod disk_write;
mod elections;
mod fingerprint;
mod flow;
mod format;
mod giving_way;
mod leading;
mod leftovers;
mod membership;
mod raft_rs;
mod reads;
mod ready;
mod self_check;
mod snapshot_receiver;
mod snapshot_sender;
mod snapshots;
mod status;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use raft::RawNode;

use super::clock::Clocks;
use super::identity::Identity;
use super::log::Log;
use super::message::{Body, Envelope};
use super::options::Options;
use super::quota::Quota;
use super::request::{
    AppliedCommand, Failure, FailureReason, Request, RequestId, Response, Success,
};
use super::state::SnapshotState;
use super::{ClusterId, Member, Now, RaftId};
use crate::core::kv::{StateMachine, decode_command, encode_command};
use crate::core::storage::{Recovered, SnapshotMeta};
use crate::core::types::limits::{RAFT_MESSAGE_BYTES_MAX, RAFT_REQUESTS_MAX, limit, reaches};

pub(super) use apply::{decode_change, has_command};
use catch_up::CatchUps;
pub use disk_write::DiskWrite;
use elections::ElectionState;
use giving_way::GivingWay;
use leading::Leadership;
pub use membership::MemberActivity;
use raft_rs::raft_config;
use reads::Reads;
use ready::DeferredWork;
use self_check::SelfCheck;
use snapshot_receiver::SnapshotReceiver;
use snapshot_sender::SnapshotSender;
use snapshots::Snapshots;
pub use snapshots::{SavedSnapshot, SnapshotJob};
pub use status::{Role, Status};
use writes::{Proposal, Writes};

/// Member of a Raft cluster. It does no IO: the caller delivers its messages and writes its files.
pub struct Node {
    id: RaftId,
    /// Counter that grows at every restart of this node. Requests carry it, so that the node can
    /// ignore responses to requests from before a restart.
    incarnation: u64,
    cluster: ClusterId,
    options: Options,
    /// Reason why the node has stopped, or None while it runs.
    stop_reason: Option<String>,

    /// This member's Raft state, as the raft-rs library manages it. It owns the in-memory log.
    raw_node: RawNode<Log>,
    /// State of the random number generator for election timeouts.
    random_state: u64,
    /// Last observed term, role and leader, used to detect when one of them changes.
    election_state: ElectionState,
    /// Ticks since this node has last led, or received a heartbeat.
    leaderless_ticks: usize,
    /// State of this node as leader, or None while it is not the leader.
    leadership: Option<Leadership>,
    giving_way: GivingWay,
    /// Size of the commands that the leader has appended during this input and not sent yet.
    unsent_bytes: u64,
    clocks: Clocks,
    /// Monotonic time in milliseconds at which this node last found that its wall clock is wrong.
    clock_found_wrong_ms: Option<u64>,

    machine: StateMachine,
    /// Last log index that the state machine has applied.
    applied_index: u64,
    members: BTreeMap<RaftId, Member>,
    /// Log index of the last change that added or removed a member.
    members_changed_at: u64,
    /// True if this node has learned that it was removed from the cluster.
    is_removed: bool,
    /// Newest format version of each node, as the driver has last reported.
    known_formats: BTreeMap<RaftId, u8>,
    pub(crate) quota: Quota,
    pub(crate) removals: membership::HeldRemovals,

    writes: Writes,
    /// Monotonic time in milliseconds at which a message to the leader was last lost.
    last_loss_ms: u64,
    reads: Reads,
    /// Id of the client request that started the membership change in progress. None unless the
    /// client sent the request to this node.
    membership_change_request: Option<RequestId>,

    snapshots: Snapshots,
    /// Snapshot from which the node has started, for an observer of its steps.
    recovered_snapshot: SnapshotMeta,
    snapshot_sender: SnapshotSender,
    snapshot_receiver: SnapshotReceiver,
    catch_ups: CatchUps,

    /// Output of raft-rs, such as messages to send, that waits for a disk sync. Oldest first.
    deferred_work: VecDeque<DeferredWork>,
    self_check: SelfCheck,

    // Queues that the `poll_*` methods drain.
    unsent_messages: VecDeque<Envelope>,
    disk_writes: VecDeque<DiskWrite>,
    responses: VecDeque<Response>,
    state_changes: VecDeque<StateChange>,
    /// Number of applied commands that the driver has not counted yet, or None if each is reported.
    pub(crate) unreported_commands: Option<u64>,
}

/// Change of a node's state machine, as [`Node::poll_state_change`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateChange {
    /// A command was applied.
    Applied(Box<AppliedCommand>),
    /// A snapshot replaced the state machine. It contains the effects of many commands, which this
    /// node does not apply one by one.
    Installed {
        /// Last log index that the snapshot covers.
        index: u64,
    },
}

/// Reason why a node cannot start from its storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartError(String);

impl StartError {
    pub(in crate::core::raft) fn new(why: impl fmt::Display) -> Self {
        Self(why.to_string())
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for StartError {}

impl Node {
    /// Creates a node from the content of its storage.
    ///
    /// A node without a snapshot waits to be added to the cluster: it responds to messages and
    /// never campaigns. `seed` determines the random election timeouts.
    ///
    /// # Errors
    /// If the storage belongs to no cluster or to another one, or if its content is invalid.
    pub fn new(
        identity: &Identity,
        options: Options,
        recovered: Recovered,
        seed: u64,
        now: Now,
    ) -> Result<Self, StartError> {
        Self::start(identity, options, recovered, seed, now, true, Quota::default())
    }

    /// Creates a node that reports each applied command as a [`StateChange`], or only counts them.
    ///
    /// The reports of a replayed log take more memory than the log.
    pub(crate) fn start(
        identity: &Identity,
        options: Options,
        recovered: Recovered,
        seed: u64,
        now: Now,
        reports_commands: bool,
        quota: Quota,
    ) -> Result<Self, StartError> {
        let Some(cluster) = identity.cluster else {
            return Err(StartError::new("the data folder belongs to no cluster"));
        };

        // Start from the newest snapshot. A node that is still joining the cluster has no snapshot.
        let snapshot_size = recovered.snapshot.as_ref().map_or(0, |(_, bytes)| bytes.len());
        let snapshot = match recovered.snapshot {
            Some((_, bytes)) => SnapshotState::decode(bytes).map_err(StartError::new)?,
            None => SnapshotState::before_joining(cluster),
        };
        if snapshot.cluster != cluster {
            return Err(StartError::new("the snapshot is of another cluster"));
        }

        let recovered_snapshot = snapshot.meta();
        let log = Log::recover(&snapshot, recovered.hard_state, recovered.entries);
        let config = raft_config(identity.id, &options, &quota, snapshot.index);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw_node = RawNode::new(&config, log, &logger).map_err(StartError::new)?;
        let mut node = Self {
            id: identity.id,
            incarnation: identity.start,
            cluster,
            options,
            stop_reason: None,
            election_state: ElectionState::new(&raw_node),
            self_check: SelfCheck::new(raw_node.store()),
            raw_node,
            random_state: seed,
            leaderless_ticks: 0,
            leadership: None,
            giving_way: GivingWay::default(),
            unsent_bytes: 0,
            clocks: Clocks::default(),
            clock_found_wrong_ms: None,
            machine: snapshot.machine,
            applied_index: snapshot.index,
            members: snapshot.members,
            members_changed_at: snapshot.members_changed_at,
            is_removed: false,
            known_formats: BTreeMap::new(),
            quota,
            removals: membership::HeldRemovals::default(),
            writes: Writes::default(),
            last_loss_ms: 0,
            reads: Reads::default(),
            membership_change_request: None,
            snapshots: Snapshots::new(snapshot.index, snapshot_size as u64),
            recovered_snapshot,
            snapshot_sender: SnapshotSender::default(),
            snapshot_receiver: SnapshotReceiver::default(),
            catch_ups: CatchUps::default(),
            deferred_work: VecDeque::new(),
            unsent_messages: VecDeque::new(),
            disk_writes: VecDeque::new(),
            responses: VecDeque::new(),
            state_changes: VecDeque::new(),
            unreported_commands: (!reports_commands).then_some(0),
        };

        // Apply the committed entries first, because the election timeout depends on the voters.
        // In small steps, the state machine reuses the memory of the entries that it has applied. Later,
        // a committed membership change must be in the first step, because it holds back messages.
        node.raw_node.raft.set_max_committed_size_per_ready(limit!(RAFT_MESSAGE_BYTES_MAX));
        while node.can_process_ready() && !node.is_waiting_for_disk() {
            node.process_ready(now);
            node.trim_log();
        }
        node.raw_node.raft.set_max_committed_size_per_ready(u64::MAX);
        node.process_raft_output(now);
        node.randomize_election_timeout();
        Ok(node)
    }

    /// Advances the node by one tick of monotonic time.
    pub fn handle_tick(&mut self, now: Now) {
        if self.has_stopped() {
            return;
        }

        // Advance the Raft timers, which may trigger a heartbeat or an election. Process the output
        // right away, because our role may have changed, and the steps below depend on it.
        self.tick_raft_timers(now);
        self.give_way_if_stuck();
        self.process_raft_output(now);

        // Do the leader's periodic work, and resend whatever the network may have lost.
        self.tick_leader(now);
        self.retry_writes(now);
        self.retry_reads(now);
        self.retry_snapshot_transfers(now);
        self.tick_catch_ups(now);
        self.drop_overtaken_snapshot();

        // These steps may have produced more output, such as new entries to persist and replicate.
        self.process_raft_output(now);
    }

    /// Processes a message. Messages of other clusters or for other nodes are dropped.
    pub fn handle_message(&mut self, envelope: Envelope, now: Now) {
        self.step_message(envelope, now);
        if !self.has_stopped() {
            self.process_raft_output(now);
        }
    }

    /// Processes a message, but lets a forwarded command share the append and the disk write of
    /// the [`Node::handle_requests`] that must follow.
    #[cfg(feature = "node")]
    pub(crate) fn handle_message_before_requests(&mut self, envelope: Envelope, now: Now) {
        match envelope.body {
            Body::Forward { .. } => self.step_message(envelope, now),
            _ => self.handle_message(envelope, now),
        }
    }

    fn step_message(&mut self, envelope: Envelope, now: Now) {
        if self.has_stopped() || envelope.to != self.id || envelope.cluster != self.cluster {
            return;
        }
        let Envelope { from, wall: sender_clock, body, .. } = envelope;
        match body {
            Body::Raft(message) => self.process_raft_message(from, sender_clock, *message, now),
            // A follower forwards a client's request. The origin names that follower and request.
            Body::Forward { origin, command } => {
                // Drop an undecodable command, because it would stop every member that applies it.
                if let Ok(decoded) = decode_command(command.clone()) {
                    self.propose_forwarded(origin, &Proposal::of_command(&decoded, command), now);
                }
            }
            Body::ForwardChange { origin, changes } => {
                self.propose_forwarded(origin, &Proposal::MembershipChange(changes), now);
            }
            // The sender declines a request that we forwarded to it.
            Body::Decline { start: restart_count, request, why } => {
                self.process_forward_rejection(restart_count, request, why, now);
            }
            Body::Chunk { snapshot, offset, bytes } => {
                self.process_snapshot_chunk(from, snapshot, offset, &bytes, now);
            }
            Body::ChunkReceived { snapshot, offset } => {
                self.process_chunk_ack(from, snapshot, offset, now);
            }
            // The sender reports that we are no longer a member, as of the given log index.
            Body::NotMember { index } => self.process_removal_notice(index),
        }
    }

    /// Starts to process a client request. The caller must not reuse `id` while the node runs.
    ///
    /// A request that is still waiting at `deadline_ms` (monotonic time) fails at the next tick.
    pub fn handle_request(&mut self, id: RequestId, request: Request, deadline_ms: u64, now: Now) {
        self.handle_requests([(id, request, deadline_ms)], now);
    }

    /// Starts several requests, each with its id and deadline as in [`Node::handle_request`].
    ///
    /// The writes among them are persisted and replicated together, and the reads share one check
    /// that the leader still has a quorum.
    pub fn handle_requests(
        &mut self,
        requests: impl IntoIterator<Item = (RequestId, Request, u64)>,
        now: Now,
    ) {
        for (id, request, deadline_ms) in requests {
            // A stopped node fails each request without executing it.
            if self.has_stopped() {
                self.respond(id, Err(Failure::without_effect(FailureReason::Stopped)));
                continue;
            }
            match request {
                Request::Write(command) => {
                    let proposal = Proposal::of_command(&command, encode_command(&command));
                    self.start_write(id, proposal, deadline_ms, now);
                }
                Request::Read => self.start_read(id, deadline_ms),
                Request::Change(member_changes) => {
                    let proposal = Proposal::MembershipChange(member_changes);
                    self.start_write(id, proposal, deadline_ms, now);
                }
                Request::Transfer(new_leader) => {
                    self.start_leadership_transfer(id, new_leader, now)
                }
            }
        }

        // Process all requests together, so that they share one disk sync.
        if !self.has_stopped() {
            self.process_raft_output(now);
        }
    }

    /// Reports that a message could not be delivered to another member.
    pub fn handle_unreachable(&mut self, peer: RaftId, now: Now) {
        if !self.has_stopped() {
            if self.leader_id() == Some(peer) {
                self.last_loss_ms = now.monotonic_ms;
            }
            self.raw_node.report_unreachable(peer.0);
            self.process_raft_output(now);
        }
    }

    /// Reports that long messages to or from a member are on their way, so that nothing is repeated.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only connections can tell"))]
    pub(crate) fn handle_slow_link(&mut self, peer: RaftId, now: Now) {
        self.snapshot_sender.postpone_retry(peer, now);
        self.giving_way.record_progress(peer);
        if self.leader_id() == Some(peer) {
            self.postpone_forwarding(now);
        }
    }

    /// Stops the node after a failed disk write or sync. All waiting requests fail.
    ///
    /// A client's write fails with an unknown outcome if it may already be in the log of a member.
    pub fn handle_storage_error(&mut self, why: &str) {
        self.stop(why);
    }

    /// Returns the next message to send, or None.
    pub fn poll_transmit(&mut self) -> Option<Envelope> {
        self.unsent_messages.pop_front()
    }

    /// Returns the next data to write to disk, or None.
    ///
    /// The caller must make the writes durable in the order in which it receives them.
    pub fn poll_disk_write(&mut self) -> Option<DiskWrite> {
        self.disk_writes.pop_front()
    }

    /// Returns the next response to a request, or None.
    pub fn poll_response(&mut self) -> Option<Response> {
        self.responses.pop_front()
    }

    /// Returns the next change of the state machine in log order, or None.
    pub fn poll_state_change(&mut self) -> Option<StateChange> {
        self.state_changes.pop_front()
    }

    /// Returns the state machine, with all entries applied up to [`Node::applied`].
    #[must_use]
    pub const fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// See [`StateMachine::defragment`].
    #[cfg(feature = "node")]
    pub(crate) fn defragment(&mut self) {
        self.machine.defragment();
    }

    /// Returns the last log index that the state machine has applied.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.applied_index
    }

    /// Returns this node's in-memory copy of the Raft log.
    #[must_use]
    pub fn log(&self) -> &Log {
        self.raw_node.store()
    }

    /// Returns the members of the cluster at the log index [`Node::applied`].
    #[must_use]
    pub const fn members(&self) -> &BTreeMap<RaftId, Member> {
        &self.members
    }

    /// Returns the log index of the last change that added or removed a member.
    ///
    /// The index is the same on every member and grows with each such change. It is 0 on a node
    /// that waits to be added.
    #[must_use]
    pub const fn members_changed_at(&self) -> u64 {
        self.members_changed_at
    }

    /// Returns true if this node knows that it was removed from the cluster.
    ///
    /// The node learns of its removal from its own log, or from a message of another member.
    #[must_use]
    pub const fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Returns the reason why the node has stopped, or None while it runs.
    #[must_use]
    pub fn stopped(&self) -> Option<&str> {
        self.stop_reason.as_deref()
    }

    const fn has_stopped(&self) -> bool {
        self.stop_reason.is_some()
    }

    /// Processes the output of Raft: queues disk writes and messages, applies committed entries and
    /// answers reads. Called after an input, such as a message or a tick.
    fn process_raft_output(&mut self, now: Now) {
        // raft-rs hands us its output (entries to persist or apply, messages to send) in a `Ready`.
        // Each of these steps can produce more output, so we loop.
        loop {
            self.react_to_term_role_or_leader_change(now);
            self.ask_leader_to_confirm_reads(now);
            self.continue_expiry(now);
            if std::mem::take(&mut self.unsent_bytes) > 0 && self.is_leader() {
                self.raw_node.raft.bcast_append();
            }
            if !self.can_process_ready() {
                break;
            }
            self.process_ready(now);
        }

        // The entries that we've applied may let us answer reads, or make a new snapshot due.
        self.respond_to_reads();
        self.quota.forget_proposals(self.applied_index);
        self.trim_log();
        self.start_snapshot_if_due();
    }

    /// Stops the node. All waiting requests fail, and the node neither sends nor accepts anything
    /// more.
    fn stop(&mut self, why: &str) {
        if self.has_stopped() {
            return;
        }
        self.stop_reason = Some(why.to_owned());

        // Drop all queued work, because it could depend on data that never becomes durable.
        self.unsent_messages.clear();
        self.disk_writes.clear();
        self.deferred_work.clear();

        for (request, outcome) in self.writes.drain() {
            self.respond(request, Err(Failure { reason: FailureReason::Stopped, outcome }));
        }
        for request in self.reads.drain() {
            self.respond(request, Err(Failure::without_effect(FailureReason::Stopped)));
        }
    }

    fn respond(&mut self, request: RequestId, result: Result<Success, Failure>) {
        self.responses.push_back(Response { request, result });
    }

    fn transmit(&mut self, to: RaftId, body: Body, now: Now) {
        let envelope = Envelope { from: self.id, to, cluster: self.cluster, wall: now.wall, body };
        self.unsent_messages.push_back(envelope);
    }

    fn waiting_request_count(&self) -> usize {
        self.writes.len() + self.reads.len()
    }

    fn has_too_many_requests(&self) -> bool {
        reaches!(self.waiting_request_count(), RAFT_REQUESTS_MAX)
    }

    /// Returns the error for a timed-out request: `NoLeader` if no leader is known, otherwise `Timeout`.
    fn timeout_reason(&self) -> FailureReason {
        if self.leader_id().is_some() { FailureReason::Timeout } else { FailureReason::NoLeader }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
}
