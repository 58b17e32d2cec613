//! Runs seeds, recorded schedules and scripts, and checks that each run is repeatable.
//!
//! Each run has its own thread with fresh thread-local state, such as the random numbers of
//! libraries and the active deliberate bug. A run therefore does not depend on earlier runs. If
//! [`RunOptions::is_repeated`] is set, the runner runs each job twice and compares a hash of all
//! effects, such as sent messages.
//!
//! WebAssembly has neither threads nor a clock. There, a run uses the current thread and reports no
//! real time.

use std::thread;
use std::time::{Duration, Instant};

use plimsoll::explain::Page;
use plimsoll::limits::simulated;

use crate::choices::Schedule;
use crate::clients::Clients;
use crate::clients::locks::{self, LockClients};
use crate::clients::scripted::ScriptedClient;
use crate::coverage::Coverage;
use crate::faults::Rates;
use crate::limits;
pub use crate::panics::quiet_panics;
pub(crate) use crate::promises::REPEATABLE;
use crate::promises::Violation;
use crate::report::Failure;
use crate::report::text::{Replacements, counted};
use crate::rng::Rng;
use crate::scenario::{Plan, Scenario};
use crate::trace::{Filter, SimTime};
use crate::world::script::{Player, Script};
use crate::world::{FaultSource, Summary, WALL_START_MS, Workload, World};

/// Constant mixed into a simulation's seed to derive a separate seed for its fault rates.
const FAULT_RATES_SALT: u64 = 0x7261_7465;
/// Stack size of the thread that runs a simulation, in bytes.
const STACK_BYTES: usize = 8 << 20;
const IS_WEBASSEMBLY: bool = cfg!(target_family = "wasm");

/// One simulation to run.
#[derive(Clone, Debug)]
pub enum Job {
    /// Simulates a cluster whose settings and faults are drawn at random from a seed.
    Seed {
        /// Scenario that defines how often each kind of fault occurs.
        scenario: Scenario,
        /// Seed of all random choices. Equal seeds give equal runs.
        seed: u64,
        /// Number of nodes that bootstrap the cluster; None if the seed decides.
        nodes: Option<u64>,
    },
    /// Replays a run from its recorded settings and faults.
    Schedule(Box<Schedule>),
}

impl Job {
    /// Returns the settings of the run.
    fn plan(&self) -> Plan {
        match self {
            Self::Seed { scenario, seed, nodes } => scenario.plan(*seed, *nodes),
            Self::Schedule(schedule) => schedule.plan.clone(),
        }
    }

    /// Returns the source of the run's faults: its seed, or the record of an earlier run.
    fn fault_source(&self) -> FaultSource {
        match self {
            Self::Seed { scenario, seed, .. } => {
                let mut rng = Rng::for_purpose(*seed, FAULT_RATES_SALT);
                let rates = scenario.rates.draw_subset(&mut rng);
                FaultSource::Drawn(*seed, rates)
            }
            Self::Schedule(schedule) => FaultSource::Recorded(schedule.clone()),
        }
    }
}

/// Options for a simulated run.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// Filter for the events to print; None prints nothing.
    pub trace_filter: Option<Filter>,
    /// Name of a mutant to enable: a deliberate bug in Plimsoll, which the simulator should find.
    pub mutant: Option<String>,
    /// True to run the simulation twice, and to report a violation if the two runs differ.
    pub is_repeated: bool,
}

impl RunOptions {
    /// Returns the same options for a run that prints no events.
    fn without_trace(&self) -> Self {
        Self { trace_filter: None, ..self.clone() }
    }
}

/// Result of a run.
#[derive(Debug)]
pub struct Report {
    /// Summary of the clients' operations, or the first violated invariant.
    pub result: Result<Summary, Violation>,
    /// Hash of everything that happened in the simulation, such as each sent message.
    ///
    /// Repeating the simulation gives the same hash.
    pub hash: u64,
    /// Number of simulated events.
    pub steps: u64,
    /// Simulated duration of the run.
    pub simulated: Duration,
    /// Wall-clock duration of the simulation.
    ///
    /// If the simulation runs twice to check determinism, only the first run counts.
    pub wall: Duration,
    /// Counts of what the run has tested, such as crashes and changes of leader.
    pub coverage: Coverage,
    /// Settings and faults of the run. They are enough to replay it.
    pub schedule: Schedule,
    /// Number of faults that were skipped, for example because their node was already down.
    pub skipped: usize,
    /// Newest events of the simulation, as one line of text each.
    pub newest: Vec<String>,
    /// Text that describes the state of each node at the end of the simulation.
    pub overview: String,
    /// Relevant events and final node states of a failed run; None if the run succeeded.
    pub failure: Option<Failure>,
}

impl Report {
    /// Creates the report of a finished simulation. `world` is the simulated cluster.
    fn from_world(
        world: &World,
        result: Result<Summary, Violation>,
        failure: Option<Failure>,
        wall_clock_time: Duration,
    ) -> Self {
        Self {
            result,
            failure,
            steps: world.steps(),
            coverage: world.coverage().clone(),
            simulated: Duration::from_micros(world.now_us()),
            wall: wall_clock_time,
            hash: world.hash(),
            schedule: world.schedule(), // The settings and faults, for a replay.
            skipped: world.skipped(),
            newest: world.trace().newest(),
            overview: world.overview(),
        }
    }

    const fn end_time(&self) -> SimTime {
        SimTime { step: self.steps, at_us: self.simulated.as_micros() as u64 }
    }

    /// Returns true if the simulation passed, but is weak evidence that the code is correct.
    ///
    /// Either no fault was injected, or most client operations ended with an unknown outcome.
    #[must_use]
    pub fn is_weak(&self) -> bool {
        let Ok(summary) = self.result else { return false };
        let has_faults = self.coverage.faults_fired() > 0;
        let known_outcomes = summary.definite;
        let are_most_outcomes_unknown = known_outcomes * 2 < summary.operations;
        !has_faults || summary.operations == 0 || are_most_outcomes_unknown
    }
}

/// Runs a simulation with the default clients. For custom clients, use `run_with`.
#[must_use]
pub fn run(job: &Job, options: &RunOptions) -> Report {
    run_with(job, options, default_workload, |_| {})
}

fn default_workload(plan: &Plan) -> Box<dyn Workload> {
    match plan.scenario == locks::SCENARIO {
        true => Box::new(LockClients::new(plan)),
        false => Box::new(Clients::new(plan)),
    }
}

/// Creates the world of a job with the default clients, and lets `simulate` run it.
pub(crate) fn with_world<T: Send>(
    job: &Job,
    deliberate_bug: Option<&str>,
    simulate: impl FnOnce(&mut World) -> T + Send,
) -> T {
    in_new_thread(deliberate_bug, || simulate(&mut new_world(job, None, &default_workload).0))
}

/// Repeats the run of `report` to draw its page. The page lacks the name of the run and a command.
pub(crate) fn draw(job: &Job, deliberate_bug: Option<&str>, report: &Report) -> Page {
    with_world(job, deliberate_bug, |world| {
        let page = record(world, report, World::run);
        let plan = &report.schedule.plan;
        let size = format!(
            "{}, {} and {}.",
            counted(report.schedule.fault_count() as u64, "fault"),
            counted(plan.nodes + plan.spares, "node"),
            counted(world.request_count(), "request"),
        );
        Page { size, schedule: report.schedule.to_string(), ..page }
    })
}

/// Like [`draw`], for a script.
pub(crate) fn draw_script(script: &Script, deliberate_bug: Option<&str>, report: &Report) -> Page {
    in_new_thread(deliberate_bug, || {
        let play = |world: &mut World| Player::default().play(script, world);
        record(&mut world_of_script(script, None), report, |world| world.catch_panic(play))
    })
}

fn record(
    world: &mut World,
    report: &Report,
    simulate: impl FnOnce(&mut World) -> Result<Summary, Violation>,
) -> Page {
    let violation = report.result.as_ref().err();
    world.start_recording(violation.map_or("", |violation| &violation.details));
    let _ = simulate(world);
    world.finish_recording(violation)
}

fn world_of_script(script: &Script, trace_filter: Option<Filter>) -> World {
    let no_faults = FaultSource::Drawn(0, Rates::none());
    World::new(script.plan(), no_faults, Box::new(ScriptedClient::new(script)), trace_filter)
        .expect("a new cluster violates no invariant")
}

/// Runs a simulation with custom clients.
///
/// The closure `new_workload` creates the clients of Raft; replicas always have built-in clients.
/// The closure `prepare` can change the cluster before it starts.
#[must_use]
pub fn run_with(
    job: &Job,
    options: &RunOptions,
    new_workload: impl Fn(&Plan) -> Box<dyn Workload> + Sync,
    prepare: impl Fn(&mut World) + Sync,
) -> Report {
    let first = run_once(job, options, &new_workload, &prepare);
    if !options.is_repeated || first.result.is_err() {
        return first;
    }

    // Check that the simulation is deterministic, by running it again without printing its events.
    let second = run_once(job, &options.without_trace(), &new_workload, &prepare);
    mark_as_failed_if_runs_differ(first, &second)
}

/// Runs a script once, regardless of [`RunOptions::is_repeated`].
///
/// If the script ends early at a message that was never sent, also returns a sentence about it.
#[must_use]
pub fn run_script(script: &Script, options: &RunOptions) -> (Report, Option<String>) {
    in_new_thread(options.mutant.as_deref(), || {
        let started_at = (!IS_WEBASSEMBLY).then(Instant::now);
        let mut world = world_of_script(script, options.trace_filter);
        let mut player = Player::default();
        let result = world.catch_panic(|world| player.play(script, world));
        (report_end_of_run(&world, result, started_at), player.early_end)
    })
}

/// Compares two runs of the same simulation, and returns the report of the first run.
///
/// If the runs differ, the simulator is not deterministic, so the report is marked as failed.
fn mark_as_failed_if_runs_differ(first: Report, second: &Report) -> Report {
    // The hash covers all effects of a run, such as sent messages.
    if (first.hash, first.steps) == (second.hash, second.steps) {
        return first;
    }

    // The simulator has broken its invariant that runs are repeatable.
    let violation = REPEATABLE.broken(format!(
        "hash {:016x} after {} steps, and {:016x} after {} steps",
        first.hash, first.steps, second.hash, second.steps
    ));

    // We don't know when the runs diverged, so we report the end time.
    let failure = Failure { time: first.end_time(), ..Failure::default() };
    Report { result: Err(violation), failure: Some(failure), ..first }
}

/// Runs a simulation once, without checking that it is deterministic.
fn run_once(
    job: &Job,
    options: &RunOptions,
    new_workload: &(impl Fn(&Plan) -> Box<dyn Workload> + Sync),
    prepare: &(impl Fn(&mut World) + Sync),
) -> Report {
    // Each run gets a new thread, so that it inherits no thread-local state from an earlier run.
    let simulate = || run_on_this_thread(job, options, new_workload, prepare);
    in_new_thread(options.mutant.as_deref(), simulate)
}

/// Calls `simulate` in a new thread, with a deliberate bug enabled if one is given.
pub(crate) fn in_new_thread<T: Send>(
    deliberate_bug: Option<&str>,
    simulate: impl FnOnce() -> T + Send,
) -> T {
    if IS_WEBASSEMBLY {
        enable_deliberate_bug(deliberate_bug);
        return simulate();
    }

    #[cfg(not(target_family = "wasm"))]
    let alarm = crate::heap::ALARM.get();

    // A new thread has fresh thread-local state, so earlier runs cannot influence this run.
    thread::scope(|scope| {
        let thread =
            thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, move || {
                #[cfg(not(target_family = "wasm"))]
                crate::heap::ALARM.set(alarm);
                // To test the simulator itself, a run can switch on a bug that it should find.
                enable_deliberate_bug(deliberate_bug);
                simulate()
            });
        let thread = thread.expect("failed to spawn the simulation thread");
        thread.join().unwrap_or_else(|panic| {
            // A run catches its own panics. This one has no report, and the hook prints nothing.
            eprintln!("error: a bug in the simulator: {}", crate::panics::panic_message(&*panic));
            std::panic::resume_unwind(panic)
        })
    })
}

/// Runs a simulation on the current thread, which must not have run another one.
fn run_on_this_thread(
    job: &Job,
    options: &RunOptions,
    new_workload: &impl Fn(&Plan) -> Box<dyn Workload>,
    prepare: &impl Fn(&mut World),
) -> Report {
    let started_at = (!IS_WEBASSEMBLY).then(Instant::now);
    let (mut world, lowered_text) = new_world(job, options.trace_filter, new_workload);
    prepare(&mut world);
    let result = world.run().map_err(|violation| violation.with_details(&lowered_text));
    let mut report = report_end_of_run(&world, result, started_at);
    report.coverage.crossed_limits = simulated::finish();
    report
}

/// Creates a world, and lowers this thread's limits for it. Also returns the text of these limits.
fn new_world(
    job: &Job,
    trace_filter: Option<Filter>,
    new_workload: &impl Fn(&Plan) -> Box<dyn Workload>,
) -> (World, String) {
    let plan = job.plan();
    let lowered = limits::draw(plan.natural, limits::of_scenario(&plan.scenario));
    let lowered_text = limits::describe(&lowered);
    simulated::start(lowered);

    let clients = new_workload(&plan);
    let world = World::new(plan, job.fault_source(), clients, trace_filter);
    (world.expect("a new cluster violates no invariant"), lowered_text)
}

/// Returns the report of a finished run. `started_at` is the real time at which its setup began.
fn report_end_of_run(
    world: &World,
    mut result: Result<Summary, Violation>,
    started_at: Option<Instant>,
) -> Report {
    let real_time = started_at.map_or(Duration::ZERO, |started_at| started_at.elapsed());

    // If the run has violated an invariant, describe the failure. To make the text readable, we
    // replace Unix timestamps such as 1700000012345 by the time since the start, such as 12.345 s.
    let mut failure = None;
    if let Err(violation) = &mut result {
        let timestamp_replacements = Replacements::for_timestamps_since(WALL_START_MS);
        violation.details = timestamp_replacements.apply(&violation.details);
        failure = Some(Failure::from_trace(
            world.trace(),
            world.time(),
            world.is_over(),
            violation,
            |note| {
                timestamp_replacements.apply(&note.format_line(|payload| world.describe(payload)))
            },
            world.overview().lines().map(str::to_owned).collect(),
        ));
    }
    Report::from_world(world, result, failure, real_time)
}

/// Returns the name of a deliberate bug, which the user may write with hyphens, as in its file.
pub(crate) fn find_deliberate_bug(name: &str) -> Result<String, String> {
    let name = name.replace('-', " ");
    #[cfg(deliberate_bugs)]
    if plimsoll::mutant::exists(&name) {
        return Ok(name);
    }
    Err(format!("no deliberate bug {name:?}; --mutants --list shows them"))
}

/// Enables the named deliberate bug on this thread. None disables all deliberate bugs.
#[cfg(deliberate_bugs)]
fn enable_deliberate_bug(name: Option<&str>) {
    plimsoll::mutant::set(name);
}

/// Panics if a deliberate bug is requested, because this build contains no deliberate bugs.
#[cfg(not(deliberate_bugs))]
fn enable_deliberate_bug(name: Option<&str>) {
    assert!(name.is_none(), "built without mutants");
}
