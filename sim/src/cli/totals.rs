//! Sums up the results of all runs of `cargo sim`.
//!
//! A successful run is *weak* if no fault occurred, or if most operations have an unknown outcome.
//! Weak runs prove little, so `cargo sim` fails if there are too many.

use std::time::Duration;

use super::output::json_object;
use super::own_bug::Catch;
use super::run_name;
use crate::coverage::Coverage;
use crate::runner::{Job, Report};

/// Maximum number of weak runs that the summary of `cargo sim` lists by name.
///
/// A weak run is a simulation that passes but proves little, for example because it had no faults.
const WEAK_EXAMPLES_MAX: usize = 20;
/// `cargo sim` fails if more than this percentage of its simulations are weak.
///
/// A weak simulation passes but proves little, for example because it had no faults.
const WEAK_PERCENT_MAX: u64 = 5;

/// Statistics summed over all simulation runs.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub runs: u64,
    pub failed_runs: u64,
    pub first_violation: Option<Catch>,
    /// Number of simulations that passed but proved little.
    ///
    /// Either no fault was injected, or most client operations ended with an unknown outcome.
    pub weak_runs: u64,
    steps: u64,
    operations: u64,
    faults: u64,
    simulated_time: Duration,
    /// Sum of the wall-clock durations of all simulations.
    ///
    /// If a simulation runs twice to check determinism, only the first run counts.
    real_time: Duration,
    pub coverage: Coverage,
    /// Names of the first few weak runs: simulations that passed but proved little.
    pub weak_run_examples: Vec<String>,
}

impl Totals {
    /// Adds the result of a run. `job_index` counts the runs from 0, in the order of their seeds.
    pub fn add(&mut self, job_index: u64, job: &Job, report: &Report) {
        self.add_counts(job_index, report);

        // A weak run passes but proves little, for example because no fault was injected.
        if report.is_weak() {
            self.weak_runs += 1;
            if self.weak_run_examples.len() < WEAK_EXAMPLES_MAX {
                self.weak_run_examples.push(run_name(job));
            }
        }
    }

    /// Adds the result of a run without checking whether the run is weak.
    pub fn add_counts(&mut self, job_index: u64, report: &Report) {
        self.runs += 1;
        match &report.result {
            Ok(summary) => self.operations += summary.operations,
            Err(violation) => self.count_failure(job_index, violation.name),
        }
        self.steps += report.steps;
        self.faults += report.coverage.faults_fired();
        self.simulated_time += report.simulated_time();
        self.real_time += report.real_time();
        self.coverage.add(&report.coverage);
    }

    fn count_failure(&mut self, job_index: u64, invariant: &'static str) {
        self.failed_runs += 1;
        self.first_violation.get_or_insert(Catch { invariant, runs: job_index + 1 });
    }

    pub const fn has_too_many_weak_runs(&self) -> bool {
        self.weak_runs * 100 > self.runs * WEAK_PERCENT_MAX
    }

    /// Returns how many times faster than real time the simulations ran, on one thread.
    fn speedup_over_real_time(&self) -> f64 {
        self.simulated_time.as_secs_f64() / self.real_time.as_secs_f64().max(1e-9)
    }

    /// Returns the totals as a line of text. `elapsed` is the real time since the program started.
    pub fn to_line(&self, elapsed: Duration) -> String {
        format!(
            "seeds={} failed={} weak={} steps={} ops={} faults={} simulated={}s wall={:.1}s ratio={:.0}x",
            self.runs,
            self.failed_runs,
            self.weak_runs, // Runs that passed but tested little, for example without any faults.
            self.steps,
            self.operations,
            self.faults,
            self.simulated_time.as_secs(),
            elapsed.as_secs_f64(),
            self.speedup_over_real_time(),
        )
    }

    /// Returns the summary as a JSON object.
    pub fn to_json(&self, elapsed: Duration) -> String {
        json_object(&[
            // Each run simulates one seed.
            ("seeds", self.runs.to_string()),
            ("failed", self.failed_runs.to_string()),
            // A weak run passes but proves little, for example because no fault was injected.
            ("weak", self.weak_runs.to_string()),
            ("steps", self.steps.to_string()),
            ("ops", self.operations.to_string()),
            ("faults", self.faults.to_string()),
            ("simulated_s", self.simulated_time.as_secs().to_string()),
            ("wall_s", format!("{:.1}", elapsed.as_secs_f64())),
            ("ratio", format!("{:.0}", self.speedup_over_real_time())),
        ])
    }
}
