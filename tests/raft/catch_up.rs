//! Tests how a follower behind a thin link catches up from a snapshot while writes go on.

use std::collections::VecDeque;

use plimsoll::entry::{Condition, Key};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, QualifiedKey, Write};
use plimsoll::raft::{Body, Envelope, MemberChange, Node, Options, RaftId, Request, StateChange};
use plimsoll::value::{Encoded, Value};
use raft::eraftpb::MessageType;

use crate::helpers::Cluster;
use crate::helpers::faults::Pick;

const KEYS: u64 = 100;
const VALUE_BYTES: usize = 500;
const LOG_BYTES_MAX: usize = 20_000;
const LINK_BYTES_PER_TICK: usize = 1_800;

/// Cluster of three, in which entries and snapshots reach one follower slowly.
struct ThinLink {
    cluster: Cluster,
    leader: RaftId,
    slow: RaftId,
    queue: VecDeque<Envelope>,
    /// Number of bytes that the link may still deliver.
    credit: usize,
    writes: u64,
    condition: Condition,
}

impl ThinLink {
    /// Returns a cluster whose slow follower has just started, and needs a snapshot of about 120 kB.
    fn new() -> Self {
        let options = Options {
            log_bytes_max: LOG_BYTES_MAX,
            chunk_bytes: 1_000,
            snapshot_kept_bytes: 0,
            ..Options::default()
        };
        let mut cluster = Cluster::new(3, options);
        let leader = cluster.until_led(&[]);
        let slow = RaftId(leader.0 % 3 + 1);
        let mut link = Self::of(cluster, leader, slow);
        link.cluster.crash(slow);
        link.run(KEYS, 1);
        link.cluster.start(slow);
        link
    }

    fn of(cluster: Cluster, leader: RaftId, slow: RaftId) -> Self {
        let queue = VecDeque::new();
        Self { cluster, leader, slow, queue, credit: 0, writes: 0, condition: Condition::None }
    }

    /// Lets ticks pass. Each write must succeed at once.
    fn run(&mut self, ticks: u64, writes_per_tick: u64) {
        for _ in 0..ticks {
            self.cluster.now_ms += self.cluster.options.tick_ms;
            for id in (1..=3).map(RaftId) {
                self.cluster.with(id, Node::handle_tick);
            }
            for _ in 0..writes_per_tick {
                self.write();
            }
            self.credit += LINK_BYTES_PER_TICK;
            self.deliver();
            if self.queue.is_empty() {
                self.credit = 0;
            }
        }
    }

    fn write(&mut self) {
        self.writes += 1;
        let key = Key::new(&(self.writes % KEYS).to_string()).unwrap();
        let key = QualifiedKey::new(&Keyspace::new("app").unwrap(), &key);
        let value = Encoded::new(&Value::from("x".repeat(VALUE_BYTES))).unwrap();
        let write = Write::Put { key, value, ttl: None, condition: self.condition };
        let command = Command::new(Action::Write { write, make_room: false });
        let request = self.cluster.request(self.leader, Request::Write(command), 1_000);
        self.deliver();
        self.cluster.response(self.leader, request).unwrap().result.unwrap();
    }

    fn deliver(&mut self) {
        while let Some(envelope) = self.cluster.links.values_mut().find_map(VecDeque::pop_front) {
            if envelope.to == self.slow && bulk_bytes(&envelope).is_some() {
                self.queue.push_back(envelope);
            } else {
                self.cluster.with(envelope.to, |node, now| node.handle_message(envelope, now));
            }
        }
        while let Some(bytes) = self.queue.front().and_then(bulk_bytes)
            && bytes <= self.credit
        {
            self.credit -= bytes;
            let envelope = self.queue.pop_front().unwrap();
            self.cluster.with(self.slow, |node, now| node.handle_message(envelope, now));
        }
    }

    fn lag(&self) -> u64 {
        self.cluster.node(self.leader).applied() - self.cluster.node(self.slow).applied()
    }

    fn installed_snapshots(&self) -> usize {
        let changes = self.cluster.hosts[&self.slow].progress.iter();
        changes.filter(|change| matches!(change, StateChange::Installed { .. })).count()
    }

    fn failure(&mut self) -> Option<String> {
        let leader = self.cluster.hosts.get_mut(&self.leader).unwrap().node.as_mut().unwrap();
        let (follower, why) = leader.poll_failed_catch_up()?;
        assert_eq!(follower, self.slow);
        Some(why)
    }

    fn holds(&self, id: RaftId, name: &str) -> bool {
        self.cluster.node(id).leftovers().iter().any(|(held, _)| *held == name)
    }
}

/// Returns the size of a message that travels in order with the entries, or None for another one.
fn bulk_bytes(envelope: &Envelope) -> Option<usize> {
    match &envelope.body {
        Body::Chunk { bytes, .. } => Some(bytes.len()),
        Body::Raft(message) => {
            let kind = message.get_msg_type();
            let is_bulk = matches!(kind, MessageType::MsgAppend | MessageType::MsgSnapshot);
            is_bulk.then(|| message.entries.iter().map(|entry| entry.data.len()).sum())
        }
        _ => None,
    }
}

#[test]
fn follower_needs_one_snapshot_although_the_leader_takes_several_meanwhile() {
    let mut link = ThinLink::new();
    link.run(55, 1);
    assert_eq!(link.installed_snapshots(), 0);
    assert!(link.holds(link.leader, "bytes of entries kept for followers"));

    link.run(150, 1);
    assert_eq!(link.installed_snapshots(), 1);
    assert!(link.lag() <= 2, "{}", link.lag());
    assert_eq!(link.failure(), None);
    link.run(5, 0);
    assert_eq!(link.cluster.node(link.leader).leftovers(), []);
}

#[test]
fn kept_entries_cause_no_further_snapshots() {
    let mut link = ThinLink::new();
    link.run(55, 1);
    assert!(link.holds(link.leader, "bytes of entries kept for followers"));

    // A snapshot is due after at least 15 of these writes, so at most one of the next 10 starts one.
    let mut snapshots = 0;
    for _ in 0..10 {
        link.cluster.hosts.get_mut(&link.leader).unwrap().saves_at_once = false;
        link.write();
        snapshots += u64::from(link.holds(link.leader, "unsaved snapshots"));
        link.cluster.persist(link.leader);
    }
    assert!(snapshots <= 1, "{snapshots}");
}

#[test]
fn leader_limits_its_log_and_says_why_if_the_writes_outrun_a_follower() {
    let mut link = ThinLink::new();
    link.run(5, 0);
    // A put whose condition fails lets the log grow, but not the snapshot, whose size is the limit.
    link.condition = Condition::Absent;
    let snapshot_bytes = link.cluster.node(link.leader).machine().snapshot().len();
    for _ in 0..60 {
        link.run(1, 10);
        let log_bytes = link.cluster.node(link.leader).log().bytes();
        assert!(log_bytes <= snapshot_bytes + 2 * LOG_BYTES_MAX, "{log_bytes}");
    }
    let why = link.failure().unwrap();
    assert!(why.starts_with("the writes outrun it"), "{why}");

    link.run(200, 0);
    assert_eq!(link.lag(), 0);
}

#[test]
fn leader_frees_all_that_it_holds_for_a_follower_that_dies() {
    // The follower dies during its transfer, or before it has the later entries.
    for (installed, reason) in [(0, "its snapshot has stalled"), (1, "it has not responded")] {
        let mut link = ThinLink::new();
        link.run(55, 1);
        while link.installed_snapshots() < installed {
            link.run(1, 1);
        }
        assert!(link.holds(link.leader, "bytes of entries kept for followers"), "{reason}");
        link.cluster.crash(link.slow);
        link.run(80, 1);
        link.run(1, 0);
        assert_eq!(link.cluster.node(link.leader).leftovers(), []);
        let why = link.failure().unwrap();
        assert!(why.starts_with(reason), "{why}");
    }
}

#[test]
fn leader_frees_a_snapshot_whose_follower_has_died_during_the_save() {
    let mut link = ThinLink::new();
    link.cluster.hosts.get_mut(&link.leader).unwrap().saves_at_once = false;
    link.run(5, 0);
    link.cluster.crash(link.slow);
    link.run(30, 0);
    link.cluster.persist(link.leader);
    assert!(link.holds(link.leader, "bytes of a snapshot to send"));
    link.run(60, 0);
    assert_eq!(link.cluster.node(link.leader).leftovers(), []);
}

#[test]
fn follower_frees_a_partial_snapshot_if_a_new_leader_sends_entries_instead() {
    let options = Options { chunk_bytes: 1_000, ..Options::default() };
    let mut cluster = Cluster::new(3, Options { log_bytes_max: LOG_BYTES_MAX, ..options.clone() });
    let leader = cluster.until_led(&[]);
    let slow = RaftId(leader.0 % 3 + 1);
    let other = RaftId(slow.0 % 3 + 1);
    // The other follower keeps its whole log.
    cluster.options = options;
    cluster.crash(other);
    cluster.start(other);
    cluster.crash(slow);
    let mut link = ThinLink::of(cluster, leader, slow);
    link.run(5, 0);
    link.run(KEYS, 1);
    link.cluster.start(slow);
    link.run(20, 0);
    assert!(link.holds(slow, "bytes of a received snapshot"));

    link.cluster.crash(leader);
    link.cluster.tick(60, None);
    assert_eq!(link.cluster.node(slow).applied(), link.cluster.node(other).applied());
    assert_eq!(link.installed_snapshots(), 0);
    assert_eq!(link.cluster.node(slow).leftovers(), []);
}

#[test]
fn former_leader_starts_no_transfer_that_has_waited_for_its_disk() {
    let mut cluster = Cluster::new(5, Options { log_bytes_max: 2_000, ..Options::default() });
    let leader = cluster.until_led(&[]);
    let slow = RaftId(leader.0 % 5 + 1);
    let mut link = ThinLink::of(cluster, leader, slow);
    link.cluster.crash(slow);
    (0..20).for_each(|_| link.write());
    let cluster = &mut link.cluster;
    cluster.tick(30, None);

    // The follower is back, and its rejection of the newest entries is still on its way.
    cluster.start(slow);
    cluster.tick_alone(leader, cluster.options.heartbeat_ticks as u64);
    for kind in ["heartbeat", "heartbeat-response", "append"] {
        cluster.deliver_only(&Pick::kind(kind));
    }
    let responses = cluster.take(&Pick::kind("append-response").from(slow));
    assert!(!responses.is_empty());
    cluster.isolate(slow);

    // A committed change of the members holds back all messages until it is durable.
    let demotion = MemberChange::Demote(RaftId(slow.0 % 5 + 1));
    cluster.request(leader, Request::Change(vec![demotion]), 1_000);
    cluster.hold(leader, true);
    cluster.deliver();
    cluster.hand_over(responses);
    cluster.until_led(&[leader]);
    cluster.tick(3, None);

    cluster.hold(leader, false);
    assert!(!link.holds(leader, "snapshot transfers"));
    assert!(!link.holds(leader, "followers that catch up"));
}
