//! The moves that are possible in a run.
//!
//! The search tries them in their order, and a schedule counts them. So the plainest move comes first:
//! the answer for the actor of the latest step. A change of the order needs a new prefix for schedules.

use super::Run;
use super::kinds::{Bounds, Fate, Move};
use super::loops::Loops;
use crate::core::explore::call::{ActorId, Operation, mix_bytes};

/// Further early wakes of an actor count as preemptions, because a loop could have any number of them.
const FREE_WAKES: u32 = 1;

/// A step that reads or writes one key.
pub struct KeyAccess {
    pub actor: ActorId,
    /// Hash of the store and the key.
    pub key: u64,
    pub is_write: bool,
}

/// The next time at which something happens while all actors wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    at_ms: u64,
    /// True if it only ends the sleep of a loop that is cut.
    is_cut: bool,
}

impl Run {
    /// Returns what can happen next, the plainest first. At the end of the run, nothing can.
    pub fn moves(&self, bounds: Bounds, loops: Loops) -> Vec<Move> {
        // Two things come before all else: the sequel of a crash, and the time that the calls have taken.
        if let Some(holder) = self.crashed_holder {
            return [false, true].map(|has_proof| Move::Prove { holder, has_proof }).into();
        }
        if let Some(at_ms) = self.overdue_ms() {
            return vec![Move::Tick { at_ms }];
        }

        // The search always parks an endless loop. A replay does not know the loops, so it may do either.
        let mut moves = Vec::from_iter(self.parking(loops));
        if moves.is_empty() || matches!(loops, Loops::Uncut) {
            let ready: Vec<_> = self.living().filter(|id| self.can_go_on(*id)).collect();
            if ready.is_empty() {
                moves.extend(self.moves_while_all_wait(bounds, loops));
            } else {
                moves.extend(self.moves_of_ready_actors(ready, bounds, loops));
            }
        }
        moves
    }

    fn moves_of_ready_actors(
        &self,
        mut ready: Vec<ActorId>,
        bounds: Bounds,
        loops: Loops,
    ) -> Vec<Move> {
        // A loop that is cut goes on without a choice, through its calls and through its sleeps.
        if let Some(id) = ready.iter().find(|id| self.actors[**id].is_cut(loops)) {
            return vec![Move::Step(*id, Fate::Forced)];
        }
        let mut wakes = self.early_wakes(&ready);
        let end_of_own_sleep = wakes.iter().find_map(|wake| match *wake {
            Move::Wake { actor, at_ms } if actor == self.last => Some(Move::Tick { at_ms }),
            _ => None,
        });
        if let Some(tick) = end_of_own_sleep
            && self.actors[self.last].is_cut(loops)
        {
            return vec![tick];
        }

        // The actor of the latest step comes first. A step of another one preempts it.
        let may_preempt = self.preemptions < bounds.preemptions;
        wakes.retain(|wake| may_preempt || !self.is_preemption(*wake));
        if let Some(index) = ready.iter().position(|id| *id == self.last) {
            ready[..=index].rotate_right(1);
            let keeps_turn = self.keeps_turn() && matches!(loops, Loops::Cut(_));
            if keeps_turn || !may_preempt {
                ready.truncate(1);
            }
        }

        let mut moves: Vec<_> = ready.iter().map(|id| Move::Step(*id, Fate::Answered)).collect();
        moves.extend(self.stores.delayed().map(Move::Arrive));
        moves.extend(wakes);
        // A replay must be able to make the moves that the search has made in a loop that is cut.
        if matches!(loops, Loops::Uncut) {
            moves.extend(ready.iter().map(|id| Move::Step(*id, Fate::Forced)));
            moves.extend(end_of_own_sleep);
        }
        self.add_faults(&ready, bounds, &mut moves);
        moves.extend(self.crash_of_waiting_holder(bounds, loops));
        moves
    }

    fn moves_while_all_wait(&self, bounds: Bounds, loops: Loops) -> Vec<Move> {
        let mut moves = self.moves_that_end_a_wait(loops);
        // A run without moves is stuck, which a crash must not hide.
        if !moves.is_empty() {
            moves.extend(self.crash_of_waiting_holder(bounds, loops));
        }
        moves
    }

    fn moves_that_end_a_wait(&self, loops: Loops) -> Vec<Move> {
        // A delayed write can arrive even after the end of all actors. Time passes only for living ones.
        let mut moves: Vec<_> = self.stores.delayed().map(Move::Arrive).collect();
        if self.living().next().is_none() {
            return moves;
        }

        // A parked actor makes its next round if that comes before the next timer.
        let timer = self.next_timer(loops);
        let event_ms = timer.map_or(u64::MAX, |timer| timer.at_ms);
        let rounds = self.living().filter_map(|id| Some((self.next_round_ms(id, event_ms)?, id)));
        if let Some((at_ms, actor)) = rounds.min()
            && at_ms < event_ms
        {
            // A delayed write may be all that can end the loop. Then it must get its turn.
            let needs_arrival =
                timer.is_none() && !moves.is_empty() && at_ms != self.stores.elapsed_ms;
            if !needs_arrival {
                return vec![Move::Release { actor, at_ms }];
            }
        }

        match timer {
            Some(Timer { at_ms, is_cut: true }) => return vec![Move::Tick { at_ms }],
            Some(Timer { at_ms, is_cut: false }) => moves.push(Move::Tick { at_ms }),
            None if moves.is_empty() => moves.extend(self.last_resort()),
            None => {}
        }
        moves
    }

    /// Returns the first end of a pause, of a wait or of an entry.
    fn next_timer(&self, loops: Loops) -> Option<Timer> {
        let timer_of = |id: ActorId| {
            let actor = &self.actors[id];
            if actor.paused_until_ms > self.stores.elapsed_ms {
                return Some(Timer { at_ms: actor.paused_until_ms, is_cut: false });
            }
            if actor.is_parked() {
                return None;
            }
            Some(Timer { at_ms: self.wake_ms(id)?, is_cut: actor.is_cut(loops) })
        };
        let expiry = self.stores.next_deadline().map(|at_ms| Timer { at_ms, is_cut: false });
        self.living().filter_map(timer_of).chain(expiry).min()
    }

    /// Returns true if a move takes the turn from an actor that could go on.
    pub fn is_preemption(&self, next: Move) -> bool {
        let id = match next {
            Move::Linger { .. } => return true,
            Move::Wake { actor, .. } if self.actors[actor].early_wakes >= FREE_WAKES => {
                return true;
            }
            Move::Step(_, fate) if fate.is_cut() => return false,
            Move::Step(actor, _)
            | Move::Wake { actor, .. }
            | Move::Pause { actor: Some(actor), .. } => actor,
            _ => return false,
        };
        id != self.last && self.can_go_on(self.last)
    }

    /// Returns the key that a step reads or writes. A transaction counts for its first key.
    pub fn access_of(&self, step: Move) -> Option<KeyAccess> {
        let Move::Step(actor, _) = step else { return None };
        let call = &self.next_wait(actor).call;
        let key = match &call.operation {
            Operation::Read(key) => key,
            Operation::Write(command) => command.action.keys().next()?,
            _ => return None,
        };
        Some(KeyAccess {
            actor,
            key: mix_bytes(call.store? as u64, key.as_bytes()),
            is_write: matches!(call.operation, Operation::Write(_)),
        })
    }
}
