//! The rules for dropping tombstones: when may a replica forget that a key was deleted?
//!
//! If a replica drops a tombstone too early, the deleted value can return, because another member or a
//! delayed message may still contain it. With these twelve rules, a member drops a tombstone only when that
//! can no longer happen, although members restart with or without their data, and messages are lost, repeated
//! and delayed.
//!
//! 1. A process that starts without everything that it had sent or acknowledged begins a new
//!    *incarnation*. A member that restarts with all of it keeps its incarnation, and loses only
//!    the reports that it had received. A new incarnation may start from a snapshot of the one
//!    directly before it, never from an older snapshot.
//! 2. Each message names the incarnation of its sender. Syncs and reports also contain the newest
//!    incarnation that the sender knows of each member. The receiver keeps the greater numbers.
//! 3. Messages of an ended incarnation are discarded. A member that learns of a newer incarnation
//!    also discards the reports of the older one. Writes of an ended incarnation still arrive
//!    through other members.
//! 4. A new incarnation merges nothing, serves nothing and accepts no writes until it has *joined*.
//!    It joins by one complete exchange with a joined member. If no member has joined, it exchanges
//!    with every other listed member, and then a second time with all but the last. Each must still
//!    be in the same incarnation and not joined.
//! 5. The server of an exchange records the incarnation of the joining member before it reads its
//!    own state. Its answer names that incarnation, and only such an answer lets the member join.
//! 6. A member is *whole* once its current incarnation has exchanged with every other listed
//!    member. Only whole members drop tombstones, and only their reports count.
//! 7. A report contains exactly the received writes of its sender, gaps included. They grow only by
//!    what has arrived: by single writes, and at the end of an exchange by everything that the
//!    server had received.
//! 8. A member drops a tombstone when every other listed member has sent reports from its newest
//!    known incarnation that contain the tombstone. The member must itself have received everything
//!    in these reports.
//! 9. A write that was received but is newer than the stored entry was replaced, and its
//!    replacement was dropped. The member ignores such a write. In a sync, it also drops its own
//!    entry if the sender has received that write and has no entry that is at least as new.
//! 10. The list of members is decided elsewhere. Each decision begins a new *epoch*, and members
//!     move only to later epochs, also when they restart. A removed member never returns, and an
//!     added member is new.
//! 11. Each message names the epoch of its sender. The receiver discards it if its own epoch
//!     differs, or if the sender or the receiver is not listed.
//! 12. A member that moves to a later epoch forgets all reports, and which members it found not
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

    // Everything that the peers have reported is valid only under the old list.
    replica.forget_reported_writes();
    replica.forget_unjoined_peers();

    // `exchanged_with` lists the peers whose state we have copied. Keep only current members.
    replica.exchanged_with = replica.exchanged_with.intersection(new_list.members);

    // A member joins the cluster by copying a peer's state. Without peers, it joins at once.
    if is_alone(replica, own_index) {
        replica.has_joined = true;
    }
}

/// Returns true if the member `server` responds to a request for its full state.
///
/// The requesting member must be on the server's member list, and must use the same version (epoch)
/// of that list.
#[must_use]
pub fn answers_request(server: &Replica, requester: usize, request_epoch: u8) -> bool {
    server.has_on_member_list(requester) && server.list.epoch == request_epoch
}

/// Returns true if the sender of a message is on the receiver's member list, and has sent the
/// message under the same version (epoch) of that list.
///
/// `sender_epochs` is a set because a member resends its writes after each membership change.
#[must_use]
pub fn accepts_sender(receiver: &Replica, sender: usize, sender_epochs: EpochSet) -> bool {
    receiver.has_on_member_list(sender) && sender_epochs.contains(receiver.list.epoch)
}

/// Returns true if the receiver accepts a message from `sender`.
///
/// The receiver rejects the message if it knows that the sender has lost its data since sending it.
/// While the receiver is still joining the cluster, it also rejects everything but a full state.
#[must_use]
pub fn accepts_message(
    receiver: &Replica,
    sender: usize,
    incarnation_when_sent: Incarnation,
    payload: Payload,
) -> bool {
    // A member's incarnation grows when it loses its data. Its earlier messages are then stale.
    let is_stale = incarnation_when_sent < receiver.incarnations[sender];
    if is_stale {
        return false;
    }
    // Until the receiver has joined the cluster, it accepts only a sync (a peer's full state).
    receiver.has_joined || payload == Payload::Sync
}

/// Records how many times a peer has lost its data.
///
/// If the number has grown, the replica forgets which writes the peer had reported as received.
pub fn record_data_loss_count(replica: &mut Replica, peer: usize, count: Incarnation) {
    if count > replica.incarnations[peer] {
        replica.incarnations[peer] = count;
        // The peer has lost its data, so it may no longer have the writes that it reported.
        replica.reported_writes[peer] = WriteSet::default();
    }
}

/// Learns from a message how often each peer has lost its data. The replica keeps the higher count
/// for each peer.
pub fn merge_data_loss_counts(replica: &mut Replica, own_index: usize, sender: &SenderState) {
    for peer in (0..MEMBERS_MAX).filter(|peer| *peer != own_index) {
        record_data_loss_count(replica, peer, sender.incarnations[peer]);
    }
}

/// Merges an incoming write into the replica, and marks it as received. The newer write wins.
pub fn merge_entry(replica: &mut Replica, write: Stamp) {
    replica.entry = merged_entry(replica.entry, replica.received_writes, write);
    replica.mark_received(WriteSet::single(write));
}

/// Merges a peer's full state into the replica.
///
/// The model has a single key, so a full state is one entry and the set of all received writes.
pub fn merge_state(
    replica: &mut Replica,
    peer_entry: Option<Stamp>,
    peer_received_writes: WriteSet,
) {
    if let Some(stored_write) = replica.entry
        && has_peer_deleted(stored_write, peer_entry, peer_received_writes)
    {
        // The peer has received the write that we store, but holds neither it nor a newer one. So
        // the key was deleted, and the peer has already dropped the tombstone. Delete our copy too.
        replica.entry = None;
    } else if let Some(peer_write) = peer_entry {
        // The newer write wins.
        merge_entry(replica, peer_write);
    }

    // Our state now reflects every write that the peer has received, even the overwritten ones.
    replica.mark_received(peer_received_writes);
}

/// Returns true if a peer has received `write`, but has since deleted the key and dropped the
/// tombstone.
fn has_peer_deleted(
    write: Stamp,
    peer_entry: Option<Stamp>,
    peer_received_writes: WriteSet,
) -> bool {
    // A peer keeps a received write until a newer write replaces it. If the peer has neither, the
    // newer write was a delete, and its tombstone has been dropped.
    let has_neither = peer_entry.is_none_or(|peer_write| peer_write < write);
    peer_received_writes.contains(write) && has_neither
}

/// Merges the part of a peer's state that arrived before the connection failed.
pub fn merge_partial_state(replica: &mut Replica, own_index: usize, sender: &SenderState) {
    // The first part of the transfer reports which members have lost their data.
    merge_data_loss_counts(replica, own_index, sender);

    // The transfer is incomplete, so only the write that has arrived counts as received.
    if let Some(write) = sender.entry {
        merge_entry(replica, write);
    }
}

/// Records on `server` how often a peer that requests its state has lost its data.
///
/// The server calls this before it responds, so that it no longer counts on writes that the peer
/// has lost.
pub fn record_requester_data_losses(
    server: &mut Replica,
    requester: usize,
    data_loss_count: Incarnation,
) {
    record_data_loss_count(server, requester, data_loss_count);
}

/// Handles a message with a peer's full state (a sync), which may let the receiver join the
/// cluster.
///
/// `answered_request` is the receiver's request for this state. It is None if the receiver has sent
/// no request, or has lost its data since.
pub fn receive_sync(
    receiver: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    answered_request: Option<Request>,
) {
    // A sync carries the sender's full state. A member that has joined accepts any sync.
    if receiver.has_joined {
        let was_requested = answered_request.is_some();
        receive_state_as_joined_member(receiver, own_index, sender, was_requested);
        return;
    }

    // A member that is still joining the cluster accepts only a requested sync. Any other sync
    // may be very old, and could bring a deleted value back.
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

    // Only a state that we have requested is recent enough to count as a completed exchange.
    if was_requested {
        receiver.exchanged_with.insert(sender.index());
    }

    // A sender that is still joining the cluster may hold deleted values, so ignore its writes.
    if !sender.has_joined {
        return;
    }
    merge_senders_writes(receiver, sender);

    // Remember which writes the sender has. We may drop a tombstone once all peers have it.
    record_reported_writes(receiver, sender);
}

/// Merges a peer's state into a member that is still joining the cluster, and completes the join if
/// the member has caught up.
fn receive_state_while_joining(
    receiver: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    request: &Request,
) {
    // Learn how often each peer has lost its data, so that we can reject its stale messages.
    merge_data_loss_counts(receiver, own_index, sender);

    // The sender has responded to our request for its full state. Copy that state.
    merge_senders_writes(receiver, sender);
    receiver.exchanged_with.insert(sender.index());

    join_if_caught_up(receiver, own_index, sender, request);

    // Remember which writes the sender has. We may drop a tombstone once all peers have it.
    record_reported_writes(receiver, sender);
}

fn merge_senders_writes(receiver: &mut Replica, sender: &SenderState) {
    merge_state(receiver, sender.entry, sender.received_writes);
}

fn join_if_caught_up(
    replica: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    request: &Request,
) {
    // Collect the "not joined" answers. If every peer gives this answer, the cluster is new.
    if !sender.has_joined {
        record_not_joined_answer(replica, own_index, sender, request);
    }

    // We may join once we have copied a joined peer's state. A new cluster has no state to copy,
    // so there we may join without it.
    if may_join(replica, own_index, sender) {
        replica.has_joined = true;
        replica.forget_unjoined_peers();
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

/// Records a peer's response that it has not joined the cluster yet.
fn record_not_joined_answer(
    replica: &mut Replica,
    own_index: usize,
    sender: &SenderState,
    request: &Request,
) {
    // To prove that the cluster is new, we need one moment at which no peer had joined. A peer can
    // join while we ask the next one, so we ask again in a second round. A request belongs to that
    // round if all other peers had answered "not joined" before we sent it.
    let answers_before_request = request.unjoined_peer_incarnations;
    let is_second_round = peers(replica, own_index)
        .filter(|peer| *peer != sender.index())
        .all(|peer| answers_before_request[peer].is_some());
    let are_answers_unchanged = replica.unjoined_peer_incarnations == answers_before_request;

    // Record this answer. In the second round, it also confirms that the peer has still not joined.
    add_unjoined_peer(replica, sender);
    if is_second_round && are_answers_unchanged {
        replica.confirmed_unjoined_peers.insert(sender.index());
    }
}

/// Adds a peer to the replica's list of peers that have not joined the cluster yet.
fn add_unjoined_peer(replica: &mut Replica, peer: &SenderState) {
    let recorded_incarnation = &mut replica.unjoined_peer_incarnations[peer.index()];
    let is_new_or_restarted_peer = *recorded_incarnation != Some(peer.incarnation());
    if is_new_or_restarted_peer {
        *recorded_incarnation = Some(peer.incarnation());
        // The other peers may have joined in the meantime, so they must confirm their answers again.
        replica.confirmed_unjoined_peers = MemberSet::default();
    }
}

/// Records which writes a peer reports having received.
///
/// The report counts only if the peer has joined the cluster and has copied the state of all other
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
    let Some(tombstone) = replica.entry else { return false };

    peers(replica, own_index).all(|peer| {
        let peer_writes = replica.reported_writes[peer];
        // The peer must have the tombstone, or it could still store the deleted value.
        let peer_has_tombstone = peer_writes.contains(tombstone);
        // We must have all its writes, or an older put could arrive later and revive the key.
        let we_have_all_peer_writes = peer_writes.is_subset_of(replica.received_writes);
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
    // The member has lost everything but its snapshot, which may be empty.
    let mut replica = Replica { list: member_list, ..Replica::default() };

    // A snapshot from before an earlier data loss could revive deleted keys, so it is not restored.
    if is_snapshot_since_last_data_loss(before_restart, snapshot, own_index) {
        replica.restore_from(snapshot);
    }

    // Increment our incarnation number, so that peers can reject messages from before the loss.
    let old_incarnation = before_restart.incarnations[own_index];
    replica.incarnations[own_index] = old_incarnation.next();

    // A member without peers rejoins the cluster at once. Any other must first copy a peer's state.
    replica.has_joined = is_alone(&replica, own_index);
    replica
}

fn is_snapshot_since_last_data_loss(
    before_restart: &Replica,
    snapshot: &Replica,
    own_index: usize,
) -> bool {
    // A snapshot from before the member's last data loss is unsafe. For example:
    // 1. The member takes a snapshot with a put that no peer has received.
    // 2. It restarts with an empty disk, so no replica knows of the put any more.
    // 3. A client deletes the key. All replicas receive the delete, and drop its tombstone.
    // 4. The member restores the snapshot. With the tombstone gone, the put revives the key.

    // The incarnation number counts a member's data losses, so it must still be the same.
    snapshot.incarnations[own_index] == before_restart.incarnations[own_index]
}

/// Returns a member's state after a restart without data loss.
#[must_use]
pub fn restart_with_latest_state(before_restart: &Replica) -> Replica {
    // What the peers have reported is kept only in memory, so it is lost.
    let mut replica = *before_restart;
    replica.forget_reported_writes();
    replica.forget_unjoined_peers();
    replica
}

/// Returns the write that a replica stores after the write `incoming` arrives.
///
/// The write with the newer timestamp wins. A write that the replica has received before changes
/// nothing.
#[must_use]
pub fn merged_entry(
    stored: Option<Stamp>,
    received_writes: WriteSet,
    incoming: Stamp,
) -> Option<Stamp> {
    // Ignore a duplicate. It could be an old put whose tombstone we have already dropped, and
    // must not bring the deleted value back.
    if received_writes.contains(incoming) {
        return stored;
    }

    // A stamp is the logical timestamp of a write. The newer write wins.
    match stored {
        Some(stored_stamp) if stored_stamp > incoming => stored,
        _ => Some(incoming),
    }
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

/// Returns the indexes of all other members on a replica's member list.
pub(super) fn peers(replica: &Replica, own_index: usize) -> impl Iterator<Item = usize> + use<> {
    replica.list.members.iter().filter(move |member| *member != own_index)
}
