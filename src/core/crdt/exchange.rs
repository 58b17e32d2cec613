//! Exchange: copies everything that one replica (the *requester*) lacks from another (the *server*).
//!
//! 1. The requester sends the ids of the writes that it has. The server returns the entries of all other
//!    writes in chunks, sorted by key. It stores nothing between two requests.
//! 2. If the server has dropped tombstones that the requester may need, both compare their hash tries. The
//!    requester thereby finds its entries that the server once received, but no longer stores. It then
//!    requests the writes since the first response, and drops those entries at the end. A new
//!    write can hide a deleted entry: if the server deletes x=1, then gets x=2, both tries have x.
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
    RequestId,
};
use super::rule::{DroppedTombstones, ReplicaState};
use super::stamp::{Author, MemberId, WriteId};
use super::trie::{Trie, TrieNode, TriePath};
use super::trie_comparison::TrieComparison;
use super::write_id_set::WriteIdSet;
use crate::core::kv::QualifiedKey;
use crate::core::types::hlc::HybridTime;
use crate::core::types::limits::{
    CRDT_CHUNK_BYTES, CRDT_TRIE_NODES_PER_MESSAGE_MAX, crossed, limit, reaches,
};

/// Progress of a replica that copies its missing entries from another replica, the *server*.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Exchange {
    pub id: ExchangeId,
    pub server: MemberId,
    /// Ids of the writes that this replica asks the other replica not to send.
    ///
    /// This replica either has them already, or cannot accept them yet because their timestamps are
    /// too far ahead of its clock.
    writes_to_skip: WriteIdSet,
    /// Sequence number of the current request.
    request_number: u64,
    /// Writes and dropped tombstones that the other replica reported in its first response, or None
    /// until that response arrives.
    initial_server_state: Option<ServerState>,
    /// Last key that the server has sent. The next chunk continues after this key.
    last_received_key: Option<QualifiedKey>,
    /// Entries that this replica has fetched while it is still joining the cluster.
    ///
    /// A joining replica must not apply a partial copy, so it merges them after the last response.
    buffered_entries: Vector<Entry>,
    phase: Phase,
    /// Entries that this replica still stores, although the other replica has deleted their keys.
    ///
    /// This replica removes them after the last response.
    deleted_on_server: Vector<Entry>,
}

/// Phase of an exchange, in which one replica copies its missing entries from another.
///
/// Most exchanges need only the first phase.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// This replica fetches the entries that it lacks from the other replica.
    CopyMissingEntries,
    /// This replica looks for keys that it stores but the other replica has deleted.
    ///
    /// Only a comparison of keys reveals a delete whose tombstone was garbage-collected.
    CompareKeys(TrieComparison),
    /// This replica fetches the writes that reached the other replica during the earlier phases.
    CopyNewerWrites,
}

/// State of the server, that is, the replica from which this replica fetches missing entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ServerState {
    report: ReplicaReport,
    dropped_tombstones: DroppedTombstones,
}

/// Action that a replica takes after each response while it fetches entries from a peer.
pub(super) enum NextStep {
    SendNextRequest,
    /// Discard the progress so far, and fetch the peer's entries again from the first key.
    Restart,
    /// Stop fetching entries from the peer, because there is nothing more to request.
    End,
}

impl Exchange {
    /// Prepares to fetch entries from the member `server`, which will leave out `writes_to_skip`.
    pub fn new(id: ExchangeId, server: MemberId, writes_to_skip: WriteIdSet) -> Self {
        // In an exchange, we copy the entries that we lack from another replica, the server. We
        // ask it to skip the writes that we don't need, mostly because we already have them.
        Self {
            id,
            server,
            writes_to_skip,
            request_number: 0,
            // We learn the server's state from its first response.
            initial_server_state: None,
            last_received_key: None,
            buffered_entries: Vector::new(),
            phase: Phase::CopyMissingEntries,
            deleted_on_server: Vector::new(),
        }
    }

    /// Builds the request that this replica must currently send to fetch its missing entries.
    pub fn current_request(&self, own_state: &ReplicaState) -> ExchangeRequest {
        let query = match &self.phase {
            // Ask the server for the entries that we lack.
            Phase::CopyMissingEntries => self.query_entries_except(self.writes_to_skip.clone()),

            // Send hashes from our Merkle trie, to find the keys that the server has deleted.
            Phase::CompareKeys(comparison) => {
                let node_hashes = comparison
                    .next_nodes(own_state.map.trie(), limit!(CRDT_TRIE_NODES_PER_MESSAGE_MAX));
                reaches!(node_hashes.len(), CRDT_TRIE_NODES_PER_MESSAGE_MAX);
                ExchangeQuery::Nodes(node_hashes)
            }

            // Ask only for the writes that have reached the server since its first response.
            Phase::CopyNewerWrites => {
                let mut writes_to_skip = self.writes_to_skip.clone();
                writes_to_skip.insert_all(self.initial_server_state().received_writes());
                self.query_entries_except(writes_to_skip)
            }
        };
        ExchangeRequest::new(self.id, self.request_number, query)
    }

    fn query_entries_except(&self, writes_to_skip: WriteIdSet) -> ExchangeQuery {
        ExchangeQuery::Entries { known: writes_to_skip, after: self.last_received_key.clone() }
    }

    /// Returns true if `response` answers the request that this replica is waiting on.
    pub fn expects(&self, response: &ExchangeResponse) -> bool {
        response.exchange == self.id
            && response.step == self.request_number
            && response.server_report.from.member == self.server
    }

    /// Returns true if a write in `writes_to_skip` is missing here, although the server has it.
    ///
    /// That happens if the write's timestamp was too far in the future when the exchange began.
    pub fn skips_needed_write(&self, own_writes: &WriteIdSet, server_writes: &WriteIdSet) -> bool {
        let skipped_but_missing = self.writes_to_skip.difference(own_writes);
        skipped_but_missing.overlaps(server_writes)
    }

    /// Returns true if this exchange (a bulk fetch from a peer) covers the given write.
    ///
    /// It covers the writes that the peer listed in its first response.
    pub fn covers_write(&self, write_id: WriteId) -> bool {
        let Some(server) = &self.initial_server_state else { return false };
        server.received_writes().contains(write_id)
    }

    /// Handles a peer's response to a request for missing entries, and returns the next action.
    ///
    /// The caller must first check that the response's timestamps are not too far in the future.
    pub fn handle_response(
        &mut self,
        own_state: &mut ReplicaState,
        response: ExchangeResponse,
    ) -> NextStep {
        // We are copying entries from a server. Remember its state as of its first response.
        let (server_state, data) = split_response(response);
        let initial_state = self.initial_server_state.get_or_insert_with(|| server_state.clone());

        // If the server has lost its data, it can't send us the rest, so we start over.
        if server_state.has_lost_data_since(initial_state) {
            return NextStep::Restart;
        }

        // Once we've joined the cluster, we ignore a server that hasn't: its entries may be stale.
        if own_state.must_ignore_entries_from(&server_state.report) {
            return NextStep::End;
        }

        self.request_number += 1;
        let next_step = self.handle_requested_data(own_state, data, &server_state);

        // The server can't send us a delete whose tombstone it has dropped. Start over if it has
        // dropped tombstones during the copy, and we may lack one of those deletes.
        if server_state.has_dropped_tombstones_since(self.initial_server_state())
            && own_state.may_have_missed_delete(&server_state)
        {
            return NextStep::Restart;
        }
        next_step
    }

    /// Handles the data in a peer's response: either entries, or nodes of the peer's Merkle trie.
    fn handle_requested_data(
        &mut self,
        own_state: &mut ReplicaState,
        data: ExchangeData,
        server_state: &ServerState,
    ) -> NextStep {
        match data {
            // Entries arrive in chunks. Keep requesting until the last chunk.
            ExchangeData::Entries { entries, is_last } => {
                self.receive_entries(own_state, entries);
                if is_last { self.step_after_copying(own_state) } else { NextStep::SendNextRequest }
            }
            // We are comparing our keys with the server's keys, using Merkle tries.
            ExchangeData::Nodes(trie_nodes) => {
                self.continue_key_comparison(own_state.map.trie(), trie_nodes, server_state)
            }
        }
    }

    /// Finishes fetching from a peer: merges the buffered entries, and removes the keys that the
    /// peer has deleted.
    pub fn apply_results(self, own_state: &mut ReplicaState) {
        // We've finished copying from the server. Merge any entries that we held back until now.
        for entry in &self.buffered_entries {
            own_state.merge_entry(entry);
        }

        // The copy is only sure to cover the state that the server had when we began.
        let ServerState { report, dropped_tombstones } = self.initial_server_state();
        own_state.complete_exchange(report, dropped_tombstones, &self.deleted_on_server);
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
            // We're still joining the cluster, and must not end up with a partial copy of its data.
            // Hold the entries back until all have arrived.
            self.buffered_entries.extend(entries);
        }
    }

    /// Decides whether to keep sending requests to a peer after its last entries have arrived.
    fn step_after_copying(&mut self, own_state: &ReplicaState) -> NextStep {
        // We have all the entries that we asked the server for. After the final phase, we stop.
        if self.phase == Phase::CopyNewerWrites {
            return NextStep::End;
        }

        // The server can't send us a delete whose tombstone it has garbage-collected. If we may
        // have missed such a delete, we find it by comparing our keys with the server's keys.
        let has_keys = !own_state.map.is_empty();
        if has_keys && own_state.may_have_missed_delete(self.initial_server_state()) {
            self.phase = Phase::CompareKeys(TrieComparison::new());
            return NextStep::SendNextRequest;
        }
        NextStep::End
    }

    /// Finds the keys that a peer has deleted, by comparing its Merkle trie with the local one.
    fn continue_key_comparison(
        &mut self,
        own_trie: &Trie,
        server_nodes: Vec<(TriePath, TrieNode)>,
        current_server_state: &ServerState,
    ) -> NextStep {
        // If we aren't comparing keys, we didn't ask for trie nodes. Ignore the response.
        let Phase::CompareKeys(comparison) = &mut self.phase else {
            return NextStep::SendNextRequest;
        };

        // Descend further into the parts of the server's Merkle trie that differ from ours.
        let server_leaves = comparison.handle_nodes(
            own_trie,
            limit!(CRDT_TRIE_NODES_PER_MESSAGE_MAX),
            server_nodes,
        );
        let is_comparison_over = comparison.is_over();

        // A leaf lists the server's keys under one path. Check our entries against that list.
        for (path, server_keys) in server_leaves {
            self.record_entries_deleted_on_server(own_trie.entries(path), &server_keys);
        }

        if is_comparison_over {
            self.step_after_comparison(current_server_state)
        } else {
            NextStep::SendNextRequest
        }
    }

    /// Decides whether to fetch more entries from a peer after comparing all keys with that peer.
    fn step_after_comparison(&mut self, current_server_state: &ServerState) -> NextStep {
        // We're done, unless new writes have reached the server since we began copying from it.
        let initial_writes = self.initial_server_state().received_writes();
        let has_new_writes = !current_server_state.received_writes().is_subset(initial_writes);
        if !has_new_writes {
            return NextStep::End;
        }

        // A new write may have recreated a deleted key, so that the key comparison missed the
        // delete. Copy the new writes, starting again from the first key.
        self.phase = Phase::CopyNewerWrites;
        self.last_received_key = None;
        NextStep::SendNextRequest
    }

    /// Records which of the given local entries a peer (the server) has deleted.
    fn record_entries_deleted_on_server(
        &mut self,
        own_entries: Vec<&Entry>,
        server_keys: &[QualifiedKey],
    ) {
        // If the server had received an entry before we began copying, but no longer stores its
        // key, then the server has deleted the key.
        for entry in own_entries {
            let was_received_by_server =
                self.initial_server_state().received_writes().contains(entry.write_id());
            let is_stored_on_server = server_keys.contains(&entry.key());
            if was_received_by_server && !is_stored_on_server {
                self.deleted_on_server.push_back(entry.clone());
            }
        }
    }

    fn initial_server_state(&self) -> &ServerState {
        self.initial_server_state.as_ref().expect("the server's first response has arrived")
    }
}

impl ServerState {
    const fn received_writes(&self) -> &WriteIdSet {
        &self.report.received_writes
    }

    fn has_lost_data_since(&self, earlier: &Self) -> bool {
        // A member that loses its data restarts with a greater incarnation number. That number is
        // part of the identity under which it sends reports, so the identity changes.
        self.report.from != earlier.report.from
    }

    const fn has_dropped_tombstones_since(&self, earlier: &Self) -> bool {
        self.dropped_tombstones.count != earlier.dropped_tombstones.count
    }
}

impl ReplicaState {
    fn may_have_missed_delete(&self, server: &ServerState) -> bool {
        // A write that the server has and we lack could be a delete. If the server has already
        // dropped (garbage-collected) its tombstone, it can no longer send us that delete.
        let writes_we_lack = server.received_writes().difference(&self.received_writes);
        server.dropped_tombstones.may_include_any(&writes_we_lack)
    }
}

impl ExchangeResponse {
    /// Creates the response to a replica's request for missing entries.
    pub(super) fn new(
        request_id: RequestId,
        server_report: ReplicaReport,
        server_clock_time: HybridTime,
        dropped_tombstones: DroppedTombstones,
        requested_data: ExchangeData,
    ) -> Self {
        Self {
            // The request that we answer.
            asked_by: request_id.requester,
            exchange: request_id.exchange_id,
            step: request_id.request_number,

            // Our own state as the server: which writes we have, and the time on our clock.
            server_report,
            server_clock_time,

            // Which tombstones we have garbage-collected, and how many.
            collected: dropped_tombstones.highest_counters,
            dropped: dropped_tombstones.count,

            requested_data,
        }
    }

    pub(super) fn dropped_tombstones(&self) -> DroppedTombstones {
        // Two public fields describe the garbage-collected tombstones: `collected` has the highest
        // write counter for each writer, and `dropped` is the total count.
        DroppedTombstones { highest_counters: self.collected.clone(), count: self.dropped }
    }
}

/// Splits a response into the state of its sender (the server) and the requested data.
fn split_response(response: ExchangeResponse) -> (ServerState, ExchangeData) {
    let ExchangeResponse {
        server_report: report,
        collected: highest_counters,
        dropped: count,
        requested_data: reply,
        ..
    } = response;
    let dropped_tombstones = DroppedTombstones { highest_counters, count };
    (ServerState { report, dropped_tombstones }, reply)
}

/// Builds the response to another replica's request for missing entries or hash trie nodes.
pub(super) fn respond(
    own_state: &ReplicaState,
    clock_time: HybridTime,
    requester: Author,
    request: ExchangeRequest,
    chunk_bytes: usize,
) -> ExchangeResponse {
    // Another replica, the requester, is catching up with us. Look up the data that it asks for.
    let request_id = RequestId::new(requester, &request);
    let requested_data = match request.query {
        // It wants the next chunk of our entries, without the writes that it already knows.
        ExchangeQuery::Entries { known: known_writes, after: after_key } => {
            next_chunk(own_state, &known_writes, after_key.as_ref(), chunk_bytes)
        }
        // It has sent hashes of its Merkle trie nodes, and wants our nodes that differ.
        ExchangeQuery::Nodes(node_hashes) => differing_nodes(own_state.map.trie(), node_hashes),
    };

    // Include our own state, so that the requester can work out which writes it still lacks.
    let report = own_state.report();
    let dropped_tombstones = own_state.dropped_tombstones.clone();
    ExchangeResponse::new(request_id, report, clock_time, dropped_tombstones, requested_data)
}

/// Returns the nodes of the hash trie whose hashes differ from the requester's hashes.
fn differing_nodes(trie: &Trie, requester_hashes: Vec<(TriePath, u128)>) -> ExchangeData {
    let mut differing = Vec::new();
    for (path, requester_hash) in
        requester_hashes.into_iter().take(limit!(CRDT_TRIE_NODES_PER_MESSAGE_MAX))
    {
        if let Some(node) = trie.node_if_different(path, requester_hash) {
            differing.push((path, node));
        }
    }
    ExchangeData::Nodes(differing)
}

/// Returns the next chunk of entries that the requester lacks, sorted by key.
fn next_chunk(
    own_state: &ReplicaState,
    ids_to_skip: &WriteIdSet,
    after_key: Option<&QualifiedKey>,
    chunk_bytes: usize,
) -> ExchangeData {
    // Look up one more entry than a chunk can hold, to find out whether this chunk is the last.
    let lookup_count = entries_per_chunk_max(chunk_bytes) + 1;
    let ids_to_send = own_state.received_writes.difference(ids_to_skip);
    let mut unsent = own_state.map.entries_with_write_ids(ids_to_send, after_key, lookup_count);

    // Fill the chunk. The last entry may overflow it, so even a huge entry gets sent.
    let mut entries = Vec::new();
    let mut bytes = 0;
    while !crossed!(CRDT_CHUNK_BYTES, bytes >= chunk_bytes)
        && let Some(entry) = unsent.next()
    {
        bytes += entry.key_bytes().len() + entry.size();
        entries.push(entry.to_sendable());
    }
    ExchangeData::Entries { entries, is_last: unsent.next().is_none() }
}

const fn entries_per_chunk_max(chunk_bytes: usize) -> usize {
    // Each entry counts as at least its overhead. After those that fit, one more may overflow.
    let fitting_entries = chunk_bytes / ENTRY_OVERHEAD_BYTES;
    fitting_entries + 1
}
