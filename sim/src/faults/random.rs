//! Chooses random faults for messages, for membership changes and for time slots.
//!
//! To *draw* a fault is to choose it at random. The rates are in faults per million opportunities,
//! and a `rate_factor` multiplies them. The order of the calls to the generator determines the run
//! of each seed.

use super::links::{link, links_between};
use super::{Aim, Fault, FaultKind, Rates};
use crate::rng::Rng;

/// Kinds of faults that can begin in a time slot. A slot is a short interval of simulated time.
///
/// In each slot, the simulator tries the kinds in this order, and injects at most one fault.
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

/// Probability of 50%, in parts per million.
const FIFTY_PERCENT: u32 = 500_000;
/// Probability that a fault affects the leader instead of a random node, per million.
const LEADER_AS_VICTIM_PER_MILLION: u32 = 400_000;
/// Probability, in parts per million, that a crashed node crashes again soon after its restart.
const REPEATED_CRASH_PER_MILLION: u32 = 300_000;
/// Probability that a fault of [`Aim::LongOutages`] is long, in parts per million.
const LONG_OUTAGE_PER_MILLION: u32 = 250_000;
/// Probability that a clock-drift fault resets the clock to the correct rate, in parts per million.
const ZERO_DRIFT_PER_MILLION: u32 = 200_000;
/// Maximum drift of a simulated clock, in parts per million: it runs up to 2% fast or slow.
///
/// The simulator relies on this limit when it checks that keys expire on time.
const DRIFT_PPM_MAX: u64 = 20_000;
/// Maximum time from the start of a membership change to an injected crash, in microseconds.
const MEMBERSHIP_CRASH_DELAY_MAX_US: u64 = 30_000;
/// Minimum extra delay of a duplicated or reordered message, in microseconds.
const MESSAGE_DELAY_MIN_US: u64 = 200;
/// Maximum extra delay of a duplicated or reordered message, in microseconds.
const MESSAGE_DELAY_MAX_US: u64 = 400_000;

/// Decides at random whether a message is dropped, duplicated or delayed.
pub(crate) fn draw_message_fault(rates: &Rates, rate_factor: u32, rng: &mut Rng) -> Option<Fault> {
    // `rate_factor` makes faults more likely for rare kinds of messages.
    if rng.chance(rates.per_million(FaultKind::Drop) * rate_factor) {
        return Some(Fault::new(FaultKind::Drop));
    }
    for kind in [FaultKind::Duplicate, FaultKind::Reorder] {
        if rng.chance(rates.per_million(kind) * rate_factor) {
            let delay_us = rng.between(MESSAGE_DELAY_MIN_US, MESSAGE_DELAY_MAX_US);
            return Some(Fault::new(kind).with_delay_us(delay_us));
        }
    }
    None
}

/// Decides at random whether a node crashes in the middle of a membership change.
pub(crate) fn draw_crash_during_membership_change(rates: &Rates, rng: &mut Rng) -> Option<Fault> {
    // We're called when a node has just begun a membership change. That phase is too short for
    // ordinary random crashes to hit it often, so we crash the node in half of the cases.
    let are_crashes_enabled = rates.per_million(FaultKind::Crash) > 0;
    if !are_crashes_enabled || !rng.chance(FIFTY_PERCENT) {
        return None;
    }

    // The delay is short, so that the change is probably still in progress. The crash seed decides
    // which unsynced data survives the crash.
    let delay_us = rng.below(MEMBERSHIP_CRASH_DELAY_MAX_US);
    let crash_seed = rng.next();
    let down_ms = rng.between(100, 2_000);
    let crash = Fault::new(FaultKind::Crash);
    Some(crash.with_delay_us(delay_us).with_crash_seed(crash_seed).lasting(down_ms))
}

/// Decides at random whether a fault begins in the current time slot (a short interval of the run).
pub(crate) fn draw_slot_fault(
    rates: &Rates,
    rate_factor: u32,
    node_count: u64,
    leader: Option<u8>,
    rng: &mut Rng,
) -> Option<Fault> {
    // Roll the dice for each kind of fault in turn, and stop at the first hit.
    let is_hit = |kind: &FaultKind| rng.chance(rates.per_million(*kind) * rate_factor);
    let kind = SLOT_FAULT_KINDS.iter().copied().find(is_hit)?;

    // Choose the victim: often the leader, whose faults matter most, and otherwise a random node.
    let random_node = draw_node(node_count, rng);
    let victim = match leader {
        Some(leader) if rng.chance(LEADER_AS_VICTIM_PER_MILLION) => leader,
        _ => random_node,
    };
    let fault = Fault { node: victim, ..Fault::new(kind) };

    // Choose the remaining parameters, which depend on the kind of fault.
    let fault = match kind {
        // These faults are three kinds of network partition.
        FaultKind::Partition | FaultKind::OneWay | FaultKind::Bridge => {
            let duration_ms = rng.pick(&[300, 1_000, 2_000, 4_000]);
            let links = draw_links_to_cut(kind, node_count, victim, rng);
            fault.with_links(links).lasting(duration_ms)
        }
        // These faults delay the messages on a link.
        FaultKind::Clog | FaultKind::SlowLink => draw_delay_parameters(fault, node_count, rng),
        _ => draw_host_fault_parameters(fault, rng),
    };
    let is_long = rates.aim == Aim::LongOutages && rng.chance(LONG_OUTAGE_PER_MILLION);
    Some(if is_long && fault.for_ms > 0 {
        fault.lasting(rng.between(5_000, 25_000))
    } else {
        fault
    })
}

/// Decides at random whether a node falls behind while it saves a snapshot.
pub(crate) fn draw_fault_during_save(node: u8, node_count: u64, rng: &mut Rng) -> Option<Fault> {
    let (own, others) = (1 << node, ((1 << node_count) - 1) & !(1 << node));
    let fault = if rng.chance(60_000) {
        Fault::new(FaultKind::OneWay).with_links(links_between(others, own))
    } else if rng.chance(20_000) {
        Fault::new(FaultKind::SlowDisk).with_delay_us(rng.between(500_000, 2_000_000))
    } else {
        return None;
    };
    Some(fault.at(node).lasting(rng.between(2_000, 4_000)))
}

/// Chooses random links, a random delay and a random duration for a fault that delays messages.
fn draw_delay_parameters(fault: Fault, node_count: u64, rng: &mut Rng) -> Fault {
    // The fault affects both directions between the faulty node and one of its peers.
    let peer = draw_peer(fault.node, node_count, rng).unwrap_or(fault.node);
    let links = link(fault.node, peer) | link(peer, fault.node);
    let delay_us = rng.between(5_000, 300_000);
    let duration_ms = rng.between(200, 3_000);
    fault.with_links(links).with_delay_us(delay_us).lasting(duration_ms)
}

/// Chooses a random duration or size for a fault of a process, a disk or a clock.
fn draw_host_fault_parameters(fault: Fault, rng: &mut Rng) -> Fault {
    // The exact numbers don't matter. They only have to cover both brief and long faults.
    match fault.kind {
        // The process is suspended for a while.
        FaultKind::Pause => {
            let pause_ms = rng.pick(&[100, 500, 1_500, 4_000]);
            fault.lasting(pause_ms)
        }
        // For a short time, the node's gossip is set aside, to arrive much later.
        FaultKind::Straggle => {
            let duration_ms = rng.between(10, 500);
            fault.lasting(duration_ms)
        }
        FaultKind::DiskFull => {
            let duration_ms = rng.between(200, 3_000);
            fault.lasting(duration_ms)
        }
        FaultKind::SlowDisk => {
            let delay_per_operation_us = rng.between(5_000, 200_000);
            let duration_ms = rng.between(500, 5_000);
            fault.with_delay_us(delay_per_operation_us).lasting(duration_ms)
        }
        FaultKind::ClockStep => fault.with_clock_jump_ms(draw_clock_jump_ms(rng)),
        FaultKind::ClockDrift => fault.with_clock_drift_ppm(draw_clock_drift_ppm(rng)),
        // The remaining faults either take nodes down, or have no parameters.
        _ => draw_outage_parameters(fault, rng),
    }
}

/// Chooses a random downtime and crash details for a fault that takes nodes down.
///
/// Returns other faults unchanged.
fn draw_outage_parameters(fault: Fault, rng: &mut Rng) -> Fault {
    // Each of these faults gets a downtime in milliseconds, and a crash seed. The seed decides the
    // random details of the crash, such as which unsynced data survives.
    match fault.kind {
        // The node crashes, and sometimes crashes again soon after its restart.
        FaultKind::Crash => {
            let second_crash_delay_us = rng.between(1_000, 400_000);
            let crash_seed = rng.next();
            let down_ms = rng.pick(&[20, 50, 300, 1_000, 4_000]);
            let crash = fault.with_crash_seed(crash_seed).lasting(down_ms);
            let is_repeated = rng.chance(REPEATED_CRASH_PER_MILLION);
            if is_repeated { crash.with_second_crash(second_crash_delay_us) } else { crash }
        }
        // The node restarts with an empty disk, or is set back to an older snapshot of its data.
        FaultKind::LostDisk | FaultKind::SetBack => {
            let crash_seed = rng.next();
            let down_ms = rng.pick(&[50, 300, 1_000, 4_000]);
            fault.with_crash_seed(crash_seed).lasting(down_ms)
        }
        // A write lands in a wrong sector of its file, and the node crashes later.
        FaultKind::Misdirection => {
            let wrong_sector = rng.between(1, 30);
            let crash_seed = rng.next();
            let down_ms = rng.between(100, 1_000);
            fault.with_wrong_sector(wrong_sector).with_crash_seed(crash_seed).lasting(down_ms)
        }
        // All nodes crash at once, or one node stops and a sector of its log is corrupted.
        FaultKind::CrashAll | FaultKind::Corruption => {
            let crash_seed = rng.next();
            let down_ms = rng.between(100, 1_500);
            fault.with_crash_seed(crash_seed).lasting(down_ms)
        }
        // All nodes but one lose their disks, either at once or during the next election.
        FaultKind::LostMajority => {
            let fault = fault.with_wait_for_election(rng.chance(FIFTY_PERCENT));
            let crash_seed = rng.next();
            let down_ms = rng.between(100, 1_500);
            fault.with_crash_seed(crash_seed).lasting(down_ms)
        }
        _ => fault,
    }
}

fn draw_node(node_count: u64, rng: &mut Rng) -> u8 {
    u8::try_from(rng.below(node_count)).expect("a world has few nodes")
}

/// Returns a random node other than `node`, or None if the cluster has only one.
fn draw_peer(node: u8, node_count: u64, rng: &mut Rng) -> Option<u8> {
    let nodes = 0..u8::try_from(node_count).expect("a world has few nodes");
    let candidates: Vec<u8> = nodes.filter(|peer| *peer != node).collect();
    (!candidates.is_empty()).then(|| rng.pick(&candidates))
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

/// Returns a bit set of the links that a random network partition cuts. The set may be empty.
fn draw_links_to_cut(kind: FaultKind, node_count: u64, victim: u8, rng: &mut Rng) -> u64 {
    // Split the nodes into two sides. Each side is a bit set: 0b101 stands for nodes 0 and 2.
    let all_nodes = (1_u64 << node_count) - 1;
    let only_victim = 1_u64 << victim;
    let isolates_victim = rng.chance(FIFTY_PERCENT);
    let left = if isolates_victim { only_victim } else { rng.between(1, all_nodes) };
    let right = all_nodes & !left;

    match kind {
        // Cut only one direction, chosen at random.
        FaultKind::OneWay => {
            let cuts_left_to_right = rng.chance(FIFTY_PERCENT);
            if cuts_left_to_right { links_between(left, right) } else { links_between(right, left) }
        }
        // Cut the sides apart, but leave the victim out of both, as a bridge between them.
        FaultKind::Bridge => {
            let others = all_nodes & !only_victim;
            let mut one_side = left & others;
            // An empty side would cut nothing, so one random node forms a side instead.
            if one_side == 0 || one_side == others {
                one_side = draw_peer(victim, node_count, rng).map_or(0, |peer| 1 << peer);
            }
            links_in_both_directions(one_side, others & !one_side)
        }
        _ => links_in_both_directions(left, right),
    }
}

const fn links_in_both_directions(left_nodes: u64, right_nodes: u64) -> u64 {
    links_between(left_nodes, right_nodes) | links_between(right_nodes, left_nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns random faults of one kind, in clusters of 3 to 8 nodes with the leader 0.
    fn faults_of(kind: FaultKind) -> impl Iterator<Item = Fault> {
        let always = Rates::none().with(kind, 1_000_000);
        (0..600).map(move |seed| {
            let node_count = 3 + seed % 6;
            draw_slot_fault(&always, 1, node_count, Some(0), &mut Rng::new(seed)).expect("a fault")
        })
    }

    #[test]
    fn bridge_cuts_links_but_none_of_its_victim() {
        for fault in faults_of(FaultKind::Bridge) {
            let victim = 1 << fault.node;
            let links_of_victim = links_between(victim, u64::MAX) | links_between(u64::MAX, victim);
            assert!(fault.links() != 0 && fault.links() & links_of_victim == 0, "{fault:?}");
        }
    }

    #[test]
    fn delay_affects_both_directions_between_its_victim_and_a_peer() {
        for fault in faults_of(FaultKind::Clog).chain(faults_of(FaultKind::SlowLink)) {
            let mut peers = (0..8).filter(|peer| *peer != fault.node);
            let round_trip = |peer| link(fault.node, peer) | link(peer, fault.node);
            assert!(peers.any(|peer| fault.links() == round_trip(peer)), "{fault:?}");
        }
    }
}
