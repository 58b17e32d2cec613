//! Tests that the work of a node keeps its proportion to the job, and that this catches `bugs/costs`.

use plimsoll::entry::{Condition, Key, Ttl};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, Command, CommandResult, Increment, QualifiedKey, SessionStamp, Write};
use plimsoll::raft::{Options, RaftId, Request, RequestId, Success};
use plimsoll::value::{Encoded, Value};

use crate::helpers::Cluster;

fn led(voters: u64, options: Options) -> (Cluster, RaftId) {
    let mut cluster = Cluster::new(voters, options);
    let leader = cluster.until_led(&[]);
    (cluster, leader)
}

fn put(key: usize, value: &Value, ttl_ms: u64, condition: Condition) -> Write {
    let key =
        QualifiedKey::new(&Keyspace::new("app").unwrap(), &Key::new(&key.to_string()).unwrap());
    Write::Put {
        key,
        value: Encoded::new(value).unwrap(),
        ttl: Ttl::from_ms(ttl_ms).unwrap(),
        condition,
    }
}

fn hundred_puts(first: usize, value: &Value, ttl_ms: u64) -> Command {
    let writes = (first..first + 100).map(|key| put(key, value, ttl_ms, Condition::None)).collect();
    Command::new(Action::Transact { writes, make_room: false })
}

fn execute(cluster: &mut Cluster, at: RaftId, command: Command) -> CommandResult {
    let request = cluster.request(at, Request::Write(command), 10_000);
    cluster.deliver();
    match cluster.response(at, request).unwrap().result {
        Ok(Success::Applied { reply, .. }) => reply,
        other => panic!("{other:?}"),
    }
}

#[test]
fn expired_keys_go_without_waiting_for_further_ticks() {
    let (mut cluster, at) = led(3, Options::default());
    for batch in 0..50 {
        execute(&mut cluster, at, hundred_puts(100 * batch, &1.into(), 1_000));
    }
    // An earlier expiry ends the round in which those keys were put.
    execute(&mut cluster, at, hundred_puts(5_000, &1.into(), 1));
    while cluster.node(at).machine().len() >= 5_000 {
        cluster.tick(1, None);
    }
    assert_eq!(cluster.node(at).machine().len(), 0);
}

#[test]
fn expiry_keeps_up_with_thousands_of_puts_in_each_sync() {
    let (mut cluster, at) = led(1, Options::default());
    cluster.hosts.get_mut(&at).unwrap().persists_at_once = false;
    for round in 0..8 {
        let requests = (30 * round..30 * (round + 1)).map(|batch| {
            let command = hundred_puts(100 * batch, &1.into(), 1);
            (RequestId(1_000 + batch as u64), Request::Write(command), u64::MAX)
        });
        cluster.with(at, |node, now| node.handle_requests(requests, now));
        cluster.tick(1, None);
        let last = std::mem::take(&mut cluster.hosts.get_mut(&at).unwrap().unsynced).pop_back();
        cluster.with(at, |node, now| node.handle_persisted(last.unwrap().number, now));
    }
    let left = cluster.node(at).machine().len();
    assert!((1..=9_000).contains(&left), "{left} of 24,000");
}

#[test]
fn log_grows_to_the_size_of_a_large_snapshot() {
    let (mut cluster, at) = led(1, Options { log_bytes_max: 100_000, ..Options::default() });
    let (value, mut snapshots) = (Value::from("x".repeat(2_000)), Vec::new());
    for batch in 0..50 {
        execute(&mut cluster, at, hundred_puts(100 * (batch % 10), &value, 0));
        snapshots.extend((batch >= 10).then(|| cluster.node(at).log().first_index()));
    }
    snapshots.dedup();
    assert!((2..=4).contains(&snapshots.len()), "{snapshots:?}");
}

#[test]
fn increment_that_an_older_leader_has_declined_stays_without_effect() {
    let (mut cluster, at) = led(3, Options::default());
    let opened = execute(&mut cluster, at, Command::new(Action::OpenSession));
    let CommandResult::SessionOpened(session) = opened else { panic!() };
    let add = |cluster: &mut Cluster, seq, condition| {
        let write = put(0, &5.into(), 0, condition);
        let session = Some(SessionStamp { session, seq, min_retry_seq: 0 });
        execute(cluster, at, Command { session, action: Action::Write { write, make_room: false } })
    };
    // A leader of 0.1.3 logs this in place of the increment.
    let declined = add(&mut cluster, 0, Increment::DECLINED);
    assert!(matches!(declined, CommandResult::Refused(_)), "{declined:?}");

    let increment = Increment::condition(true);
    assert_eq!(add(&mut cluster, 0, increment), declined);
    let sums = [1, 2, 1].map(|seq| add(&mut cluster, seq, increment).sum().unwrap().1);
    assert_eq!(sums, [5, 10, 5]);
}

#[cfg(deliberate_bugs)]
#[test]
fn mutants_of_costs_are_caught() {
    let tests = [
        increment_that_an_older_leader_has_declined_stays_without_effect,
        expired_keys_go_without_waiting_for_further_ticks,
        expiry_keeps_up_with_thousands_of_puts_in_each_sync,
        log_grows_to_the_size_of_a_large_snapshot,
    ];
    for mutant in plimsoll::mutant::COSTS {
        plimsoll::mutant::set(Some(mutant));
        let is_caught = tests.iter().any(|test| std::panic::catch_unwind(test).is_err());
        plimsoll::mutant::set(None);
        assert!(is_caught, "{mutant}");
    }
}
