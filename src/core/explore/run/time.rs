//! How time passes while an actor could go on: in its call, or in a pause.

use super::Run;
use super::kinds::{Move, PAUSE};
use crate::core::explore::call::ActorId;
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
        let usual = || format!("{} or any deadline", seconds(LONG_PAUSE_MS));
        let pause = self.pause_ms_max.map_or_else(usual, seconds);
        format!(
            "a timer within {} can fire during a call, and a pause lasts up to {pause}",
            seconds(self.latency_ms)
        )
    }
}

impl Run {
    pub(super) fn advance_to(&mut self, at_ms: u64) {
        for id in 1..self.actors.len() {
            if !self.can_go_on(id) {
                self.actors[id].ready_ms = at_ms;
            }
        }
        for (store, key) in self.stores.advance_to(at_ms) {
            self.tell(None, Some(store), None, |teller| format!("{} expires", teller.key(&key)));
        }
    }

    /// Returns the timers that can fire before the calls of the ready actors are answered.
    pub(super) fn early_wakes(&self, ready: &[ActorId]) -> Vec<Move> {
        if ready.contains(&self.last) && self.keeps_turn() {
            return Vec::new();
        }
        let since_ms = ready.iter().map(|id| self.actors[*id].ready_ms).min().unwrap_or(0);
        let period = self.stores.elapsed_ms + 1..=since_ms + self.rules.latency_ms;
        let sleepers =
            self.living().filter(|id| self.ready_call(*id).is_none() && !self.is_parked(*id));
        let timers = sleepers.filter_map(|id| Some((Some(id), self.wake_ms(id)?)));
        let deadline = self.stores.next_deadline();
        let last_moment = deadline.map(last_moment_before);
        let timers =
            timers.chain(deadline.into_iter().chain(last_moment).map(|at_ms| (None, at_ms)));
        timers
            .filter(|(_, at_ms)| period.contains(at_ms))
            .map(|(id, at_ms)| Move::Wake(id, at_ms))
            .collect()
    }

    pub(super) fn slow_down(&mut self, until_ms: u64) {
        let time_ms = until_ms - self.stores.elapsed_ms;
        self.tell(None, None, None, |_| {
            format!("{} pass while calls are under way", seconds(time_ms))
        });
        self.advance_to(until_ms);
    }

    /// Returns the times at which something changes that a paused actor may rely on.
    pub(super) fn ends_of_pauses(&self, is_timed: bool) -> Vec<u64> {
        let (now_ms, locks) = (self.stores.elapsed_ms, &self.stores.locks);
        let mut deadlines = Vec::from_iter(self.stores.deadlines());
        let mut ends = Vec::new();
        for id in self.living() {
            ends.extend(self.wake_ms(id).into_iter().chain([self.actors[id].paused_until_ms]));
            let held = (0..locks.len())
                .filter(|it| locks[*it].holder == id && self.stores.end_of_lock(*it).is_none());
            for lock in held {
                deadlines.push(now_ms + locks[lock].life_ms);
                // The holder still has its lock after this pause, which only a clock can notice.
                let last_moment = last_moment_before(now_ms + locks[lock].ttl_ms);
                ends.extend(is_timed.then_some(last_moment));
            }
        }
        ends.extend(deadlines.iter().copied().map(last_moment_before));
        ends.extend(deadlines);
        let longest_ms = self.rules.pause_ms_max;
        ends.extend(is_timed.then_some(now_ms + longest_ms.unwrap_or(LONG_PAUSE_MS)));
        if let Some(longest_ms) = longest_ms {
            ends.iter_mut().for_each(|at_ms| *at_ms = (now_ms + longest_ms).min(*at_ms));
        }
        ends.retain(|at_ms| *at_ms > now_ms);
        ends.sort_unstable();
        ends.dedup();
        ends
    }

    pub(super) fn pause(&mut self, actor: Option<ActorId>, until_ms: u64) {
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
            self.actors[id].ready_ms = until_ms;
        }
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
