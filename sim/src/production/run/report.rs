//! Runs one seed and reports its result, also if a simulated process panics.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use madsim::Config;
use madsim::runtime::Runtime;
use plimsoll::explain::Page;
use plimsoll::limits::simulated::{self, ByLimit};

use super::setup::draw_settings;
use super::{FaultKind, Run};
use crate::limits;
use crate::names::NodeName;
use crate::panics::{self, last_panicked_process};
use crate::production::hosts::HostAndDisks;
use crate::production::replica_checker::ReplicaCounts;
use crate::production::runtime::now;
use crate::production::schedule::Schedule;
use crate::production::state::{RunState, SharedState};
use crate::promises::Violation;
use crate::report::recording::Recording;
use crate::report::text::Replacements;
use crate::scenario::Plan;
use crate::trace::{Filter, SimTime};
use crate::world::{Summary, Workload as _};

/// Result of a run, with its statistics.
#[derive(Debug)]
pub(crate) struct Report {
    pub result: Result<Summary, Violation>,
    /// The seed and the faults that repeat the run.
    pub schedule: Schedule,
    /// None unless the run was recorded.
    pub page: Option<Page>,
    pub steps: u64,
    /// Hash of all recorded events. Two runs of a seed must have the same hash.
    pub hash: u64,
    pub simulated_time: Duration,
    /// Real time that the run took.
    pub real_time: Duration,
    /// Number of injected faults of each kind.
    pub fault_counts: BTreeMap<FaultKind, u64>,
    pub replica_counts: ReplicaCounts,
    /// Number of times that a leader demoted a voter to learner.
    pub demoted_voters: u64,
    pub crossed_limits: ByLimit,
}

/// Runs one simulation from its seed or its recorded faults.
///
/// Call this from a new thread, so that no thread-local state of an earlier run affects the result.
pub(crate) fn run(schedule: &Schedule, trace_filter: Option<Filter>) -> Report {
    run_with_start_hook(schedule, trace_filter, |_| {})
}

/// Like [`run`], but returns the page of the run.
pub(crate) fn draw(schedule: &Schedule) -> Page {
    run_with_start_hook(schedule, None, start_recording).page.unwrap_or_default()
}

fn start_recording(shared: &SharedState) {
    shared.lock().event_log.recording = Some(Recording::default());
}

/// Simulates one seed. Tests use `before_cluster_starts` to inject faults of their own.
fn run_with_start_hook(
    schedule: &Schedule,
    trace_filter: Option<Filter>,
    before_cluster_starts: impl FnOnce(&SharedState),
) -> Report {
    let start = Instant::now();
    let seed = schedule.seed;
    let (mut plan, membership_rules) = draw_settings(seed);
    plan.duration_ms = schedule.duration_ms.unwrap_or(plan.duration_ms);
    let lowered = limits::draw(seed, &[limits::RAFT, limits::REPLICAS, limits::NODE].concat());
    let lowered_text = limits::describe(&lowered);
    simulated::start(lowered);

    // Create the simulated runtime. It derives all randomness from the seed, even the iteration
    // order of hash maps. So we must create the runtime before the simulation creates a hash map.
    let runtime = Runtime::with_seed_and_config(seed, runtime_config(&plan));

    // Run the simulation. We keep a handle to its shared state, so that the state survives a panic.
    let mut shared_state = None;
    let result = block_on_and_catch_panic(runtime, seed, async {
        let run = Run::new(plan, membership_rules, schedule, trace_filter);
        shared_state = Some(run.shared.clone());
        before_cluster_starts(&run.shared);
        run.simulate_and_report().await
    });

    // After a panic, we build the report from the shared state, if the setup got that far.
    let mut report = match (result, &shared_state) {
        (Ok(report), _) => report,
        (Err(panic), Some(shared)) => report_panic(&*panic, shared),
        (Err(panic), None) => report_panic_during_setup(&*panic),
    };
    report.schedule.seed = seed;
    if let (Some(page), Err(_)) = (&mut report.page, &report.result) {
        page.details += &format!("\n{lowered_text}");
    }
    let result = report.result.map_err(|violation| violation.with_details(&lowered_text));
    Report { result, real_time: start.elapsed(), ..report }
}

fn block_on_and_catch_panic(
    runtime: Runtime,
    seed: u64,
    simulation: impl Future<Output = Report>,
) -> Result<Report, Box<dyn Any + Send>> {
    catch_unwind(AssertUnwindSafe(|| {
        with_deterministic_channels(seed, move || runtime.block_on(simulation))
    }))
}

/// Returns the configuration of the simulated runtime, with the network latency of this run.
fn runtime_config(plan: &Plan) -> Config {
    // This is the latency of one hop. Each message takes two, because it passes through the proxy.
    let latency_min = Duration::from_micros(plan.link_us_min);
    let latency_max = Duration::from_micros(plan.link_us_max);
    let mut config = Config::default();
    config.net.send_latency = latency_min..latency_max;
    config
}

/// Runs `simulate` inside a real tokio runtime that is seeded with `seed`.
///
/// The simulation uses tokio's real channels, and a `watch` channel wakes its tasks in random
/// order. Seeding the runtime makes that order repeatable.
fn with_deterministic_channels<T>(seed: u64, simulate: impl FnOnce() -> T) -> T {
    // `channels` is the real tokio crate.
    let rng_seed = channels::runtime::RngSeed::from_bytes(&seed.to_le_bytes());
    let runtime = channels::runtime::Builder::new_current_thread().rng_seed(rng_seed).build();
    let runtime = runtime.expect("creating a runtime without IO cannot fail");
    runtime.block_on(channels::task::unconstrained(async move { simulate() }))
}

/// Returns the report of a run that has panicked before its cluster was created.
fn report_panic_during_setup(panic: &(dyn Any + Send)) -> Report {
    Report {
        result: Err(panics::violation(panic, None)),
        schedule: Schedule::default(),
        page: None,
        steps: 0,
        hash: 0,
        simulated_time: Duration::ZERO,
        real_time: Duration::ZERO,
        fault_counts: BTreeMap::new(),
        replica_counts: ReplicaCounts::default(),
        demoted_voters: 0,
        crossed_limits: ByLimit::new(),
    }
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
            result,
            // The caller fills in the seed.
            schedule: Schedule { seed: 0, duration_ms, faults },
            page,
            steps,
            hash: self.event_log.hash(),
            simulated_time: end_time,
            // The caller measures the real time, and fills it in.
            real_time: Duration::ZERO,
            fault_counts: self.fault_counts.clone(),
            replica_counts: self.replica_checker.counts,
            demoted_voters: self.demoted_voters,
            crossed_limits: simulated::finish(),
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
        start_recording(shared);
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
        let trace_filter = None;
        let report = run_with_start_hook(
            &Schedule::of_seed(seed),
            trace_filter,
            panic_on_n1_after_five_seconds,
        );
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
