//! Compares namespaces on every backend with the model in `helpers/kv_model.rs`.

use crate::helpers::kv_model;
use crate::support::kv_host::{KvFixture, KvKind};
use crate::support::search::search;
use proptest::prelude::*;

fn check(kind: KvKind, cases: u32, steps_max: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(cases)
    });
    runner
        .run(&prop::collection::vec(kv_model::step(), 1..steps_max), |steps| {
            runtime.block_on(async {
                let KvFixture { namespaces, clock, .. } = &KvFixture::new(kind).await;
                kv_model::run(namespaces, clock, &steps).await;
            });
            Ok(())
        })
        .unwrap();
}

fn kv_in_memory_matches_the_model(cases: u32) {
    check(KvKind::Memory, cases, 60);
}
search!(kv_in_memory_matches_the_model, 200, 2_000);

fn kv_in_a_memory_store_matches_the_model(cases: u32) {
    check(KvKind::BoundToMemory, cases, 60);
}
search!(kv_in_a_memory_store_matches_the_model, 100, 1_000);

fn kv_in_an_sql_store_matches_the_model(cases: u32) {
    check(KvKind::BoundToSql, cases, 40);
}
search!(kv_in_an_sql_store_matches_the_model, 15, 60);

fn kv_in_a_crdt_store_matches_the_model(cases: u32) {
    check(KvKind::BoundToCrdt, cases, 40);
}
search!(kv_in_a_crdt_store_matches_the_model, 10, 30);

fn kv_in_an_sqlite_file_matches_the_model(cases: u32) {
    check(KvKind::Sqlite, cases, 40);
}
search!(kv_in_an_sqlite_file_matches_the_model, 10, 30);
