//! Runs one of the engine's Raft nodes with a disk in memory, as the production driver does.
//!
//! The clocks stand still during the search, and no request has a deadline. A write becomes durable
//! only with the input [`Input::Sync`].

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use plimsoll::clock::{Now, UnixMillis};
use plimsoll::entry::{Condition, Key};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, NEWEST_FORMAT, QualifiedKey, StateMachine, Write};
use plimsoll::raft::steps::Observer;
use plimsoll::raft::{
    Body, ClusterId, DiskWrite, Envelope, Identity, Member, MemberChange, Node, Options, Request,
    RequestId, SavedSnapshot, SnapshotJob, Success, first_snapshot_of,
};
use plimsoll::storage::Recovered;
use plimsoll::value::{Encoded, Value};

use super::bounds::{Bounds, Setup, VOTERS};
use super::entry::{NodeIndex, node_index, raft_id};
use super::input::{ClientRequest, Input, Message, Output};

const CLUSTER: ClusterId = ClusterId(1);
pub const EPOCH: u64 = 1;
/// Time at which the cluster was created.
pub const START_TIME: UnixMillis = UnixMillis(1_000);
/// Time on every correct wall clock.
pub const CORRECT_TIME: UnixMillis = UnixMillis(2_000);
pub const WRONG_CLOCK_NODE: NodeIndex = 2;
pub const WRONG_CLOCK_AHEAD_MS: u64 = 3_600_000;
/// The node that can be a learner.
pub const LEARNER: NodeIndex = VOTERS;

/// Whether a node has received an up-to-date `NotMember` message since its last start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RemovalNotice {
    None,
    Received,
    /// The node has campaigned after the notice.
    Ignored,
}

pub struct Host {
    pub node: Node,
    pub durable: Recovered,
    pub unsynced: Vec<DiskWrite>,
    /// Snapshot that the node has taken, and that waits for [`Input::SaveSnapshot`].
    pub snapshot_job: Option<SnapshotJob>,
    pub removal_notice: RemovalNotice,
    /// The requests since the last start. The position of a request is its id.
    requests: Vec<ClientRequest>,
    /// Those of the requests that have no response yet.
    pub waiting: Vec<ClientRequest>,
    pub identity: Identity,
    observer: Observer,
    now: Now,
    setup: Setup,
}

impl Host {
    /// Starts a node of a new cluster, in which all founders are voters. Other nodes have an empty disk.
    pub fn new(index: NodeIndex, setup: Setup) -> (Self, Output) {
        let mut durable = Recovered::default();
        if index < setup.founder_count() {
            let founders: Vec<_> = (0..setup.founder_count()).map(member).collect();
            let machine = StateMachine::with_log_time(EPOCH, START_TIME);
            assert_eq!(machine.format(), NEWEST_FORMAT, "the models check what production runs");
            durable.snapshot = Some(first_snapshot_of(machine, CLUSTER, &founders));
        }

        let has_wrong_clock = setup.bounds.wrong_clocks > 0 && index == WRONG_CLOCK_NODE;
        let wall = CORRECT_TIME.after(if has_wrong_clock { WRONG_CLOCK_AHEAD_MS } else { 0 });
        let identity = Identity {
            id: raft_id(index),
            start: 1,
            cluster: Some(CLUSTER),
            bootstrap_agreement: None,
        };
        let mut host = Self::start(identity, durable, Now { monotonic_ms: 0, wall }, setup);
        let mut output = Output::default();
        host.collect(&mut output);
        (host, output)
    }

    fn start(identity: Identity, durable: Recovered, now: Now, setup: Setup) -> Self {
        let priority = setup.priority_of(node_index(identity.id));
        let mut options = Options { heartbeat_ticks: 1, priority, ..Options::default() };
        if setup.bounds.snapshots > 0 {
            // The node takes a snapshot after each entry, and keeps no entry that it covers.
            options.log_bytes_max = 0;
        }
        let node = Node::new(&identity, options, durable.clone(), identity.start, now)
            .expect("a node starts from its own disk");
        Self {
            observer: Observer::after_start(&node),
            node,
            durable,
            unsynced: Vec::new(),
            snapshot_job: None,
            removal_notice: RemovalNotice::None,
            requests: Vec::new(),
            waiting: Vec::new(),
            identity,
            now,
            setup,
        }
    }

    pub fn handle(&mut self, input: &Input) -> Output {
        let mut output = Output::default();
        match input {
            Input::Timeout => self.tick_until_timeout(&mut output),
            Input::Tick => self.node.handle_tick(self.now),
            Input::Receive(message) => self.receive(message.envelope.clone()),
            Input::Request(request) => self.start_request(*request),
            Input::SaveSnapshot => self.save_snapshot(),
            Input::Sync => self.sync(&mut output),
            Input::Crash => {
                let identity = Identity { start: self.identity.start + 1, ..self.identity.clone() };
                *self = Self::start(identity, self.durable.clone(), self.now, self.setup);
            }
        }
        self.collect(&mut output);
        output
    }

    /// Advances the monotonic clock and the wall clock.
    pub const fn advance_clocks(&mut self, ms: u64) {
        self.now.monotonic_ms += ms;
        self.now.wall.0 += ms;
    }

    /// Ticks until the node sends pre-votes or changes its role or term, for at most two election timeouts.
    fn tick_until_timeout(&mut self, output: &mut Output) {
        let role_and_term = (self.node.role(), self.node.term());
        for _ in 0..2 * Options::default().election_ticks {
            self.node.handle_tick(self.now);
            self.collect(output);
            let has_campaigned = output.sent.iter().any(|message| message.kind() == "pre-vote");
            if has_campaigned && self.removal_notice == RemovalNotice::Received {
                self.removal_notice = RemovalNotice::Ignored;
            }
            if has_campaigned || (self.node.role(), self.node.term()) != role_and_term {
                return;
            }
        }
    }

    fn receive(&mut self, envelope: Envelope) {
        // A removal notice does not count if its sender has applied fewer entries than this node,
        // because the sender's member list may be outdated.
        if matches!(envelope.body, Body::NotMember { index } if index >= self.node.applied()) {
            self.removal_notice = self.removal_notice.max(RemovalNotice::Received);
        }
        self.observer.record_received(&self.node, &envelope);
        self.node.handle_message(envelope, self.now);
    }

    fn start_request(&mut self, request: ClientRequest) {
        let id = RequestId(self.requests.len() as u64);
        self.requests.push(request);
        self.waiting.push(request);
        let request = match request {
            ClientRequest::Put(value) => Request::Write(put_command(value)),
            ClientRequest::Read(_) => Request::Read,
            ClientRequest::Demote => Request::Change(vec![MemberChange::Demote(raft_id(LEARNER))]),
            ClientRequest::Change => Request::Change(membership_change(&self.setup.bounds)),
            ClientRequest::Add(node) => {
                Request::Change(vec![MemberChange::AddLearner(member(node))])
            }
            ClientRequest::Promote(node) => {
                Request::Change(vec![MemberChange::Promote(raft_id(node))])
            }
        };
        self.observer.record_request(id, &request);
        let no_deadline = u64::MAX;
        self.node.handle_request(id, request, no_deadline, self.now);
    }

    fn save_snapshot(&mut self) {
        let job = self.snapshot_job.take().expect("the node has taken a snapshot");
        let (meta, bytes) = (job.meta(), job.encode());
        let saved = SavedSnapshot { meta, length: bytes.len() as u64, bytes: Some(bytes.clone()) };
        if let Some(compacted_index) = self.node.handle_snapshot_saved(saved, self.now) {
            self.durable.snapshot = Some((meta, bytes));
            self.durable.entries.retain(|entry| entry.index > compacted_index);
        }
    }

    /// Makes all writes durable, including those that the node starts in response.
    fn sync(&mut self, output: &mut Output) {
        while let Some(last_number) = self.unsynced.last().map(|write| write.number) {
            for DiskWrite { snapshot, batch, .. } in self.unsynced.drain(..) {
                self.observer.record_sync();
                if snapshot.is_some() {
                    self.durable.snapshot = snapshot;
                    self.durable.entries.clear();
                }
                if let Some(first) = batch.entries.first() {
                    self.durable.entries.retain(|entry| entry.index < first.index);
                }
                self.durable.entries.extend(batch.entries);
                self.durable.hard_state = batch.hard_state.unwrap_or(self.durable.hard_state);
            }
            self.node.handle_persisted(last_number, self.now);
            self.collect(output);
        }
    }

    /// Polls all output of the node.
    fn collect(&mut self, output: &mut Output) {
        while let Some(envelope) = self.node.poll_transmit() {
            self.observer.record_sent(&envelope);
            let message = Arc::new(Message::new(envelope));
            if !output.sent.contains(&message) {
                output.sent.push(message);
            }
        }
        while let Some(response) = self.node.poll_response() {
            self.observer.record_response(&response);
            let request = self.requests[response.request.0 as usize];
            self.waiting.retain(|waiting| *waiting != request);
            if let Ok(
                Success::Applied { index, .. }
                | Success::Read { index }
                | Success::Changed { index },
            ) = response.result
            {
                output.responses.push((request, index));
            }
        }
        while let Some(change) = self.node.poll_state_change() {
            self.observer.record_state_change(&change);
        }
        while let Some(write) = self.node.poll_disk_write() {
            self.observer.record_write(&write);
            self.unsynced.push(write);
        }
        output.abstract_steps.extend(self.observer.steps(&self.node));
        self.snapshot_job = self.node.poll_snapshot().or(self.snapshot_job.take());
    }

    /// Returns a hash of everything that affects the future behavior of the host.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.node.hash_state(&mut hasher);
        let Recovered { hard_state, snapshot, entries, .. } = &self.durable;
        (hard_state, snapshot, entries).hash(&mut hasher);
        (self.identity.start, &self.requests, self.removal_notice).hash(&mut hasher);
        for DiskWrite { snapshot, batch, .. } in &self.unsynced {
            (snapshot, batch.hard_state, &batch.entries).hash(&mut hasher);
        }
        self.snapshot_job.as_ref().map(SnapshotJob::encode).hash(&mut hasher);
        hasher.finish()
    }
}

fn member(node: NodeIndex) -> Member {
    Member { id: raft_id(node), name: format!("n{node}"), address: String::new() }
}

fn put_command(value: u8) -> Command {
    let keyspace = Keyspace::new("model").expect("the name is valid");
    let key = QualifiedKey::new(&keyspace, &Key::new("k").expect("the key is valid"));
    let value = Encoded::new(&Value::Integer(value.into())).expect("the value is small");
    let write = Write::Put { key, value, ttl: None, condition: Condition::None };
    Command::new(Action::Write { write, make_room: false })
}

pub fn membership_change(bounds: &Bounds) -> Vec<MemberChange> {
    let promotion = (bounds.promotions > 0).then_some(MemberChange::Promote(raft_id(LEARNER)));
    let removed = (0..VOTERS).rev().take(bounds.removals.into());
    promotion.into_iter().chain(removed.map(raft_id).map(MemberChange::Remove)).collect()
}
