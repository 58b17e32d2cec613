//! Shrinks a failed run: tries smaller runs, and keeps each one that fails in the same way.
//!
//! The search is delta debugging (Zeller and Hildebrandt, 2002): it removes all parts of a kind,
//! then each half, each quarter, and so on. `world` has the runs of `cargo sim`, and
//! `production` those of `cargo madsim`.

#[cfg(madsim)]
pub(crate) mod production;
pub(crate) mod world;

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use crate::promises::{NO_PANIC, Violation};

/// A run of either simulator that can be made smaller.
pub(crate) trait Case: Clone + Send + Sync {
    fn fault_count(&self) -> usize;
    /// Returns the case without the faults at these positions.
    fn without_faults(&self, positions: Range<usize>) -> Self;
    /// Runs the case. If it fails, returns the violation, and the case without what never happened.
    fn fail(&self, bug: Option<&str>) -> Option<(Violation, Self)>;
}

/// The means of one search.
pub(crate) struct Budget<'a> {
    pub time: Duration,
    pub threads: usize,
    /// Name of the deliberate bug to enable.
    pub bug: Option<&'a str>,
    /// Receives the number of remaining faults and the number of runs so far.
    pub show_progress: &'a dyn Fn(usize, usize),
}

/// A search for a small case. If the time suffices, its result does not depend on the threads.
pub(crate) struct Shrinker<'a, C> {
    pub best: C,
    violation: Violation,
    budget: &'a Budget<'a>,
    start: Instant,
    /// Share of the time that may have passed at the end of the current phase, in percent.
    time_percent: u32,
    /// Time that the latest trials took, as an estimate for the next.
    trial_time: Duration,
    /// True if the current phase has left out a trial for lack of time.
    is_late: bool,
    runs: usize,
}

impl<'a, C: Case> Shrinker<'a, C> {
    /// Returns None if the case does not fail, as for a run that is not repeatable.
    pub fn new(case: &C, budget: &'a Budget<'a>) -> Option<Self> {
        let start = Instant::now();
        let (violation, best) = case.fail(budget.bug)?;
        let trial_time = start.elapsed();
        Some(Self {
            best,
            violation,
            budget,
            start,
            time_percent: 100,
            trial_time,
            is_late: false,
            runs: 1,
        })
    }

    /// Begins a phase that ends after this share of the whole time, so that later ones get some too.
    pub const fn begin_phase(&mut self, time_percent: u32) {
        (self.time_percent, self.is_late) = (time_percent, false);
    }

    /// Keeps the first candidate that still fails, and returns its position.
    pub fn keep_first(&mut self, candidates: impl IntoIterator<Item = C>) -> Option<usize> {
        let mut candidates = candidates.into_iter().enumerate().peekable();
        while candidates.peek().is_some() {
            let Budget { time, threads, bug, .. } = *self.budget;
            let elapsed = self.start.elapsed();
            if elapsed + self.trial_time > time / 100 * self.time_percent {
                self.is_late = true;
                return None;
            }
            (self.budget.show_progress)(self.best.fault_count(), self.runs);
            let results: Vec<_> = thread::scope(|scope| {
                let spawn = |(at, case): (_, C)| scope.spawn(move || Some((at, case.fail(bug)?)));
                let trials: Vec<_> = candidates.by_ref().take(threads).map(spawn).collect();
                trials.into_iter().map(|trial| trial.join().ok().flatten()).collect()
            });
            self.runs += results.len();
            self.trial_time = self.start.elapsed() - elapsed;
            for (position, (violation, case)) in results.into_iter().flatten() {
                if is_same_failure(&violation, &self.violation) {
                    self.best = case;
                    return Some(position);
                }
            }
        }
        None
    }

    /// Removes ever smaller ranges of parts, until one pass would take more than `trials_max` runs.
    pub fn remove(
        &mut self,
        count: impl Fn(&C) -> usize,
        without: impl Fn(&C, Range<usize>) -> C,
        trials_max: usize,
    ) {
        let mut size = count(&self.best);
        while size > 0 && count(&self.best) / size <= trials_max {
            self.remove_ranges(size, &count, &without);
            size = if size == 1 { 0 } else { size.min(count(&self.best)).div_ceil(2) };
        }
    }

    fn remove_ranges(
        &mut self,
        size: usize,
        count: impl Fn(&C) -> usize,
        without: impl Fn(&C, Range<usize>) -> C,
    ) {
        let mut start = 0;
        loop {
            let (case, end) = (self.best.clone(), count(&self.best));
            let ranges = (start..end).step_by(size).map(|at| at..end.min(at + size));
            let Some(kept) = self.keep_first(ranges.map(|it| without(&case, it))) else { return };
            start += kept * size;
        }
    }

    /// Removes single faults with the rest of the time. Returns the result, and true if it is
    /// *1-minimal*: without any one of its faults, the run no longer fails in this way.
    pub fn finish(mut self) -> (C, bool) {
        self.begin_phase(100);
        loop {
            let count = self.best.fault_count();
            self.remove_ranges(1, C::fault_count, C::without_faults);
            if self.best.fault_count() == count {
                return (self.best, !self.is_late);
            }
        }
    }
}

/// Returns true if a trial violates the same invariant as the first run, and as plainly.
fn is_same_failure(trial: &Violation, first: &Violation) -> bool {
    let places = [trial, first].map(|it| it.details.split(' ').find(|word| word.contains(".rs:")));
    // Calls in the wrong log order violate linearizability even if no client gets a wrong result.
    let is_unseen = |it: &Violation| it.details.contains("but the recorded order has them");
    trial.name == first.name
        && (trial.name != NO_PANIC.name || places[0] == places[1])
        && (!is_unseen(trial) || is_unseen(first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::promises::{LINEARIZABLE, REPEATABLE};

    /// Faults 13 and 77 violate one invariant together, and 13 alone violates another.
    impl Case for Vec<u8> {
        fn fault_count(&self) -> usize {
            self.len()
        }
        fn without_faults(&self, positions: Range<usize>) -> Self {
            [&self[..positions.start], &self[positions.end..]].concat()
        }
        fn fail(&self, _: Option<&str>) -> Option<(Violation, Self)> {
            let invariant = if self.contains(&77) { LINEARIZABLE } else { REPEATABLE };
            self.contains(&13).then(|| (invariant.broken(""), self.clone()))
        }
    }

    fn shrink(time: Duration, threads: usize) -> (Vec<u8>, bool) {
        let budget = Budget { time, threads, bug: None, show_progress: &|_, _| {} };
        let mut shrinker = Shrinker::new(&Vec::from_iter(0..100), &budget).unwrap();
        shrinker.remove(Vec::len, Vec::without_faults, usize::MAX);
        shrinker.finish()
    }

    #[test]
    fn shrinking_keeps_the_violated_invariant() {
        for threads in [1, 3] {
            assert_eq!(shrink(Duration::from_secs(600), threads), (vec![13, 77], true));
        }
    }

    #[test]
    fn result_without_time_is_not_called_minimal() {
        assert_eq!(shrink(Duration::ZERO, 1), (Vec::from_iter(0..100), false));
    }
}
