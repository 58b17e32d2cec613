//! The events that can happen in a state. The module `effects` contains their effects.
//!
//! The push of a write can arrive at any time after the write, repeatedly or never. All other messages
//! arrive immediately, except for a limited number of delayed messages. A delayed message can also
//! arrive at any later time, repeatedly or never, even after a restart of its sender or receiver. The
//! model needs no event for a lost message, because no message has to arrive.
//!
//! A delayed message stores the full state of its sender, and can arrive as any kind of message. One stored
//! message thus stands for all messages that the sender could have sent at that moment.

use super::rule;
use super::state::{State, Write, WriteKind};
use super::types::{EpochSet, Incarnation, Payload, Replica, SenderState, Stamp};

/// An event in the modelled cluster. Members are identified by their index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the sentences explain the fields")]
pub enum Event {
    /// A member accepts a write from a client.
    ///
    /// `stamp` is the write's position in timestamp order, where 1 is the oldest.
    Write { member: usize, kind: WriteKind, stamp: Stamp },
    /// Member `to` receives a write directly from the member that accepted it from a client.
    Push { stamp: Stamp, to: usize },
    /// Member `from` forwards the write that it currently stores to member `to`.
    Relay { from: usize, to: usize },
    /// Member `to` copies the full state of member `from`.
    Exchange { from: usize, to: usize },
    /// Member `to` starts to copy the state of member `from`, but the connection fails halfway.
    PartialExchange { from: usize, to: usize },
    /// Member `from` reports to member `to` which writes it has received.
    Digest { from: usize, to: usize },
    /// A member broadcasts its full state, and the network delays the message.
    DelaySync { from: usize },
    /// Member `to` requests the state of member `from`, and the network delays the response.
    DelayAnswer { from: usize, to: usize },
    /// A delayed message arrives at member `to`.
    ///
    /// `slot` is its index in the list of delayed messages, and `payload` is its kind.
    ReceiveDelayed { slot: usize, to: usize, payload: Payload },
    /// A member garbage-collects the tombstone of the deleted key. The model has only one key.
    DropTombstone { member: usize },
    /// The key's value expires on one member, because that member's clock passes the deadline.
    PassExpiryDeadline { member: usize },
    /// A member deletes an expired value by making a new write.
    ///
    /// Only a deliberate bug causes this event.
    DeleteExpired { member: usize, stamp: Stamp },
    /// A member takes a snapshot, from which it can restart later.
    TakeSnapshot { member: usize },
    /// A member restarts. `data` is the data that survives the restart.
    Restart { member: usize, data: RestartData },
    /// The cluster agrees to remove a member.
    RemoveMember { member: usize },
    /// The cluster agrees to add a member, and the new member starts.
    AddMember { member: usize },
    /// A member adopts a newer version (`epoch`) of the member list.
    AdoptMemberList { member: usize, epoch: u8 },
}

/// The data that a member still has when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartData {
    /// All data survives the restart.
    Latest,
    /// No data survives the restart.
    Nothing,
    /// The member falls back to its snapshot, and loses all later changes.
    ///
    /// If the snapshot is older than the member's previous data loss, the member restarts empty.
    Snapshot,
}

/// Appends every event that could happen next in the cluster, for the model checker to try.
///
/// The order of the events decides which of several equally short counterexamples the checker
/// finds.
pub fn add_possible_events(state: &State, events: &mut Vec<Event>) {
    let members = state.all_members();
    for member in members.iter() {
        add_possible_client_writes(state, member, events);

        // A write or other message that a peer sent earlier reaches the member.
        add_possible_write_deliveries(state, member, events);
        add_possible_delayed_deliveries(state, member, events);

        // A peer sends the member a message, which arrives at once or is delayed.
        for peer in members.iter().filter(|peer| *peer != member) {
            add_possible_immediate_messages(state, peer, member, events);
            add_possible_delayed_answer(state, peer, member, events);
        }

        // The member acts on its own.
        add_possible_value_expiry(state, member, events);
        add_possible_state_broadcast(state, member, events);
        add_possible_tombstone_drop(state, member, events);
        add_possible_restarts(state, member, events);
        add_possible_snapshot_events(state, member, events);
        add_possible_member_list_updates(state, member, events);
    }

    // The cluster adds or removes a member.
    add_possible_membership_changes(state, events);
}

/// Appends to `events` each write that a client could make at the given member.
fn add_possible_client_writes(state: &State, member: usize, events: &mut Vec<Event>) {
    // A member accepts writes only after it has joined the cluster.
    if !state.replicas[member].has_joined {
        return;
    }

    let budget = &state.remaining_budget;
    for (kind, remaining_count) in [
        (WriteKind::Put, budget.puts),
        (WriteKind::ExpiringPut, budget.expiring_puts),
        (WriteKind::Delete, budget.deletes),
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

/// Appends an event for each write that could now arrive at member `to` from the write's author.
fn add_possible_write_deliveries(state: &State, to: usize, events: &mut Vec<Event>) {
    // A push is the message in which the author of a write sends it to a peer.
    if !state.bounds().includes_pushes() {
        return;
    }

    // The network delays and repeats messages, so any past write of a peer could arrive next.
    let receiver = &state.replicas[to];
    for (stamp, write) in state.stamped_writes() {
        let is_from_peer = write.author() != to;
        let header = MessageHeader::for_write(write);
        if is_from_peer && header.is_accepted_by(receiver, Payload::Push) {
            events.push(Event::Push { stamp, to });
        }
    }
}

/// Appends to `events` each delayed message that could arrive at member `to`.
fn add_possible_delayed_deliveries(state: &State, to: usize, events: &mut Vec<Event>) {
    let receiver = &state.replicas[to];
    for (slot, content) in state.delayed_messages.iter().enumerate() {
        let Some(message) = content else { continue };
        if !message.is_addressed_to(to) {
            continue;
        }

        // To keep the model small, a delayed message has no fixed kind. It can arrive as a single
        // write (push), a full state (sync), or a list of received writes (digest).
        let header = MessageHeader::for_delayed_message(&message.sender_state);
        for payload in [Payload::Push, Payload::Sync, Payload::Digest] {
            if header.is_accepted_by(receiver, payload) {
                events.push(Event::ReceiveDelayed { slot, to, payload });
            }
        }
    }
}

/// Appends an event for each message that member `from` could deliver to member `to` without delay.
fn add_possible_immediate_messages(state: &State, from: usize, to: usize, events: &mut Vec<Event>) {
    // In an exchange, the receiver copies the sender's full state.
    let can_exchange = can_copy_full_state(state, from, to);
    if can_exchange {
        events.push(Event::Exchange { from, to });
    }

    // The remaining messages are optional in the model, and pass only between joined members.
    let sender = &state.replicas[from];
    let receiver = &state.replicas[to];
    let have_both_joined = sender.has_joined && receiver.has_joined;
    if !have_both_joined || !state.bounds().includes_all_messages() {
        return;
    }

    // The sender forwards the write that it stores.
    let header = MessageHeader::for_sender(sender, from);
    if sender.entry.is_some() && header.is_accepted_by(receiver, Payload::Push) {
        events.push(Event::Relay { from, to });
    }
    // The connection fails halfway through an exchange.
    if can_exchange {
        events.push(Event::PartialExchange { from, to });
    }
    // The sender reports which writes it has received.
    if header.is_accepted_by(receiver, Payload::Digest) {
        events.push(Event::Digest { from, to });
    }
}

fn can_copy_full_state(state: &State, server: usize, requester: usize) -> bool {
    would_server_answer(state, server, requester)
        && would_requester_accept_answer(state, server, requester)
}

fn would_server_answer(state: &State, server: usize, requester: usize) -> bool {
    let requester_epoch = state.replicas[requester].list.epoch;
    rule::answers_request(&state.replicas[server], requester, requester_epoch)
}

fn would_requester_accept_answer(state: &State, server: usize, requester: usize) -> bool {
    let answer_epoch = state.replicas[server].list.epoch;
    rule::accepts_sender(&state.replicas[requester], server, EpochSet::single(answer_epoch))
}

/// Appends the event in which member `to` requests the state of member `from` and the network
/// delays the response, if that can happen now.
fn add_possible_delayed_answer(state: &State, from: usize, to: usize, events: &mut Vec<Event>) {
    if would_server_answer(state, from, to) && state.may_delay_another_message() {
        events.push(Event::DelayAnswer { from, to });
    }
}

/// Appends the event in which a value expires on the member's clock, if that can happen now.
fn add_possible_value_expiry(state: &State, member: usize, events: &mut Vec<Event>) {
    // Clocks differ, so each member passes the deadline in a separate event.
    let has_expiring_value =
        state.stamped_writes().any(|(_, write)| write.kind == WriteKind::ExpiringPut);
    if has_expiring_value && !state.members_past_deadline.contains(member) {
        events.push(Event::PassExpiryDeadline { member });
    }
}

/// Appends the event in which the member broadcasts its full state and the network delays the
/// message, if that can happen now.
fn add_possible_state_broadcast(state: &State, member: usize, events: &mut Vec<Event>) {
    if state.may_delay_another_message() && state.replicas[member].has_joined {
        events.push(Event::DelaySync { from: member });
    }
}

/// Appends the event in which the member drops its tombstone, if the protocol allows that now.
fn add_possible_tombstone_drop(state: &State, member: usize, events: &mut Vec<Event>) {
    // The model has a single key, so a member stores at most one entry.
    let replica = &state.replicas[member];
    let Some(entry) = replica.entry else { return };

    let key_state = state.key_state(member, entry);
    if rule::may_drop_tombstone(replica, member, key_state) {
        events.push(Event::DropTombstone { member });
    }
}

/// Appends the events in which the member restarts with all its data or with none, as far as the
/// model checker's budget allows.
fn add_possible_restarts(state: &State, member: usize, events: &mut Vec<Event>) {
    if state.remaining_budget.durable_restarts > 0 {
        events.push(Event::Restart { member, data: RestartData::Latest });
    }
    if state.remaining_budget.empty_restarts > 0 {
        events.push(Event::Restart { member, data: RestartData::Nothing });
    }
}

/// Appends the events in which the member takes a snapshot or restarts from it, if they can happen
/// now.
fn add_possible_snapshot_events(state: &State, member: usize, events: &mut Vec<Event>) {
    if state.remaining_budget.snapshot_restarts == 0 {
        return;
    }

    // To keep the model small, only one snapshot is ever taken in the whole cluster.
    if state.snapshot.is_none() && state.replicas[member].has_joined {
        events.push(Event::TakeSnapshot { member });
    }

    // Only the member that took the snapshot can restart from it.
    let owns_snapshot =
        state.snapshot.is_some_and(|snapshot| usize::from(snapshot.member) == member);
    if owns_snapshot {
        events.push(Event::Restart { member, data: RestartData::Snapshot });
    }
}

/// Appends an event for each newer version of the member list that the member could adopt.
fn add_possible_member_list_updates(state: &State, member: usize, events: &mut Vec<Event>) {
    let own_epoch = state.replicas[member].list.epoch;
    for epoch in own_epoch + 1..=state.epoch {
        // The member adopts only lists that contain it. With any other list, it would stay idle.
        if state.list_of(epoch).members.contains(member) {
            events.push(Event::AdoptMemberList { member, epoch });
        }
    }
}

/// Appends an event for each member that the cluster could remove or add next, as far as the model
/// checker's budget allows.
fn add_possible_membership_changes(state: &State, events: &mut Vec<Event>) {
    // The last member cannot be removed.
    let members = state.latest_list().members;
    if state.remaining_budget.removals > 0 && members.iter().count() > 1 {
        events.extend(members.iter().map(|member| Event::RemoveMember { member }));
    }
    // A new member gets the next index. The index of a removed member is never reused.
    if state.remaining_budget.additions > 0 {
        let unused_index = state.all_members().iter().count();
        events.push(Event::AddMember { member: unused_index });
    }
}

/// The header of a message between members. The receiver checks it to accept or reject the message.
struct MessageHeader {
    sender: usize,
    incarnation: Incarnation,
    /// Versions (epochs) of the member list under which the message was sent.
    ///
    /// There can be several, because a member resends its writes after each membership change.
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
            epochs: EpochSet::single(sender.list.epoch),
        }
    }

    fn for_delayed_message(sender_state: &SenderState) -> Self {
        Self {
            sender: sender_state.index(),
            incarnation: sender_state.incarnation(),
            epochs: EpochSet::single(sender_state.epoch),
        }
    }

    fn is_accepted_by(&self, receiver: &Replica, payload: Payload) -> bool {
        // The sender must be a member, and must use the same member list as the receiver.
        if !rule::accepts_sender(receiver, self.sender, self.epochs) {
            return false;
        }
        // The message must not be from before the sender's last known data loss.
        rule::accepts_message(receiver, self.sender, self.incarnation, payload)
    }
}
