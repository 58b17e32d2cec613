//! Ends a run with one event of an operator's day: a stop of the leader, a disk that hangs, a
//! restore, or a measurement of the latency. A `rolling_restart` follows the last two.
//!
//! The event has writes of its own, so it follows the check of the clients' history.

mod rolling_restart;

use std::time::Duration;

use bytes::Bytes;
use madsim::time::{Instant, sleep, timeout};
use plimsoll::client::{Client, ClientOptions};
use plimsoll::cluster::{ClusterAccess, ClusterSession};
use plimsoll::entry::{Condition, Key};
use plimsoll::error::{Error, Result};
use plimsoll::keyspace::Keyspace;
use plimsoll::kv::{Action, QualifiedKey, Write};
use plimsoll::limits::NODE_STALL_MS_MAX;
use plimsoll::node::{SavedMachine, read_machine, restore_to};
use plimsoll::raft::{ClusterId, Member, RaftId};
use plimsoll::storage::MemDisk;
use plimsoll::value::{Encoded, Value};
use tokio::sync::oneshot;

use super::Run;
use crate::production::event_log::EventKind;
use crate::production::hosts::secret;
use crate::production::proxy::client_proxy_address;
use crate::production::runtime::spawn_in;
use crate::production::state::SharedState;
use crate::promises::{
    LEADER_HANDS_OVER, TOKENS_OUTLIVE_A_RESTORE, Violation, WATCHES_LEAVE_A_STALLED_NODE,
    WRITES_NEED_NO_TIMER,
};

const PATIENCE: Duration = Duration::from_secs(5);
/// A node stays until its CRDT writes are confirmed, so the writes go on for two seconds.
const WRITES_DURING_A_STOP: usize = 20;
const WRITE_PAUSE: Duration = Duration::from_millis(100);
const STALL_US: u64 = 3_600_000_000;

impl Run {
    pub(super) async fn expect_tolerance_of_operations(&mut self) -> Result<(), Violation> {
        let Some((leader, status)) = self.find_leader().await else { return Ok(()) };
        let mut others = self.expected_member_hosts();
        others.retain(|host| *host != leader);
        // With fewer than three voters, the cluster needs each of them.
        let event = if status.raft.voters.len() < 3 { 0 } else { self.rng.below(4) };
        let other = if others.is_empty() { leader } else { self.rng.pick(&others) };
        let [stalled, healthy] = self.rng.pick(&[[leader, other], [other, leader]]);

        let (shared, (sender, result)) = (self.shared.clone(), oneshot::channel());
        spawn_in(self.helper_processes.operator, async move {
            _ = sender.send(match event {
                0 => (TOKENS_OUTLIVE_A_RESTORE, restore_old_backup(leader).await),
                1 => (LEADER_HANDS_OVER, stop_leader(&shared, leader, other).await),
                2 => (WRITES_NEED_NO_TIMER, measure_latency(&shared, leader, other).await),
                _ => (WATCHES_LEAVE_A_STALLED_NODE, stall_disk(&shared, stalled, healthy).await),
            });
        });
        let (promise, result) = result.await.expect("no fault ends the operator");
        result.map_err(|error| {
            let details = format!("a call on n{other} or on the leader n{leader} fails: {error}");
            promise.broken(details).last_event_of(leader).last_event_of(other)
        })?;
        if matches!(event, 0 | 2) {
            self.expect_restarts_to_lose_nothing().await?;
        }
        Ok(())
    }
}

async fn stop_leader(shared: &SharedState, leader: u8, other: u8) -> Result<()> {
    let writer = ClusterSession::new(ClusterAccess::Client(client_of(&[other])));
    put(&writer, PATIENCE).await?;
    let election_timeout = Duration::from_millis(shared.lock().plan.options().election_ms());
    shared.lock().event_log.add(Some(leader), EventKind::Major, format_args!("is asked to stop"));
    shared.lock().host_mut(leader).close_node();
    for _ in 0..WRITES_DURING_A_STOP {
        put(&writer, election_timeout / 2).await?;
        sleep(WRITE_PAUSE).await;
    }
    Ok(())
}

/// Raft repairs a message that is never sent, so only the latency shows such a mistake.
async fn measure_latency(shared: &SharedState, leader: u8, follower: u8) -> Result<()> {
    let writer = ClusterSession::new(ClusterAccess::Client(client_of(&[leader])));
    let watcher = client_of(&[follower]);
    let mut watch = watcher.watch(&keyspace("operator"), Bytes::new(), None, PATIENCE).await?;
    let mut latencies = Vec::new();
    for _ in 0..9 {
        let start = Instant::now();
        put(&writer, PATIENCE).await?;
        timeout(PATIENCE, watch.next())
            .await
            .map_err(|_| Error::timeout("the watch is silent"))??;
        latencies.push(start.elapsed());
    }
    latencies.sort();
    // Five messages of two hops each, syncs that may wait for others, and the runtime's coarse timers.
    let plan = &shared.lock().plan;
    let limit = Duration::from_micros(10 * plan.link_us_max + 4 * plan.disk_us_max + 50_000);
    match latencies[latencies.len() / 2] {
        median if median <= limit => Ok(()),
        median => Err(Error::timeout(format!("a write takes {median:?}, not at most {limit:?}"))),
    }
}

async fn stall_disk(shared: &SharedState, stalled: u8, healthy: u8) -> Result<()> {
    let watcher = client_of(&[stalled, healthy]);
    let mut watch = watcher.watch(&keyspace("operator"), Bytes::new(), None, PATIENCE).await?;
    shared.lock().event_log.add(
        Some(stalled),
        EventKind::Major,
        format_args!("has a disk that hangs"),
    );
    shared.lock().host(stalled).set_disk_delay(STALL_US);
    put(&ClusterSession::new(ClusterAccess::Client(client_of(&[healthy]))), 2 * PATIENCE).await?;
    let time_limit = Duration::from_millis(NODE_STALL_MS_MAX) + 2 * PATIENCE;
    let silence = Error::timeout(format!("the watch has received nothing for {time_limit:?}"));
    timeout(time_limit, watch.next()).await.map_err(|_| silence)?.map(drop)
}

async fn restore_old_backup(host: u8) -> Result<()> {
    let client = client_of(&[host]);
    let snapshot = download_backup(client.clone()).await?;
    let mut watch = client.watch(&keyspace("operator"), Bytes::new(), None, PATIENCE).await?;
    put(&ClusterSession::new(ClusterAccess::Client(client)), PATIENCE).await?;
    let silence = Error::timeout("the watch is silent");
    let (epoch, issued) = timeout(PATIENCE, watch.next()).await.map_err(|_| silence)??;

    let mut disk = MemDisk::new();
    let member = Member { id: RaftId(1), name: "restored".to_owned(), address: String::new() };
    restore_to(&mut disk, member, snapshot.into(), ClusterId(1), !epoch)?;
    match read_machine(disk)? {
        SavedMachine::Whole(machine) if machine.revision() >= issued.revision => Ok(()),
        _ => Err(Error::internal(format!("revision {} would be issued again", issued.revision))),
    }
}

pub(super) async fn download_backup(client: Client) -> Result<Vec<u8>> {
    let (mut backup, mut snapshot) = (client.backup(PATIENCE).await?, Vec::new());
    while let Some(chunk) = backup.next().await? {
        snapshot.extend(chunk);
    }
    Ok(snapshot)
}

pub(super) fn client_of(hosts: &[u8]) -> Client {
    let addresses = hosts.iter().map(|host| client_proxy_address(*host).to_string()).collect();
    Client::new(ClientOptions { addresses, secret: secret(), name: "operator".to_owned() })
}

pub(super) fn keyspace(name: &str) -> Keyspace {
    Keyspace::new(name).expect("the name is valid")
}

pub(super) fn key() -> QualifiedKey {
    QualifiedKey::new(&keyspace("operator"), &Key::new("key").expect("the key is valid"))
}

pub(super) async fn put(writer: &ClusterSession, time_limit: Duration) -> Result<()> {
    let value = Encoded::new(&Value::from(1))?;
    let write = Write::Put { key: key(), value, ttl: None, condition: Condition::None };
    writer.write(Action::Write { write, make_room: false }, time_limit).await.map(drop)
}
