//! Writes a counterexample as a script, which `cargo sim --replay` runs on a cluster with one voter.
//!
//! The script adds the requests that reveal a wrong state to a client. The simulator recovers a
//! cluster only from its newest state, so the script omits the writes that a restore discards.

use plimsoll::entry::Condition;
use plimsoll::limits::CLIENT_SESSIONS_MAX;

use super::events::Event;
use super::invariants::{APPLIED_ONCE, LINEARIZABLE, REVISIONS, SNAPSHOTS, UNIQUE_VERSIONS};
use super::state::State;
use super::words;
use super::write::{KEYS, Step, StepKind};

const ELECTION: &str = "n0 times out\nn0 syncs\n";

/// Returns the script for `events`, which lead from each of `states` to the next.
pub fn write(states: &[State], events: &[Event], violated: &str) -> String {
    let keyspace = &KEYS[0].0;
    let mut script = format!("nodes 1 voters 1\n{ELECTION}");
    if violated == REVISIONS {
        script += &format!("n0 watches {keyspace}\n");
    }
    let keys = KEYS[..states[0].budget.keys.into()].iter();
    let gets: String = keys.map(|(keyspace, key)| format!("n0 gets {keyspace}/{key}\n")).collect();
    script += &event_lines(states, events, if violated == UNIQUE_VERSIONS { &gets } else { "" });

    let list = format!("n0 lists {keyspace} limit 1");
    match violated {
        LINEARIZABLE => script + &format!("{gets}{list}\n{list} after {}\n", KEYS[0].1),
        REVISIONS => script + "n0 puts 0 # The version of this put shows the revision.\nn0 syncs\n",
        APPLIED_ONCE => script + "n0 reads # The history check needs at least one response.\n",
        SNAPSHOTS => {
            if states[0].budget.damage > 0 {
                script += "n0 loads damaged snapshots\n";
            }
            script += "n0 saves a snapshot # The first snapshot is older than the writes.\n";
            script + "n0 saves a snapshot\nn0 syncs\nn0 crashes\n"
        }
        _ => script,
    }
}

fn event_lines(states: &[State], events: &[Event], after_each_write: &str) -> String {
    // The script uses a new client number for each session. `current` has the newest number of each
    // client of the model, and `owners` has the number under which each write was sent.
    let (mut current, mut owners) = (vec![0; states[0].clients.len()], Vec::new());
    let mut session_count = 0;
    let mut script = String::new();
    for (position, event) in events.iter().enumerate() {
        let (before, after) = (&states[position], &states[position + 1]);
        let opens_session = match *event {
            Event::Send { client, .. } => before.clients[client].0.needs_opening(),
            _ => *event == Event::OpenOtherSession,
        };
        if opens_session {
            // With evictions, the model's store has room for only one session per client. Fill
            // the simulator's store with idle sessions, so that its next session evicts one too.
            if states[0].budget.evictions > 0 && session_count == current.len() {
                script += &format!("n0 opens {} sessions\n", CLIENT_SESSIONS_MAX - session_count);
            }
            session_count += 1;
            script += &format!("n0 opens a session for c{session_count}\nn0 syncs\n");
        }

        let (call, request) = match *event {
            Event::Send { client, is_delayed, .. } => {
                current[client] = if opens_session { session_count } else { current[client] };
                owners.push(current[client]);
                if is_delayed {
                    continue;
                }
                (owners.len() - 1, 0)
            }
            Event::Deliver { call, request, .. } => (call, request),
            _ => {
                script += &other_lines(event, states[0].budget.rewinds - after.budget.rewinds);
                continue;
            }
        };
        if before.backup.is_some() && events[position..].contains(&Event::Restore) {
            script += &format!("# The restore discards w{call}.\n");
            continue;
        }
        let sent = &after.calls[call];
        let receive = Event::Receive { call, delivery: sent.deliveries.len() - 1 };
        let is_answered = matches!(event, Event::Send { .. }) || events.contains(&receive);
        let stamp = sent.requests[request].stamp();
        script += &format!(
            "n0 receives write {} of c{}, oldest {}: {}{}{}\nn0 syncs\n{after_each_write}",
            stamp.seq,
            owners[call],
            stamp.min_retry_seq,
            if sent.write.makes_room { "make room and " } else { "" },
            words::list(sent.write.steps.iter().map(|step| step_words(step, call))),
            if is_answered { "" } else { ", response lost" }
        );
    }
    script
}

fn other_lines(event: &Event, rewind_count: u8) -> String {
    match event {
        Event::Tick => "time passes 1\n".to_owned(),
        Event::Rewind => format!("n0 backdates requests by {rewind_count}\n"),
        Event::RemoveExpired => "n0 advances log time\nn0 syncs\n".to_owned(),
        Event::Restore => format!("n0 recovers\n{ELECTION}"),
        _ => String::new(),
    }
}

fn step_words(step: &Step, value: usize) -> String {
    let (keyspace, key) = &KEYS[step.key];
    let action = match step.kind {
        StepKind::Put => format!("put {keyspace}/{key} {value}"),
        StepKind::Lease => format!("put {keyspace}/{key} {value} ttl 1"),
        StepKind::Delete => format!("delete {keyspace}/{key}"),
        StepKind::Check => format!("check {keyspace}/{key}"),
        StepKind::Increment { by, has_ttl, keeps_deadline } => {
            let ttl = if has_ttl { " ttl 1" } else { "" };
            let deadline = if keeps_deadline { " keeping the deadline" } else { "" };
            format!("increment {keyspace}/{key} {by}{ttl}{deadline}")
        }
    };
    match step.condition {
        Condition::None => action,
        Condition::Absent => format!("{action} if absent"),
        Condition::Version(version) => format!("{action} if {}", words::version(version)),
    }
}
