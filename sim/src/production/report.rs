//! Runs a scenario on the simulated runtime, and holds its result.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use madsim::Config;
use madsim::runtime::Runtime;
use plimsoll::explain::Page;
use plimsoll::limits::simulated::{self, ByLimit};

use super::faults::FaultKind;
use super::meetings::Meetings;
use super::replica_checker::ReplicaCounts;
use super::schedule::Schedule;
use crate::limits::{self, Limit};
use crate::promises::Violation;
use crate::scenario::Plan;
use crate::world::Summary;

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
    pub meetings: Meetings,
    pub replica_counts: ReplicaCounts,
    /// Number of times that a leader demoted a voter to learner.
    pub demoted_voters: u64,
    pub crossed_limits: ByLimit,
}

impl Report {
    pub(super) fn of(result: Result<Summary, Violation>) -> Self {
        Self {
            result,
            schedule: Schedule::default(),
            page: None,
            steps: 0,
            hash: 0,
            simulated_time: Duration::ZERO,
            real_time: Duration::ZERO,
            fault_counts: BTreeMap::new(),
            meetings: Meetings::new(),
            replica_counts: ReplicaCounts::default(),
            demoted_voters: 0,
            crossed_limits: ByLimit::new(),
        }
    }
}

/// Returns the result of a simulation or its panic, and a function that completes its report.
pub(super) fn simulate<T>(
    seed: u64,
    plan: &Plan,
    limits: &[Limit],
    simulation: impl Future<Output = T>,
) -> (std::thread::Result<T>, Box<dyn FnOnce(Report) -> Report>) {
    let (start, lowered) = (Instant::now(), limits::draw(seed, limits));
    let lowered_text = limits::describe(&lowered);
    simulated::start(lowered);

    // The runtime derives all randomness from the seed, even the iteration order of hash maps. So we
    // must create it before the simulation creates a hash map.
    let runtime = Runtime::with_seed_and_config(seed, runtime_config(plan));
    let result = catch_unwind(AssertUnwindSafe(|| {
        with_deterministic_channels(seed, move || runtime.block_on(simulation))
    }));
    let finish = move |mut report: Report| {
        report.schedule.seed = seed;
        if let (Some(page), Err(_)) = (&mut report.page, &report.result) {
            page.details += &format!("\n{lowered_text}");
        }
        let result = report.result.map_err(|violation| violation.with_details(&lowered_text));
        Report { result, real_time: start.elapsed(), crossed_limits: simulated::finish(), ..report }
    };
    (result, Box::new(finish))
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
    // With its scheduler, the runtime would keep each task that yields, and never wake it.
    runtime.handle().block_on(channels::task::unconstrained(async move { simulate() }))
}
