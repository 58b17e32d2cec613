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
    /// `stamp` places the write among all writes in timestamp order. For example, 1 makes it the
    /// oldest.
    Write { member: usize, kind: WriteKind, stamp: Stamp },
    /// Member `to` receives a write directly from its author, the member to which the client sent
    /// it.
    Push { stamp: Stamp, to: usize },
    /// Member `from` forwards the write that it currently stores to member `to`.
    Relay { from: usize, to: usize },
    /// Member `to` copies the full state of member `from`.
    Exchange { from: usize, to: usize },
    /// Member `to` starts to copy the state of member `from`, but the connection fails halfway.
    PartialExchange { from: usize, to: usize },
    /// One member (`from`) reports to another member (`to`) which writes it has received.
    ///
    /// The protocol calls this report a digest, although it is a list and not a hash.
    Digest { from: usize, to: usize },
    /// A member broadcasts a sync (a message with its full state), and the network delays the
    /// message.
    DelaySync { from: usize },
    /// One member (`to`) requests the state of another member (`from`), and the network delays the
    /// answer.
    DelayAnswer { from: usize, to: usize },
    /// A message that the network has delayed finally arrives at a member (`to`).
    ///
    /// `message` is an index into the list of delayed messages. `payload` is the kind of the
    /// message.
    ReceiveDelayed { message: usize, to: usize, payload: Payload },
    /// A member garbage-collects the tombstone of the deleted key. The model has only one key.
    DropTombstone { member: usize },
    /// The key's value expires on one member, because that member's clock passes the deadline.
    PassDeadline { member: usize },
    /// A member deletes an expired value by making a new write.
    ///
    /// The correct rules never cause this event.
    DeleteExpired { member: usize, stamp: Stamp },
    /// A snapshot of a member is taken.
    TakeSnapshot { member: usize },
    /// A member restarts. `data` is the data that survives the restart.
    Restart { member: usize, data: RestartData },
    /// The cluster agrees on a member list without this member.
    RemoveMember { member: usize },
    /// The cluster agrees to add a member, and the new member starts.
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
    /// The member restarts from a snapshot, and loses all changes since it took the snapshot. If it
    /// has lost its data since then, it restarts empty instead.
    Snapshot,
}

/// Lists all events that could happen next in the cluster, for the model checker to try.
///
/// The events are appended to `events`, even if they would leave the state unchanged. Their order
/// decides which of several equally short counterexamples the checker finds.
pub fn add_possible_events(state: &State, events: &mut Vec<Event>) {
    // List everything that could happen next in the cluster. The model checker tries each event.
    let members = state.all_members();
    for member in members.iter() {
        add_possible_client_writes(state, member, events);

        // A write or other message that a peer sent earlier reaches the member.
        add_possible_write_deliveries(state, member, events);
        add_possible_delayed_deliveries(state, member, events);

        // The member hears from a peer now, or asks the peer and gets the answer later.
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

/// Adds a push event to `events` for each write that its author could now deliver to `receiver`.
fn add_possible_write_deliveries(state: &State, receiver: usize, events: &mut Vec<Event>) {
    // A push is a message in which the author of a write sends that write to a peer. A test can
    // turn pushes off, so that the model checker has fewer states to explore.
    if !state.bounds().includes_pushes() {
        return;
    }

    // A push can arrive late or repeatedly, so the push of any past write could arrive next. We
    // skip the receiver's own writes, and the pushes that it would reject anyway.
    let receiver_replica = &state.replicas[receiver];
    for (stamp, write) in state.stamped_writes() {
        let is_own_write = write.author() == receiver;
        let header = MessageHeader::for_write(write);
        if !is_own_write && header.is_accepted_by(receiver_replica, Payload::Push) {
            events.push(Event::Push { stamp, to: receiver });
        }
    }
}

/// Appends to `events` each delayed message that could arrive at member `to`.
fn add_possible_delayed_deliveries(state: &State, to: usize, events: &mut Vec<Event>) {
    let receiver = &state.replicas[to];
    for (message_index, slot) in state.delayed_messages.iter().enumerate() {
        let Some(message) = slot else { continue };
        if !message.is_addressed_to(to) {
            continue;
        }

        // To keep the model small, a delayed message has no fixed kind. It can arrive as a single
        // write (push), a full state (sync), or a list of received writes (digest).
        let header = MessageHeader::for_delayed_message(&message.sender_state);
        for payload in [Payload::Push, Payload::Sync, Payload::Digest] {
            if header.is_accepted_by(receiver, payload) {
                events.push(Event::ReceiveDelayed { message: message_index, to, payload });
            }
        }
    }
}

/// Adds an event to `events` for each message that one member (`from`) could send to another
/// (`to`). These messages arrive at once.
fn add_possible_immediate_messages(state: &State, from: usize, to: usize, events: &mut Vec<Event>) {
    let sender = &state.replicas[from];
    let receiver = &state.replicas[to];

    // Exchange: the receiver copies the sender's full state.
    let can_exchange = can_copy_full_state(state, from, to);
    if can_exchange {
        events.push(Event::Exchange { from, to });
    }

    // The other messages need both members to have joined the cluster. A test can turn them off.
    if !state.bounds().includes_all_messages() || !sender.has_joined || !receiver.has_joined {
        return;
    }

    // Relay: the sender pushes its latest write to the receiver.
    let header = MessageHeader::for_sender(sender, from);
    if sender.stored_write().is_some() && header.is_accepted_by(receiver, Payload::Push) {
        events.push(Event::Relay { from, to });
    }
    // Partial exchange: the connection fails halfway through an exchange.
    if can_exchange {
        events.push(Event::PartialExchange { from, to });
    }
    // Digest: the sender reports which writes it has received.
    if header.is_accepted_by(receiver, Payload::Digest) {
        events.push(Event::Digest { from, to });
    }
}

fn can_copy_full_state(state: &State, server: usize, requester: usize) -> bool {
    // The copy takes a request and an answer. Each side rejects the other's message unless both use
    // the same version of the member list, and the message's sender is on that list.
    would_server_answer(state, server, requester)
        && would_requester_accept_answer(state, server, requester)
}

fn would_server_answer(state: &State, server: usize, requester: usize) -> bool {
    // The server only answers if the requester is on its member list, and uses the same version
    // (epoch) of that list.
    let requester_epoch = state.replicas[requester].membership_epoch();
    rule::answers_request(&state.replicas[server], requester, requester_epoch)
}

fn would_requester_accept_answer(state: &State, server: usize, requester: usize) -> bool {
    // The server labels its answer with an epoch, which is a version number of the member list. The
    // requester accepts the answer if it is in the same epoch, and has the server on its member
    // list.
    let answer_epoch = state.replicas[server].membership_epoch();
    rule::accepts_sender(&state.replicas[requester], server, EpochSet::single(answer_epoch))
}

/// Adds an event to `events` in which `server` sends its state to `requester`, and the network
/// delays the message. Adds nothing if that cannot happen now.
fn add_possible_delayed_answer(
    state: &State,
    server: usize,
    requester: usize,
    events: &mut Vec<Event>,
) {
    // The model checker may let the requester ask for the server's state, and delay the answer.
    if would_server_answer(state, server, requester) && state.may_delay_another_message() {
        events.push(Event::DelayAnswer { from: server, to: requester });
    }
}

/// Adds an expiry event to `events` if a put has a deadline that the member's clock has not passed
/// yet.
fn add_possible_value_expiry(state: &State, member: usize, events: &mut Vec<Event>) {
    // Clocks differ, so each member passes the deadline in a separate event.
    let has_expiring_value =
        state.stamped_writes().any(|(_, write)| write.kind == WriteKind::ExpiringPut);
    if has_expiring_value && !state.members_past_deadline.contains(member) {
        events.push(Event::PassDeadline { member });
    }
}

/// Adds an event to `events` in which the member broadcasts its full state, and the network delays
/// the message. Adds nothing if that cannot happen now.
fn add_possible_state_broadcast(state: &State, member: usize, events: &mut Vec<Event>) {
    if state.may_delay_another_message() && state.replicas[member].has_joined {
        events.push(Event::DelaySync { from: member });
    }
}

/// Adds an event to `events` in which the member garbage-collects its tombstone, if it may do so
/// now.
fn add_possible_tombstone_drop(state: &State, member: usize, events: &mut Vec<Event>) {
    // `events` collects the steps that the model checker will try next. We model a single key, so
    // the member stores at most one write. Without a write, it has nothing to drop.
    let replica = &state.replicas[member];
    let Some(stored_write) = replica.stored_write() else { return };

    // The write makes the key live, expired or a tombstone. Only a tombstone may be dropped, and
    // only once no peer can bring the deleted value back.
    let key_state = state.key_state(member, stored_write);
    if rule::may_drop_tombstone(replica, member, key_state) {
        events.push(Event::DropTombstone { member });
    }
}

/// Adds up to two restart events to `events`: the member either keeps its data or loses it.
///
/// The model checker allows only a limited number of restarts of each kind.
fn add_possible_restarts(state: &State, member: usize, events: &mut Vec<Event>) {
    let remaining = &state.remaining_budget;
    if remaining.durable_restarts > 0 {
        events.push(Event::Restart { member, data: RestartData::Latest });
    }
    if remaining.empty_restarts > 0 {
        events.push(Event::Restart { member, data: RestartData::Nothing });
    }
}

/// Adds the member's possible snapshot events to `events`: taking a snapshot, or restarting from
/// one.
fn add_possible_snapshot_events(state: &State, member: usize, events: &mut Vec<Event>) {
    // The model checker tries only a few restarts from a snapshot. Stop once they are used up.
    if !state.may_restart_from_snapshot_again() {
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

/// Adds an event to `events` for each newer version (epoch) of the member list that the member
/// could adopt.
fn add_possible_member_list_updates(state: &State, member: usize, events: &mut Vec<Event>) {
    let own_epoch = state.replicas[member].membership_epoch();
    for epoch in own_epoch + 1..=state.epoch {
        // Skip lists without the member: after adopting one, the member would only stay idle.
        if state.list_of(epoch).members.contains(member) {
            events.push(Event::AdoptList { member, epoch });
        }
    }
}

/// Adds an event to `events` for each member that the cluster could remove or add next.
///
/// The model checker allows only a limited number of removals and additions.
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

/// The header of a message between members. The receiver checks it to accept or reject the message.
struct MessageHeader {
    sender: usize,
    incarnation: Incarnation,
    /// The epoch (version number of the member list) that the sender used for this message.
    ///
    /// This is a set because a sender can send the same message again after a membership change.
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

    fn is_accepted_by(&self, receiver: &Replica, payload: Payload) -> bool {
        // The sender must be a member, and must use the same member list as the receiver.
        if !rule::accepts_sender(receiver, self.sender, self.epochs) {
            return false;
        }
        // The message must not be from before the sender's last known data loss.
        rule::accepts_message(receiver, self.sender, self.incarnation, payload)
    }
}
