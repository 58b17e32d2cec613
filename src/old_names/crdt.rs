//! Former names in `crdt`.

use crate::clock::Now;
use crate::crdt::{
    Author, Entry, Envelope, KeyState, LwwMap, MemberId, Replica, Trie, TrieComparison, TrieNode,
    TriePath, WriteId, WriteIdSet,
};
use crate::kv::QualifiedKey;

pub use crate::crdt::ExchangeData as Reply;
pub use crate::crdt::ExchangeQuery as Question;
pub use crate::crdt::KeyState as Standing;
pub use crate::crdt::MergeResult as Merged;
pub use crate::crdt::ReplicaRejection as Refusal;
pub use crate::crdt::ReplicaReport as Image;
pub use crate::crdt::SavedState as Kept;
pub use crate::crdt::TrieComparison as Walk;
pub use crate::crdt::TrieNode as Look;
pub use crate::crdt::WriteId as Dot;

/// Former name of [`crate::crdt::ValueMetadata`].
#[deprecated(note = "renamed to `ValueMetadata`")]
pub type Content = crate::crdt::ValueMetadata;

/// Former name of [`crate::crdt::PushedWrite`].
#[deprecated(note = "renamed to `PushedWrite`")]
pub type Pushed = crate::crdt::PushedWrite;

/// Former name of [`crate::crdt::ExchangeRequest`].
#[deprecated(note = "renamed to `ExchangeRequest`")]
pub type Ask = crate::crdt::ExchangeRequest;

/// Former name of [`crate::crdt::ExchangeResponse`].
#[deprecated(note = "renamed to `ExchangeResponse`")]
pub type Answer = crate::crdt::ExchangeResponse;

/// Former name of [`crate::crdt::StartOptions`].
#[deprecated(note = "renamed to `StartOptions`")]
pub type Start = crate::crdt::StartOptions;

/// Former name of [`crate::crdt::WriteResult`].
#[deprecated(note = "renamed to `WriteResult`")]
pub type Written = crate::crdt::WriteResult;

/// Former name of [`crate::crdt::MessageResult`].
#[deprecated(note = "renamed to `MessageResult`")]
pub type Handled = crate::crdt::MessageResult;

/// Former name of [`crate::crdt::WriteIdSet`].
#[deprecated(note = "renamed to `WriteIdSet`")]
pub type Coverage = crate::crdt::WriteIdSet;

/// Former name of [`crate::crdt::VisibleValue`].
#[deprecated(note = "renamed to `VisibleValue`")]
pub type Shown = crate::crdt::VisibleValue;

/// Former name of [`crate::crdt::TriePath`].
#[deprecated(note = "renamed to `TriePath`")]
pub type Path = crate::crdt::TriePath;

impl Replica {
    /// Former name of [`Replica::start_exchange`].
    #[deprecated(note = "renamed to `start_exchange`")]
    pub fn ask(&mut self, server: MemberId, now: Now) -> Envelope {
        self.start_exchange(server, now)
    }

    /// Former name of [`Replica::repeat_request`].
    #[must_use]
    #[deprecated(note = "renamed to `repeat_request`")]
    pub fn ask_again(&self, now: Now) -> Option<Envelope> {
        self.repeat_request(now)
    }

    /// Former name of [`Replica::exchange_server`].
    #[must_use]
    #[deprecated(note = "renamed to `exchange_server`")]
    pub fn asks(&self) -> Option<MemberId> {
        self.exchange_server()
    }

    /// Former name of [`Replica::members_to_ask`].
    #[deprecated(note = "renamed to `members_to_ask`")]
    pub fn unmet(&self) -> impl Iterator<Item = MemberId> {
        self.members_to_ask()
    }
}

impl Entry {
    /// Former name of [`Entry::write_id`].
    #[must_use]
    #[deprecated(note = "renamed to `write_id`")]
    pub fn dot(&self) -> WriteId {
        self.write_id()
    }
}

impl WriteIdSet {
    /// Former name of [`WriteIdSet::ranges`].
    #[deprecated(note = "renamed to `ranges`")]
    pub fn runs(&self) -> impl Iterator<Item = (Author, (u64, u64))> {
        self.ranges()
    }
}

impl LwwMap {
    /// Former name of [`LwwMap::permanent_values_hash`].
    #[must_use]
    #[deprecated(note = "renamed to `permanent_values_hash`")]
    pub const fn lasting(&self) -> u128 {
        self.permanent_values_hash()
    }

    /// Former name of [`LwwMap::key_state`].
    #[must_use]
    #[deprecated(note = "renamed to `key_state`")]
    pub fn standing(&self, entry: &Entry) -> Option<KeyState> {
        self.key_state(entry)
    }
}

impl Trie {
    /// Former name of [`Trie::node_if_different`].
    #[must_use]
    #[deprecated(note = "renamed to `node_if_different`")]
    pub fn look(&self, path: TriePath, other_hash: u128) -> Option<TrieNode> {
        self.node_if_different(path, other_hash)
    }
}

impl TrieComparison {
    /// Former name of [`TrieComparison::next_nodes`].
    #[must_use]
    #[deprecated(note = "renamed to `next_nodes`")]
    pub fn questions(&self, trie: &Trie, paths_max: usize) -> Vec<(TriePath, u128)> {
        self.next_nodes(trie, paths_max)
    }

    /// Former name of [`TrieComparison::handle_nodes`].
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
