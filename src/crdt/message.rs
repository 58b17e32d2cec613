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

/// A message between two replicas, with its sender and receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// Sender: its member id, and a number that grows each time it loses data.
    pub from: Author,
    /// Version of the sender's member list. A receiver with another version ignores the message.
    pub epoch: u64,
    /// Id of the member that receives the message.
    pub to: MemberId,
    /// Time at which the message was sent, on the sender's wall clock.
    pub wall: UnixMillis,
    /// Content of the message.
    pub body: Body,
}

/// Content of a message between two replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// New writes, which the sender pushes without a request.
    Push(Vec<PushedWrite>),
    /// Anti-entropy digest: the ids of all writes that the sender has received, without their values.
    Digest(Box<ReplicaReport>),
    /// Hash of the set of writes that the sender has received.
    Summary(Summary),
    /// Asks the receiver to send its [`Body::Digest`], the full list of its write ids.
    WantDigest,
    /// Request for entries that the sender lacks.
    Ask(ExchangeRequest),
    /// Response to a request for missing entries.
    Answer(Box<ExchangeResponse>),
}

/// Report of a replica: which writes it has received, and what it knows about the other members.
///
/// A replica sends this report for anti-entropy, and with each response to a request for missing entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaReport {
    /// Sender: its member id, and a number that grows each time it loses data.
    pub from: Author,
    /// Ids of all writes that the sender has received, even if they were overwritten since.
    pub coverage: WriteIdSet,
    /// Each member's incarnation, as far as the sender knows: a number that grows when the member loses data.
    pub incarnations: OrdMap<MemberId, Incarnation>,
    /// True if the sender has joined the cluster, and serves clients.
    pub has_joined: bool,
    /// True if the sender's data is whole: it has copied the missing entries from every other member.
    pub is_whole: bool,
    /// Hash of the sender's lasting values (those without a TTL), to detect diverged replicas.
    pub lasting: u128,
}

/// Short form of a [`ReplicaReport`], with a hash in place of the list of received writes.
///
/// A replica sends summaries only after it has joined the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Summary {
    /// Hash of the ids of the sender's received writes.
    ///
    /// It also covers each member's incarnation, a number that grows when the member loses data.
    pub hash: u128,
    /// True if the sender's data is whole: it has copied the missing entries from every other member.
    pub is_whole: bool,
    /// Hash of the sender's lasting values (those without a TTL), to detect diverged replicas.
    pub lasting: u128,
}

/// A new write that a replica pushes to other replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PushedWrite {
    /// The written key and value, or a tombstone for a delete.
    pub entry: Entry,
    /// Ids of earlier writes to the same key, which the receiver no longer needs to fetch.
    pub superseded: Vec<WriteId>,
}

/// Unique id of an exchange, in which one replica copies its missing entries from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExchangeId {
    /// Restart counter of the requesting member, which keeps ids unique across restarts.
    pub start: u64,
    /// Sequence number of the exchange, counted from 1 after each restart.
    pub number: u64,
}

/// Request for entries that the sender lacks. The sender retransmits it until it gets a response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExchangeRequest {
    /// Id of the exchange that this request belongs to.
    pub exchange: ExchangeId,
    /// Sequence number of this request among those with the same exchange id.
    pub step: u64,
    /// Data that the sender requests: a chunk of entries, or hash trie nodes.
    pub question: ExchangeQuery,
}

/// Identifies a request for missing entries, so that its response can refer to it.
#[derive(Clone, Copy)]
pub(super) struct RequestId {
    pub requester: Author,
    pub exchange_id: ExchangeId,
    /// Sequence number of the request within its exchange.
    pub request_number: u64,
}

/// Data that one replica requests from another to catch up: a chunk of entries, or hash trie nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ExchangeQuery {
    /// Asks for the next chunk of entries that the requester lacks, sorted by key.
    Entries {
        /// Ids of the writes that the response should leave out, usually because the requester has them.
        known: WriteIdSet,
        /// Key after which the chunk starts, or None to start at the first key.
        after: Option<QualifiedKey>,
    },
    /// Sends hashes of the requester's hash trie nodes, and asks for the receiver's nodes that differ.
    Nodes(Vec<(TriePath, u128)>),
}

/// Response to a request for missing entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExchangeResponse {
    /// Replica that sent the request: its member id, and a number that grows each time it loses data.
    pub asked_by: Author,
    /// Id of the exchange, copied from the request.
    pub exchange: ExchangeId,
    /// Sequence number of the request that this response answers.
    pub step: u64,
    /// Report of the responding replica: the writes that it has received, and what it knows of the members.
    pub image: ReplicaReport,
    /// Time on the responder's hybrid logical clock. None of its writes has a later timestamp.
    pub time: HybridTime,
    /// For each writing replica, the highest sequence number of its garbage-collected tombstones.
    ///
    /// A requester that lacks any write up to this number may have missed a delete.
    pub collected: OrdMap<Author, u64>,
    /// Total number of tombstones that the responder has dropped (garbage-collected).
    ///
    /// If the number grows between two responses, the requester may have missed a delete.
    pub dropped: u64,
    /// The requested entries or hash trie nodes.
    pub reply: ExchangeData,
}

/// Data that one replica returns to another that is catching up: a chunk of entries, or hash trie nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ExchangeData {
    /// Response to [`ExchangeQuery::Entries`].
    Entries {
        /// Entries, sorted by key.
        entries: Vec<Entry>,
        /// True if no more entries follow.
        is_last: bool,
    },
    /// Response to [`ExchangeQuery::Nodes`]: the hash trie nodes that differ between the two replicas.
    Nodes(Vec<(TriePath, TrieNode)>),
}

impl Envelope {
    pub(super) const fn member_list_version(&self) -> u64 {
        self.epoch
    }

    pub(super) const fn sender_wall_clock(&self) -> UnixMillis {
        self.wall
    }
}

impl ReplicaReport {
    pub(super) const fn new(
        sender: Author,
        received_writes: WriteIdSet,
        incarnations: OrdMap<MemberId, Incarnation>,
        has_joined: bool,
        has_exchanged_with_all: bool,
        permanent_values_hash: u128,
    ) -> Self {
        // Build the report with which a replica shows its peers how up to date it is. The report
        // has no values, only write ids and a hash, which the peers compare with their own.
        Self {
            from: sender,
            coverage: received_writes,
            incarnations,
            has_joined,
            is_whole: has_exchanged_with_all,
            lasting: permanent_values_hash,
        }
    }

    pub(super) const fn received_writes(&self) -> &WriteIdSet {
        &self.coverage
    }

    pub(super) const fn has_exchanged_with_all(&self) -> bool {
        self.is_whole
    }

    pub(super) const fn permanent_values_hash(&self) -> u128 {
        self.lasting
    }
}

impl Summary {
    pub(super) const fn new(
        writes_hash: u128,
        has_exchanged_with_all: bool,
        permanent_values_hash: u128,
    ) -> Self {
        // The field names are public API and can't change. A replica is "whole" once it has
        // exchanged data with all other members, and "lasting" values are permanent (have no TTL).
        Self { hash: writes_hash, is_whole: has_exchanged_with_all, lasting: permanent_values_hash }
    }

    /// Rebuilds the sender's full report from this summary and the receiver's own report.
    ///
    /// Both replicas must have received the same writes.
    pub(super) fn expand_to_report(
        self,
        sender: Author,
        own_report: ReplicaReport,
    ) -> ReplicaReport {
        ReplicaReport { from: sender, is_whole: self.is_whole, lasting: self.lasting, ..own_report }
    }
}

impl ExchangeId {
    pub(super) const fn new(restart_counter: u64, exchange_number: u64) -> Self {
        // The restart counter identifies the start of the process in which the exchange began.
        Self { start: restart_counter, number: exchange_number }
    }
}

impl ExchangeRequest {
    pub(super) const fn new(
        exchange: ExchangeId,
        request_number: u64,
        query: ExchangeQuery,
    ) -> Self {
        Self { exchange, step: request_number, question: query }
    }

    pub(super) const fn id(&self, requester: Author) -> RequestId {
        RequestId { requester, exchange_id: self.exchange, request_number: self.step }
    }

    pub(super) fn into_query(self) -> ExchangeQuery {
        self.question
    }
}

impl ExchangeResponse {
    /// Returns the id of the request that this response answers.
    pub(super) const fn request_id(&self) -> RequestId {
        RequestId {
            requester: self.asked_by,
            exchange_id: self.exchange,
            request_number: self.step,
        }
    }

    pub(super) fn is_from(&self, sender: Author) -> bool {
        self.server_report().from == sender
    }

    pub(super) const fn server_clock_time(&self) -> HybridTime {
        self.time
    }

    pub(super) const fn requested_data(&self) -> &ExchangeData {
        &self.reply
    }

    pub(super) const fn server_report(&self) -> &ReplicaReport {
        &self.image
    }

    /// Returns the entries in the response, or an empty slice for other kinds of responses.
    pub(super) fn entries(&self) -> &[Entry] {
        match &self.reply {
            ExchangeData::Entries { entries, .. } => entries,
            ExchangeData::Nodes(_) => &[],
        }
    }

    /// Returns the maximum of the responder's clock and the timestamps of all entries.
    pub(super) fn latest_time(&self) -> HybridTime {
        let entry_times = self.entries().iter().map(|entry| entry.stamp().time);
        entry_times.fold(self.time, HybridTime::max)
    }
}
