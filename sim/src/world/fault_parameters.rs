//! Names for the parameters of a [`Fault`].
//!
//! A schedule file stores the same few fields for each kind of fault, so the meaning of `set` and
//! `amount` depends on the kind. These methods name the common meanings.

use crate::faults::Fault;

impl Fault {
    /// Returns the seed that decides which unsynced data survives a crash.
    pub(super) const fn crash_seed(self) -> u64 {
        self.set
    }

    pub(super) const fn with_crash_seed(self, crash_seed: u64) -> Self {
        Self { set: crash_seed, ..self }
    }

    /// Returns the links that a network fault affects, as a bit set.
    pub(super) const fn links(self) -> u64 {
        self.set
    }

    pub(super) const fn with_links(self, links: u64) -> Self {
        Self { set: links, ..self }
    }

    /// Returns the delay of a message, of a disk operation or of a crash, in microseconds.
    pub(super) const fn delay_us(self) -> u64 {
        self.amount.unsigned_abs()
    }

    pub(super) const fn with_delay_us(self, delay_us: u64) -> Self {
        Self { amount: delay_us.cast_signed(), ..self }
    }

    /// Returns how long the fault lasts, or how long a crashed node stays down, in microseconds.
    pub(super) const fn duration_us(self) -> u64 {
        self.for_ms * 1_000
    }
}
