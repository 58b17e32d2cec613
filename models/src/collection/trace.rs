//! Prints a counterexample: one event per line, with the replicas that the event changed.
//!
//! `n1.2` is member 1 in incarnation 2. The name of a write is a letter for its kind, and a number that counts
//! the writes in the order of the events. `n1.0 holds T2 {X1 T2}, n0.0: {X1}` means that member 1 stores the
//! delete T2, has received X1 and T2, and knows that member 0 has received X1.

use super::TombstoneModel;
use super::events::{Event, RestartData};
use super::mutants::Rules;
use super::properties::INVARIANTS;
use super::state::{INITIAL_EPOCH, Message, State, WriteKind};
use super::types::{Incarnation, MEMBERS_MAX, Payload, Replica, Stamp, WriteSet};
use crate::group::violation_line;
use crate::trace_format::{
    DELETE_LETTER, EXPIRING_PUT_LETTER, INITIAL_STEP, PUT_LETTER, format_set, step_line,
};

/// Letter that marks the delete of an expired value in a printed counterexample, as in `S2`.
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

    // The counterexample contains only states, so replay each step to find its event.
    for (step, recorded_state) in counterexample.iter().enumerate().skip(1) {
        let (event, next_state) = replay_step(model.rules, &state, recorded_state);
        let event_text = formatter.describe_event(&state, event);
        formatter.assign_name_to_new_write(event);
        let changes = formatter.describe_changes(event, &state, &next_state);
        lines.push(step_line(step, &format!("{event_text:<54} {changes}")));
        state = next_state;
    }

    // Clocks differ, so also print the writes in timestamp order.
    let write_names = &formatter.write_names_by_stamp;
    if write_names.len() > 1 {
        lines.push(format!("      stamps in order: {}", write_names.join(" < ")));
    }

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

/// Finds the event that leads from `state` to `target`, and returns it with the resulting state.
///
/// The resulting state keeps the member ids of `state`, even if the model checker has renumbered
/// them in `target`.
fn replay_step(rules: Rules, state: &State, target: &State) -> (Event, State) {
    let mut events = Vec::new();
    rules.add_possible_events(state, &mut events);

    // Find the event that leads to `target`. We compare canonical forms, which ignore how the
    // members are numbered.
    let canonical_target = target.canonical();
    for event in events {
        let next_state = rules.state_after_event(state, event);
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
    /// Printed name of each write, such as `X1`, from the oldest write to the newest.
    write_names_by_stamp: Vec<String>,
}

impl TraceFormatter {
    /// If `event` creates a write, gives the write a short name such as `X1` for the printed
    /// counterexample.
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
            Event::PassExpiryDeadline { member } => {
                format!("the deadline passes by the clock of n{member}")
            }

            // Messages that arrive at once.
            Event::Push { stamp, to } => self.describe_push(state, stamp, to),
            Event::Relay { from, to } => self.describe_relay(state, from, to),
            Event::Digest { from, to } => describe_digest(state, from, to),
            Event::Exchange { from, to } => describe_exchange(state, from, to),
            Event::PartialExchange { from, to } => {
                format!("{}, and is cut off", describe_exchange(state, from, to))
            }

            // Delayed messages.
            Event::DelaySync { from } => self.describe_delayed_sync(state, from),
            Event::DelayAnswer { from, to } => describe_delayed_answer(state, from, to),
            Event::ReceiveDelayed { slot, to, payload } => {
                let message = state.delayed_messages[slot].expect("the message is in transit");
                self.describe_delayed_arrival(&message, to, payload)
            }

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
            Event::AdoptMemberList { member, epoch } => {
                format!("n{member} moves on to epoch {epoch}")
            }
        }
    }

    fn describe_tombstone_drop(&self, state_before_drop: &State, member: usize) -> String {
        let tombstone = state_before_drop.replicas[member].entry;
        format!("n{member} collects {}", self.entry_name(tombstone))
    }

    fn describe_write(&self, member: usize, kind: WriteKind) -> String {
        format!("n{member} {} {}", write_verb(kind), self.next_write_name(kind))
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
        let sender = current_member_name(state, from);
        let writes = self.describe_stored_and_received_writes(&state.replicas[from]);
        format!("{sender} sends a sync that will be late: {writes}")
    }

    fn describe_delayed_arrival(&self, message: &Message, to: usize, payload: Payload) -> String {
        let sender = &message.sender_state;
        let sender_name = member_name(sender.index(), sender.incarnation());
        let message_kind = match payload {
            // A single write.
            Payload::Push => format!("push of {}", self.entry_name(sender.entry)),
            // The sender's full state, requested or not.
            Payload::Sync if message.answered_request.is_some() => "answer".to_owned(),
            Payload::Sync => "sync".to_owned(),
            // A list of the writes that the sender has received.
            Payload::Digest => "report".to_owned(),
        };
        format!("n{to} gets the late {message_kind} of {sender_name}")
    }

    /// Describes the new state of each member that an event has changed.
    fn describe_changes(&self, event: Event, before: &State, after: &State) -> String {
        // A new write changes only its author. Comparing the replicas would show false changes:
        // they refer to writes by position in a sorted list, and the insertion shifts positions.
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
        let replica = &state.replicas[member];
        let name = current_member_name(state, member);
        let writes = self.describe_stored_and_received_writes(replica);

        // Mention the version (epoch) of the member list only after a membership change.
        let mut parts = match replica.list.epoch {
            INITIAL_EPOCH => vec![format!("{name} {writes}")],
            epoch => vec![format!("{name} in epoch {epoch} {writes}")],
        };

        // Add the writes that each peer has reported receiving.
        for peer in 0..MEMBERS_MAX {
            let peer_writes = replica.reported_writes[peer];
            if !peer_writes.is_empty() {
                let peer_name = member_name(peer, replica.incarnations[peer]);
                parts.push(format!("{peer_name}: {}", self.format_writes(peer_writes)));
            }
        }

        if !replica.has_joined {
            parts.push("not joined".to_owned());
        }
        parts.join(", ")
    }

    fn describe_stored_and_received_writes(&self, replica: &Replica) -> String {
        let entry = self.entry_name(replica.entry);
        let received_writes = self.format_writes(replica.received_writes);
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

fn describe_digest(state: &State, sender: usize, receiver: usize) -> String {
    format!("n{receiver} gets a report of {}", current_member_name(state, sender))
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
