//! Read access to a simulated cluster and to the results of its run.

use super::{Host, World};
use crate::choices::Schedule;
use crate::coverage::Coverage;
use crate::trace::{SimTime, Trace};

impl World {
    /// Returns the current simulated time and the number of the current step.
    #[must_use]
    pub const fn time(&self) -> SimTime {
        self.run.time()
    }

    /// Returns the data needed to replay this simulation: its settings and all faults so far.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        self.run.schedule()
    }

    /// Returns the number of faults that were skipped, for example because their node was down.
    #[must_use]
    pub fn skipped(&self) -> usize {
        self.run.choices.skipped()
    }

    /// Returns a hash of all simulated events so far.
    ///
    /// Two simulations with the same seed must have the same hash.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.run.hash
    }

    /// Returns the number of events processed so far.
    #[must_use]
    pub const fn steps(&self) -> u64 {
        self.run.steps
    }

    /// Returns the simulated time in microseconds.
    #[must_use]
    pub const fn now_us(&self) -> u64 {
        self.run.now_us
    }

    /// Returns all simulated computers, including those whose node is not running.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns how often each fault and each rare situation has occurred in this simulation.
    #[must_use]
    pub const fn coverage(&self) -> &Coverage {
        &self.run.coverage
    }

    /// Returns the list of recent events, for failure reports.
    #[must_use]
    pub const fn trace(&self) -> &Trace {
        &self.run.trace
    }
}
