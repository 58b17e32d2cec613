//! Exchange: copies everything that one replica (the *requester*) lacks from another (the *server*).
//!
//! 1. The requester sends the ids of the writes that it has. The server returns the entries of all other
//!    writes in chunks, sorted by key. It stores nothing between two requests.
//! 2. If the server has dropped tombstones that the requester may need, both compare their hash tries. The
//!    requester thereby finds its entries that the server once received, but no longer stores. It then
//!    requests the writes since the first response, and drops those entries at the end.
//! 3. At the end, every write that the server reported in its first response counts as received. Later
//!    chunks contain those writes or newer ones.
//!
//! A replica that has joined merges the entries as they arrive. Others buffer them until the exchange is
//! complete. The exchange restarts if the server has lost its data, or has dropped more tombstones that the
//! requester may need.
//!
//! During the exchange, the requester ignores pushes of writes that the server has reported. The server
//! may have dropped such a write, and the exchange delivers those that remain.
//!
//! # Writes from the future
//! If a response contains a timestamp that is too far in the future, the exchange cannot be completed: that
//! write may have replaced others on the server. The requester merges the other entries, and postpones the
//! future ones. If their time comes during a further exchange that began without them, that exchange
//! restarts. Otherwise, writes that it never requested would count as received.

use imbl::Vector;

use super::entry::{ENTRY_OVERHEAD_BYTES, Entry};
use super::message::{
    ExchangeData, ExchangeId, ExchangeQuery, ExchangeRequest, ExchangeResponse, ReplicaReport,
};
use super::rule::{DroppedTombstones, ReplicaState};
use super::stamp::{Author, MemberId, WriteId};
use super::trie::{Trie, TrieNode, TriePath};
use super::trie_comparison::TrieComparison;
use super::write_id_set::WriteIdSet;
use crate::hlc::HybridTime;
use crate::kv::QualifiedKey;
use crate::limits::CRDT_TRIE_NODES_PER_MESSAGE_MAX;

/// Progress of a replica that copies its missing entries from another replica, the *server*.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Exchange {
    pub id: ExchangeId,
    pub server: MemberId,
    /// Writes that the serving replica need not send.
    ///
    /// This replica already has them, or has postponed them because their timestamps are in the future.
    excluded_writes: WriteIdSet,
    /// Sequence number of the current request.
    request_number: u64,
    /// State that the serving replica reported in its first response, or None until that response arrives.
    server_at_start: Option<ServerState>,
    /// Last key that the server has sent. The next chunk continues after this key.
    last_received_key: Option<QualifiedKey>,
    /// Entries received before this replica has joined the cluster. They are merged when all have arrived.
    buffered_entries: Vector<Entry>,
    phase: Phase,
    /// Local entries that the serving replica has deleted. They are removed when the copying is complete.
    deleted_on_server: Vector<Entry>,
}

/// Phase of an exchange, in which one replica copies its missing entries from another.
///
/// Most exchanges need only the first phase.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The requester copies the entries that it lacks.
    CopyEntries,
    /// Both replicas compare their keys, to find deletes whose tombstones were garbage-collected.
    CompareKeys(TrieComparison),
    /// The requester copies the writes that the serving replica has received since its first response.
    CopyWritesSinceStart,
}

/// State of the replica from which entries are copied, as reported in each of its responses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ServerState {
    report: ReplicaReport,
    dropped_tombstones: DroppedTombstones,
}

/// Next action of a replica that copies missing entries, after it has handled a response.
pub(super) enum NextStep {
    SendNextRequest,
    /// Start to copy the missing entries again from the beginning.
    Restart,
    /// Finish copying, because no more entries are needed.
    Complete,
}

impl Exchange {
    /// Prepares to copy all writes except `excluded_writes` from the member `server`.
    pub fn new(id: ExchangeId, server: MemberId, excluded_writes: WriteIdSet) -> Self {
        Self {
            id,
            server,
            excluded_writes,
            request_number: 0,
            server_at_start: None,
            last_received_key: None,
            buffered_entries: Vector::new(),
            phase: Phase::CopyEntries,
            deleted_on_server: Vector::new(),
        }
    }

    /// Returns the next request to send to the replica from which entries are copied.
    pub fn current_request(&self, state: &ReplicaState) -> ExchangeRequest {
        let query = match &self.phase {
            Phase::CopyEntries => self.next_chunk_query(self.excluded_writes.clone()),
            Phase::CompareKeys(comparison) => {
                // Send hashes of the local Merkle trie. The server returns the nodes that differ.
                let node_hashes =
                    comparison.next_nodes(state.map.trie(), CRDT_TRIE_NODES_PER_MESSAGE_MAX);
                ExchangeQuery::Nodes(node_hashes)
            }
            Phase::CopyWritesSinceStart => {
                // The first phase has copied all writes that the server had at the start.
                let mut excluded_writes = self.excluded_writes.clone();
                excluded_writes.insert_all(self.server_at_start().received_writes());
                self.next_chunk_query(excluded_writes)
            }
        };
        ExchangeRequest::new(self.id, self.request_number, query)
    }

    fn next_chunk_query(&self, excluded_writes: WriteIdSet) -> ExchangeQuery {
        ExchangeQuery::Entries { known: excluded_writes, after: self.last_received_key.clone() }
    }

    /// Returns true if `response` answers the request that this replica is waiting on.
    pub fn expects(&self, response: &ExchangeResponse) -> bool {
        response.exchange == self.id
            && response.step == self.request_number
            && response.server_report().from.member == self.server
    }

    /// Returns true if this replica has asked the server to skip a write that it needs from that server.
    pub fn excludes_needed_write(
        &self,
        own_writes: &WriteIdSet,
        server_writes: &WriteIdSet,
    ) -> bool {
        let excluded_but_missing = self.excluded_writes.difference(own_writes);
        excluded_but_missing.overlaps(server_writes)
    }

    /// Returns true if the serving replica already had the write when it sent its first response.
    pub fn includes(&self, write_id: WriteId) -> bool {
        let Some(server) = &self.server_at_start else { return false };
        server.received_writes().contains(write_id)
    }

    /// Processes a response with entries or hash trie nodes, and returns what this replica must do next.
    ///
    /// The caller must first check that the response's timestamps are not too far in the future.
    pub fn handle_response(
        &mut self,
        state: &mut ReplicaState,
        response: ExchangeResponse,
    ) -> NextStep {
        let (server, data) = split_response(response);
        let server_at_start = self.server_at_start.get_or_insert_with(|| server.clone());

        // A server that has lost its data restarts as a new incarnation, and cannot send the rest.
        let has_new_incarnation = server.report.from != server_at_start.report.from;
        if has_new_incarnation {
            return NextStep::Restart;
        }
        // A server that is still joining may hold deleted values, so stop requesting its entries.
        if state.must_ignore_entries_from(&server.report) {
            return NextStep::Complete;
        }

        let has_dropped_more_tombstones =
            server.dropped_tombstones.count != server_at_start.dropped_tombstones.count;
        self.request_number += 1;
        let next_step = match data {
            ExchangeData::Entries { entries, is_last } => {
                self.receive_entries(state, entries);
                if is_last { self.finish_copying(state) } else { NextStep::SendNextRequest }
            }
            ExchangeData::Nodes(nodes) => self.compare_keys(state.map.trie(), nodes, &server),
        };

        // Restart if the server has dropped a tombstone meanwhile that this replica may still need.
        if has_dropped_more_tombstones && server.may_have_dropped_tombstone_unseen_by(state) {
            return NextStep::Restart;
        }
        next_step
    }

    /// Finishes copying from another replica: merges the buffered entries, and applies its deletes.
    pub fn complete(self, state: &mut ReplicaState) {
        let server = self.server_at_start();
        // Ignore the entries of a server that is still joining: they may include deleted values.
        if !state.must_ignore_entries_from(&server.report) {
            for entry in &self.buffered_entries {
                state.merge_entry(entry);
            }
        }

        // In either case, record that this replica has synchronized with the server.
        state.complete_exchange(
            &server.report,
            &server.dropped_tombstones,
            &self.deleted_on_server,
        );
    }

    /// Merges a chunk of entries, or buffers it if this replica has not joined the cluster yet.
    fn receive_entries(&mut self, state: &mut ReplicaState, entries: Vec<Entry>) {
        if let Some(last) = entries.last() {
            self.last_received_key = Some(last.key());
        }
        if state.has_joined {
            for entry in &entries {
                state.merge_entry(entry);
            }
        } else {
            // A joining replica merges all entries at once, when the exchange is complete.
            self.buffered_entries.extend(entries);
        }
    }

    /// Chooses the next step after the last chunk of entries has arrived.
    fn finish_copying(&mut self, state: &ReplicaState) -> NextStep {
        // The copy of the writes since the start is the last phase of an exchange.
        if self.phase == Phase::CopyWritesSinceStart {
            return NextStep::Complete;
        }
        // A replica without entries cannot hold a value that the server has deleted.
        if state.map.is_empty() {
            return NextStep::Complete;
        }

        // The server cannot send tombstones that it has dropped. Compare keys to find those deletes.
        if self.server_at_start().may_have_dropped_tombstone_unseen_by(state) {
            self.phase = Phase::CompareKeys(TrieComparison::new());
            return NextStep::SendNextRequest;
        }
        NextStep::Complete
    }

    /// Compares nodes of the server's hash trie with the local trie, to find keys that the server deleted.
    fn compare_keys(
        &mut self,
        own_trie: &Trie,
        server_nodes: Vec<(TriePath, TrieNode)>,
        latest_server_state: &ServerState,
    ) -> NextStep {
        let Phase::CompareKeys(comparison) = &mut self.phase else {
            return NextStep::SendNextRequest;
        };
        let differing_leaves =
            comparison.handle_nodes(own_trie, CRDT_TRIE_NODES_PER_MESSAGE_MAX, server_nodes);
        let is_comparison_over = comparison.is_over();

        for (path, server_keys) in differing_leaves {
            self.record_deleted_entries(own_trie.entries(path), &server_keys);
        }
        if !is_comparison_over {
            return NextStep::SendNextRequest;
        }
        self.finish_comparing(latest_server_state)
    }

    /// Chooses the next step after both replicas have compared all their keys.
    ///
    /// The comparison misses a deleted key that the server has written again in the meantime. The requester
    /// must then copy that new write, to replace its old value.
    fn finish_comparing(&mut self, latest_server_state: &ServerState) -> NextStep {
        // Copy the writes that the server has received since the exchange began. One of those
        // writes may have recreated a deleted key, whose old value this replica still holds.
        let writes_at_start = self.server_at_start().received_writes();
        let has_new_writes = !latest_server_state.received_writes().is_subset(writes_at_start);
        if has_new_writes {
            self.phase = Phase::CopyWritesSinceStart;
            self.last_received_key = None;
            return NextStep::SendNextRequest;
        }
        NextStep::Complete
    }

    /// Marks local entries for removal if the serving replica once received them, but now lacks their keys.
    fn record_deleted_entries(&mut self, own_entries: Vec<&Entry>, server_keys: &[QualifiedKey]) {
        for entry in own_entries {
            let was_received_by_server =
                self.server_at_start().received_writes().contains(entry.write_id());
            let is_stored_on_server = server_keys.contains(&entry.key());
            if was_received_by_server && !is_stored_on_server {
                self.deleted_on_server.push_back(entry.clone());
            }
        }
    }

    fn server_at_start(&self) -> &ServerState {
        self.server_at_start.as_ref().expect("the server's first response has arrived")
    }
}

impl ServerState {
    const fn received_writes(&self) -> &WriteIdSet {
        self.report.received_writes()
    }

    /// Returns true if the server may have garbage-collected a tombstone that the requester never received.
    fn may_have_dropped_tombstone_unseen_by(&self, requester: &ReplicaState) -> bool {
        let unseen_writes = self.received_writes().difference(&requester.received_writes);
        self.dropped_tombstones.may_include_any(&unseen_writes)
    }
}

impl ExchangeResponse {
    /// Creates the response to a replica's request for missing entries.
    pub(super) fn new(
        requester: Author,
        exchange: ExchangeId,
        request_number: u64,
        server_report: ReplicaReport,
        server_clock_time: HybridTime,
        dropped_tombstones: DroppedTombstones,
        requested_data: ExchangeData,
    ) -> Self {
        // The public fields keep their older names for compatibility.
        Self {
            asked_by: requester,
            exchange,
            step: request_number,
            image: server_report,
            time: server_clock_time,
            collected: dropped_tombstones.highest_counters,
            dropped: dropped_tombstones.count,
            reply: requested_data,
        }
    }
}

/// Splits a response into the state of the responding replica and the requested data.
fn split_response(response: ExchangeResponse) -> (ServerState, ExchangeData) {
    // The public fields keep their older names for compatibility.
    let ExchangeResponse {
        image: report, collected: highest_counters, dropped: count, reply, ..
    } = response;
    let dropped_tombstones = DroppedTombstones { highest_counters, count };
    (ServerState { report, dropped_tombstones }, reply)
}

/// Builds the response to another replica's request for missing entries or hash trie nodes.
pub(super) fn respond(
    state: &ReplicaState,
    clock_time: HybridTime,
    requester: Author,
    request: ExchangeRequest,
    chunk_bytes: usize,
) -> ExchangeResponse {
    let ExchangeRequest { exchange: exchange_id, step: request_number, question: query } = request;
    let requested_data = match query {
        ExchangeQuery::Entries { known: known_writes, after: after_key } => {
            next_chunk(state, &known_writes, after_key.as_ref(), chunk_bytes)
        }
        ExchangeQuery::Nodes(node_hashes) => differing_nodes(state.map.trie(), node_hashes),
    };
    ExchangeResponse::new(
        requester,
        exchange_id,
        request_number,
        state.report(),
        clock_time,
        state.dropped_tombstones.clone(),
        requested_data,
    )
}

/// Returns the nodes of the hash trie whose hashes differ from the requester's hashes.
fn differing_nodes(trie: &Trie, requester_hashes: Vec<(TriePath, u128)>) -> ExchangeData {
    let mut differing = Vec::new();
    for (path, requester_hash) in requester_hashes.into_iter().take(CRDT_TRIE_NODES_PER_MESSAGE_MAX)
    {
        if let Some(node) = trie.node_if_different(path, requester_hash) {
            differing.push((path, node));
        }
    }
    ExchangeData::Nodes(differing)
}

/// Returns the next chunk of entries that the requester lacks, sorted by key.
fn next_chunk(
    state: &ReplicaState,
    excluded_writes: &WriteIdSet,
    after_key: Option<&QualifiedKey>,
    chunk_bytes: usize,
) -> ExchangeData {
    // Each entry counts as at least its overhead, and the last entry may overflow the chunk.
    let chunk_entries_max = chunk_bytes / ENTRY_OVERHEAD_BYTES + 1;
    // Look up one extra entry, to learn whether this chunk is the last.
    let lookup_count = chunk_entries_max + 1;
    let missing_writes = state.received_writes.difference(excluded_writes);
    let mut missing_entries = state.map.entries_for_writes(missing_writes, after_key, lookup_count);

    // Add entries until the chunk is full. Even an oversized entry gets sent.
    let mut entries = Vec::new();
    let mut bytes = 0;
    while bytes < chunk_bytes
        && let Some(entry) = missing_entries.next()
    {
        bytes += entry.key_bytes().len() + entry.size();
        entries.push(entry.to_sendable());
    }
    ExchangeData::Entries { entries, is_last: missing_entries.next().is_none() }
}
