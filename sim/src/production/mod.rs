//! Production nodes in simulated processes, run by `cargo madsim`.
//!
//! Each simulated process runs the shipped `plimsoll::node`, with its tasks, queues, timers and
//! encrypted connections. Only the async runtime is replaced: it simulates the network and the
//! time, and the seed determines the order of all tasks. The disks, most clients, the recorded
//! history and the invariants are those of `cargo sim`. Some clients use the shipped
//! `plimsoll::client::Client`, with its sessions and watches, over the network.
//!
//! Each module imports only those that come after it in this list:
//! - `programs` is the scenario of that name, in which processes embed the engine.
//! - `service` has the scenarios `links` and `rollouts`, in which a majority stays healthy.
//! - `run` simulates one seed of the scenario `nodes`, from the start of the cluster to the final
//!   checks. All end in a `report`.
//! - `quiet` checks that a node of a quiet cluster holds no leftovers.
//! - `replica_clients` and `replica_calls` carry the operations of [`crate::replica_workload`] to
//!   the CRDT replicas.
//! - `remote_clients` use the shipped client.
//! - `lifecycle` starts the nodes, and `crash` ends them. Each node has an `observer`.
//! - `replica_checks` checks what the replicas do, and `durability` what the disks would keep in a
//!   power failure.
//! - `state` holds the state that the hosts and the clients of a run share.
//! - `replica_checker` records the writes to the replicas, `deadlines` the unfinished requests, and
//!   `event_log` the trace.
//! - `hosts` are the simulated computers, each with a `disk` and a `clock`.
//! - `schedule` holds the faults of one run.
//! - `faults` lists the kinds of faults and their rates, and `membership` the rules for voters.
//! - `runtime` creates processes and tells the simulated time.
//! - `proxy` forwards the connections between hosts and from clients to hosts, over a slow `wire`
//!   if the scenario has one.
//!
//! Each source of randomness mixes a *salt* of its own into the seed, so that its choices do not
//! depend on those of the other sources.
//!
//! This simulator looks for bugs around the Raft engine and observes nodes only from outside.
//! [`crate::world`] tests the engine itself: it is much faster and inspects the state inside nodes.

mod clock;
mod confirmations;
mod crash;
mod deadlines;
mod disk;
mod durability;
mod event_log;
pub(crate) mod faults;
mod hosts;
mod lifecycle;
pub(crate) mod meetings;
mod membership;
mod observer;
mod programs;
mod proxy;
mod quiet;
mod remote_clients;
mod removals;
mod replica_calls;
pub(crate) mod replica_checker;
mod replica_checks;
mod replica_clients;
mod report;
pub(crate) mod run;
mod runtime;
pub(crate) mod schedule;
mod service;
mod state;
mod wire;

#[doc(hidden)]
pub use crate::heap::CountingAllocator;
pub(crate) use report::Report;

use event_log::EventLog;
use faults::Scenario;
use schedule::Schedule;

/// Runs one simulation from its seed or its recorded faults.
///
/// Call this from a new thread, so that no thread-local state of an earlier run affects the result.
pub(crate) fn run(schedule: &Schedule, trace_filter: Option<crate::trace::Filter>) -> Report {
    run_scenario(schedule, EventLog::new(trace_filter))
}

/// Like [`run()`], but returns the page of the run.
pub(crate) fn draw(schedule: &Schedule) -> plimsoll::explain::Page {
    let report = run_scenario(schedule, EventLog::recorded());
    if !schedule.scenario.has_random_faults() {
        return report.page.unwrap_or_default();
    }
    let fired: u64 = report.fault_counts.values().sum();
    let scheduled = report.schedule.faults.map_or(0, |faults| faults.len() as u64);
    // A fault does nothing if its target is down or too many others are in effect.
    let note = if fired < scheduled { format!(", of which {fired} fired") } else { String::new() };
    let size = format!("{}{note}.", crate::report::text::counted(scheduled, "fault"));
    plimsoll::explain::Page { size, ..report.page.unwrap_or_default() }
}

fn run_scenario(schedule: &Schedule, event_log: EventLog) -> Report {
    match schedule.scenario {
        Scenario::Nodes => run::run(schedule, event_log, |_| {}),
        Scenario::Programs => programs::run(schedule, event_log),
        Scenario::Links | Scenario::Rollouts => service::run(schedule, event_log),
    }
}
