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
//! At the end, all writes that the server had at its first answer count as received. This includes
//! overwritten writes, which the server does not send and the requester never needs.
//!
//! Meanwhile, any peer can send the requester a single write, a *push*. The requester ignores a new
//! write that the server had at its first answer. If the server has deleted that value and dropped
//! the tombstone, nothing would delete the value again.
//!
//! `src/crdt/exchange.rs` implements this in the engine, function by function. `docs/design/crdt.md`
//! explains the rules. In the model, a chunk contains one entry, and each comparison concerns one key.

use crate::collection::rule::merged_entry;
use crate::collection::types::{Incarnation, Stamp, WriteSet};

pub use crate::old_names::exchange_rule::*;

/// Number of keys in the model.
pub const KEYS: usize = 2;

/// Identifies a key by its position among all keys, from 0 to `KEYS - 1`.
pub(super) type KeyIndex = usize;

/// The key-value data of a replica: the newest write to each key, plus the ids of all writes that
/// it has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Map {
    /// Newest stored write for each key. None if the key was never written, or if its tombstone was dropped.
    pub entries: [Option<Stamp>; KEYS],
    /// The replica's coverage: the ids of all writes that it has received, including overwritten
    /// ones.
    pub coverage: WriteSet,
}

/// A replica that requests a copy of the state of another replica, which is called the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Requester {
    /// This replica's key-value data.
    pub map: Map,
    /// True if this replica has joined the cluster. After a restart, it must first copy the full
    /// state of another replica.
    pub has_joined: bool,
    /// Progress of this replica in copying another replica's state, or None if it is not copying.
    pub exchange: Option<Exchange>,
}

/// Progress of a replica that copies the state of another replica (the server) in many messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Exchange {
    /// Writes that this replica already had when it began to copy a peer's state. The peer does not
    /// send them again.
    received_at_start: WriteSet,
    /// The status that the sending replica (the server) attached to its first answer, or None
    /// before that answer.
    ///
    /// It records which writes the server had at that time. The finished copy must include all of
    /// them.
    pub initial_server_status: Option<ServerStatus>,
    /// Pagination cursor: the key of the last received entry.
    last_key: Option<usize>,
    /// Copied entries that are held back until the copy is complete.
    ///
    /// Used only by a replica that has not joined the cluster, because it must not use a partial
    /// copy.
    buffered: Map,
    /// What this replica currently asks of the peer whose state it copies: to send entries, or to
    /// compare keys.
    phase: Phase,
    /// True once this replica requests the new writes, which reached the peer while this replica
    /// was copying the peer's state.
    pub requests_new_writes: bool,
    /// For each key, the local write to remove because the peer (the server) has deleted that key.
    ///
    /// The removal happens once the copy of the server's state is complete.
    pub deleted_on_server: [Option<Stamp>; KEYS],
}

/// The current step of a replica that copies the state of another replica (the server).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    /// The replica fetches the entries that it lacks from the peer whose state it copies.
    #[default]
    FetchingEntries,
    /// The replica looks for deletes that it has missed. It asks its peer, one key at a time,
    /// whether the key still exists.
    ComparingKeys { remaining_keys: KeySet },
}

/// A set of keys, stored as one flag for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct KeySet([bool; KEYS]);

/// Status of a replica (the server) whose state another replica is copying. The server attaches it
/// to every answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerStatus {
    /// The sending replica's incarnation, which is the number of times that it has lost its data.
    pub incarnation: Incarnation,
    /// The sending replica's coverage: the ids of all writes that it has received, including
    /// overwritten ones.
    pub coverage: WriteSet,
    /// A superset of the tombstones that the server has garbage-collected, and can therefore no
    /// longer send.
    ///
    /// The set is imprecise: with each such tombstone, it also contains all older writes by the
    /// same author.
    pub maybe_dropped: WriteSet,
    /// Number of entries that the sending replica has dropped through garbage collection.
    pub drop_count: u8,
}

/// A request by which one replica (the requester) copies a part of the state of another (the
/// server).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Asks a peer for its next entry in key order. The peer skips the writes that are already
    /// known.
    NextEntry {
        /// Writes that the asking replica already has. The answering replica skips them.
        known: WriteSet,
        /// Key of the last received entry. The server continues after this key.
        last_key: Option<usize>,
    },
    /// Asks whether the server has an entry for a key.
    CompareKey {
        /// The key to look up. Keys are numbered from 0.
        key: usize,
        /// Id (`Stamp`) of the write that the asking replica itself stores for this key, if any.
        requester_entry: Option<Stamp>,
    },
}

/// The server's answer to a request during a state transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// Status of the answering replica (the server) at the time of this answer.
    pub server_status: ServerStatus,
    /// The content of the answer, which depends on the kind of the request.
    pub reply: Reply,
}

/// The reply that a replica (the server) sends to a peer that copies its state. There is one
/// variant for each kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reply {
    /// The next entry that the asking replica lacks. Entries are sent in key order.
    NextEntry {
        /// The entry as a pair of key number and write id, or None if there is no entry left to
        /// send.
        entry: Option<(usize, Stamp)>,
        /// True if no further entries follow.
        is_last: bool,
    },
    /// The answer to a replica that has asked its peer whether a key still exists there.
    ComparedKey {
        /// Index of the key.
        key: usize,
        /// True if the requester has the key, but the key is missing on the server.
        is_missing: bool,
    },
}

/// What a replica does next while it copies a peer's state, after it has handled an answer from
/// that peer.
enum Progress {
    /// The copy of the peer's state is not finished, so the replica sends its next request.
    Continue,
    /// The replica discards its progress, and starts the copy over.
    ///
    /// This happens if the peer has lost its data. It also happens if the peer has
    /// garbage-collected a tombstone during the copy, and the replica may have missed that delete.
    Restart,
    /// The requester has copied the server's full state.
    Complete,
}

/// Merges a single write that a peer has sent unasked (a push).
///
/// The receiving replica, `requester`, may be copying another replica's state at the same time.
pub fn receive_push(
    requester: &mut Requester,
    key: KeyIndex,
    write_id: Stamp,
    overwritten_writes: WriteSet,
) {
    if could_revive_deleted_value(requester, write_id) {
        return;
    }
    requester.map.merge(key, write_id);

    // The overwritten writes are obsolete, so we need not wait for them.
    requester.map.mark_received(overwritten_writes);
}

fn could_revive_deleted_value(requester: &Requester, write_id: Stamp) -> bool {
    // Merging a write for the second time changes nothing.
    if requester.map.has_received(write_id) {
        return false;
    }

    // The requester may be copying a server's state. If that server had already received the write,
    // it may also have deleted the value and dropped the tombstone.
    requester.exchange.is_some_and(|exchange| exchange.server_had_write_at_start(write_id))
}

/// Computes the server's reply to a request during a state transfer.
#[must_use]
pub fn reply(server_map: &Map, request: Request) -> Reply {
    match request {
        // Send the next entry after `last_key`, skipping the writes that the requester knows.
        Request::NextEntry { known: known_writes, last_key } => {
            let mut remaining = entries_to_send(server_map, known_writes, last_key);
            let entry = remaining.next();
            let is_last = remaining.next().is_none();
            Reply::NextEntry { entry, is_last }
        }
        // Report whether only the requester has the key. If so, it may have missed a delete.
        Request::CompareKey { key, requester_entry } => {
            let requester_has_key = requester_entry.is_some();
            let server_has_key = server_map.stored_write(key).is_some();
            Reply::ComparedKey { key, is_missing: requester_has_key && !server_has_key }
        }
    }
}

/// Returns the entries that the server still has to send to the requester, which is copying its
/// state.
///
/// They are sorted by key, and start after `last_sent_key`. A concurrent write never changes a
/// key's place in this order, so no key is skipped.
pub(super) fn entries_to_send(
    server_map: &Map,
    requester_writes: WriteSet,
    last_sent_key: Option<KeyIndex>,
) -> impl Iterator<Item = (KeyIndex, Stamp)> {
    // Continue after the last sent key, and skip the writes that the requester already has.
    let first_key = last_sent_key.map_or(0, |key| key + 1);
    (first_key..KEYS)
        .filter_map(|key| server_map.stored_write(key).map(|write_id| (key, write_id)))
        .filter(move |(_key, write_id)| !requester_writes.contains(*write_id))
}

/// Handles one answer from the peer whose state the requester is copying. The copy (`exchange`)
/// then continues, starts over, or is complete.
pub fn receive_answer(requester: &mut Requester, answer: &Answer) {
    let Some(mut exchange) = requester.exchange.take() else { return };
    match process_answer(requester, &mut exchange, answer) {
        Progress::Continue => requester.exchange = Some(exchange),
        Progress::Restart => requester.exchange = Some(Exchange::new(&requester.map)),
        Progress::Complete => complete_exchange(requester, &exchange),
    }
}

/// Applies one answer from the peer whose state the requester is copying. Returns whether the copy
/// continues, starts over, or is complete.
///
/// The check for dropped tombstones comes last, because the answer may bring the missing write.
fn process_answer(requester: &mut Requester, exchange: &mut Exchange, answer: &Answer) -> Progress {
    // The requester is copying the server's state. Start over if the server has lost its data.
    let current_status = &answer.server_status;
    let initial_status = *exchange.initial_server_status.get_or_insert(*current_status);
    if current_status.has_lost_data_since(&initial_status) {
        return Progress::Restart;
    }

    let progress = match answer.reply {
        Reply::NextEntry { entry, is_last } => receive_entry(requester, exchange, entry, is_last),
        Reply::ComparedKey { key, is_missing } => {
            receive_key_comparison(requester, exchange, current_status, key, is_missing)
        }
    };

    // Also start over if the server has meanwhile dropped a tombstone that we may still need.
    if must_restart(requester, &initial_status, current_status) {
        return Progress::Restart;
    }
    progress
}

/// Stores one entry that the requester has received while it copies the state of another replica.
fn receive_entry(
    requester: &mut Requester,
    exchange: &mut Exchange,
    entry: Option<(KeyIndex, Stamp)>,
    is_last: bool,
) -> Progress {
    // We are copying the server's entries. Store this one, and continue after its key next time.
    if let Some((key, write_id)) = entry {
        exchange.last_key = Some(key);
        if requester.has_joined {
            requester.map.merge(key, write_id);
        } else {
            // A joining replica applies the entries only once the copy is complete.
            exchange.buffered.merge(key, write_id);
        }
    }
    if !is_last {
        return Progress::Continue;
    }

    // We have all entries. If we may have missed a delete, ask the server which keys still exist.
    if must_compare_keys(requester, exchange) {
        exchange.start_comparing_keys();
        return Progress::Continue;
    }
    Progress::Complete
}

/// Returns true if a replica that copies a peer's state must also ask which of its own keys the
/// peer still has.
///
/// This finds deletes whose tombstones the peer has already garbage-collected.
#[must_use]
pub fn must_compare_keys(requester: &Requester, exchange: &Exchange) -> bool {
    // We compare the keys at most once. The phase that requests new writes comes after that.
    let has_already_compared = exchange.requests_new_writes;
    let has_entries = requester.map.entries.iter().any(Option::is_some);
    let may_have_missed_delete =
        requester.map.may_have_missed_delete(&exchange.server_status_at_start());
    !has_already_compared && has_entries && may_have_missed_delete
}

/// Handles a peer's answer to the question whether it still has `key`.
///
/// The requester asks this for every key, to find deletes that it has missed while copying the
/// peer's state.
fn receive_key_comparison(
    requester: &mut Requester,
    exchange: &mut Exchange,
    current_server_status: &ServerStatus,
    key: KeyIndex,
    is_missing_on_server: bool,
) -> Progress {
    // The requester asks the server about each key, to find missed deletes. This is one answer.
    let Phase::ComparingKeys { remaining_keys } = &mut exchange.phase else {
        return Progress::Continue;
    };
    remaining_keys.remove(key);
    let was_last_key = remaining_keys.is_empty();

    // If the key is missing because the server deleted it, mark our own entry for removal.
    mark_if_deleted(requester, exchange, key, is_missing_on_server);

    if was_last_key {
        return finish_key_comparison(exchange, current_server_status);
    }
    Progress::Continue
}

/// Decides what follows once a replica has asked the server about every key, to find missed
/// deletes.
///
/// The replica fetches any writes that the server has received meanwhile. Otherwise, its copy is
/// complete.
fn finish_key_comparison(
    exchange: &mut Exchange,
    current_server_status: &ServerStatus,
) -> Progress {
    // Comparing keys with the server finds deleted keys, but not keys that were then written again.
    // So we also fetch any writes that the server has received since we began to copy its state.
    if must_fetch_new_writes(&exchange.server_status_at_start(), current_server_status) {
        exchange.start_requesting_new_writes();
        return Progress::Continue;
    }
    Progress::Complete
}

/// Marks a key for removal from the requester, if the peer whose state it copies (the server) has
/// deleted that key.
pub fn mark_if_deleted(
    requester: &Requester,
    exchange: &mut Exchange,
    key: KeyIndex,
    is_missing_on_server: bool,
) {
    // The requester is copying the server's state. If the server once had the requester's write
    // but now lacks the key, the key must have been deleted.
    if is_missing_on_server
        && let Some(write) = requester.map.stored_write(key)
        && exchange.server_had_write_at_start(write)
    {
        exchange.mark_for_removal(key, write);
    } else {
        exchange.clear_removal_mark(key);
    }
}

/// Returns true if a replica that copies the server's state must fetch more writes, because the
/// server has received new ones since the copy began.
#[must_use]
pub fn must_fetch_new_writes(
    server_at_start: &ServerStatus,
    current_server_status: &ServerStatus,
) -> bool {
    !current_server_status.received_writes().is_subset_of(server_at_start.received_writes())
}

/// Returns true if a replica (the requester) must start over with copying the state of a peer (the
/// server).
///
/// If the server garbage-collects a tombstone during the copy, the requester could miss that
/// delete.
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

/// Finishes an exchange, in which the requester has copied the state of another replica.
///
/// Applies the changes that were held back during the copy, and lets the requester join the
/// cluster.
pub fn complete_exchange(requester: &mut Requester, exchange: &Exchange) {
    apply_changes_copied_from_server(&mut requester.map, exchange);

    // The requester has now caught up with everything the server had when the exchange began.
    let server_writes = exchange.server_status_at_start().received_writes();
    requester.map.mark_received(server_writes);

    requester.has_joined = true;
}

fn apply_changes_copied_from_server(map: &mut Map, exchange: &Exchange) {
    for key in 0..KEYS {
        if let Some(write) = exchange.buffered.stored_write(key) {
            map.merge(key, write);
        }
        // Remove a write that the server has deleted, unless a newer write has replaced it.
        if let Some(deleted_write) = exchange.deleted_on_server[key]
            && map.stored_write(key) == Some(deleted_write)
        {
            map.remove_entry(key);
        }
    }

    // The buffer stores only the newest write to each key. Count the older ones as received too.
    map.mark_received(exchange.buffered.received_writes());
}

impl Requester {
    /// Creates a replica that has joined the cluster, but has not received any writes yet.
    pub(super) fn empty_cluster_member() -> Self {
        Self { map: Map::default(), has_joined: true, exchange: None }
    }
}

impl Exchange {
    /// Begins an exchange, in which a replica copies the state of a peer. `requester_map` is the
    /// data that the replica already has.
    #[must_use]
    pub fn new(requester_map: &Map) -> Self {
        Self { received_at_start: requester_map.received_writes(), ..Self::default() }
    }

    /// Returns every request that this replica could send next to the peer whose state it copies.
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
            known = known.union(self.server_status_at_start().received_writes());
        }
        Request::NextEntry { known, last_key: self.last_key }
    }

    /// Begins the phase in which this replica asks its peer which keys still exist, to find missed
    /// deletes.
    fn start_comparing_keys(&mut self) {
        self.phase = Phase::ComparingKeys { remaining_keys: KeySet::ALL };
    }

    /// Goes back to the first key, to fetch the writes that the peer has received while this
    /// replica was copying its state.
    fn start_requesting_new_writes(&mut self) {
        self.phase = Phase::FetchingEntries;
        self.requests_new_writes = true;
        self.last_key = None;
    }

    /// Returns the status that the sending replica (the server) had when this copy of its state
    /// began.
    ///
    /// The status arrives with the server's first answer, and is empty until then.
    fn server_status_at_start(&self) -> ServerStatus {
        self.initial_server_status.unwrap_or_default()
    }

    fn server_had_write_at_start(&self, write: Stamp) -> bool {
        self.server_status_at_start().has_received(write)
    }

    /// Records that the peer (the server) has deleted `key`, for which this replica still stores
    /// `write`.
    ///
    /// The replica removes the write once it has finished copying the server's state.
    pub(super) fn mark_for_removal(&mut self, key: KeyIndex, write: Stamp) {
        self.deleted_on_server[key] = Some(write);
    }

    fn clear_removal_mark(&mut self, key: KeyIndex) {
        self.deleted_on_server[key] = None;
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
    /// Returns the id (`Stamp`) of the put or delete that this replica stores for a key.
    pub(super) fn stored_write(&self, key: KeyIndex) -> Option<Stamp> {
        self.entries[key]
    }

    /// Removes the entry of a key without leaving a tombstone.
    pub(super) fn remove_entry(&mut self, key: KeyIndex) {
        self.entries[key] = None;
    }

    /// Merges a write to `key`, and marks the write as received. The newest write to the key wins.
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

    /// Marks the given writes as received, by adding them to this replica's set of received writes
    /// (`coverage`).
    pub fn mark_received(&mut self, writes: WriteSet) {
        self.coverage = self.received_writes().union(writes);
    }

    /// Returns true if this replica may have missed a delete whose tombstone a peer (`server`) has
    /// already garbage-collected.
    #[must_use]
    pub fn may_have_missed_delete(&self, server: &ServerStatus) -> bool {
        let maybe_dropped = server.maybe_dropped.intersection(server.received_writes());
        !self.has_received_all(maybe_dropped)
    }
}

impl ServerStatus {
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
