//! Random runs within the bounds, which are called *walks*.
//!
//! A search in order spends its time on the ends of runs, and may never reach a race at their start.

use std::collections::BTreeMap;

use crate::core::explore::call::{ActorId, mix};
use crate::core::explore::run::{Fate, KeyAccess, Move, Run};

/// Preemptions are this much rarer before a call on a key for which the actors do not contend.
const UNCONTENDED_RARITY: u64 = 8;
/// One in this many simpler runs leaves out a fault. The others leave out any move.
const FAULT_REMOVAL_RARITY: usize = 8;

/// Chooses the moves of walks. Its random numbers are the same in each process.
#[derive(Default)]
pub struct Walk {
    random: u64,
    /// The use of each key in all walks so far, by its hash.
    keys: BTreeMap<u64, KeyUse>,
    /// One in this many chances for a preemption is taken in the current run.
    preemption_rarity: u64,
    /// The same for a fault.
    fault_rarity: u64,
    /// Moves that the current run makes as far as it can, instead of random ones.
    guide: Option<Vec<Move>>,
}

struct KeyUse {
    first_user: ActorId,
    is_shared: bool,
    is_written: bool,
}

impl Walk {
    /// Prepares a run of about this many choices.
    pub fn begin(&mut self, length: u64) {
        // Each run has a mood of its own: some races need many preemptions, and others need calm.
        self.preemption_rarity = 2 << self.below(4);
        let expected_faults = self.below(4);
        self.fault_rarity = length.checked_div(expected_faults).map_or(u64::MAX, |gap| gap + 2);
    }

    /// Prepares a run like a failed one, but without one of its faults or else of its other moves.
    pub fn simplify(&mut self, failure: &[Move]) {
        let mut guide = failure.to_vec();
        let faults: Vec<_> = (0..guide.len()).filter(|index| guide[*index].is_fault()).collect();
        let draw = self.index_below(FAULT_REMOVAL_RARITY * faults.len() + 1);
        if let Some(&index) = faults.get(draw) {
            // The call still happens, but succeeds.
            match &mut guide[index] {
                Move::Step(_, fate) => *fate = Fate::Answered,
                _pause => _ = guide.remove(index),
            }
        } else {
            let index = self.index_below(guide.len().max(1));
            if index < guide.len() {
                guide.remove(index);
            }
        }
        self.guide = Some(guide);
    }

    /// Returns the index of one of the moves.
    pub fn choose(&mut self, run: &Run, moves: &[Move]) -> usize {
        if let Some(guide) = &mut self.guide {
            return follow(guide, moves);
        }

        // The few preemptions of a run matter most before a call on a key that actors contend for.
        let is_uncontended = run.access_of(moves[0]).is_some_and(|next| !self.is_contended(&next));
        let rarity = self.preemption_rarity * if is_uncontended { UNCONTENDED_RARITY } else { 1 };
        let wants_preemption = self.below(rarity) == 0;
        let wants_fault = self.below(self.fault_rarity) == 0;

        // If no move is both, the run does without the preemption first, and then without the fault.
        let find = |is_fault: bool, is_preemption: bool| {
            let fits = |index: &usize| {
                let next = moves[*index];
                next.is_fault() == is_fault && run.is_preemption(next) == is_preemption
            };
            let indexes: Vec<_> = (0..moves.len()).filter(fits).collect();
            (!indexes.is_empty()).then_some(indexes)
        };
        let candidates = find(wants_fault, wants_preemption)
            .or_else(|| find(wants_fault, false))
            .or_else(|| find(false, wants_preemption))
            .or_else(|| find(false, false))
            .unwrap_or_else(|| vec![0]);
        let chosen = candidates[self.index_below(candidates.len())];

        if let Some(access) = run.access_of(moves[chosen]) {
            self.record(&access);
        }
        chosen
    }

    fn is_contended(&self, access: &KeyAccess) -> bool {
        self.keys.get(&access.key).is_some_and(|key| key.is_shared && key.is_written)
    }

    fn record(&mut self, access: &KeyAccess) {
        let unused = KeyUse { first_user: access.actor, is_shared: false, is_written: false };
        let key = self.keys.entry(access.key).or_insert(unused);
        key.is_shared |= key.first_user != access.actor;
        key.is_written |= access.is_write;
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random = mix(0, self.random);
        self.random % end
    }

    fn index_below(&mut self, end: usize) -> usize {
        self.below(end as u64) as usize
    }
}

/// Takes the first move of a guide that is possible now, and returns its index. Without one, the plainest move follows.
fn follow(guide: &mut Vec<Move>, moves: &[Move]) -> usize {
    for (position, wanted) in guide.iter().enumerate() {
        if let Some(index) = moves.iter().position(|possible| possible == wanted) {
            guide.remove(position);
            return index;
        }
    }
    0
}
