//! Former names in `crdt`.

use crate::core::crdt::{
    Author, Entry, Envelope, KeyState, LwwMap, MemberId, Replica, ReplicaRejection, SavedState,
    Trie, TrieComparison, TrieNode, TriePath, VisibleValue, WriteId, WriteIdSet,
};
use crate::core::kv::QualifiedKey;
use crate::core::types::clock::{Now, UnixMillis};

pub use crate::core::crdt::ExchangeData as Reply;
pub use crate::core::crdt::ExchangeQuery as Question;
pub use crate::core::crdt::KeyState as Standing;
pub use crate::core::crdt::MergeResult as Merged;
pub use crate::core::crdt::ReplicaRejection as Refusal;
pub use crate::core::crdt::ReplicaReport as Image;
pub use crate::core::crdt::SavedState as Kept;
pub use crate::core::crdt::TrieComparison as Walk;
pub use crate::core::crdt::TrieNode as Look;
pub use crate::core::crdt::WriteId as Dot;

/// Former name of [`crate::crdt::ValueMetadata`].
#[deprecated(note = "renamed to `ValueMetadata`")]
pub type Content = crate::core::crdt::ValueMetadata;

/// Former name of [`crate::crdt::PushedWrite`].
#[deprecated(note = "renamed to `PushedWrite`")]
pub type Pushed = crate::core::crdt::PushedWrite;

/// Former name of [`crate::crdt::ExchangeRequest`].
#[deprecated(note = "renamed to `ExchangeRequest`")]
pub type Ask = crate::core::crdt::ExchangeRequest;

/// Former name of [`crate::crdt::ExchangeResponse`].
#[deprecated(note = "renamed to `ExchangeResponse`")]
pub type Answer = crate::core::crdt::ExchangeResponse;

/// Former name of [`crate::crdt::StartOptions`].
#[deprecated(note = "renamed to `StartOptions`")]
pub type Start = crate::core::crdt::StartOptions;

/// Former name of [`crate::crdt::WriteResult`].
#[deprecated(note = "renamed to `WriteResult`")]
pub type Written = crate::core::crdt::WriteResult;

/// Former name of [`crate::crdt::MessageResult`].
#[deprecated(note = "renamed to `MessageResult`")]
pub type Handled = crate::core::crdt::MessageResult;

/// Former name of [`crate::crdt::WriteIdSet`].
#[deprecated(note = "renamed to `WriteIdSet`")]
pub type Coverage = crate::core::crdt::WriteIdSet;

/// Former name of [`crate::crdt::VisibleValue`].
#[deprecated(note = "renamed to `VisibleValue`")]
pub type Shown = crate::core::crdt::VisibleValue;

/// Former name of [`crate::crdt::TriePath`].
#[deprecated(note = "renamed to `TriePath`")]
pub type Path = crate::core::crdt::TriePath;

impl Replica {
    /// Former name of [`Replica::start_exchange`], which starts to copy missing entries from `server`.
    #[deprecated(note = "renamed to `start_exchange`")]
    pub fn ask(&mut self, server: MemberId, now: Now) -> Envelope {
        self.start_exchange(server, now)
    }

    /// Former name of [`Replica::repeat_request`], which returns the request to retransmit.
    #[must_use]
    #[deprecated(note = "renamed to `repeat_request`")]
    pub fn ask_again(&self, now: Now) -> Option<Envelope> {
        self.repeat_request(now)
    }

    /// Former name of [`Replica::exchange_server`], which returns the member being copied from.
    #[must_use]
    #[deprecated(note = "renamed to `exchange_server`")]
    pub fn asks(&self) -> Option<MemberId> {
        self.exchange_server()
    }

    /// Former name of [`Replica::members_to_ask`], which returns the members left to copy data from.
    #[deprecated(note = "renamed to `members_to_ask`")]
    pub fn unmet(&self) -> impl Iterator<Item = MemberId> {
        self.members_to_ask()
    }

    /// Former name of [`Replica::check_readable`], which checks that the replica accepts reads.
    #[deprecated(note = "renamed to `check_readable`")]
    pub fn shows(&self) -> Result<(), ReplicaRejection> {
        self.check_readable()
    }

    /// Former name of [`Replica::visible_value`], which returns the value of a key.
    #[deprecated(note = "renamed to `visible_value`")]
    pub fn shown(
        &self,
        key: &QualifiedKey,
        now: UnixMillis,
    ) -> Result<Option<VisibleValue>, ReplicaRejection> {
        self.visible_value(key, now)
    }

    /// Former name of [`Replica::drop_tombstones`], which garbage-collects tombstones.
    #[deprecated(note = "renamed to `drop_tombstones`")]
    pub fn collect(&mut self, examined_max: usize, now: Now) {
        self.drop_tombstones(examined_max, now);
    }

    /// Former name of [`Replica::received_writes`], which returns the ids of all received writes.
    #[must_use]
    #[deprecated(note = "renamed to `received_writes`")]
    pub fn coverage(&self) -> &WriteIdSet {
        self.received_writes()
    }

    /// Former name of [`Replica::is_outdated`], which checks if a member has a newer incarnation.
    #[must_use]
    #[deprecated(note = "renamed to `is_outdated`")]
    pub fn has_ended(&self, author: Author) -> bool {
        self.is_outdated(author)
    }

    /// Former name of [`Replica::can_check_clock`], which checks if a peer's clock is known.
    #[must_use]
    #[deprecated(note = "renamed to `can_check_clock`")]
    pub fn hears_clocks(&self, now: Now) -> bool {
        self.can_check_clock(now)
    }

    /// Former name of [`Replica::timestamp_upper_bound`], which bounds the timestamps used so far.
    #[must_use]
    #[deprecated(note = "renamed to `timestamp_upper_bound`")]
    pub fn stamped_below(&self) -> UnixMillis {
        self.timestamp_upper_bound()
    }
}

impl Entry {
    /// Former name of [`Entry::write_id`], which returns the unique id of the entry's write.
    #[must_use]
    #[deprecated(note = "renamed to `write_id`")]
    pub fn dot(&self) -> WriteId {
        self.write_id()
    }

    /// Former name of [`Entry::is_visible`], which checks if the entry has an unexpired value.
    #[must_use]
    #[deprecated(note = "renamed to `is_visible`")]
    pub fn is_shown(&self, now: UnixMillis) -> bool {
        self.is_visible(now)
    }
}

impl WriteIdSet {
    /// Former name of [`WriteIdSet::ranges`], which returns the set as ranges of sequence numbers.
    #[deprecated(note = "renamed to `ranges`")]
    pub fn runs(&self) -> impl Iterator<Item = (Author, (u64, u64))> {
        self.ranges()
    }

    /// Former name of [`WriteIdSet::contains`], which checks if a write id is in the set.
    #[must_use]
    #[deprecated(note = "renamed to `contains`")]
    pub fn covers(&self, write: WriteId) -> bool {
        self.contains(write)
    }

    /// Former name of [`WriteIdSet::insert_all`], which adds all write ids of another set.
    #[deprecated(note = "renamed to `insert_all`")]
    pub fn unite(&mut self, other: &Self) {
        self.insert_all(other);
    }

    /// Former name of [`WriteIdSet::is_subset`], which checks if `other` contains this whole set.
    #[must_use]
    #[deprecated(note = "renamed to `is_subset`")]
    pub fn is_within(&self, other: &Self) -> bool {
        self.is_subset(other)
    }
}

impl LwwMap {
    /// Former name of [`LwwMap::permanent_values_hash`], which hashes all values that never expire.
    #[must_use]
    #[deprecated(note = "renamed to `permanent_values_hash`")]
    pub const fn lasting(&self) -> u128 {
        self.permanent_values_hash()
    }

    /// Former name of [`LwwMap::key_state`], which returns whether a key is live, expired or deleted.
    #[must_use]
    #[deprecated(note = "renamed to `key_state`")]
    pub fn standing(&self, entry: &Entry) -> Option<KeyState> {
        self.key_state(entry)
    }

    /// Former name of [`LwwMap::expiry_clock`], which returns the current time for expiring values.
    #[must_use]
    #[deprecated(note = "renamed to `expiry_clock`")]
    pub const fn now(&self) -> UnixMillis {
        self.expiry_clock()
    }

    /// Former name of [`LwwMap::conflict_count`], which counts different values with equal timestamps.
    #[must_use]
    #[deprecated(note = "renamed to `conflict_count`")]
    pub const fn faults(&self) -> u64 {
        self.conflict_count()
    }
}

impl Trie {
    /// Former name of [`Trie::node_if_different`], which returns a node if its hash differs from `other_hash`.
    #[must_use]
    #[deprecated(note = "renamed to `node_if_different`")]
    pub fn look(&self, path: TriePath, other_hash: u128) -> Option<TrieNode> {
        self.node_if_different(path, other_hash)
    }
}

impl TrieComparison {
    /// Former name of [`TrieComparison::next_nodes`], which returns the next trie nodes to compare.
    #[must_use]
    #[deprecated(note = "renamed to `next_nodes`")]
    pub fn questions(&self, trie: &Trie, paths_max: usize) -> Vec<(TriePath, u128)> {
        self.next_nodes(trie, paths_max)
    }

    /// Former name of [`TrieComparison::handle_nodes`], which handles the other replica's differing nodes.
    #[deprecated(note = "renamed to `handle_nodes`")]
    pub fn take(
        &mut self,
        trie: &Trie,
        paths_max: usize,
        answers: Vec<(TriePath, TrieNode)>,
    ) -> Vec<(TriePath, Vec<QualifiedKey>)> {
        self.handle_nodes(trie, paths_max, answers)
    }
}

impl SavedState {
    /// Former name of [`SavedState::last_record_number`], which identifies the last applied log record.
    #[must_use]
    #[deprecated(note = "renamed to `last_record_number`")]
    pub const fn record(&self) -> u64 {
        self.last_record_number()
    }
}
