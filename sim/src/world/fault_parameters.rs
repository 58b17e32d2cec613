//! Names for the parameters of a [`Fault`].
//!
//! A schedule file stores the same few fields for each kind of fault, so the meaning of `set` and
//! `amount` depends on the kind. These methods name the meanings.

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

    /// Returns how long after its restart a crashed node crashes again, in microseconds, or None if
    /// the node crashes only once.
    pub(super) const fn second_crash_delay_us(self) -> Option<u64> {
        if self.amount > 0 { Some(self.delay_us()) } else { None }
    }

    pub(super) const fn with_second_crash(self, delay_us: u64) -> Self {
        self.with_delay_us(delay_us)
    }

    pub(super) const fn without_second_crash(self) -> Self {
        self.with_amount(0)
    }

    /// Returns the number of file operations that succeed before the power fails.
    pub(super) const fn operations_until_crash(self) -> u64 {
        self.amount.unsigned_abs()
    }

    pub(super) const fn with_operations_until_crash(self, operation_count: u64) -> Self {
        self.with_amount(operation_count.cast_signed())
    }

    /// Returns the number of the sector in which a misdirected write lands.
    pub(super) const fn wrong_sector(self) -> u64 {
        self.amount.unsigned_abs()
    }

    pub(super) const fn with_wrong_sector(self, sector: u64) -> Self {
        self.with_amount(sector.cast_signed())
    }

    /// Returns true if the loss of a majority of disks is to occur during the next election.
    pub(super) const fn waits_for_election(self) -> bool {
        self.amount > 0
    }

    pub(super) const fn with_wait_for_election(self, waits_for_election: bool) -> Self {
        self.with_amount(if waits_for_election { 1 } else { 0 })
    }

    /// Returns a digest of the fault's parameters, for the hash that compares two runs.
    pub(super) const fn fingerprint(self) -> u64 {
        let Self { set: links_or_seed, for_ms: duration_ms, .. } = self;
        links_or_seed ^ duration_ms
    }

    /// Returns how long the fault lasts, or how long a crashed node stays down, in microseconds.
    pub(super) const fn duration_us(self) -> u64 {
        self.for_ms * 1_000
    }
}
