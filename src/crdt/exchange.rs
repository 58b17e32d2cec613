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
    RequestId,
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
        // We catch up with another replica, the server, in up to three phases.
        let query = match &self.phase {
            // First, we ask for its entries, except those that we have or can't accept yet.
            Phase::CopyMissingEntries => self.query_entries_except(self.writes_to_skip.clone()),

            // Second, we look for keys that we store but the server has deleted. We send hashes of
            // our Merkle trie nodes. The server returns its nodes that differ, down to the leaves,
            // which list the keys that it still stores.
            Phase::CompareKeys(comparison) => {
                let node_hashes =
                    comparison.next_nodes(own_state.map.trie(), CRDT_TRIE_NODES_PER_MESSAGE_MAX);
                ExchangeQuery::Nodes(node_hashes)
            }

            // Third, we ask for the writes that have reached the server in the meantime. We skip
            // the writes that it had initially, since we copied them in the first phase.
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
            && response.server_report().from.member == self.server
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
        // We copy entries from another replica, the server. Each response includes the server's
        // current state. We remember the first state, so that we notice what changes later.
        let (server_state, data) = split_response(response);
        let initial_state = self.initial_server_state.get_or_insert_with(|| server_state.clone());

        // If the server has lost its data, it can't send us the rest, so we start over.
        if server_state.has_lost_data_since(initial_state) {
            return NextStep::Restart;
        }

        // Once we've joined the cluster, we ignore a server that is still joining, because it may
        // store deleted values. There is then no point in requesting more.
        if own_state.must_ignore_entries_from(&server_state.report) {
            return NextStep::End;
        }

        self.request_number += 1;
        let next_step = self.handle_requested_data(own_state, data, &server_state);

        // Before we take that step, we check that the server hasn't dropped a tombstone while we
        // were copying. If it has, we may never hear of that delete, so we start over.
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
            // The server sends entries in chunks. We keep requesting until the last chunk arrives.
            ExchangeData::Entries { entries, is_last } => {
                self.receive_entries(own_state, entries);
                if is_last {
                    self.step_after_last_chunk(own_state)
                } else {
                    NextStep::SendNextRequest
                }
            }
            // We request Merkle trie nodes to learn which keys the server stores. That reveals the
            // keys that we still store although the server has deleted them.
            ExchangeData::Nodes(nodes) => {
                self.find_keys_deleted_on_server(own_state.map.trie(), nodes, server_state)
            }
        }
    }

    /// Finishes fetching from a peer: merges the buffered entries, and removes the keys that the
    /// peer has deleted.
    pub fn complete(self, own_state: &mut ReplicaState) {
        // This exchange has copied entries from another replica, the server. Merge the entries that
        // we've buffered. The buffer is empty unless we were still joining the cluster.
        for entry in &self.buffered_entries {
            own_state.merge_entry(entry);
        }

        // Mark the server's writes as received, and remove the keys that it has deleted. We use the
        // server's initial state, because we may have missed writes that reached it later.
        let server_state = self.initial_server_state();
        own_state.complete_exchange(
            &server_state.report,
            &server_state.dropped_tombstones,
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

    /// Decides whether to keep sending requests to a peer after its last entries have arrived.
    fn step_after_last_chunk(&mut self, own_state: &ReplicaState) -> NextStep {
        // We catch up with a server in up to three phases: copy its entries, compare keys, and copy
        // its newer writes. If this chunk ends the third phase, we're done.
        if self.phase == Phase::CopyNewerWrites {
            return NextStep::End;
        }

        // Otherwise, the first phase has ended, which is usually enough. But if the server has
        // garbage-collected a tombstone, we may have missed that delete. We then compare our keys
        // with the server's keys, to find the ones that we must remove.
        let has_keys = !own_state.map.is_empty();
        if has_keys && own_state.may_have_missed_delete(self.initial_server_state()) {
            self.phase = Phase::CompareKeys(TrieComparison::new());
            return NextStep::SendNextRequest;
        }
        NextStep::End
    }

    /// Finds the keys that a peer has deleted, by comparing its Merkle trie with the local one.
    fn find_keys_deleted_on_server(
        &mut self,
        own_trie: &Trie,
        server_nodes: Vec<(TriePath, TrieNode)>,
        current_server_state: &ServerState,
    ) -> NextStep {
        // We only request trie nodes while comparing keys. In any other phase, we ignore them and
        // ask the server again for what we need.
        let Phase::CompareKeys(comparison) = &mut self.phase else {
            return NextStep::SendNextRequest;
        };

        // The server has sent its Merkle trie nodes that differ from ours. The comparison queues
        // the children of branches for later requests, and gives us the leaves.
        let server_leaves =
            comparison.handle_nodes(own_trie, CRDT_TRIE_NODES_PER_MESSAGE_MAX, server_nodes);
        let is_comparison_over = comparison.is_over();

        // Each leaf lists the keys that the server stores under one trie path. We compare that list
        // with our entries under the same path, to see which ones the server has deleted.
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
        // We've compared keys with the server, to find our stale entries: those that it has
        // deleted. That finds them all, unless the server has received new writes in the meantime.
        let initial_writes = self.initial_server_state().received_writes();
        let has_new_writes = !current_server_state.received_writes().is_subset(initial_writes);
        if !has_new_writes {
            return NextStep::End;
        }

        // A new write can hide a stale entry from the comparison:
        //
        // 1. We store x=1, which the server has deleted.
        // 2. The server receives x=2.
        // 3. The comparison finds the key x on both sides, so we keep x=1.
        //
        // To replace x=1 with x=2, we copy the server's new writes, starting from the first key.
        self.phase = Phase::CopyNewerWrites;
        self.last_received_key = None;
        NextStep::SendNextRequest
    }

    /// Records which of the given local entries a peer (the server) has deleted.
    ///
    /// If the server once received an entry but no longer stores its key, then the key was deleted.
    fn record_entries_deleted_on_server(
        &mut self,
        own_entries: Vec<&Entry>,
        server_keys: &[QualifiedKey],
    ) {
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
        self.report.received_writes()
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
            // A server builds this response for a replica that fetches missing entries. The field
            // names are public API and can't change. The first three identify the request.
            asked_by: request_id.requester,
            exchange: request_id.exchange_id,
            step: request_id.request_number,

            // The server's current state: a report of the writes that it has, and its clock.
            image: server_report,
            time: server_clock_time,

            // The tombstones that the server has garbage-collected: the highest write counter among
            // them for each writing replica, and their total number.
            collected: dropped_tombstones.highest_counters,
            dropped: dropped_tombstones.count,

            reply: requested_data,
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
        image: report, collected: highest_counters, dropped: count, reply, ..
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
    let request_id = request.id(requester);
    let requested_data = match request.into_query() {
        // It wants the next chunk of our entries, without the writes that it already knows.
        ExchangeQuery::Entries { known: known_writes, after: after_key } => {
            next_chunk(own_state, &known_writes, after_key.as_ref(), chunk_bytes)
        }
        // It has sent hashes of its Merkle trie nodes, and wants our nodes that differ.
        ExchangeQuery::Nodes(node_hashes) => differing_nodes(own_state.map.trie(), node_hashes),
    };

    // Every response also reports which writes we have, and which tombstones we've dropped. From
    // these, the requester can work out whether it may have missed a delete.
    let report = own_state.report();
    let dropped_tombstones = own_state.dropped_tombstones.clone();
    ExchangeResponse::new(request_id, report, clock_time, dropped_tombstones, requested_data)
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
    own_state: &ReplicaState,
    writes_to_skip: &WriteIdSet,
    after_key: Option<&QualifiedKey>,
    chunk_bytes: usize,
) -> ExchangeData {
    // Look up one more entry than a chunk can hold. If any is left over, another chunk must follow.
    let lookup_count = entries_per_chunk_max(chunk_bytes) + 1;
    let writes_to_send = own_state.received_writes.difference(writes_to_skip);
    let mut unsent = own_state.map.entries_for_writes(writes_to_send, after_key, lookup_count);

    // Add entries until the chunk is full. The last one may overflow it, so that even an entry
    // larger than a chunk gets sent.
    let mut entries = Vec::new();
    let mut bytes = 0;
    while bytes < chunk_bytes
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
