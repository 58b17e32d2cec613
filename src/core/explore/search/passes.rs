//! The passes of a search, and what the runs of the current one have tried.
//!
//! A *pass* tries all runs within some bounds. Most failures need few faults and preemptions, and such
//! runs are few and short. So the passes begin with small bounds, and the last has those of the test.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::explore::run::{Bounds, Fault, FaultCounts, KnownLoops, Run};

/// Each bound below this one gets a pass of its own.
const SMALL_BOUNDS_END: u32 = 3;
const UNCAUGHT_ERRORS_MAX: usize = 10;

pub struct Passes {
    /// The bounds of the passes to come, with the current one last.
    pending: Vec<Bounds>,
    /// The bounds of the passes that are complete.
    complete: Vec<Bounds>,
    /// What the current pass assumes about loops.
    pub loops: KnownLoops,
    /// The tries of loops as seen so far, which the next pass assumes.
    seen_tries: BTreeMap<u64, u32>,
    pub tally: Tally,
}

/// What the runs of one pass have tried.
#[derive(Default)]
pub struct Tally {
    pub runs: u64,
    pub faults: FaultCounts,
    /// True if an actor has used the clock.
    pub is_timed: bool,
    /// The stacks of the loops that were cut.
    pub cut_loops: BTreeSet<u64>,
    /// Some of the errors that have ended actors after a fault.
    pub uncaught: BTreeSet<String>,
}

impl Passes {
    pub fn up_to(bounds: Bounds) -> Self {
        let steps = |first: u32, last: u32| (first..last.min(SMALL_BOUNDS_END)).chain([last]);
        let mut pending = Vec::new();
        for preemptions in steps(1, bounds.preemptions) {
            for faults in steps(0, bounds.faults) {
                pending.push(Bounds { faults, preemptions, ..bounds });
            }
        }
        pending.reverse();
        Self {
            pending,
            complete: Vec::new(),
            loops: KnownLoops::default(),
            seen_tries: BTreeMap::new(),
            tally: Tally::default(),
        }
    }

    /// Returns the bounds of the current pass.
    pub fn bounds(&self) -> Bounds {
        *self.pending.last().expect("the search ends with its last pass")
    }

    /// Returns the widest bounds within which all runs have passed.
    pub fn widest_complete(&self) -> Option<Bounds> {
        self.complete.iter().copied().max_by_key(|bounds| (bounds.faults, bounds.preemptions))
    }

    /// Counts a run that has passed.
    pub fn count(&mut self, run: &Run) {
        let tally = &mut self.tally;
        tally.runs += 1;
        tally.is_timed |= run.is_timed;
        for fault in Fault::ALL {
            tally.faults[fault] += run.faults[fault];
        }
        tally.cut_loops.extend(&run.cut_loops);
        let room = UNCAUGHT_ERRORS_MAX.saturating_sub(tally.uncaught.len());
        tally.uncaught.extend(run.uncaught.iter().take(room).cloned());

        for given_up in &run.given_up {
            let most = self.seen_tries.entry(given_up.name).or_default();
            *most = given_up.tries.max(*most);
        }
    }

    /// Ends the current pass. Returns false if it was the last, whose tally then stays.
    pub fn start_next(&mut self) -> bool {
        let bounds = self.bounds();
        if self.pending.len() > 1 {
            self.pending.pop();
        } else {
            // The last pass is repeated once if it has found the last try of another loop.
            let has_found_tries = self.loops.tries != self.seen_tries;
            if !has_found_tries || self.complete.contains(&bounds) {
                return false;
            }
        }
        self.complete.push(bounds);
        self.loops.tries.clone_from(&self.seen_tries);
        self.tally = Tally::default();
        true
    }
}
