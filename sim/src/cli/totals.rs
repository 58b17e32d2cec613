//! Sums up the runs of either simulator. Scripts read the summary, so its keys must not change.
//!
//! A run is *weak* if it passes but proves little, for example because no fault occurred, or
//! because most operations have an unknown outcome. A command fails if too many runs are weak.

use std::time::Duration;

use super::own_bug::{Catch, SimulatorKind};
use super::quote::json_object;
use crate::promises::Violation;
use crate::world::Summary;

/// Largest number of weak runs that the summary lists by name.
const WEAK_EXAMPLES_MAX: usize = 20;
const WEAK_PERCENT_MAX: u64 = 5;
/// Number of weak runs that are allowed beyond that share, because a few seeds can be weak by chance.
const WEAK_BY_CHANCE: u64 = 2;

/// What both simulators report about one run.
pub(super) struct Outcome<'a> {
    pub result: &'a Result<Summary, Violation>,
    pub is_weak: bool,
    /// Number of simulated events; None if the simulator does not count them.
    pub steps: Option<u64>,
    pub faults: u64,
    pub simulated_time: Duration,
    /// Real time of the run, without the repetition that checks determinism.
    pub real_time: Duration,
}

/// Sums of the outcomes of all runs.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub runs: u64,
    pub first_violation: Option<Catch>,
    /// True if a page could not be saved.
    pub lacks_page: bool,
    failed_runs: u64,
    weak_runs: u64,
    weak_examples: Vec<String>,
    steps: Option<u64>,
    operations: u64,
    faults: u64,
    simulated_time: Duration,
    real_time: Duration,
}

impl Totals {
    /// Returns the totals of no run. Those of `cargo sim` have the key `steps` even then.
    pub fn new(kind: SimulatorKind) -> Self {
        Self { steps: (kind == SimulatorKind::Sim).then_some(0), ..Self::default() }
    }

    /// Adds a run. `number` counts the runs from 1, in the order of their seeds.
    pub fn add(&mut self, number: u64, name: &str, run: &Outcome<'_>) {
        self.runs += 1;
        match run.result {
            Ok(summary) => self.operations += summary.operations,
            Err(violation) => {
                self.failed_runs += 1;
                let catch = Catch { invariant: violation.name, runs: number };
                self.first_violation.get_or_insert(catch);
            }
        }
        self.weak_runs += u64::from(run.is_weak);
        if run.is_weak && self.weak_examples.len() < WEAK_EXAMPLES_MAX {
            self.weak_examples.push(name.to_owned());
        }
        self.steps = run.steps.map(|steps| self.steps.unwrap_or(0) + steps);
        self.faults += run.faults;
        self.simulated_time += run.simulated_time;
        self.real_time += run.real_time;
    }

    /// Lists what the runs have failed to test, by the rules that hold for both simulators.
    pub fn gaps(&self) -> Vec<String> {
        let mut gaps = Vec::from_iter(
            (self.lacks_page && self.failed_runs == 0).then(|| "the page was not saved".to_owned()),
        );
        if self.weak_runs.saturating_sub(WEAK_BY_CHANCE) * 100 > self.runs * WEAK_PERCENT_MAX {
            let examples = self.weak_examples.join(", ");
            gaps.push(format!(
                "too many weak seeds: {} of {}: {examples}",
                self.weak_runs, self.runs
            ));
        }
        gaps
    }

    /// Returns the summary as a line of text, or as a JSON object.
    pub fn summary(&self, elapsed: Duration, as_json: bool) -> String {
        // The ratio is the number of seconds that one thread simulates in a real second.
        let ratio = self.simulated_time.as_secs_f64() / self.real_time.as_secs_f64().max(1e-9);
        let (simulated, wall) = (self.simulated_time.as_secs(), elapsed.as_secs_f64());
        let mut fields = vec![
            ("seeds", self.runs.to_string()),
            ("failed", self.failed_runs.to_string()),
            ("weak", self.weak_runs.to_string()),
        ];
        fields.extend(self.steps.map(|steps| ("steps", steps.to_string())));
        fields.extend([("ops", self.operations.to_string()), ("faults", self.faults.to_string())]);
        if as_json {
            fields.push(("simulated_s", simulated.to_string()));
            fields.extend([("wall_s", format!("{wall:.1}")), ("ratio", format!("{ratio:.0}"))]);
            return json_object(&fields);
        }
        let counts: String = fields.iter().map(|(key, value)| format!("{key}={value} ")).collect();
        format!("{counts}simulated={simulated}s wall={wall:.1}s ratio={ratio:.0}x")
    }
}
