//! Loops that poll. They would give endless runs, so they are *cut*.
//!
//! 1. An actor's first two equal calls on unchanged stores have all their choices.
//! 2. From its third such call, the actor goes on without a choice. Only the last try of a loop that
//!    gives up has its choices again.
//! 3. After a dozen such calls, a [probe](super::probe) finds out whether the loop ends by itself.
//! 4. If it does not, the actor is *parked*, and makes a further round only if that may end the loop.
//! 5. When a store changes, all loops start over.

use std::collections::BTreeMap;

use super::kinds::{Fate, Move};
use super::{Actor, Run};
use crate::core::explore::call::{ActorId, Call, Operation};

/// Number of equal calls that have all their choices.
pub const FREE_REPEATS: u32 = 2;
/// Number of equal calls after which a loop is probed.
pub const REPEATS_BEFORE_PROBE: u32 = 12;
/// The same for a loop that looks at the clock or varies its sleeps, whose later rounds are less exact.
pub const REPEATS_MAX: u32 = 100;
/// A loop with more calls in its probe counts as endless.
pub const PROBE_STEPS: u32 = 10_000;
/// A parked loop that looks at the clock lets this part of its age pass in a round.
const AGE_PER_ROUND: u64 = 64;
const ROUND_MS_MAX: u64 = 86_400_000;

/// What earlier runs have found out about the loops of a test.
#[derive(Default)]
pub struct KnownLoops {
    /// The number of tries of each call whose loop gives up, by the name of the call.
    pub tries: BTreeMap<u64, u32>,
    /// The round from which an actor is parked in a loop that was probed. It is `u32::MAX` if the loop ends.
    pub(super) parked_from: BTreeMap<Loop, u32>,
}

/// A loop of one actor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Loop {
    pub actor: ActorId,
    /// Hash of the stack at a call in the loop.
    pub stack: u64,
}

/// A repeated call after which its actor has left the loop, although no store had changed.
pub struct GivenUp {
    pub name: u64,
    pub tries: u32,
}

#[derive(Clone, Copy)]
pub enum Loops<'a> {
    Cut(&'a KnownLoops),
    /// For a replay, which may make any move.
    Uncut,
}

/// The calls of an actor since a store has changed.
#[derive(Default)]
pub struct Rounds {
    /// How often it has made each call, by the name of the call.
    repeats: BTreeMap<u64, u32>,
    /// For each call of an endless loop, the number of repeats at which the actor is parked.
    limits: BTreeMap<u64, u32>,
    /// Time of its first look at the clock in a loop that is cut.
    watches_since_ms: Option<u64>,
    /// Length of its latest sleep in such a loop.
    sleep_ms: u64,
    /// Time at which it was parked, or last released for a round.
    released_ms: u64,
    /// Length of the run at that time.
    released_at_length: u64,
}

impl Rounds {
    pub fn count(&mut self, name: u64) {
        *self.repeats.entry(name).or_default() += 1;
    }

    pub fn repeats_of(&self, name: u64) -> u32 {
        self.repeats.get(&name).copied().unwrap_or(0)
    }

    /// Returns the first time from `at_ms` on at which a parked loop would not be asleep.
    fn awake_ms(&self, at_ms: u64) -> u64 {
        let passed_ms = at_ms - self.released_ms;
        self.released_ms + passed_ms.next_multiple_of(self.sleep_ms.max(1))
    }
}

impl Actor {
    /// Returns how often the actor has already made the call for which it waits.
    fn repeats(&self) -> u32 {
        self.waits.first().map_or(0, |wait| self.rounds.repeats_of(wait.name))
    }

    /// Returns the number of repeats of that call at which the actor is parked, if its loop is endless.
    fn limit(&self) -> Option<u32> {
        self.rounds.limits.get(&self.waits.first()?.name).copied()
    }

    pub(super) fn is_parked(&self) -> bool {
        self.limit().is_some_and(|limit| self.repeats() >= limit)
    }

    /// Returns true if the actor's next call has no choices.
    pub(super) fn is_cut(&self, loops: Loops) -> bool {
        let Loops::Cut(known) = loops else { return false };
        if self.repeats() < FREE_REPEATS {
            return false;
        }
        let is_last_try = known.tries.get(&self.waits[0].name) == Some(&(self.repeats() + 1));
        !is_last_try
    }
}

impl Run {
    /// Records a call that had no choices: the report names its loop, and parking needs its pace.
    pub(super) fn record_cut_call(&mut self, id: ActorId, call: &Call) {
        let actor = &mut self.actors[id];
        match call.operation {
            Operation::Now => {
                actor.rounds.watches_since_ms.get_or_insert(self.stores.elapsed_ms);
            }
            // A timer beside another call is a timeout, which that call may end early.
            Operation::Sleep if actor.waits.is_empty() => {
                actor.rounds.sleep_ms = call.wait_ms.unwrap_or(0);
            }
            _ => {}
        }
        if !self.cut_loops.contains(&actor.stack) {
            self.cut_loops.push(actor.stack);
        }
    }

    /// Returns the loop of the latest step, if it is long and has no limit.
    pub(super) fn long_loop(&self) -> Option<Loop> {
        let actor = &self.actors[self.last];
        let watches_clock = actor.rounds.watches_since_ms.is_some();
        let least = if watches_clock { REPEATS_MAX } else { REPEATS_BEFORE_PROBE };
        let is_long = !actor.has_ended && actor.repeats() >= least && actor.limit().is_none();
        is_long.then_some(Loop { actor: self.last, stack: actor.stack })
    }

    /// Returns the move that parks the actor of the latest step, if its loop is endless.
    pub(super) fn parking(&self, loops: Loops) -> Option<Move> {
        let long_loop = self.long_loop()?;
        let repeats = self.actors[self.last].repeats();
        let is_endless = match loops {
            Loops::Cut(known) => {
                known.parked_from.get(&long_loop).is_some_and(|first| repeats >= *first)
            }
            Loops::Uncut => true,
        };
        // A loop that ended in its probe may still be endless in this run.
        let outlasts_probe = repeats > REPEATS_MAX + PROBE_STEPS;
        (is_endless || outlasts_probe).then_some(Move::Park(self.last))
    }

    pub(super) fn park(&mut self, id: ActorId) {
        let rounds = &self.actors[id].rounds;
        if rounds.limits.is_empty() && rounds.watches_since_ms.is_some() {
            self.tell_remark(id, "(skips rounds from here on, so it may end 2 % late)");
        }
        let actor = &mut self.actors[id];
        actor.rounds.limits.insert(actor.waits[0].name, actor.repeats());
        actor.rounds.released_ms = self.stores.elapsed_ms;
        actor.rounds.released_at_length = self.length;
    }

    /// Returns the time of the next round of a parked actor, if that may end its loop.
    ///
    /// `event_ms` is the time at which something else happens.
    pub(super) fn next_round_ms(&self, id: ActorId, event_ms: u64) -> Option<u64> {
        if !self.actors[id].is_parked() {
            return None;
        }
        let rounds = &self.actors[id].rounds;
        let now_ms = self.stores.elapsed_ms;
        // Another actor may have set a variable.
        if rounds.released_at_length != self.length {
            return Some(rounds.awake_ms(now_ms));
        }

        // Otherwise only the clock can end the loop. The older the loop, the more rounds it skips.
        let age_ms = rounds.released_ms.saturating_sub(rounds.watches_since_ms?);
        // The steps shrink before the event, so that the loop still ends on the right side of it.
        let half_way_ms = event_ms.saturating_sub(rounds.released_ms) / 2;
        let step_ms = (age_ms / AGE_PER_ROUND).min(half_way_ms);
        // The round's own sleep is a part of the step. Without one, time has to pass here.
        let least_ms = u64::from(rounds.sleep_ms == 0);
        let skipped_ms = step_ms.saturating_sub(rounds.sleep_ms).clamp(least_ms, ROUND_MS_MAX);
        Some(rounds.awake_ms(now_ms.max(rounds.released_ms + skipped_ms)))
    }

    /// Lets a parked actor make each call of its loop once more.
    pub(super) fn release(&mut self, id: ActorId, at_ms: u64) {
        self.advance_to(at_ms);
        let rounds = &mut self.actors[id].rounds;
        for (name, limit) in &mut rounds.limits {
            *limit = rounds.repeats[name] + 1;
        }
        rounds.released_ms = at_ms;
        rounds.released_at_length = self.length;
    }

    /// Returns the step of a parked actor for when nothing else can happen.
    pub(super) fn last_resort(&self) -> Option<Move> {
        let can_step = |id: &ActorId| self.ready_call(*id).is_some() || self.wake_ms(*id).is_some();
        let id = self.living().filter(can_step).min_by_key(|id| self.actors[*id].repeats())?;
        Some(Move::Step(id, Fate::Spun))
    }

    /// Lets all loops start over, because a store has changed. A parked actor first ends its sleep.
    pub(super) fn restart_loops(&mut self) {
        for actor in &mut self.actors[1..] {
            if actor.is_parked() {
                actor.paused_until_ms = actor.rounds.awake_ms(self.stores.elapsed_ms);
            }
            actor.rounds = Rounds::default();
        }
    }

    /// Records the loops that an actor has left although no other has changed a store.
    pub(super) fn record_given_up(&mut self, id: ActorId) {
        let rounds = &self.actors[id].rounds;
        for (&name, &tries) in &rounds.repeats {
            // A parked loop has skipped rounds, so its count means nothing.
            let is_exact = tries < REPEATS_BEFORE_PROBE || rounds.limits.is_empty();
            if tries > FREE_REPEATS && is_exact {
                self.given_up.push(GivenUp { name, tries });
            }
        }
    }
}
