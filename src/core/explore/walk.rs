//! Random runs within the bounds. A search in order spends its time on the ends of runs, and may
//! never reach a race at their start.

use std::collections::BTreeMap;

use super::call::{ActorId, mix};
use super::run::{Fate, Move, Run};

/// Its random numbers are the same in each process.
#[derive(Default)]
pub struct Walk {
    random: u64,
    /// For the hash of each key: its only user or else None, and whether it is written.
    keys: BTreeMap<u64, (Option<ActorId>, bool)>,
    /// One in this many chances for a preemption, or for a fault, is taken in the current run.
    preemption_rarity: u64,
    fault_rarity: u64,
    /// Moves that the current run makes as far as it can, instead of random ones.
    guide: Option<Vec<Move>>,
}

impl Walk {
    /// Prepares a run of about this many choices.
    pub fn begin(&mut self, length: u64) {
        self.preemption_rarity = 2 << self.below(4);
        self.fault_rarity = match self.below(4) {
            0 => u64::MAX,
            share => 2 + length / share,
        };
    }

    /// Prepares a run like a failed one, but without one of its faults or else of its other moves.
    pub fn simplify(&mut self, failure: &[Move]) {
        let mut guide = failure.to_vec();
        let faults = Vec::from_iter((0..guide.len()).filter(|index| guide[*index].is_fault()));
        let fault = faults.get(self.below(8 * faults.len() as u64 + 1) as usize).copied();
        let index = fault.unwrap_or_else(|| self.below(guide.len().max(1) as u64) as usize);
        match guide.get_mut(index) {
            Some(Move::Step(_, fate)) if fault.is_some() => *fate = Fate::Answered,
            Some(_) => _ = guide.remove(index),
            None => {}
        }
        self.guide = Some(guide);
    }

    /// Returns the index of one of the moves.
    pub fn choose(&mut self, run: &Run, moves: &[Move]) -> usize {
        if let Some(guide) = &mut self.guide {
            let wanted = guide.iter().position(|it| moves.contains(it)).map(|at| guide.remove(at));
            return moves.iter().position(|it| Some(*it) == wanted).unwrap_or(0);
        }
        // The few preemptions of a run matter most before a call on a key that actors contend for.
        let is_idle = run
            .key_of(moves[0])
            .is_some_and(|(_, key, _)| self.keys.get(&key) != Some(&(None, true)));
        let preempts = self.below(self.preemption_rarity << (3 * u32::from(is_idle))) == 0;
        let is_fault = self.below(self.fault_rarity) == 0;
        let of_kind = |kind| {
            let fits = |at: &usize| (moves[*at].is_fault(), run.is_preemption(moves[*at])) == kind;
            Some(Vec::from_iter((0..moves.len()).filter(fits))).filter(|it| !it.is_empty())
        };
        let kinds = [(is_fault, preempts), (is_fault, false), (false, preempts), (false, false)];
        let indexes = kinds.into_iter().find_map(of_kind).unwrap_or_else(|| vec![0]);
        let chosen = indexes[self.below(indexes.len() as u64) as usize];
        if let Some((actor, key, is_write)) = run.key_of(moves[chosen]) {
            let (user, is_written) = self.keys.entry(key).or_insert((Some(actor), false));
            (*user, *is_written) = (user.filter(|user| *user == actor), *is_written || is_write);
        }
        chosen
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random = mix(0, self.random);
        self.random % end
    }
}
