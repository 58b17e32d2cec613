//! Messages between replicas. `wire.rs` encodes them.
//!
//! Every message may be lost, repeated, reordered or late, even after both replicas have restarted.

use imbl::OrdMap;

use super::entry::Entry;
use super::stamp::{Author, Incarnation, MemberId, WriteId};
use super::trie::{TrieNode, TriePath};
use super::write_id_set::WriteIdSet;
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::UnixMillis;
use crate::core::types::hlc::HybridTime;

/// A message between two replicas, with its sender and receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// Replica that sent the message. A replica gets a new identity each time it loses its data.
    pub from: Author,
    /// Epoch (version number) of the sender's member list.
    ///
    /// The receiver ignores the message if its own list has another epoch.
    pub member_list_version: u64,
    /// Id of the member that receives the message.
    pub to: MemberId,
    /// Time at which the message was sent, on the sender's wall clock.
    pub sender_wall_clock: UnixMillis,
    /// Content of the message.
    pub body: Body,
}

/// Content of a message between two replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// New writes, which the sender pushes without a request.
    Push(Vec<PushedWrite>),
    /// Lists the ids of all writes that the sender has, so the receiver can see which it lacks.
    Digest(Box<ReplicaReport>),
    /// Hash of the set of writes that the sender has received.
    Summary(Summary),
    /// Asks the receiver to list the ids of all writes that it has, in a [`Body::Digest`].
    WantDigest,
    /// Asks the receiver for entries that the sender lacks.
    Ask(ExchangeRequest),
    /// Answers an `Ask` message with the requested data.
    Answer(Box<ExchangeResponse>),
}

/// Report in which a replica lists the writes that it has, and the member restarts it knows of.
///
/// Other replicas use the report to find the writes that they lack. It is sent on its own, and with
/// each response to a request for missing entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaReport {
    /// Replica that sent the report. A replica gets a new identity each time it loses its data.
    pub from: Author,
    /// Ids of all writes that the sender's data covers: every write that the sender has received,
    /// even if a later write has overwritten it.
    pub received_writes: WriteIdSet,
    /// Latest incarnation number that the sender knows for each member.
    ///
    /// A member's incarnation number grows each time the member restarts after losing data.
    pub incarnations: OrdMap<MemberId, Incarnation>,
    /// True if the sender has joined the cluster, and serves clients.
    pub has_joined: bool,
    /// True if the sender has caught up with every other member since it last lost its data.
    pub has_exchanged_with_all: bool,
    /// Hash of the sender's values that never expire. Replicas compare it to detect divergence.
    pub permanent_values_hash: u128,
}

/// Message with a hash of a replica's writes, so that a peer can cheaply check if it is in sync.
///
/// It is the short form of a [`ReplicaReport`]. A replica that is still joining sends none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Summary {
    /// Hash of the ids of all writes that the sender has.
    ///
    /// The hash also changes when the sender learns that a member has restarted without its data.
    pub hash: u128,
    /// True if the sender has caught up with every other member since it last lost its data.
    pub has_exchanged_with_all: bool,
    /// Hash of the sender's values that never expire. Replicas compare it to detect divergence.
    pub permanent_values_hash: u128,
}

/// A new write that a replica pushes to other replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PushedWrite {
    /// The written key and value, or a tombstone for a delete.
    pub entry: Entry,
    /// Ids of the older writes that the pushed write has overwritten.
    ///
    /// The receiver marks them as received, so that it never fetches them.
    pub superseded: Vec<WriteId>,
}

/// Unique id of an exchange, in which one replica copies its missing entries from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExchangeId {
    /// Number of the requester's process start. It grows with each restart, so that exchanges from
    /// before and after a restart have different ids.
    pub start: u64,
    /// Counts the exchanges (bulk fetches from a peer) since the requester started: 1, 2, 3, ...
    pub number: u64,
}

/// Request with which a replica fetches missing entries from a peer.
///
/// A series of these requests is called an exchange. Each is resent until a response arrives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExchangeRequest {
    /// Id of the exchange, that is, of the series of requests that this request belongs to.
    pub exchange: ExchangeId,
    /// Position of this request in its series of requests: step 0, step 1, and so on.
    pub step: u64,
    /// Query that says which data the sender wants from the receiver.
    pub query: ExchangeQuery,
}

/// Identifies a request for missing entries, so that its response can refer to it.
#[derive(Clone, Copy)]
pub(super) struct RequestId {
    pub requester: Author,
    pub exchange_id: ExchangeId,
    /// Position of the request in its series of requests to one peer, counted from 0.
    pub request_number: u64,
}

/// Query that a replica sends to a peer in order to catch up with that peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ExchangeQuery {
    /// Asks a peer for the next batch of entries that the sender lacks, in key order.
    Entries {
        /// Ids of the writes that the peer need not send, usually because the sender has them.
        known: WriteIdSet,
        /// Key after which the chunk starts, or None to start at the first key.
        after: Option<QualifiedKey>,
    },
    /// Asks a peer which parts of its Merkle trie differ from the sender's trie.
    ///
    /// Each item is the path of a subtree, with the sender's hash of that subtree.
    Nodes(Vec<(TriePath, u128)>),
}

/// Response to a request for missing entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExchangeResponse {
    /// Replica that sent the request. A replica gets a new identity each time it loses its data.
    pub asked_by: Author,
    /// Id of the exchange, copied from the request.
    pub exchange: ExchangeId,
    /// Step number of the request that is being answered, copied from that request.
    pub step: u64,
    /// Report in which the responding replica lists the ids of all writes that it has.
    pub server_report: ReplicaReport,
    /// Current time on the responding replica's clock. None of its stored writes is later.
    pub server_clock_time: HybridTime,
    /// Describes which tombstones the responding replica has garbage-collected.
    ///
    /// For example, `A: 7` means that replica A's write 7 left a tombstone that is now gone, and
    /// A's writes 1 to 6 may have too. A requester that lacks one of them may have missed a delete.
    pub collected: OrdMap<Author, u64>,
    /// Total number of tombstones that the responding replica has dropped (garbage-collected).
    ///
    /// A dropped tombstone can no longer be sent. So if the number grows between two responses, the
    /// requester may never learn of a delete.
    pub dropped: u64,
    /// Data that the request asked for.
    pub requested_data: ExchangeData,
}

/// Data that a replica returns to a peer that is catching up with it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ExchangeData {
    /// Next batch of the entries that the requesting replica lacks.
    Entries {
        /// Entries, sorted by key.
        entries: Vec<Entry>,
        /// True if no more entries follow.
        is_last: bool,
    },
    /// Nodes of the sender's Merkle trie that differ from the requester's, each with its path.
    Nodes(Vec<(TriePath, TrieNode)>),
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
        // A replica sends this report to show its peers how up to date it is.
        Self {
            from: sender,
            received_writes,
            incarnations,
            has_joined,
            has_exchanged_with_all,
            permanent_values_hash,
        }
    }
}

impl Summary {
    pub(super) const fn new(
        writes_hash: u128,
        has_exchanged_with_all: bool,
        permanent_values_hash: u128,
    ) -> Self {
        Self { hash: writes_hash, has_exchanged_with_all, permanent_values_hash }
    }

    /// Expands a peer's summary (a hash of its write ids) into a report that lists those ids.
    ///
    /// The ids are taken from `own_report`, so the peer's hash must equal this replica's hash.
    pub(super) fn expand_to_report(
        self,
        sender: Author,
        own_report: ReplicaReport,
    ) -> ReplicaReport {
        ReplicaReport {
            from: sender,
            has_exchanged_with_all: self.has_exchanged_with_all,
            permanent_values_hash: self.permanent_values_hash,
            ..own_report
        }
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
        Self { exchange, step: request_number, query }
    }
}

impl RequestId {
    pub(super) const fn new(requester: Author, request: &ExchangeRequest) -> Self {
        Self { requester, exchange_id: request.exchange, request_number: request.step }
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
        self.server_report.from == sender
    }

    /// Returns the entries in the response, or an empty slice for other kinds of responses.
    pub(super) fn entries(&self) -> &[Entry] {
        match &self.requested_data {
            ExchangeData::Entries { entries, .. } => entries,
            ExchangeData::Nodes(_) => &[],
        }
    }

    /// Returns the latest time in this response: its sender's clock, or an entry's timestamp.
    pub(super) fn latest_time(&self) -> HybridTime {
        let entry_times = self.entries().iter().map(|entry| entry.stamp().time);
        entry_times.fold(self.server_clock_time, HybridTime::max)
    }
}
