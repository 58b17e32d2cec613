//! Exchange: transfers everything that one replica (the asker) lacks from another (the server).
//!
//! 1. The asker sends its *coverage*, the list of the writes that it has. The server returns the entries of
//!    all other writes in chunks, sorted by key. It stores nothing between two requests.
//! 2. If the server has dropped tombstones that the asker may need, both compare their hash tries. The
//!    asker thereby finds its entries that the server covers but no longer has. It then requests the
//!    writes since the first answer, and drops those entries at the end.
//! 3. At the end, the asker covers everything that the server covered in its first answer. Later
//!    chunks contain those writes or newer ones.
//!
//! A replica that has joined merges the entries as they arrive. Others keep them aside until the
//! exchange is complete. The exchange starts again if the server has lost its data, or has dropped more
//! entries that the asker may need.
//!
//! During the exchange, the asker ignores pushes of writes that the server already covered. The server
//! may have dropped such a write, and the exchange delivers those that remain.
//!
//! # Writes from the future
//! If an answer contains a stamp that is too far in the future, the exchange cannot be completed: the
//! server may have replaced other writes by that one. The asker merges the other entries and requests
//! the early ones again when their time has come. If that happens during a further exchange that began
//! without them, this exchange starts again, because it would cover writes that it did not request.

use imbl::{OrdMap, Vector};

use super::entry::{ENTRY_BYTES, Entry};
use super::message::{
    ExchangeData, ExchangeId, ExchangeQuery, ExchangeRequest, ExchangeResponse, ReplicaReport,
};
use super::rule::State;
use super::stamp::{Author, MemberId};
use super::trie::{TrieNode, TriePath};
use super::trie_comparison::TrieComparison;
use super::write_id_set::WriteIdSet;
use crate::kv::QualifiedKey;
use crate::limits::CRDT_PATHS_MAX;

/// Transfer of all missing data from another replica (the *server*), as seen by the requesting one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Exchange {
    pub id: ExchangeId,
    pub server: MemberId,
    /// Writes that are not requested: those received before, and those rejected as too far in the future.
    known: WriteIdSet,
    /// Number of the current request within the transfer.
    step: u64,
    /// State of the server when it answered the first request. None before this answer has arrived.
    ///
    /// Once all data has arrived, this replica has every write that the server had at that time.
    server_at_start: Option<ServerState>,
    /// Last key that the other replica has sent. Its next answer continues after this key.
    last_key: Option<QualifiedKey>,
    /// Received entries that are merged only at the end, because this replica does not accept reads yet.
    staged_entries: Vector<Entry>,
    phase: Phase,
    /// Entries of this replica that the server has deleted. They are removed at the end of the transfer.
    deleted_on_server: Vector<Entry>,
}

/// Part of a transfer. Usually, the first part is the only one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The server sends the entries that the requesting replica lacks.
    CopyEntries,
    /// Both replicas compare their keys, because the server cannot send deletes that it has dropped.
    CompareKeys(TrieComparison),
    /// After the comparison, the server sends the writes that it has received since its first answer.
    CopyNewWrites,
}

/// State of the server (the replica that sends its data) when it sent an answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ServerState {
    report: ReplicaReport,
    /// For each author of writes, the number of its newest delete that members have dropped from memory.
    ///
    /// Dropped deletes cannot be sent any more.
    last_dropped: OrdMap<Author, u64>,
    /// Number of entries that the answering replica has dropped from memory so far.
    dropped_count: u64,
}

/// Next step of the requesting replica after an answer.
pub(super) enum Progress {
    /// Send the next request.
    Continue,
    /// Start the transfer again from the beginning.
    Restart,
    /// Call [`Exchange::complete`], because all data has arrived.
    Complete,
}

impl Exchange {
    /// Creates a transfer that requests all writes of another replica, the server, except `known`.
    pub fn new(id: ExchangeId, server: MemberId, known: WriteIdSet) -> Self {
        // This replica fetches all data that it lacks from another one, the server, in several requests.
        Self {
            id,
            server,
            known,
            // Number of the current request.
            step: 0,
            // The server has not answered yet.
            server_at_start: None,
            // The server sends entries in the order of their keys. These are the last key, and entries
            // that wait for the end of the transfer.
            last_key: None,
            staged_entries: Vector::new(),
            phase: Phase::CopyEntries,
            deleted_on_server: Vector::new(),
        }
    }

    /// Returns the current request for missing data, for the first time or to repeat it.
    pub fn request(&self, state: &State) -> ExchangeRequest {
        let question = match &self.phase {
            Phase::CompareKeys(comparison) => {
                ExchangeQuery::Nodes(comparison.next_nodes(state.map.trie(), CRDT_PATHS_MAX))
            }
            Phase::CopyEntries | Phase::CopyNewWrites => {
                ExchangeQuery::Entries { known: self.known_writes(), after: self.last_key.clone() }
            }
        };
        ExchangeRequest { exchange: self.id, step: self.step, question }
    }

    /// Returns the writes that the other replica need not send: this one has them, or would reject them.
    fn known_writes(&self) -> WriteIdSet {
        // Another replica, the server, sends all writes but these.
        let mut known = self.known.clone();
        // In the last phase, everything has arrived that the server had at the start of the transfer. Only
        // the writes that it has received since then are missing.
        if let Some(server_at_start) = &self.server_at_start
            && self.phase == Phase::CopyNewWrites
        {
            known.unite(&server_at_start.report.coverage);
        }
        known
    }

    /// Returns true if the answer belongs to the current request.
    pub fn expects(&self, answer: &ExchangeResponse) -> bool {
        (answer.exchange, answer.step) == (self.id, self.step)
            && answer.image.from.member == self.server
    }

    /// Returns true if the other replica has a write that this one still lacks, but does not request.
    ///
    /// When a transfer begins, this replica excludes writes that it would reject, because their times are too
    /// far in the future. `own` and `server` contain the writes of this and the other replica.
    pub fn has_skipped_write(&self, own: &WriteIdSet, server: &WriteIdSet) -> bool {
        let skipped = self.known.difference(own);
        let absent_on_server = skipped.difference(server);
        absent_on_server != skipped
    }

    /// Returns true if the current transfer of missing data includes this write.
    ///
    /// This replica then ignores the write if it also arrives in another message.
    pub fn will_deliver(&self, entry: &Entry) -> bool {
        let server_at_start = self.server_at_start.as_ref();
        server_at_start.is_some_and(|server| server.report.coverage.covers(entry.write_id()))
    }

    /// Handles the answer to the current request for missing data.
    ///
    /// It must not contain writes whose times are too far in the future.
    pub fn handle_answer(&mut self, state: &mut State, answer: ExchangeResponse) -> Progress {
        // This replica fetches all data that it lacks from another one, the server, in several requests.
        // Each answer contains a part of the data, and describes the current state of the server. The state
        // in the first answer counts: at the end, this replica has all writes that the server had then.
        let ExchangeResponse {
            image: report, collected: last_dropped, dropped: dropped_count, ..
        } = answer;
        let server = ServerState { report, last_dropped, dropped_count };
        let server_at_start = self.server_at_start.get_or_insert_with(|| server.clone());

        // If the server has restarted without its data since its first answer, it cannot send the rest. It
        // then has a new incarnation, which is a part of its id in `from`.
        if server.report.from != server_at_start.report.from {
            return Progress::Restart;
        }
        // This replica may accept reads by now, which means that it has all data. If the server still waits
        // for data itself, its answers are of no more use.
        if state.ignores_data_of(&server.report) {
            return Progress::Complete;
        }

        let has_dropped_deletes = server.dropped_count != server_at_start.dropped_count;
        self.step += 1;
        let progress = match answer.reply {
            ExchangeData::Entries { entries, is_last } => {
                self.handle_entries(state, entries, is_last)
            }
            ExchangeData::Nodes(nodes) => self.handle_nodes(state, nodes, &server.report.coverage),
        };

        // The server drops a delete from memory once all members have received it. If it has done so during
        // the transfer, this replica may lack the delete. Only a new transfer can then find the deleted key.
        if has_dropped_deletes
            && state.may_have_missed_delete(&server.report.coverage, &server.last_dropped)
        {
            return Progress::Restart;
        }
        progress
    }

    /// Ends the transfer after all data has arrived: the writes of the other replica now count as received.
    ///
    /// If this replica does not accept reads yet, it merges the received entries only now.
    pub fn complete(self, state: &mut State) {
        // This replica has fetched everything that it lacked from another one, the server, in several
        // messages.
        let server_at_start = self.server_at_start.expect("an exchange ends with an answer");
        let ServerState { report, last_dropped, .. } = server_at_start;
        // If this replica accepts reads, but the server does not yet, the server's entries may be out of
        // date.
        let is_server_outdated = state.ignores_data_of(&report);
        if !is_server_outdated {
            // These entries were kept aside until all of them had arrived.
            for entry in &self.staged_entries {
                state.merge_entry(entry);
            }
        }

        // Record which writes the server has, and remove the entries that it has deleted. An outdated
        // server is only recorded as contacted.
        state.complete_exchange(&report, &self.deleted_on_server, &last_dropped);
    }

    /// Merges a chunk of entries, or keeps it aside until all entries have arrived.
    fn handle_entries(
        &mut self,
        state: &mut State,
        entries: Vec<Entry>,
        is_last: bool,
    ) -> Progress {
        // Another replica, the server, sends the entries that this one lacks, in the order of their keys.
        if let Some(last) = entries.last() {
            self.last_key = Some(last.key());
        }
        // A replica that does not accept reads yet may merge only complete data, so it waits for the end.
        if state.has_joined {
            for entry in &entries {
                state.merge_entry(entry);
            }
        } else {
            self.staged_entries.extend(entries);
        }
        if !is_last {
            return Progress::Continue;
        }

        // All entries have arrived. But the server cannot send deletes that it has dropped from memory. If
        // this replica may have missed one, both compare their keys next, to find the deleted ones.
        let server = self.server_at_start.as_ref().expect("set by the first answer");
        let has_compared_keys = self.phase == Phase::CopyNewWrites;
        let must_compare_keys = !has_compared_keys
            && !state.map.is_empty()
            && state.may_have_missed_delete(&server.report.coverage, &server.last_dropped);
        if must_compare_keys {
            self.phase = Phase::CompareKeys(TrieComparison::new());
            return Progress::Continue;
        }
        Progress::Complete
    }

    /// Continues to compare the keys of both replicas, to find entries that the other one has deleted.
    ///
    /// Each replica stores its keys in a hash trie. `nodes` are the nodes of the other replica's trie that
    /// differ from those of this one.
    fn handle_nodes(
        &mut self,
        state: &State,
        nodes: Vec<(TriePath, TrieNode)>,
        server_writes: &WriteIdSet,
    ) -> Progress {
        // Another replica, the server, has sent its entries, but cannot send deletes that it has dropped from
        // memory. This replica therefore looks for keys that the server no longer has. Both store their keys
        // in a hash trie, and compare only those parts (*nodes*) of it that have different hashes.
        let Phase::CompareKeys(comparison) = &mut self.phase else { return Progress::Continue };
        let server_at_start = self.server_at_start.as_ref().expect("set by the first answer");
        let server_writes_at_start = &server_at_start.report.coverage;

        // Each `path` leads to a few keys, some of which differ. If the server lacks an entry although it
        // had received the write, it has deleted the key.
        let trie = state.map.trie();
        for (path, server_keys) in comparison.handle_nodes(trie, CRDT_PATHS_MAX, nodes) {
            for entry in trie.entries(path) {
                let was_received_by_server = server_writes_at_start.covers(entry.write_id());
                let is_on_server = server_keys.contains(&entry.key());
                if was_received_by_server && !is_on_server {
                    self.deleted_on_server.push_back(entry.clone());
                }
            }
        }
        if !comparison.is_over() {
            return Progress::Continue;
        }

        // A key that was deleted and then written again exists on both replicas, so the comparison does
        // not find it. This replica still needs the new write. If the server has received any writes since
        // the start of the transfer, this replica therefore requests them now, beginning at the first key.
        if server_writes.is_within(server_writes_at_start) {
            return Progress::Complete;
        }
        self.phase = Phase::CopyNewWrites;
        self.last_key = None;
        Progress::Continue
    }
}

/// Returns the answer to another replica, which requests missing data.
pub(super) fn reply(state: &State, question: ExchangeQuery, chunk_bytes: usize) -> ExchangeData {
    // A replica that lacks data sends several requests to another one. This is the answer to one of them.
    match question {
        // The other replica has sent hashes from its trie. Return the nodes whose hashes differ here.
        ExchangeQuery::Nodes(nodes) => {
            let trie = state.map.trie();
            let mut differing = Vec::new();
            for (path, other_hash) in nodes.into_iter().take(CRDT_PATHS_MAX) {
                if let Some(node) = trie.node_if_different(path, other_hash) {
                    differing.push((path, node));
                }
            }
            ExchangeData::Nodes(differing)
        }
        // The other replica has listed the writes that it has. Return entries of the others.
        ExchangeQuery::Entries { known, after } => {
            next_chunk(state, &known, after.as_ref(), chunk_bytes)
        }
    }
}

/// Returns the next entries that the other replica lacks, sorted by key, up to the size of a chunk.
///
/// `known` contains the writes that the other replica has. `after` is the last key that it has received.
fn next_chunk(
    state: &State,
    known: &WriteIdSet,
    after: Option<&QualifiedKey>,
    chunk_bytes: usize,
) -> ExchangeData {
    // Another replica requests the entries that it lacks, one chunk after the other. Each entry counts as at
    // least `ENTRY_BYTES`, which limits how many fit into the chunk. The search includes two more: one that
    // exceeds the size of the chunk, and one that shows whether others follow.
    let entries_max = chunk_bytes / ENTRY_BYTES + 2;
    let missing_writes = state.received_writes.difference(known);
    let mut missing = state.map.entries_of(missing_writes, after, entries_max);

    // The entry that exceeds the size is still included, so that entries of any size are sent.
    let mut entries = Vec::new();
    let mut bytes = 0;
    while bytes < chunk_bytes
        && let Some(entry) = missing.next()
    {
        bytes += entry.key_bytes().len() + entry.size();
        entries.push(entry.to_sendable());
    }
    ExchangeData::Entries { is_last: missing.next().is_none(), entries }
}
