//! Changes that the built-in scenarios make to the default settings of a run.
//!
//! The order of the random draws determines the settings of each seed.

use super::plan::{BootstrapMode, Parts, Plan};
use super::{FAULT_TOLERANT_NODES_MIN, KIB};
use crate::rng::Rng;

/// Probability that a CRDT simulation lasts four minutes instead of one, in parts per million.
const LONG_RUNS_PER_MILLION: u32 = 40_000;
/// Probability that a CRDT simulation has spare nodes, in parts per million.
///
/// Spare nodes start outside the cluster, and may join it while the simulation runs.
const RUNS_WITH_SPARES_PER_MILLION: u32 = 400_000;
/// Probability that a CRDT simulation tries to make deleted values reappear, in parts per million.
const RESURRECTION_RUNS_PER_MILLION: u32 = 500_000;
/// Generous limit for the number of tombstones in a CRDT replica.
///
/// A replica that reaches its limit rejects writes. With this limit, that rarely happens.
const AMPLE_TOMBSTONES_MAX: u64 = 1_000;
/// Milliseconds in a minute.
const MINUTE_MS: u64 = 60_000;

/// Overrides nothing. Scenarios that keep the default settings use this as their callback.
pub(super) fn none(_: &mut Plan, _: &mut Rng) {}

pub(super) fn frequent_ttls(plan: &mut Plan, rng: &mut Rng) {
    plan.ttl_percent = 60;
    plan.ttl_ms_max = rng.pick(&[2_000, 8_000, 60_000]);
    plan.nodes = plan.nodes.max(3);
}

/// Lets entries live through elections: their TTLs are long, and few are overwritten soon.
pub(super) fn long_ttls(plan: &mut Plan, _: &mut Rng) {
    plan.ttl_percent = 60;
    plan.ttl_ms_max = 20_000;
    plan.keys = 30;
}

/// Draws the timing of Raft. [`Plan::options_of`] draws the priorities.
pub(super) fn raft_options(plan: &mut Plan, rng: &mut Rng) {
    plan.nodes = rng.pick(&[3, 3, 3, 4, 5]);
    plan.tick_ms = rng.pick(&[50, 100]);
    plan.heartbeat_ticks = rng.between(2, 3);
    plan.election_ticks = plan.heartbeat_ticks * rng.between(3, 6);
    plan.snapshot_threshold = rng.pick(&[16, 256, 8_192]);
}

/// Rules out a single node, which has to trust its own clock.
pub(super) fn several_nodes(plan: &mut Plan, _: &mut Rng) {
    plan.nodes = plan.nodes.max(3);
}

pub(super) fn small_segments(plan: &mut Plan, rng: &mut Rng) {
    plan.segment_bytes = rng.pick(&[4 * KIB, 16 * KIB]);
    plan.snapshot_threshold = rng.pick(&[32, 128]);
}

/// Adds nodes that may join the cluster during the run.
pub(super) fn add_spare_nodes(plan: &mut Plan, rng: &mut Rng) {
    plan.nodes = plan.nodes.max(3);
    plan.spares = rng.between(2, 4);
    plan.snapshot_threshold = rng.pick(&[64, 256]);
}

pub(super) fn membership_changes(plan: &mut Plan, rng: &mut Rng) {
    add_spare_nodes(plan, rng);
    plan.snapshot_threshold = rng.pick(&[8, 16, 64]);
}

pub(super) fn frequent_snapshots(plan: &mut Plan, rng: &mut Rng) {
    plan.nodes = plan.nodes.max(3);
    plan.snapshot_threshold = rng.pick(&[16, 32, 64]);
    plan.chunk_bytes = rng.pick(&[128, 512]);
}

/// Makes snapshot transfers so slow that outages begin during them.
pub(super) fn slow_snapshots(plan: &mut Plan, rng: &mut Rng) {
    frequent_snapshots(plan, rng);
    plan.chunk_bytes = 128;
}

/// Gives a segment room for two to six batches.
pub(super) fn tiny_segments(plan: &mut Plan, rng: &mut Rng) {
    small_segments(plan, rng);
    plan.segment_bytes = rng.pick(&[2 * KIB, 4 * KIB]);
}

pub(super) fn contended_keys(plan: &mut Plan, rng: &mut Rng) {
    plan.keys = rng.between(1, 2);
    plan.condition_percent = 90;
    plan.read_percent = 30;
    plan.transact_percent = 20;
}

pub(super) fn mix_all_features(plan: &mut Plan, rng: &mut Rng) {
    // Test joining nodes, expiring keys, and frequent rollover of log segments.
    add_spare_nodes(plan, rng);
    plan.ttl_percent = 30;
    plan.segment_bytes = rng.pick(&[4 * KIB, 16 * KIB]);

    // Half of the runs form the cluster during the run, where faults can disturb it.
    plan.set_bootstrap_mode(rng.pick(&[
        BootstrapMode::BeforeRun,
        BootstrapMode::BeforeRun,
        BootstrapMode::DuringRun,
        BootstrapMode::DuringRunWithExtraNode,
    ]));
}

pub(super) fn bootstrap(plan: &mut Plan, rng: &mut Rng) {
    add_spare_nodes(plan, rng);
    let mode = rng.pick(&[BootstrapMode::DuringRun, BootstrapMode::DuringRunWithExtraNode]);
    plan.set_bootstrap_mode(mode);
}

/// Makes each node run CRDT replicas without Raft, and picks random settings for them.
pub(super) fn switch_to_crdt(plan: &mut Plan, rng: &mut Rng) {
    plan.set_parts(Parts::Replicas);

    // One or two nodes have little to replicate, so use four or seven instead.
    if plan.nodes < FAULT_TOLERANT_NODES_MIN {
        plan.nodes = rng.pick(&[4, 7]);
    }
    plan.spares = if rng.chance(RUNS_WITH_SPARES_PER_MILLION) { rng.between(1, 2) } else { 0 };

    // Clients use few keys, so that their writes conflict, and TTLs that expire during the run.
    plan.keys = rng.pick(&[1, 2, 3, 8, 30]);
    plan.ttl_ms_max = rng.pick(&[300, 2_000, 8_000]);
    plan.delete_percent = 30;

    pick_replica_limits(plan, rng);
    plan.duration_ms = if rng.chance(LONG_RUNS_PER_MILLION) { 4 * MINUTE_MS } else { MINUTE_MS };

    // Some runs focus on a classic CRDT bug: a deleted value that reappears.
    if rng.chance(RESURRECTION_RUNS_PER_MILLION) {
        try_to_resurrect_deleted_values(plan, rng);
    }
}

/// Makes each simulated node run both Raft and CRDT replicas, as a production node does.
pub(super) fn add_replicas(plan: &mut Plan, rng: &mut Rng) {
    mix_all_features(plan, rng);
    plan.set_parts(Parts::Both);
    plan.delete_percent = 30;

    // Raft uses the same chunk size setting, and would be too slow with the replicas' tiny chunks.
    let raft_chunk_bytes = plan.chunk_bytes;
    pick_replica_limits(plan, rng);
    plan.chunk_bytes = raft_chunk_bytes;
}

/// Picks random limits for the CRDT replicas, such as the maximum number of tombstones.
///
/// Some limits are tiny, so that even a short simulation reaches them.
fn pick_replica_limits(plan: &mut Plan, rng: &mut Rng) {
    // The largest difference between two clocks that replicas tolerate.
    plan.clock_bound_ms = rng.pick(&[3_000, 5_000]);

    // One run in four allows only one tombstone, to test that a full replica rejects writes.
    let ample = AMPLE_TOMBSTONES_MAX;
    plan.tombstones_max = rng.pick(&[1, ample, ample, ample]);

    // Replicas send their entries in chunks. With a limit of 1 byte, each entry gets its own chunk.
    plan.chunk_bytes = rng.pick(&[1, 256, 64 * KIB]);

    // A replica saves a snapshot when the records in its log reach this total size.
    plan.record_bytes_max = rng.pick(&[KIB, 16 * KIB, 256 * KIB]);
}

/// Tunes a simulation to expose a classic CRDT bug: a deleted value that reappears.
fn try_to_resurrect_deleted_values(plan: &mut Plan, rng: &mut Rng) {
    // A deleted value can reappear if a replica drops its tombstone too early. Small clusters drop
    // tombstones sooner, and spare nodes that join change who must acknowledge a delete.
    plan.nodes = rng.pick(&[3, 3, 3, 4]);
    plan.spares = rng.pick(&[0, 1, 1, 2]);

    // Read a few keys often, to notice a resurrected value. Half of the writes are deletes.
    plan.keys = rng.pick(&[4, 8]);
    plan.read_percent = 75;
    plan.ttl_percent = rng.pick(&[0, 0, 10]);
    plan.delete_percent = 50;

    // Allow plenty of tombstones, since a replica at its limit rejects writes.
    plan.tombstones_max = AMPLE_TOMBSTONES_MAX;

    // Keep switching to new keys, so that no later write hides a resurrected value.
    plan.key_life_ms = rng.pick(&[1_000, 4_000]);

    // Shift the network partitions at this interval, so that some replicas miss deletes.
    plan.shift_ms = rng.pick(&[3_000, 4_000, 5_000]);
}
