//! Prints a counterexample: one event per line, with the replicas that the event changed.
//!
//! `n1.2` is member 1 in incarnation 2. The name of a write is a letter for its kind, and a number that counts
//! the writes in the order of the events. `n1.0 holds T2 {X1 T2}, n0.0: {X1}` means that member 1 stores the
//! delete T2, has received X1 and T2, and knows that member 0 has received X1.

use super::events::{Event, RestartData, add_possible_events};
use super::properties::INVARIANTS;
use super::state::{Message, State, WriteKind};
use super::types::{Incarnation, Payload, Replica, Stamp, WriteSet};
use super::{TombstoneModel, effects};
use crate::group::violation_line;
use crate::trace_format::{
    DELETE_LETTER, EXPIRING_PUT_LETTER, INITIAL_STEP, PUT_LETTER, format_set, step_line,
};

/// First letter in the printed name of a delete that a buggy member writes for an expired value.
const EXPIRY_DELETE_LETTER: char = 'S';

/// Formats a counterexample for printing: one line for each event, then the violated invariant.
#[must_use]
pub fn describe(model: &TombstoneModel, states: &[State], violated: &str) -> Vec<String> {
    let mut formatter = TraceFormatter::default();
    let mut state = states[0].clone();
    let mut lines = vec![step_line(INITIAL_STEP, describe_initial_state(&state))];

    // Symmetry reduction permutes the member ids between states. Replay each step to get stable ids.
    for (step, target) in states.iter().enumerate().skip(1) {
        let (event, next_state) = replay_step(model, &state, target);
        let event_text = formatter.describe_event(&state, event);
        formatter.register_write_name(event);
        let changes = formatter.describe_changes(event, &state, &next_state);
        lines.push(step_line(step, &format!("{event_text:<54} {changes}")));
        state = next_state;
    }

    // Clocks differ, so the timestamp order of the writes can differ from the order of the events.
    if formatter.write_names.len() > 1 {
        lines.push(format!("      stamps in order: {}", formatter.write_names.join(" < ")));
    }
    lines.push(violation_line(INVARIANTS, violated));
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
    let write_names =
        state.stamped_writes().map(|(Stamp(rank), write)| new_write_name(write.kind, rank.into()));
    let formatter = TraceFormatter { write_names: write_names.collect() };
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

/// Finds the event that leads from `state` to `target`, up to a permutation of the member ids.
///
/// Returns the event and the resulting state, which keeps the member ids of `state`.
fn replay_step(model: &TombstoneModel, state: &State, target: &State) -> (Event, State) {
    let mut events = Vec::new();
    add_possible_events(state, model.rules, &mut events);

    // Compare canonical forms, because the member ids of `target` may be permuted.
    let canonical_target = target.canonical();
    for event in events {
        let next_state = effects::state_after_event(state, model.rules, event);
        if next_state.canonical() == canonical_target {
            return (event, next_state);
        }
    }
    panic!("each state of a trace follows from the one before")
}

/// Formats the events and members of a counterexample, and gives each write a short name.
#[derive(Default)]
struct TraceFormatter {
    /// Names of the writes, in timestamp order.
    write_names: Vec<String>,
}

impl TraceFormatter {
    /// Stores a name for the write that an event creates. Ignores events that create no write.
    fn register_write_name(&mut self, event: Event) {
        let (kind, stamp) = match event {
            Event::Write { kind, stamp, .. } => (kind, stamp),
            Event::DeleteExpired { stamp, .. } => (WriteKind::ExpiryDelete, stamp),
            _ => return,
        };
        let name = self.next_write_name(kind);
        self.write_names.insert(stamp.index(), name);
    }

    fn next_write_name(&self, kind: WriteKind) -> String {
        new_write_name(kind, self.write_names.len() + 1)
    }

    /// Describes an event. `state` is the state before the event.
    fn describe_event(&self, state: &State, event: Event) -> String {
        match event {
            Event::Write { member, kind, .. } => self.describe_write(member, kind),
            Event::DeleteExpired { member, .. } => {
                self.describe_write(member, WriteKind::ExpiryDelete)
            }
            Event::DropTombstone { member } => {
                let tombstone = self.entry_name(state.replicas[member].entry);
                format!("n{member} collects {tombstone}")
            }
            Event::PassDeadline { member } => {
                format!("the deadline passes by the clock of n{member}")
            }
            Event::TakeSnapshot { member } => format!("a snapshot of n{member} is kept"),
            Event::Restart { member, data } => format!("n{member} {}", describe_restart(data)),
            Event::RemoveMember { member } => {
                format!("epoch {} is agreed on, without n{member}", state.epoch + 1)
            }
            Event::AddMember { member } => {
                format!("epoch {} is agreed on, with n{member}", state.epoch + 1)
            }
            Event::AdoptList { member, epoch } => format!("n{member} moves on to epoch {epoch}"),
            _ => self.describe_message_event(state, event),
        }
    }

    fn describe_write(&self, member: usize, kind: WriteKind) -> String {
        format!("n{member} {} {}", write_verb(kind), self.next_write_name(kind))
    }

    /// Describes an event in which a member sends or receives a message.
    fn describe_message_event(&self, state: &State, event: Event) -> String {
        // A receiver is printed as "n1". The full name "n1.2" adds the incarnation (data loss counter).
        let full_name = |member: usize| current_member_name(state, member);
        match event {
            // Single writes, sent by their author or forwarded by another member.
            Event::Push { stamp, to } => {
                let write = state.write(stamp);
                let author = member_name(write.author(), write.incarnation);
                format!("n{to} gets the push of {} from {author}", self.write_name(stamp))
            }
            Event::Relay { from, to } => {
                let entry = self.entry_name(state.replicas[from].entry);
                format!("n{to} gets a push of {entry} from {}", full_name(from))
            }
            // In an exchange, member `to` copies the full state of member `from`.
            Event::Exchange { from, to } => format!("n{to} exchanges with {}", full_name(from)),
            Event::PartialExchange { from, to } => {
                format!("n{to} exchanges with {}, and is cut off", full_name(from))
            }
            // A digest lists the writes that its sender has received.
            Event::Digest { from, to } => format!("n{to} gets a digest of {}", full_name(from)),
            // The network delays a message. A sync is a broadcast of the sender's full state.
            Event::DelaySync { from } => {
                let data = self.describe_data(&state.replicas[from]);
                format!("{} sends a sync that will be late: {data}", full_name(from))
            }
            Event::DelayAnswer { from, to } => {
                format!("{} answers {}, which will be late", full_name(from), full_name(to))
            }
            Event::ReceiveDelayed { message: index, to, payload } => {
                let message = state.delayed_messages[index].expect("the message is in transit");
                self.describe_delayed_arrival(&message, to, payload)
            }
            _ => unreachable!("all other events involve no message"),
        }
    }

    fn describe_delayed_arrival(&self, message: &Message, to: usize, payload: Payload) -> String {
        let sender = &message.sender;
        let is_answer = message.request.is_some();
        let message_kind = match payload {
            Payload::Push => format!("push of {}", self.entry_name(sender.entry)),
            Payload::Sync if is_answer => "answer".to_owned(),
            Payload::Sync => "sync".to_owned(),
            Payload::Digest => "digest".to_owned(),
        };
        let sender_name = member_name(sender.index(), sender.incarnation());
        format!("n{to} gets the late {message_kind} of {sender_name}")
    }

    /// Describes the members that an event changed.
    fn describe_changes(&self, event: Event, before: &State, after: &State) -> String {
        // A write changes only its author. But it renumbers all newer writes in the timestamp order, so a
        // comparison of the states would wrongly list other members too.
        if let Event::Write { member, .. } | Event::DeleteExpired { member, .. } = event {
            return self.describe_member(after, member);
        }

        let mut changes = Vec::new();
        for member in after.all_members().iter() {
            if before.replicas[member] != after.replicas[member] {
                changes.push(self.describe_member(after, member));
            }
        }
        changes.join("; ")
    }

    /// Describes a member's own data, followed by the writes that its peers have reported as received.
    fn describe_member(&self, state: &State, member: usize) -> String {
        let replica = &state.replicas[member];
        let mut name = current_member_name(state, member);
        if replica.list.epoch > 0 {
            name = format!("{name} in epoch {}", replica.list.epoch);
        }

        let mut parts = vec![format!("{name} {}", self.describe_data(replica))];
        for (peer, reported_writes) in replica.reported_writes.iter().enumerate() {
            if !reported_writes.is_empty() {
                let peer_name = member_name(peer, replica.incarnations[peer]);
                parts.push(format!("{peer_name}: {}", self.format_writes(*reported_writes)));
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
        &self.write_names[stamp.index()]
    }
}

fn current_member_name(state: &State, member: usize) -> String {
    member_name(member, state.current_incarnation(member))
}

/// Formats a member's index and incarnation (data loss counter), such as `n1.2`.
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
