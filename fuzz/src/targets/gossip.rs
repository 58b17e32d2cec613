//! Runs three gossiping nodes while messages are lost, repeated, reordered, corrupted or made up.
//! Nothing may panic. If no message was corrupted, the replicas must converge.
//!
//! Nodes trust each other, so a corrupted message that still decodes can plant any state.
//! Convergence is not checked in that case.

use std::collections::BTreeSet;

use bytes::Bytes;
use plimsoll::clock::{Now, UnixMillis};
use plimsoll::crdt::{Incarnation, MemberId, MemberList, Options, Replica, StartOptions};
use plimsoll::entry::{Key, Ttl};
use plimsoll::gossip::{Node, Peer, ReplicaKind};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::QualifiedKey;
use plimsoll::value::Encoded;

use super::input::Input;

pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let mut nodes = Nodes::new();
    while !input.is_empty() {
        nodes.step(&mut input);
    }
    if !nodes.is_damaged {
        nodes.settle();
    }
}

const NODES: u64 = 3;

/// Longest average chain of messages that answer each other.
const MESSAGES_PER_CAUSE_MAX: usize = 100;

struct Nodes {
    nodes: Vec<Node>,
    starts: u64,
    under_way: Vec<(usize, Bytes)>,
    monotonic_ms: u64,
    is_damaged: bool,
}

impl Nodes {
    fn new() -> Self {
        let now = Now { monotonic_ms: 0, wall: UnixMillis(EPOCH_MS) };
        let nodes = (1..=NODES).map(|id| start(id, 1, now)).collect();
        let mut nodes =
            Self { nodes, starts: 1, under_way: Vec::new(), monotonic_ms: 0, is_damaged: false };
        nodes.rounds(20);
        nodes
    }

    fn step(&mut self, input: &mut Input<'_>) {
        let at = input.below(self.nodes.len());
        let space =
            input.one_of(&[ReplicaKind::Volatile, ReplicaKind::Volatile, ReplicaKind::Durable]);
        let now = self.now();
        match input.below(10) {
            0 | 1 => {
                let key = key(input.byte() % 8);
                let ttl = Ttl::from_ms(u64::from(input.byte() / 64) * 700).expect("a short time");
                let value = Encoded::new(&i64::from(input.byte()).into()).expect("a small value");
                // The node may reject the write, which then changes nothing.
                _ = self.nodes[at].put(space, &key, value, ttl, now);
            }
            2 => _ = self.nodes[at].delete(space, &key(input.byte() % 8), now),
            3 | 4 => {
                self.monotonic_ms += u64::from(input.byte()) * 4;
                let now = self.now();
                self.nodes[at].tick(now);
            }
            5 => self.deliver(usize::from(input.byte()), true),
            6 => self.deliver(usize::from(input.byte()), false),
            7 if !self.under_way.is_empty() => {
                let place = usize::from(input.byte()) % self.under_way.len();
                self.under_way.remove(place);
            }
            8 if !self.under_way.is_empty() => {
                let place = usize::from(input.byte()) % self.under_way.len();
                let (_, bytes) = &mut self.under_way[place];
                let mut damaged = bytes.to_vec();
                if let Some(byte) = damaged.get_mut(usize::from(input.byte())) {
                    *byte ^= input.byte();
                    self.is_damaged = true;
                }
                *bytes = damaged.into();
            }
            9 => {
                let bytes = Bytes::copy_from_slice(input.fewer_than(64));
                self.is_damaged |= self.nodes[at].handle(bytes, now).is_ok();
            }
            _ => {
                self.starts += 1;
                self.nodes[at] = start(at as u64 + 1, self.starts, now);
            }
        }
        self.collect();
    }

    /// Delivers a pending message. With `is_kept`, the message stays pending and can arrive again.
    fn deliver(&mut self, choice: usize, is_kept: bool) {
        if self.under_way.is_empty() {
            return;
        }
        let place = choice % self.under_way.len();
        let (to, bytes) =
            if is_kept { self.under_way[place].clone() } else { self.under_way.remove(place) };
        let now = self.now();
        // A corrupted message may fail to decode.
        _ = self.nodes[to].handle(bytes, now);
    }

    /// Ticks all nodes `count` times, and delivers every message after each tick.
    fn rounds(&mut self, count: u32) {
        for _ in 0..count {
            self.monotonic_ms += 200;
            let now = self.now();
            self.nodes.iter_mut().for_each(|node| node.tick(now));
            self.collect();
            let mut allowed = 0..self.under_way.len() * MESSAGES_PER_CAUSE_MAX;
            while let Some((to, bytes)) = self.under_way.pop() {
                allowed.next().expect("nodes fall silent while no time passes");
                self.nodes[to].handle(bytes, now).expect("nodes send messages only");
                self.collect();
            }
        }
    }

    fn settle(&mut self) {
        self.rounds(300);
        for space in [ReplicaKind::Volatile, ReplicaKind::Durable] {
            let replicas: Vec<_> =
                self.nodes.iter().map(|node| node.replica(space).expect("it has both")).collect();
            for replica in &replicas {
                assert!(replica.has_joined(), "all join");
                assert_eq!(
                    replica.received_writes(),
                    replicas[0].received_writes(),
                    "all cover the same"
                );
                let [own, first] = [*replica, replicas[0]].map(|it| it.map().trie().root());
                assert_eq!(own, first, "and hold the same");
                assert_eq!((replica.status().faults, replica.status().divergences), (0, 0));
            }
        }
    }

    fn collect(&mut self) {
        let now = self.now();
        for node in &mut self.nodes {
            if let Some(until) = node.wanted_reservation(now) {
                node.reserve(until);
            }
            while let Some((number, _)) = node.poll_record() {
                node.handle_durable(number, now);
            }
            while let Some(transmit) = node.poll_transmit() {
                if (1..=NODES).contains(&transmit.to.0) {
                    self.under_way.push((transmit.to.0 as usize - 1, transmit.bytes));
                }
            }
        }
    }

    const fn now(&self) -> Now {
        Now { monotonic_ms: self.monotonic_ms, wall: UnixMillis(EPOCH_MS + self.monotonic_ms) }
    }
}

fn start(id: u64, number: u64, now: Now) -> Node {
    let mut node = Node::new(Peer::new(MemberId(id), number, "", Bytes::new()), id);
    let members: BTreeSet<_> = (1..=NODES).map(MemberId).collect();
    let list = MemberList { epoch: 1, members };
    for space in [ReplicaKind::Volatile, ReplicaKind::Durable] {
        let start = StartOptions {
            member: MemberId(id),
            restart_counter: number,
            members: list.clone(),
            saved_timestamp_limit: UnixMillis(now.wall.0 + 1_000),
            is_durable: space == ReplicaKind::Durable,
            options: Options { tombstones_max: 5, ..Options::default() },
        };
        node.start(space, Replica::begin(start, None, Incarnation(0)), now);
    }
    node.set_list(&list, now);
    node
}

fn key(number: u8) -> QualifiedKey {
    let keyspace = Keyspace::new("k").expect("a name");
    QualifiedKey::new(&keyspace, &Key::new(&format!("k{number}")).expect("a key"))
}

const EPOCH_MS: u64 = 1_700_000_000_000;
