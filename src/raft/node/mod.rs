//! One member of a Raft cluster: raft-rs's node, the log in memory, the state machine and the
//! waiting requests.
//!
//! [`crate::raft`] lists the duties of the driver. The submodules are:
//! - `elections` passes messages to raft-rs, reacts to changes of role and restricts campaigns.
//! - `ready` processes the output of raft-rs: messages, entries to persist and committed entries.
//! - `apply` applies committed commands to the state machine.
//! - `leading` adds timestamps to commands and proposes them on the leader.
//! - `writes` and `reads` track requests until they end.
//! - `snapshots` takes, sends and installs snapshots.
//! - `membership` changes the members.

mod apply;
mod elections;
mod leading;
mod membership;
mod persist;
mod reads;
mod ready;
mod snapshots;
mod status;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use raft::eraftpb::ConfState;
use raft::{Config, RawNode, ReadOnlyOption, StateRole};

use super::clock::{Clocks, Voters};
use super::identity::Identity;
use super::log::Log;
use super::message::{Body, Envelope};
use super::options::Options;
use super::request::{
    AppliedCommand, Failure, FailureReason, Request, RequestId, Response, Success,
};
use super::state::State;
use super::{ClusterId, Member, Now, RaftId};
use crate::kv::{StateMachine, encode_command};
use crate::limits::{
    RAFT_INFLIGHT_MESSAGES_MAX, RAFT_MESSAGE_BYTES_MAX, RAFT_UNCOMMITTED_BYTES_MAX,
};
use crate::storage::Recovered;

pub(super) use apply::decode_change;
use elections::ElectionState;
use leading::Leadership;
pub use membership::MemberActivity;
pub use persist::DiskWrite;
use reads::Reads;
use ready::PendingOutput;
use snapshots::Snapshots;
pub use snapshots::{SavedSnapshot, SnapshotJob};
pub use status::{Role, Status};
use writes::{Proposal, Writes};

/// Member of a Raft cluster. It does no IO: a driver delivers its messages and writes its files.
pub struct Node {
    id: RaftId,
    /// Number of times that this member was started, from its [`Identity`]. Each request contains
    /// it, so a late response to a request from before a restart is recognized.
    start: u64,
    cluster: ClusterId,
    options: Options,
    /// Consensus algorithm of the library raft-rs, with the log in memory.
    raw_node: RawNode<Log>,
    /// State of the random number generator for election timeouts.
    random_state: u64,
    /// Term, role and leader after the last input. A difference shows that the role has changed.
    election_state: ElectionState,
    machine: StateMachine,
    /// Last log index that the state machine has applied.
    applied: u64,
    members: BTreeMap<RaftId, Member>,
    /// Log index of the last change that added or removed a member.
    members_changed_at: u64,
    /// True if the log or another member has reported that this node was removed.
    is_removed: bool,
    clocks: Clocks,
    /// Monotonic time in milliseconds at which this node last found that its wall clock is wrong.
    clock_found_wrong_ms: Option<u64>,
    /// State of this node as leader, or None while it is not the leader.
    leadership: Option<Leadership>,
    writes: Writes,
    /// Membership change that was requested at this node and applied, but may not be complete: the
    /// old voters may still take part in decisions.
    unanswered_change: Option<RequestId>,
    reads: Reads,
    snapshots: Snapshots,
    /// Outputs of raft-rs that are not durable yet, oldest first.
    pending_outputs: VecDeque<PendingOutput>,
    /// Messages that the driver must send next.
    unsent_messages: VecDeque<Envelope>,
    /// Log entries and snapshots that the driver must write to disk next, in this order.
    persist_steps: VecDeque<DiskWrite>,
    responses: VecDeque<Response>,
    progress: VecDeque<StateChange>,
    /// Reason why the node has stopped, or None while it runs.
    stop_reason: Option<String>,
}

/// Change of a node's state machine, as [`Node::poll_progress`] returns it.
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
    pub(in crate::raft) fn new(why: impl fmt::Display) -> Self {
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
        let Some(cluster) = identity.cluster else {
            return Err(StartError::new("the data directory belongs to no cluster"));
        };

        // The state machine starts from the newest snapshot. A node that was never added to the
        // cluster has none.
        let snapshot_bytes = recovered.snapshot.as_ref().map_or(0, |(_, bytes)| bytes.len());
        let state = match recovered.snapshot {
            Some((_, bytes)) => State::decode(bytes).map_err(StartError::new)?,
            None => State::before_joining(cluster),
        };
        if state.cluster != cluster {
            return Err(StartError::new("the snapshot is of another cluster"));
        }

        // raft-rs returns the committed entries after the snapshot, so that the node applies them.
        let log = Log::recover(&state, recovered.hard_state, recovered.entries);
        let config = raft_config(identity.id, &options, state.index);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw_node = RawNode::new(&config, log, &logger).map_err(StartError::new)?;
        let mut node = Self {
            id: identity.id,
            start: identity.start,
            cluster,
            election_state: ElectionState::of(&raw_node),
            raw_node,
            random_state: seed,
            machine: state.machine,
            applied: state.index,
            members: state.members,
            members_changed_at: state.members_changed_at,
            is_removed: false,
            clocks: Clocks::default(),
            clock_found_wrong_ms: None,
            leadership: None,
            writes: Writes::default(),
            unanswered_change: None,
            reads: Reads::default(),
            snapshots: Snapshots::new(state.index, snapshot_bytes as u64),
            options,
            pending_outputs: VecDeque::new(),
            unsent_messages: VecDeque::new(),
            persist_steps: VecDeque::new(),
            responses: VecDeque::new(),
            progress: VecDeque::new(),
            stop_reason: None,
        };

        // A sole voter campaigns immediately. Committed entries may add voters, so they come first.
        node.process_effects(now);
        node.draw_election_timeout();
        Ok(node)
    }

    /// Advances the node by one tick of monotonic time.
    pub fn handle_tick(&mut self, now: Now) {
        if self.has_stopped() {
            return;
        }

        // raft-rs counts ticks. A leader then sends heartbeats, and another node starts an election
        // if the leader was silent for too long. A node that was removed or has a wrong clock must
        // not start elections, but may vote in those of others. All other nodes that must not start
        // one wait for their disk, and count no ticks until it has finished.
        let may_only_vote = self.is_removed || self.was_clock_wrong(now);
        if self.is_leader() || self.may_campaign(now) {
            self.raw_node.tick();
        } else if may_only_vote {
            // Count only the time since the last message of the leader. While the leader seems to
            // be alive, raft-rs votes for no other node.
            self.raw_node.raft.election_elapsed += 1;
        }

        // The tick can change the role of the node, on which the following work depends.
        self.process_effects(now);
        self.do_leader_work(now);
        // Messages can be lost, so requests and snapshots without a response are sent again.
        self.retry_writes(now);
        self.retry_reads(now);
        self.retry_snapshots(now);
        self.process_effects(now);
    }

    /// Processes a message. Messages of other clusters or for other nodes are dropped.
    pub fn handle_message(&mut self, envelope: Envelope, now: Now) {
        if self.has_stopped() || envelope.to != self.id || envelope.cluster != self.cluster {
            return;
        }
        let Envelope { from, wall, body, .. } = envelope;
        match body {
            Body::Raft(message) => self.process_raft_message(from, wall, *message, now),
            // Another member asks this node, as the leader, to propose a request.
            Body::Forward { origin, command } => {
                self.propose_forwarded(origin, &Proposal::Command(command), now);
            }
            Body::ForwardChange { origin, changes } => {
                self.propose_forwarded(origin, &Proposal::Change(changes), now);
            }
            // After a restart, the node ignores responses to its earlier requests.
            Body::Decline { start, .. } if start != self.start => {}
            Body::Decline { request, why, .. } => self.process_decline(request, why, now),
            Body::Chunk { snapshot, offset, bytes } => {
                self.process_chunk(from, snapshot, offset, &bytes, now);
            }
            Body::ChunkReceived { snapshot, offset } => {
                self.process_chunk_received(from, snapshot, offset, now);
            }
            Body::NotMember { index } => self.process_not_member(index),
        }
        self.process_effects(now);
    }

    /// Starts a request. `id` must be unique until the node restarts.
    ///
    /// The node responds no later than at the first tick at or after `deadline_ms`, in milliseconds
    /// of monotonic time.
    pub fn handle_request(&mut self, id: RequestId, request: Request, deadline_ms: u64, now: Now) {
        self.handle_requests([(id, request, deadline_ms)], now);
    }

    /// Starts several requests, each with its id and deadline as in [`Node::handle_request`].
    ///
    /// All commands are persisted and sent in one step, and all reads share one confirmation of
    /// leadership.
    pub fn handle_requests(
        &mut self,
        requests: impl IntoIterator<Item = (RequestId, Request, u64)>,
        now: Now,
    ) {
        for (id, request, deadline_ms) in requests {
            if self.has_stopped() {
                self.respond(id, Err(Failure::without_effect(FailureReason::Stopped)));
                continue;
            }
            match request {
                Request::Write(command) => {
                    let proposal = Proposal::Command(encode_command(&command));
                    self.start_write(id, proposal, deadline_ms, now);
                }
                Request::Read => self.start_read(id, deadline_ms),
                Request::Change(changes) => {
                    self.start_write(id, Proposal::Change(changes), deadline_ms, now);
                }
                Request::Transfer(new_leader) => self.start_transfer(id, new_leader),
            }
        }

        // The output of raft-rs is processed once for all requests, so they share one disk sync.
        if !self.has_stopped() {
            self.process_effects(now);
        }
    }

    /// Reports that a message could not be delivered to another member.
    pub fn handle_unreachable(&mut self, peer: RaftId, now: Now) {
        if !self.has_stopped() {
            self.raw_node.report_unreachable(peer.0);
            self.process_effects(now);
        }
    }

    /// Stops the node after a failed write or sync. All waiting requests fail.
    ///
    /// If another member may have received a write, its outcome is unknown.
    pub fn handle_storage_error(&mut self, why: &str) {
        self.stop(why);
    }

    /// Returns the next message to send, or None.
    pub fn poll_transmit(&mut self) -> Option<Envelope> {
        self.unsent_messages.pop_front()
    }

    /// Returns the next data to write to disk, or None. The data of several calls must become
    /// durable in the order of the calls.
    pub fn poll_persist(&mut self) -> Option<DiskWrite> {
        self.persist_steps.pop_front()
    }

    /// Returns the next response to a request, or None.
    pub fn poll_response(&mut self) -> Option<Response> {
        self.responses.pop_front()
    }

    /// Returns the next change of the state machine in log order, or None.
    pub fn poll_progress(&mut self) -> Option<StateChange> {
        self.progress.pop_front()
    }

    /// Returns the state machine, with all entries applied up to [`Node::applied`].
    #[must_use]
    pub const fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Returns the last log index that the state machine has applied.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the log in memory.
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
    pub const fn listed_at(&self) -> u64 {
        self.members_changed_at
    }

    /// Returns true if this node knows that it was removed from the cluster.
    ///
    /// Another member may have reported the removal before this node received the log entry.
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

    /// Processes everything that an input has caused: a change of role, new output of raft-rs,
    /// responses to reads, and a snapshot that is due.
    fn process_effects(&mut self, now: Now) {
        loop {
            self.process_role_change(now);
            self.start_read_round(now);
            // Each output can cause another one, for example when a sole voter commits its entries.
            let has_processed_output = self.process_ready(now);
            if !has_processed_output {
                break;
            }
        }
        self.respond_to_reads();
        self.request_snapshot_if_due();
    }

    /// Stops the node. All waiting requests fail, and the node neither sends nor accepts anything
    /// more.
    fn stop(&mut self, why: &str) {
        if self.has_stopped() {
            return;
        }
        self.stop_reason = Some(why.to_owned());

        // These messages and steps could depend on data that never becomes durable.
        self.unsent_messages.clear();
        self.persist_steps.clear();
        self.pending_outputs.clear();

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
        let (from, cluster, wall) = (self.id, self.cluster, now.wall);
        self.unsent_messages.push_back(Envelope { from, to, cluster, wall, body });
    }

    fn is_leader(&self) -> bool {
        self.raw_node.raft.state == StateRole::Leader
    }

    fn is_sole_voter(&self) -> bool {
        let voters = self.voters();
        voters.outgoing.is_empty() && voters.incoming.len() == 1 && voters.contains(self.id)
    }

    fn voters(&self) -> Voters {
        let conf = self.raw_node.store().conf();
        Voters { incoming: raft_ids(&conf.voters), outgoing: raft_ids(&conf.voters_outgoing) }
    }

    /// Returns true if the node with this id is a voter or learner in the current configuration.
    fn is_in_configuration(&self, id: RaftId) -> bool {
        member_ids(self.raw_node.store().conf()).contains(&id)
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("status", &self.status()).finish_non_exhaustive()
    }
}

/// Returns the settings for raft-rs. `applied` is the log index of the state machine at the start.
fn raft_config(id: RaftId, options: &Options, applied: u64) -> Config {
    Config {
        id: id.0,
        election_tick: options.election_ticks,
        heartbeat_tick: options.heartbeat_ticks,
        min_election_tick: options.election_ticks,
        max_election_tick: 2 * options.election_ticks,
        applied,
        max_size_per_msg: RAFT_MESSAGE_BYTES_MAX,
        max_inflight_msgs: RAFT_INFLIGHT_MESSAGES_MAX,
        // A leader that cannot reach a majority steps down.
        check_quorum: true,
        // A node that returns from a network failure does not interrupt a working leader.
        pre_vote: true,
        // For each read, a majority confirms the leader.
        read_only_option: ReadOnlyOption::Safe,
        // With `batch_append`, raft-rs may add entries to a waiting message without checking that
        // they follow the entries before them.
        batch_append: false,
        priority: options.priority,
        max_uncommitted_size: RAFT_UNCOMMITTED_BYTES_MAX,
        ..Config::default()
    }
}

/// Returns the ids of all voters and learners in a configuration.
fn member_ids(conf: &ConfState) -> BTreeSet<RaftId> {
    let roles = [&conf.voters, &conf.learners, &conf.voters_outgoing, &conf.learners_next];
    roles.into_iter().flatten().copied().map(RaftId).collect()
}

fn raft_ids(ids: &[u64]) -> BTreeSet<RaftId> {
    ids.iter().copied().map(RaftId).collect()
}
