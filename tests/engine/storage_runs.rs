//! Tests the storage with crashes, failing disks and damaged data, at every disk operation of whole
//! runs.
//!
//! `helpers/storage_runs.rs` defines a run and the expected state after it.
//! `tests/engine/storage_mutants.rs` checks that these tests can fail.

use crate::helpers::storage_runs as runs;
use crate::support::search::search;

/// Runs of a short search. These seeds find every deliberate bug of the storage.
const FEW: u64 = 3;
const ALL: u64 = 24;

#[test]
fn generated_storage_runs_contain_every_kind_of_step() {
    let kinds = runs::kinds_of_steps(0..ALL);
    assert_eq!(kinds.len(), 8, "{kinds:?}");
}

fn log_contains_all_acknowledged_batches_after_any_crash(seeds: u64) {
    let images: usize = (0..seeds).map(runs::crash_everywhere).sum();
    assert!(images as u64 > 10_000 * seeds / ALL, "only {images} images were tried");
}
search!(log_contains_all_acknowledged_batches_after_any_crash, FEW, ALL);

fn second_crash_loses_no_acknowledged_batch(seeds: u64) {
    let images: usize = (0..seeds).map(runs::crash_again).sum();
    assert!(images as u64 > 10_000 * seeds / 3, "only {images} images were tried");
}
search!(second_crash_loses_no_acknowledged_batch, 1, 3);

fn recovered_data_is_durable(seeds: u64) {
    (0..seeds).for_each(runs::end_process_everywhere);
}
search!(recovered_data_is_durable, FEW, ALL);

fn failed_operation_stops_writes_but_keeps_acknowledged_batches(seeds: u64) {
    (0..seeds).for_each(runs::fail_everywhere);
}
search!(failed_operation_stops_writes_but_keeps_acknowledged_batches, FEW, ALL);

fn restart_after_a_failed_sync_makes_durable_what_it_returns(seeds: u64) {
    let images: usize = (0..seeds).map(runs::fail_then_lose_power_everywhere).sum();
    assert!(images as u64 > 10_000 * seeds / ALL, "only {images} images were tried");
}
search!(restart_after_a_failed_sync_makes_durable_what_it_returns, FEW, ALL);

fn full_disk_has_its_own_error_and_loses_no_acknowledged_batch(seeds: u64) {
    let refusals: usize = (0..seeds).map(runs::fill_everywhere).sum();
    assert!(refusals as u64 > 100 * seeds / ALL, "only {refusals} disks were full");
}
search!(full_disk_has_its_own_error_and_loses_no_acknowledged_batch, FEW, ALL);

fn damaged_sector_is_rejected_with_its_file_and_position(seeds: u64) {
    let refusals: usize = (0..seeds).map(runs::corrupt_everywhere).sum();
    assert!(refusals as u64 > 500 * seeds / ALL, "only {refusals} sectors were corrupted");
}
search!(damaged_sector_is_rejected_with_its_file_and_position, FEW, ALL);

fn missing_storage_file_is_rejected(seeds: u64) {
    let refusals: usize = (0..seeds).map(runs::lose_each_file).sum();
    assert!(refusals as u64 > 20 * seeds / ALL, "only {refusals} files were missed");
}
search!(missing_storage_file_is_rejected, FEW, ALL);

fn misdirected_write_is_detected(seeds: u64) {
    let refusals: usize = (0..seeds).map(runs::misdirect_everywhere).sum();
    assert!(refusals as u64 > 100 * seeds / ALL, "only {refusals} writes were missed");
}
search!(misdirected_write_is_detected, FEW, ALL);
