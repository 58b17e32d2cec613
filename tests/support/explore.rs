//! Runs generated sequences of steps until a minimum number of steps was executed.
//!
//! If a sequence fails, it is shrunk, and the report shows how to reproduce the failure. Each
//! sequence has its own seed: the seed of the run plus the number of the sequence. A run with the
//! seed from a failure report therefore begins with the sequence that failed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::{self, Debug, Display};
use std::panic::{AssertUnwindSafe, catch_unwind};

use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};

/// Settings of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Seed of the first sequence.
    pub seed: u64,
    /// Number of steps after which the run ends. The current sequence is completed first.
    pub steps_min: u64,
    /// Largest number of attempts to shrink a failing sequence.
    pub shrinks_max: u32,
    /// Command that reproduces a failure. The report prints it after the seed.
    pub command: &'static str,
}

/// Statistics of a successful run.
#[derive(Debug, Default)]
pub struct Report {
    pub sequences: u64,
    pub steps: u64,
    /// Number of times that each noteworthy situation occurred.
    pub marks: BTreeMap<&'static str, u64>,
}

impl Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} operations in {} sequences", self.steps, self.sequences)?;
        for (mark, count) in &self.marks {
            write!(f, "\n{count:>9}  {mark}")?;
        }
        Ok(())
    }
}

/// Report of a failed run.
#[derive(Debug)]
pub struct Failure {
    /// Number of steps executed before the failure, without those for shrinking.
    pub steps: u64,
    /// Shrunk sequence, its error, and how to reproduce it.
    pub text: String,
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "wrong after {} operations; shrunk:{}", self.steps, self.text)
    }
}

/// Recorder for the steps and situations of a sequence.
#[derive(Debug, Default)]
pub struct Recorder {
    steps: u64,
    pub marks: BTreeMap<&'static str, u64>,
    trace: Option<Vec<String>>,
}

impl Recorder {
    /// Records the start of a step.
    pub fn step(&mut self, step: &impl Display) {
        self.steps += 1;
        let steps = self.steps;
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{steps:>4}. {step}"));
        }
    }

    /// Records the result of the current step.
    pub fn note(&mut self, note: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("      {}", note()));
        }
    }

    /// Counts a noteworthy situation.
    pub fn mark(&mut self, mark: &'static str) {
        *self.marks.entry(mark).or_default() += 1;
    }
}

/// Runs generated sequences until the plan is fulfilled or a sequence fails.
///
/// `strategy` returns the generator for a seed. `run` executes a sequence and returns the first
/// error.
pub fn explore<S: Display + Debug + Clone, T: Strategy<Value = Vec<S>>>(
    plan: Plan,
    strategy: impl Fn(u64) -> T,
    run: impl Fn(&[S], &mut Recorder) -> Result<(), String>,
) -> Result<Report, Failure> {
    let run = |steps: &[S], recorder: &mut Recorder| {
        catch_unwind(AssertUnwindSafe(|| run(steps, recorder)))
            .unwrap_or_else(|panic| Err(panic_message(panic.as_ref())))
    };
    let report = RefCell::new(Report::default());
    while report.borrow().steps < plan.steps_min {
        let seed = plan.seed.wrapping_add(report.borrow().sequences);
        let mut runner = TestRunner::new_with_rng(config(plan.shrinks_max), rng(seed));
        let has_failed = Cell::new(false);
        let result = runner.run(&strategy(seed), |steps| {
            let mut recorder = Recorder::default();
            let result = run(&steps, &mut recorder);
            // Steps that run during shrinking do not count.
            if !has_failed.replace(has_failed.get() || result.is_err()) {
                let mut report = report.borrow_mut();
                report.steps += recorder.steps;
                for (mark, count) in recorder.marks {
                    *report.marks.entry(mark).or_default() += count;
                }
            }
            result.map_err(TestCaseError::fail)
        });
        if let Err(TestError::Fail(_, mut steps)) = result {
            if plan.shrinks_max > 0 {
                remove_needless(&mut steps, |steps| run(steps, &mut Recorder::default()).is_err());
            }
            let mut recorder = Recorder { trace: Some(Vec::new()), ..Recorder::default() };
            let wrong = run(&steps, &mut recorder).expect_err("it failed before");
            let trace = recorder.trace.unwrap_or_default().join("\n");
            let text = format!("\n{trace}\n      {wrong}\n\nSEED={seed} {}\n", plan.command);
            return Err(Failure { steps: report.borrow().steps, text });
        }
        report.borrow_mut().sequences += 1;
    }
    Ok(report.into_inner())
}

/// Removes steps for as long as the remaining sequence still fails.
///
/// Proptest removes steps first and simplifies the others afterwards. The simplification may have
/// made more steps unnecessary.
fn remove_needless<S: Clone>(steps: &mut Vec<S>, fails: impl Fn(&[S]) -> bool) {
    let mut place = 0;
    while place < steps.len() {
        let mut fewer = steps.clone();
        fewer.remove(place);
        if fails(&fewer) {
            *steps = fewer;
            place = 0;
        } else {
            place += 1;
        }
    }
}

/// Returns the seed of this run: the environment variable `SEED`, or 1.
pub fn seed() -> u64 {
    std::env::var("SEED").map_or(1, |seed| seed.parse().expect("SEED is a number"))
}

fn config(shrinks_max: u32) -> Config {
    Config {
        cases: 1,
        failure_persistence: None,
        max_shrink_iters: shrinks_max,
        ..Config::default()
    }
}

fn rng(seed: u64) -> TestRng {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    TestRng::from_seed(RngAlgorithm::ChaCha, &bytes)
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panicked: {}", text.unwrap_or("without a message"))
}
