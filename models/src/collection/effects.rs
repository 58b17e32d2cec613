//! The effects of the events on the cluster.
//!
//! A request and its answer are a single event. The answer contains a copy of the request, so that the
//! requester can recognize a delayed answer to a request from before its last data loss.

use super::events::{Event, RestartData};
use super::late_writes;
use super::mutants::Mutant;
use super::rule::{has_exchanged_with_all, restart_with_latest_state};
use super::state::{Message, Snapshot, State, Write, WriteKind, member_byte};
use super::types::{
    EpochSet, MemberList, MemberSet, Payload, Replica, Request, SenderState, Stamp, WriteSet,
};
use super::weakened_rules::Rules;

pub use crate::old_names::collection_effects::*;

/// Returns the state of the cluster after an event.
#[must_use]
pub fn state_after_event(state: &State, rules: Rules, event: Event) -> State {
    let mut next = state.clone();
    apply_event(&mut next, rules, event);
    update_fully_replicated_delete(&mut next);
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
            rules.merge_partial_state(&mut state.replicas[to], to, &answer.sender);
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
    // Tag the write with the member's incarnation and epoch, so that peers can detect a stale push.
    let author = &state.replicas[member];
    let write = Write {
        member: member_byte(member),
        incarnation: author.incarnations[member],
        kind,
        // The set grows if the author resends the write after a membership change.
        epochs: EpochSet::single(author.list.epoch),
    };
    state.insert_write(stamp, write);

    // The model has a single key, so the write replaces the author's only entry.
    let author = &mut state.replicas[member];
    author.entry = Some(stamp);
    author.mark_received(WriteSet::single(stamp));

    match kind {
        WriteKind::Put => state.remaining_events.puts -= 1,
        WriteKind::ExpiringPut => state.remaining_events.expiring_puts -= 1,
        WriteKind::Delete => state.remaining_events.deletes -= 1,
        // Only the writes of clients are limited.
        WriteKind::ExpiryDelete => {}
    }
}

/// Drops a member's tombstone. From then on, no member may serve a value that is older than the tombstone.
pub fn drop_tombstone(state: &mut State, member: usize) {
    let tombstone = state.replicas[member].entry.take();
    state.fully_replicated_delete = state.fully_replicated_delete.max(tombstone);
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
    let requester_replica = state.replicas[requester];
    let request = Request::new(&requester_replica, requester);

    // The requester may be rejoining the cluster after a data loss. The server records such a joiner
    // before it answers, to stop relying on the writes that the joiner had before.
    rules.record_joiner(&mut state.replicas[server], requester, request.incarnation);

    let epoch =
        rules.answer_epoch(&state.replicas[server], requester, requester_replica.list.epoch);
    let sender = SenderState { epoch, ..sender_state(state, rules, server) };
    Message { sender, request: Some(request) }
}

/// Builds a message that a member sends on its own initiative, not as an answer.
fn unrequested_message(state: &State, rules: Rules, from: usize) -> Message {
    Message { sender: sender_state(state, rules, from), request: None }
}

/// Copies the parts of a member's state that go into an outgoing message.
fn sender_state(state: &State, rules: Rules, from: usize) -> SenderState {
    let replica = &state.replicas[from];

    // A message lists the sender's writes twice: its coverage belongs to a copy of the full state, and its
    // report lets peers drop tombstones. Without a bug, both contain all received writes.
    let received_writes = replica.received_writes();
    let reported_writes = if rules.has_injected_bug(Mutant::DigestsStopAtGaps) {
        // Bug: omit all writes that follow a missing write.
        writes_before_first_gap(state, received_writes)
    } else {
        received_writes
    };
    SenderState {
        member: member_byte(from),
        epoch: replica.list.epoch,
        entry: replica.entry,
        coverage: received_writes,
        reported_writes,
        incarnations: replica.incarnations,
        has_joined: replica.has_joined,
        has_exchanged_with_all: has_exchanged_with_all(replica, from),
    }
}

/// Returns the received writes of each author, up to that author's first missing write.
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
    state.remaining_events.delayed_messages -= 1;
}

/// Delivers a message of the kind `payload` to member `to`.
fn receive_message(state: &mut State, rules: Rules, to: usize, payload: Payload, message: Message) {
    let sender = message.sender;
    let receiver = &mut state.replicas[to];
    match payload {
        // The message contains a single write.
        Payload::Push => {
            rules.record_incarnation(receiver, sender.index(), sender.incarnation());
            if let Some(write) = sender.entry {
                merge_write(state, rules, to, write);
            }
        }
        // The message reports which writes the sender has received.
        Payload::Digest => {
            rules.record_incarnations(receiver, to, &sender);
            rules.record_reported_writes(receiver, &sender);
        }
        // The message contains the sender's full state.
        Payload::Sync => receive_full_state(state, rules, to, message),
    }
}

fn receive_full_state(state: &mut State, rules: Rules, to: usize, message: Message) {
    // Each restart with data loss begins a new incarnation. An answer to an earlier incarnation's request
    // counts as unrequested.
    let current_incarnation = state.current_incarnation(to);
    let request = message.request.filter(|request| request.incarnation == current_incarnation);

    let mut sender = message.sender;
    if rules.has_injected_bug(Mutant::LateWritesRejected) {
        // Bug: ignore the writes of authors that have since restarted with data loss.
        let rejected_writes = late_writes::missing_writes_of_restarted_authors(state, to);
        late_writes::remove_from_message(&mut sender, rejected_writes);
    }
    rules.receive_sync(&mut state.replicas[to], to, &sender, request);
}

fn receive_write_from_author(state: &mut State, rules: Rules, to: usize, stamp: Stamp) {
    let write = state.write(stamp);
    rules.record_incarnation(&mut state.replicas[to], write.author(), write.incarnation);
    merge_write(state, rules, to, stamp);
}

fn merge_write(state: &mut State, rules: Rules, to: usize, write: Stamp) {
    if rules.has_injected_bug(Mutant::LateWritesRejected)
        && late_writes::missing_writes_of_restarted_authors(state, to).contains(write)
    {
        // Bug: ignore the write because its author has since lost its data.
        return;
    }
    rules.merge_entry(&mut state.replicas[to], write);
}

/// Takes a snapshot of a member, from which the member can restart later.
fn take_snapshot(state: &mut State, rules: Rules, member: usize) {
    // Clear the fields that a restart ignores, so that the model checker has fewer distinct states.
    let mut replica = state.replicas[member];
    replica.reported_writes = Default::default();
    replica.list = MemberList::default();

    // A correct restart forgets with which peers the member has exchanged state. A restart that hides
    // the data loss restores this set from the snapshot, so keep the set only for that bug.
    if !rules.has_injected_bug(Mutant::SnapshotRestartHidesDataLoss) {
        replica.exchanged_with = MemberSet::default();
    }
    state.snapshot = Some(Snapshot { member: member_byte(member), replica });
}

/// Restarts a member with all of its data, with none, or from a snapshot.
fn restart(state: &mut State, rules: Rules, member: usize, surviving_data: RestartData) {
    match surviving_data {
        RestartData::Latest => {
            state.remaining_events.durable_restarts -= 1;
            state.replicas[member] = restart_with_latest_state(&state.replicas[member]);
        }
        RestartData::Nothing => {
            state.remaining_events.empty_restarts -= 1;
            restart_with_data_loss(state, rules, member, &Replica::default());
        }
        RestartData::Snapshot => {
            state.remaining_events.snapshot_restarts -= 1;
            let snapshot = state.snapshot.expect("the member has a snapshot");
            restart_with_data_loss(state, rules, member, &snapshot.replica);
        }
    }
}

fn restart_with_data_loss(state: &mut State, rules: Rules, member: usize, snapshot: &Replica) {
    let before_restart = state.replicas[member];
    let member_list = if rules.has_injected_bug(Mutant::OldListRestored) {
        // Bug: fall back to an outdated member list.
        oldest_list_containing(state, member)
    } else {
        before_restart.list
    };
    state.replicas[member] = rules.new_incarnation(&before_restart, snapshot, member, member_list);
}

fn oldest_list_containing(state: &State, member: usize) -> MemberList {
    let mut lists = (0..=state.epoch).map(|epoch| state.list_of(epoch));
    lists.find(|list| list.members.contains(member)).expect("every member is in some list")
}

fn remove_member(state: &mut State, member: usize) {
    state.remaining_events.removals -= 1;
    let mut members = state.latest_list().members;
    members.remove(member);
    commit_member_list(state, members);
}

fn add_member(state: &mut State, member: usize) {
    state.remaining_events.additions -= 1;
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
    rules.set_list(&mut state.replicas[member], member, list);

    // The member can resend its own writes in the new epoch, except those from before a data loss.
    let current_incarnation = state.current_incarnation(member);
    for write in state.writes.iter_mut().flatten() {
        if write.author() == member && write.incarnation == current_incarnation {
            write.allow_resending_in(list.epoch);
        }
    }
}

/// Advances [`State::fully_replicated_delete`] to the newest delete that all members have received.
fn update_fully_replicated_delete(state: &mut State) {
    // Wait until all members have caught up, because a lagging member may still receive an older value.
    let has_caught_up = |replica: &Replica| replica.has_joined && replica.list.epoch == state.epoch;
    if !state.current_replicas().all(has_caught_up) {
        return;
    }

    let is_received_by_all =
        |stamp: Stamp| state.current_replicas().all(|replica| replica.has_received(stamp));
    let stamps = state.stamped_writes().map(|(stamp, _)| stamp);
    let newest_delete =
        stamps.filter(|stamp| state.is_tombstone(*stamp) && is_received_by_all(*stamp)).max();
    state.fully_replicated_delete = state.fully_replicated_delete.max(newest_delete);
}
