//! Names for the parameters of a [`Fault`].
//!
//! A schedule file stores the same few fields for each kind of fault, so the meaning of `set` and
//! `amount` depends on the kind. These methods name the meanings.

use crate::faults::Fault;

impl Fault {
    /// Returns the random seed that decides which unsynced data survives a crash.
    pub(crate) const fn crash_seed(self) -> u64 {
        self.set
    }

    pub(crate) const fn with_crash_seed(self, crash_seed: u64) -> Self {
        Self { set: crash_seed, ..self }
    }

    /// Returns the links that a network fault affects, as a bit set.
    pub(crate) const fn links(self) -> u64 {
        self.set
    }

    pub(crate) const fn with_links(self, links: u64) -> Self {
        Self { set: links, ..self }
    }

    /// Returns the nodes that learn at once that this fault removes a member, as a bit set.
    ///
    /// The other nodes learn of the removal after `for_ms` milliseconds.
    pub(crate) const fn informed_nodes(self) -> u64 {
        self.set
    }

    pub(crate) const fn with_informed_nodes(self, node_bits: u64) -> Self {
        Self { set: node_bits, ..self }
    }

    /// Returns by how many microseconds this fault delays a message or a disk operation.
    ///
    /// For a fault that schedules a crash, this is the time until the crash.
    pub(crate) const fn delay_us(self) -> u64 {
        self.amount.unsigned_abs()
    }

    pub(crate) const fn with_delay_us(self, delay_us: u64) -> Self {
        Self { amount: delay_us.cast_signed(), ..self }
    }

    /// Returns the time from a node's restart to its second crash, in microseconds.
    ///
    /// Returns None if the node crashes only once.
    pub(crate) const fn second_crash_delay_us(self) -> Option<u64> {
        if self.amount > 0 { Some(self.delay_us()) } else { None }
    }

    pub(crate) const fn with_second_crash(self, delay_us: u64) -> Self {
        self.with_delay_us(delay_us)
    }

    pub(crate) const fn without_second_crash(self) -> Self {
        self.with_amount(0)
    }

    /// Returns the number of file operations that succeed before the power fails.
    pub(crate) const fn operations_until_crash(self) -> u64 {
        self.amount.unsigned_abs()
    }

    pub(crate) const fn with_operations_until_crash(self, operation_count: u64) -> Self {
        self.with_amount(operation_count.cast_signed())
    }

    /// Returns the number of the sector in which a misdirected disk write lands.
    pub(crate) const fn wrong_sector(self) -> u64 {
        self.amount.unsigned_abs()
    }

    pub(crate) const fn with_wrong_sector(self, sector: u64) -> Self {
        self.with_amount(sector.cast_signed())
    }

    /// Returns true if this fault waits for an election before it destroys a majority of the disks.
    pub(crate) const fn waits_for_election(self) -> bool {
        self.amount > 0
    }

    pub(crate) const fn with_wait_for_election(self, waits_for_election: bool) -> Self {
        self.with_amount(if waits_for_election { 1 } else { 0 })
    }

    /// Returns true if this fault delays copies of messages, while the originals arrive on time.
    pub(crate) const fn holds_copies(self) -> bool {
        self.amount > 0
    }

    pub(crate) const fn with_held_copies(self) -> Self {
        self.with_amount(1)
    }

    /// Returns how far a wall clock jumps, in milliseconds. A negative jump goes backwards.
    pub(crate) const fn clock_jump_ms(self) -> i64 {
        self.amount
    }

    pub(crate) const fn with_clock_jump_ms(self, jump_ms: i64) -> Self {
        self.with_amount(jump_ms)
    }

    /// Returns the drift of a clock in parts per million: positive if fast, negative if slow.
    pub(crate) const fn clock_drift_ppm(self) -> i64 {
        self.amount
    }

    pub(crate) const fn with_clock_drift_ppm(self, drift_ppm: i64) -> Self {
        self.with_amount(drift_ppm)
    }

    /// Extends a fault that hits a message, so that the sender of the message also crashes.
    ///
    /// The sender restarts after `down_ms`. `crash_seed` decides which unsynced data survives.
    pub(crate) const fn with_sender_crash(self, crash_seed: u64, down_ms: u64) -> Self {
        self.with_crash_seed(crash_seed).lasting(down_ms)
    }

    /// Returns true if this message fault also crashes the sender, for `for_ms` milliseconds.
    pub(crate) const fn crashes_sender(self) -> bool {
        self.for_ms > 0
    }

    /// Returns a cheap hash of the fault. The simulator compares hashes to check its determinism.
    pub(crate) const fn fingerprint(self) -> u64 {
        self.set ^ self.for_ms
    }

    /// Returns how long the fault lasts, or how long a crashed node stays down, in microseconds.
    pub(crate) const fn duration_us(self) -> u64 {
        self.for_ms * 1_000
    }
}
