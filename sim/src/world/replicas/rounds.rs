//! Time structure of runs with shifting partitions.
//!
//! A *round* is the time between two changes of the network partitions. It lasts a few seconds,
//! long enough for replicas to drop tombstones, and consists of *slots* of 100 ms. At most one
//! fault begins in each slot. Four rounds form a *cycle*:
//!
//! 0. All members are connected, and their replicas converge.
//! 1. Each member can reach only one other member, so that the pairs receive different writes.
//! 2. The pairs change. In most cases, a node restarts.
//! 3. The pairs change again. In half of the cases, a node restarts.

use crate::scenario::Plan;
use crate::world::run::SLOT_US;

/// Length of the simulated network's cycle: one connected round, then three partitioned rounds.
pub(super) const ROUNDS_PER_CYCLE: usize = 4;

/// Point in simulated time, counted in rounds of a few seconds and in slots of 100 ms.
///
/// The network partitions change with each round.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundTime {
    /// Number of completed rounds. The network partitions change after each round.
    pub round: usize,
    /// Time since the network partitions last changed, counted in slots of 100 ms.
    pub slot: u64,
    pub slots_per_round: u64,
}

impl RoundTime {
    /// Converts a number of elapsed 100 ms slots to whole rounds and remaining slots.
    pub fn new(plan: &Plan, elapsed_slots: u32) -> Self {
        let slots_per_round = plan.shift_ms * 1_000 / SLOT_US;
        let elapsed_slots = u64::from(elapsed_slots);
        Self {
            round: usize::try_from(elapsed_slots / slots_per_round).expect("fits in usize"),
            slot: elapsed_slots % slots_per_round,
            slots_per_round,
        }
    }

    /// Returns the current position in the network's repeating cycle of four rounds.
    ///
    /// The network is connected in round 0, and partitioned in rounds 1 to 3.
    pub const fn round_in_cycle(self) -> usize {
        self.round % ROUNDS_PER_CYCLE
    }

    /// Returns true if the simulated network is partitioned at this time.
    pub const fn is_in_partitioned_round(self) -> bool {
        self.rounds_since_partitions_began().is_some()
    }

    /// Returns true at the moment when the fully connected network becomes partitioned.
    pub fn is_start_of_partitions(self) -> bool {
        self.rounds_since_partitions_began() == Some(0) && self.slot == 0
    }

    /// Returns how many rounds ago the network became partitioned, or None if it is connected now.
    ///
    /// A round is the few seconds between two changes of the partitions.
    pub const fn rounds_since_partitions_began(self) -> Option<usize> {
        self.round_in_cycle().checked_sub(1)
    }

    /// Returns the time between two changes of the network partitions, in milliseconds.
    pub const fn round_duration_ms(self) -> u64 {
        self.slots_per_round * (SLOT_US / 1_000)
    }
}
