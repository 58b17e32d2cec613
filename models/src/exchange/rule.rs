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
//! `src/core/crdt/exchange.rs` implements this in the engine, function by function. `docs/design/crdt.md`
//! explains the rules. In the model, a chunk contains one entry, and each comparison concerns one key.

use crate::collection::rule::merged_entry;
use crate::collection::types::{Incarnation, Stamp, WriteSet};

/// Number of keys in the model.
pub const KEYS: usize = 2;

/// Identifies a key by its position among all keys, from 0 to `KEYS - 1`.
pub(super) type KeyIndex = usize;

/// The data of a replica: the newest write to each key, and the ids of all received writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Map {
    /// Newest stored write for each key. None if the key was never written, or if its tombstone was dropped.
    pub entries: [Option<Stamp>; KEYS],
    /// Ids of all writes that the replica has received, including overwritten ones.
    pub received_writes: WriteSet,
}

/// A replica that copies the state of another replica, the server.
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
    /// The status that the peer sent with its first answer, or None until that answer arrives.
    ///
    /// The finished copy of the peer's state must contain all writes that this status lists.
    pub server_status_at_start: Option<ServerStatus>,
    /// Pagination cursor: the key of the last received entry.
    last_key: Option<usize>,
    /// Entries copied from the peer, which a joining replica applies only once the copy is
    /// complete.
    buffered: Map,
    /// Whether this replica is currently fetching entries from its peer, or comparing keys with it.
    phase: Phase,
    /// True during the second pass over the peer's entries, which fetches the writes that the peer
    /// has received since the first pass began.
    pub is_fetching_new_writes: bool,
    /// For each key that the peer has deleted, the outdated write that this replica still stores.
    ///
    /// The replica removes these writes once it has finished copying the peer's state.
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

/// The status that a server attaches to every answer while another replica copies its state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerStatus {
    /// Number of times that the server has lost its data.
    pub incarnation: Incarnation,
    /// Ids of all writes that the server has received, including overwritten ones.
    pub received_writes: WriteSet,
    /// The writes that the server may have garbage-collected.
    ///
    /// The set contains each garbage-collected tombstone, and all older writes by the same author.
    pub maybe_dropped: WriteSet,
    /// Number of entries that the server has garbage-collected.
    pub drop_count: u8,
}

/// A request that a replica sends to a server while it copies that server's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Asks the server for its next entry in key order.
    NextEntry {
        /// Writes that the requester already has, so the server need not send them.
        known_writes: WriteSet,
        /// Key of the last received entry. The server continues after this key.
        last_key: Option<usize>,
    },
    /// Asks whether the server has an entry for a key.
    CompareKey {
        /// The key to look up. Keys are numbered from 0.
        key: usize,
        /// Id of the write that the requester stores for this key, if any.
        requester_entry: Option<Stamp>,
    },
}

/// The server's answer to a request during a state transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// The server's status at the time when it sent this answer.
    pub server_status: ServerStatus,
    /// The content of the answer, which depends on the kind of the request.
    pub reply: Reply,
}

/// The content of a server's answer. Each variant answers one kind of [`Request`].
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
    /// Reports whether a key still exists on the server.
    ComparedKey {
        /// Index of the key.
        key: usize,
        /// True if the requester has the key, but the key is missing on the server.
        is_missing_on_server: bool,
    },
}

/// The next step of a state transfer, after the requester has handled an answer from the server.
enum Progress {
    /// The state transfer is not finished, so the requester sends its next request.
    Continue,
    /// The replica discards its progress, and starts the copy over.
    ///
    /// This happens if the peer has lost its data. It also happens if the peer has
    /// garbage-collected a tombstone during the copy, and the replica may have missed that delete.
    Restart,
    /// The requester has copied the server's full state.
    Complete,
}

/// Merges a single write that a peer has pushed to the requester, unless the write could bring a
/// deleted value back.
pub fn receive_write_from_peer(
    requester: &mut Requester,
    key: KeyIndex,
    write: Stamp,
    overwritten_writes: WriteSet,
) {
    // A peer has pushed one write to this replica. Merge it, unless that could undo a delete.
    if could_revive_deleted_value(requester, write) {
        return;
    }
    requester.map.merge(key, write);

    // The peer may also list older writes that this write has overwritten. Mark them as received,
    // so that the replica does not request them in a later state transfer.
    requester.map.mark_received(overwritten_writes);
}

fn could_revive_deleted_value(requester: &Requester, write: Stamp) -> bool {
    // Merging a write for the second time changes nothing.
    if requester.map.has_received(write) {
        return false;
    }

    // The requester may be copying a server's state. If that server had already received the write,
    // it may also have deleted the value and dropped the tombstone.
    requester.exchange.is_some_and(|exchange| exchange.server_had_write_at_start(write))
}

/// Computes the server's reply to a request during a state transfer.
#[must_use]
pub fn reply(server_map: &Map, request: Request) -> Reply {
    match request {
        // Send the next entry after `last_key`, skipping the writes that the requester knows.
        Request::NextEntry { known_writes, last_key } => {
            let mut remaining = entries_to_send(server_map, known_writes, last_key);
            let entry = remaining.next();
            let is_last = remaining.next().is_none();
            Reply::NextEntry { entry, is_last }
        }
        // Report whether only the requester has the key. If so, it may have missed a delete.
        Request::CompareKey { key, requester_entry } => {
            let requester_has_key = requester_entry.is_some();
            let server_has_key = server_map.stored_write(key).is_some();
            Reply::ComparedKey { key, is_missing_on_server: requester_has_key && !server_has_key }
        }
    }
}

/// Returns the server's entries after `last_key`, in key order, except for `known_writes`.
///
/// A concurrent write never changes a key's place in this order, so no key is skipped.
pub(super) fn entries_to_send(
    server_map: &Map,
    known_writes: WriteSet,
    last_key: Option<KeyIndex>,
) -> impl Iterator<Item = (KeyIndex, Stamp)> {
    let first_key = last_key.map_or(0, |key| key + 1);
    (first_key..KEYS)
        .filter_map(|key| server_map.stored_write(key).map(|write| (key, write)))
        .filter(move |(_key, write)| !known_writes.contains(*write))
}

/// Handles one answer from the server during a state transfer. The transfer then continues, starts
/// over, or is complete.
pub fn receive_answer(requester: &mut Requester, answer: &Answer) {
    let Some(mut exchange) = requester.exchange.take() else { return };
    match process_answer(requester, &mut exchange, answer) {
        Progress::Continue => requester.exchange = Some(exchange),
        Progress::Restart => requester.exchange = Some(Exchange::new(&requester.map)),
        Progress::Complete => complete_exchange(requester, &exchange),
    }
}

/// Applies one answer from the server, and returns the next step of the state transfer.
///
/// The check for garbage-collected tombstones comes last, because the answer itself may contain the
/// write that the requester lacked.
fn process_answer(requester: &mut Requester, exchange: &mut Exchange, answer: &Answer) -> Progress {
    // The requester is copying the server's state. Start over if the server has lost its data.
    let current_status = &answer.server_status;
    let status_at_start = *exchange.server_status_at_start.get_or_insert(*current_status);
    if current_status.has_lost_data_since(&status_at_start) {
        return Progress::Restart;
    }

    let progress = match answer.reply {
        Reply::NextEntry { entry, is_last } => receive_entry(requester, exchange, entry, is_last),
        Reply::ComparedKey { key, is_missing_on_server } => {
            receive_key_comparison(requester, exchange, current_status, key, is_missing_on_server)
        }
    };

    // Also start over if the server has meanwhile dropped a tombstone that we may still need.
    if must_restart(requester, &status_at_start, current_status) {
        return Progress::Restart;
    }
    progress
}

/// Stores an entry that the server has sent, and returns the next step of the state transfer.
fn receive_entry(
    requester: &mut Requester,
    exchange: &mut Exchange,
    entry: Option<(KeyIndex, Stamp)>,
    is_last: bool,
) -> Progress {
    // We are copying the server's entries. Store this one, and continue after its key next time.
    if let Some((key, write)) = entry {
        exchange.last_key = Some(key);
        if requester.has_joined {
            requester.map.merge(key, write);
        } else {
            // A joining replica applies the entries only once the copy is complete.
            exchange.buffered.merge(key, write);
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
    // We compare the keys only once, before we fetch the server's new writes.
    let has_already_compared = exchange.is_fetching_new_writes;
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
    current_status: &ServerStatus,
    key: KeyIndex,
    is_missing_on_server: bool,
) -> Progress {
    // To find missed deletes, the requester has asked the server whether it still has `key`.
    let Phase::ComparingKeys { remaining_keys } = &mut exchange.phase else {
        // Ignore the answer in any other phase of the state transfer.
        return Progress::Continue;
    };
    remaining_keys.remove(key);
    let was_last_key = remaining_keys.is_empty();

    // If the key is missing because the server deleted it, mark the requester's entry for removal.
    mark_if_deleted(requester, exchange, key, is_missing_on_server);

    if was_last_key {
        return finish_key_comparison(exchange, current_status);
    }
    Progress::Continue
}

/// Returns the next step of a state transfer after all keys are compared.
///
/// If the server has received new writes meanwhile, the requester fetches them. Otherwise, the
/// transfer is complete.
fn finish_key_comparison(exchange: &mut Exchange, current_status: &ServerStatus) -> Progress {
    // Comparing keys with the server finds deleted keys, but not keys that were then written again.
    // So we also fetch any writes that the server has received since we began to copy its state.
    if must_fetch_new_writes(&exchange.server_status_at_start(), current_status) {
        exchange.start_fetching_new_writes();
        return Progress::Continue;
    }
    Progress::Complete
}

/// Marks the requester's entry for `key` for removal, if the server has deleted that key.
pub fn mark_if_deleted(
    requester: &Requester,
    exchange: &mut Exchange,
    key: KeyIndex,
    is_missing_on_server: bool,
) {
    // The requester is copying the server's state. If the server once had the requester's write
    // but now lacks the key, the key was deleted. We remove it when the copy is complete.
    if is_missing_on_server
        && let Some(write) = requester.map.stored_write(key)
        && exchange.server_had_write_at_start(write)
    {
        exchange.deleted_on_server[key] = Some(write);
    } else {
        exchange.deleted_on_server[key] = None;
    }
}

/// Returns true if the server has received new writes since the state transfer began.
#[must_use]
pub fn must_fetch_new_writes(
    status_at_start: &ServerStatus,
    current_status: &ServerStatus,
) -> bool {
    !current_status.received_writes.is_subset_of(status_at_start.received_writes)
}

/// Returns true if a state transfer must start over, because the server has meanwhile
/// garbage-collected a tombstone that the requester may still need.
#[must_use]
pub fn must_restart(
    requester: &Requester,
    status_at_start: &ServerStatus,
    current_status: &ServerStatus,
) -> bool {
    let has_dropped_during_transfer = current_status.drop_count != status_at_start.drop_count;
    has_dropped_during_transfer && requester.map.may_have_missed_delete(current_status)
}

/// Finishes a state transfer: applies the buffered changes, and lets the requester join the
/// cluster.
pub fn complete_exchange(requester: &mut Requester, exchange: &Exchange) {
    apply_changes_copied_from_server(&mut requester.map, exchange);

    // The requester has now caught up with everything the server had when the transfer began.
    let server_writes = exchange.server_status_at_start().received_writes;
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
    map.mark_received(exchange.buffered.received_writes);
}

impl Requester {
    /// Creates a replica that has joined the cluster, but has not received any writes yet.
    pub(super) fn empty_cluster_member() -> Self {
        Self { map: Map::default(), has_joined: true, exchange: None }
    }
}

impl Exchange {
    /// Begins a state transfer to a replica that already has the data in `requester_map`.
    #[must_use]
    pub fn new(requester_map: &Map) -> Self {
        Self { received_at_start: requester_map.received_writes, ..Self::default() }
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
        // The server skips the writes that we list as known.
        let mut known_writes = self.received_at_start;
        if self.is_fetching_new_writes {
            // The first pass has already transferred all writes that the server had at the start.
            known_writes = known_writes.union(self.server_status_at_start().received_writes);
        }
        Request::NextEntry { known_writes, last_key: self.last_key }
    }

    /// Begins the phase in which this replica asks its peer which keys still exist, to find missed
    /// deletes.
    fn start_comparing_keys(&mut self) {
        self.phase = Phase::ComparingKeys { remaining_keys: KeySet::ALL };
    }

    /// Goes back to the first key, to fetch the writes that the peer has received while this
    /// replica was copying its state.
    fn start_fetching_new_writes(&mut self) {
        self.phase = Phase::FetchingEntries;
        self.is_fetching_new_writes = true;
        self.last_key = None;
    }

    /// Returns the status from the server's first answer, or an empty status until that answer
    /// arrives.
    fn server_status_at_start(&self) -> ServerStatus {
        self.server_status_at_start.unwrap_or_default()
    }

    fn server_had_write_at_start(&self, write: Stamp) -> bool {
        self.server_status_at_start().has_received(write)
    }
}

impl KeySet {
    const ALL: Self = Self([true; KEYS]);

    fn remove(&mut self, key: KeyIndex) {
        self.0[key] = false;
    }

    fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }

    fn iter(self) -> impl Iterator<Item = KeyIndex> {
        (0..KEYS).filter(move |key| self.0[*key])
    }
}

impl Map {
    /// Returns the id of the put or delete that this replica stores for a key.
    pub(super) fn stored_write(&self, key: KeyIndex) -> Option<Stamp> {
        self.entries[key]
    }

    /// Removes the entry of a key without leaving a tombstone.
    pub(super) fn remove_entry(&mut self, key: KeyIndex) {
        self.entries[key] = None;
    }

    /// Merges a write to `key`, and marks the write as received. The newest write to the key wins.
    pub fn merge(&mut self, key: usize, write: Stamp) {
        self.entries[key] = merged_entry(self.entries[key], self.received_writes, write);
        self.mark_received(WriteSet::single(write));
    }

    /// Returns true if the replica has received the given write.
    #[must_use]
    pub fn has_received(&self, write: Stamp) -> bool {
        self.received_writes.contains(write)
    }

    /// Returns true if the replica has received all of the given writes.
    #[must_use]
    pub fn has_received_all(&self, writes: WriteSet) -> bool {
        writes.is_subset_of(self.received_writes)
    }

    /// Adds the given writes to the set of writes that the replica has received.
    pub fn mark_received(&mut self, writes: WriteSet) {
        self.received_writes = self.received_writes.union(writes);
    }

    /// Returns true if this replica may have missed a delete whose tombstone a peer (`server`) has
    /// already garbage-collected.
    #[must_use]
    pub fn may_have_missed_delete(&self, server: &ServerStatus) -> bool {
        let maybe_dropped = server.maybe_dropped.intersection(server.received_writes);
        !self.has_received_all(maybe_dropped)
    }
}

impl ServerStatus {
    fn has_received(&self, write: Stamp) -> bool {
        self.received_writes.contains(write)
    }

    fn has_lost_data_since(&self, earlier_status: &Self) -> bool {
        // The incarnation counts how often the server has restarted without its data.
        self.incarnation != earlier_status.incarnation
    }
}
