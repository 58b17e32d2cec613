//! Shrinks a schedule of `cargo sim`: its end, its faults, its clients and nodes, its operations.
//!
//! A schedule names a message by its number on the link. Without an earlier fault or operation, that
//! number belongs to another message, seconds away. A trial therefore aims each fault at its
//! *time*. The trial records which message it has hit, so the result is an ordinary schedule.

use std::ops::Range;

use super::{Budget, Case, Shrinker};
use crate::choices::{Moment, OMITTED, Schedule, Subject};
use crate::faults::links::links_between;
use crate::promises::Violation;
use crate::report::timeline::NumbersInViolation;
use crate::runner::{self, Job};
use crate::scenario::{Parts, Plan};
use crate::world::SLOT_US;

/// Time in which a cluster elects a leader and serves its clients, in microseconds.
const SETTLING_US: u64 = 3_000_000;
/// Largest number of runs for one pass over the faults or the operations.
const TRIALS_MAX: usize = 24;

#[derive(Clone)]
struct TimedSchedule {
    schedule: Schedule,
    /// The faults, in the order in which they occurred.
    faults: Vec<(Moment, Subject)>,
    /// The operations that the clients started, in order.
    operations: Vec<Subject>,
    /// Time of the last event that the violation refers to, in microseconds.
    violation_us: u64,
    /// True if a check failed before the faults ended. A trial then skips the recovery.
    fails_early: bool,
    /// True to replay the schedule as its file would, without aiming at times.
    is_exact: bool,
}

/// Returns a smaller schedule that violates the same invariant, and true if it is 1-minimal.
pub(crate) fn shrink(schedule: &Schedule, budget: &Budget<'_>) -> Option<(Schedule, bool)> {
    let first = TimedSchedule {
        schedule: schedule.clone(),
        faults: Vec::new(),
        operations: Vec::new(),
        violation_us: 0,
        fails_early: false,
        is_exact: true,
    };
    let mut shrinker = Shrinker::new(&first, budget)?;
    shrinker.best.is_exact = false;

    // A smaller cluster with fewer clients needs fewer faults, and the other way round.
    for (faults_percent, rest_percent) in [(45, 65), (75, 85)] {
        shrinker.begin_phase(faults_percent);
        shrinker.keep_first(shrinker.best.ending_earlier());
        remove_faults(&mut shrinker);
        shrinker.begin_phase(rest_percent);
        shrinker.keep_first(shrinker.best.ending_earlier());
        for position in 0..shrinker.best.faults.len().min(TRIALS_MAX / 4) {
            shrinker.keep_first(shrinker.best.without_calm_before(position));
        }
        lower_settings(&mut shrinker);
        shrinker.keep_first(shrinker.best.ending_earlier());
        shrinker.remove(|it| it.operations.len(), TimedSchedule::without_operations, TRIALS_MAX);
    }
    shrinker.begin_phase(100);
    shrinker.keep_first(shrinker.best.ending_earlier());
    (shrinker.best.is_exact, shrinker.best.fails_early) = (true, false);
    let (best, is_minimal) = shrinker.finish();
    Some((best.schedule, is_minimal))
}

fn remove_faults(shrinker: &mut Shrinker<'_, TimedSchedule>) {
    // Most faults hit single messages, and few failures need one of them.
    let best = shrinker.best.clone();
    let mut rare = best.clone();
    rare.schedule.faults.retain(|subject, _| !matches!(subject, Subject::Message { .. }));
    if rare.schedule != best.schedule {
        shrinker.keep_first([best.without_faults(0..best.faults.len()), rare]);
    }
    shrinker.remove(Case::fault_count, Case::without_faults, 2 * TRIALS_MAX);
}

fn lower_settings(shrinker: &mut Shrinker<'_, TimedSchedule>) {
    let mut lower = |setting: fn(&mut Plan) -> &mut u64, values: &[u64]| {
        let mut best = shrinker.best.clone();
        let current = *setting(&mut best.schedule.plan);
        shrinker.keep_first(values.iter().filter(|value| **value < current).map(|value| {
            let mut case = best.clone();
            *setting(&mut case.schedule.plan) = *value;
            let hosts = (1 << (case.schedule.plan.nodes + case.schedule.plan.spares)) - 1;
            for fault in case.schedule.faults.values_mut().filter(|it| it.kind.has_links()) {
                *fault = fault.with_links(fault.links() & links_between(hosts, hosts));
            }
            case
        }));
    };
    lower(|plan| &mut plan.watches, &[0, 1]);
    lower(|plan| &mut plan.clients, &[1, 2, 3, 4]);
    lower(|plan| &mut plan.founding, &[0]);
    lower(|plan| &mut plan.spares, &[0, 1]);
    lower(|plan| &mut plan.nodes, &[1, 2, 3]);
    let best = shrinker.best.clone();
    if best.schedule.plan.has_raft() && best.schedule.plan.has_replicas() {
        shrinker.keep_first([Parts::Raft, Parts::Replicas].map(|parts| {
            let mut case = best.clone();
            case.schedule.plan.set_parts(parts);
            case
        }));
    }
}

impl TimedSchedule {
    /// Returns variants whose faults and clients stop earlier, the shortest first.
    fn ending_earlier(&self) -> Vec<Self> {
        let end_us = self.schedule.plan.duration_ms * 1_000;
        let mut ends_us = vec![self.violation_us];
        if !self.fails_early {
            // A check of the whole run can have its cause anywhere.
            let latest_us = end_us.min(self.violation_us);
            ends_us.extend([latest_us / 16, latest_us / 4, latest_us / 2]);
            ends_us.extend(self.faults.last().map(|((at_us, _), _)| at_us + SETTLING_US));
        }
        ends_us.sort_unstable();
        let ends_us = ends_us.into_iter().map(|at_us| (at_us / SLOT_US + 1) * SLOT_US);
        let ending_at = |at_us| {
            let mut case = self.clone();
            case.schedule.plan.duration_ms = at_us / 1_000;
            case
        };
        ends_us.filter(|at_us| *at_us < end_us).map(ending_at).collect()
    }

    /// Returns variants in which a fault and all later ones come soon after the fault before.
    fn without_calm_before(&self, position: usize) -> Vec<Self> {
        let Some(((at_us, _), _)) = self.faults.get(position) else { return Vec::new() };
        let previous_us = self.faults[..position].last().map_or(0, |((at_us, _), _)| *at_us);
        let calm_slots = (at_us - previous_us).saturating_sub(SETTLING_US) / SLOT_US;
        let moved_by = |slots: u64| {
            let mut case = self.clone();
            case.faults[position..]
                .iter_mut()
                .for_each(|((at_us, _), _)| *at_us -= slots * SLOT_US);
            let duration_ms = &mut case.schedule.plan.duration_ms;
            *duration_ms = duration_ms.saturating_sub(slots * SLOT_US / 1_000);
            case
        };
        let distances = [10, 9, 8, 5].map(|tenths| calm_slots * tenths / 10);
        distances.into_iter().filter(|slots| slots * SLOT_US > SETTLING_US).map(moved_by).collect()
    }

    fn without_operations(&self, positions: Range<usize>) -> Self {
        let mut case = self.clone();
        case.schedule.faults.extend(case.operations.drain(positions).map(|it| (it, OMITTED)));
        case
    }
}

impl Case for TimedSchedule {
    fn fault_count(&self) -> usize {
        self.faults.len()
    }

    fn without_faults(&self, positions: Range<usize>) -> Self {
        let mut case = self.clone();
        for (_, subject) in case.faults.drain(positions) {
            case.schedule.faults.remove(&subject);
        }
        case
    }

    fn fail(&self, bug: Option<&str>) -> Option<(Violation, Self)> {
        let job = Job::Schedule(Box::new(self.schedule.clone()));
        let faults_end_us = self.schedule.plan.duration_ms * 1_000;
        runner::with_world(&job, bug, |world| {
            world.choices_mut().aim_at(if self.is_exact { &[] } else { &self.faults });
            let end_us = if self.fails_early && !self.is_exact { faults_end_us } else { u64::MAX };
            let violation = world.run_until(end_us).err()?;

            let last_step = NumbersInViolation::in_text(&violation.details).last_step();
            let last_step = last_step.filter(|_| world.is_over()).unwrap_or(u64::MAX);
            let note = world.trace().notes().iter().find(|note| note.step >= last_step);
            let violation_us = note.map_or(world.now_us(), |note| note.at_us);
            let (schedule, fails_early) = (world.schedule(), world.now_us() < faults_end_us);
            let (faults, operations) = world.choices_mut().take_order();
            let is_exact = self.is_exact;
            Some((
                violation,
                Self { schedule, faults, operations, violation_us, fails_early, is_exact },
            ))
        })
    }
}
