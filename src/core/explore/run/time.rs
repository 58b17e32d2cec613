//! How time passes while an actor could go on: in its call, or in a pause.
//!
//! Time has endlessly many values, but only a few make a difference: those at which a timer fires or an
//! entry expires, and the last moment before an expiry. Each move ends at one of them.

use super::Run;
use super::kinds::{Fault, Move};
use crate::core::explore::call::ActorId;
use crate::core::explore::stores::Expired;
use crate::core::explore::story::seconds;

/// A pause for actors that compare times themselves.
const LONG_PAUSE_MS: u64 = 60_000;

/// The options that also hold in a replay.
#[derive(Clone, Copy, Default)]
pub struct Rules {
    /// Longest time that a call takes without a fault.
    pub latency_ms: u64,
    pub pause_ms_max: Option<u64>,
}

impl Rules {
    pub fn in_words(self) -> String {
        let latency = seconds(self.latency_ms);
        let pause = match self.pause_ms_max {
            Some(pause_ms) => seconds(pause_ms),
            None => format!("{} or any deadline", seconds(LONG_PAUSE_MS)),
        };
        format!("a timer within {latency} can fire during a call, and a pause lasts up to {pause}")
    }
}

impl Run {
    pub(super) fn advance_to(&mut self, at_ms: u64) {
        // The latency of a call counts from the time at which it can be answered.
        for id in 1..self.actors.len() {
            if !self.can_go_on(id) {
                self.actors[id].ready_ms = at_ms;
            }
        }
        for Expired { store, key } in self.stores.advance_to(at_ms) {
            self.tell_event(Some(store), |teller| format!("{} expires", teller.key(&key)));
        }
    }

    /// Returns the timers that can fire before the calls of the ready actors are answered.
    pub(super) fn early_wakes(&self, ready: &[ActorId]) -> Vec<Move> {
        if ready.contains(&self.last) && self.keeps_turn() {
            return Vec::new();
        }
        // The call that has been ready for longest must end within the latency.
        let since_ms = ready.iter().map(|id| self.actors[*id].ready_ms).min().unwrap_or(0);
        let period = self.stores.elapsed_ms + 1..=since_ms + self.rules.latency_ms;

        let mut wakes = Vec::new();
        for actor in self.living() {
            let is_asleep = self.ready_call(actor).is_none() && !self.actors[actor].is_parked();
            if is_asleep
                && let Some(at_ms) = self.wake_ms(actor)
                && period.contains(&at_ms)
            {
                wakes.push(Move::Wake { actor, at_ms });
            }
        }
        if let Some(deadline_ms) = self.stores.next_deadline() {
            for at_ms in [deadline_ms, last_moment_before(deadline_ms)] {
                if period.contains(&at_ms) {
                    wakes.push(Move::Linger { at_ms });
                }
            }
        }
        wakes
    }

    /// Lets the calls of the ready actors take until a time.
    pub(super) fn slow_down(&mut self, until_ms: u64) {
        let time_ms = until_ms - self.stores.elapsed_ms;
        self.tell_event(None, |_| format!("{} pass while calls are under way", seconds(time_ms)));
        self.advance_to(until_ms);
    }

    /// Returns the times at which something changes that a paused actor may rely on.
    ///
    /// With `is_timed`, an actor may notice a pause by its clock alone.
    pub(super) fn ends_of_pauses(&self, is_timed: bool) -> Vec<u64> {
        let now_ms = self.stores.elapsed_ms;
        let mut deadlines: Vec<_> = self.stores.deadlines().collect();
        let mut ends = Vec::new();
        for id in self.living() {
            ends.extend(self.wake_ms(id));
            ends.push(self.actors[id].paused_until_ms);
            for lock in self.stores.locks_held_by(id) {
                let lock = &self.stores.locks[lock];
                // The entry gets this deadline when the pause begins.
                deadlines.push(now_ms + lock.life_ms);
                // The holder still has its lock after this pause, which only a clock can notice.
                if is_timed {
                    ends.push(last_moment_before(now_ms + lock.ttl_ms));
                }
            }
        }
        for deadline_ms in deadlines {
            ends.extend([last_moment_before(deadline_ms), deadline_ms]);
        }
        if is_timed {
            ends.push(now_ms + self.rules.pause_ms_max.unwrap_or(LONG_PAUSE_MS));
        }

        if let Some(longest_ms) = self.rules.pause_ms_max {
            for at_ms in &mut ends {
                *at_ms = (now_ms + longest_ms).min(*at_ms);
            }
        }
        ends.retain(|at_ms| *at_ms > now_ms);
        ends.sort_unstable();
        ends.dedup();
        ends
    }

    /// Lets one actor, or else all, stand still until a time.
    pub(super) fn pause(&mut self, actor: Option<ActorId>, until_ms: u64) {
        self.faults[Fault::Pause] += 1;
        let pause_ms = until_ms - self.stores.elapsed_ms;
        let verb = if actor.is_some() { "pauses" } else { "all pause" };
        self.tell_fault(actor, || format!("{verb} for {}", seconds(pause_ms)));

        let paused = match actor {
            Some(id) => id..id + 1,
            None => 1..self.actors.len(),
        };
        for id in paused {
            self.stores.pause_holder(id, pause_ms);
            self.actors[id].ready_ms = until_ms;
        }
        // During the pause of one actor, the others go on, and time passes in their moves.
        match actor {
            Some(id) => self.actors[id].paused_until_ms = until_ms,
            None => self.advance_to(until_ms),
        }
    }
}

/// Returns the last time at which an entry with this deadline exists.
///
/// Code that rounds the remaining time to live gets 0 there, which means for ever.
const fn last_moment_before(deadline_ms: u64) -> u64 {
    deadline_ms.saturating_sub(1)
}
