//! Scenarios in which a majority stays healthy, so that clients must be served.
//!
//! The nodes have their default limits, and in `links` their default timeouts. That scenario
//! slows the network down, and `rollouts` restarts and replaces the nodes. Both use a `cluster`,
//! whose `history` their reports show. Both end with a `minority` that suffers `lasting_faults`.
//! `catch_up` checks the members that a majority could hide, and `small_memory` is a part of `links`.

mod catch_up;
mod cluster;
mod history;
mod lasting_faults;
mod links;
mod minority;
mod rollouts;
mod small_memory;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::event_log::{EventKind, EventLog};
use super::faults::Scenario;
use super::report::{Report, simulate};
use super::schedule::Schedule;
use crate::faults::Rates;
use crate::panics;
use crate::promises::StepChecker;
use crate::world::Summary;
use cluster::Cluster;
use history::{History, Journal, Records};

pub(super) fn run(schedule: &Schedule, event_log: EventLog) -> Report {
    let Schedule { scenario, seed, .. } = *schedule;
    let mut plan = crate::scenario::Scenario::custom("service", "", Rates::none()).plan(seed, None);
    (plan.link_us_min, plan.link_us_max) = (20, 200);

    let records = Records {
        event_log,
        history: History::default(),
        calls: 0,
        steps: StepChecker::default(),
        violation: None,
    };
    let journal = Journal(Arc::new(Mutex::new(records)));
    let (result, finish) = simulate(seed, &plan, &[], async {
        let mut cluster = Cluster::new(seed, journal.clone());
        let mut result = match scenario {
            Scenario::Links => links::run(&mut cluster).await,
            _ => rollouts::run(&mut cluster).await,
        };
        if result.is_ok() {
            result = minority::run(&mut cluster, seed).await;
        }
        journal.lock().event_log.add(None, EventKind::Routine, format_args!("end of the run"));
        result
    });
    let result = result.unwrap_or_else(|panic| Err(panics::violation(&*panic, None)));

    let Records { event_log, history, calls, steps, violation } = &mut *journal.lock();
    let result = violation.take().map_or(result, Err);
    // The runtime may leak tasks that refer to the journal, and the checker is large.
    let result = result.and(std::mem::take(steps).finish());
    let end = event_log.last_time();
    let recording = event_log.recording.take();
    let page = recording.map(|recording| history.page(recording, result.as_ref().err(), end));
    finish(Report {
        schedule: schedule.clone(),
        page,
        steps: end.step,
        hash: event_log.hash(),
        simulated_time: Duration::from_micros(end.at_us),
        ..Report::of(result.map(|()| Summary { operations: *calls, definite: *calls }))
    })
}
