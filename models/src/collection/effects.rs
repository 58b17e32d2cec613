//! The effects of the events on the cluster.
//!
//! A request and its answer are a single event. The answer contains a copy of the request, so that the
//! requester can recognize a delayed answer to a request from before its last data loss.

use super::events::{Event, RestartData};
use super::late_writes;
use super::mutants::Mutant;
use super::rule::{has_exchanged_with_all, restart_with_latest_state};
use super::state::{Message, Snapshot, State, Write, WriteKind, index_as_u8};
use super::types::{
    MemberList, MemberSet, Payload, Replica, Request, SenderState, Stamp, WriteSet,
};
use super::weakened_rules::Rules;

pub use crate::old_names::collection_effects::*;

/// Returns the state of the cluster after an event.
#[must_use]
pub fn state_after_event(state: &State, rules: Rules, event: Event) -> State {
    let mut next = state.clone();
    apply_event(&mut next, rules, event);
    update_replicated_delete_stamp(&mut next);
    next.normalize();
    next
}

fn apply_event(state: &mut State, rules: Rules, event: Event) {
    match event {
        // Writes and expiry.
        Event::Write { member, kind, stamp } => accept_write(state, member, kind, stamp),
        Event::DeleteExpired { member, stamp } => {
            accept_write(state, member, WriteKind::ExpiryDelete, stamp);
        }
        Event::DropTombstone { member } => drop_tombstone(state, member),
        Event::PassDeadline { member } => state.members_past_deadline.insert(member),

        // Messages that arrive immediately.
        Event::Push { stamp, to } => receive_write_from_author(state, rules, to, stamp),
        Event::Relay { from, to } => {
            let message = unrequested_message(state, rules, from);
            receive_message(state, rules, to, Payload::Push, message);
        }
        Event::Digest { from, to } => {
            let message = unrequested_message(state, rules, from);
            receive_message(state, rules, to, Payload::Digest, message);
        }
        Event::Exchange { from, to } => exchange(state, rules, from, to),
        Event::PartialExchange { from, to } => {
            let answer = answer_state_request(state, rules, from, to);
            rules.merge_partial_state(&mut state.replicas[to], to, &answer.sender_state);
        }

        // Delayed messages.
        Event::DelaySync { from } => {
            let message = unrequested_message(state, rules, from);
            delay_message(state, message);
        }
        Event::DelayAnswer { from, to } => {
            let answer = answer_state_request(state, rules, from, to);
            delay_message(state, answer);
        }
        Event::ReceiveDelayed { message: index, to, payload } => {
            let message = state.delayed_messages[index].expect("the message is in transit");
            receive_message(state, rules, to, payload, message);
        }

        // Restarts and membership changes.
        Event::TakeSnapshot { member } => take_snapshot(state, rules, member),
        Event::Restart { member, data } => restart(state, rules, member, data),
        Event::RemoveMember { member } => remove_member(state, member),
        Event::AddMember { member } => add_member(state, member),
        Event::AdoptList { member, epoch } => {
            let list = state.list_of(epoch);
            adopt_list(state, rules, member, list);
        }
    }
}

/// Creates a new write and stores it at the given member. Its peers receive the write in later events.
fn accept_write(state: &mut State, member: usize, kind: WriteKind, stamp: Stamp) {
    let write = Write::new(&state.replicas[member], member, kind);
    state.insert_write(stamp, write);

    // The model has a single key, so the write replaces the author's only entry.
    let author = &mut state.replicas[member];
    author.entry = Some(stamp);
    author.mark_received(WriteSet::single(stamp));

    match kind {
        WriteKind::Put => state.remaining_budget.puts -= 1,
        WriteKind::ExpiringPut => state.remaining_budget.expiring_puts -= 1,
        WriteKind::Delete => state.remaining_budget.deletes -= 1,
        // Only the writes of clients are limited.
        WriteKind::ExpiryDelete => {}
    }
}

/// Drops a member's tombstone. From then on, no member may serve a value that is older than the tombstone.
pub fn drop_tombstone(state: &mut State, member: usize) {
    let tombstone = state.replicas[member].entry.take();
    state.replicated_delete_stamp = state.replicated_delete_stamp.max(tombstone);
}

/// Copies the full state of member `from` to member `to`, with one request and its answer.
pub fn exchange(state: &mut State, rules: Rules, from: usize, to: usize) {
    let answer = answer_state_request(state, rules, from, to);
    receive_message(state, rules, to, Payload::Sync, answer);
}

/// Lets the server handle a request for its full state, and returns the server's answer.
fn answer_state_request(
    state: &mut State,
    rules: Rules,
    server: usize,
    requester: usize,
) -> Message {
    let request = Request::new(&state.replicas[requester], requester);
    let request_epoch = state.replicas[requester].membership_epoch();

    // The requester may be rejoining after a data loss. The answer must already reflect that loss.
    rules.record_joiner(&mut state.replicas[server], requester, request.incarnation);

    let mut sender_state = copy_sender_state(state, rules, server);
    // Only a deliberate bug makes this epoch differ from the server's own epoch.
    sender_state.epoch = rules.answer_epoch(&state.replicas[server], requester, request_epoch);
    Message { sender_state, answered_request: Some(request) }
}

/// Builds a message that a member sends on its own initiative, not as an answer.
fn unrequested_message(state: &State, rules: Rules, from: usize) -> Message {
    Message { sender_state: copy_sender_state(state, rules, from), answered_request: None }
}

/// Copies the parts of a member's state that go into an outgoing message.
fn copy_sender_state(state: &State, rules: Rules, from: usize) -> SenderState {
    let replica = &state.replicas[from];
    SenderState {
        member: index_as_u8(from),
        epoch: replica.membership_epoch(),
        entry: replica.entry,
        coverage: replica.coverage,
        reported_writes: writes_to_report(state, rules, replica),
        incarnations: replica.incarnations,
        has_joined: replica.has_joined,
        has_exchanged_with_all: has_exchanged_with_all(replica, from),
    }
}

/// Returns the writes that a member reports to its peers as received.
fn writes_to_report(state: &State, rules: Rules, replica: &Replica) -> WriteSet {
    // Deliberate bug: omit all writes that follow a missing write.
    if rules.has_injected_bug(Mutant::ReportsStopAtGaps) {
        return writes_before_first_gap(state, replica.received_writes());
    }
    replica.received_writes()
}

/// Returns the received writes, except those that follow a missing write of the same author.
fn writes_before_first_gap(state: &State, received_writes: WriteSet) -> WriteSet {
    let mut writes_before_gap = WriteSet::default();
    let mut authors_with_gap = Vec::new();
    // Visit the writes from the oldest to the newest.
    for (stamp, write) in state.stamped_writes() {
        let author = (write.member, write.incarnation);
        if !received_writes.contains(stamp) {
            authors_with_gap.push(author);
        } else if !authors_with_gap.contains(&author) {
            writes_before_gap.insert(stamp);
        }
    }
    writes_before_gap
}

/// Stores a message so that it can arrive at any later time.
fn delay_message(state: &mut State, message: Message) {
    let free_slot = state.delayed_messages.iter_mut().find(|slot| slot.is_none());
    *free_slot.expect("the bounds limit the number of delayed messages") = Some(message);
    state.remaining_budget.delayed_messages -= 1;
}

/// Delivers a message of the kind `payload` to member `to`.
fn receive_message(state: &mut State, rules: Rules, to: usize, payload: Payload, message: Message) {
    match payload {
        Payload::Push => receive_forwarded_write(state, rules, to, &message.sender_state),
        Payload::Digest => receive_digest(state, rules, to, &message.sender_state),
        Payload::Sync => receive_full_state(state, rules, to, message),
    }
}

fn receive_forwarded_write(state: &mut State, rules: Rules, to: usize, sender_state: &SenderState) {
    let receiver = &mut state.replicas[to];
    rules.record_incarnation(receiver, sender_state.index(), sender_state.incarnation());

    // The sender forwards the write that it stores, if any.
    if let Some(write) = sender_state.entry {
        merge_write(state, rules, to, write);
    }
}

fn receive_digest(state: &mut State, rules: Rules, to: usize, sender_state: &SenderState) {
    let receiver = &mut state.replicas[to];
    rules.record_data_losses(receiver, to, sender_state);

    // A digest reports which writes the sender has received.
    rules.record_reported_writes(receiver, sender_state);
}

fn receive_full_state(state: &mut State, rules: Rules, to: usize, message: Message) {
    // A data loss gives the receiver a new incarnation number, and cancels its earlier requests.
    let is_still_valid = |request: &Request| request.incarnation == state.current_incarnation(to);
    let answered_request = message.answered_request.filter(is_still_valid);

    let mut sender_state = message.sender_state;
    late_writes::remove_if_bug_injected(state, rules, to, &mut sender_state);
    rules.receive_sync(&mut state.replicas[to], to, &sender_state, answered_request);
}

fn receive_write_from_author(state: &mut State, rules: Rules, to: usize, stamp: Stamp) {
    let write = state.write(stamp);
    rules.record_incarnation(&mut state.replicas[to], write.author(), write.incarnation);
    merge_write(state, rules, to, stamp);
}

fn merge_write(state: &mut State, rules: Rules, to: usize, write: Stamp) {
    // Deliberate bug: ignore a write whose author has since lost its data.
    if rules.has_injected_bug(Mutant::LateWritesRejected)
        && late_writes::missing_writes_of_restarted_authors(state, to).contains(write)
    {
        return;
    }
    rules.merge_entry(&mut state.replicas[to], write);
}

/// Takes a snapshot of a member, from which the member can restart later.
fn take_snapshot(state: &mut State, rules: Rules, member: usize) {
    let replica = &state.replicas[member];

    // Omit the fields that a restart never restores. This reduces the number of states to check.
    let saved_replica = Replica {
        reported_writes: Default::default(),
        list: MemberList::default(),
        exchanged_with: copied_peers_to_save(rules, replica),
        ..*replica
    };
    state.snapshot = Some(Snapshot { member: index_as_u8(member), replica: saved_replica });
}

fn copied_peers_to_save(rules: Rules, replica: &Replica) -> MemberSet {
    // Deliberate bug: remember across a data loss which peers the member has copied.
    if rules.has_injected_bug(Mutant::SnapshotRestartHidesDataLoss) {
        return replica.exchanged_with;
    }
    MemberSet::default()
}

/// Restarts a member with all of its data, with none, or from a snapshot.
fn restart(state: &mut State, rules: Rules, member: usize, surviving_data: RestartData) {
    match surviving_data {
        RestartData::Latest => {
            state.remaining_budget.durable_restarts -= 1;
            state.replicas[member] = restart_with_latest_state(&state.replicas[member]);
        }
        RestartData::Nothing => {
            state.remaining_budget.empty_restarts -= 1;
            restart_with_data_loss(state, rules, member, &Replica::default());
        }
        RestartData::Snapshot => {
            state.remaining_budget.snapshot_restarts -= 1;
            let snapshot = state.snapshot.expect("the member has a snapshot");
            restart_with_data_loss(state, rules, member, &snapshot.replica);
        }
    }
}

fn restart_with_data_loss(state: &mut State, rules: Rules, member: usize, snapshot: &Replica) {
    // Deliberate bug: fall back to an outdated member list.
    let member_list = if rules.has_injected_bug(Mutant::OldListRestored) {
        oldest_list_containing(state, member)
    } else {
        state.replicas[member].list
    };
    let before_restart = state.replicas[member];
    state.replicas[member] = rules.new_incarnation(&before_restart, snapshot, member, member_list);
}

fn oldest_list_containing(state: &State, member: usize) -> MemberList {
    let mut lists = (0..=state.epoch).map(|epoch| state.list_of(epoch));
    lists.find(|list| list.members.contains(member)).expect("every member is in some list")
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

/// Makes `members` the latest member list. Each member adopts the list in a later event.
fn commit_member_list(state: &mut State, members: MemberSet) {
    state.epoch += 1;
    state.lists[usize::from(state.epoch)] = members;
}

/// Switches a member to a newer version of the member list.
pub fn adopt_list(state: &mut State, rules: Rules, member: usize, list: MemberList) {
    rules.set_member_list(&mut state.replicas[member], member, list);

    // Peers reject messages that were sent under the old list. So the member resends its own writes.
    let current_incarnation = state.current_incarnation(member);
    for write in state.writes.iter_mut().flatten() {
        let is_own_write = write.author() == member;
        let is_from_before_data_loss = write.incarnation != current_incarnation;
        if is_own_write && !is_from_before_data_loss {
            write.record_resend_in_epoch(list.epoch);
        }
    }
}

/// Advances [`State::replicated_delete_stamp`] to the newest delete that all members have received.
fn update_replicated_delete_stamp(state: &mut State) {
    // A member that is still joining may yet copy a deleted value from a peer.
    if state.current_replicas().any(|replica| !replica.has_joined) {
        return;
    }
    // A member with an old member list still accepts old messages, which may carry a deleted value.
    if state.current_replicas().any(|replica| replica.membership_epoch() != state.epoch) {
        return;
    }

    let is_received_by_all =
        |stamp: Stamp| state.current_replicas().all(|replica| replica.has_received(stamp));
    let stamps = state.stamped_writes().map(|(stamp, _)| stamp);
    let newest_delete_stamp =
        stamps.filter(|stamp| state.is_tombstone(*stamp) && is_received_by_all(*stamp)).max();
    state.replicated_delete_stamp = state.replicated_delete_stamp.max(newest_delete_stamp);
}
