//! The moves that are possible in a run, and their effects.
//!
//! A loop that polls would give endless runs, so loops are *cut*. From its third equal call on
//! unchanged stores, an actor goes on without a choice. After 100, it waits for a change, unless
//! nothing else can happen. The last try of a loop that gives up has its choices again.

use std::collections::BTreeMap;

use super::{Actor, Run, STEPS_MAX};
use crate::core::explore::call::{ActorId, Call, Operation};
use crate::core::explore::stores::{Kind, REFUSAL};
use crate::core::explore::story::seconds;
use crate::core::types::error::Error;

pub const FAULTS: [&str; 5] = ["crash", "pause", "error", "unknown", "stale"];
const CRASH: usize = 0;
const PAUSE: usize = 1;
const ERROR: usize = 2;
const UNKNOWN: usize = 3;
const STALE: usize = 4;

const FREE_REPEATS: u32 = 2;
const REPEATS_MAX: u32 = 100;
/// A pause for actors that compare times themselves.
const LONG_PAUSE_MS: u64 = 60_000;
/// Time for a round of a loop that nothing else can end. It may be waiting for the clock.
const SPIN_MS: u64 = 1_000;

#[derive(Clone, Copy, PartialEq)]
pub struct Bounds {
    pub faults: u32,
    /// Limit of the switches away from an actor that could go on.
    pub preemptions: u32,
    /// Which of the [`FAULTS`] are left out.
    pub without: [bool; FAULTS.len()],
}

#[derive(Clone, Copy)]
pub enum Loops<'a> {
    /// Has the number of tries of each call whose loop gives up.
    Cut(&'a BTreeMap<u64, u32>),
    /// For a replay, which may make any move.
    Uncut,
}

/// Times are milliseconds since the start of the run.
#[derive(Clone, Copy, PartialEq)]
pub enum Move {
    Step(ActorId, Fate),
    /// A delayed write arrives.
    Arrive(usize),
    /// All actors wait, so time passes.
    Tick(u64),
    /// One actor, or all, stand still until a time.
    Pause(Option<ActorId>, u64),
}

/// What becomes of a call.
#[derive(Clone, Copy, PartialEq)]
pub enum Fate {
    Answered,
    /// It is answered without a choice, because its loop is cut.
    Forced,
    /// The same after some time, because nothing else can happen.
    Spun,
    CrashBefore,
    CrashAfter,
    Refused,
    AnswerLost,
    RequestLost,
    Delayed,
    /// It misses the write with this number.
    Stale(usize),
}

impl Fate {
    const fn fault(self) -> Option<(usize, &'static str)> {
        Some(match self {
            Self::Answered | Self::Forced | Self::Spun => return None,
            Self::CrashBefore | Self::CrashAfter => (CRASH, "crashes after it"),
            Self::Refused => (ERROR, "refused"),
            Self::AnswerLost => (UNKNOWN, "answer lost"),
            Self::RequestLost => (UNKNOWN, "request lost"),
            Self::Delayed => (UNKNOWN, "request delayed"),
            Self::Stale(_) => (STALE, "stale read"),
        })
    }
}

impl Actor {
    fn repeats(&self) -> u32 {
        self.waits.first().and_then(|wait| self.repeats.get(&wait.name)).copied().unwrap_or(0)
    }

    fn is_cut(&self, loops: Loops) -> bool {
        let (Loops::Cut(tries), repeats) = (loops, self.repeats()) else { return false };
        repeats >= FREE_REPEATS && tries.get(&self.waits[0].name) != Some(&(repeats + 1))
    }
}

impl Run {
    fn living(&self) -> impl Iterator<Item = ActorId> + use<'_> {
        (1..self.actors.len()).filter(|id| !self.actors[*id].has_ended)
    }

    fn can_go_on(&self, id: ActorId) -> bool {
        let actor = &self.actors[id];
        !actor.has_ended
            && actor.paused_until_ms <= self.stores.elapsed_ms
            && actor.repeats() < REPEATS_MAX
            && self.ready_call(id).is_some()
    }

    fn call_of(&self, id: ActorId) -> &Call {
        &self.actors[id].waits[self.ready_call(id).unwrap_or(0)].call
    }

    /// Returns what can happen next, the plainest first. At the end of the run, nothing can.
    pub fn moves(&self, bounds: Bounds, loops: Loops) -> Vec<Move> {
        let mut ready = Vec::from_iter(self.living().filter(|id| self.can_go_on(*id)));
        if let Some(id) = ready.iter().find(|id| self.actors[**id].is_cut(loops)) {
            return vec![Move::Step(*id, Fate::Forced)];
        }
        let arrivals = (0..self.stores.doubts.len())
            .filter(|it| self.stores.doubts[*it].is_delayed)
            .map(Move::Arrive);
        if ready.is_empty() {
            return self.moves_while_all_wait(arrivals.collect(), loops);
        }
        if let Some(index) = ready.iter().position(|id| *id == self.last) {
            ready[..=index].rotate_right(1);
            // Before a look at the clock, only a pause makes a difference.
            let looks = matches!(
                (&self.call_of(self.last).operation, loops),
                (Operation::Now, Loops::Cut(_))
            );
            if looks || self.preemptions >= bounds.preemptions {
                ready.truncate(1);
            }
        }
        let mut moves =
            Vec::from_iter(ready.iter().map(|id| Move::Step(*id, Fate::Answered)).chain(arrivals));
        if matches!(loops, Loops::Uncut) {
            moves.extend(ready.iter().map(|id| Move::Step(*id, Fate::Forced)));
        }
        if self.faults.iter().sum::<u32>() < bounds.faults {
            self.add_faults(&ready, bounds, &mut moves);
        }
        moves
    }

    fn moves_while_all_wait(&self, mut moves: Vec<Move>, loops: Loops) -> Vec<Move> {
        if self.living().next().is_none() {
            return moves;
        }
        let timer = |id: ActorId| match &self.actors[id] {
            actor if actor.paused_until_ms > self.stores.elapsed_ms => {
                Some((actor.paused_until_ms, false))
            }
            actor if actor.repeats() >= REPEATS_MAX => None,
            actor => Some((self.wake_ms(id)?, actor.is_cut(loops))),
        };
        let expiry = self.stores.next_deadline().map(|at_ms| (at_ms, false));
        match self.living().filter_map(timer).chain(expiry).min() {
            Some((at_ms, true)) => return vec![Move::Tick(at_ms)],
            Some((at_ms, false)) => moves.push(Move::Tick(at_ms)),
            None if moves.is_empty() => {
                let looping = self
                    .living()
                    .filter(|id| self.ready_call(*id).is_some() || self.wake_ms(*id).is_some());
                let next = looping.min_by_key(|id| self.actors[*id].repeats());
                moves.extend(next.map(|id| Move::Step(id, Fate::Spun)));
            }
            None => {}
        }
        moves
    }

    fn add_faults(&self, ready: &[ActorId], bounds: Bounds, moves: &mut Vec<Move>) {
        use Fate::*;
        let ends = if bounds.without[PAUSE] { Vec::new() } else { self.ends_of_pauses() };
        moves.extend(ends.iter().map(|at_ms| Move::Pause(None, *at_ms)));
        // Without a timer of the others, the pause of one is an order and a pause of all.
        let has_timer = self.living().any(|id| self.wake_ms(id) > Some(self.stores.elapsed_ms));
        for &id in ready {
            let call = self.call_of(id);
            let is_remote = call
                .store
                .is_some_and(|it| !matches!(self.stores.models[it].kind, Kind::Memory { .. }));
            let fates: &[_] = match call.operation {
                Operation::Now => &[],
                Operation::Write(_) if is_remote => {
                    &[CrashBefore, CrashAfter, Refused, AnswerLost, RequestLost, Delayed]
                }
                Operation::Resolve(_) => {
                    &[CrashBefore, CrashAfter, AnswerLost, RequestLost, Delayed]
                }
                Operation::Read(_) | Operation::List(_) | Operation::Watch(_) if is_remote => {
                    &[CrashBefore, Refused]
                }
                // A lock repeats and resolves its own writes.
                Operation::Write(_) | Operation::Lock { .. } | Operation::Release(_) => {
                    &[CrashBefore, CrashAfter]
                }
                _ => &[CrashBefore],
            };
            let fates = fates.iter().copied().chain(self.stores.unheard(id, call).map(Stale));
            let allowed =
                fates.filter(|fate| fate.fault().is_some_and(|(kind, _)| !bounds.without[kind]));
            moves.extend(allowed.map(|fate| Move::Step(id, fate)));
            moves.extend(
                ends.iter().filter(|_| has_timer).map(|at_ms| Move::Pause(Some(id), *at_ms)),
            );
        }
    }

    /// Returns the times at which something changes that a paused actor may rely on.
    fn ends_of_pauses(&self) -> Vec<u64> {
        let (now_ms, locks) = (self.stores.elapsed_ms, &self.stores.locks);
        let mut ends = Vec::from_iter(self.stores.deadlines());
        for id in self.living() {
            ends.extend(self.wake_ms(id).into_iter().chain([self.actors[id].paused_until_ms]));
            let held = (0..locks.len())
                .filter(|it| locks[*it].holder == id && self.stores.end_of_lock(*it).is_none());
            ends.extend(held.map(|lock| now_ms + locks[lock].life_ms));
        }
        ends.extend(self.is_timed.then_some(now_ms + LONG_PAUSE_MS));
        ends.retain(|at_ms| *at_ms > now_ms);
        ends.sort_unstable();
        ends.dedup();
        ends
    }

    /// Fails if an actor still waits although no move is left.
    pub fn check_all_have_ended(&mut self) {
        let waiting = self
            .living()
            .map(|id| format!("{} waits for ever: {}", self.actors[id].name, self.position_of(id)));
        let message = Vec::from_iter(waiting).join("\n");
        if !message.is_empty() {
            self.fail(message);
        }
    }

    /// Makes a move, and returns the actor that can go on because of it.
    pub fn make(&mut self, next: Move) -> Option<ActorId> {
        let is_choice = !matches!(next, Move::Step(_, Fate::Forced | Fate::Spun) | Move::Tick(_));
        self.length += u64::from(is_choice);
        if let Move::Step(id, _) | Move::Pause(Some(id), _) = next {
            self.preemptions +=
                u32::from(is_choice && id != self.last && self.can_go_on(self.last));
        }
        let mut resumed = None;
        match next {
            Move::Step(id, fate) => resumed = self.step(id, fate).then_some(id),
            Move::Tick(at_ms) => self.advance_to(at_ms),
            Move::Pause(actor, until_ms) => self.pause(actor, until_ms),
            Move::Arrive(number) => {
                let answer = Ok(self.stores.execute_once(number));
                let doubt = &self.stores.doubts[number];
                let call = Call {
                    store: Some(doubt.store),
                    ..Call::local(Operation::Write(doubt.command.clone()))
                };
                let name = self.actors[doubt.actor].name.clone();
                self.tell(None, call.store, None, |teller| {
                    format!(
                        "the write of {name} arrives: {}{}",
                        teller.request(&call, ""),
                        teller.answer(&call, "", &answer)
                    )
                });
            }
        }
        if std::mem::replace(&mut self.counted_changes, self.stores.changes) != self.stores.changes
        {
            self.actors.iter_mut().for_each(|actor| actor.repeats.clear());
        }
        resumed
    }

    fn pause(&mut self, actor: Option<ActorId>, until_ms: u64) {
        self.faults[PAUSE] += 1;
        let pause_ms = until_ms - self.stores.elapsed_ms;
        if self.is_told() {
            let fault = format!(
                "{} for {}",
                if actor.is_some() { "pauses" } else { "all pause" },
                seconds(pause_ms)
            );
            self.tell(actor, None, Some(&fault), |_| String::new());
        }
        for id in actor.map_or(1..self.actors.len(), |id| id..id + 1) {
            self.stores.pause_holder(id, pause_ms);
        }
        match actor {
            Some(id) => self.actors[id].paused_until_ms = until_ms,
            None => self.advance_to(until_ms),
        }
    }

    /// Decides a call of an actor. Returns false if the actor does not go on.
    fn step(&mut self, id: ActorId, fate: Fate) -> bool {
        (self.steps, self.last) = (self.steps + 1, id);
        if self.steps > STEPS_MAX {
            self.fail(format!("{} does not end: {}", self.actors[id].name, self.position_of(id)));
            return false;
        }
        if fate == Fate::Spun {
            self.advance_to(self.wake_ms(id).unwrap_or(0).max(self.stores.elapsed_ms + SPIN_MS));
        }
        let (name, changes) = (self.actors[id].waits[0].name, self.stores.changes);
        let wait = self.take_call(id);
        let answer = match fate {
            Fate::CrashBefore => None,
            Fate::Refused => Some(Err(Error::unavailable(REFUSAL))),
            Fate::Stale(missed) => Some(Ok(self.stores.read_without(id, &wait.call, missed))),
            Fate::AnswerLost | Fate::RequestLost | Fate::Delayed => {
                let (doubt, error) = self.stores.put_in_doubt(id, &wait.call);
                match fate {
                    Fate::AnswerLost => _ = self.stores.execute_once(doubt),
                    Fate::Delayed => self.stores.delay(doubt),
                    _ => {}
                }
                Some(Err(error))
            }
            _ => Some(self.stores.execute(id, &wait.call)),
        };

        let has_written = self.stores.changes != changes;
        let actor = &mut self.actors[id];
        match fate.fault() {
            Some((kind, _)) => self.faults[kind] += 1,
            None => *actor.repeats.entry(name).or_default() += 1,
        }
        let is_cut = matches!(fate, Fate::Forced | Fate::Spun);
        if is_cut && !self.cut_loops.contains(&actor.stack) {
            self.cut_loops.push(actor.stack);
        }
        if !is_cut || has_written {
            self.tell_call(id, &wait.call, answer.as_ref(), fate.fault().map(|(_, text)| text));
        } else if actor.repeats[&name] == FREE_REPEATS + 1 {
            self.tell(Some(id), None, None, |_| "(repeats that)".to_owned());
        }
        if has_written {
            self.record_given_up(id);
        }

        let Some(answer) = answer.filter(|_| fate != Fate::CrashAfter) else {
            self.actors[id].has_ended = true;
            self.stores.pause_holder(id, u64::MAX);
            return false;
        };
        self.deliver(id, wait, answer);
        true
    }

    /// Records the loops that an actor has left although no other has changed a store.
    pub(super) fn record_given_up(&mut self, id: ActorId) {
        let repeats = self.actors[id].repeats.iter().map(|(name, count)| (*name, *count));
        self.given_up
            .extend(repeats.filter(|(_, count)| (FREE_REPEATS + 1..REPEATS_MAX).contains(count)));
    }
}
