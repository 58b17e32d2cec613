//! Messages between gossip nodes, with the details that the simulator needs.
//!
//! The simulator delivers the bytes that a node sends, unchanged. It also decodes them, to describe
//! each message in traces and to count the situations that it has tested.
//!
//! The first byte is the type of the message. Unless the message belongs to the failure detector
//! (SWIM), the second byte selects the replica, and the contents follow.

use bytes::Bytes;
use plimsoll::crdt::{Author, Body, Envelope, ExchangeData, ExchangeQuery, MemberId};
use plimsoll::gossip::{ReplicaKind, Transmit};
use plimsoll::limits::GOSSIP_PUSHED_BYTES_MAX;
use plimsoll::raft::RaftId;

use crate::names::host_of;
use crate::trace::CrdtMessage;

/// First byte of a message of the failure detector, which finds out which nodes are alive.
const FAILURE_DETECTOR_TYPE: u8 = 0;
/// First byte of a message that contains an encoded [`Envelope`] from one replica to another.
const ENVELOPE_TYPE: u8 = 1;
/// Type tag (first byte) of a hint. A node sends a hint to announce its recent writes.
const HINT_TYPE: u8 = 2;
/// Tag that addresses a message to a node's on-disk replica. It is stored in the second byte.
const DURABLE_REPLICA: u8 = 1;
/// Length of a message's prefix: one byte for the message type, and one for the target replica.
const PREFIX_BYTES: usize = 2;
/// Placeholder for the member id of a receiver, if the sender knows only the receiver's address.
const UNKNOWN_MEMBER: MemberId = MemberId(0);
/// Header fields that the trace shows for a message without a header.
const BLANK_HEADER_FIELDS: [u64; 4] = [0; 4];

// Kinds of messages, as traces show them.
const PUSHED_WRITES: &str = "push";
const DIGEST: &str = "digest";
const SUMMARY: &str = "summary";
const EXCHANGE_REQUEST: &str = "ask";
const EXCHANGE_RESPONSE: &str = "answer";

/// Message on the simulated network, with decoded details for traces and checks.
#[derive(Clone, Debug)]
pub(crate) struct GossipPacket {
    pub trace_summary: CrdtMessage,
    /// Header of a message between two replicas.
    ///
    /// All zero for messages without this header, such as those of the failure detector.
    pub(super) header: ReplicaHeader,
    receiver_member_id: MemberId,
    pub bytes: Bytes,
    /// Time at which the message was sent, in microseconds.
    pub sent_us: u64,
    /// How far the sender's wall clock was ahead of the true time, in milliseconds.
    pub sender_clock_ahead_by_ms: u64,
    /// Id of the replica that sent the message, or None if the message carries no such id.
    pub sending_replica: Option<Author>,
    pub(super) coverage_flags: CoverageFlags,
}

/// Rare properties of a message, which the simulator counts to measure its test coverage.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CoverageFlags {
    /// True if the message is an anti-entropy response from a replica that has joined the cluster.
    pub is_response_from_joined_replica: bool,
    /// True if the sender requests hashes of the receiver's entries, to find those that differ.
    pub requests_key_hashes: bool,
    /// True if the message contains an entry so large that nodes send it only on request.
    pub has_large_entry: bool,
}

impl CoverageFlags {
    fn from_body(body: &Body) -> Self {
        let mut flags = Self::default();
        match body {
            // Replicas find the keys in which they differ by comparing the nodes of a tree of key hashes.
            Body::Ask(ask) => {
                flags.requests_key_hashes = matches!(&ask.query, ExchangeQuery::Nodes(_))
            }
            Body::Answer(answer) => {
                let sender_status = &answer.server_report;
                flags.is_response_from_joined_replica = sender_status.has_joined;
                flags.has_large_entry = contains_large_entry(&answer.requested_data);
            }
            _ => {}
        }
        flags
    }
}

impl GossipPacket {
    /// Wraps an outgoing message in a packet. Returns None if the receiver's address is invalid.
    pub fn new(
        sender_host: u8,
        transmit: Transmit,
        sent_us: u64,
        sender_clock_ahead_by_ms: u64,
    ) -> Option<Self> {
        let receiver_host = receiving_host(&transmit)?;
        let mut packet = Self {
            trace_summary: summarize_for_trace(sender_host, receiver_host, &transmit.bytes),
            receiver_member_id: transmit.to,
            bytes: transmit.bytes,
            sent_us,
            sender_clock_ahead_by_ms,
            sending_replica: None,
            header: ReplicaHeader::default(),
            coverage_flags: CoverageFlags::default(),
        };

        if let Some(envelope) = decode_envelope(&packet.bytes) {
            packet.sending_replica = Some(envelope.from);
            packet.header = ReplicaHeader::from_envelope(&envelope);
            packet.coverage_flags = CoverageFlags::from_body(&envelope.body);

            packet.trace_summary.kind = body_name(&envelope.body);
            packet.trace_summary.numbers = packet.header.to_trace_numbers();
        }
        Some(packet)
    }

    /// Returns the index of the simulated computer that sent this message.
    pub const fn sender(&self) -> u8 {
        self.trace_summary.link.0
    }

    /// Returns the index of the receiving node.
    pub const fn receiver(&self) -> u8 {
        self.trace_summary.link.1
    }

    /// Returns true if this message is addressed to `member`, or names no particular member.
    pub fn is_addressed_to(&self, member: MemberId) -> bool {
        self.receiver_member_id == member || self.receiver_member_id == UNKNOWN_MEMBER
    }

    /// Returns whether the message is for the volatile or for the durable replica.
    pub const fn replica_kind(&self) -> ReplicaKind {
        if self.trace_summary.is_durable { ReplicaKind::Durable } else { ReplicaKind::Volatile }
    }

    /// Returns true if the message carries new writes that the receiver has not requested.
    pub fn is_push(&self) -> bool {
        self.trace_summary.kind == PUSHED_WRITES
    }

    /// Returns true for an anti-entropy request, with which the sender fetches missing writes.
    pub fn is_exchange_request(&self) -> bool {
        self.trace_summary.kind == EXCHANGE_REQUEST
    }

    /// Returns true for an anti-entropy response, which helps the receiver to fetch missing writes.
    pub fn is_exchange_response(&self) -> bool {
        self.trace_summary.kind == EXCHANGE_RESPONSE
    }

    /// Returns true if the message reports which writes its sender has received.
    pub fn reports_senders_writes(&self) -> bool {
        [DIGEST, SUMMARY, EXCHANGE_RESPONSE].contains(&self.trace_summary.kind)
    }
}

/// Returns the host that a message is sent to, or None if the address is invalid.
fn receiving_host(transmit: &Transmit) -> Option<u8> {
    match transmit.to {
        // A node that is still discovering the cluster knows only the receiver's address.
        UNKNOWN_MEMBER => host_at_address(transmit.address.as_deref()?),
        member => Some(host_of_member(member)),
    }
}

/// Summarizes an encoded message for the trace, from its first two bytes.
fn summarize_for_trace(sender: u8, receiver: u8, bytes: &[u8]) -> CrdtMessage {
    let message_type = bytes.first().copied().unwrap_or_default();
    let is_for_replica = message_type != FAILURE_DETECTOR_TYPE;
    let is_for_durable_replica = is_for_replica && bytes.get(1) == Some(&DURABLE_REPLICA);

    CrdtMessage {
        link: (sender, receiver),
        kind: message_type_name(message_type),
        is_durable: is_for_durable_replica,
        numbers: BLANK_HEADER_FIELDS,
        bytes: bytes.len(),
    }
}

const fn message_type_name(message_type: u8) -> &'static str {
    match message_type {
        FAILURE_DETECTOR_TYPE => "swim",
        ENVELOPE_TYPE => "envelope",
        HINT_TYPE => "hint",
        // The only other type is a pull, which requests the writes that a hint has announced.
        _ => "pull",
    }
}

/// Decodes a message from one replica to another. Returns None for any other message.
fn decode_envelope(bytes: &Bytes) -> Option<Envelope> {
    if bytes.first() != Some(&ENVELOPE_TYPE) {
        return None;
    }
    Envelope::decode(bytes.slice(PREFIX_BYTES..)).ok()
}

const fn body_name(body: &Body) -> &'static str {
    match body {
        Body::Push(_) => PUSHED_WRITES,
        Body::Digest(_) => DIGEST,
        Body::Summary(_) => SUMMARY,
        Body::WantDigest => "digest request",
        Body::Ask(_) => EXCHANGE_REQUEST,
        Body::Answer(_) => EXCHANGE_RESPONSE,
    }
}

/// Header fields of a message between two replicas.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaHeader {
    pub sender_incarnation: u64,
    /// Epoch (version number) of the sender's member list.
    pub member_list_epoch: u64,
    /// Number of the anti-entropy exchange that the message belongs to, or 0 if there is none.
    pub exchange_number: u64,
    step_in_exchange: u64,
}

impl ReplicaHeader {
    fn from_envelope(envelope: &Envelope) -> Self {
        // An anti-entropy exchange is a series of steps, each with a request and a response. All
        // other messages get zeros.
        let (exchange_number, step_in_exchange) = match &envelope.body {
            Body::Ask(ask) => (ask.exchange.number, ask.step),
            Body::Answer(answer) => (answer.exchange.number, answer.step),
            _ => (0, 0),
        };
        Self {
            sender_incarnation: envelope.from.incarnation.0,
            member_list_epoch: envelope.member_list_version,
            exchange_number,
            step_in_exchange,
        }
    }

    /// Returns the header fields in the order in which a trace prints them.
    const fn to_trace_numbers(self) -> [u64; 4] {
        [
            self.sender_incarnation,
            self.member_list_epoch,
            self.exchange_number,
            self.step_in_exchange,
        ]
    }
}

fn contains_large_entry(data: &ExchangeData) -> bool {
    let ExchangeData::Entries { entries, .. } = data else { return false };
    entries.iter().any(|entry| entry.size() > GOSSIP_PUSHED_BYTES_MAX)
}

/// Returns the network address of a simulated node.
pub(super) fn address(host_index: u8) -> String {
    format!("n{host_index}")
}

/// Returns the index of the simulated node at this address, or None if the address is invalid.
fn host_at_address(address: &str) -> Option<u8> {
    address.strip_prefix('n')?.parse().ok()
}

/// Returns the index of the simulated computer on which a member runs.
pub(super) const fn host_of_member(MemberId(id): MemberId) -> u8 {
    // The simulator builds member ids and Raft ids from the host index in the same way.
    host_of(RaftId(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_index_round_trips_through_address() {
        let host_index = 6;
        assert_eq!(host_at_address(&address(host_index)), Some(host_index));
    }
}
