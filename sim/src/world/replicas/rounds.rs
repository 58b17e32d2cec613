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
use crate::world::SLOT_US;

/// Number of rounds in one cycle of the simulated network. A round lasts a few seconds.
///
/// The network is connected in the first round, and partitioned differently in each of the other
/// three.
pub(super) const ROUNDS_PER_CYCLE: usize = 4;

/// Returns true if the network partitions of a run change every few seconds.
pub(super) const fn has_shifting_partitions(plan: &Plan) -> bool {
    plan.shift_ms > 0
}

/// Returns the length of a round in milliseconds. The network partitions shift after each round.
pub(super) const fn round_duration_ms(plan: &Plan) -> u64 {
    plan.shift_ms
}

/// Point in simulated time, counted in rounds of a few seconds and in slots of 100 ms.
///
/// The network partitions change with each round.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundTime {
    /// Number of the current round, from 0. A round is the time between two changes of the
    /// partitions.
    pub round: usize,
    /// Time since the network partitions last changed, counted in slots of 100 ms.
    pub slot: u64,
    pub slots_per_round: u64,
}

impl RoundTime {
    /// Splits the elapsed time into whole rounds and the remaining 100 ms slots.
    ///
    /// A round is the few seconds between two changes of the network partitions.
    pub fn new(plan: &Plan, elapsed_slots: u32) -> Self {
        let round_ms = round_duration_ms(plan);
        let slots_per_round = round_ms * 1_000 / SLOT_US;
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

    /// Returns the length of a round in milliseconds. The network partitions change after each
    /// round.
    pub const fn round_duration_ms(self) -> u64 {
        self.slots_per_round * (SLOT_US / 1_000)
    }
}
