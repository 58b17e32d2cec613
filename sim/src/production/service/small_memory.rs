//! An episode of `links` in which the nodes have little memory.
//!
//! 1. A node without data catches up over a thin wire while writes go on. The leader takes several
//!    early snapshots meanwhile. Sometimes the writes outrun the wire, and must not wait for it.
//! 2. A burst of writes meets the limit on uncommitted entries.
//! 3. The Raft and the CRDT stores fill the memory, and are emptied again.
//!
//! A node measures its memory at its start, and the data of the other episodes would not fit. So
//! this episode founds a new cluster on the same machines. All sizes are parts of the memory.

use std::time::Duration;

use madsim::task::{JoinHandle, spawn_local};
use madsim::time::sleep;
use plimsoll::limits::RAFT_MESSAGE_BYTES_MAX;
use plimsoll::store::StoreHandle;
use plimsoll::value::Value;

use super::cluster::{Caller, Checked, Cluster, MBIT, ROUND_TRIP_MS_MAX};
use crate::production::disk::report_room_of_disks;
use crate::production::proxy::OPERATOR;
use crate::production::quiet::expect_quiet_node;
use crate::production::remote_clients::has_reason;
use crate::production::runtime::now;
use crate::promises::{MEMORY_IS_RESPECTED, NODES_BECOME_READY};

const MEMORY_SIZES: [u64; 2] = [8_000_000, 16_000_000];
/// Number of keys. Each value has a thousandth of the memory, so the data has a tenth.
const KEYS: u64 = 100;
const FAST: u64 = 100 * MBIT;
const START_TIME: Duration = Duration::from_secs(40);

struct Episode<'a> {
    cluster: &'a mut Cluster,
    memory: u64,
    leader: u8,
    /// Client of the leader.
    caller: Caller,
}

/// Checks that all nodes come to rest. In half of the runs, plays the episode and checks that again.
pub async fn run(cluster: &mut Cluster) -> Checked {
    expect_quiet_nodes(cluster).await?;
    if cluster.rng.percent(50) {
        return Ok(());
    }
    let mut episode = Episode::found_cluster(cluster).await?;
    episode.catch_up_during_writes().await?;
    episode.write_a_burst().await?;
    episode.fill_the_memory().await?;
    expect_quiet_nodes(cluster).await
}

async fn expect_quiet_nodes(cluster: &Cluster) -> Checked {
    // With long round trips, the probes of five nodes can overlap so that the leader never rests.
    // A leak outlasts a change of the wires, so the check runs on short ones.
    let set_delay = |node, delay| {
        let former =
            cluster.proxy.with_wire(node, |wire| std::mem::replace(&mut wire.delay, delay));
        former.expect("each machine has a wire")
    };
    let mut former_delays = Vec::new();
    for node in cluster.running() {
        former_delays.push((node, set_delay(node, Duration::from_millis(1))));
    }

    for node in cluster.running() {
        expect_quiet_node(node, &cluster.handle(node)).await?;
    }
    for (node, delay) in former_delays {
        set_delay(node, delay);
    }
    Ok(())
}

impl<'a> Episode<'a> {
    async fn found_cluster(cluster: &'a mut Cluster) -> Checked<Self> {
        let nodes = cluster.running();
        for &node in &nodes {
            cluster.stop(node, false).await;
            cluster.empty_disks(node);
        }
        let memory = cluster.rng.pick(&MEMORY_SIZES);
        plimsoll::system::set_memory_bytes(memory);
        cluster.journal.note(None, &format!("each node now has {memory} bytes of memory"));
        // On such a disk, writes wait for a snapshot before they meet the limit on uncommitted entries.
        if cluster.rng.percent(40) {
            report_room_of_disks();
        }
        cluster.lay_wire(OPERATOR, 2, FAST);
        for &node in &nodes {
            cluster.lay_wire(node, 2, FAST);
            cluster.start(node).await;
        }
        for &node in &nodes {
            cluster.until_ready(node, START_TIME).await?;
        }
        let (leader, _) = cluster.leader().await?;
        let caller = cluster.caller(&[leader]);
        Ok(Self { cluster, memory, leader, caller })
    }

    fn followers(&self) -> Vec<u8> {
        self.cluster.running().into_iter().filter(|node| *node != self.leader).collect()
    }

    /// Replaces a value, so that the log grows and the data does not.
    fn start_write(&self, caller: &Caller, number: u64) -> JoinHandle<Checked> {
        let caller = caller.clone();
        let key = format!("key-{}", number % KEYS);
        let bytes = self.memory / 1_000;
        spawn_local(async move { caller.set(&caller.raft, &key, bytes).await })
    }

    /// Replaces a value, and checks that the leader's log leaves room for its data and a snapshot.
    async fn write(&self, number: u64) -> Checked {
        self.start_write(&self.caller, number).await.expect("the task is not aborted")?;
        let status = self.cluster.handle(self.leader).detailed_status().await;
        let log = status.expect("the leader runs").log_bytes as u64;
        if log > self.memory / 4 {
            let Self { leader, memory, .. } = self;
            let details = format!("n{leader} has {memory} bytes of memory, and a log of {log}");
            return Err(MEMORY_IS_RESPECTED.broken(details));
        }
        Ok(())
    }

    /// Returns how much of a thing the leader holds for unfinished work.
    async fn held_by_leader(&self, name: &str) -> u64 {
        let leftovers = self.cluster.handle(self.leader).leftovers().await;
        let leftovers = leftovers.expect("the leader runs");
        leftovers.iter().find(|(held, _)| *held == name).map_or(0, |(_, amount)| *amount)
    }

    async fn catch_up_during_writes(&mut self) -> Checked {
        let thin = self.cluster.rng.pick(&self.followers());
        self.cluster.stop(thin, false).await;
        self.cluster.empty_disks(thin);
        for number in 0..KEYS {
            self.write(number).await?;
        }

        // The snapshot has each value twice, and takes 13 s. Five writes a second take a third of the wire.
        let round_trip_ms = self.cluster.rng.pick(&[2, ROUND_TRIP_MS_MAX]);
        self.cluster.lay_wire(thin, round_trip_ms, self.memory / 8);
        self.cluster.start(thin).await;
        let mut will_outrun = self.cluster.rng.percent(40);
        let snapshots_max = if will_outrun { 2 } else { 1 };
        let deadline = now() + 2 * START_TIME;
        for number in 0.. {
            self.write(number).await?;
            sleep(Duration::from_millis(200)).await;
            if will_outrun && self.held_by_leader("snapshot transfers").await > 0 {
                will_outrun = false;
                self.outrun(thin).await?;
            }

            // The node has caught up once it lacks no more than the writes of two seconds.
            let state = self.cluster.handle(thin).published().borrow().clone();
            let leader_applied = self.cluster.handle(self.leader).published().borrow().applied;
            let lag = leader_applied.saturating_sub(state.applied);
            if state.installs > snapshots_max || now() > deadline {
                let installs = state.installs;
                let details =
                    format!("n{thin} has installed {installs} snapshots, and lacks {lag} entries");
                return Err(NODES_BECOME_READY.broken(details));
            }
            if lag <= 10 {
                break;
            }
        }
        self.cluster.until_ready(thin, START_TIME).await
    }

    /// Writes far more than the leader can keep for a follower, and then repairs the follower's wire.
    async fn outrun(&mut self, thin: u8) -> Checked {
        self.cluster.journal.note(Some(thin), "is outrun by the writes");
        for number in 0..3 * KEYS {
            self.write(number).await?;
        }
        self.cluster.lay_wire(thin, 2, FAST);
        Ok(())
    }

    /// Writes faster than the followers receive.
    async fn write_a_burst(&mut self) -> Checked {
        for follower in self.followers() {
            self.cluster.lay_wire(follower, 2, FAST / 10);
        }
        let bytes_max = (self.memory / 64).max(RAFT_MESSAGE_BYTES_MAX);
        let count = 2 * bytes_max / (self.memory / 1_000);
        // The proxy carries only about 10 Mbit/s on each connection.
        let callers = Vec::from_iter((0..8).map(|_| self.cluster.caller(&[self.leader])));
        let turns = callers.iter().cycle().zip(0..count);
        let writes = Vec::from_iter(turns.map(|(caller, number)| self.start_write(caller, number)));
        while !writes.iter().all(JoinHandle::is_finished) {
            let bytes = self.held_by_leader("uncommitted bytes").await;
            if bytes > bytes_max {
                let Self { leader, memory, .. } = self;
                let details = format!(
                    "n{leader} has {memory} bytes of memory, and {bytes} uncommitted bytes"
                );
                return Err(MEMORY_IS_RESPECTED.broken(details));
            }
            sleep(Duration::from_millis(20)).await;
        }
        for write in writes {
            write.await.expect("the task is not aborted")?;
        }
        Ok(())
    }

    /// Fills one kind of store and then the other, and compares the result with `docs/capacity.md`.
    async fn fill_the_memory(&mut self) -> Checked {
        // The second number is the memory that two bytes of data need.
        let mut stores = [(&self.caller.raft, 7), (&self.caller.crdt, 6)];
        if self.cluster.rng.percent(50) {
            stores.reverse();
        }
        let value_bytes = self.memory / 400;
        let mut needed = self.memory / 10 * 7 / 2;
        // The data may use half of the memory. Each kind always gets a small part of the other half.
        let expected = self.memory / 20 * 9..=self.memory / 16 * 9;
        let mut ballast = Vec::new();
        for (store, factor) in stores {
            while needed <= *expected.end() {
                let key = format!("ballast-{}", ballast.len());
                if !self.try_to_add(store, &key, value_bytes).await? {
                    break;
                }
                ballast.push((store.clone(), key));
                needed += value_bytes * factor / 2;
            }
            if !expected.contains(&needed) {
                let Self { leader, memory, .. } = self;
                let details = format!(
                    "n{leader} has {memory} bytes of memory, and fills {} until its data needs {needed}",
                    store.id()
                );
                return Err(MEMORY_IS_RESPECTED.broken(details));
            }
        }

        // A full node still deletes, and then has room again.
        for (store, key) in ballast {
            let what = format!("deletes {key} of {}", store.id());
            self.caller.call(what, async move { store.delete(&key, None).await }).await?;
        }
        sleep(Duration::from_secs(1)).await;
        for (store, _) in stores {
            self.caller.set(store, "emptied", value_bytes).await?;
        }
        Ok(())
    }

    /// Writes a new key. Returns false if the store is full.
    async fn try_to_add(&self, store: &StoreHandle, key: &str, bytes: u64) -> Checked<bool> {
        let what = format!("tries to add {bytes} bytes to {}", store.id());
        let store = store.clone();
        let key = key.to_owned();
        let value = Value::from("x".repeat(bytes as usize));
        let call = async move {
            match store.set(&key, value, None).await {
                Err(error) if has_reason(&error, "full") => Ok(false),
                result => result.map(|()| true),
            }
        };
        self.caller.call(what, call).await
    }
}
