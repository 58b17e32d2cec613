//! The rules for dropping tombstones: when may a replica forget that a key was deleted?
//!
//! If a replica drops a tombstone too early, the deleted value can return, because another member or a
//! delayed message may still contain it. With these twelve rules, a member drops a tombstone only when that
//! can no longer happen, although members restart with or without their data, and messages are lost, repeated
//! and delayed.
//!
//! 1. A process that starts without everything that it had sent or acknowledged begins a new
//!    *incarnation*. A member that restarts with all of it keeps its incarnation, and loses only
//!    the digests that it had received. A new incarnation may start from a snapshot of the one
//!    directly before it, never from an older snapshot.
//! 2. Each message names the incarnation of its sender. Syncs and digests also contain the newest
//!    incarnation that the sender knows of each member. The receiver keeps the greater numbers.
//! 3. Messages of an ended incarnation are discarded. A member that learns of a newer incarnation
//!    also discards the digests of the older one. Writes of an ended incarnation still arrive
//!    through other members.
//! 4. A new incarnation merges nothing, serves nothing and accepts no writes until it has *joined*.
//!    It joins by one complete exchange with a joined member. If no member has joined, it exchanges
//!    with every other listed member, and then a second time with all but the last. Each must still
//!    be in the same incarnation and not joined.
//! 5. The server of an exchange records the incarnation of the joining member before it reads its
//!    own state. Its answer names that incarnation, and only such an answer lets the member join.
//! 6. A member is *whole* once its current incarnation has exchanged with every other listed
//!    member. Only whole members drop tombstones, and only their digests count.
//! 7. A digest contains the exact coverage of its sender, gaps included. Coverage grows only by
//!    what has arrived: by single writes, and at the end of an exchange by everything that the
//!    server covered.
//! 8. A member drops a tombstone when every other listed member has sent digests from its newest
//!    known incarnation that cover the tombstone. The member must itself cover everything in these
//!    digests.
//! 9. A write that is covered but newer than the stored entry was replaced, and its replacement was
//!    dropped. The member ignores such a write. In a sync, it also drops its own entry if the
//!    sender covers that write and has no entry that is at least as new.
//! 10. The list of members is decided elsewhere. Each decision begins a new *epoch*, and members
//!     move only to later epochs, also when they restart. A removed member never returns, and an
//!     added member is new.
//! 11. Each message names the epoch of its sender. The receiver discards it if its own epoch
//!     differs, or if the sender or the receiver is not listed.
//! 12. A member that moves to a later epoch forgets all digests, and which members it found not
//!     joined. It remembers the members with which it has exchanged. If it is now the only member,
//!     it has joined. A member that is no longer listed sends nothing and serves nothing.
//!
//! | rules | functions |
//! |---|---|
//! | 1, 4 | [`restart_with_data_loss`], [`may_join`] |
//! | 2, 3, 5 | [`merge_data_loss_counts`], [`accepts_message`], [`record_requester_data_losses`] |
//! | 6, 8 | [`record_reported_writes`], [`may_drop_tombstone`] |
//! | 7, 9 | [`merge_partial_state`], [`merge_state`], [`merge_entry`] |
//! | 11, 12 | [`accepts_sender`], [`set_member_list`] |
//!
//! The functions use plainer words than the rules: a *report* is a digest, a member's *received writes* are its
//! coverage, and a whole member [has exchanged with all](has_exchanged_with_all). The engine's
//! counterpart of [`merge_data_loss_counts`] is `record_reported_restarts`, and that of
//! [`restart_with_data_loss`] is `new_incarnation`. A *data loss count* is an incarnation.
//!
//! Rule 4 needs two rounds of requests to detect a new cluster, because one peer can join and accept writes
//! while the member asks the next peer. If A has still not joined when it is asked again after B,
//! then neither had joined when B answered.
//!
//! The model has a single key, and ignores the values. A write is therefore only its [`Stamp`]. All functions
//! depend only on their arguments.
//!
//! Rule 12 is stricter than necessary in two details: after a member was added, the others must exchange with
//! it before they drop tombstones again, and members forget which others they found not joined.

use super::types::{
    EpochSet, Incarnation, KeyState, MEMBERS_MAX, MemberList, MemberSet, Payload, Replica, Request,
    SenderState, Stamp, WriteSet,
};

/// Switches a member to a newer version of the member list.
pub fn set_member_list(replica: &mut Replica, own_index: usize, new_list: MemberList) {
    replica.list = new_list;

    // The peers' reports and answers are valid only for the list under which they were sent.
    replica.forget_writes_reported_by_peers();
    replica.forget_not_joined_answers();

    // Remove former members from the set of peers whose state we have copied.
    let remaining_peers = replica.peers_copied_from().intersection(new_list.members);
    replica.set_peers_copied_from(remaining_peers);

    // Joining the cluster requires a copy of a peer's state. Without peers, we join at once.
    if is_alone(replica, own_index) {
        replica.has_joined = true;
    }
}

/// Returns true if the member `server` is willing to send its state to `requester`.
///
/// The requester must be on the server's member list, and both must be in the same epoch (version
/// of that list).
#[must_use]
pub fn answers_request(server: &Replica, requester: usize, request_epoch: u8) -> bool {
    server.has_on_member_list(requester) && server.membership_epoch() == request_epoch
}

/// Returns true if the sender of a message is on the receiver's member list, and was in the same
/// epoch (version of that list).
///
/// A sender sends its writes again after each membership change, so a message can have several
/// epochs.
#[must_use]
pub fn accepts_sender(receiver: &Replica, sender: usize, sender_epochs: EpochSet) -> bool {
    receiver.has_on_member_list(sender) && sender_epochs.contains(receiver.membership_epoch())
}

/// Returns true if the receiver accepts a message from `sender`.
///
/// The receiver rejects the message if it knows that the sender has lost its data since sending it.
/// While the receiver is still joining the cluster, it also rejects everything but a full state.
#[must_use]
pub fn accepts_message(
    receiver: &Replica,
    sender: usize,
    data_losses_when_sent: Incarnation,
    payload: Payload,
) -> bool {
    // Reject a message if its sender has lost its data since sending it.
    let is_stale = data_losses_when_sent < receiver.data_loss_count(sender);
    if is_stale {
        return false;
    }
    // A receiver that is still joining the cluster must first copy a peer's full state.
    receiver.has_joined || payload.is_full_state()
}

/// Records how many times a peer has lost its data. This number is called the peer's incarnation.
///
/// If the number has grown, the replica forgets which writes it believed the peer to have.
pub fn record_data_loss_count(replica: &mut Replica, peer: usize, count: Incarnation) {
    if count > replica.incarnations[peer] {
        replica.incarnations[peer] = count;
        // The peer has lost its data, so it may no longer have the writes that it reported.
        replica.reported_writes[peer] = WriteSet::default();
    }
}

/// Updates the replica's counts of how often each peer has lost its data, from the counts in an
/// incoming message.
pub fn merge_data_loss_counts(replica: &mut Replica, own_index: usize, sender: &SenderState) {
    // The sender tells us how often each member has lost its data. We keep the higher count for
    // each peer, and skip our own count, which we know best.
    for peer in (0..MEMBERS_MAX).filter(|peer| *peer != own_index) {
        record_data_loss_count(replica, peer, sender.data_loss_count(peer));
    }
}

/// Merges an incoming write into the replica, where the newest write wins, and marks it as
/// received.
pub fn merge_entry(replica: &mut Replica, write: Stamp) {
    replica.entry = merged_entry(replica.entry, replica.received_writes(), write);
    replica.mark_received(WriteSet::single(write));
}

/// Merges a peer's full state into the replica.
///
/// The model has a single key, so a full state is one stored write plus the ids of all received
/// writes.
pub fn merge_state(
    replica: &mut Replica,
    peer_stored_write: Option<Stamp>,
    peer_received_writes: WriteSet,
) {
    // If the peer has deleted our write and dropped the tombstone, the peer has nothing left that
    // could overwrite our write. So we remove the write ourselves.
    if let Some(own_write) = replica.stored_write()
        && has_peer_deleted(own_write, peer_stored_write, peer_received_writes)
    {
        replica.set_stored_write(None);
    } else if let Some(peer_write) = peer_stored_write {
        // Otherwise, the newer write wins.
        merge_entry(replica, peer_write);
    }

    // Our state now reflects every write that the peer has received, even the overwritten ones.
    replica.mark_received(peer_received_writes);
}

/// Returns true if a peer has received `write`, has then deleted the key, and has already
/// garbage-collected the tombstone.
fn has_peer_deleted(
    write: Stamp,
    peer_entry: Option<Stamp>,
    peer_received_writes: WriteSet,
) -> bool {
    // A peer stores a received write until a newer write replaces it.
    // If the newer write is gone too, it was a delete whose tombstone has been dropped.
    let stores_same_or_newer_write = peer_entry.is_some_and(|peer_write| peer_write >= write);
    peer_received_writes.contains(write) && !stores_same_or_newer_write
}

/// Handles an interrupted copy of a peer's state: merges the data that arrived before the
/// connection failed.
pub fn merge_partial_state(replica: &mut Replica, own_index: usize, sender: &SenderState) {
    // The connection failed while we were copying the sender's state. The start has arrived, and
    // tells us which members have lost their data.
    merge_data_loss_counts(replica, own_index, sender);

    // Merge the write that arrived. The copy is incomplete, so we mark nothing else as received.
    if let Some(write) = sender.stored_write() {
        merge_entry(replica, write);
    }
}

/// Lets the member `server` record how many times `requester` has lost its data.
///
/// The server calls this before it sends its state to the requester. It then stops assuming that
/// the requester still has the writes from before a loss.
pub fn record_requester_data_losses(
    server: &mut Replica,
    requester: usize,
    data_loss_count: Incarnation,
) {
    record_data_loss_count(server, requester, data_loss_count);
}

/// Handles a sync, which is a message with a peer's full state. A receiver that is still joining
/// the cluster may finish joining as a result.
///
/// `answered_request` is the request by which the receiver asked for this state. Pass None if the
/// receiver did not ask, or has lost its data since asking.
pub fn receive_sync(
    receiver: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    answered_request: Option<Request>,
) {
    // A sync message carries the sender's full state. It is either the answer to a request of the
    // receiver (`answered_request`), or it arrives unrequested. A receiver that has joined the
    // cluster accepts both.
    if receiver.has_joined {
        let was_requested = answered_request.is_some();
        receive_state_as_joined_member(receiver, own_index, sender, was_requested);
        return;
    }

    // A receiver that is still joining only accepts answers. An unrequested state may be very old,
    // and joining with it could bring back a deleted value.
    if let Some(request) = answered_request {
        receive_state_while_joining(receiver, own_index, sender, &request);
    }
}

fn receive_state_as_joined_member(
    receiver: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    was_requested: bool,
) {
    // Learn which members have lost their data, so that we can reject their stale messages.
    merge_data_loss_counts(receiver, own_index, sender);

    // An unrequested state may be very old, so it doesn't count as a copy of the sender's state.
    if was_requested {
        receiver.record_state_copied_from(sender.index());
    }

    // A sender that is still joining may hold values that were deleted since, so skip its writes.
    if !sender.has_joined {
        return;
    }
    merge_senders_writes(receiver, sender);

    // We keep each tombstone until all peers report having it, so record the sender's report.
    record_reported_writes(receiver, sender);
}

/// Merges a peer's state into a member that is still joining the cluster. The member finishes
/// joining if no data can be missing any more.
fn receive_state_while_joining(
    replica: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    our_request: &Request,
) {
    // We are joining the cluster, and the sender has answered our request for its state. Copy it.
    merge_data_loss_counts(replica, own_index, sender);
    merge_senders_writes(replica, sender);
    replica.record_state_copied_from(sender.index());

    join_if_caught_up(replica, own_index, sender, our_request);

    // We keep each tombstone until all peers report having it, so record the sender's report.
    record_reported_writes(replica, sender);
}

fn merge_senders_writes(receiver: &mut Replica, sender: &SenderState) {
    merge_state(receiver, sender.stored_write(), sender.received_writes());
}

fn join_if_caught_up(
    replica: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    our_request: &Request,
) {
    // The sender has answered our request for its state. Note if it hasn't joined the cluster yet.
    if !sender.has_joined {
        record_not_joined_answer(replica, own_index, sender, our_request);
    }

    // We may join if the sender has joined, or if no peer has joined because the cluster is new.
    if may_join(replica, own_index, sender) {
        replica.has_joined = true;
        replica.forget_not_joined_answers();
    }
}

/// Returns true if a member may join the cluster, now that it has copied the state of a peer
/// (`sender`).
///
/// The member may join if that peer has already joined, or if the cluster is new.
#[must_use]
pub fn may_join(replica: &Replica, own_index: usize, sender: &SenderState) -> bool {
    // If all peers have confirmed that they have not joined, the cluster is new and has no data to copy.
    let is_new_cluster =
        peers(replica, own_index).all(|peer| replica.confirmed_unjoined_peers.contains(peer));
    sender.has_joined || is_new_cluster
}

/// Records that a peer (`sender`) has answered a request with "I have not joined the cluster yet".
fn record_not_joined_answer(
    replica: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    our_request: &Request,
) {
    let has_new_answers_since_request = replica.have_unjoined_peers_changed_since(our_request);
    add_unjoined_peer(replica, sender);

    // A peer may join the cluster right after it answers "not joined". So an answer counts as
    // confirmed only if all other peers had already answered when we sent our request.
    let have_all_peers_answered =
        peers(replica, own_index).all(|peer| replica.has_peer_answered_not_joined(peer));
    if have_all_peers_answered && !has_new_answers_since_request {
        replica.confirmed_unjoined_peers.insert(sender.index());
    }
}

/// Adds a peer to the replica's list of peers that have not joined the cluster yet.
///
/// This alone does not prove that the cluster is new, because the peer may join right afterwards.
fn add_unjoined_peer(replica: &mut Replica, peer: &SenderState) {
    let recorded_incarnation = &mut replica.unjoined_peer_incarnations[peer.index()];
    let is_new_or_restarted_peer = *recorded_incarnation != Some(peer.incarnation());
    if is_new_or_restarted_peer {
        *recorded_incarnation = Some(peer.incarnation());
        // The other peers may have joined in the meantime, so they must confirm their answers again.
        replica.confirmed_unjoined_peers = MemberSet::default();
    }
}

/// Stores a peer's report of the writes that it has received.
///
/// Ignores the report unless the peer has joined the cluster, and has copied the state of all other
/// members.
pub fn record_reported_writes(replica: &mut Replica, sender: &SenderState) {
    let has_sender_caught_up = sender.has_joined && sender.has_exchanged_with_all;
    if has_sender_caught_up {
        let reported_writes = &mut replica.reported_writes[sender.index()];
        *reported_writes = reported_writes.union(sender.reported_writes);
    }
}

/// Returns true if a member may garbage-collect its tombstone. That is safe only once no peer can
/// bring the deleted value back.
#[must_use]
pub fn may_drop_tombstone(replica: &Replica, own_index: usize, key_state: KeyState) -> bool {
    // The key must be deleted, and we must have joined the cluster and copied every peer's state.
    let has_caught_up = replica.has_joined && has_exchanged_with_all(replica, own_index);
    if key_state != KeyState::Tombstone || !has_caught_up {
        return false;
    }
    let Some(tombstone_write) = replica.stored_write() else { return false };

    peers(replica, own_index).all(|peer| {
        let peer_writes = replica.writes_reported_by(peer);
        // A peer without the tombstone may still store the deleted value.
        let peer_has_tombstone = peer_writes.contains(tombstone_write);
        // A write that we lack could be an older put, which would revive the key later.
        let we_have_all_peer_writes = peer_writes.is_subset_of(replica.received_writes());
        peer_has_tombstone && we_have_all_peer_writes
    })
}

/// Returns a member's state after a restart in which it has lost some or all of its data.
#[must_use]
pub fn restart_with_data_loss(
    before_restart: &Replica,
    snapshot: &Replica,
    own_index: usize,
    member_list: MemberList,
) -> Replica {
    // Start out empty, and restore the snapshot unless it predates an earlier data loss.
    let mut replica = Replica { list: member_list, ..Replica::default() };
    if is_snapshot_since_last_data_loss(before_restart, snapshot, own_index) {
        replica.restore_from(snapshot);
    }

    // The loss count survives every restart. Increment it, so peers can detect stale messages.
    let earlier_losses = before_restart.data_loss_count(own_index);
    replica.set_data_loss_count(own_index, earlier_losses.next());

    // The member must copy a peer's state before it rejoins the cluster, unless it has no peers.
    replica.has_joined = is_alone(&replica, own_index);
    replica
}

fn is_snapshot_since_last_data_loss(
    before_restart: &Replica,
    snapshot: &Replica,
    own_index: usize,
) -> bool {
    // Suppose that the snapshot holds a put which no peer has received. While the member reports
    // having that put, its peers keep their tombstones. But once the member has lost the put, they
    // may drop them, and restoring the put would revive a deleted key. So the member must not have
    // lost its data between taking the snapshot and this restart.
    snapshot.data_loss_count(own_index) == before_restart.data_loss_count(own_index)
}

/// Returns a member's state after a restart without data loss.
#[must_use]
pub fn restart_with_latest_state(before_restart: &Replica) -> Replica {
    // What the peers have reported is kept only in memory, so it is lost.
    let mut replica = *before_restart;
    replica.forget_writes_reported_by_peers();
    replica.forget_not_joined_answers();
    replica
}

/// Returns the write that a replica should store after the write `incoming` arrives. Writes are
/// represented by their timestamps (`Stamp`).
///
/// The newer write wins. But if the replica has received `incoming` before, nothing changes.
#[must_use]
pub fn merged_entry(
    stored: Option<Stamp>,
    received_writes: WriteSet,
    incoming: Stamp,
) -> Option<Stamp> {
    // We don't model values, so a key's entry is just the stamp (the logical timestamp) of a write.
    //
    // Ignore a write that we have received before. For example, we receive a put, then a delete,
    // and later drop the delete's tombstone. A duplicate of the put must not bring the value back.
    if received_writes.contains(incoming) {
        return stored;
    }

    // Otherwise, the write with the newer stamp wins.
    let is_stored_newer = stored.is_some_and(|stored| stored > incoming);
    if is_stored_newer { stored } else { Some(incoming) }
}

/// Returns true if a member has copied the state of all its peers since its last data loss.
#[must_use]
pub fn has_exchanged_with_all(replica: &Replica, own_index: usize) -> bool {
    peers(replica, own_index).all(|peer| replica.exchanged_with.contains(peer))
}

/// Returns true if a member has no peers on its member list.
#[must_use]
pub fn is_alone(replica: &Replica, own_index: usize) -> bool {
    peers(replica, own_index).next().is_none()
}

/// Returns the indexes of a replica's peers: everyone on its member list except the replica itself.
pub(super) fn peers(replica: &Replica, own_index: usize) -> impl Iterator<Item = usize> + use<> {
    replica.list.members.iter().filter(move |member| *member != own_index)
}
