//! The clock that actors read.
//!
//! Stores and timers count milliseconds, and their time passes only in moves. A real clock never stands
//! still, so each call also takes a microsecond. These microseconds are the *fraction* of the time.
//!
//! 1. A reading is later than each reading before the latest call, by whichever actor.
//! 2. The stores catch up before their next call, so their time is a reading rounded down.
//! 3. A wait is never shorter than its length.

use super::{Run, Wait};
use crate::core::explore::call::{ActorId, Call, Operation};

impl Run {
    /// Lets a microsecond pass.
    fn move_clock(&mut self) {
        // A probe asks whether a loop ends while the time stands still.
        if self.probe.is_none() {
            self.stores.fraction_us += 1;
        }
    }

    /// Moves the clock to the end of a call that is being answered.
    pub(super) fn end_call(&mut self, wait: &Wait) {
        if wait.until_ms == Some(self.stores.elapsed_ms) {
            self.stores.fraction_us = self.stores.fraction_us.max(wait.fraction_us);
        }
        self.move_clock();
        self.places_of_readings.clear();
    }

    /// Precedes a reading that is no call, such as one of the body. `place` names its line.
    ///
    /// Only a repeated reading moves the clock. A library may read the clock at its first use alone,
    /// and the later times must still be the same in each run.
    pub fn read_clock_without_call(&mut self, place: String) {
        if !self.places_of_readings.insert(place) {
            self.move_clock();
        }
    }

    /// Returns the time that the stores have to reach, if the fraction has grown to a millisecond.
    pub(super) fn overdue_ms(&self) -> Option<u64> {
        let clock_ms = self.stores.elapsed_us() / 1_000;
        (clock_ms > self.stores.elapsed_ms).then_some(clock_ms)
    }

    /// Returns true if an actor is about to read the clock.
    pub(super) fn reads_clock(&self, id: ActorId) -> bool {
        matches!(self.call_of(id).operation, Operation::Now)
    }

    /// Returns true if only a pause can precede the next step of the latest actor, which must be ready.
    ///
    /// Readings in a row count as one, because libraries make many, and each choice multiplies the runs.
    pub(super) fn keeps_turn(&self) -> bool {
        self.has_just_read_clock && self.reads_clock(self.last)
    }

    /// Returns true if a call is a library's reading of the clock, which a story may leave out.
    pub(super) fn is_library_reading(&self, id: ActorId, call: &Call) -> bool {
        self.actors[id].site.is_in_library && matches!(call.operation, Operation::Now)
    }

    /// Returns true if time has passed since an actor's previous reading, or if others have just interrupted it.
    pub(super) fn reading_matters(&self, id: ActorId) -> bool {
        let actor = &self.actors[id];
        let has_time_passed = actor.told_clock_ms != self.stores.elapsed_ms;
        let is_interrupted = actor.is_in_story && self.last_in_story != Some(id);
        has_time_passed || is_interrupted
    }
}
