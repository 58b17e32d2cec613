//! What each move does to a run.

use super::kinds::{Fate, Move};
use super::{Run, Wait};
use crate::core::explore::call::{ActorId, Answer, Call, DoubtId, Reply};

/// Calls of all actors after which they count as endless.
const STEPS_MAX: u64 = 10_000;
/// The calls of a loop that is cut count for this much less.
const FORCED_STEPS_PER_STEP: u64 = 5;
/// Time for a round of a loop when nothing else can happen.
const SPIN_MS: u64 = 1_000;

impl Run {
    /// Makes a move, and returns the actor that can go on because of it.
    pub fn make(&mut self, next: Move) -> Option<ActorId> {
        // These depend on the state before the move.
        self.length += u64::from(next.is_choice());
        self.preemptions += u32::from(self.is_preemption(next));
        self.has_just_read_clock = matches!(next, Move::Step(id, _) if self.reads_clock(id));

        let mut resumed = None;
        match next {
            Move::Step(id, fate) => resumed = self.step(id, fate),
            Move::Arrive(doubt) => self.arrive(doubt),
            Move::Tick { at_ms } => self.advance_to(at_ms),
            Move::Wake { actor, at_ms } => {
                self.actors[actor].early_wakes += 1;
                self.slow_down(at_ms);
                resumed = self.step(actor, Fate::Answered);
            }
            Move::Linger { at_ms } => self.slow_down(at_ms),
            Move::Park(id) => self.park(id),
            Move::Release { actor, at_ms } => self.release(actor, at_ms),
            Move::Pause { actor, until_ms } => self.pause(actor, until_ms),
            Move::Prove { holder, has_proof } => self.prove(holder, has_proof),
        }

        if self.counted_changes != self.stores.changes {
            self.counted_changes = self.stores.changes;
            self.restart_loops();
        }
        resumed
    }

    /// Ends a call of an actor. Returns the actor, unless it does not go on.
    fn step(&mut self, id: ActorId, fate: Fate) -> Option<ActorId> {
        self.last = id;
        self.steps += 1;
        self.forced_steps += u64::from(fate == Fate::Forced);
        let free_steps = self.steps - self.forced_steps;
        if free_steps + self.forced_steps / FORCED_STEPS_PER_STEP > STEPS_MAX {
            self.fail(format!("{} does not end: {}", self.actors[id].name, self.position_of(id)));
            return None;
        }
        if fate == Fate::Spun {
            let next_round_ms = self.stores.elapsed_ms + SPIN_MS;
            self.advance_to(self.wake_ms(id).unwrap_or(0).max(next_round_ms));
        }

        // The oldest call names the round of a loop, whichever call ends: a watch, or else its timer.
        let name = self.actors[id].waits[0].name;
        let changes_before = self.stores.changes;
        let wait = self.take_call_for(id, fate);
        let answer = self.decide(id, &wait.call, fate);
        let has_written = self.stores.changes != changes_before;

        // A call with a fault is no repetition, because its actor learns something new.
        match fate.fault() {
            Some(fault) => self.faults[fault] += 1,
            None => self.actors[id].rounds.count(name),
        }
        if fate.is_cut() {
            self.record_cut_call(id, &wait.call);
        }
        if fate.is_cut() && !has_written {
            self.tell_repetition(id, &wait.call, name);
        } else {
            self.tell_step(id, &wait.call, answer.as_ref(), fate);
        }
        if has_written {
            self.record_given_up(id);
        }

        match answer {
            Some(answer) if fate != Fate::CrashAfter => {
                self.deliver(id, wait, answer);
                Some(id)
            }
            _ => {
                self.crash(id);
                None
            }
        }
    }

    /// Takes the call that a fate ends from those of an actor.
    fn take_call_for(&mut self, id: ActorId, fate: Fate) -> Wait {
        match fate {
            Fate::Lagging => self.take_timer(id),
            // A holder can also crash while it waits.
            Fate::CrashBefore if self.ready_call(id).is_none() => self.actors[id].waits.remove(0),
            _ => self.take_call(id),
        }
    }

    /// Waits for the timeout of an actor's watch, and returns the timer.
    fn take_timer(&mut self, id: ActorId) -> Wait {
        let timeout_ms = self.wake_ms(id).expect("only a watch with a timeout lags");
        if timeout_ms > self.stores.elapsed_ms {
            self.slow_down(timeout_ms);
        }
        let waits = &mut self.actors[id].waits;
        let index = waits.iter().position(|wait| wait.until_ms == Some(timeout_ms));
        waits.remove(index.expect("the timeout is that of a wait"))
    }

    /// Lets the store do its part of a call. Returns the answer, or None if the actor crashes before.
    fn decide(&mut self, id: ActorId, call: &Call, fate: Fate) -> Option<Answer> {
        let stores = &mut self.stores;
        Some(match fate {
            Fate::CrashBefore => return None,
            Fate::Answered | Fate::Forced | Fate::Spun | Fate::CrashAfter => {
                stores.execute(id, call)
            }
            Fate::Refused(kind) => Err(stores.refusal(call, kind)),
            Fate::AnswerLost(kind) => {
                let doubt = stores.put_in_doubt(id, call);
                stores.execute_once(doubt);
                Err(stores.unknown_outcome(doubt, kind))
            }
            Fate::RequestLost(kind) => {
                let doubt = stores.put_in_doubt(id, call);
                Err(stores.unknown_outcome(doubt, kind))
            }
            Fate::Delayed(kind) => {
                let doubt = stores.put_in_doubt(id, call);
                stores.delay(doubt);
                Err(stores.unknown_outcome(doubt, kind))
            }
            Fate::Stale(missed) => Ok(stores.read_without(id, call, missed)),
            Fate::BeforeExpiry => Ok(stores.read_before_expiry(call)),
            // The call is the timer of the watch.
            Fate::Lagging => Ok(Reply::Done),
        })
    }

    fn crash(&mut self, id: ActorId) {
        self.actors[id].has_ended = true;
        self.stores.pause_holder(id, u64::MAX);
        // The next move decides what the waiters for its locks can prove.
        self.crashed_holder = self.stores.has_lock_that_passes_on(id).then_some(id);
    }

    /// Lets the locks of a crashed holder pass on at once, or else leaves them until they expire.
    fn prove(&mut self, holder: ActorId, has_proof: bool) {
        self.crashed_holder = None;
        if has_proof {
            self.stores.ended_holders.push(holder);
            let name = self.actors[holder].name.clone();
            self.tell_event(None, |_| format!("the locks of {name} can pass on at once"));
        }
    }

    fn arrive(&mut self, doubt: DoubtId) {
        let reply = self.stores.execute_once(doubt);
        self.tell_arrival(doubt, reply);
    }
}
