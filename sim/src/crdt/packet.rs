//! Messages between CRDT nodes, with the details that the simulator needs.

use bytes::Bytes;
use plimsoll::crdt::{Author, Body, Envelope, ExchangeData, ExchangeQuery};
use plimsoll::gossip::{ReplicaKind, Transmit};
use plimsoll::limits::GOSSIP_PUSHED_BYTES_MAX;
use plimsoll::raft::RaftId;

use super::host::node_at;
use crate::trace::CrdtMessage;
use crate::world::host_of;

/// Message on the network.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    /// Summary of the message for the trace.
    pub message: CrdtMessage,
    /// Member id of the receiver, or 0 for any member at the address.
    pub to: u64,
    pub bytes: Bytes,
    /// Time at which the message was sent, in microseconds.
    pub sent_us: u64,
    /// Time by which the sender's wall clock was ahead of simulated time, in milliseconds.
    pub clock_lead_ms: u64,
    /// Replica that sent the message. None if the message is not from a replica, as for the packets
    /// of the failure detector (SWIM).
    pub author: Option<Author>,
    /// True if the message is an answer with data from a replica that has joined, so that its own
    /// data is complete.
    pub is_answer_of_joined: bool,
    /// True if the message requests nodes of the hash trie, to find the entries that differ.
    pub requests_trie_nodes: bool,
    /// True if the message contains an entry that is too large for a push.
    pub has_large_entry: bool,
}

impl Packet {
    /// Creates a packet from a message that the node `from` sends.
    ///
    /// Returns None if the address of the receiver is invalid.
    pub fn new(from: u8, transmit: Transmit, sent_us: u64, clock_lead_ms: u64) -> Option<Self> {
        // A node sends encoded messages. The simulator delivers the same bytes later, but also
        // looks into them, to describe the message in traces and to know which situations it tests.
        let Transmit { to, address, bytes } = transmit;
        let receiver = match to.0 {
            // The sender does not know the id of the receiver, only its address.
            0 => node_at(&address?)?,
            id => host_of(RaftId(id)),
        };

        // The first byte is the type of the message. If the message concerns a replica, the second
        // byte is 1 for the durable one, and 0 for the volatile one.
        let message_type = bytes.first().copied().unwrap_or(FAILURE_DETECTION);
        let concerns_replica = message_type != FAILURE_DETECTION;
        let kind = match message_type {
            FAILURE_DETECTION => SWIM,
            ENVELOPE => "envelope",
            HINT => "hint",
            _ => "pull",
        };
        let message = CrdtMessage {
            link: (from, receiver),
            kind,
            is_durable: concerns_replica && bytes.get(1) == Some(&1),
            numbers: [0; 4],
            bytes: bytes.len(),
        };

        // An envelope is a message in which one replica sends data to another, or requests it. Only
        // envelopes contain the remaining details.
        let mut packet = Self {
            message,
            to: to.0,
            bytes,
            sent_us,
            clock_lead_ms,
            author: None,
            is_answer_of_joined: false,
            requests_trie_nodes: false,
            has_large_entry: false,
        };
        if message_type == ENVELOPE {
            packet.read_envelope();
        }
        Some(packet)
    }

    /// Returns the kind of replica that the message concerns.
    pub const fn space(&self) -> ReplicaKind {
        if self.message.is_durable { ReplicaKind::Durable } else { ReplicaKind::Volatile }
    }

    /// Reads the details of a message between two replicas.
    fn read_envelope(&mut self) {
        // The simulator looks into the messages between two replicas, to describe them in traces
        // and to know which situations it tests. The contents follow after two bytes: the type of
        // the message, and the kind of replica that it concerns.
        let Ok(envelope) = Envelope::decode(self.bytes.slice(HEADER_BYTES..)) else { return };
        self.author = Some(envelope.from);
        self.message.kind = match &envelope.body {
            Body::Push(_) => PUSH,
            Body::Digest(_) => DIGEST,
            Body::Summary(_) => SUMMARY,
            Body::WantDigest => "digest request",
            Body::Ask(_) => ASK,
            Body::Answer(_) => ANSWER,
        };

        // A replica fetches missing data from another one in a numbered *exchange*, which consists
        // of requests and answers. Each request is a numbered step. Other messages have no such
        // numbers.
        let (mut exchange, mut step) = (0, 0);
        match &envelope.body {
            Body::Ask(ask) => {
                (exchange, step) = (ask.exchange.number, ask.step);
                // A request for nodes of the hash trie serves to find the keys that differ.
                self.requests_trie_nodes = matches!(ask.question, ExchangeQuery::Nodes(_));
            }
            Body::Answer(answer) => {
                (exchange, step) = (answer.exchange.number, answer.step);
                // An answer also describes the state of its sender.
                let sender_state = &answer.image;
                self.is_answer_of_joined = sender_state.has_joined;
                if let ExchangeData::Entries { entries, .. } = &answer.reply {
                    self.has_large_entry =
                        entries.iter().any(|entry| entry.size() > GOSSIP_PUSHED_BYTES_MAX);
                }
            }
            Body::Push(_) | Body::Digest(_) | Body::Summary(_) | Body::WantDigest => {}
        }

        // Traces show these four numbers. The epoch is the number of the sender's list of members.
        let (incarnation, epoch) = (envelope.from.incarnation.0, envelope.epoch);
        self.message.numbers = [incarnation, epoch, exchange, step];
    }
}

/// First byte of a message of the failure detector, which finds out which nodes are alive.
const FAILURE_DETECTION: u8 = 0;
/// First byte of a message in which one replica sends data to another, or requests it.
const ENVELOPE: u8 = 1;
/// First byte of a message that lists recent writes of its sender.
const HINT: u8 = 2;
/// Number of bytes before the contents of a message between two replicas.
const HEADER_BYTES: usize = 2;

// Kinds of messages, as traces show them.
const SWIM: &str = "swim";
pub(super) const PUSH: &str = "push";
pub(super) const DIGEST: &str = "digest";
pub(super) const SUMMARY: &str = "summary";
pub(super) const ASK: &str = "ask";
pub(super) const ANSWER: &str = "answer";
