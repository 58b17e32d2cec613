//! Finds out whether a long loop ends by itself.
//!
//! A *probe* is the rest of a run that counts for nothing. Time and all other actors stand still, and
//! each call of the loop is answered at once. If the actor still loops after thousands of calls, later
//! runs park it.

use std::collections::{BTreeMap, BTreeSet};

use super::Run;
use super::loops::{KnownLoops, Loop, PROBE_STEPS, REPEATS_BEFORE_PROBE, REPEATS_MAX};
use crate::core::explore::call::ActorId;

#[derive(Default)]
pub struct Probe {
    actor: ActorId,
    steps: u32,
    /// The latest step at each stack that has repeated often.
    latest_steps: BTreeMap<u64, u32>,
    /// The lengths of the loop's sleeps.
    sleeps_ms: BTreeSet<u64>,
}

impl Run {
    /// Returns true if the rest of the run is a probe. Starts one at a long loop that is unknown.
    pub fn probes(&mut self, known: &KnownLoops) -> bool {
        if self.probe.is_none()
            && let Some(long_loop) = self.long_loop()
            && !known.parked_from.contains_key(&long_loop)
        {
            self.probe = Some(Probe { actor: long_loop.actor, ..Probe::default() });
        }
        self.probe.is_some()
    }

    /// Answers the next call of the probe's actor, or else stops the run.
    pub fn continue_probe(&mut self) -> Option<ActorId> {
        let id = self.probe.as_ref()?.actor;
        let long_loop = self.long_loop();
        // A sleep ends at once, although no time passes.
        let timer = self.actors[id].waits.iter().position(|wait| wait.until_ms.is_some());
        let next_call = self.ready_call(id).or(timer);

        let probe = self.probe.as_mut()?;
        if let Some(long_loop) = long_loop {
            probe.latest_steps.insert(long_loop.stack, probe.steps);
        }
        let actor = &mut self.actors[id];
        let has_left_loop = actor.has_ended || self.stores.changes != self.counted_changes;
        let index = match next_call {
            Some(index) if !has_left_loop && probe.steps < PROBE_STEPS => index,
            _ => {
                // A failure makes the language abandon the run. No report shows it.
                self.fail("the probe of a loop is over".to_owned());
                return None;
            }
        };

        probe.steps += 1;
        actor.rounds.count(actor.waits[0].name);
        let wait = actor.waits.remove(index);
        probe.sleeps_ms.extend(wait.call.wait_ms);
        let answer = self.stores.execute(id, &wait.call);
        self.deliver(id, wait, answer);
        Some(id)
    }

    /// Records what the run has found if it was a probe. Returns true if the run counts for nothing.
    pub fn end_probe(&mut self, known: &mut KnownLoops) -> bool {
        let Some(probe) = self.probe.take() else { return false };
        // Parking assumes that all rounds take the same time, so a loop that backs off is parked later.
        let varies_sleeps = probe.sleeps_ms.len() > 1;
        let first_parked = if varies_sleeps { REPEATS_MAX } else { REPEATS_BEFORE_PROBE };
        for (stack, latest_step) in probe.latest_steps {
            // The actor may have left this loop for another one.
            let is_endless = probe.steps == PROBE_STEPS && latest_step + REPEATS_MAX > probe.steps;
            let round = if is_endless { first_parked } else { u32::MAX };
            known.parked_from.entry(Loop { actor: probe.actor, stack }).or_insert(round);
        }
        // A wrong use of the scheduler ends the test, even in a probe.
        !self.is_rejected()
    }
}
