//! Encodes and decodes the messages between replicas. `docs/design/crdt.md` shows the bytes of each
//! message.
//!
//! Format, with the primitives of [`crate::codec`]; a *hash* has 16 bytes:
//!
//! ```text
//! from: author   epoch   to: fixed   wall clock (ms)   type: byte, then
//!     1 push         count, each: entry, replaced writes: count, each: author, number
//!     2 digest       report
//!     3 ask          exchange, step, then 1, coverage, key after which to start (or length 0)
//!                                      or 2, count, each: path, hash
//!     4 answer       author that asked, exchange, step, report, hybrid time: wall, logical
//!                    last dropped, number of dropped entries, reply
//!     5 summary      hash, is whole: byte, hash of the values without a deadline
//!     6 want digest  nothing
//! author: member: fixed, incarnation
//! entry: key, hybrid time: wall, logical, author, number of the write, deadline (ms): optional,
//!     length of the value; unless it is 0: hash of the value, 0 or 1: byte, after 1 the value
//! coverage: count, each: author, count, each: distance from the least possible start, length - 1
//! report: author, coverage, incarnations: count, each: member: fixed, incarnation
//!     flags: byte (1 joined, 2 whole), hash of the values without a deadline
//! exchange: start number of the asker, number of the exchange
//! last dropped: count, each: author, number of the write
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
use super::journal::{
    read_incarnations, read_last_dropped, write_incarnations, write_last_dropped,
};
use super::message::{
    Body, Envelope, ExchangeData, ExchangeId, ExchangeQuery, ExchangeRequest, ExchangeResponse,
    PushedWrite, ReplicaReport, Summary,
};
use super::stamp::{Author, MemberId, WriteId};
use super::trie::{FANOUT, TrieNode, TriePath};
use super::write_id_set::WriteIdSet;
use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer};
use crate::hlc::HybridTime;
use crate::kv::QualifiedKey;
use crate::kv::wire::decode_key;
use crate::limits::CRDT_PATHS_MAX;

type Decoded<T> = Result<T, DecodeError>;

// Types of messages.
const PUSH: u8 = 1;
const DIGEST: u8 = 2;
const ASK: u8 = 3;
const ANSWER: u8 = 4;
const SUMMARY: u8 = 5;
const WANT_DIGEST: u8 = 6;

// Types of requests and replies in an exchange.
const ENTRIES: u8 = 1;
const NODES: u8 = 2;
const LAST_ENTRIES: u8 = 3;

// Types of nodes in the hash trie.
const BRANCH: u8 = 1;
const LEAF: u8 = 2;

// Minimum encoded sizes in bytes. Before a list is decoded, its length is checked: the rest of the message
// must have room for so many elements.
const PUSHED_BYTES_MIN: usize = 19;
const ENTRY_BYTES_MIN: usize = 18;
const NODE_BYTES_MIN: usize = 11;
const WRITE_ID_BYTES_MIN: usize = 10;
const KEY_BYTES_MIN: usize = 4;

impl Envelope {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        // Sender, number of its member list, receiver, and time of sending.
        self.from.encode(&mut writer);
        writer.unsigned(self.epoch);
        writer.fixed(self.to.0);
        writer.unsigned(self.wall.0);

        // The byte before the body names the type of the message.
        match &self.body {
            Body::Push(pushes) => {
                writer.byte(PUSH);
                writer.count(pushes.len());
                pushes.iter().for_each(|push| push.encode(&mut writer));
            }
            Body::Digest(report) => {
                writer.byte(DIGEST);
                report.encode(&mut writer);
            }
            Body::Summary(summary) => {
                writer.byte(SUMMARY);
                summary.encode(&mut writer);
            }
            Body::WantDigest => writer.byte(WANT_DIGEST),
            Body::Ask(request) => {
                writer.byte(ASK);
                request.encode(&mut writer);
            }
            Body::Answer(answer) => {
                writer.byte(ANSWER);
                answer.encode(&mut writer);
            }
        }
        writer.finish()
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// If the bytes are not a valid message.
    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        // Replicas exchange these messages. `epoch` is the number of the sender's member list, because
        // replicas with different lists ignore each other.
        let mut reader = Reader::new(bytes);
        let from = Author::decode(&mut reader)?;
        let epoch = reader.unsigned("an epoch")?;
        let to = MemberId(reader.fixed("a member")?);
        let wall = UnixMillis(reader.unsigned("a wall clock")?);

        let body = match reader.byte("a kind of message")? {
            // New writes.
            PUSH => {
                let count = reader.count(PUSHED_BYTES_MIN, "the number of writes")?;
                Body::Push(read_list(&mut reader, count, PushedWrite::decode)?)
            }
            // List of all writes that the sender has, a hash of this list, and a request for the list.
            DIGEST => Body::Digest(Box::new(ReplicaReport::decode(&mut reader)?)),
            SUMMARY => Body::Summary(Summary::decode(&mut reader)?),
            WANT_DIGEST => Body::WantDigest,
            // Request for missing data, and the answer.
            ASK => Body::Ask(ExchangeRequest::decode(&mut reader)?),
            ANSWER => Body::Answer(Box::new(ExchangeResponse::decode(&mut reader)?)),
            _ => return Err(reader.expected("a kind of message")),
        };
        // Each message has exactly one encoding, so further bytes are an error.
        reader.finish("the end of the message")?;
        Ok(Self { from, epoch, to, wall, body })
    }
}

impl PushedWrite {
    fn encode(&self, writer: &mut Writer) {
        self.entry.encode(writer);
        writer.count(self.superseded.len());
        for write in &self.superseded {
            write.author.encode(writer);
            writer.unsigned(write.counter);
        }
    }

    fn decode(reader: &mut Reader) -> Decoded<Self> {
        let entry = Entry::decode(reader)?;
        let count = reader.count(WRITE_ID_BYTES_MIN, "the number of superseded writes")?;
        let superseded = read_list(reader, count, |reader| {
            let author = Author::decode(reader)?;
            Ok(WriteId { author, counter: WriteId::decode_counter(reader)? })
        })?;
        Ok(Self { entry, superseded })
    }
}

impl ReplicaReport {
    fn encode(&self, writer: &mut Writer) {
        self.from.encode(writer);
        self.coverage.encode(writer);
        write_incarnations(writer, &self.incarnations);
        writer.byte(u8::from(self.has_joined) | u8::from(self.is_whole) << 1);
        writer.raw(&self.lasting.to_be_bytes());
    }

    fn decode(reader: &mut Reader) -> Decoded<Self> {
        // A replica reports which writes it has received (its *coverage*). For each member, it also reports a
        // number that increases when the member loses data (its *incarnation*).
        let from = Author::decode(reader)?;
        let coverage = WriteIdSet::decode(reader)?;
        let incarnations = read_incarnations(reader)?;
        if incarnations.get(&from.member) != Some(&from.incarnation) {
            return Err(reader.expected("the incarnation of the sender"));
        }
        // Bit 0 shows whether the sender accepts reads, and bit 1 whether it has fetched missing data from
        // all other members. The other bits must be 0.
        let flags = reader.byte("flags of the sender")?;
        if flags > 3 {
            return Err(reader.expected("flags of the sender"));
        }
        let has_joined = flags & 1 != 0;
        let is_whole = flags & 2 != 0;
        // Hash of all values that never expire (*lasting* values).
        let lasting = read_hash(reader)?;
        Ok(Self { from, coverage, incarnations, has_joined, is_whole, lasting })
    }
}

impl Summary {
    fn encode(&self, writer: &mut Writer) {
        writer.raw(&self.hash.to_be_bytes());
        writer.byte(u8::from(self.is_whole));
        writer.raw(&self.lasting.to_be_bytes());
    }

    fn decode(reader: &mut Reader) -> Decoded<Self> {
        let hash = read_hash(reader)?;
        let is_whole = match reader.byte("whether the sender is whole")? {
            0 => false,
            1 => true,
            _ => return Err(reader.expected("whether the sender is whole")),
        };
        Ok(Self { hash, is_whole, lasting: read_hash(reader)? })
    }
}

impl ExchangeRequest {
    fn encode(&self, writer: &mut Writer) {
        // A replica that lacks data sends several such requests to another one. `exchange` is their common
        // id, and `step` the number of this request.
        self.exchange.encode(writer);
        writer.unsigned(self.step);
        match &self.question {
            // Request entries in the order of their keys. The other replica leaves out `known` writes.
            ExchangeQuery::Entries { known, after } => {
                writer.byte(ENTRIES);
                known.encode(writer);
                // Keys are never empty, so an empty one stands for None.
                writer.bytes(after.as_ref().map_or(&[], QualifiedKey::as_bytes));
            }
            // Compare the keys of both replicas. Each stores its keys in a hash trie. The request contains the
            // hashes of some nodes in the sender's trie, with the paths to these nodes.
            ExchangeQuery::Nodes(nodes) => {
                writer.byte(NODES);
                writer.count(nodes.len());
                for (path, hash) in nodes {
                    path.encode(writer);
                    writer.raw(&hash.to_be_bytes());
                }
            }
        }
    }

    fn decode(reader: &mut Reader) -> Decoded<Self> {
        // A replica that lacks data sends several such requests to another one. `exchange` is their common
        // id, and `step` the number of this request.
        let exchange = ExchangeId::decode(reader)?;
        let step = reader.unsigned("a step")?;
        let question = match reader.byte("a question")? {
            // Request for entries, except those of `known` writes.
            ENTRIES => {
                let known = WriteIdSet::decode(reader)?;
                ExchangeQuery::Entries { known, after: read_optional_key(reader)? }
            }
            // Request to compare the keys of both replicas. Each stores its keys in a hash trie. The request
            // contains the hashes of some nodes in the sender's trie, with the paths to these nodes.
            NODES => {
                let count = read_node_count(reader)?;
                let read_node =
                    |reader: &mut _| Ok((TriePath::decode(reader)?, read_hash(reader)?));
                ExchangeQuery::Nodes(read_list(reader, count, read_node)?)
            }
            _ => return Err(reader.expected("a question")),
        };
        Ok(Self { exchange, step, question })
    }
}

impl ExchangeResponse {
    fn encode(&self, writer: &mut Writer) {
        // A replica that lacks data sends several requests to another one. This is the answer to one of them.
        // It first names the request: its sender, the common id of all requests, and the number of this one.
        self.asked_by.encode(writer);
        self.exchange.encode(writer);
        writer.unsigned(self.step);

        // State of the answering replica: a report of the writes that it has, and its clock.
        self.image.encode(writer);
        self.time.encode(writer);

        // Deletes that it has dropped from memory, so that it cannot send them: the newest one of each
        // author, and their number.
        write_last_dropped(writer, &self.collected);
        writer.unsigned(self.dropped);

        // Requested data: entries, or nodes of the hash trie with which both replicas compare their keys.
        match &self.reply {
            ExchangeData::Entries { entries, is_last } => {
                writer.byte(if *is_last { LAST_ENTRIES } else { ENTRIES });
                writer.count(entries.len());
                entries.iter().for_each(|entry| entry.encode(writer));
            }
            ExchangeData::Nodes(nodes) => {
                writer.byte(NODES);
                writer.count(nodes.len());
                for (path, node) in nodes {
                    path.encode(writer);
                    node.encode(writer);
                }
            }
        }
    }

    fn decode(reader: &mut Reader) -> Decoded<Self> {
        // A replica that lacks data sends several requests to another one. This is the answer to one of them.
        Ok(Self {
            // Sender of the request, common id of all requests, and number of this one.
            asked_by: Author::decode(reader)?,
            exchange: ExchangeId::decode(reader)?,
            step: reader.unsigned("a step")?,
            // State of the answering replica: the writes that it has, and its clock.
            image: ReplicaReport::decode(reader)?,
            time: HybridTime::decode(reader)?,
            // Deletes that it has dropped from memory, so that it cannot send them: the newest one of
            // each author, and their number.
            collected: read_last_dropped(reader)?,
            dropped: reader.unsigned("the number of dropped entries")?,
            // Requested data.
            reply: ExchangeData::decode(reader)?,
        })
    }
}

impl ExchangeData {
    fn decode(reader: &mut Reader) -> Decoded<Self> {
        // This is the answer to a replica that lacks data. It contains entries, or nodes of the hash trie
        // with which both replicas compare their keys.
        let kind = reader.byte("a reply")?;
        match kind {
            ENTRIES | LAST_ENTRIES => {
                let mut entries = Vec::new();
                for _ in 0..reader.count(ENTRY_BYTES_MIN, "the number of entries")? {
                    entries.push(Entry::decode_after(reader, entries.last())?);
                }
                Ok(Self::Entries { entries, is_last: kind == LAST_ENTRIES })
            }
            NODES => {
                let count = read_node_count(reader)?;
                let read_node =
                    |reader: &mut _| Ok((TriePath::decode(reader)?, TrieNode::decode(reader)?));
                Ok(Self::Nodes(read_list(reader, count, read_node)?))
            }
            _ => Err(reader.expected("a reply")),
        }
    }
}

impl TrieNode {
    fn encode(&self, writer: &mut Writer) {
        // Two replicas compare their keys by a hash trie. A node contains the hashes of its children, or a
        // few keys.
        match self {
            Self::Branch(hashes) => {
                writer.byte(BRANCH);
                // Most branches have empty children, with the hash 0. To save bytes, one bit for each
                // child shows whether its hash follows.
                let mut non_empty_children = 0_u16;
                for (child, hash) in hashes.iter().enumerate() {
                    non_empty_children |= u16::from(*hash != 0) << child;
                }
                writer.raw(&non_empty_children.to_be_bytes());
                for hash in hashes.iter().filter(|hash| **hash != 0) {
                    writer.raw(&hash.to_be_bytes());
                }
            }
            Self::Leaf(keys) => {
                writer.byte(LEAF);
                writer.count(keys.len());
                keys.iter().for_each(|key| writer.bytes(key.as_bytes()));
            }
        }
    }

    fn decode(reader: &mut Reader) -> Decoded<Self> {
        // Two replicas compare their keys by a hash trie. A node contains the hashes of its children, or a
        // few keys.
        match reader.byte("a node")? {
            BRANCH => {
                // One bit for each child shows whether its hash follows. The others are empty.
                let mask = reader.raw(2, "a mask of children")?;
                let mask = u16::from_be_bytes(mask.as_ref().try_into().expect("2 bytes"));
                let mut hashes = Box::new([0; FANOUT]);
                for child in (0..FANOUT).filter(|child| mask >> child & 1 == 1) {
                    hashes[child] = read_hash(reader)?;
                    if hashes[child] == 0 {
                        return Err(reader.expected("the hash of a non-empty child"));
                    }
                }
                Ok(Self::Branch(hashes))
            }
            LEAF => {
                let count = reader.count(KEY_BYTES_MIN, "the number of keys")?;
                Ok(Self::Leaf(read_list(reader, count, decode_key)?))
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

    fn decode(reader: &mut Reader) -> Decoded<Self> {
        let start = reader.unsigned("the number of a start")?;
        Ok(Self { start, number: reader.unsigned("the number of an exchange")? })
    }
}

/// Reads a list of `count` elements. The function `read` reads one of them.
fn read_list<T>(
    reader: &mut Reader,
    count: usize,
    read: impl Fn(&mut Reader) -> Decoded<T>,
) -> Decoded<Vec<T>> {
    (0..count).map(|_| read(reader)).collect()
}

/// Reads the number of hash trie nodes in a message. More than [`CRDT_PATHS_MAX`] are an error.
fn read_node_count(reader: &mut Reader) -> Decoded<usize> {
    let count = reader.count(NODE_BYTES_MIN, "the number of nodes")?;
    if count > CRDT_PATHS_MAX {
        return Err(reader.expected("the number of nodes"));
    }
    Ok(count)
}

fn read_hash(reader: &mut Reader) -> Decoded<u128> {
    let bytes = reader.raw(16, "a hash")?;
    Ok(u128::from_be_bytes(bytes.as_ref().try_into().expect("16 bytes")))
}

/// Reads a key, or None if its length is 0. Keys are never empty.
fn read_optional_key(reader: &mut Reader) -> Decoded<Option<QualifiedKey>> {
    // A key begins with its length. Look at the length first, without advancing `reader`.
    let mut after_length = reader.clone();
    if after_length.unsigned("a key")? == 0 {
        *reader = after_length;
        return Ok(None);
    }
    decode_key(reader).map(Some)
}
