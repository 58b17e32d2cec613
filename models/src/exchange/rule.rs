//! The rules by which one replica, the *requester*, copies the state of another one, the *server*.
//!
//! This state transfer is called an *exchange*. It has up to three phases:
//!
//! 1. The requester fetches the entries that it has not received, in key order.
//! 2. The server cannot send tombstones that it has dropped. If the requester may have missed such a delete,
//!    it asks for each key whether the server still has it.
//! 3. The comparison overlooks a key that was deleted and then written again. If the server has received
//!    writes since its first answer, the requester therefore fetches those too.
//!
//! At the end, all writes that the server had at its first answer count as received.
//!
//! `src/crdt/exchange.rs` implements this in the engine, function by function. `docs/design/crdt.md`
//! explains the rules. In the model, a chunk contains one entry, and each comparison concerns one key.
//!
//! Tests weaken one rule at a time by a deliberate bug, which the checker must find. Functions therefore call
//! other rules through [`Rules`], which contains that bug.

use super::weakened_rules::Rules;
use crate::collection::rule::merged_entry;
use crate::collection::types::{Incarnation, Stamp, WriteSet};

pub use crate::old_names::exchange_rule::*;

/// Number of keys in the model.
pub const KEYS: usize = 2;

/// The entries of a replica, and the writes that it has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Map {
    /// Newest stored write for each key. None if the key was never written, or if its tombstone was dropped.
    pub entries: [Option<Stamp>; KEYS],
    /// All writes that the replica has received, including overwritten ones.
    pub coverage: WriteSet,
}

/// The replica that requests a copy of the server's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Requester {
    /// Entries of this replica, and the writes that it has received.
    pub map: Map,
    /// True if this replica has joined the cluster. After a restart, it must finish a state transfer first.
    pub has_joined: bool,
    /// The running exchange (state transfer) with the server, if any.
    pub exchange: Option<Exchange>,
}

/// Progress of a replica that copies the state of another replica (the server) in many messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Exchange {
    /// Writes that the requester had before the transfer began. The server does not send them again.
    received_at_start: WriteSet,
    /// Status that the server sent with its first answer. Lists the writes that the transfer must deliver.
    pub initial_server_status: Option<ServerStatus>,
    /// Pagination cursor: the key of the last received entry.
    last_key: Option<usize>,
    /// Entries held back until the transfer completes, if the receiving replica has not joined the cluster.
    buffered: Map,
    /// For each key, true if it still has to be compared with the server. None outside the comparison phase.
    uncompared_keys: Option<[bool; KEYS]>,
    /// True in the final phase, which fetches the writes that reached the server during the transfer.
    pub requests_new_writes: bool,
    /// The requester's entries that the server has deleted. They are removed when the transfer completes.
    pub deleted_on_server: [Option<Stamp>; KEYS],
}

/// Status of the serving replica, which it attaches to every answer during a state transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerStatus {
    /// Number of times that the server has lost its data.
    pub incarnation: Incarnation,
    /// All writes that the server has received, including overwritten ones.
    pub coverage: WriteSet,
    /// Writes that may be tombstones which the server has garbage-collected, and can no longer send.
    ///
    /// The set contains each such tombstone and all older writes by the same author.
    pub maybe_dropped: WriteSet,
    /// Number of entries that the server has garbage-collected.
    pub drop_count: u8,
}

/// A request to the server during a state transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Requests the next entry that the requester lacks, in key order.
    NextEntry {
        /// Writes that the requester already has, and that the server therefore skips.
        known: WriteSet,
        /// Key of the last received entry. The server continues after this key.
        last_key: Option<usize>,
    },
    /// Asks whether the server has an entry for a key.
    CompareKey {
        /// Index of the key.
        key: usize,
        /// The requester's own entry for the key, if any.
        requester_entry: Option<Stamp>,
    },
}

/// The server's answer to a request during a state transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// The server's status at the time of the answer.
    pub server_status: ServerStatus,
    /// The requested data: a key-value entry, or whether the server lacks a key.
    pub reply: Reply,
}

/// Data that a replica returns during a state transfer: its next entry, or whether it lacks a given key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reply {
    /// The server's next entry, in key order, that the requesting replica does not have.
    NextEntry {
        /// The key index and its newest write, or None if the requester lacks nothing.
        entry: Option<(usize, Stamp)>,
        /// True if no further entries follow.
        is_last: bool,
    },
    /// The result of comparing one key between the requester and the server.
    ComparedKey {
        /// Index of the key.
        key: usize,
        /// True if the requester has the key, but the key is missing on the server.
        is_missing: bool,
    },
}

/// How a state transfer proceeds after an answer.
enum Progress {
    /// The requester sends the next request.
    Continue,
    /// The state transfer starts over, because the partial copy may be inconsistent.
    ///
    /// The server has lost its data, or has garbage-collected a tombstone that the requester may lack.
    Restart,
    /// The requester has copied the server's full state.
    Complete,
}

/// Merges a write that a peer has pushed, possibly in the middle of a state transfer.
///
/// `overwritten` lists older writes to the same key, which then count as received too.
pub fn receive_push(requester: &mut Requester, key: usize, write: Stamp, overwritten: WriteSet) {
    // Leave the server's writes to the running state transfer.
    // A push could revive a write that the server has deleted since.
    let is_new = !requester.map.has_received(write);
    let is_part_of_transfer =
        requester.exchange.is_some_and(|exchange| exchange.server_at_start().has_received(write));
    if is_new && is_part_of_transfer {
        return;
    }

    requester.map.merge(key, write);
    // The push can list older writes to the key that this write has overwritten. They count as received.
    requester.map.mark_received(overwritten);
}

/// Computes the server's reply to a request during a state transfer.
#[must_use]
pub fn reply(server_map: &Map, request: Request) -> Reply {
    match request {
        // Send the next entry in key order. Skip the writes that the requester already has.
        Request::NextEntry { known: requester_writes, last_key } => {
            let mut remaining = entries_to_send(server_map, requester_writes, last_key);
            let entry = remaining.next();
            let is_last = remaining.next().is_none();
            Reply::NextEntry { entry, is_last }
        }
        // Report whether a key of the requester is missing on the server.
        Request::CompareKey { key, requester_entry } => {
            let requester_has_key = requester_entry.is_some();
            let server_has_key = server_map.entries[key].is_some();
            Reply::ComparedKey { key, is_missing: requester_has_key && !server_has_key }
        }
    }
}

/// Returns the server's entries after `last_sent_key` that the requester lacks, in key order.
///
/// Concurrent writes cannot disturb this order, so pagination skips no key.
pub(super) fn entries_to_send(
    server_map: &Map,
    requester_writes: WriteSet,
    last_sent_key: Option<usize>,
) -> impl Iterator<Item = (usize, Stamp)> {
    let first_key = last_sent_key.map_or(0, |key| key + 1);
    (first_key..KEYS).filter_map(move |key| {
        let write = server_map.entries[key]?;
        let is_new_to_requester = !requester_writes.contains(write);
        is_new_to_requester.then_some((key, write))
    })
}

/// Handles the server's answer, and then continues, restarts or completes the state transfer.
pub fn receive_answer(rules: Rules, requester: &mut Requester, answer: &Answer) {
    let Some(mut exchange) = requester.exchange.take() else { return };
    match process_answer(rules, requester, &mut exchange, answer) {
        Progress::Continue => requester.exchange = Some(exchange),
        Progress::Restart => requester.exchange = Some(Exchange::new(&requester.map)),
        Progress::Complete => rules.complete_exchange(requester, &exchange),
    }
}

/// Applies the server's answer, and returns how the state transfer proceeds.
fn process_answer(
    rules: Rules,
    requester: &mut Requester,
    exchange: &mut Exchange,
    answer: &Answer,
) -> Progress {
    // Remember the server's status from its first answer, to detect changes during the transfer.
    let current_server_status = &answer.server_status;
    let server_at_start = *exchange.initial_server_status.get_or_insert(*current_server_status);
    let has_server_lost_data = server_at_start.incarnation != current_server_status.incarnation;
    if has_server_lost_data {
        return Progress::Restart;
    }

    let progress = match answer.reply {
        Reply::NextEntry { entry, is_last } => {
            receive_entry(rules, requester, exchange, entry, is_last)
        }
        Reply::ComparedKey { key, is_missing } => {
            receive_comparison(rules, requester, exchange, current_server_status, key, is_missing)
        }
    };

    // Start over if the server has meanwhile dropped a tombstone that the requester may need.
    if rules.must_restart(requester, &server_at_start, current_server_status) {
        return Progress::Restart;
    }
    progress
}

/// Stores an entry that the server has sent during a state transfer.
///
/// After the last entry, the requester may have to compare its keys with the server's to find missed deletes.
fn receive_entry(
    rules: Rules,
    requester: &mut Requester,
    exchange: &mut Exchange,
    entry: Option<(usize, Stamp)>,
    is_last: bool,
) -> Progress {
    if let Some((key, stamp)) = entry {
        exchange.last_key = Some(key);
        if requester.has_joined {
            requester.map.merge(key, stamp);
        } else {
            // A joining replica must not use a partial copy, so buffer the entry until the end.
            exchange.buffered.merge(key, stamp);
        }
    }
    if !is_last {
        return Progress::Continue;
    }

    // The server cannot send tombstones that it has dropped. Compare the keys to find those deletes.
    if rules.must_compare_keys(requester, exchange) {
        exchange.start_comparing_keys();
        return Progress::Continue;
    }
    Progress::Complete
}

/// Returns true if the requester must compare its keys with the server's, to find deletes that it missed.
#[must_use]
pub fn must_compare_keys(requester: &Requester, exchange: &Exchange) -> bool {
    // New writes are requested only after the comparison, which runs at most once.
    let has_already_compared = exchange.requests_new_writes;
    let has_entries = requester.map.entries.iter().any(Option::is_some);
    let may_have_missed_delete = requester.map.may_have_missed_delete(&exchange.server_at_start());
    !has_already_compared && has_entries && may_have_missed_delete
}

/// Handles the server's answer to a key comparison, and ends the comparison phase after the last key.
fn receive_comparison(
    rules: Rules,
    requester: &mut Requester,
    exchange: &mut Exchange,
    current_server_status: &ServerStatus,
    key: usize,
    is_missing_on_server: bool,
) -> Progress {
    // Ignore a stray answer outside the comparison phase.
    let Some(uncompared_keys) = &mut exchange.uncompared_keys else { return Progress::Continue };
    uncompared_keys[key] = false;
    let has_more_keys = uncompared_keys.contains(&true);
    rules.mark_if_deleted(requester, exchange, key, is_missing_on_server);
    if has_more_keys {
        return Progress::Continue;
    }
    finish_comparison(rules, exchange, current_server_status)
}

/// Ends the comparison of keys with the server, and goes on to fetch the server's new writes, if any.
fn finish_comparison(
    rules: Rules,
    exchange: &mut Exchange,
    current_server_status: &ServerStatus,
) -> Progress {
    exchange.uncompared_keys = None;

    // The comparison overlooks a key that was deleted and then written again.
    // Fetch the new writes, so that they replace the deleted values.
    if rules.has_new_writes(&exchange.server_at_start(), current_server_status) {
        exchange.start_requesting_new_writes();
        return Progress::Continue;
    }
    Progress::Complete
}

/// Marks the requester's entry for removal if the server has deleted the key.
pub fn mark_if_deleted(
    requester: &Requester,
    exchange: &mut Exchange,
    key: usize,
    is_missing_on_server: bool,
) {
    // A missing key was deleted only if the server had received the write. Otherwise, the write is just new.
    let entry = requester.map.entries[key];
    let had_server_received_entry =
        entry.is_some_and(|write| exchange.server_at_start().has_received(write));
    let was_deleted = is_missing_on_server && had_server_received_entry;
    exchange.deleted_on_server[key] = if was_deleted { entry } else { None };
}

/// Returns true if the server has received writes since the state transfer began.
#[must_use]
pub fn has_new_writes(
    server_at_start: &ServerStatus,
    current_server_status: &ServerStatus,
) -> bool {
    !current_server_status.received_writes().is_subset_of(server_at_start.received_writes())
}

/// Returns true if the state transfer must start over, because the requester may have missed a delete.
///
/// This happens when the server garbage-collects a tombstone during the transfer.
#[must_use]
pub fn must_restart(
    requester: &Requester,
    server_at_start: &ServerStatus,
    current_server_status: &ServerStatus,
) -> bool {
    let has_dropped_during_transfer =
        current_server_status.drop_count != server_at_start.drop_count;
    has_dropped_during_transfer && requester.map.may_have_missed_delete(current_server_status)
}

/// Completes a state transfer: applies the buffered changes, and lets the requester join the cluster.
pub fn complete_exchange(requester: &mut Requester, exchange: &Exchange) {
    let map = &mut requester.map;
    for key in 0..KEYS {
        // Apply the entry that was buffered during the transfer.
        if let Some(write) = exchange.buffered.entries[key] {
            map.merge(key, write);
        }
        // Remove the entry that the server has deleted, unless a newer write has replaced it since.
        if let Some(deleted_write) = exchange.deleted_on_server[key]
            && map.entries[key] == Some(deleted_write)
        {
            map.entries[key] = None;
        }
    }

    // Every buffered write now counts as received.
    map.mark_received(exchange.buffered.received_writes());
    // So does every write that the server had at the start, even if it was overwritten and never sent.
    map.mark_received(exchange.server_at_start().received_writes());
    requester.has_joined = true;
}

impl Exchange {
    /// Starts a new state transfer for a requester with the given data.
    #[must_use]
    pub fn new(requester_map: &Map) -> Self {
        Self { received_at_start: requester_map.received_writes(), ..Self::default() }
    }

    /// Returns every request that the requester could send next.
    #[must_use]
    pub fn possible_requests(&self, requester_map: &Map) -> Vec<Request> {
        // The requester fetches entries, unless it is comparing its keys with the server's.
        let Some(uncompared_keys) = self.uncompared_keys else {
            return vec![self.next_entry_request()];
        };

        // Any remaining key can be compared next.
        (0..KEYS)
            .filter(|key| uncompared_keys[*key])
            .map(|key| Request::CompareKey { key, requester_entry: requester_map.entries[key] })
            .collect()
    }

    fn next_entry_request(&self) -> Request {
        // List the writes that the requester already knows, so that the server skips them.
        let mut known = self.received_at_start;
        if self.requests_new_writes {
            // The first pass has already transferred all writes that the server had at the start.
            known = known.union(self.server_at_start().received_writes());
        }
        Request::NextEntry { known, last_key: self.last_key }
    }

    /// Begins the phase in which the requester compares each of its keys with the server.
    fn start_comparing_keys(&mut self) {
        // Each key has a flag that stays true until the key has been compared.
        self.uncompared_keys = Some([true; KEYS]);
    }

    /// Begins a second pass over all keys, for the writes that reached the server during the transfer.
    fn start_requesting_new_writes(&mut self) {
        self.requests_new_writes = true;
        self.last_key = None;
    }

    /// Returns the server's status from its first answer, or an empty status before any answer.
    fn server_at_start(&self) -> ServerStatus {
        self.initial_server_status.unwrap_or_default()
    }
}

impl Map {
    /// Merges a write into a key, where the last writer wins, and marks the write as received.
    pub fn merge(&mut self, key: usize, write: Stamp) {
        self.entries[key] = merged_entry(self.entries[key], self.received_writes(), write);
        self.mark_received(WriteSet::single(write));
    }

    /// Returns all writes that the replica has received, including overwritten ones.
    #[must_use]
    pub fn received_writes(&self) -> WriteSet {
        self.coverage
    }

    /// Returns true if the replica has received the given write.
    #[must_use]
    pub fn has_received(&self, write: Stamp) -> bool {
        self.received_writes().contains(write)
    }

    /// Returns true if the replica has received all of the given writes.
    #[must_use]
    pub fn has_received_all(&self, writes: WriteSet) -> bool {
        writes.is_subset_of(self.received_writes())
    }

    /// Adds the given writes to the replica's set of received writes.
    pub fn mark_received(&mut self, writes: WriteSet) {
        self.coverage = self.received_writes().union(writes);
    }

    /// Returns true if the server may have dropped a tombstone that this replica has never received.
    #[must_use]
    pub fn may_have_missed_delete(&self, server: &ServerStatus) -> bool {
        let maybe_dropped = server.maybe_dropped.intersection(server.received_writes());
        !self.has_received_all(maybe_dropped)
    }
}

impl ServerStatus {
    /// Replaces the set of writes that the server has received. Only a deliberate bug does this.
    pub(super) fn set_received_writes(&mut self, writes: WriteSet) {
        self.coverage = writes;
    }

    /// Returns all writes that the server has received, including overwritten ones.
    #[must_use]
    pub fn received_writes(&self) -> WriteSet {
        self.coverage
    }

    fn has_received(&self, write: Stamp) -> bool {
        self.received_writes().contains(write)
    }
}
