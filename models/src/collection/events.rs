//! The events that can happen in a state. The module `effects` contains their effects.
//!
//! The push of a write can arrive at any time after the write, repeatedly or never. All other messages
//! arrive immediately, except for a limited number of delayed messages. A delayed message can also
//! arrive at any later time, repeatedly or never, even after a restart of its sender or receiver. The
//! model needs no event for a lost message, because no message has to arrive.
//!
//! A delayed message stores the full state of its sender, and can arrive as any kind of message. One stored
//! message thus stands for all messages that the sender could have sent at that moment.

use super::mutants::Mutant;
use super::state::{State, WriteKind};
use super::types::{EpochSet, Payload, Stamp};
use super::weakened_rules::Rules;

/// An event in the modelled cluster. Members are identified by their index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the sentences explain the fields")]
pub enum Event {
    /// A client writes at a member. `stamp` is the rank of the new write in timestamp order.
    Write { member: usize, kind: WriteKind, stamp: Stamp },
    /// A member receives a write directly from the member that accepted it.
    Push { stamp: Stamp, to: usize },
    /// Member `from` forwards the write that it currently stores to member `to`.
    Relay { from: usize, to: usize },
    /// Member `to` copies the full state of member `from`.
    Exchange { from: usize, to: usize },
    /// Member `to` starts to copy the state of member `from`, but the connection fails halfway.
    PartialExchange { from: usize, to: usize },
    /// Member `from` reports its set of received writes (its "digest") to member `to`.
    Digest { from: usize, to: usize },
    /// A member broadcasts its full state, and the network delays the message.
    DelaySync { from: usize },
    /// Member `from` answers a state request of member `to`, and the network delays the answer.
    DelayAnswer { from: usize, to: usize },
    /// The delayed message with the index `message` arrives at member `to`, as the kind `payload`.
    ReceiveDelayed { message: usize, to: usize, payload: Payload },
    /// A member garbage-collects its tombstone.
    DropTombstone { member: usize },
    /// A member's clock passes the expiry deadline.
    PassDeadline { member: usize },
    /// A member writes a delete for an expired value. Only a deliberate bug causes this event.
    DeleteExpired { member: usize, stamp: Stamp },
    /// A snapshot of a member is taken.
    TakeSnapshot { member: usize },
    /// A member restarts. `data` is the data that survives the restart.
    Restart { member: usize, data: RestartData },
    /// The cluster agrees on a member list without this member.
    RemoveMember { member: usize },
    /// The cluster agrees on a member list with a new member, which then starts.
    AddMember { member: usize },
    /// A member adopts a newer version (`epoch`) of the member list.
    AdoptList { member: usize, epoch: u8 },
}

/// The data that a member still has when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartData {
    /// All data survives the restart.
    Latest,
    /// No data survives the restart.
    Nothing,
    /// Only an older snapshot survives the restart.
    Snapshot,
}

/// Appends all events that can happen next to `events`. Some of the events may have no effect.
///
/// The order of the events decides which of several equally short counterexamples the model checker finds.
pub fn add_possible_events(state: &State, rules: Rules, events: &mut Vec<Event>) {
    // Most messages arrive immediately. A delayed message takes two events: its sending and its arrival.
    let members = state.all_members();
    for member in members.iter() {
        add_possible_client_writes(state, member, events);
        add_possible_arrivals_of_writes(state, rules, member, events);
        add_possible_arrivals_of_delayed_messages(state, rules, member, events);
        for peer in members.iter().filter(|peer| *peer != member) {
            add_possible_immediate_messages(state, rules, peer, member, events);
            add_possible_sending_of_delayed_answer(state, rules, peer, member, events);
        }
        add_possible_value_expiry(state, member, events);
        add_possible_sending_of_delayed_broadcast(state, member, events);
        add_possible_tombstone_events(state, rules, member, events);
        add_possible_restarts(state, member, events);
        add_possible_member_list_updates(state, member, events);
    }
    add_possible_membership_changes(state, events);
}

/// Appends to `events` each write that a client could make at the given member.
fn add_possible_client_writes(state: &State, member: usize, events: &mut Vec<Event>) {
    // A member accepts writes only after it has joined the cluster.
    if !state.replicas[member].has_joined {
        return;
    }

    let remaining = &state.remaining_events;
    for (kind, remaining_count) in [
        (WriteKind::Put, remaining.puts),
        (WriteKind::ExpiringPut, remaining.expiring_puts),
        (WriteKind::Delete, remaining.deletes),
    ] {
        if remaining_count == 0 {
            continue;
        }
        // Clocks differ, so try every timestamp that the write could get.
        for stamp in state.next_stamps(member) {
            events.push(Event::Write { member, kind, stamp });
        }
    }
}

/// Appends to `events` each write that could arrive at member `to` directly from its author.
fn add_possible_arrivals_of_writes(
    state: &State,
    rules: Rules,
    to: usize,
    events: &mut Vec<Event>,
) {
    // Small models omit the messages that push single writes, to shrink the state space.
    if !state.bounds().includes_pushes() {
        return;
    }

    // Any earlier write can still be in transit. Skip the writes that the receiver would reject.
    let receiver = &state.replicas[to];
    for (stamp, write) in state.stamped_writes() {
        let author = write.author();
        let is_accepted =
            rules.accepts_sender(receiver, author, write.epochs_when_sent(), Payload::Push)
                && rules.accepts_message(receiver, author, write.incarnation, Payload::Push);
        if author != to && is_accepted {
            events.push(Event::Push { stamp, to });
        }
    }
}

/// Appends to `events` each delayed message that could arrive at member `to`.
fn add_possible_arrivals_of_delayed_messages(
    state: &State,
    rules: Rules,
    to: usize,
    events: &mut Vec<Event>,
) {
    let receiver = &state.replicas[to];
    for (index, slot) in state.delayed_messages.iter().enumerate() {
        let Some(message) = slot else { continue };
        if !message.is_addressed_to(to) {
            continue;
        }

        // To save states, a stored message has no kind yet, only a copy of its sender's state. Try it as a
        // single write (push), a full state (sync) and a report of received writes (digest).
        let sender = &message.sender;
        let epochs = EpochSet::single(sender.epoch);
        for payload in [Payload::Push, Payload::Sync, Payload::Digest] {
            if rules.accepts_sender(receiver, sender.index(), epochs, payload)
                && rules.accepts_message(receiver, sender.index(), sender.incarnation(), payload)
            {
                events.push(Event::ReceiveDelayed { message: index, to, payload });
            }
        }
    }
}

/// Appends to `events` each message that member `from` could deliver to member `to` without delay.
fn add_possible_immediate_messages(
    state: &State,
    rules: Rules,
    from: usize,
    to: usize,
    events: &mut Vec<Event>,
) {
    let sender = &state.replicas[from];
    let receiver = &state.replicas[to];
    // Each message names an epoch (version of the member list), which must match the receiver's epoch.
    let receiver_accepts = |message_epoch: u8, payload: Payload| {
        rules.accepts_sender(receiver, from, EpochSet::single(message_epoch), payload)
    };

    // The receiver requests the sender's full state, and accepts the answer.
    let answer_epoch = rules.answer_epoch(sender, to, receiver.list.epoch);
    let can_exchange = rules.answers_request(sender, to, receiver.list.epoch)
        && receiver_accepts(answer_epoch, Payload::Sync);
    if can_exchange {
        events.push(Event::Exchange { from, to });
    }

    // Only joined members send the messages below. Small models omit these to shrink the state space.
    let have_both_joined = sender.has_joined && receiver.has_joined;
    if !have_both_joined || !state.bounds().includes_all_messages() {
        return;
    }

    // The sender forwards the write that it stores.
    let accepts_push = receiver_accepts(sender.list.epoch, Payload::Push)
        && rules.accepts_message(receiver, from, sender.incarnations[from], Payload::Push);
    if sender.entry.is_some() && accepts_push {
        events.push(Event::Relay { from, to });
    }
    // The connection fails halfway through the transfer of the full state.
    if can_exchange {
        events.push(Event::PartialExchange { from, to });
    }
    // The sender reports which writes it has received.
    if receiver_accepts(sender.list.epoch, Payload::Digest) {
        events.push(Event::Digest { from, to });
    }
}

/// Appends a delayed answer to `events`, if the server would answer a request for its state.
fn add_possible_sending_of_delayed_answer(
    state: &State,
    rules: Rules,
    server: usize,
    requester: usize,
    events: &mut Vec<Event>,
) {
    let request_epoch = state.replicas[requester].list.epoch;
    let is_answered = rules.answers_request(&state.replicas[server], requester, request_epoch);
    if is_answered && state.remaining_events.delayed_messages > 0 {
        events.push(Event::DelayAnswer { from: server, to: requester });
    }
}

/// Appends an expiry event to `events`, if the member's clock has yet to pass the deadline of a value.
fn add_possible_value_expiry(state: &State, member: usize, events: &mut Vec<Event>) {
    // Clocks differ, so each member passes the deadline in a separate event.
    let has_expiring_value =
        state.stamped_writes().any(|(_, write)| write.kind == WriteKind::ExpiringPut);
    if has_expiring_value && !state.members_past_deadline.contains(member) {
        events.push(Event::PassDeadline { member });
    }
}

/// Appends a delayed broadcast of the member's full state to `events`, if the bounds allow another delay.
fn add_possible_sending_of_delayed_broadcast(
    state: &State,
    member: usize,
    events: &mut Vec<Event>,
) {
    if state.remaining_events.delayed_messages > 0 && state.replicas[member].has_joined {
        events.push(Event::DelaySync { from: member });
    }
}

/// Appends to `events` each way in which the member could clean up a deleted or expired entry.
fn add_possible_tombstone_events(
    state: &State,
    rules: Rules,
    member: usize,
    events: &mut Vec<Event>,
) {
    let replica = &state.replicas[member];
    let Some(entry) = replica.entry else { return };
    if rules.may_drop_tombstone(replica, member, state.key_state(member, entry)) {
        events.push(Event::DropTombstone { member });
    }

    // An expiring put acts as a tombstone once its deadline has passed on all clocks.
    let has_expired =
        state.write(entry).kind == WriteKind::ExpiringPut && state.is_tombstone(entry);
    if has_expired && rules.has_injected_bug(Mutant::ExpiryWritesDelete) {
        // Bug: write a delete for the expired value, although expiry needs no write.
        for stamp in state.next_stamps(member) {
            events.push(Event::DeleteExpired { member, stamp });
        }
    }
}

/// Appends to `events` each restart or snapshot of the member that the bounds still allow.
fn add_possible_restarts(state: &State, member: usize, events: &mut Vec<Event>) {
    let remaining = &state.remaining_events;
    if remaining.durable_restarts > 0 {
        events.push(Event::Restart { member, data: RestartData::Latest });
    }
    if remaining.empty_restarts > 0 {
        events.push(Event::Restart { member, data: RestartData::Nothing });
    }

    // The model keeps at most one snapshot, and only its owner can restart from it.
    if remaining.snapshot_restarts > 0 {
        match state.snapshot {
            Some(snapshot) if usize::from(snapshot.member) == member => {
                events.push(Event::Restart { member, data: RestartData::Snapshot });
            }
            None if state.replicas[member].has_joined => {
                events.push(Event::TakeSnapshot { member });
            }
            _ => {}
        }
    }
}

/// Appends to `events` each newer member list that the member could adopt.
fn add_possible_member_list_updates(state: &State, member: usize, events: &mut Vec<Event>) {
    let own_epoch = state.replicas[member].list.epoch;
    for epoch in own_epoch + 1..=state.epoch {
        // Skip lists without the member: after adopting one, the member would only stay idle.
        if state.list_of(epoch).members.contains(member) {
            events.push(Event::AdoptList { member, epoch });
        }
    }
}

/// Appends to `events` each membership change that the bounds still allow.
fn add_possible_membership_changes(state: &State, events: &mut Vec<Event>) {
    // The last member cannot be removed.
    let members = state.latest_list().members;
    if state.remaining_events.removals > 0 && members.iter().count() > 1 {
        events.extend(members.iter().map(|member| Event::RemoveMember { member }));
    }
    // A new member gets an unused index, because the indexes of removed members are never reused.
    if state.remaining_events.additions > 0 {
        let unused_index = state.all_members().iter().count();
        events.push(Event::AddMember { member: unused_index });
    }
}
