//! Changes that the built-in scenarios make to the default settings of a run.
//!
//! The order of the random draws determines the settings of each seed.

use super::plan::{BootstrapMode, Plan};
use crate::rng::Rng;

/// Probability that a CRDT run lasts four minutes instead of one, in parts per million.
const LONG_RUN_PER_MILLION: u32 = 40_000;
/// Probability that nodes may join the cluster during a CRDT run, in parts per million.
const SPARE_NODES_PER_MILLION: u32 = 400_000;
/// Probability that a CRDT run repartitions its network every few seconds, in parts per million.
const SHIFTING_PARTITIONS_PER_MILLION: u32 = 500_000;

/// Keeps the default settings of a run.
pub(super) fn none(_: &mut Plan, _: &mut Rng) {}

pub(super) fn frequent_ttls(plan: &mut Plan, rng: &mut Rng) {
    plan.ttl_percent = 60;
    plan.ttl_ms_max = rng.pick(&[2_000, 8_000, 60_000]);
    plan.nodes = plan.nodes.max(3);
}

pub(super) fn small_segments(plan: &mut Plan, rng: &mut Rng) {
    plan.segment_bytes = rng.pick(&[4 << 10, 16 << 10]);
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

pub(super) fn contended_keys(plan: &mut Plan, rng: &mut Rng) {
    plan.keys = rng.between(1, 2);
    plan.condition_percent = 90;
    plan.read_percent = 30;
    plan.transact_percent = 20;
}

pub(super) fn mix_all_features(plan: &mut Plan, rng: &mut Rng) {
    add_spare_nodes(plan, rng);
    plan.ttl_percent = 30;
    plan.segment_bytes = rng.pick(&[4 << 10, 16 << 10]);

    // In half of the runs, the cluster already exists, so that mode is listed twice.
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

/// Makes a simulation use CRDT nodes instead of Raft nodes, and picks random settings for them.
pub(super) fn switch_to_crdt(plan: &mut Plan, rng: &mut Rng) {
    plan.use_crdt_nodes();
    if plan.nodes < 3 {
        plan.nodes = rng.pick(&[4, 7]);
    }
    plan.spares = if rng.chance(SPARE_NODES_PER_MILLION) { rng.between(1, 2) } else { 0 };
    plan.keys = rng.pick(&[1, 2, 3, 8, 30]);
    plan.ttl_ms_max = rng.pick(&[300, 2_000, 8_000]);
    plan.clock_bound_ms = rng.pick(&[3_000, 5_000]);
    plan.tombstones_max = rng.pick(&[1, 1_000, 1_000, 1_000]);
    plan.chunk_bytes = rng.pick(&[1, 256, 64 << 10]);
    plan.record_bytes_max = rng.pick(&[1 << 10, 16 << 10, 256 << 10]);
    plan.duration_ms = if rng.chance(LONG_RUN_PER_MILLION) { 240_000 } else { 60_000 };
    plan.delete_percent = 30;

    // Some runs use shifting partitions to provoke the resurrection of deleted values.
    if rng.chance(SHIFTING_PARTITIONS_PER_MILLION) {
        provoke_resurrections(plan, rng);
    }
}

/// Tunes a CRDT run to expose resurrections: deleted values that reappear.
///
/// A value reappears if one replica drops its tombstone while another replica has missed the delete.
fn provoke_resurrections(plan: &mut Plan, rng: &mut Rng) {
    // Use few nodes, so that all of them soon acknowledge a delete and its tombstone is dropped.
    plan.nodes = rng.pick(&[3, 3, 3, 4]);
    plan.spares = rng.pick(&[0, 1, 1, 2]);

    // Delete often, and read often to notice a deleted value that reappears.
    plan.keys = rng.pick(&[4, 8]);
    plan.read_percent = 75;
    plan.ttl_percent = rng.pick(&[0, 0, 10]);
    plan.tombstones_max = 1_000;
    plan.delete_percent = 50;

    // Stop writing each key after a while, so that no later write hides a resurrected value.
    plan.key_life_ms = rng.pick(&[1_000, 4_000]);

    // Repartition the network every few seconds, so that some replicas miss deletes.
    plan.shift_ms = rng.pick(&[3_000, 4_000, 5_000]);
}
