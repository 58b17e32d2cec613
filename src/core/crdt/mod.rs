//! Replicated map that accepts writes on every node. For each key, the newest write wins.
//!
//! A [`Replica`] is one node's copy of the map. Replicas push new writes to each other, compare which
//! writes they have, and request missing ones. `docs/design/crdt.md` defines the terms and the rules.
//!
//! Terms in this module:
//! - *Author*: a member in one incarnation. An author and its sequence number form a *write id*.
//! - *Incarnation*: number that increases each time a member restarts after losing some of its data.
//! - *Received writes* (*coverage* in messages): the ids of all writes that have reached a replica, even if
//!   they were overwritten since.
//! - *Report*: a replica's received writes and its knowledge of the members. A *digest* message contains the
//!   full report, a *summary* message only a hash.
//! - *Exchange*: transfer of all writes that one replica, the *requester*, lacks from another, the *server*.
//! - *Joined*: a replica has joined once it has copied the cluster's data. Only then does it serve clients.
//! - *Tombstone*: marker of a deleted key. It is *dropped* (garbage-collected) once all members have it.
//! - *Committed state*: the state that clients and other replicas see. For a durable replica, it is on disk.
//!
//! The module does no IO: the caller passes in the time and the received messages, and gets back the
//! messages to send and the records to save. The volatile and the durable replica of a node are
//! independent.
//!
//! # Duties of the caller
//! 1. **Number the starts.** Each start of a member has a greater number than all earlier ones. Save
//!    the number before the start, or take it from a clock that never goes back. If calls fail with
//!    [`ReplicaRejection::Superseded`], start again with a number above the reported one.
//! 2. **Begin or resume.** Call [`Replica::resume`] only if you have the last saved snapshot and every
//!    record that was reported as durable after it. In all other cases, also in doubt and for the first
//!    start, call [`Replica::begin`].
//! 3. **Reserve time.** On every node, save the time that [`Replica::wanted_reservation`] returns, then
//!    report it with [`Replica::reserve`]. Pass the last one to the next start.
//! 4. **Save a durable replica.** Save [`Replica::snapshot`] right after [`Replica::begin`]. Append the
//!    records from [`Replica::poll_record`] in order, sync them, then call [`Replica::handle_durable`].
//!    Acknowledge a write once its record ([`WriteResult::record`]) is durable. A new snapshot replaces all
//!    records up to the number returned with it.
//! 5. **Drop the replica if a record cannot be saved.** The data on disk is then only good for
//!    [`Replica::begin`].
//! 6. **Send messages at once.** The replica has already held back what is not durable. Messages may be
//!    lost, repeated, reordered and late.
//! 7. **Synchronize.** Regularly call [`Replica::handle_tick`] and [`Replica::drop_tombstones`], and send a
//!    [`Replica::summary`] or [`Replica::digest`] to some member. Send pushes
//!    ([`Replica::poll_push`]) to a few members. Start an exchange ([`Replica::start_exchange`]) with
//!    each member in [`Replica::members_to_ask`] and with members that have more writes
//!    ([`MessageResult::is_behind`]). Repeat the last request ([`Replica::repeat_request`]) until the server
//!    answers, or start another exchange.
//! 8. **Provide the members.** Another part of the cluster decides who is a member. Save each new
//!    [`MemberList`] before passing it to [`Replica::set_list`] or to a start. Its epoch must be greater
//!    than the last one. A removed member never returns with the same id, and an added member starts
//!    empty. Members with different lists ignore each other, so all of them must receive the newest
//!    list in the end.
//!
//! # Guarantees
//! - **All replicas choose the same winner.** Stamps have a total order, and merging keeps the greater
//!   one. The order and repetition of messages do not matter.
//! - **A new write wins over every write that its replica has seen.** Each message advances the clock.
//! - **A write counts as received only when its effect is in the map.** The set grows with each single write,
//!   and at the end of an exchange by all writes that the server had received.
//! - **Deleted values do not return.** A tombstone is dropped only by the rules in `rule.rs`.
//! - **A crash takes back nothing that others have seen.** A durable replica serves and sends only writes
//!   that are on disk.

mod entry;
mod exchange;
mod journal;
#[cfg(feature = "node")]
mod left_behind;
mod lww;
mod message;
mod order;
mod replica;
mod rule;
mod saved_state;
mod stamp;
#[cfg(test)]
mod test_entries;
mod trie;
mod trie_comparison;
mod trie_node;
mod view;
mod wire;
mod write_id_set;
mod write_index;

pub use entry::{Entry, ValueMetadata};
#[cfg(feature = "node")]
pub(crate) use left_behind::{LeftBehind, MoveState};
pub use lww::{KeyState, LwwMap, MergeResult};
pub use message::{
    Body, Envelope, ExchangeData, ExchangeId, ExchangeQuery, ExchangeRequest, ExchangeResponse,
    PushedWrite, ReplicaReport, Summary,
};
pub use replica::{
    MessageResult, Options, Replica, ReplicaRejection, StartOptions, Status, WriteResult,
};
pub use rule::MemberList;
pub use saved_state::SavedState;
pub use stamp::{Author, Incarnation, MemberId, Stamp, WriteId};
pub use trie::{FANOUT, Trie, TrieNode, TriePath};
pub use trie_comparison::TrieComparison;
pub use view::VisibleValue;
pub use write_id_set::WriteIdSet;
