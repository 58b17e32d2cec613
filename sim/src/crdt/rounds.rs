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

/// Number of rounds after which the network pattern repeats: one without partitions, then three
/// with.
///
/// A round is the few seconds between two changes of the partitions.
pub(super) const ROUNDS_PER_CYCLE: usize = 4;

/// Returns true if the network partitions of a run change every few seconds.
pub(super) const fn has_shifting_partitions(plan: &Plan) -> bool {
    plan.shift_ms > 0
}

/// Returns the time between two changes of the network partitions, in milliseconds.
pub(super) const fn partition_duration_ms(plan: &Plan) -> u64 {
    plan.shift_ms
}

/// Simulated time, given as a round and a slot. The network partitions change with each round.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundTime {
    /// Number of the round since the start of the run, from 0.
    pub round: usize,
    /// Number of the 100 ms slot within the round, from 0.
    pub slot: u64,
    pub slots_per_round: u64,
}

impl RoundTime {
    /// Converts the number of elapsed 100 ms slots to a round and a slot within that round.
    pub fn new(plan: &Plan, elapsed_slots: u32) -> Self {
        let round_ms = partition_duration_ms(plan);
        let slots_per_round = round_ms * 1_000 / SLOT_US;
        let elapsed_slots = u64::from(elapsed_slots);
        Self {
            round: usize::try_from(elapsed_slots / slots_per_round).expect("fits in usize"),
            slot: elapsed_slots % slots_per_round,
            slots_per_round,
        }
    }

    /// Returns the number of rounds since all members were last connected, from 0 to 3.
    pub const fn round_in_cycle(self) -> usize {
        self.round % ROUNDS_PER_CYCLE
    }

    /// Returns true if the network is partitioned in this round.
    pub const fn is_in_partitioned_round(self) -> bool {
        self.rounds_since_partitions_began().is_some()
    }

    /// Returns true in the first slot after a round in which all members were connected.
    pub fn is_start_of_partitions(self) -> bool {
        self.rounds_since_partitions_began() == Some(0) && self.slot == 0
    }

    /// Returns the number of rounds since the network was partitioned, or None if it is not
    /// partitioned now.
    pub const fn rounds_since_partitions_began(self) -> Option<usize> {
        self.round_in_cycle().checked_sub(1)
    }

    /// Returns the time between two changes of the network partitions, in milliseconds.
    pub const fn round_ms(self) -> u64 {
        self.slots_per_round * (SLOT_US / 1_000)
    }
}
