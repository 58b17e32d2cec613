//! Messages between replicas. `wire.rs` encodes them.
//!
//! Every message may be lost, repeated, reordered or late, even after both replicas have restarted.

use imbl::OrdMap;

use super::entry::Entry;
use super::stamp::{Author, Incarnation, MemberId, WriteId};
use super::trie::{TrieNode, TriePath};
use super::write_id_set::WriteIdSet;
use crate::clock::UnixMillis;
use crate::hlc::HybridTime;
use crate::kv::QualifiedKey;

/// A message with its sender and receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// Id of the sender and its incarnation, which changes when the sender loses data.
    pub from: Author,
    /// Number of the sender's member list. Members with different lists ignore each other.
    pub epoch: u64,
    /// Id of the member that receives the message.
    pub to: MemberId,
    /// Time at which the message was sent, on the sender's wall clock.
    pub wall: UnixMillis,
    /// Content of the message.
    pub body: Body,
}

/// Content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// New writes.
    Push(Vec<PushedWrite>),
    /// Exact list of the writes that the sender has received.
    Digest(Box<ReplicaReport>),
    /// Hash of the set of writes that the sender has received.
    Summary(Summary),
    /// Request for the exact list of the receiver's writes, because its hash has shown a difference.
    WantDigest,
    /// Request for data that the sender lacks.
    Ask(ExchangeRequest),
    /// Response to a request for missing data.
    Answer(Box<ExchangeResponse>),
}

/// Report of a replica: which writes it has received, and what it knows about the other members.
///
/// A replica sends this report regularly, and with each answer to a replica that fetches missing data.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaReport {
    /// Id of the sender and its incarnation, which changes when the sender loses data.
    pub from: Author,
    /// Writes that the sender has received, including those that newer writes replaced.
    pub coverage: WriteIdSet,
    /// For each member that the sender knows, a number that increases when the member loses data.
    pub incarnations: OrdMap<MemberId, Incarnation>,
    /// True if the sender accepts reads and writes. Before that, it must receive the other members' data.
    pub has_joined: bool,
    /// True if the sender has fetched missing data from every other member.
    ///
    /// If the sender restarts without its data, it must do so again.
    pub is_whole: bool,
    /// Hash of the sender's values that never expire. It is equal for all replicas with the same writes.
    pub lasting: u128,
}

/// Hash of the writes that a replica has received. It shows whether two replicas have the same writes.
///
/// A replica without data first fetches that of the others, and sends no summaries until then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Summary {
    /// Hash of the set of received writes. It also changes when a member restarts without its data.
    pub hash: u128,
    /// True if the sender has fetched missing data from every other member.
    ///
    /// If the sender restarts without its data, it must do so again.
    pub is_whole: bool,
    /// Hash of the sender's values that never expire. It is equal for all replicas with the same writes.
    pub lasting: u128,
}

/// New write that a replica sends to others without a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PushedWrite {
    /// Key with its newest write.
    pub entry: Entry,
    /// Earlier writes of the key that this one replaced. The receiver counts them as received too.
    pub superseded: Vec<WriteId>,
}

/// Identifier of a transfer of missing data. The replica that requests the data chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExchangeId {
    /// Number of the requesting member's current start. Each start has a greater number.
    pub start: u64,
    /// Number of the transfer. The requesting member counts its transfers from 1 after each start.
    pub number: u64,
}

/// Request for data that the sender lacks. It may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExchangeRequest {
    /// Transfer of missing data to which the request belongs.
    pub exchange: ExchangeId,
    /// Number of the request within the transfer.
    pub step: u64,
    /// Data that the sender asks for.
    pub question: ExchangeQuery,
}

/// Data that a request asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ExchangeQuery {
    /// Entries of writes that the asking replica lacks, sorted by key.
    Entries {
        /// Writes that the answer need not contain.
        known: WriteIdSet,
        /// Key after which the entries start; None for all keys.
        after: Option<QualifiedKey>,
    },
    /// Comparison of the two replicas' hash tries, to find the keys in which they differ.
    ///
    /// The list contains some nodes of the asking replica's trie, with their hashes. The answer contains
    /// those nodes that have a different hash in the trie of the answering replica.
    Nodes(Vec<(TriePath, u128)>),
}

/// Response to a request for missing data.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExchangeResponse {
    /// Id and incarnation of the member that sent the request.
    ///
    /// The incarnation changes when the member loses data. It then ignores answers to earlier requests.
    pub asked_by: Author,
    /// Transfer of missing data to which the answer belongs.
    pub exchange: ExchangeId,
    /// Number of the request within the transfer.
    pub step: u64,
    /// Writes that the answering replica has, and what it knows about the other members.
    pub image: ReplicaReport,
    /// Hybrid clock of the answering replica. It is at least as late as every write that this replica has.
    pub time: HybridTime,
    /// For each author of writes, the number of its newest delete that members have dropped from memory.
    ///
    /// Dropped deletes cannot be sent any more. If the requesting replica lacks this write or an earlier one
    /// of the author, it may have missed a delete.
    pub collected: OrdMap<Author, u64>,
    /// Number of entries that the answering replica has dropped from memory so far.
    ///
    /// If it increases during a transfer, the requesting replica may have to start again.
    pub dropped: u64,
    /// Part of the requested data.
    pub reply: ExchangeData,
}

/// Data in the response to a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ExchangeData {
    /// Response to [`ExchangeQuery::Entries`].
    Entries {
        /// Entries, sorted by key.
        entries: Vec<Entry>,
        /// True if no more entries follow.
        is_last: bool,
    },
    /// Response to [`ExchangeQuery::Nodes`]: nodes of the answering replica's hash trie.
    ///
    /// It contains only those that have a different hash in the trie of the asking replica.
    Nodes(Vec<(TriePath, TrieNode)>),
}
