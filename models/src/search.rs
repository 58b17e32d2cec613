//! Runs the model checker: a breadth-first search through all states of a model.
//!
//! The checker is the crate `stateright`. It knows two kinds of properties: an `always` property is an
//! invariant, and a `sometimes` property is a situation that at least one state must show. It calls the path
//! to a violated invariant, or to a reached situation, a *discovery*.

use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model, Path, Property};

/// Interval at which the caller checks whether the model checker has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Interval between two updates of the progress line.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Escape sequence that erases the current line of a terminal.
const ERASE_LINE: &str = "\r\x1b[K";

/// Options for a run of the model checker.
#[derive(Clone, Copy, Debug)]
pub struct SearchOptions {
    /// Number of threads of the model checker. With more than one, a counterexample may be longer
    /// than necessary.
    pub threads: usize,
    /// True if the model checker prints its progress to stderr.
    pub shows_progress: bool,
}

/// The result of a run of the model checker.
#[derive(Clone, Debug)]
pub struct SearchResult<S> {
    /// Number of distinct states that the model checker has visited.
    pub unique_states: usize,
    /// Number of events on the longest path that the search has explored, or in the counterexample
    /// if an invariant is violated.
    ///
    /// With several threads, the search is not strictly breadth-first, so the depth can vary
    /// between runs.
    pub depth: usize,
    /// Duration of the run.
    pub duration: Duration,
    /// The violation with the shortest counterexample, or None if all invariants hold.
    pub violation: Option<Violation<S>>,
    /// Names of the conditions that some state of the model should meet, but none did.
    ///
    /// Empty after a violated invariant, because the model checker then stops early.
    pub unreached_situations: Vec<&'static str>,
}

/// A violated invariant, with its counterexample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation<S> {
    /// Name of the violated invariant.
    pub invariant: &'static str,
    /// The path from the initial state to the state that violates the invariant.
    pub states: Vec<S>,
}

impl<S> Violation<S> {
    fn event_count(&self) -> usize {
        // Each state follows from one event, except the initial state.
        self.states.len() - 1
    }
}

/// How a model is run: checked automatically, or explored by hand.
#[derive(Clone, Debug)]
pub enum RunMode {
    /// The model checker visits all states by itself, and reports only the first violated
    /// invariant.
    ///
    /// The shared flag becomes true when any thread finds a violation.
    Search(Arc<AtomicBool>),
    /// A person explores the model's states in a web browser. This mode shows every violated
    /// invariant.
    Browser,
}

impl RunMode {
    /// Creates the run mode for an automatic search that has not found a violation yet.
    #[must_use]
    pub fn new_search() -> Self {
        Self::Search(Arc::default())
    }

    /// Returns `invariant_holds`, but hides every violation after the first one of a search.
    ///
    /// The model checker does not stop at once, so a later violation would replace the shortest
    /// counterexample with a longer one. The browser shows all violations.
    #[must_use]
    pub fn hide_later_violations(&self, invariant_holds: bool) -> bool {
        // Only an automatic search hides violations. A person who explores by hand sees them all.
        if !invariant_holds && let Self::Search(has_violation) = self {
            // The first violation has the shortest counterexample, so we report only that one.
            let had_earlier_violation = has_violation.swap(true, Ordering::Relaxed);
            if had_earlier_violation {
                return true; // Pretend that the invariant holds.
            }
        }
        invariant_holds
    }
}

/// The paths that the model checker has found, by the name of the property.
///
/// Each path leads to a state that violates an invariant or meets a required condition.
type PathsByProperty<M> = HashMap<&'static str, Path<<M as Model>::State, <M as Model>::Action>>;

/// The state of a search that is still running.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub unique_states: usize,
    pub depth: usize,
    pub elapsed: Duration,
}

impl Progress {
    /// Returns the progress line. It estimates the remaining time if the total is known.
    pub fn describe(&self, total_states: Option<usize>) -> String {
        let Self { unique_states, depth, elapsed } = *self;
        let rate = unique_states as f64 / elapsed.as_secs_f64();
        let time = match total_states.and_then(|total| total.checked_sub(unique_states)) {
            Some(remaining) => format!("about {:.0} s left", (remaining as f64 / rate).ceil()),
            None => format!("{} s so far", elapsed.as_secs()),
        };
        format!("{unique_states} states, {rate:.0} a second, depth {depth}, {time}")
    }
}

/// Visits all reachable states of a model, and stops early if an invariant is violated.
pub fn search<M>(model: M, options: SearchOptions) -> SearchResult<M::State>
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + Debug + PartialEq,
{
    let show = |line: &str| {
        if options.shows_progress {
            replace_progress_line(line);
        }
    };
    let result = search_with_progress(model, options.threads, |it| show(&it.describe(None)));
    show("");
    result
}

/// Like [`search`], but passes the progress to a function once a second.
pub(crate) fn search_with_progress<M>(
    model: M,
    threads: usize,
    report_progress: impl FnMut(Progress),
) -> SearchResult<M::State>
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + Debug + PartialEq,
{
    let properties = model.properties();
    let started_at = Instant::now();

    // Search breadth-first, so that counterexamples are as short as possible.
    let checker =
        model.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures).spawn_bfs();
    wait_with_progress(&checker, report_progress);
    let checker = checker.join();

    // A path leads to a violated invariant, or to a situation that the model must be able to reach.
    let found_paths = checker.discoveries();
    let violation = shortest_violation(&properties, &found_paths);
    let (depth, unreached_situations) = match &violation {
        // A violation stops the search early, so it is unknown which situations are unreachable.
        Some(violation) => (violation.event_count(), Vec::new()),
        None => (events_on_longest_path(&checker), unreached_situations(&properties, &found_paths)),
    };
    SearchResult {
        unique_states: checker.unique_state_count(),
        depth,
        duration: started_at.elapsed(),
        violation,
        unreached_situations,
    }
}

fn events_on_longest_path<M: Model>(checker: &impl Checker<M>) -> usize {
    // Each state follows from one event, except the initial state.
    let states_on_longest_path = checker.max_depth();
    states_on_longest_path.saturating_sub(1)
}

/// Returns the violation with the shortest counterexample, or None if all invariants hold.
fn shortest_violation<M: Model<State: Clone, Action: Clone>>(
    properties: &[Property<M>],
    found_paths: &PathsByProperty<M>,
) -> Option<Violation<M::State>> {
    let mut violations = Vec::new();
    for property in properties {
        let is_invariant = property.expectation == Expectation::Always;
        if is_invariant && let Some(counterexample) = found_paths.get(property.name) {
            let states = counterexample.clone().into_states();
            violations.push(Violation { invariant: property.name, states });
        }
    }
    violations.into_iter().min_by_key(|violation| violation.states.len())
}

/// Returns the names of the conditions that some state of the model should meet, but none did.
fn unreached_situations<M: Model>(
    properties: &[Property<M>],
    found_paths: &PathsByProperty<M>,
) -> Vec<&'static str> {
    // A `Sometimes` property describes a situation that must occur in at least one state.
    properties
        .iter()
        .filter(|property| property.expectation == Expectation::Sometimes)
        .map(|property| property.name)
        .filter(|name| !found_paths.contains_key(name))
        .collect()
}

/// Waits until the model checker has finished, and reports its progress meanwhile.
fn wait_with_progress<M: Model>(checker: &impl Checker<M>, mut report: impl FnMut(Progress)) {
    let started_at = Instant::now();
    let mut last_reported_at = started_at;
    while !checker.is_done() {
        thread::sleep(POLL_INTERVAL);
        if last_reported_at.elapsed() >= PROGRESS_INTERVAL {
            last_reported_at = Instant::now();
            report(Progress {
                unique_states: checker.unique_state_count(),
                depth: events_on_longest_path(checker),
                elapsed: started_at.elapsed(),
            });
        }
    }
}

pub(crate) fn replace_progress_line(text: &str) {
    // Ignore errors, so that a closed stderr does not stop the model checker.
    let _ = write!(std::io::stderr(), "{ERASE_LINE}{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_estimates_the_time_only_below_a_known_total() {
        let progress = Progress { unique_states: 400, depth: 7, elapsed: Duration::from_secs(2) };
        let start = "400 states, 200 a second, depth 7";
        assert_eq!(progress.describe(Some(1_000)), format!("{start}, about 3 s left"));
        for total in [None, Some(300)] {
            assert_eq!(progress.describe(total), format!("{start}, 2 s so far"));
        }
    }
}
