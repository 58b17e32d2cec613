//! Writes a counterexample as a script, which `cargo sim --replay` runs in the simulator.

use std::sync::Arc;

use plimsoll::raft::MemberChange;

use super::bounds::{Bounds, Setup};
use super::entry::node_index;
use super::events::Event;
use super::host::{
    CORRECT_TIME, LEARNER, START_TIME, WRONG_CLOCK_AHEAD_MS, WRONG_CLOCK_NODE, membership_change,
};
use super::input::{ClientRequest, Input, Message};

/// Returns the script for all events since the creation of the cluster.
pub fn write(setup: &Setup, events: &[Event]) -> String {
    let bounds = &setup.bounds;
    let mut lines = vec![format!("nodes {} voters {}", bounds.node_count(), setup.founder_count())];
    if setup.has_priorities {
        lines.push(format!("n0 has priority {}", setup.priority_of(0)));
    }
    if bounds.wrong_clocks > 0 {
        // A leader without the correct time uses that of the first snapshot, which must be older.
        lines.push(format!("time passes {}", CORRECT_TIME.0 - START_TIME.0));
        lines.push(format!("n{WRONG_CLOCK_NODE} clock {WRONG_CLOCK_AHEAD_MS}"));
    }

    let mut sent: Vec<Arc<Message>> = Vec::new();
    for step in events.iter().flat_map(|event| &event.effect.steps) {
        let action = match &step.input {
            Input::Receive(message) => {
                let (kind, number) = (message.kind(), number_on_its_link(message, &sent));
                format!("receives {kind} {number} from n{}", message.sender())
            }
            Input::Request(ClientRequest::Demote) => format!("changes demote n{LEARNER}"),
            Input::Request(ClientRequest::Change) => format!("changes {}", describe_change(bounds)),
            Input::Request(ClientRequest::Add(node)) => format!("changes add n{node}"),
            Input::Request(ClientRequest::Promote(node)) => format!("changes promote n{node}"),
            // The plain line would make the simulator's nodes take a snapshot after each entry.
            Input::SaveSnapshot if bounds.snapshots == 0 => {
                "saves a snapshot for a follower".to_owned()
            }
            input => input.to_string(),
        };
        lines.push(format!("n{} {action}", step.after.index));
        for message in &step.output.sent {
            if !sent.contains(message) {
                sent.push(Arc::clone(message));
            }
        }
    }
    lines.join("\n") + "\n"
}

/// Returns 1 for the first message of a kind between two nodes, 2 for the next one, and so on.
fn number_on_its_link(message: &Arc<Message>, sent: &[Arc<Message>]) -> usize {
    let link = |message: &Message| (message.kind(), message.sender(), message.receiver());
    let earlier = sent.iter().take_while(|earlier| *earlier != message);
    earlier.filter(|earlier| link(earlier) == link(message)).count() + 1
}

/// Describes the membership change of a model, such as `promote n3, remove n2`.
pub fn describe_change(bounds: &Bounds) -> String {
    let describe = |change: &MemberChange| {
        let verb = if matches!(change, MemberChange::Promote(_)) { "promote" } else { "remove" };
        format!("{verb} n{}", node_index(change.id()))
    };
    membership_change(bounds).iter().map(describe).collect::<Vec<_>>().join(", ")
}
