//! Encodes and decodes the messages between replicas. `docs/design/crdt.md` shows the bytes of each
//! message.
//!
//! Format, with the primitives of [`crate::codec`]; a *hash* has 16 bytes:
//!
//! ```text
//! from: author   epoch   to: fixed   wall clock (ms)   type: byte, then
//!     1 push         count, each: entry, replaced writes: count, each: author, number
//!     2 digest       report
//!     3 ask          exchange, step, then 1, write ids, key after which to start (or length 0)
//!                                      or 2, count, each: path, hash
//!     4 answer       author that asked, exchange, step, report, hybrid time: wall, logical
//!                    dropped tombstones, number of dropped entries, reply
//!     5 summary      hash, exchanged with all: byte, hash of the values without a deadline
//!     6 want digest  nothing
//! author: member: fixed, incarnation
//! entry: key, hybrid time: wall, logical, author, number of the write, deadline (ms): optional,
//!     length of the value; unless it is 0: hash of the value, 0 or 1: byte, after 1 the value
//! write ids: count, each: author, count, each: distance from the least possible start, length - 1
//! report: author, write ids, incarnations: count, each: member: fixed, incarnation
//!     flags: byte (1 joined, 2 exchanged with all), hash of the values without a deadline
//! exchange: restart counter of the requester, number of the exchange
//! dropped tombstones: count, each: author, highest number of a write
//! reply: byte (1 entries, 3 last entries), count, each: entry
//!     or 2, count, each: path, node
//! path in the hash trie: number of digits: byte, digits: fixed
//! node of the hash trie: 1, mask of the children that are not empty: 2 bytes, their hashes
//!     or 2, count, each: key
//! ```
//!
//! Each message has exactly one encoding: decoding rejects all others. The transport adds framing,
//! checksums and format versions.

use bytes::Bytes;

use super::entry::Entry;
use super::message::{
    Body, Envelope, ExchangeData, ExchangeId, ExchangeQuery, ExchangeRequest, ExchangeResponse,
    PushedWrite, ReplicaReport, RequestId, Summary,
};
use super::rule::DroppedTombstones;
use super::saved_state::{
    decode_bool, decode_counters_by_author, decode_incarnations, encode_counters_by_author,
    encode_incarnations,
};
use super::stamp::{Author, MemberId, WriteId};
use super::trie::{FANOUT, TrieNode, TriePath};
use super::write_id_set::WriteIdSet;
use crate::core::kv::QualifiedKey;
use crate::core::kv::wire::decode_key;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::hlc::HybridTime;
use crate::core::types::limits::CRDT_TRIE_NODES_PER_MESSAGE_MAX;

type DecodeResult<T> = Result<T, DecodeError>;

// Types of messages.
const PUSH_TAG: u8 = 1;
const DIGEST_TAG: u8 = 2;
const ASK_TAG: u8 = 3;
const ANSWER_TAG: u8 = 4;
const SUMMARY_TAG: u8 = 5;
const WANT_DIGEST_TAG: u8 = 6;

// Types of queries and their results in an exchange.
const ENTRIES_TAG: u8 = 1;
const NODES_TAG: u8 = 2;
const FINAL_ENTRIES_TAG: u8 = 3;

// Types of nodes in the hash trie.
const BRANCH_TAG: u8 = 1;
const LEAF_TAG: u8 = 2;

// Flags in a replica's report.
const JOINED_FLAG: u8 = 0b01;
const EXCHANGED_WITH_ALL_FLAG: u8 = 0b10;
const KNOWN_FLAGS: u8 = JOINED_FLAG | EXCHANGED_WITH_ALL_FLAG;

/// Hash of a trie node without entries.
const EMPTY_NODE_HASH: u128 = 0;

// Minimum encoded sizes in bytes. The decoder rejects a list that cannot fit into the remaining input.
const PUSHED_WRITE_BYTES_MIN: usize = 19;
const ENTRY_BYTES_MIN: usize = 18;
const NODE_BYTES_MIN: usize = 11;
const WRITE_ID_BYTES_MIN: usize = 10;
const KEY_BYTES_MIN: usize = 4;

impl Envelope {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        let UnixMillis(sent_at_ms) = self.sender_wall_clock;

        // Every message starts with the same header, which the body follows.
        self.from.encode(&mut writer);
        writer.unsigned(self.member_list_version);
        self.to.encode(&mut writer);
        writer.unsigned(sent_at_ms);

        self.body.encode(&mut writer);
        writer.finish()
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// If the bytes are not a valid message.
    pub fn decode(bytes: Bytes) -> DecodeResult<Self> {
        let mut reader = Reader::new(bytes);
        let from = Author::decode(&mut reader)?;
        let member_list_epoch = reader.unsigned("an epoch")?;
        let to = MemberId::decode(&mut reader)?;
        let sender_wall_clock = UnixMillis(reader.unsigned("a wall clock")?);
        let body = Body::decode(&mut reader)?;
        // Reject trailing bytes, so that each message has exactly one encoding.
        reader.finish("the end of the message")?;
        Ok(Self { from, member_list_version: member_list_epoch, to, sender_wall_clock, body })
    }
}

impl Body {
    fn encode(&self, writer: &mut Writer) {
        match self {
            Self::Push(pushes) => {
                writer.byte(PUSH_TAG);
                writer.count(pushes.len());
                pushes.iter().for_each(|push| push.encode(writer));
            }
            Self::Digest(report) => {
                writer.byte(DIGEST_TAG);
                report.encode(writer);
            }
            Self::Summary(summary) => {
                writer.byte(SUMMARY_TAG);
                summary.encode(writer);
            }
            Self::WantDigest => writer.byte(WANT_DIGEST_TAG),
            Self::Ask(request) => {
                writer.byte(ASK_TAG);
                request.encode(writer);
            }
            Self::Answer(response) => {
                writer.byte(ANSWER_TAG);
                response.encode(writer);
            }
        }
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        let tag = reader.byte("a kind of message")?;
        Ok(match tag {
            PUSH_TAG => Self::Push(decode_pushed_writes(reader)?),

            // Replicas compare which writes they have.
            DIGEST_TAG => Self::Digest(Box::new(ReplicaReport::decode(reader)?)),
            SUMMARY_TAG => Self::Summary(Summary::decode(reader)?),
            WANT_DIGEST_TAG => Self::WantDigest,

            // In an exchange, one replica asks for the entries that it lacks, and another answers.
            ASK_TAG => Self::Ask(ExchangeRequest::decode(reader)?),
            ANSWER_TAG => Self::Answer(Box::new(ExchangeResponse::decode(reader)?)),

            _ => return Err(reader.expected("a kind of message")),
        })
    }
}

impl PushedWrite {
    fn encode(&self, writer: &mut Writer) {
        self.entry.encode(writer);
        writer.count(self.superseded.len());
        self.superseded.iter().for_each(|write_id| write_id.encode(writer));
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        let entry = Entry::decode(reader)?;
        let count = reader.count(WRITE_ID_BYTES_MIN, "the number of superseded writes")?;
        let superseded = decode_list(reader, count, WriteId::decode)?;
        Ok(Self { entry, superseded })
    }
}

impl ReplicaReport {
    fn encode(&self, writer: &mut Writer) {
        self.from.encode(writer);
        self.received_writes.encode(writer);
        encode_incarnations(writer, &self.incarnations);
        let joined_flag = if self.has_joined { JOINED_FLAG } else { 0 };
        let exchanged_flag = if self.has_exchanged_with_all { EXCHANGED_WITH_ALL_FLAG } else { 0 };
        writer.byte(joined_flag | exchanged_flag);
        encode_hash(writer, self.permanent_values_hash);
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        let sender = Author::decode(reader)?;
        let received_writes = WriteIdSet::decode(reader)?;

        // The list of all members' incarnations must include the sender's.
        let incarnations = decode_incarnations(reader)?;
        if incarnations.get(&sender.member) != Some(&sender.incarnation) {
            return Err(reader.expected("the incarnation of the sender"));
        }

        let flags = reader.byte("flags of the sender")?;
        if (flags & !KNOWN_FLAGS) != 0 {
            return Err(reader.expected("flags of the sender"));
        }
        let has_joined = (flags & JOINED_FLAG) != 0;
        let has_exchanged_with_all = (flags & EXCHANGED_WITH_ALL_FLAG) != 0;

        // This hash covers the sender's values that have no TTL.
        let permanent_values_hash = decode_hash(reader)?;
        Ok(Self::new(
            sender,
            received_writes,
            incarnations,
            has_joined,
            has_exchanged_with_all,
            permanent_values_hash,
        ))
    }
}

impl Summary {
    fn encode(&self, writer: &mut Writer) {
        let Self { hash, has_exchanged_with_all, permanent_values_hash } = *self;
        encode_hash(writer, hash);
        writer.byte(u8::from(has_exchanged_with_all));
        encode_hash(writer, permanent_values_hash);
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        let hash = decode_hash(reader)?;
        let has_exchanged_with_all =
            decode_bool(reader, "whether the sender has exchanged with all members")?;
        let permanent_values_hash = decode_hash(reader)?;
        Ok(Self::new(hash, has_exchanged_with_all, permanent_values_hash))
    }
}

impl ExchangeRequest {
    fn encode(&self, writer: &mut Writer) {
        self.exchange.encode(writer);
        writer.unsigned(self.step);
        self.query.encode(writer);
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        let exchange = ExchangeId::decode(reader)?;
        let step = reader.unsigned("a step")?;
        let question = ExchangeQuery::decode(reader)?;
        Ok(Self { exchange, step, query: question })
    }
}

impl ExchangeQuery {
    fn encode(&self, writer: &mut Writer) {
        match self {
            Self::Entries { known: known_writes, after: after_key } => {
                writer.byte(ENTRIES_TAG);
                known_writes.encode(writer);
                // Keys are never empty, so an empty key stands for None.
                writer.bytes(after_key.as_ref().map_or(&[], QualifiedKey::as_bytes));
            }
            Self::Nodes(merkle_trie_hashes) => {
                writer.byte(NODES_TAG);
                writer.count(merkle_trie_hashes.len());
                for (trie_path, hash) in merkle_trie_hashes {
                    trie_path.encode(writer);
                    encode_hash(writer, *hash);
                }
            }
        }
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        let error_label = "a kind of query";
        match reader.byte(error_label)? {
            // A request for the entries after a key, except the writes that the sender knows.
            ENTRIES_TAG => {
                let known_writes = WriteIdSet::decode(reader)?;
                let after_key = decode_optional_key(reader)?;
                Ok(Self::Entries { known: known_writes, after: after_key })
            }
            NODES_TAG => Ok(Self::Nodes(decode_trie_nodes(reader, decode_hash)?)),
            _ => Err(reader.expected(error_label)),
        }
    }
}

impl ExchangeResponse {
    fn encode(&self, writer: &mut Writer) {
        self.request_id().encode(writer);

        // Encode the responding server's state, then the data.
        self.server_report.encode(writer);
        self.server_clock_time.encode(writer);
        self.dropped_tombstones().encode(writer);
        self.requested_data.encode(writer);
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        // A server's response first identifies the request that it answers, then describes the
        // server, and ends with the requested data.
        let request_id = RequestId::decode(reader)?;
        let server_report = ReplicaReport::decode(reader)?;
        let server_clock_time = HybridTime::decode(reader)?;
        let dropped_tombstones = DroppedTombstones::decode(reader)?;
        let requested_data = ExchangeData::decode(reader)?;
        Ok(Self::new(
            request_id,
            server_report,
            server_clock_time,
            dropped_tombstones,
            requested_data,
        ))
    }
}

impl RequestId {
    fn encode(self, writer: &mut Writer) {
        self.requester.encode(writer);
        self.exchange_id.encode(writer);
        writer.unsigned(self.request_number);
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        // A request is identified by the replica that sent it (replicas are named by their `Author`
        // id), the exchange that it belongs to, and its number. Errors call that number a step.
        let requester = Author::decode(reader)?;
        let exchange_id = ExchangeId::decode(reader)?;
        let request_number = reader.unsigned("a step")?;
        Ok(Self { requester, exchange_id, request_number })
    }
}

impl DroppedTombstones {
    fn encode(&self, writer: &mut Writer) {
        encode_counters_by_author(writer, &self.highest_counters);
        writer.unsigned(self.count);
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        let highest_counters = decode_counters_by_author(reader)?;
        let count = reader.unsigned("the number of dropped entries")?;
        Ok(Self { highest_counters, count })
    }
}

impl ExchangeData {
    fn encode(&self, writer: &mut Writer) {
        match self {
            Self::Entries { entries, is_last } => {
                writer.byte(if *is_last { FINAL_ENTRIES_TAG } else { ENTRIES_TAG });
                writer.count(entries.len());
                entries.iter().for_each(|entry| entry.encode(writer));
            }
            Self::Nodes(nodes) => {
                writer.byte(NODES_TAG);
                writer.count(nodes.len());
                for (path, node) in nodes {
                    path.encode(writer);
                    node.encode(writer);
                }
            }
        }
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        // Entries are sent in chunks, and the final chunk has a tag of its own.
        let tag = reader.byte("a reply")?;
        match tag {
            ENTRIES_TAG | FINAL_ENTRIES_TAG => {
                let entries = decode_sorted_entries(reader)?;
                Ok(Self::Entries { entries, is_last: tag == FINAL_ENTRIES_TAG })
            }
            NODES_TAG => Ok(Self::Nodes(decode_trie_nodes(reader, TrieNode::decode)?)),
            _ => Err(reader.expected("a reply")),
        }
    }
}

impl TrieNode {
    fn encode(&self, writer: &mut Writer) {
        match self {
            Self::Branch(child_hashes) => {
                writer.byte(BRANCH_TAG);
                encode_child_hashes(writer, child_hashes);
            }
            Self::Leaf(keys) => {
                writer.byte(LEAF_TAG);
                writer.count(keys.len());
                keys.iter().for_each(|key| writer.bytes(key.as_bytes()));
            }
        }
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        match reader.byte("a node")? {
            BRANCH_TAG => Ok(Self::Branch(decode_child_hashes(reader)?)),
            LEAF_TAG => {
                let count = reader.count(KEY_BYTES_MIN, "the number of keys")?;
                Ok(Self::Leaf(decode_list(reader, count, decode_key)?))
            }
            _ => Err(reader.expected("a node")),
        }
    }
}

impl ExchangeId {
    fn encode(self, writer: &mut Writer) {
        writer.unsigned(self.start);
        writer.unsigned(self.number);
    }

    fn decode(reader: &mut Reader) -> DecodeResult<Self> {
        let start = reader.unsigned("the number of a start")?;
        let number = reader.unsigned("the number of an exchange")?;
        Ok(Self { start, number })
    }
}

fn decode_pushed_writes(reader: &mut Reader) -> DecodeResult<Vec<PushedWrite>> {
    // Given the minimum size of a write, the reader rejects a count too large for the input.
    let count = reader.count(PUSHED_WRITE_BYTES_MIN, "the number of writes")?;
    decode_list(reader, count, PushedWrite::decode)
}

fn decode_sorted_entries(reader: &mut Reader) -> DecodeResult<Vec<Entry>> {
    // Given the minimum size of an entry, the reader rejects a count too large for the input.
    let count = reader.count(ENTRY_BYTES_MIN, "the number of entries")?;

    let mut entries = Vec::new();
    for _ in 0..count {
        let previous = entries.last();
        let entry = Entry::decode_and_check_order(reader, previous)?;
        entries.push(entry);
    }
    Ok(entries)
}

fn encode_child_hashes(writer: &mut Writer, child_hashes: &[u128; FANOUT]) {
    // Most children are empty, so write a bitmap of the non-empty children, followed by their hashes.
    let mut non_empty_bitmap = 0_u16;
    for (index, hash) in child_hashes.iter().enumerate() {
        if *hash != EMPTY_NODE_HASH {
            non_empty_bitmap |= 1 << index;
        }
    }
    writer.raw(&non_empty_bitmap.to_be_bytes());
    for hash in child_hashes.iter().filter(|hash| **hash != EMPTY_NODE_HASH) {
        encode_hash(writer, *hash);
    }
}

fn decode_child_hashes(reader: &mut Reader) -> DecodeResult<Box<[u128; FANOUT]>> {
    // A bitmap marks the non-empty children. Only their hashes follow.
    let non_empty_bitmap = u16::from_be_bytes(decode_array(reader, "a mask of children")?);
    let mut child_hashes = Box::new([EMPTY_NODE_HASH; FANOUT]);
    for (index, hash) in child_hashes.iter_mut().enumerate() {
        let is_empty = (non_empty_bitmap & (1 << index)) == 0;
        if is_empty {
            continue;
        }
        *hash = decode_hash(reader)?;
        if *hash == EMPTY_NODE_HASH {
            return Err(reader.expected("the hash of a non-empty child"));
        }
    }
    Ok(child_hashes)
}

/// Decodes `count` elements, each with `decode_element`.
fn decode_list<T>(
    reader: &mut Reader,
    count: usize,
    decode_element: impl Fn(&mut Reader) -> DecodeResult<T>,
) -> DecodeResult<Vec<T>> {
    (0..count).map(|_| decode_element(reader)).collect()
}

/// Decodes a list of `(path, data)` pairs, one for each Merkle trie node in a message.
///
/// The function `decode_node` decodes the data of one pair.
fn decode_trie_nodes<T>(
    reader: &mut Reader,
    decode_node: impl Fn(&mut Reader) -> DecodeResult<T>,
) -> DecodeResult<Vec<(TriePath, T)>> {
    let count = reader.count(NODE_BYTES_MIN, "the number of nodes")?;
    if count > CRDT_TRIE_NODES_PER_MESSAGE_MAX {
        return Err(reader.expected("the number of nodes"));
    }
    decode_list(reader, count, |reader| Ok((TriePath::decode(reader)?, decode_node(reader)?)))
}

fn encode_hash(writer: &mut Writer, hash: u128) {
    writer.raw(&hash.to_be_bytes());
}

fn decode_hash(reader: &mut Reader) -> DecodeResult<u128> {
    Ok(u128::from_be_bytes(decode_array(reader, "a hash")?))
}

fn decode_array<const LENGTH: usize>(
    reader: &mut Reader,
    what: &'static str,
) -> DecodeResult<[u8; LENGTH]> {
    let bytes = reader.raw(LENGTH, what)?;
    Ok(bytes.as_ref().try_into().expect("the slice has the length of the array"))
}

/// Decodes an optional key. Keys are never empty, so the length 0 stands for None.
fn decode_optional_key(reader: &mut Reader) -> DecodeResult<Option<QualifiedKey>> {
    // Peek at the length prefix of the key.
    let mut lookahead = reader.clone();
    let key_length = lookahead.unsigned("a key")?;
    if key_length == 0 {
        *reader = lookahead;
        return Ok(None);
    }
    decode_key(reader).map(Some)
}
