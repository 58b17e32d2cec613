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
use super::state::{State, Write, WriteKind};
use super::types::{EpochSet, Incarnation, Payload, Replica, SenderState, Stamp};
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
    /// Member `from` sends member `to` a digest: the list of the writes that `from` has received.
    Digest { from: usize, to: usize },
    /// A member broadcasts its full state, and the network delays the message.
    DelaySync { from: usize },
    /// Member `from` answers a state request of member `to`, and the network delays the answer.
    DelayAnswer { from: usize, to: usize },
    /// A delayed message arrives at member `to`. `message` is its index, and `payload` its kind.
    ReceiveDelayed { message: usize, to: usize, payload: Payload },
    /// A member garbage-collects its tombstone.
    DropTombstone { member: usize },
    /// A member's clock passes the time at which the key's value expires.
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
            add_possible_delayed_answer(state, rules, peer, member, events);
        }
        add_possible_value_expiry(state, member, events);
        add_possible_delayed_broadcast(state, member, events);
        add_possible_tombstone_drop(state, rules, member, events);
        add_possible_deletes_of_expired_value(state, rules, member, events);
        add_possible_restarts(state, member, events);
        add_possible_snapshot_events(state, member, events);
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

    let remaining = &state.remaining_budget;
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
        let header = MessageHeader::for_write(write);
        if write.author() != to && header.is_accepted_by(receiver, rules, Payload::Push) {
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

        // One stored copy of the sender's state stands for every kind of message. Try each kind.
        let header = MessageHeader::for_delayed_message(&message.sender_state);
        for payload in [Payload::Push, Payload::Sync, Payload::Digest] {
            if header.is_accepted_by(receiver, rules, payload) {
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
    // In an exchange, the receiver copies the sender's full state.
    let can_exchange = can_copy_full_state(state, rules, from, to);
    if can_exchange {
        events.push(Event::Exchange { from, to });
    }

    // Small models omit the remaining messages, to shrink the state space.
    if !state.bounds().includes_all_messages() {
        return;
    }
    let sender = &state.replicas[from];
    let receiver = &state.replicas[to];
    if !sender.has_joined || !receiver.has_joined {
        return;
    }

    // The sender relays its stored write in a push message.
    let header = MessageHeader::for_sender(sender, from);
    if sender.entry.is_some() && header.is_accepted_by(receiver, rules, Payload::Push) {
        events.push(Event::Relay { from, to });
    }
    // The connection fails halfway through an exchange.
    if can_exchange {
        events.push(Event::PartialExchange { from, to });
    }
    // The sender reports which writes it has received.
    if header.is_accepted_by(receiver, rules, Payload::Digest) {
        events.push(Event::Digest { from, to });
    }
}

/// Returns true if the server would answer a request for its state, and the requester would accept the answer.
fn can_copy_full_state(
    state: &State,
    rules: Rules,
    server_index: usize,
    requester_index: usize,
) -> bool {
    let server = &state.replicas[server_index];
    let requester = &state.replicas[requester_index];

    // The server checks the membership epoch of the request.
    let request_epoch = requester.membership_epoch();
    if !rules.answers_request(server, requester_index, request_epoch) {
        return false;
    }
    // The requester checks the membership epoch of the answer.
    let answer_epoch = rules.answer_epoch(server, requester_index, request_epoch);
    rules.accepts_sender(requester, server_index, EpochSet::single(answer_epoch), Payload::Sync)
}

/// Appends the event that `server` sends its state to `requester` with a delay, if that can happen.
fn add_possible_delayed_answer(
    state: &State,
    rules: Rules,
    server: usize,
    requester: usize,
    events: &mut Vec<Event>,
) {
    let request_epoch = state.replicas[requester].membership_epoch();
    let is_answered = rules.answers_request(&state.replicas[server], requester, request_epoch);
    if is_answered && state.may_delay_another_message() {
        events.push(Event::DelayAnswer { from: server, to: requester });
    }
}

/// Appends the event that the key's value expires by the member's clock, if it has not expired there yet.
fn add_possible_value_expiry(state: &State, member: usize, events: &mut Vec<Event>) {
    // Clocks differ, so each member passes the deadline in a separate event.
    let has_expiring_value =
        state.stamped_writes().any(|(_, write)| write.kind == WriteKind::ExpiringPut);
    if has_expiring_value && !state.members_past_deadline.contains(member) {
        events.push(Event::PassDeadline { member });
    }
}

/// Appends the event that a member broadcasts its full state with a delay, if that can happen.
fn add_possible_delayed_broadcast(state: &State, member: usize, events: &mut Vec<Event>) {
    if state.may_delay_another_message() && state.replicas[member].has_joined {
        events.push(Event::DelaySync { from: member });
    }
}

/// Appends the event that a member garbage-collects its tombstone, if the protocol allows that.
fn add_possible_tombstone_drop(
    state: &State,
    rules: Rules,
    member: usize,
    events: &mut Vec<Event>,
) {
    // The model has a single key, so a replica stores at most one entry.
    let replica = &state.replicas[member];
    let Some(entry) = replica.entry else { return };
    if rules.may_drop_tombstone(replica, member, state.key_state(member, entry)) {
        events.push(Event::DropTombstone { member });
    }
}

fn add_possible_deletes_of_expired_value(
    state: &State,
    rules: Rules,
    member: usize,
    events: &mut Vec<Event>,
) {
    // Deliberate bug: write a delete for an expired value. Correct members write nothing on expiry.
    if !rules.has_injected_bug(Mutant::ExpiryWritesDelete) {
        return;
    }

    // An expiring put acts as a tombstone once its deadline has passed on all clocks.
    let has_expired = |entry| state.is_expiring_put(entry) && state.is_tombstone(entry);
    if state.replicas[member].entry.is_some_and(has_expired) {
        // Clocks differ, so try every timestamp that the delete could get.
        for stamp in state.next_stamps(member) {
            events.push(Event::DeleteExpired { member, stamp });
        }
    }
}

/// Appends the events that a member restarts with or without its data, while such restarts remain allowed.
fn add_possible_restarts(state: &State, member: usize, events: &mut Vec<Event>) {
    let remaining = &state.remaining_budget;
    if remaining.durable_restarts > 0 {
        events.push(Event::Restart { member, data: RestartData::Latest });
    }
    if remaining.empty_restarts > 0 {
        events.push(Event::Restart { member, data: RestartData::Nothing });
    }
}

/// Appends the event that a member takes a snapshot or restarts from it, if that can happen.
fn add_possible_snapshot_events(state: &State, member: usize, events: &mut Vec<Event>) {
    if state.remaining_budget.snapshot_restarts == 0 {
        return;
    }

    // The model keeps at most one snapshot for the whole cluster.
    if state.snapshot.is_none() && state.replicas[member].has_joined {
        events.push(Event::TakeSnapshot { member });
    }
    let owns_snapshot =
        state.snapshot.is_some_and(|snapshot| usize::from(snapshot.member) == member);
    if owns_snapshot {
        events.push(Event::Restart { member, data: RestartData::Snapshot });
    }
}

/// Appends to `events` each newer member list that the member could adopt.
fn add_possible_member_list_updates(state: &State, member: usize, events: &mut Vec<Event>) {
    let own_epoch = state.replicas[member].membership_epoch();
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
    if state.remaining_budget.removals > 0 && members.iter().count() > 1 {
        events.extend(members.iter().map(|member| Event::RemoveMember { member }));
    }
    // A new member gets an unused index, because the indexes of removed members are never reused.
    if state.remaining_budget.additions > 0 {
        let unused_index = state.all_members().iter().count();
        events.push(Event::AddMember { member: unused_index });
    }
}

/// The parts of a message by which its receiver decides whether to accept the message.
struct MessageHeader {
    sender: usize,
    incarnation: Incarnation,
    /// Versions of the member list under which the message was sent. A resent write has several.
    epochs: EpochSet,
}

impl MessageHeader {
    fn for_write(write: Write) -> Self {
        Self { sender: write.author(), incarnation: write.incarnation, epochs: write.epochs }
    }

    fn for_sender(sender: &Replica, sender_index: usize) -> Self {
        Self {
            sender: sender_index,
            incarnation: sender.incarnations[sender_index],
            epochs: EpochSet::single(sender.membership_epoch()),
        }
    }

    fn for_delayed_message(sender_state: &SenderState) -> Self {
        Self {
            sender: sender_state.index(),
            incarnation: sender_state.incarnation(),
            epochs: EpochSet::single(sender_state.epoch),
        }
    }

    fn is_accepted_by(&self, receiver: &Replica, rules: Rules, payload: Payload) -> bool {
        // The sender must be a member, and must use the same member list as the receiver.
        if !rules.accepts_sender(receiver, self.sender, self.epochs, payload) {
            return false;
        }
        // The message must not be from before the sender's last known data loss.
        rules.accepts_message(receiver, self.sender, self.incarnation, payload)
    }
}
