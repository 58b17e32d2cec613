//! The clock that actors read.
//!
//! Stores and timers count milliseconds, and their time passes only in moves. A real clock never stands
//! still, so each call also takes a microsecond. These microseconds are the *fraction* of the time.
//!
//! 1. A reading is later than each reading before the latest call, by whichever actor.
//! 2. The stores catch up before their next call, so their time is a reading rounded down.
//! 3. A wait is never shorter than its length.

use super::{Run, Wait};
use crate::core::explore::call::ActorId;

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
        self.next_wait(id).call.reads_clock()
    }

    /// Returns true if only a pause can precede the next step of the latest actor, which must be ready.
    ///
    /// Readings in a row count as one, because libraries make many, and each choice multiplies the runs.
    pub(super) fn keeps_turn(&self) -> bool {
        self.has_just_read_clock && self.reads_clock(self.last)
    }
}
