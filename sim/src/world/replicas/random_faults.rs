//! Draws random faults for gossip, and for a cluster without Raft.
//!
//! The faults are those of [`crate::faults`], but some are more severe: CRDT replicas work without
//! a majority of the nodes, so they must tolerate especially long partitions, pauses and delays.

use crate::faults::random::{draw_message_fault, draw_slot_fault};
use crate::faults::{Fault, FaultKind, Rates};
use crate::rng::Rng;

/// Faults that restart a node: a plain crash, a lost disk, or a rollback to a backup (`SetBack`).
///
/// The plain crash is listed twice, so that it is picked twice as often.
pub(super) const RESTART_KINDS: [FaultKind; 4] =
    [FaultKind::Crash, FaultKind::Crash, FaultKind::LostDisk, FaultKind::SetBack];
/// Bit in a fault's random seed. If it is set, a node that loses its disk gets a new member id.
const NEW_MEMBER_FLAG: u64 = 0b01;
/// Bit in a fault's random seed. If it is set, the simulator backs up a disk before erasing it.
const KEEP_BACKUP_FLAG: u64 = 0b10;

/// Multiplier that leaves the configured chance of a fault unchanged.
const NORMAL_FAULT_RATE: u32 = 1;
/// Faults that stop nodes from communicating: partitions, pauses, and links that stall (clog).
const OUTAGE_KINDS: [FaultKind; 5] =
    [FaultKind::Partition, FaultKind::OneWay, FaultKind::Bridge, FaultKind::Clog, FaultKind::Pause];
/// Chance that the simulator prolongs a network partition or a process pause, in parts per million.
const LONG_OUTAGE_CHANCE_PER_MILLION: u32 = 300_000;
/// Smallest factor by which a partition or a pause lasts longer than usual.
const LONG_OUTAGE_FACTOR_MIN: u64 = 3;
/// A prolonged network partition or process pause lasts at most this many times its usual duration.
const LONG_OUTAGE_FACTOR_MAX: u64 = 10;
/// Factors by which the simulator scales a clock jump: one in three jumps grows twelvefold.
const CLOCK_JUMP_FACTORS: [i64; 3] = [1, 1, 12];
/// Chance per million that a clock that has jumped is corrected later.
const CLOCK_CORRECTION_PER_MILLION: u32 = 800_000;
/// Shortest time until a clock that has jumped is corrected, in milliseconds.
const CLOCK_CORRECTION_MS_MIN: u64 = 200;
/// Longest time until a clock that has jumped is corrected, in milliseconds.
const CLOCK_CORRECTION_MS_MAX: u64 = 8_000;
/// Chance per million that a delayed or duplicated message arrives especially late.
const LONG_DELAY_PER_MILLION: u32 = 100_000;
/// Factors by which the simulator multiplies a message's delay to make the message very late.
const LONG_DELAY_FACTORS: [u64; 3] = [20, 60, 600];
/// Chance per million that a node crashes right after it has sent a message that will arrive late.
///
/// This tests messages that arrive after their sender has restarted.
const SENDER_CRASH_PER_MILLION: u32 = 20_000;
/// Possible downtimes of a node that crashes right after sending a message, in milliseconds.
const SENDER_DOWNTIMES_MS: [u64; 3] = [10, 20, 50];

/// Picks a random fault for a cluster without Raft, or None.
///
/// Partitions and pauses may last longer than in a Raft cluster, and clocks may jump further.
pub(super) fn draw_crdt_cluster_fault(
    rates: &Rates,
    host_count: u8,
    rng: &mut Rng,
) -> Option<Fault> {
    let fault = draw_raft_cluster_fault(rates, host_count, rng)?;

    if fault.kind == FaultKind::ClockStep {
        return Some(randomize_clock_step(fault, rng));
    }

    let is_long_outage =
        OUTAGE_KINDS.contains(&fault.kind) && rng.chance(LONG_OUTAGE_CHANCE_PER_MILLION);
    if is_long_outage {
        let factor = rng.between(LONG_OUTAGE_FACTOR_MIN, LONG_OUTAGE_FACTOR_MAX);
        return Some(fault.lasting(fault.for_ms * factor));
    }
    Some(fault)
}

/// Picks a random fault, or None, with the same severity as in a Raft cluster.
pub(super) fn draw_raft_cluster_fault(
    rates: &Rates,
    host_count: u8,
    rng: &mut Rng,
) -> Option<Fault> {
    draw_slot_fault(rates, NORMAL_FAULT_RATE, u64::from(host_count), None, rng)
}

/// Varies a clock jump at random: it sometimes gets larger, and is usually undone within seconds.
pub(super) fn randomize_clock_step(jump: Fault, rng: &mut Rng) -> Fault {
    let factor = rng.pick(&CLOCK_JUMP_FACTORS);
    let jump = jump.with_clock_jump_ms(jump.clock_jump_ms() * factor);
    if !rng.chance(CLOCK_CORRECTION_PER_MILLION) {
        return jump;
    }
    let corrected_after_ms = rng.between(CLOCK_CORRECTION_MS_MIN, CLOCK_CORRECTION_MS_MAX);
    jump.lasting(corrected_after_ms)
}

/// Picks a random fault that drops, duplicates or delays one message, or None.
///
/// In rare cases, the fault also crashes the sender while the message is in transit.
pub(super) fn draw_crdt_message_fault(
    rates: &Rates,
    delay_max_us: u64,
    rng: &mut Rng,
) -> Option<Fault> {
    let mut fault = draw_message_fault(rates, NORMAL_FAULT_RATE, rng)?;

    // Sometimes make a duplicated or reordered message very late. The factor is drawn even if it
    // is not used, so that existing seeds keep their faults.
    let has_delay = fault.kind != FaultKind::Drop;
    let is_very_late = has_delay && rng.chance(LONG_DELAY_PER_MILLION);
    let delay_factor = rng.pick(&LONG_DELAY_FACTORS);
    if is_very_late {
        let long_delay_us = (fault.delay_us() * delay_factor).min(delay_max_us);
        fault = fault.with_delay_us(long_delay_us);
    }

    if fault.kind == FaultKind::Reorder && rng.chance(SENDER_CRASH_PER_MILLION) {
        let crash_seed = rng.next();
        let down_ms = rng.pick(&SENDER_DOWNTIMES_MS);
        fault = fault.with_sender_crash(crash_seed, down_ms);
    }
    Some(fault)
}

/// Returns true if the simulator backs up the node's data before this fault erases its disk.
pub(super) const fn takes_backup(disk_loss: Fault) -> bool {
    disk_loss.crash_seed() & KEEP_BACKUP_FLAG != 0
}

/// Returns true if the node gets a new member id after this fault has erased its disk.
pub(super) const fn returns_as_new_member(disk_loss: Fault) -> bool {
    disk_loss.crash_seed() & NEW_MEMBER_FLAG != 0
}

/// Adjusts a fault that restarts a node, so that the node keeps its member id in any case.
pub(super) const fn with_same_member_id(restart: Fault) -> Fault {
    restart.with_crash_seed(restart.crash_seed() & !NEW_MEMBER_FLAG)
}
