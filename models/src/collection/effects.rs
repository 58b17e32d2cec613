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
        // Writes, garbage collection and expiry.
        Event::Write { member, kind, stamp } => accept_write(state, member, kind, stamp),
        Event::DeleteExpired { member, stamp } => {
            accept_write(state, member, WriteKind::ExpiryDelete, stamp);
        }
        Event::DropTombstone { member } => drop_tombstone(state, member),
        Event::PassExpiryDeadline { member } => state.members_past_deadline.insert(member),

        // Messages that arrive at once. They carry one write (push, relay), a list of received
        // writes (digest), or the sender's full state (exchange).
        Event::Push { stamp, to } => receive_push(state, to, stamp),
        Event::Relay { from, to } => {
            receive_relayed_write(state, to, &copy_sender_state(state, from));
        }
        Event::Digest { from, to } => receive_digest(state, to, &copy_sender_state(state, from)),
        Event::Exchange { from, to } => exchange(state, from, to),
        Event::PartialExchange { from, to } => partial_exchange(state, from, to),

        // The network delays a member's full state, sent unasked (sync) or on request (answer).
        Event::DelaySync { from } => delay_sync(state, from),
        Event::DelayAnswer { from, to } => delay_answer(state, from, to),
        Event::ReceiveDelayed { slot, to, payload } => {
            let message = state.delayed_messages[slot].expect("the message is in transit");
            receive_message(state, to, payload, message);
        }

        // Restarts and membership changes.
        Event::TakeSnapshot { member } => take_snapshot(state, member),
        Event::Restart { member, data } => restart(state, member, data),
        Event::RemoveMember { member } => remove_member(state, member),
        Event::AddMember { member } => add_member(state, member),
        Event::AdoptMemberList { member, epoch } => {
            adopt_member_list(state, member, state.list_of(epoch))
        }
    }
}

/// Lets the member `author` accept a new write and store it. Its peers receive the write later.
fn accept_write(state: &mut State, author: usize, kind: WriteKind, stamp: Stamp) {
    // Add the write to the history of all writes. `stamp` is its position in timestamp order.
    let write = Write::new(&state.replicas[author], author, kind);
    state.insert_write(stamp, write);

    // The author stores the write at once, replacing its previous entry.
    let replica = &mut state.replicas[author];
    replica.entry = Some(stamp);
    replica.mark_received(WriteSet::single(stamp));

    // The model checker tries only a limited number of client writes.
    let budget = &mut state.remaining_budget;
    match kind {
        WriteKind::Put => budget.puts -= 1,
        WriteKind::ExpiringPut => budget.expiring_puts -= 1,
        WriteKind::Delete => budget.deletes -= 1,
        // This write comes from the member itself, not from a client.
        WriteKind::ExpiryDelete => {}
    }
}

/// Garbage-collects the tombstone that a member stores, and records the delete as fully replicated.
///
/// The model checker reports a violation if any member later serves a value from before the delete.
pub fn drop_tombstone(state: &mut State, member: usize) {
    let tombstone = state.replicas[member].entry.take();
    state.fully_replicated_delete = state.fully_replicated_delete.max(tombstone);
}

/// Copies the full state of member `from` to member `to`, with one request and its answer.
pub fn exchange(state: &mut State, from: usize, to: usize) {
    let answer = answer_state_request(state, from, to);
    receive_message(state, to, Payload::Sync, answer);
}

/// Copies part of the state of member `from` to member `to`, as if the connection failed halfway.
fn partial_exchange(state: &mut State, from: usize, to: usize) {
    let answer = answer_state_request(state, from, to);
    rule::merge_partial_state(&mut state.replicas[to], to, &answer.sender_state);
}

/// Lets the member `server` handle a request for its full state, and returns its response.
fn answer_state_request(state: &mut State, server: usize, requester: usize) -> Message {
    // The server first learns whether the requester has lost its data.
    let request = Request::new(&state.replicas[requester], requester);
    rule::record_requester_data_losses(&mut state.replicas[server], requester, request.incarnation);

    let sender_state = copy_sender_state(state, server);
    Message { sender_state, answered_request: Some(request) }
}

/// Lets member `from` broadcast its full state, and delays the message.
fn delay_sync(state: &mut State, from: usize) {
    let sender_state = copy_sender_state(state, from);
    delay_message(state, Message { sender_state, answered_request: None });
}

/// Lets member `to` request the full state of member `from`, and delays the answer.
fn delay_answer(state: &mut State, from: usize, to: usize) {
    let answer = answer_state_request(state, from, to);
    delay_message(state, answer);
}

/// Copies the parts of a member's state that go into an outgoing message.
fn copy_sender_state(state: &State, sender_index: usize) -> SenderState {
    let sender = &state.replicas[sender_index];
    SenderState {
        member: index_as_u8(sender_index),
        epoch: sender.list.epoch,
        entry: sender.entry,
        incarnations: sender.incarnations,
        has_joined: sender.has_joined,
        has_exchanged_with_all: has_exchanged_with_all(sender, sender_index),
        // The writes that the sender's data covers. The receiver merges them into its own set.
        received_writes: sender.received_writes,
        // The same writes as an acknowledgement, which lets the receiver drop tombstones. The field
        // is separate so that a mutation test can falsify the acknowledgement alone.
        reported_writes: sender.received_writes,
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
        Payload::Push => receive_relayed_write(state, to, &message.sender_state),
        Payload::Digest => receive_digest(state, to, &message.sender_state),
        Payload::Sync => receive_full_state(state, to, message),
    }
}

fn receive_relayed_write(state: &mut State, to: usize, sender_state: &SenderState) {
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
    rule::record_reported_writes(receiver, sender_state);
}

fn receive_full_state(state: &mut State, to: usize, message: Message) {
    // If the receiver has lost its data since its request, the answer counts as unrequested.
    let incarnation = state.current_incarnation(to);
    let answered_request =
        message.answered_request.filter(|request| request.incarnation == incarnation);

    rule::receive_sync(&mut state.replicas[to], to, &message.sender_state, answered_request);
}

fn receive_push(state: &mut State, to: usize, stamp: Stamp) {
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
    replica.forget_reported_writes();
    replica.list = MemberList::default();
    replica.exchanged_with = MemberSet::default();

    state.snapshot = Some(Snapshot { member: index_as_u8(member), replica });
}

/// Restarts a member with all of its data, with none, or from a snapshot.
fn restart(state: &mut State, member: usize, surviving_data: RestartData) {
    // The model checker tries only a limited number of restarts of each kind.
    match surviving_data {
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
    let member_list = before_restart.list;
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
pub fn adopt_member_list(state: &mut State, member: usize, new_list: MemberList) {
    rule::set_member_list(&mut state.replicas[member], member, new_list);

    // Peers with the new list reject messages that were sent under an older one.
    resend_own_writes(state, member, new_list.epoch);
}

fn resend_own_writes(state: &mut State, member: usize, epoch: u8) {
    // The member can resend only the writes that it has made since its last data loss.
    let current_incarnation = state.current_incarnation(member);
    for write in state.writes_mut() {
        if write.author() == member && write.incarnation == current_incarnation {
            write.epochs.insert(epoch);
        }
    }
}

/// Records the newest delete that all members have received. From then on, serving an older value
/// violates an invariant.
fn record_fully_replicated_delete(state: &mut State) {
    // A member that is still joining, or has an old member list, may yet receive a deleted value.
    let is_membership_settled = state
        .current_replicas()
        .all(|replica| replica.has_joined && replica.list.epoch == state.epoch);
    if !is_membership_settled {
        return;
    }

    // Find the newest delete that all members have received. The recorded one never moves back.
    let newest_delete_stamp = state
        .tombstone_stamps()
        .filter(|stamp| state.current_replicas().all(|replica| replica.has_received(*stamp)))
        .max();
    state.fully_replicated_delete = state.fully_replicated_delete.max(newest_delete_stamp);
}
