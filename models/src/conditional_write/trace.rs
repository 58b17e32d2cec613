//! The lines of a counterexample.

use super::events::Event;
use super::state::{State, Status};

/// Describes `event`, which has led to the state `after`.
pub fn describe_event(event: &Event, after: &State) -> String {
    let client = |call: usize| format!("c{}", after.calls[call].client + 1);
    let name = |call: usize| format!("w{call} ({})", after.calls[call].write);
    let received = |call: usize| match &after.calls[call].status {
        Status::Answered { response, .. } => response.to_string(),
        status => unreachable!("a write with a response is not {status:?}"),
    };
    match *event {
        Event::Send { is_delayed, .. } => {
            let call = after.calls.len() - 1;
            let sent = format!("{} sends {}", client(call), name(call));
            if is_delayed { sent } else { format!("{sent} and receives: {}", received(call)) }
        }
        Event::Deliver { call, is_duplicate, .. } => {
            let delivery = after.calls[call].deliveries.last().expect("a request has arrived");
            let effect = match (delivery.has_changed_store, after.calls[call].applied_count()) {
                (false, _) => "changes nothing",
                (true, 1) => "applies it",
                (true, _) => "applies it again",
            };
            let verb = if is_duplicate { "repeats" } else { "delivers" };
            format!("the network {verb} {}; the store {effect}: {}", name(call), delivery.response)
        }
        Event::Receive { call, .. } => {
            format!("{} receives the response to w{call}: {}", client(call), received(call))
        }
        Event::Retry { call } => format!("{} times out and retries {}", client(call), name(call)),
        Event::Abandon { call } => format!("{} gives up {}", client(call), name(call)),
        Event::Tick => format!("the leader's clock advances to {} ms", after.clock.0),
        Event::Rewind => format!("the leader's clock goes back to {} ms", after.clock.0),
        Event::RemoveExpired => "the store removes expired entries".to_owned(),
        Event::OpenOtherSession => "another client opens a session".to_owned(),
        Event::BackUp => "the operator takes a backup".to_owned(),
        Event::Restore => "the operator restores the backup".to_owned(),
    }
}
