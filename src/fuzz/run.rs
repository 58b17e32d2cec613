//! Runs programs against a store until one fails or the time is over.
//!
//! A run has two phases. In one, each program has one client, and there are no faults. In the other,
//! programs have several clients, and the kinds of faults occur in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fastrand::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::driver::{CALL_TIMEOUT, Capabilities, Driver};
use super::faults::{Fault, Injector};
use super::generate;
use super::lane::Lane;
use super::program::{CLIENTS_MAX, Program};
use super::results::{Failure, Totals, Verdict};
use super::shrink::{SHRINK_TIME, is_minimal, random_simpler_program, shrink};
use crate::error::{Error, Result};

/// Only every fourth lane uses TTLs, because its programs spend most of their time waiting.
const LANES_PER_LANE_WITH_TTL: usize = 4;
/// Time to search for a simpler program under faults. A short program has little to gain.
const SHRINK_TIME_PER_STEP: Duration = Duration::from_millis(700);

/// Number of clients in the programs of a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// One client without faults; each answer is compared with the specification
    One,
    /// Concurrent clients with faults; their history must be linearizable
    Many,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub duration: Duration,
    pub seed: u64,
    /// The only phase to run, or None for both.
    pub mode: Option<Mode>,
    /// Program to run again and again, instead of random ones.
    pub program: Option<Program>,
}

/// A test of one store.
pub struct Run {
    pub totals: Arc<Totals>,
    /// Start of all keys of this run.
    pub key_prefix: String,
    driver: Arc<dyn Driver>,
    options: Options,
    started: Instant,
    is_interrupted: AtomicBool,
    has_lane_stopped: AtomicBool,
    /// False while a fault is active.
    is_calm: watch::Sender<bool>,
}

#[derive(Clone)]
struct Phase {
    mode: Mode,
    /// Kinds of faults that occur in turn.
    faults: Vec<Fault>,
    end: Instant,
    /// Failed program, if the phase runs only simpler variants of it.
    program_to_shrink: Option<Program>,
}

impl Phase {
    /// Returns the kind of a fault, given the number of faults before it in the run.
    fn fault_at(&self, number: u64) -> Fault {
        self.faults[number as usize % self.faults.len()]
    }
}

impl Run {
    /// Prepares a run.
    ///
    /// # Errors
    /// `INVALID` if the options need an operation or a guarantee that the store does not claim.
    pub fn new(driver: Arc<dyn Driver>, options: Options) -> Result<Arc<Self>> {
        let store = driver.capabilities();
        let program = options.program.as_ref();
        if let Some(step) = program.and_then(|program| program.unsupported_step(&store)) {
            return Err(Error::invalid(format!("--program: the store does not support `{step}`")));
        }
        if program.is_some_and(|program| !program.has_request()) {
            return Err(Error::invalid(
                "--program: no step sends a request; add one, such as `get a`",
            ));
        }
        let has_concurrent_program = program.is_some_and(|program| !program.has_one_client());
        if (options.mode == Some(Mode::Many) || has_concurrent_program) && !store.is_linearizable {
            return Err(Error::invalid(
                "the store is eventually consistent, so concurrent clients have no single order; \
                 test it with one client",
            ));
        }
        Ok(Arc::new(Self {
            totals: Arc::default(),
            key_prefix: format!("fuzz-{:08x}-", fastrand::u32(..)),
            driver,
            options,
            started: Instant::now(),
            is_interrupted: AtomicBool::new(false),
            has_lane_stopped: AtomicBool::new(false),
            is_calm: watch::Sender::new(true),
        }))
    }

    /// Ends the run early. Programs that have started run to their end.
    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::Relaxed);
    }

    fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    fn elapsed_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Runs programs, and returns the first failure after shrinking it. Removes the keys of the run.
    pub async fn execute(self: &Arc<Self>, faults: &mut Injector) -> Result<Option<Failure>> {
        let new_lane = |index: usize| {
            let key_prefix = format!("{}{index}-", self.key_prefix);
            // Half of the lanes sit out each fault. The others keep the store busy during it.
            let is_patient = index % 2 == 1;
            let timeout = if is_patient { faults.patient_call_timeout() } else { CALL_TIMEOUT };
            let mut lane = Lane::new(&self.driver, &self.totals, key_prefix, timeout);
            lane.is_calm = is_patient.then(|| self.is_calm.subscribe());
            lane
        };
        let mut lanes: Vec<_> =
            (0..self.driver.capabilities().parallel_programs).map(new_lane).collect();

        let mut failure = None;
        for (mode, duration) in self.schedule(faults.is_enabled()) {
            let kinds = if mode == Mode::Many { faults.kinds.clone() } else { Vec::new() };
            let end = Instant::now() + duration;
            let phase = Phase { mode, faults: kinds, end, program_to_shrink: None };
            failure = self.run_phase(&phase, &mut lanes, faults).await?;
            if failure.is_some() {
                break;
            }
        }
        if let Some(found) = failure {
            let found_after_us = self.totals.found_after_us.load(Ordering::Relaxed);
            let deadline = self.started + Duration::from_micros(found_after_us) + SHRINK_TIME;
            // Leave some time for the attempts without faults.
            let end_of_faults = deadline - SHRINK_TIME / 6;
            let shrunk = self.shrink_with_faults(found, end_of_faults, &mut lanes, faults).await;
            failure = Some(shrink(&mut lanes[0], shrunk, deadline, &self.is_interrupted).await);
        }
        self.totals.elapsed_us.store(self.elapsed_us(), Ordering::Relaxed);

        for lane in &mut lanes {
            if !lane.delete_leftover_keys_above(0).await {
                self.totals.has_leftover_keys.store(true, Ordering::Relaxed);
                break;
            }
        }
        Ok(failure)
    }

    /// Shrinks a program that has failed under faults. All lanes try simpler variants at once.
    async fn shrink_with_faults(
        self: &Arc<Self>,
        mut failure: Failure,
        deadline: Instant,
        lanes: &mut Vec<Lane>,
        faults: &mut Injector,
    ) -> Failure {
        let mut has_failed_again = false;
        while !failure.faults.is_empty() && !is_minimal(&failure.program) {
            let patience = SHRINK_TIME_PER_STEP * (failure.program.step_count() as u32 + 1);
            let end = deadline.min(Instant::now() + patience);
            let program_to_shrink = Some(failure.program.clone());
            let phase =
                Phase { mode: Mode::Many, faults: failure.faults.clone(), end, program_to_shrink };
            match self.run_phase(&phase, lanes, faults).await {
                Ok(Some(simpler)) => (failure, has_failed_again) = (simpler, true),
                // The cause may be a fault that ended before the program started.
                Ok(None) if !has_failed_again && failure.faults != faults.kinds => {
                    failure.faults.clone_from(&faults.kinds);
                }
                Ok(None) | Err(_) => break,
            }
        }
        failure
    }

    /// Returns the mode and the duration of each phase.
    fn schedule(&self, has_faults: bool) -> Vec<(Mode, Duration)> {
        let total = self.options.duration;
        let only_mode = match (self.options.mode, &self.options.program) {
            _ if !self.driver.capabilities().is_linearizable => Mode::One,
            (Some(mode), _) => mode,
            (None, Some(program)) if program.has_one_client() && !has_faults => Mode::One,
            (None, Some(_)) => Mode::Many,
            // A short run should reach all kinds of faults, so they come first and get more time.
            (None, None) if has_faults => {
                return vec![(Mode::Many, total * 3 / 4), (Mode::One, total / 4)];
            }
            (None, None) => return vec![(Mode::One, total / 2), (Mode::Many, total / 2)],
        };
        vec![(only_mode, total)]
    }

    async fn run_phase(
        self: &Arc<Self>,
        phase: &Phase,
        lanes: &mut Vec<Lane>,
        faults: &mut Injector,
    ) -> Result<Option<Failure>> {
        let mut tasks = JoinSet::new();
        for (index, mut lane) in lanes.drain(..).enumerate() {
            let run = Arc::clone(self);
            let phase = phase.clone();
            tasks.spawn(async move {
                let result = run.run_lane(&mut lane, index, &phase).await;
                run.has_lane_stopped.store(true, Ordering::Relaxed);
                (lane, result)
            });
        }

        while !phase.faults.is_empty() && self.may_continue(phase) {
            if phase.program_to_shrink.is_some() {
                // The bug that caused the failure may also have left the client unable to write.
                self.driver.replace_shared_client();
            }
            Injector::wait_between_faults().await;
            if self.may_continue(phase) {
                self.is_calm.send_replace(false);
                let fault = phase.fault_at(self.ended_faults());
                let injected = faults.inject(fault, &*self.driver).await;
                self.totals.faults.fetch_add(1, Ordering::Relaxed);
                self.is_calm.send_replace(true);
                injected?;
            }
        }

        let mut failures = Vec::new();
        let mut error = None;
        for (lane, result) in tasks.join_all().await {
            lanes.push(lane);
            match result {
                Ok(failure) => failures.extend(failure),
                Err(lane_error) => error = Some(lane_error),
            }
        }
        self.has_lane_stopped.store(false, Ordering::Relaxed);
        if let Some(error) = error {
            self.totals.has_leftover_keys.store(true, Ordering::Relaxed);
            if failures.is_empty() {
                return Err(error);
            }
        }
        Ok(failures.into_iter().min_by_key(|failure| failure.program.step_count()))
    }

    fn may_continue(&self, phase: &Phase) -> bool {
        let must_stop = self.is_interrupted() || self.has_lane_stopped.load(Ordering::Relaxed);
        !must_stop && Instant::now() < phase.end
    }

    async fn run_lane(
        &self,
        lane: &mut Lane,
        index: usize,
        phase: &Phase,
    ) -> Result<Option<Failure>> {
        let seed = self.options.seed ^ ((index as u64) << 32);
        let mut rng = Rng::with_seed(seed);
        let may_use_ttl = index.is_multiple_of(LANES_PER_LANE_WITH_TTL);
        while self.may_continue(phase) {
            let earlier_faults = self.ended_faults();
            if phase.program_to_shrink.is_some() {
                // Repeat one variant until the next fault, which would otherwise hit mostly slow ones.
                rng.seed(seed ^ earlier_faults);
            }
            let program = self.next_program(&mut rng, phase, may_use_ttl);
            match lane.run(&program, !phase.faults.is_empty()).await? {
                Verdict::Undecided(reason) => self.totals.record_undecided(reason),
                Verdict::Passed => _ = self.totals.programs.fetch_add(1, Ordering::Relaxed),
                Verdict::Violated { sentence, calls } => {
                    self.totals.programs.fetch_add(1, Ordering::Relaxed);
                    self.totals.record_failure(self.elapsed_us());
                    let faults = self.suspected_faults(phase, earlier_faults);
                    return Ok(Some(Failure { program, sentence, calls, faults }));
                }
            }
            // A store in this process may never block, so give signals and other lanes a turn.
            tokio::task::coop::consume_budget().await;
        }
        Ok(None)
    }

    fn ended_faults(&self) -> u64 {
        self.totals.faults.load(Ordering::Relaxed)
    }

    /// Returns the kinds of faults that were active during a program, given the number of faults
    /// that ended before its start. If there were none, any earlier fault may be the cause.
    fn suspected_faults(&self, phase: &Phase, earlier_faults: u64) -> Vec<Fault> {
        let is_fault_active = !*self.is_calm.borrow();
        let numbers = earlier_faults..self.ended_faults() + u64::from(is_fault_active);
        if numbers.is_empty() {
            return phase.faults.clone();
        }
        numbers.take(phase.faults.len()).map(|number| phase.fault_at(number)).collect()
    }

    fn next_program(&self, rng: &mut Rng, phase: &Phase, may_use_ttl: bool) -> Program {
        if let Some(program) = &phase.program_to_shrink {
            return random_simpler_program(rng, program).expect("the program is not minimal");
        }
        if let Some(program) = &self.options.program {
            return program.clone();
        }
        let client_count = match phase.mode {
            Mode::One => 1,
            Mode::Many => rng.usize(2..=CLIENTS_MAX),
        };
        let store = self.driver.capabilities();
        let uses_ttl = may_use_ttl && rng.bool();
        let expiry = store.expiry.filter(|_| uses_ttl);
        generate::program(rng, &Capabilities { expiry, ..store }, client_count)
    }
}
