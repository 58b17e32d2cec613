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

/// The model identifies a key by a number below [`KEYS`].
pub(super) type KeyIndex = usize;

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
    /// Whether the requester is fetching entries or comparing keys.
    phase: Phase,
    /// True in the final phase, which fetches the writes that reached the server during the transfer.
    pub requests_new_writes: bool,
    /// The requester's entries that the server has deleted. They are removed when the transfer completes.
    pub deleted_on_server: [Option<Stamp>; KEYS],
}

/// The kind of requests that the requester currently sends to the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    /// The requester fetches the entries that it lacks.
    #[default]
    FetchingEntries,
    /// The requester asks for each key whether the server still has it.
    ComparingKeys { remaining_keys: KeySet },
}

/// A set of keys, stored as one flag for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct KeySet([bool; KEYS]);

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
pub fn receive_push(
    requester: &mut Requester,
    key: KeyIndex,
    write: Stamp,
    overwritten_writes: WriteSet,
) {
    // A push is a message in which a peer sends a single write. Merge the write, if that is safe.
    if could_push_revive_deleted_value(requester, write) {
        return;
    }
    requester.map.merge(key, write);

    // A push can also list the older writes that its write has overwritten. We no longer need their
    // values, so we count them as received.
    requester.map.mark_received(overwritten_writes);
}

fn could_push_revive_deleted_value(requester: &Requester, pushed_write: Stamp) -> bool {
    // Merging a write for the second time changes nothing.
    if requester.map.has_received(pushed_write) {
        return false;
    }

    // Suppose that the server received x=1, deleted x, and dropped the tombstone. The requester is
    // now copying the server's state, which has no entry for x. If a push of x=1 arrives meanwhile,
    // nothing would delete x again. So a push is unsafe if the server had already received its
    // write.
    requester.is_copying_state_that_includes(pushed_write)
}

/// Computes the server's reply to a request during a state transfer.
#[must_use]
pub fn reply(server_map: &Map, request: Request) -> Reply {
    match request {
        // The requester copies the server's entries one at a time, in key order. We send the next
        // entry after `last_key`, and skip the writes that the requester already knows.
        Request::NextEntry { known: known_writes, last_key } => {
            let mut remaining = entries_to_send(server_map, known_writes, last_key);
            let entry = remaining.next();
            let is_last = remaining.next().is_none();
            Reply::NextEntry { entry, is_last }
        }
        // The requester is looking for deletes that it has missed. It asks about each key, and
        // `requester_entry` shows whether it stores that key itself. If only the requester has the
        // key, the server may have deleted it, so we report the key as missing.
        Request::CompareKey { key, requester_entry } => {
            let requester_has_key = requester_entry.is_some();
            let server_has_key = server_map.stored_write(key).is_some();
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
    last_sent_key: Option<KeyIndex>,
) -> impl Iterator<Item = (KeyIndex, Stamp)> {
    // Keys are numbered from 0, and we continue after the last key that we've sent.
    let first_key = last_sent_key.map_or(0, |key| key + 1);

    // An entry is a key and its stored write, which the model represents only by its timestamp
    // (`Stamp`). We send an entry only if the requester lacks its write.
    (first_key..KEYS)
        .filter_map(|key| server_map.stored_write(key).map(|write| (key, write)))
        .filter(move |(_key, write)| !requester_writes.contains(*write))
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
    // In an exchange, the requester copies the server's state over many answers. We remember the
    // server's status from its first answer, so that we notice when the server changes.
    let current_server_status = &answer.server_status;
    if exchange.initial_server_status.is_none() {
        exchange.initial_server_status = Some(*current_server_status);
    }
    let server_at_start = exchange.server_at_start();

    // If the server has lost its data, it can't send us the rest of that state, so we start over.
    if current_server_status.has_lost_data_since(&server_at_start) {
        return Progress::Restart;
    }

    let progress = match answer.reply {
        Reply::NextEntry { entry, is_last } => {
            receive_entry(rules, requester, exchange, entry, is_last)
        }
        Reply::ComparedKey { key, is_missing } => receive_key_comparison(
            rules,
            requester,
            exchange,
            current_server_status,
            key,
            is_missing,
        ),
    };

    // We also start over if the server has meanwhile garbage-collected a tombstone that we may
    // lack, because we could miss that delete. We check this last, as the reply may have brought a
    // write that we lacked.
    if rules.must_restart(requester, &server_at_start, current_server_status) {
        return Progress::Restart;
    }
    progress
}

/// Stores an entry that the server has sent during a state transfer.
fn receive_entry(
    rules: Rules,
    requester: &mut Requester,
    exchange: &mut Exchange,
    entry: Option<(KeyIndex, Stamp)>,
    is_last: bool,
) -> Progress {
    // The requester copies the server's state one entry at a time. An entry is a key and its write,
    // which the model represents only by a timestamp (`Stamp`). We store the entry, and remember
    // its key so that the next request continues after it.
    if let Some((key, write)) = entry {
        exchange.last_key = Some(key);
        if requester.has_joined {
            requester.map.merge(key, write);
        } else {
            // A joining replica must not use a partial copy, so buffer the entry until the end.
            exchange.buffered.merge(key, write);
        }
    }
    if !is_last {
        return Progress::Continue;
    }

    // We have all entries. But once the server has garbage-collected a tombstone, it has no entry
    // to send for that delete. If we may have missed such a delete, we compare our keys with its
    // keys.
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
fn receive_key_comparison(
    rules: Rules,
    requester: &mut Requester,
    exchange: &mut Exchange,
    current_server_status: &ServerStatus,
    key: KeyIndex,
    is_missing_on_server: bool,
) -> Progress {
    // To find deletes that it has missed, the requester asks for each key whether the server still
    // has it. This is the answer for one key. We ignore it if we aren't comparing keys right now.
    let Phase::ComparingKeys { remaining_keys } = &mut exchange.phase else {
        return Progress::Continue;
    };
    remaining_keys.remove(key);
    let was_last_key = remaining_keys.is_empty();

    // If the answer shows that the server has deleted the key, mark our own entry for removal.
    rules.mark_if_deleted(requester, exchange, key, is_missing_on_server);

    if was_last_key {
        return finish_key_comparison(rules, exchange, current_server_status);
    }
    Progress::Continue
}

/// Ends the comparison of keys with the server, and goes on to fetch the server's new writes, if any.
fn finish_key_comparison(
    rules: Rules,
    exchange: &mut Exchange,
    current_server_status: &ServerStatus,
) -> Progress {
    // We've asked the server which of our keys still exist, so that we can remove the deleted ones.
    //
    // That isn't enough if the server has received new writes since its first answer. For example,
    // we store x=1. The server deletes x, and then receives x=2. It reports that x exists, so we
    // keep x=1. To replace x=1 with x=2, we must fetch the server's new writes.
    if rules.must_fetch_new_writes(&exchange.server_at_start(), current_server_status) {
        exchange.start_requesting_new_writes();
        return Progress::Continue;
    }

    // The server has no new writes, so our copy of its state is complete.
    Progress::Complete
}

/// Marks the requester's entry for removal if the server has deleted the key.
pub fn mark_if_deleted(
    requester: &Requester,
    exchange: &mut Exchange,
    key: KeyIndex,
    is_missing_on_server: bool,
) {
    // In an exchange, the requester copies the server's state, including its deletes. A key can be
    // missing on the server for two reasons. If the server once had the requester's write, it has
    // deleted the key. Otherwise, the write just hadn't reached the server, and must stay.
    if is_missing_on_server
        && let Some(write) = requester.map.stored_write(key)
        && exchange.server_had_write_at_start(write)
    {
        exchange.mark_for_removal(key, write);
    } else {
        // The latest answer about a key decides, so undo any mark from an earlier answer.
        exchange.clear_removal_mark(key);
    }
}

/// Returns true if the server has received writes since the state transfer began.
#[must_use]
pub fn must_fetch_new_writes(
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
    // In an exchange, the requester copies the server's state. The copy is now complete.
    apply_deferred_changes(&mut requester.map, exchange);

    // The server sends only the newest write to each key: if it had x=1 and then x=2, we got only
    // x=2. We'll never need x=1, so we mark all writes that the server had at the start as
    // received.
    requester.map.mark_received(exchange.server_at_start().received_writes());

    // With a complete copy, the requester can take part in the cluster.
    requester.has_joined = true;
}

fn apply_deferred_changes(map: &mut Map, exchange: &Exchange) {
    // While we copied the server's state, we buffered writes and marked deleted ones for removal.
    // Apply both to each key of the model. The keys are numbered from 0.
    for key in 0..KEYS {
        if let Some(write) = exchange.buffered.stored_write(key) {
            map.merge(key, write);
        }
        // Remove a write that the server has deleted, unless a newer write has replaced it since.
        if let Some(deleted_write) = exchange.write_marked_for_removal(key)
            && map.stored_write(key) == Some(deleted_write)
        {
            map.remove_entry(key);
        }
    }

    // The buffer stores only the newest write to each key. Mark its older writes as received too.
    map.mark_received(exchange.buffered.received_writes());
}

impl Requester {
    /// Creates a replica that has joined the cluster, but has not received any writes yet.
    pub(super) fn empty_cluster_member() -> Self {
        Self { map: Map::default(), has_joined: true, exchange: None }
    }

    /// Returns true if an exchange is running, and the server had `write` at its first answer.
    fn is_copying_state_that_includes(&self, write: Stamp) -> bool {
        self.exchange.is_some_and(|exchange| exchange.server_had_write_at_start(write))
    }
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
        match self.phase {
            // The requester copies the server's entries in key order, so it has only one choice.
            Phase::FetchingEntries => vec![self.next_entry_request()],

            // To find deletes that it has missed, the requester asks for each key whether the
            // server still has it. It can ask in any order, so each remaining key is a choice.
            Phase::ComparingKeys { remaining_keys } => remaining_keys
                .iter()
                .map(|key| Request::CompareKey { key, requester_entry: requester_map.entries[key] })
                .collect(),
        }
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
        self.phase = Phase::ComparingKeys { remaining_keys: KeySet::ALL };
    }

    /// Begins a second pass over all keys, for the writes that reached the server during the transfer.
    fn start_requesting_new_writes(&mut self) {
        self.phase = Phase::FetchingEntries;
        self.requests_new_writes = true;
        self.last_key = None;
    }

    /// Returns the server's status from its first answer, or an empty status before any answer.
    fn server_at_start(&self) -> ServerStatus {
        self.initial_server_status.unwrap_or_default()
    }

    fn server_had_write_at_start(&self, write: Stamp) -> bool {
        self.server_at_start().has_received(write)
    }

    /// Marks the requester's write to a key for removal at the end of the exchange.
    pub(super) fn mark_for_removal(&mut self, key: KeyIndex, write: Stamp) {
        self.deleted_on_server[key] = Some(write);
    }

    fn clear_removal_mark(&mut self, key: KeyIndex) {
        self.deleted_on_server[key] = None;
    }

    pub(super) fn write_marked_for_removal(&self, key: KeyIndex) -> Option<Stamp> {
        self.deleted_on_server[key]
    }
}

impl KeySet {
    const ALL: Self = Self([true; KEYS]);

    fn remove(&mut self, key: KeyIndex) {
        let Self(is_in_set) = self;
        is_in_set[key] = false;
    }

    fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }

    fn iter(self) -> impl Iterator<Item = KeyIndex> {
        let Self(is_in_set) = self;
        (0..KEYS).filter(move |key| is_in_set[*key])
    }
}

impl Map {
    /// Returns the write that the replica stores for a key, which can be a tombstone.
    pub(super) fn stored_write(&self, key: KeyIndex) -> Option<Stamp> {
        self.entries[key]
    }

    /// Removes the entry of a key without leaving a tombstone.
    pub(super) fn remove_entry(&mut self, key: KeyIndex) {
        self.entries[key] = None;
    }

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

    fn has_lost_data_since(&self, earlier_status: &Self) -> bool {
        // The incarnation counts how often the server has restarted without its data.
        self.incarnation != earlier_status.incarnation
    }
}
