//! Tests the places where a node or client saves work, and that they catch `bugs/shortcuts`.

use std::time::{Duration, Instant};

use plimsoll::client::Client;
use plimsoll::storage_fs::is_locked;
use plimsoll::{Config, Plimsoll};
use tokio::time;

use crate::client::{false_node, options_of};
use crate::client_attacks::{connection, read_record};
use crate::helpers::client::{Cluster, key};
use crate::support::nodes::PATIENCE;

#[tokio::test]
async fn short_call_times_out_before_a_long_one() {
    let (node, address) = false_node(Vec::new()).await;
    let client = Client::new(options_of(vec![address]));
    let other = client.clone();
    tokio::spawn(async move { other.has(key("long"), PATIENCE).await });
    let _connection = node.await.unwrap();
    let began = Instant::now();
    client.has(key("short"), Duration::from_millis(50)).await.unwrap_err();
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
}

#[tokio::test]
async fn node_keeps_a_client_that_is_never_silent_for_long() {
    let cluster = Cluster::founded().await;
    let mut client = connection(&cluster).await;
    for id in 1..=5 {
        read_record(&mut client, id).await;
        time::pause();
        time::advance(Duration::from_secs(7)).await;
        time::resume();
    }
}

#[test]
fn closed_folder_is_free_and_replays_a_log_of_several_steps() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    // A node replays its log on another thread.
    #[cfg(deliberate_bugs)]
    {
        use plimsoll::mutant;
        let active = mutant::SHORTCUTS.iter().copied().find(|it| mutant::is_active(it));
        runtime.on_thread_start(move || mutant::set(active));
    }
    // The test goes on as soon as it can, before tasks that are left in the background.
    runtime.event_interval(1).enable_all().build().unwrap().block_on(write_and_close_twice());
}

async fn write_and_close_twice() {
    let folder = tempfile::tempdir().unwrap();
    for round in 0..2 {
        let engine = Plimsoll::open(Config::builtin(folder.path())).await.unwrap();
        let store = engine.store("app:deployments").await.unwrap();
        for number in 0..6 {
            store.set(&format!("{round}/{number}"), "x".repeat(600_000), None).await.unwrap();
            assert!(store.has(&format!("0/{number}")).await.unwrap());
        }
        // The goodbye to this client makes the node's stop take some time.
        let reader = Plimsoll::open(Config::builtin(folder.path())).await.unwrap();
        assert!(reader.store("app:deployments").await.unwrap().has("0/0").await.unwrap());
        engine.close().await;
        assert!(!is_locked(&folder.path().join(".plimsoll/_sys/raft")));
    }
}

#[tokio::test]
async fn keys_are_listed_in_order_however_they_came() {
    let folder = tempfile::tempdir().unwrap();
    let engine = Plimsoll::open(Config::builtin(folder.path())).await.unwrap();
    let store = engine.store("app:cache").await.unwrap();
    for key in ["b", "d", "a", "c"] {
        store.set(key, 1, None).await.unwrap();
    }
    let page = store.list(&plimsoll::ListQuery::new()).await.unwrap();
    assert_eq!(page.items.iter().map(|it| it.key.as_str()).collect::<String>(), "abcd");
}

#[cfg(deliberate_bugs)]
#[test]
fn mutants_of_shortcuts_are_caught() {
    use crate::everyday;
    use crate::support::mutants::{all_are_caught, caught};
    let tests = [
        everyday::write_wakes_exactly_the_watches_of_its_prefixes,
        everyday::keys_come_without_values_from_each_kind_of_store,
        everyday::counter_of_two_processes_costs_one_entry_for_each_step,
        everyday::expired_entries_do_not_make_a_store_full,
        everyday::blocking_read_needs_no_second_thread_and_outlasts_a_late_node,
        keys_are_listed_in_order_however_they_came,
        closed_folder_is_free_and_replays_a_log_of_several_steps,
        short_call_times_out_before_a_long_one,
        node_keeps_a_client_that_is_never_silent_for_long,
        crate::forks::child_gets_errors_and_leaves_the_lock_to_its_parent,
        everyday::call_waits_for_a_node_that_has_much_to_load,
    ];
    let first_failure = || tests.iter().find_map(|test| caught(test).err()).map(|it| it.message);
    all_are_caught(plimsoll::mutant::SHORTCUTS, first_failure);
}
