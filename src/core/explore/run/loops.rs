//! Loops that poll. They would give endless runs, so they are *cut*.
//!
//! From its third equal call on unchanged stores, an actor goes on without a choice. The last try of
//! a loop that gives up has its choices again. After a dozen such calls, a *probe* finds out whether the
//! loop ends by itself: a run that counts for nothing, in which time and all other actors stand still.
//! If it does not, the actor is *parked*, and makes a further round only if that may end the loop.

use std::collections::{BTreeMap, BTreeSet};

use super::kinds::{Fate, Move};
use super::{Actor, Run, Stop};
use crate::core::explore::call::ActorId;

pub const FREE_REPEATS: u32 = 2;
const REPEATS_BEFORE_PROBE: u32 = 12;
/// The same for a loop that looks at the clock or varies its sleeps, whose later rounds are less exact.
const REPEATS_MAX: u32 = 100;
/// A loop with more calls counts as endless.
const PROBE_STEPS: u32 = 10_000;
/// A parked loop that looks at the clock lets this part of its age pass in a round.
const AGE_PER_ROUND: u64 = 64;
const ROUND_MS_MAX: u64 = 86_400_000;

#[derive(Default)]
pub struct KnownLoops {
    /// The number of tries of each call whose loop gives up.
    pub tries: BTreeMap<u64, u32>,
    /// What probes have found for an actor and a stack: the round from which the actor is parked.
    parked_from: BTreeMap<(ActorId, u64), u32>,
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
    /// How often it has made each call.
    pub repeats: BTreeMap<u64, u32>,
    /// For each call of an endless loop, the number at which the actor is parked.
    limits: BTreeMap<u64, u32>,
    /// Time of its first look at the clock in a loop that is cut.
    pub watches_since_ms: Option<u64>,
    /// Length of its latest sleep in such a loop.
    pub sleep_ms: u64,
    /// The length and the time of the run when it was last let go.
    released: (u64, u64),
}

impl Rounds {
    /// Returns the first time from `at_ms` on at which a parked loop would not be asleep.
    fn awake_ms(&self, at_ms: u64) -> u64 {
        self.released.1 + (at_ms - self.released.1).next_multiple_of(self.sleep_ms.max(1))
    }
}

pub struct Probe {
    actor: ActorId,
    steps: u32,
    /// The latest step at each stack that has repeated often.
    stacks: BTreeMap<u64, u32>,
    sleeps_ms: BTreeSet<u64>,
}

impl Actor {
    pub(super) fn repeats(&self) -> u32 {
        self.waits
            .first()
            .and_then(|wait| self.rounds.repeats.get(&wait.name))
            .copied()
            .unwrap_or(0)
    }

    pub(super) fn is_cut(&self, loops: Loops) -> bool {
        let (Loops::Cut(known), repeats) = (loops, self.repeats()) else { return false };
        repeats >= FREE_REPEATS && known.tries.get(&self.waits[0].name) != Some(&(repeats + 1))
    }

    fn limit(&self) -> Option<u32> {
        self.rounds.limits.get(&self.waits.first()?.name).copied()
    }
}

impl Run {
    pub(super) fn is_parked(&self, id: ActorId) -> bool {
        self.actors[id].limit().is_some_and(|limit| self.actors[id].repeats() >= limit)
    }

    /// Returns the actor of the latest step with its stack, if it is in a long loop that has no limit.
    fn long_loop(&self) -> Option<(ActorId, u64)> {
        let actor = &self.actors[self.last];
        let least = actor.rounds.watches_since_ms.map_or(REPEATS_BEFORE_PROBE, |_| REPEATS_MAX);
        let is_long = !actor.has_ended && actor.repeats() >= least && actor.limit().is_none();
        is_long.then_some((self.last, actor.stack))
    }

    pub(super) fn parking(&self, loops: Loops) -> Option<Move> {
        let place = self.long_loop()?;
        let is_endless = match loops {
            Loops::Cut(known) => known
                .parked_from
                .get(&place)
                .is_some_and(|it| self.actors[self.last].repeats() >= *it),
            Loops::Uncut => true,
        };
        (is_endless || self.actors[self.last].repeats() > REPEATS_MAX + PROBE_STEPS)
            .then_some(Move::Park(self.last))
    }

    pub(super) fn park(&mut self, id: ActorId) {
        if self.actors[id].rounds.limits.is_empty()
            && self.actors[id].rounds.watches_since_ms.is_some()
        {
            self.tell(Some(id), None, None, |_| {
                "(skips rounds from here on, so it may end 2 % late)".to_owned()
            });
        }
        let actor = &mut self.actors[id];
        actor.rounds.limits.insert(actor.waits[0].name, actor.repeats());
        actor.rounds.released = (self.length, self.stores.elapsed_ms);
    }

    /// Lets all loops start over, because a store has changed. A parked actor first ends its sleep.
    pub(super) fn restart_loops(&mut self) {
        for id in 1..self.actors.len() {
            let is_parked = self.is_parked(id);
            let rounds = std::mem::take(&mut self.actors[id].rounds);
            if is_parked {
                self.actors[id].paused_until_ms = rounds.awake_ms(self.stores.elapsed_ms);
            }
        }
    }

    /// Returns the time of the next round of a parked actor, if that may end its loop. `event_ms` is
    /// the time at which something else happens.
    pub(super) fn next_round_ms(&self, id: ActorId, event_ms: u64) -> Option<u64> {
        let (rounds, now_ms) = (&self.actors[id].rounds, self.stores.elapsed_ms);
        if !self.is_parked(id) {
            return None;
        } else if rounds.released.0 != self.length {
            // Another actor may have set a variable.
            return Some(rounds.awake_ms(now_ms));
        }
        // The steps shrink before the event, so that the loop still ends on the right side of it.
        let at_ms = rounds.released.1;
        let step_ms = at_ms.saturating_sub(rounds.watches_since_ms?) / AGE_PER_ROUND;
        let step_ms =
            step_ms.min(event_ms.saturating_sub(at_ms) / 2).saturating_sub(rounds.sleep_ms);
        let step_ms = step_ms.clamp(u64::from(rounds.sleep_ms == 0), ROUND_MS_MAX);
        Some(rounds.awake_ms(now_ms.max(at_ms + step_ms)))
    }

    pub(super) fn release(&mut self, id: ActorId, at_ms: u64) {
        self.advance_to(at_ms);
        let Rounds { repeats, limits, released, .. } = &mut self.actors[id].rounds;
        limits.iter_mut().for_each(|(name, limit)| *limit = repeats[name] + 1);
        *released = (self.length, at_ms);
    }

    /// Returns the step of a parked actor for when nothing else can happen.
    pub(super) fn last_resort(&self) -> Option<Move> {
        let looping = self
            .living()
            .filter(|id| self.ready_call(*id).is_some() || self.wake_ms(*id).is_some());
        looping.min_by_key(|id| self.actors[*id].repeats()).map(|id| Move::Step(id, Fate::Spun))
    }

    /// Records the loops that an actor has left although no other has changed a store.
    pub(super) fn record_given_up(&mut self, id: ActorId) {
        let Rounds { repeats, limits, .. } = &self.actors[id].rounds;
        let is_counted = |count: u32| {
            count > FREE_REPEATS && (count < REPEATS_BEFORE_PROBE || limits.is_empty())
        };
        self.given_up.extend(
            repeats.iter().map(|(name, count)| (*name, *count)).filter(|it| is_counted(it.1)),
        );
    }

    /// Returns true if the rest of the run is a probe. Starts one at a long loop that is unknown.
    pub fn probes(&mut self, known: &KnownLoops) -> bool {
        if let Some((actor, _)) = self.long_loop().filter(|it| !known.parked_from.contains_key(it))
        {
            self.probe.get_or_insert(Probe {
                actor,
                steps: 0,
                stacks: BTreeMap::new(),
                sleeps_ms: BTreeSet::new(),
            });
        }
        self.probe.is_some()
    }

    /// Answers the next call of the probe's actor, or else stops the run.
    pub fn continue_probe(&mut self) -> Option<ActorId> {
        let (id, long_loop) = (self.probe.as_ref()?.actor, self.long_loop());
        let timer = self.actors[id].waits.iter().position(|wait| wait.until_ms.is_some());
        let (index, probe) = (self.ready_call(id).or(timer), self.probe.as_mut()?);
        probe.stacks.extend(long_loop.map(|(_, stack)| (stack, probe.steps)));
        let is_over = probe.steps == PROBE_STEPS || self.stores.changes != self.counted_changes;
        let Some(index) = index.filter(|_| !is_over && !self.actors[id].has_ended) else {
            self.fail("the probe of a loop is over".to_owned());
            return None;
        };
        probe.steps += 1;
        let actor = &mut self.actors[id];
        *actor.rounds.repeats.entry(actor.waits[0].name).or_default() += 1;
        let wait = actor.waits.remove(index);
        probe.sleeps_ms.extend(wait.call.wait_ms);
        let answer = self.stores.execute(id, &wait.call);
        self.deliver(id, wait, answer);
        Some(id)
    }

    /// Returns true if the run was a probe, and records what it has found.
    pub fn end_probe(&mut self, known: &mut KnownLoops) -> bool {
        let Some(Probe { actor, steps, stacks, sleeps_ms }) = self.probe.take() else {
            return false;
        };
        for (stack, latest) in stacks {
            let is_endless = steps == PROBE_STEPS && latest + REPEATS_MAX > steps;
            let first = if sleeps_ms.len() > 1 { REPEATS_MAX } else { REPEATS_BEFORE_PROBE };
            known.parked_from.entry((actor, stack)).or_insert(if is_endless {
                first
            } else {
                u32::MAX
            });
        }
        !matches!(self.stop, Some(Stop::Invalid(_)))
    }
}
