//! Tests the storage with crashes, failing disks and damaged data, at every disk operation of whole
//! runs.
//!
//! `helpers/storage_runs.rs` defines a run and the expected state after it.
//! `tests/engine/storage_mutants.rs` checks that these tests can fail.

use crate::helpers::storage_runs as runs;

const SEEDS: std::ops::Range<u64> = 0..24;

#[test]
fn generated_storage_runs_contain_every_kind_of_step() {
    let kinds = runs::kinds_of_steps(SEEDS);
    assert_eq!(kinds.len(), 8, "{kinds:?}");
}

#[test]
fn log_contains_all_acknowledged_batches_after_any_crash() {
    let images: usize = SEEDS.map(runs::crash_everywhere).sum();
    assert!(images > 10_000, "only {images} images were tried");
}

#[test]
fn second_crash_loses_no_acknowledged_batch() {
    let images: usize = SEEDS.take(3).map(runs::crash_again).sum();
    assert!(images > 10_000, "only {images} images were tried");
}

#[test]
fn recovered_data_is_durable() {
    SEEDS.for_each(runs::end_process_everywhere);
}

#[test]
fn failed_operation_stops_writes_but_keeps_acknowledged_batches() {
    SEEDS.for_each(runs::fail_everywhere);
}

#[test]
fn restart_after_a_failed_sync_makes_durable_what_it_returns() {
    let images: usize = SEEDS.map(runs::fail_then_lose_power_everywhere).sum();
    assert!(images > 10_000, "only {images} images were tried");
}

#[test]
fn full_disk_has_its_own_error_and_loses_no_acknowledged_batch() {
    let refusals: usize = SEEDS.map(runs::fill_everywhere).sum();
    assert!(refusals > 100, "only {refusals} disks were full");
}

#[test]
fn damaged_sector_is_rejected_with_its_file_and_position() {
    let refusals: usize = SEEDS.map(runs::corrupt_everywhere).sum();
    assert!(refusals > 500, "only {refusals} sectors were corrupted");
}

#[test]
fn missing_storage_file_is_rejected() {
    let refusals: usize = SEEDS.map(runs::lose_each_file).sum();
    assert!(refusals > 20, "only {refusals} files were missed");
}

#[test]
fn misdirected_write_is_detected() {
    let refusals: usize = SEEDS.map(runs::misdirect_everywhere).sum();
    assert!(refusals > 100, "only {refusals} writes were missed");
}
