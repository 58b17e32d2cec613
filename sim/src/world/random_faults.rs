//! Chooses random faults for messages, for membership changes and for time slots.
//!
//! To *draw* a fault is to choose it at random. The rates are in faults per million opportunities,
//! and a `rate_factor` multiplies them. The order of the calls to the generator determines the run
//! of each seed.

use super::network::{link, links_between};
use crate::faults::{Fault, FaultKind, Rates};
use crate::rng::Rng;

/// Kinds of faults that the simulator injects at random times.
///
/// If several kinds are due at the same time, only the first in this list is injected.
const SLOT_FAULT_KINDS: &[FaultKind] = &[
    FaultKind::LostMajority,
    FaultKind::Corruption,
    FaultKind::Misdirection,
    FaultKind::LostDisk,
    FaultKind::SetBack,
    FaultKind::CrashAll,
    FaultKind::Add,
    FaultKind::Remove,
    FaultKind::Crash,
    FaultKind::Pause,
    FaultKind::Partition,
    FaultKind::OneWay,
    FaultKind::Bridge,
    FaultKind::Clog,
    FaultKind::SlowLink,
    FaultKind::DiskFull,
    FaultKind::SlowDisk,
    FaultKind::ClockStep,
    FaultKind::ClockDrift,
    FaultKind::Transfer,
    FaultKind::Straggle,
];

/// Probability of one half, per million.
const FIFTY_PERCENT: u32 = 500_000;
/// Probability that a fault affects the leader instead of a random node, per million.
const LEADER_PER_MILLION: u32 = 400_000;
/// Probability that a node crashes again soon after the restart from a crash, per million.
const REPEATED_CRASH_PER_MILLION: u32 = 300_000;
/// Probability that a clock-drift fault resets the clock to the correct rate, in parts per million.
const ZERO_DRIFT_PER_MILLION: u32 = 200_000;
/// Largest error of a clock's rate, in parts per million. The checks of expiry assume this limit.
const DRIFT_PPM_MAX: u64 = 20_000;
/// Maximum delay of a crash that the simulator injects into a membership change, in microseconds.
const JOINT_CRASH_DELAY_MAX_US: u64 = 30_000;
/// Minimum extra delay of a duplicated or reordered message, in microseconds.
const MESSAGE_DELAY_MIN_US: u64 = 200;
/// Maximum extra delay of a duplicated or reordered message, in microseconds.
const MESSAGE_DELAY_MAX_US: u64 = 400_000;

/// Decides at random whether a message is dropped, duplicated or delayed.
pub(crate) fn draw_message_fault(rates: &Rates, rate_factor: u32, rng: &mut Rng) -> Option<Fault> {
    // `rate_factor` makes faults more likely for rare kinds of messages.
    let per_million = |kind| rates.per_million(kind) * rate_factor;
    if rng.chance(per_million(FaultKind::Drop)) {
        return Some(Fault::new(FaultKind::Drop));
    }
    for kind in [FaultKind::Duplicate, FaultKind::Reorder] {
        if rng.chance(per_million(kind)) {
            let delay_us = rng.between(MESSAGE_DELAY_MIN_US, MESSAGE_DELAY_MAX_US);
            return Some(Fault::new(kind).with_delay_us(delay_us));
        }
    }
    None
}

/// Decides at random whether a node crashes in the middle of a membership change.
pub(super) fn draw_joint_configuration_crash(rates: &Rates, rng: &mut Rng) -> Option<Fault> {
    let are_crashes_enabled = rates.per_million(FaultKind::Crash) > 0;
    if !are_crashes_enabled || !rng.chance(FIFTY_PERCENT) {
        return None;
    }
    let delay_us = rng.below(JOINT_CRASH_DELAY_MAX_US);
    let crash_seed = rng.next();
    let down_ms = rng.between(100, 2_000);
    let crash = Fault::new(FaultKind::Crash);
    Some(crash.with_delay_us(delay_us).with_crash_seed(crash_seed).lasting(down_ms))
}

/// Decides at random whether a fault begins now, and returns the fault with its parameters, or None.
pub(crate) fn draw_slot_fault(
    rates: &Rates,
    rate_factor: u32,
    node_count: u64,
    leader: Option<u8>,
    rng: &mut Rng,
) -> Option<Fault> {
    // At most one fault begins in each time slot of a run: the first kind whose chance comes up.
    let kind = *SLOT_FAULT_KINDS
        .iter()
        .find(|kind| rng.chance(rates.per_million(**kind) * rate_factor))?;

    // A fault affects the leader more often than any other node.
    let random_node = draw_node(node_count, rng);
    let node = match leader {
        Some(leader) if rng.chance(LEADER_PER_MILLION) => leader,
        _ => random_node,
    };
    let fault = Fault { node, ..Fault::new(kind) };

    Some(match kind {
        // A partition may be complete, one-way, or leave one node as a bridge between its sides.
        FaultKind::Partition | FaultKind::OneWay | FaultKind::Bridge => {
            let duration_ms = rng.pick(&[300, 1_000, 2_000, 4_000]);
            fault.with_links(draw_cut_links(kind, node_count, node, rng)).lasting(duration_ms)
        }
        // A clogged link holds its messages until the fault ends. A slow link delays each message.
        FaultKind::Clog | FaultKind::SlowLink => {
            let peer = draw_node(node_count, rng);
            let delay_us = rng.between(5_000, 300_000);
            let duration_ms = rng.between(200, 3_000);
            // Affect one link into the peer, and one link out of the peer.
            let link_to_peer = link(node, peer);
            let link_from_peer = link(peer, random_node);
            let links = link_to_peer | link_from_peer;
            fault.with_links(links).with_delay_us(delay_us).lasting(duration_ms)
        }
        _ => draw_host_fault_parameters(fault, rng),
    })
}

/// Adds random parameters to a fault of a process, a disk or a clock.
fn draw_host_fault_parameters(fault: Fault, rng: &mut Rng) -> Fault {
    // `lasting` takes milliseconds: the duration of the fault, or the downtime after a crash.
    match fault.kind {
        FaultKind::Pause => fault.lasting(rng.pick(&[100, 500, 1_500, 4_000])),
        FaultKind::Straggle => fault.lasting(rng.between(10, 500)),
        FaultKind::Crash => {
            let second_crash_delay_us = rng.between(1_000, 400_000);
            let crash = fault.with_crash_seed(rng.next());
            let crash = crash.lasting(rng.pick(&[20, 50, 300, 1_000, 4_000]));
            let is_repeated = rng.chance(REPEATED_CRASH_PER_MILLION);
            if is_repeated { crash.with_second_crash(second_crash_delay_us) } else { crash }
        }
        FaultKind::LostDisk | FaultKind::SetBack => {
            fault.with_crash_seed(rng.next()).lasting(rng.pick(&[50, 300, 1_000, 4_000]))
        }
        FaultKind::Misdirection => {
            let fault = fault.with_wrong_sector(rng.between(1, 30));
            fault.with_crash_seed(rng.next()).lasting(rng.between(100, 1_000))
        }
        FaultKind::CrashAll | FaultKind::Corruption => {
            fault.with_crash_seed(rng.next()).lasting(rng.between(100, 1_500))
        }
        FaultKind::LostMajority => {
            let fault = fault.with_wait_for_election(rng.chance(FIFTY_PERCENT));
            fault.with_crash_seed(rng.next()).lasting(rng.between(100, 1_500))
        }
        FaultKind::DiskFull => fault.lasting(rng.between(200, 3_000)),
        FaultKind::SlowDisk => {
            fault.with_delay_us(rng.between(5_000, 200_000)).lasting(rng.between(500, 5_000))
        }
        FaultKind::ClockStep => fault.with_clock_jump_ms(draw_clock_jump_ms(rng)),
        FaultKind::ClockDrift => fault.with_clock_drift_ppm(draw_clock_drift_ppm(rng)),
        _ => fault,
    }
}

fn draw_node(node_count: u64, rng: &mut Rng) -> u8 {
    u8::try_from(rng.below(node_count)).expect("a world has few nodes")
}

fn draw_clock_jump_ms(rng: &mut Rng) -> i64 {
    let jump_max_ms = rng.pick(&[100, 1_000, 10_000, 3_600_000]);
    let jump_ms = rng.between(1, jump_max_ms).cast_signed();
    let is_forwards = rng.chance(FIFTY_PERCENT);
    if is_forwards { jump_ms } else { -jump_ms }
}

fn draw_clock_drift_ppm(rng: &mut Rng) -> i64 {
    let drift_ppm = rng.between(0, 2 * DRIFT_PPM_MAX).cast_signed() - DRIFT_PPM_MAX.cast_signed();
    if rng.chance(ZERO_DRIFT_PER_MILLION) { 0 } else { drift_ppm }
}

/// Chooses the links that a network partition cuts, as a set with one bit for each link.
fn draw_cut_links(kind: FaultKind, node_count: u64, node: u8, rng: &mut Rng) -> u64 {
    // Split the nodes into two groups. Groups and the returned links are bit sets.
    let all_nodes = (1_u64 << node_count) - 1;
    let isolates_one_node = rng.chance(FIFTY_PERCENT);
    let group = if isolates_one_node { 1 << node } else { rng.between(1, all_nodes) };
    let others = all_nodes & !group;
    match kind {
        // Messages are lost in one of the two directions only.
        FaultKind::OneWay if rng.chance(FIFTY_PERCENT) => links_between(group, others),
        FaultKind::OneWay => links_between(others, group),
        // One node can still reach both sides.
        FaultKind::Bridge => {
            let bridge = 1_u64 << node;
            let left = group & !bridge;
            let right = others & !bridge;
            links_between(left, right) | links_between(right, left)
        }
        _ => links_between(group, others) | links_between(others, group),
    }
}
