//! Shrinks a schedule of `cargo madsim`: its faults and its duration.

use std::ops::Range;

use super::{Budget, Case, Shrinker};
use crate::production::run;
use crate::production::schedule::Schedule;
use crate::promises::Violation;
use crate::runner;

/// Returns a smaller schedule that violates the same invariant, and true if it is 1-minimal.
pub(crate) fn shrink(schedule: &Schedule, budget: &Budget<'_>) -> Option<(Schedule, bool)> {
    let mut shrinker = Shrinker::new(schedule, budget)?;
    shrinker.begin_phase(85);
    // A whole run takes seconds, so a shorter one comes first.
    let best = shrinker.best.clone();
    let divided =
        |divisor| Schedule { duration_ms: best.duration_ms.map(|ms| ms / divisor), ..best.clone() };
    shrinker.keep_first([16, 8, 4, 2].map(divided));
    shrinker.remove(Case::fault_count, Case::without_faults, usize::MAX);
    Some(shrinker.finish())
}

impl Case for Schedule {
    fn fault_count(&self) -> usize {
        self.faults.as_ref().map_or(0, Vec::len)
    }

    fn without_faults(&self, positions: Range<usize>) -> Self {
        let mut schedule = self.clone();
        schedule.faults.get_or_insert_default().drain(positions);
        schedule
    }

    fn fail(&self, bug: Option<&str>) -> Option<(Violation, Self)> {
        let report = runner::in_new_thread(bug, || run(self, None));
        // Without some faults, the violation can come a little later.
        let end_ms = report.simulated_time.as_millis() as u64 + 1_000;
        let duration_ms = report.schedule.duration_ms.map(|ms| ms.min(end_ms));
        Some((report.result.err()?, Self { duration_ms, ..report.schedule }))
    }
}
