//! Prints a counterexample: one event per line, with the replicas that the event changed.
//!
//! `n1.2` is member 1 in incarnation 2. The name of a write is a letter for its kind, and a number that counts
//! the writes in the order of the events. `n1.0 holds T2 {X1 T2}, n0.0: {X1}` means that member 1 stores the
//! delete T2, has received X1 and T2, and knows that member 0 has received X1.

use super::events::{Event, RestartData, add_possible_events};
use super::properties::INVARIANTS;
use super::state::{INITIAL_EPOCH, Message, State, WriteKind};
use super::types::{Incarnation, MEMBERS_MAX, Payload, Replica, Stamp, WriteSet};
use super::{TombstoneModel, effects};
use crate::group::violation_line;
use crate::trace_format::{
    DELETE_LETTER, EXPIRING_PUT_LETTER, INITIAL_STEP, PUT_LETTER, format_set, step_line,
};

/// Letter that marks an expiry delete in a printed counterexample, as in `S2`. The letter is
/// arbitrary.
///
/// An expiry delete is a write by which a member deletes an expired value.
const EXPIRY_DELETE_LETTER: char = 'S';

/// Formats a counterexample for printing: one line for each event, then the violated invariant.
#[must_use]
pub fn describe(
    model: &TombstoneModel,
    counterexample: &[State],
    violated_invariant: &str,
) -> Vec<String> {
    let mut formatter = TraceFormatter::default();
    let mut state = counterexample[0].clone();
    let mut lines = vec![step_line(INITIAL_STEP, describe_initial_state(&state))];

    // The model checker renumbers members between steps. Replay the steps to keep numbers stable.
    for (step, recorded_state) in counterexample.iter().enumerate().skip(1) {
        let (event, next_state) = model.rules.with_bug(|| replay_step(&state, recorded_state));
        let event_text = formatter.describe_event(&state, event);

        // If the event made a write, give it a short name such as "X1" for use in later lines.
        formatter.assign_name_to_new_write(event);

        let changes = formatter.describe_changes(event, &state, &next_state);
        lines.push(step_line(step, &format!("{event_text:<54} {changes}")));
        state = next_state;
    }

    // Clocks differ, so the timestamp order of the writes may differ from the order of the steps.
    let write_names = &formatter.write_names_by_stamp;
    if write_names.len() > 1 {
        lines.push(format!("      stamps in order: {}", write_names.join(" < ")));
    }

    // End with the invariant that the last state violates.
    lines.push(violation_line(INVARIANTS, violated_invariant));
    lines
}

/// Formats an event for the model checker's interactive explorer.
#[must_use]
pub fn describe_event(event: Event) -> String {
    match event {
        Event::Write { member, kind, stamp: Stamp(rank) } => {
            format!("n{member} {} at place {rank}", write_verb(kind))
        }
        _ => format!("{event:?}"),
    }
}

/// Formats a state for the model checker's interactive explorer, with one line for each member.
#[must_use]
pub fn describe_state(state: &State) -> String {
    let write_names_by_stamp =
        state.stamped_writes().map(|(Stamp(rank), write)| new_write_name(write.kind, rank.into()));
    let formatter = TraceFormatter { write_names_by_stamp: write_names_by_stamp.collect() };
    let members = state.all_members().iter();
    let lines: Vec<_> = members.map(|member| formatter.describe_member(state, member)).collect();
    lines.join("\n")
}

fn describe_initial_state(state: &State) -> &'static str {
    if state.current_replicas().all(|replica| replica.has_joined) {
        "all members have joined and met, and nothing is written"
    } else {
        "all members start for the first time"
    }
}

/// Replays one step of a counterexample: returns the event that leads from `state` to `target`, and
/// the state after that event.
///
/// The model checker may have renumbered the members in `target`. The returned state is not
/// renumbered.
fn replay_step(state: &State, target: &State) -> (Event, State) {
    let mut events = Vec::new();
    add_possible_events(state, &mut events);

    // Find the event that leads to `target`. We compare canonical forms, which ignore how the
    // members are numbered.
    let canonical_target = target.canonical();
    for event in events {
        let next_state = effects::state_after_event(state, event);
        if next_state.canonical() == canonical_target {
            return (event, next_state);
        }
    }
    panic!("no event leads to the next state of the trace")
}

/// Formats a counterexample of the model checker as text. Gives each write a short name, such as
/// `X1`.
#[derive(Default)]
struct TraceFormatter {
    /// Short names such as `X1`, by which the printed counterexample refers to the writes. Oldest
    /// write first.
    write_names_by_stamp: Vec<String>,
}

impl TraceFormatter {
    /// Gives a short name such as `X1` to the write that `event` creates, if any. Later lines of
    /// the printed counterexample refer to the write by this name.
    fn assign_name_to_new_write(&mut self, event: Event) {
        let (kind, stamp) = match event {
            Event::Write { kind, stamp, .. } => (kind, stamp),
            Event::DeleteExpired { stamp, .. } => (WriteKind::ExpiryDelete, stamp),
            _ => return,
        };
        let name = self.next_write_name(kind);
        self.write_names_by_stamp.insert(stamp.index(), name);
    }

    fn next_write_name(&self, kind: WriteKind) -> String {
        new_write_name(kind, self.write_names_by_stamp.len() + 1)
    }

    /// Describes an event. `state` is the state before the event.
    fn describe_event(&self, state: &State, event: Event) -> String {
        // Each event becomes a short sentence, in which "n2" stands for member 2.
        match event {
            // Writes, garbage collection and expiry.
            Event::Write { member, kind, .. } => self.describe_write(member, kind),
            Event::DeleteExpired { member, .. } => {
                self.describe_write(member, WriteKind::ExpiryDelete)
            }
            Event::DropTombstone { member } => self.describe_tombstone_drop(state, member),
            Event::PassDeadline { member } => describe_passed_deadline(member),

            // Snapshots and restarts.
            Event::TakeSnapshot { member } => format!("a snapshot of n{member} is kept"),
            Event::Restart { member, data } => format!("n{member} {}", describe_restart(data)),

            // Membership changes. Each one begins a new epoch: the next version of the member list.
            Event::RemoveMember { member } => {
                format!("epoch {} is agreed on, without n{member}", state.epoch + 1)
            }
            Event::AddMember { member } => {
                format!("epoch {} is agreed on, with n{member}", state.epoch + 1)
            }
            Event::AdoptList { member, epoch } => format!("n{member} moves on to epoch {epoch}"),

            // All other events send or deliver a message.
            _ => self.describe_message_event(state, event),
        }
    }

    fn describe_tombstone_drop(&self, state_before_drop: &State, member: usize) -> String {
        // Until the member garbage-collects the tombstone, the tombstone is its stored write.
        let tombstone = state_before_drop.replicas[member].stored_write();
        format!("n{member} collects {}", self.entry_name(tombstone))
    }

    fn describe_write(&self, member: usize, kind: WriteKind) -> String {
        format!("n{member} {} {}", write_verb(kind), self.next_write_name(kind))
    }

    /// Describes an event in which a member sends or receives a message.
    fn describe_message_event(&self, state: &State, event: Event) -> String {
        match event {
            // Messages that arrive at once: a write from its author, a forwarded write, a list of
            // received writes, and a full or partial copy of a member's state.
            Event::Push { stamp, to } => self.describe_push(state, stamp, to),
            Event::Relay { from, to } => self.describe_relay(state, from, to),
            Event::Digest { from, to } => describe_digest(state, from, to),
            Event::Exchange { from, to } => describe_exchange(state, from, to),
            Event::PartialExchange { from, to } => {
                format!("{}, and is cut off", describe_exchange(state, from, to))
            }

            // A member sends its state, unasked or as an answer, and the network delays it.
            Event::DelaySync { from } => self.describe_delayed_sync(state, from),
            Event::DelayAnswer { from, to } => describe_delayed_answer(state, from, to),

            // A delayed message arrives.
            Event::ReceiveDelayed { message: message_index, to, payload: kind } => {
                let message =
                    state.delayed_messages[message_index].expect("the message is in transit");
                self.describe_delayed_arrival(&message, to, kind)
            }
            _ => unreachable!("all other events involve no message"),
        }
    }

    fn describe_push(&self, state: &State, stamp: Stamp, to: usize) -> String {
        let write = state.write(stamp);
        let author = member_name(write.author(), write.incarnation);
        format!("n{to} gets the push of {} from {author}", self.write_name(stamp))
    }

    fn describe_relay(&self, state: &State, from: usize, to: usize) -> String {
        let write = self.entry_name(state.replicas[from].entry);
        format!("n{to} gets a push of {write} from {}", current_member_name(state, from))
    }

    fn describe_delayed_sync(&self, state: &State, from: usize) -> String {
        // A sync is a message with the sender's full state.
        let sender = current_member_name(state, from);
        let data = self.describe_data(&state.replicas[from]);
        format!("{sender} sends a sync that will be late: {data}")
    }

    fn describe_delayed_arrival(
        &self,
        message: &Message,
        receiver: usize,
        payload: Payload,
    ) -> String {
        // Builds a line such as "n2 gets the late answer of n1.0", where n2 and n1.0 are members.
        let sender = &message.sender_state;
        let sender_name = member_name(sender.index(), sender.incarnation());

        let message_kind = match payload {
            // A single write.
            Payload::Push => format!("push of {}", self.entry_name(sender.stored_write())),
            // The sender's full state, requested or not.
            Payload::Sync if message.answered_request.is_some() => "answer".to_owned(),
            Payload::Sync => "sync".to_owned(),
            // A list of the writes that the sender has received.
            Payload::Digest => "digest".to_owned(),
        };
        format!("n{receiver} gets the late {message_kind} of {sender_name}")
    }

    /// Describes the new state of each member that an event has changed.
    fn describe_changes(&self, event: Event, before: &State, after: &State) -> String {
        // A new write changes only its author. Other replicas may differ too, but only because the
        // new write has shifted the ids of their writes.
        if let Event::Write { member, .. } | Event::DeleteExpired { member, .. } = event {
            return self.describe_member(after, member);
        }

        // For any other event, describe each member whose replica has changed.
        let mut changes = Vec::new();
        for member in after.all_members().iter() {
            if before.replicas[member] != after.replicas[member] {
                changes.push(self.describe_member(after, member));
            }
        }
        changes.join("; ")
    }

    /// Describes a member's own data, followed by what it knows about its peers.
    fn describe_member(&self, state: &State, member: usize) -> String {
        // Begin with the member's name, its epoch (member list version) if changed, and its data.
        let replica = &state.replicas[member];
        let mut name = current_member_name(state, member);
        if replica.membership_epoch() != INITIAL_EPOCH {
            name = format!("{name} in epoch {}", replica.membership_epoch());
        }
        let mut parts = vec![format!("{name} {}", self.describe_data(replica))];

        // Add the writes that each peer has reported receiving.
        for peer in 0..MEMBERS_MAX {
            let peer_writes = replica.writes_reported_by(peer);
            if !peer_writes.is_empty() {
                let peer_name = member_name(peer, replica.data_loss_count(peer));
                parts.push(format!("{peer_name}: {}", self.format_writes(peer_writes)));
            }
        }

        if !replica.has_joined {
            parts.push("not joined".to_owned());
        }
        parts.join(", ")
    }

    fn describe_data(&self, replica: &Replica) -> String {
        let entry = self.entry_name(replica.entry);
        let received_writes = self.format_writes(replica.received_writes());
        format!("holds {entry} {received_writes}")
    }

    fn format_writes(&self, writes: WriteSet) -> String {
        format_set(writes.iter().map(|stamp| self.write_name(stamp).to_owned()))
    }

    fn entry_name(&self, entry: Option<Stamp>) -> &str {
        entry.map_or("nothing", |stamp| self.write_name(stamp))
    }

    fn write_name(&self, stamp: Stamp) -> &str {
        &self.write_names_by_stamp[stamp.index()]
    }
}

fn describe_passed_deadline(member: usize) -> String {
    // Each member has its own clock, so a value's expiry deadline passes separately for each.
    format!("the deadline passes by the clock of n{member}")
}

fn describe_digest(state: &State, sender: usize, receiver: usize) -> String {
    // A digest is a message that lists the writes that its sender has received.
    format!("n{receiver} gets a digest of {}", current_member_name(state, sender))
}

fn describe_exchange(state: &State, from: usize, to: usize) -> String {
    format!("n{to} exchanges with {}", current_member_name(state, from))
}

fn describe_delayed_answer(state: &State, from: usize, to: usize) -> String {
    let server = current_member_name(state, from);
    let requester = current_member_name(state, to);
    format!("{server} answers {requester}, which will be late")
}

fn current_member_name(state: &State, member: usize) -> String {
    member_name(member, state.current_incarnation(member))
}

/// Formats a member's name: `n1.2` is member 1 after it has lost its data twice.
fn member_name(member: usize, Incarnation(incarnation): Incarnation) -> String {
    format!("n{member}.{incarnation}")
}

/// Builds the printed name of a write: a letter for its kind, followed by a number.
fn new_write_name(kind: WriteKind, number: usize) -> String {
    let letter = match kind {
        WriteKind::Put => PUT_LETTER,
        WriteKind::ExpiringPut => EXPIRING_PUT_LETTER,
        WriteKind::Delete => DELETE_LETTER,
        WriteKind::ExpiryDelete => EXPIRY_DELETE_LETTER,
    };
    format!("{letter}{number}")
}

fn write_verb(kind: WriteKind) -> &'static str {
    match kind {
        WriteKind::Put => "puts",
        WriteKind::ExpiringPut => "puts, with a deadline,",
        WriteKind::Delete => "deletes:",
        WriteKind::ExpiryDelete => "deletes what expired:",
    }
}

fn describe_restart(surviving_data: RestartData) -> &'static str {
    match surviving_data {
        RestartData::Latest => "restarts with its state",
        RestartData::Nothing => "restarts without its state",
        RestartData::Snapshot => "restarts from its snapshot",
    }
}
