//! Tests gossip on the network of `cargo sim convergence`. Every write reaches every node by the
//! shortest open path, and the traffic is proportional to the changes.

#[path = "../../tests/support/search.rs"]
mod search;

use plimsoll::gossip::Lag;
use plimsoll_sim::convergence::repair::ReplicaPair;
use plimsoll_sim::convergence::spread;
use plimsoll_sim::convergence::swarm::{Sent, Swarm, key, value};
use search::search;

fn joined(nodes: u64, seed: u64) -> Swarm {
    let mut swarm = Swarm::new(nodes, seed);
    let is_whole = |swarm: &Swarm| swarm.ids().all(|id| swarm.replica(id).status().is_whole);
    assert!(swarm.run_until(60_000, is_whole), "all meet");
    swarm
}

#[test]
fn write_reaches_all_nodes_quickly_with_little_traffic() {
    let spread = spread::measure(16, 0, 50, 3);
    assert!(spread.half_ms() <= 20, "{spread:?}");
    assert!(spread.percentile_ms(99) <= 1_000, "{spread:?}");
    assert!(spread.bytes_per_write < 1_500.0, "{spread:?}");
}

#[test]
fn write_right_after_another_one_is_not_delayed_until_the_next_round() {
    let mut swarm = joined(3, 7);
    for number in 0..10 {
        let second = key(&format!("second/{number}"));
        swarm.run(237);
        swarm.put(1, &key(&format!("first/{number}")), &value(10, 1));
        swarm.run(1);
        swarm.put(1, &second, &value(10, 1));
        let has_it =
            |swarm: &Swarm| swarm.ids().all(|id| swarm.replica(id).map().entry(&second).is_some());
        assert!(swarm.run_until(15, has_it), "write {number} takes longer than 15 ms");
    }
}

fn writes_arrive_despite_lost_messages(nodes: u64) {
    let spread = spread::measure(nodes, 30, 100, 4);
    let p99_ms = spread.percentile_ms(99);
    assert!(p99_ms <= 12_000, "{p99_ms} ms");
}
search!(writes_arrive_despite_lost_messages, 6, 16);

#[test]
fn large_value_is_sent_once_to_each_node() {
    let mut swarm = joined(8, 5);
    swarm.sent = Sent::default();
    let large = value(500_000, 1);
    swarm.put(3, &key("large"), &large);
    let has_it = |swarm: &Swarm| {
        swarm.ids().all(|id| swarm.replica(id).map().entry(&key("large")).is_some())
    };
    assert!(swarm.run_until(5_000, has_it), "it arrives");
    let sent = swarm.sent.replica_bytes;
    // Each of the seven other nodes needs one copy.
    assert!(sent < 8 * 500_000, "{sent} bytes");
}

#[test]
fn both_sides_of_a_partition_accept_writes_and_converge() {
    let mut swarm = joined(6, 6);
    swarm.cut_off = [1, 2].into();
    for round in 0..20 {
        swarm.put(1, &key(&format!("left/{round}")), &value(10, 1));
        swarm.put(5, &key(&format!("right/{round}")), &value(10, 2));
        swarm.put(1 + round % 6, &key("both"), &value(10, 3));
        swarm.run(1_500);
    }
    assert!(!swarm.has_converged());
    swarm.cut_off.clear();
    assert!(swarm.run_until(30_000, Swarm::has_converged), "they become one");
    let roots: Vec<_> = swarm.ids().map(|id| swarm.replica(id).map().trie().root()).collect();
    assert!(roots.iter().all(|root| *root == roots[0]), "equal coverage, equal maps");
    assert_eq!(swarm.replica(3).map().len(), 41);
}

#[test]
fn unreachable_member_does_not_delay_exchange_between_others() {
    for seed in 20..30 {
        let longest_ms = spread::longest_delay_while_member_is_down(20, seed);
        assert!(longest_ms <= 6_000, "seed {seed}: {longest_ms} ms");
    }
}

#[test]
fn lag_reports_missing_and_unconfirmed_writes_of_each_member() {
    let mut swarm = joined(3, 12);
    assert!(swarm.run_until(10_000, are_level), "every member has reported");
    swarm.cut_off = [3].into();
    // Without writes there is no lag, however long a member is cut off.
    swarm.run(60_000);
    assert!(are_level(&swarm));
    for round in 0..10 {
        swarm.put(1, &key(&format!("k{round}")), &value(10, 1));
        swarm.put(3, &key(&format!("m{round}")), &value(10, 1));
        swarm.run(1_000);
    }
    for (node, other) in [(1, 3), (2, 3), (3, 1), (3, 2)] {
        let lag = swarm.lag(node, other).expect("the member has reported before");
        // Writes on the other side of the partition are unknown, so they do not count as missing.
        assert_eq!((lag.missing, lag.unconfirmed), (0, 10), "{node} of {other}");
        assert!((9_000..=11_000).contains(&lag.apart_ms) && lag.told_ms >= 70_000, "{lag:?}");
    }
    swarm.cut_off.clear();
    let is_heard = |swarm: &Swarm| swarm.lag(1, 3).is_some_and(|lag| lag.told_ms < 1_000);
    assert!(swarm.run_until(10_000, is_heard));
    assert!(swarm.run_until(10_000, are_level), "nothing is missing any more");
}

#[test]
fn lag_is_unknown_until_a_new_or_restarted_member_reports() {
    let mut swarm = joined(3, 13);
    swarm.put(1, &key("k"), &value(10, 1));
    assert!(swarm.run_until(10_000, are_level));
    swarm.stop(3);
    swarm.start(3, 2, None);
    let is_new = |swarm: &Swarm| swarm.lag(1, 3).is_none();
    assert!(swarm.run_until(5_000, is_new), "what its last life told counts no more");
    assert!(swarm.lag(3, 1).is_none());
    assert!(swarm.run_until(10_000, are_level));
    swarm.set_members([1, 2]);
    assert!(swarm.lag(1, 3).is_none(), "it is no member");
    assert!(swarm.lag(1, 2).is_some(), "it stays one");
    assert_eq!(swarm.lag(3, 1), None, "it hears of nothing any more");
}

fn lag_stays_small_for_members_that_keep_up(writes: u64) {
    let mut swarm = joined(5, 14);
    // Each node sends one digest per second, to the four others in turn. Two digests show that a
    // member has caught up.
    let (told_ms, apart_ms) = (4_500, 9_000);
    for number in 0..writes {
        swarm.put(1 + number % 5, &key(&format!("k{}", number % 100)), &value(64, 1));
        swarm.run(50);
        for (id, other) in swarm.ids().flat_map(|id| swarm.ids().map(move |other| (id, other))) {
            if id != other && number > 200 {
                let lag = swarm.lag(id, other).expect("the member has reported by now");
                assert!(lag.told_ms <= told_ms && lag.apart_ms <= apart_ms, "{id} {other} {lag:?}");
            }
        }
    }
}
search!(lag_stays_small_for_members_that_keep_up, 500, 2_000);

/// Returns true if every node reports zero lag for every other node.
fn are_level(swarm: &Swarm) -> bool {
    let pairs = swarm.ids().flat_map(|id| swarm.ids().map(move |other| (id, other)));
    let is_level = |lag: Lag| (lag.missing, lag.unconfirmed, lag.apart_ms) == (0, 0, 0);
    pairs
        .filter(|(id, other)| id != other)
        .all(|(id, other)| swarm.lag(id, other).is_some_and(is_level))
}

#[test]
fn node_without_state_joins_and_receives_all_data() {
    let mut swarm = joined(5, 7);
    for number in 0..500 {
        swarm.put(1 + number % 5, &key(&format!("k{number}")), &value(64, 1));
    }
    assert!(swarm.run_until(10_000, Swarm::has_converged));
    swarm.stop(4);
    swarm.run(10_000);
    swarm.put(2, &key("meanwhile"), &value(64, 2));
    swarm.start(4, 2, None);
    assert!(!swarm.replica(4).has_joined(), "the node has not synced with a member yet");
    assert!(swarm.run_until(10_000, Swarm::has_converged), "it catches up");
    assert_eq!(swarm.replica(4).map().len(), 501);
}

#[test]
fn tombstones_are_removed_only_after_every_member_has_them() {
    let mut swarm = joined(4, 8);
    for number in 0..100 {
        swarm.put(1, &key(&format!("k{number}")), &value(64, 1));
    }
    assert!(swarm.run_until(10_000, Swarm::has_converged));
    swarm.cut_off = [4].into();
    for number in 0..100 {
        swarm.delete(2, &key(&format!("k{number}")));
    }
    swarm.run(30_000);
    let tombstones = |swarm: &Swarm, id| swarm.replica(id).map().tombstones_len();
    assert!((1..=3).all(|id| tombstones(&swarm, id) == 100), "4 has not heard of them");
    swarm.cut_off.clear();
    let is_clean = |swarm: &Swarm| swarm.ids().all(|id| swarm.replica(id).map().is_empty());
    assert!(swarm.run_until(60_000, is_clean), "all forget");
}

#[test]
fn repair_cost_depends_on_the_differences() {
    let mut twins = ReplicaPair::new(20_000);
    let few = twins.measure_repair_of_missed_writes(10);
    assert!(few.bytes - few.payload < 2_000, "{few:?}");
    let many = twins.measure_repair_of_missed_writes(1_000);
    assert!(many.bytes - many.payload < 50_000, "{many:?}");
    let walked = twins.measure_repair_after_restore(100);
    assert!(walked.bytes < 60_000, "{walked:?}");
}

#[test]
fn equal_seeds_give_equal_runs() {
    let run = |seed| {
        let mut swarm = joined(5, seed);
        swarm.lost_per_million = 100_000;
        swarm.put(2, &key("k"), &value(64, 1));
        swarm.run(5_000);
        swarm.sent
    };
    assert_eq!(run(11), run(11));
    assert_ne!(run(11), run(12));
}

#[test]
fn invalid_gossip_messages_change_nothing() {
    let mut swarm = joined(2, 9);
    let before = swarm.replica(1).clone();
    for bytes in [&b""[..], b"\x01", b"\x01\x02", b"\x02\x00\x00", b"\xf0\x00", b"\x01\x00zzz"] {
        assert!(swarm.deliver(1, bytes), "{bytes:?} must be rejected");
    }
    assert_eq!(*swarm.replica(1), before);
}

fn documented_gossip_costs_match_the_measured_ones(rows: usize) {
    let page = include_str!("../../docs/design/gossip.md");
    for (nodes, loss) in [(3, 0), (3, 5), (16, 0), (16, 5)].into_iter().take(rows) {
        let spread = spread::measure(nodes, loss, 100, 1);
        let row = format!(
            "| {nodes} | {loss}% | {} ms | {} ms | {} ms | {:.0} | {:.0} | {:.0} |",
            spread.half_ms(),
            spread.percentile_ms(50),
            spread.percentile_ms(99),
            spread.bytes_per_write,
            spread.idle_bytes.0,
            spread.idle_bytes.1
        );
        assert!(page.contains(&row), "cargo sim convergence shows {row}");
    }
}
search!(documented_gossip_costs_match_the_measured_ones, 2, 4);

#[test]
fn waiting_times_out_when_all_nodes_are_stopped() {
    let mut swarm = joined(2, 1);
    swarm.stop(1);
    swarm.stop(2);
    let deadline_ms = swarm.now_ms() + 5_000;
    let mut checks = 0;
    let is_never_done = |_: &Swarm| {
        checks += 1;
        assert!(checks < 100_000, "simulated time stands still");
        false
    };
    assert!(!swarm.run_until(5_000, is_never_done));
    assert_eq!(swarm.now_ms(), deadline_ms);
}
