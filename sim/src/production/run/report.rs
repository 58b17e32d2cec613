//! Runs one seed and reports its result, also if a simulated process panics.

use std::any::Any;
use std::collections::BTreeMap;
use std::time::Duration;

use super::Run;
use super::setup::{draw_memory_bytes, draw_settings};
use crate::limits;
use crate::names::NodeName;
use crate::panics::{self, last_panicked_process};
use crate::production::disk::report_room_of_disks;
use crate::production::event_log::EventLog;
use crate::production::hosts::HostAndDisks;
use crate::production::report::{Report, simulate};
use crate::production::runtime::now;
use crate::production::schedule::Schedule;
use crate::production::state::{RunState, SharedState};
use crate::promises::Violation;
use crate::report::text::Replacements;
use crate::trace::SimTime;
use crate::world::{Summary, Workload as _};

/// Simulates one seed. Tests use `before_cluster_starts` to inject faults of their own.
pub(in crate::production) fn run(
    schedule: &Schedule,
    event_log: EventLog,
    before_cluster_starts: impl FnOnce(&SharedState),
) -> Report {
    let seed = schedule.seed;
    let (mut plan, membership_rules) = draw_settings(seed);
    plan.duration_ms = schedule.duration_ms.unwrap_or(plan.duration_ms);
    let limits = [limits::RAFT, limits::REPLICAS, limits::NODE].concat();
    if let Some(bytes) = draw_memory_bytes(seed) {
        plimsoll::system::set_memory_bytes(bytes);
        report_room_of_disks();
    }

    // Run the simulation. We keep a handle to its shared state, so that the state survives a panic.
    let mut shared_state = None;
    let (result, finish) = simulate(seed, &plan, &limits, async {
        let run = Run::new(plan.clone(), membership_rules, schedule, event_log);
        shared_state = Some(run.shared.clone());
        before_cluster_starts(&run.shared);
        run.simulate_and_report().await
    });

    // After a panic, we build the report from the shared state, if the setup got that far.
    finish(match (result, &shared_state) {
        (Ok(report), _) => report,
        (Err(panic), Some(shared)) => report_panic(&*panic, shared),
        (Err(panic), None) => Report::of(Err(panics::violation(&*panic, None))),
    })
}

/// Returns the report of a run that a panic has ended.
fn report_panic(panic: &(dyn Any + Send), shared: &SharedState) -> Report {
    let mut state = shared.lock_after_panic();

    // Turn the panic into a violation. If it happened in the process of a host, we name that host.
    let panicked_process = last_panicked_process();
    let host = state.hosts.iter().find(|host| Some(host.process) == panicked_process);
    let violation = panics::violation(panic, host.map(|host| host.index));

    // The panic has shut down the simulated runtime, so we can no longer ask it for the time. We
    // use the time of the last logged event instead.
    let end_time = Duration::from_micros(state.event_log.last_time().at_us);
    let report = state.report(Err(violation), end_time);

    // The runtime may leak tasks that hold a reference to `state`, in which case `state` is never
    // dropped. So we free its memory explicitly.
    state.free_large_buffers();
    report
}

impl Run {
    async fn simulate_and_report(mut self) -> Report {
        let result = self.simulate().await;

        let mut state = self.shared.lock();
        let result = result.and_then(|summary| state.steps.finish().map(|()| summary));
        let report = state.report(result, now());
        state.free_large_buffers();
        report
    }
}

impl RunState {
    /// Builds the report of a simulation that has ended at the simulated time `end_time`.
    fn report(&mut self, result: Result<Summary, Violation>, end_time: Duration) -> Report {
        // To make the report readable, we replace long node ids by names such as `n1`.
        let readable_names = self.readable_names();
        let result = result.map_err(|violation| Violation {
            details: readable_names.apply(&violation.details),
            ..violation
        });

        let steps = self.event_log.last_time().step;
        let page = self.event_log.recording.take().map(|recording| {
            // Only the check of the history finds a violation long after it has happened.
            let end = SimTime { step: steps, at_us: end_time.as_micros() as u64 };
            let end = (!self.is_checking_history).then_some(end);
            let calls = self.is_checking_history.then(|| self.clients.contradiction()).flatten();
            recording.into_page(result.as_ref().err(), end, calls, &readable_names)
        });
        let (duration_ms, faults) = (Some(self.plan.duration_ms), Some(self.faults.clone()));
        Report {
            // The caller fills in the seed.
            schedule: Schedule { duration_ms, faults, ..Schedule::default() },
            page,
            steps,
            hash: self.event_log.hash(),
            simulated_time: end_time,
            fault_counts: self.fault_counts.clone(),
            replica_counts: self.replica_checker.counts,
            demoted_voters: self.demoted_voters,
            ..Report::of(result)
        }
    }

    /// Returns the text substitutions that make a failure report readable. For example, a long node
    /// id becomes `n1`.
    fn readable_names(&self) -> Replacements {
        // Long numbers make the text of a report hard to read. We replace each Raft id with the
        // name of its host.
        let mut names = BTreeMap::new();
        for (id, &HostAndDisks { host_index, replaced_disks }) in &self.node_hosts {
            // A host that has lost its disks runs a new node with another id: `n1 (disk 2)`.
            let name = match replaced_disks {
                0 => NodeName(host_index).to_string(),
                _ => format!("{} (disk {})", NodeName(host_index), replaced_disks + 1),
            };

            // An id can appear in hexadecimal, in its display form, or in decimal.
            for id_text in [format!("{:x}", id.0), id.to_string(), id.0.to_string()] {
                names.insert(id_text, name.clone());
            }
        }

        // We also replace each Unix timestamp with the time since the start of the run.
        Replacements { clock_start_ms: self.clock_start.0, names }
    }
}

#[cfg(test)]
mod tests {
    use madsim::time::sleep;

    use super::*;
    use crate::production::runtime::spawn_in;

    const PANIC_MESSAGE: &str = "index 7 is missing";

    fn panic_on_n1_after_five_seconds(shared: &SharedState) {
        let (client_process, process) = {
            let state = shared.lock();
            (state.client_process, state.hosts[1].process)
        };
        spawn_in(client_process, async move {
            sleep(Duration::from_secs(5)).await;
            spawn_in(process, async { panic!("{PANIC_MESSAGE}") });
        });
    }

    fn restore_default_panic_hook() {
        // Removing a custom hook makes the standard library fall back to its default hook.
        drop(std::panic::take_hook());
    }

    #[test]
    fn report_of_a_panic_shows_its_node_with_events_and_states() {
        // Silence panics during the simulation only, so that failed assertions still print.
        panics::quiet_panics();
        let seed = 3;
        let report =
            run(&Schedule::of_seed(seed), EventLog::recorded(), panic_on_n1_after_five_seconds);
        restore_default_panic_hook();

        // The result says what went wrong: node n1 has violated the invariant "no panic".
        let violation = report.result.expect_err("the process panics");
        assert_eq!(violation.name, "no panic");
        assert!(violation.details.starts_with("n1 panicked at sim/src/production/run/report.rs"));
        assert!(violation.details.contains(PANIC_MESSAGE), "{}", violation.details);

        let page = report.page.expect("the run was recorded");
        assert!(
            page.title.starts_with(", at 4.9") || page.title.starts_with(", at 5.0"),
            "{}",
            page.title
        );
        assert!(page.events.iter().any(|event| event.lane == "n1" && !event.changes.is_empty()));
    }
}
