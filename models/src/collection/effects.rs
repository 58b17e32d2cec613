//! The effects of the events on the cluster.
//!
//! A request and its answer are a single event. The answer contains a copy of the request, so that the
//! requester can recognize a delayed answer to a request from before its last data loss.

use super::events::{Event, RestartData};
use super::rule::{self, has_exchanged_with_all, restart_with_latest_state};
use super::state::{Message, Snapshot, State, Write, WriteKind, index_as_u8};
use super::types::{
    MemberList, MemberSet, Payload, Replica, Request, SenderState, Stamp, WriteSet,
};

pub use crate::old_names::collection_effects::*;

/// Returns the state of the cluster after an event.
#[must_use]
pub fn state_after_event(state: &State, event: Event) -> State {
    let mut next = state.clone();
    apply_event(&mut next, event);
    record_fully_replicated_delete(&mut next);
    next.normalize();
    next
}

fn apply_event(state: &mut State, event: Event) {
    match event {
        // Writes and expiry.
        Event::Write { member, kind, stamp } => accept_write(state, member, kind, stamp),
        Event::DeleteExpired { member, stamp } => {
            accept_write(state, member, WriteKind::ExpiryDelete, stamp);
        }
        Event::DropTombstone { member } => drop_tombstone(state, member),
        Event::PassDeadline { member } => state.members_past_deadline.insert(member),

        // Messages that arrive immediately.
        Event::Push { stamp, to } => receive_write_from_author(state, to, stamp),
        Event::Relay { from, to } => {
            let message = unrequested_message(state, from);
            receive_message(state, to, Payload::Push, message);
        }
        Event::Digest { from, to } => {
            let message = unrequested_message(state, from);
            receive_message(state, to, Payload::Digest, message);
        }
        Event::Exchange { from, to } => exchange(state, from, to),
        Event::PartialExchange { from, to } => {
            let answer = answer_state_request(state, from, to);
            rule::merge_partial_state(&mut state.replicas[to], to, &answer.sender_state);
        }

        // Delayed messages.
        Event::DelaySync { from } => {
            let message = unrequested_message(state, from);
            delay_message(state, message);
        }
        Event::DelayAnswer { from, to } => {
            let answer = answer_state_request(state, from, to);
            delay_message(state, answer);
        }
        Event::ReceiveDelayed { message: index, to, payload } => {
            let message = state.delayed_messages[index].expect("the message is in transit");
            receive_message(state, to, payload, message);
        }

        // Restarts and membership changes.
        Event::TakeSnapshot { member } => take_snapshot(state, member),
        Event::Restart { member, data } => restart(state, member, data),
        Event::RemoveMember { member } => remove_member(state, member),
        Event::AddMember { member } => add_member(state, member),
        Event::AdoptList { member, epoch } => {
            let list = state.list_of(epoch);
            adopt_list(state, member, list);
        }
    }
}

/// Lets the member `author` make a new write. Its peers receive the write later.
fn accept_write(state: &mut State, author: usize, kind: WriteKind, stamp: Stamp) {
    // Add the write to the history of all writes, in timestamp order.
    let write = Write::new(&state.replicas[author], author, kind);
    state.insert_write(stamp, write);

    // The author stores the write at once, replacing its previous value.
    let author_replica = &mut state.replicas[author];
    author_replica.set_stored_write(Some(stamp));
    author_replica.mark_received(WriteSet::single(stamp));

    // Clients may only make a limited number of writes of each kind, so count this one.
    let remaining = &mut state.remaining_budget;
    match kind {
        WriteKind::Put => remaining.puts -= 1,
        WriteKind::ExpiringPut => remaining.expiring_puts -= 1,
        WriteKind::Delete => remaining.deletes -= 1,
        // A member makes this delete itself when a value expires, so it has no limit.
        WriteKind::ExpiryDelete => {}
    }
}

/// Garbage-collects the tombstone that a member stores, and records the delete as fully replicated.
///
/// The model checker reports a violation if any member later serves a value from before the delete.
pub fn drop_tombstone(state: &mut State, member: usize) {
    let tombstone = state.replicas[member].entry.take();
    state.replicated_delete_stamp = state.replicated_delete_stamp.max(tombstone);
}

/// Copies the full state of member `from` to member `to`, with one request and its answer.
pub fn exchange(state: &mut State, from: usize, to: usize) {
    let answer = answer_state_request(state, from, to);
    receive_message(state, to, Payload::Sync, answer);
}

/// Returns the answer that the member `server` sends when `requester` asks for a copy of its state.
fn answer_state_request(state: &mut State, server: usize, requester: usize) -> Message {
    // The server first notes any data loss of the requester, whose earlier writes may be gone.
    let data_loss_count = state.replicas[requester].data_loss_count(requester);
    rule::record_requester_data_losses(&mut state.replicas[server], requester, data_loss_count);

    // The answer holds the server's state and the request.
    let sender_state = copy_sender_state(state, server);
    let request = Request::new(&state.replicas[requester], requester);
    Message { sender_state, answered_request: Some(request) }
}

/// Builds a message with the state of the member `from`. The message does not answer any request.
fn unrequested_message(state: &State, from: usize) -> Message {
    Message { sender_state: copy_sender_state(state, from), answered_request: None }
}

/// Copies the parts of a member's state that go into an outgoing message.
fn copy_sender_state(state: &State, sender_index: usize) -> SenderState {
    let sender = &state.replicas[sender_index];
    SenderState {
        member: index_as_u8(sender_index),
        epoch: sender.membership_epoch(),
        entry: sender.stored_write(),
        coverage: sender.received_writes(),
        reported_writes: sender.received_writes(),
        // How often each member has lost its data.
        incarnations: sender.incarnations,
        has_joined: sender.has_joined,
        // Whether the sender has copied the state of every peer.
        has_exchanged_with_all: has_exchanged_with_all(sender, sender_index),
    }
}

/// Stores a message so that it can arrive at any later time.
fn delay_message(state: &mut State, message: Message) {
    let free_slot = state.delayed_messages.iter_mut().find(|slot| slot.is_none());
    *free_slot.expect("the bounds limit the number of delayed messages") = Some(message);
    state.remaining_budget.delayed_messages -= 1;
}

/// Delivers a message of the kind `payload` to member `to`.
fn receive_message(state: &mut State, to: usize, payload: Payload, message: Message) {
    match payload {
        Payload::Push => receive_forwarded_write(state, to, &message.sender_state),
        Payload::Digest => receive_digest(state, to, &message.sender_state),
        Payload::Sync => receive_full_state(state, to, message),
    }
}

fn receive_forwarded_write(state: &mut State, to: usize, sender_state: &SenderState) {
    let receiver = &mut state.replicas[to];
    rule::record_data_loss_count(receiver, sender_state.index(), sender_state.incarnation());

    // The sender forwards the write that it stores, if any.
    if let Some(write) = sender_state.entry {
        merge_write(state, to, write);
    }
}

fn receive_digest(state: &mut State, to: usize, sender_state: &SenderState) {
    let receiver = &mut state.replicas[to];
    rule::merge_data_loss_counts(receiver, to, sender_state);

    // A digest reports which writes the sender has received.
    rule::record_reported_writes(receiver, sender_state);
}

fn receive_full_state(state: &mut State, to: usize, message: Message) {
    // A data loss gives the receiver a new incarnation number, and cancels its earlier requests.
    let is_still_valid = |request: &Request| request.incarnation == state.current_incarnation(to);
    let answered_request = message.answered_request.filter(is_still_valid);

    rule::receive_sync(&mut state.replicas[to], to, &message.sender_state, answered_request);
}

fn receive_write_from_author(state: &mut State, to: usize, stamp: Stamp) {
    let write = state.write(stamp);
    rule::record_data_loss_count(&mut state.replicas[to], write.author(), write.incarnation);
    merge_write(state, to, stamp);
}

fn merge_write(state: &mut State, to: usize, write: Stamp) {
    rule::merge_entry(&mut state.replicas[to], write);
}

/// Takes a snapshot of a member, from which the member can restart later.
fn take_snapshot(state: &mut State, member: usize) {
    // Clear the fields that a restart never restores, so that equivalent snapshots compare equal.
    let mut replica = state.replicas[member];
    replica.forget_writes_reported_by_peers();
    replica.list = MemberList::default();
    replica.set_peers_copied_from(MemberSet::default());

    state.snapshot = Some(Snapshot { member: index_as_u8(member), replica });
}

/// Restarts a member with all of its data, with none, or from a snapshot.
fn restart(state: &mut State, member: usize, surviving_data: RestartData) {
    // The model checker tries a limited number of restarts of each kind, so we count this one.
    match surviving_data {
        // A durable restart keeps all data.
        RestartData::Latest => {
            state.remaining_budget.durable_restarts -= 1;
            state.replicas[member] = restart_with_latest_state(&state.replicas[member]);
        }
        RestartData::Nothing => {
            state.remaining_budget.empty_restarts -= 1;
            let empty_snapshot = Replica::default();
            restart_from_snapshot(state, member, &empty_snapshot);
        }
        RestartData::Snapshot => {
            state.remaining_budget.snapshot_restarts -= 1;
            let snapshot = state.snapshot.expect("the member has a snapshot");
            restart_from_snapshot(state, member, &snapshot.replica);
        }
    }
}

fn restart_from_snapshot(state: &mut State, member: usize, snapshot: &Replica) {
    // The member keeps its member list.
    let before_restart = state.replicas[member];
    let member_list = before_restart.member_list();

    // The protocol rules decide how much of the snapshot the member restores.
    state.replicas[member] =
        rule::restart_with_data_loss(&before_restart, snapshot, member, member_list);
}

fn remove_member(state: &mut State, member: usize) {
    state.remaining_budget.removals -= 1;
    let mut members = state.latest_list().members;
    members.remove(member);
    commit_member_list(state, members);
}

fn add_member(state: &mut State, member: usize) {
    state.remaining_budget.additions -= 1;
    let mut members = state.latest_list().members;
    members.insert(member);
    commit_member_list(state, members);
    state.replicas[member].list = state.latest_list();
}

/// Commits a new member list for the cluster. The members keep their old lists until each of them
/// adopts the new one.
fn commit_member_list(state: &mut State, members: MemberSet) {
    state.epoch += 1;
    state.lists[usize::from(state.epoch)] = members;
}

/// Switches a member to a newer version of the member list.
pub fn adopt_list(state: &mut State, member: usize, new_member_list: MemberList) {
    let replica = &mut state.replicas[member];
    rule::set_member_list(replica, member, new_member_list);

    // Each version of the member list has a number, its epoch. Peers reject messages from other
    // epochs, so the member resends its own writes in the new epoch.
    resend_own_writes(state, member, new_member_list.epoch);
}

fn resend_own_writes(state: &mut State, member: usize, epoch: u8) {
    // A member that loses its data restarts as a new incarnation. The loss wipes out the writes
    // that were waiting to be sent, so the member resends only those of its current incarnation.
    let current_incarnation = state.current_incarnation(member);
    for write in state.writes_mut() {
        if write.author() == member && write.incarnation == current_incarnation {
            write.record_resend_in_epoch(epoch);
        }
    }
}

/// Records the newest fully replicated delete, after which no member may serve an older value.
///
/// Waits for joining members, which may yet copy a deleted value, and for members with an outdated
/// member list, which still accept old messages.
fn record_fully_replicated_delete(state: &mut State) {
    // While members are joining or changing their member list, a deleted value may still spread.
    let is_membership_settled = state
        .current_replicas()
        .all(|replica| replica.has_joined && replica.membership_epoch() == state.epoch);
    if !is_membership_settled {
        return;
    }

    // Record the timestamp of the newest delete that all members have received.
    let newest_delete_stamp = state
        .tombstone_stamps()
        .filter(|stamp| state.current_replicas().all(|replica| replica.has_received(*stamp)))
        .max();
    state.replicated_delete_stamp = state.replicated_delete_stamp.max(newest_delete_stamp);
}
