//! The scenario `links`: a cluster on the slowest network that the defaults support.
//!
//! A run has a few episodes. In each, all calls must succeed under one leader, and no node may
//! receive much more than the data that it needs.

use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::sleep;
use plimsoll::entry::ListQuery;

use super::cluster::{Checked, Cluster, MBIT, ROUND_TRIP_MS_MAX};
use crate::production::proxy::{Link, OPERATOR};
use crate::production::runtime::now;
use crate::promises::{NODES_BECOME_READY, SLOW_IS_NOT_LOST};

const LARGE_SIZES: [u64; 4] = [100_000, 400_000, 1_000_000, 1_000_000];
/// Upper bound for heartbeats, gossip and small calls, from one node to another.
const IDLE_BYTES_PER_SECOND: u64 = 3_000;
const START_TIME: Duration = Duration::from_secs(40);

struct Run<'a> {
    cluster: &'a mut Cluster,
    nodes: Vec<u8>,
    leader: u8,
    /// Size of the large values so far, of which a node without data needs all.
    stored_bytes: u64,
    /// Size of the data that each node needs during the current episode.
    needed_bytes: Vec<u64>,
}

pub async fn run(cluster: &mut Cluster) -> Checked {
    let count = cluster.rng.pick(&[3, 3, 3, 5]);
    cluster.configure = Box::new(move |options| options.bootstrap_expect = count);
    let round_trips_ms =
        cluster.rng.pick(&[[2, 2], [2, ROUND_TRIP_MS_MAX], [ROUND_TRIP_MS_MAX; 2]]);
    let speeds = cluster.rng.pick(&[[6 * MBIT; 2], [6 * MBIT; 2], [6 * MBIT, 100 * MBIT]]);
    let draw = |it: &mut Cluster| (it.rng.pick(&round_trips_ms), it.rng.pick(&speeds));
    let (round_trip_ms, speed) = draw(cluster);
    cluster.lay_wire(OPERATOR, round_trip_ms, speed);
    for _ in 0..count {
        let (round_trip_ms, speed) = draw(cluster);
        let node = cluster.add_machine(round_trip_ms, speed);
        cluster.start(node).await;
    }
    let nodes = cluster.running();
    for node in &nodes {
        cluster.until_ready(*node, START_TIME).await?;
    }

    let (leader, before) = cluster.leader().await?;
    let mut run = Run { cluster, nodes, leader, stored_bytes: 0, needed_bytes: Vec::new() };
    for _ in 0..3 {
        run.play_episode().await?;
        let (before, after) = (before.raft.term, run.cluster.leader().await?.1.raft.term);
        if after != before {
            return Err(SLOW_IS_NOT_LOST
                .broken(format!("the term has grown from {before} to {after}"))
                .last_election());
        }
    }
    super::small_memory::run(cluster).await
}

impl Run<'_> {
    async fn play_episode(&mut self) -> Checked {
        let start = now();
        self.needed_bytes = vec![0; self.nodes.len()];
        let followers = self.nodes_without(self.leader);
        let follower = self.cluster.rng.pick(&followers);
        match self.cluster.rng.below(8) {
            0 => self.write_large_values().await?,
            1 => self.gossip_over_a_thin_wire(follower).await?,
            2 => self.catch_up_over_a_thin_wire(follower).await?,
            3 => self.import(follower).await?,
            4 => self.lose_connections_on_a_thin_wire(follower).await?,
            5 => self.write_over_thin_wires().await?,
            6 => self.write_to_slow_disks(follower).await?,
            _ => self.cut_the_first_node_off(follower).await?,
        }

        // Copies that are still on their way count too.
        sleep(Duration::from_secs(8)).await;
        for &node in &self.nodes {
            let peers = if node == self.leader { 2 * followers.len() } else { followers.len() };
            let idle = IDLE_BYTES_PER_SECOND * (now() - start).as_secs() * peers as u64;
            let proxy = &self.cluster.proxy;
            let carried = proxy.with_wire(node, |it| std::mem::take(&mut it.carried_bytes));
            let (carried, needed) = (carried.unwrap_or(0), self.needed_bytes[usize::from(node)]);
            let text = format!("has received {carried} bytes for {needed} bytes of data");
            self.cluster.journal.note(Some(node), &text);
            if carried > needed + needed / 10 + idle {
                return Err(SLOW_IS_NOT_LOST.broken(format!("n{node} {text}")));
            }
        }
        Ok(())
    }

    fn nodes_without(&self, node: u8) -> Vec<u8> {
        self.nodes.iter().copied().filter(|it| *it != node).collect()
    }

    /// Returns the former speed.
    fn set_speed(&self, node: u8, speed: u64) -> u64 {
        self.cluster.journal.note(Some(node), &format!("is now behind {} Mbit/s", speed / MBIT));
        let proxy = &self.cluster.proxy;
        proxy.with_wire(node, |it| std::mem::replace(&mut it.bits_per_second, speed)).unwrap_or(0)
    }

    /// Returns a new key for a value that every node needs.
    fn new_key(&mut self, bytes: u64) -> String {
        self.stored_bytes += bytes;
        self.needed_bytes.iter_mut().for_each(|it| *it += bytes);
        format!("large-{}", self.stored_bytes)
    }

    async fn write_large_value(&mut self, node: u8) -> Checked {
        let (bytes, caller) = (self.cluster.rng.pick(&LARGE_SIZES), self.cluster.caller(&[node]));
        caller.set(&caller.raft, &self.new_raft_key(node, bytes), bytes).await
    }

    fn new_raft_key(&mut self, node: u8, bytes: u64) -> String {
        if node != self.leader {
            // A follower gets the value from the client, and then from the leader.
            self.needed_bytes[usize::from(node)] += bytes;
        }
        // A snapshot has a recent value twice: as an entry, and as a change for watches.
        self.stored_bytes += bytes;
        self.new_key(bytes)
    }

    /// Writes and lists large values, while other clients make small calls on every node.
    async fn write_large_values(&mut self) -> Checked {
        let mut others = Vec::new();
        for &node in &self.nodes {
            let (caller, journal) = (self.cluster.caller(&[node]), self.cluster.journal.clone());
            let key = move || format!("small-{node}-{}", now().as_millis());
            caller.write_and_read(&key()).await?;
            others.push(spawn_local(async move {
                loop {
                    if let Err(violation) = caller.write_and_read(&key()).await {
                        journal.lock().violation.get_or_insert(violation);
                    }
                    sleep(Duration::from_millis(700)).await;
                }
            }));
        }
        for _ in 0..self.cluster.rng.between(2, 6) {
            let node = self.cluster.rng.pick(&self.nodes);
            self.write_large_value(node).await?;
            self.cluster.pause().await?;
            // A fast majority could otherwise leave a slow follower behind without limit.
            let readers = self.nodes.iter().map(|node| self.cluster.caller(&[*node]));
            let reads = readers.map(|it| spawn_local(async move { it.has(&it.raft, "any").await }));
            for read in Vec::from_iter(reads) {
                read.await.expect("the task is not aborted")?;
            }
        }
        let caller = self.cluster.caller(&self.nodes);
        let store = caller.raft.clone();
        caller.call("lists".into(), async move { store.list(&ListQuery::default()).await }).await?;
        others.iter().for_each(|task| task.abort());
        Ok(())
    }

    /// Sends several large values at once, and a small one behind them.
    async fn import(&mut self, follower: u8) -> Checked {
        let node = self.cluster.rng.pick(&[self.leader, follower]);
        let (caller, mut writes) = (self.cluster.caller(&[node]), Vec::new());
        for bytes in [1_000_000, 1_000_000, 1_000_000, 1_000_000, 10] {
            let (caller, key) = (caller.clone(), self.new_raft_key(node, bytes));
            writes.push(spawn_local(async move { caller.set(&caller.raft, &key, bytes).await }));
            sleep(Duration::from_millis(1)).await;
        }
        for write in writes {
            write.await.expect("the task is not aborted")?;
        }
        Ok(())
    }

    /// Writes a value that needs several election timeouts to reach any follower.
    async fn write_over_thin_wires(&mut self) -> Checked {
        let followers = self.nodes_without(self.leader);
        let speeds = Vec::from_iter(followers.iter().map(|node| self.set_speed(*node, MBIT)));
        let caller = self.cluster.caller(&[self.leader]);
        let key = self.new_raft_key(self.leader, 500_000);
        caller.set(&caller.raft, &key, 500_000).await?;
        for (node, speed) in followers.into_iter().zip(speeds) {
            self.set_speed(node, speed);
        }
        Ok(())
    }

    /// Writes without a pause while each disk needs more than half an election timeout for a sync.
    async fn write_to_slow_disks(&mut self, follower: u8) -> Checked {
        for &node in &self.nodes {
            self.cluster.set_disk_delay(node, Duration::from_millis(600));
        }
        let caller = self.cluster.caller(&[self.leader]);
        for _ in 0..10 {
            caller.set(&caller.raft, "small", 10).await?;
        }
        for &node in &self.nodes {
            self.cluster.set_disk_delay(node, Duration::ZERO);
        }

        // A CRDT write needs a saved timestamp limit, which must not have passed when it is saved.
        let caller = self.cluster.caller(&[follower]);
        caller.has(&caller.volatile, "small").await?;
        sleep(Duration::from_secs(3)).await;
        self.cluster.set_disk_delay(follower, Duration::from_millis(1_100));
        caller.set(&caller.volatile, "small", 10).await?;
        self.cluster.set_disk_delay(follower, Duration::ZERO);
        Ok(())
    }

    /// Writes a large CRDT value, or many that are small enough to be pushed.
    async fn gossip_over_a_thin_wire(&mut self, thin: u8) -> Checked {
        let speed = self.set_speed(thin, MBIT);
        let source = self.cluster.rng.pick(&self.nodes_without(thin));
        let writer = self.cluster.caller(&[source]);
        let (count, bytes) = self.cluster.rng.pick(&[(1, 1_000_000), (3, 600_000), (150, 6_000)]);
        let keys = Vec::from_iter((0..count).map(|_| self.new_key(bytes)));
        if count > 3 && self.nodes.len() > 4 {
            // In a larger cluster, every other member may push a small write.
            self.needed_bytes.iter_mut().for_each(|it| *it *= 4);
            // Those four may also push it back to the source, which has its first copy from the client.
            self.needed_bytes[usize::from(source)] += count * bytes;
        }
        let writes = keys.iter().map(|key| {
            let (writer, key) = (writer.clone(), key.clone());
            spawn_local(async move { writer.set(&writer.crdt, &key, bytes).await })
        });
        for write in Vec::from_iter(writes) {
            write.await.expect("the task is not aborted")?;
        }
        self.until_gossiped(thin, keys.iter().rev().take(3)).await?;
        self.set_speed(thin, speed);
        Ok(())
    }

    async fn until_gossiped(&self, thin: u8, keys: impl IntoIterator<Item = &String>) -> Checked {
        let reader = self.cluster.caller(&[thin]);
        let deadline = now() + self.time_on_a_thin_wire(thin);
        for key in keys {
            while !reader.has(&reader.crdt, key).await? {
                if now() > deadline {
                    let violation =
                        SLOW_IS_NOT_LOST.broken(format!("{key} does not reach n{thin}"));
                    return Err(violation
                        .last_event_about(format_args!("bytes to {key}"))
                        .last_event_of(thin));
                }
                // A late message must not look like a wrong clock.
                reader.set(&reader.crdt, "small", 10).await?;
                sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    }

    fn time_on_a_thin_wire(&self, node: u8) -> Duration {
        START_TIME + Duration::from_secs(12 * self.needed_bytes[usize::from(node)] / MBIT)
    }

    /// Lets a follower copy the end of the log, or a snapshot and all CRDT data.
    async fn catch_up_over_a_thin_wire(&mut self, thin: u8) -> Checked {
        self.cluster.stop(thin, false).await;
        let caller = self.cluster.caller(&[self.leader]);
        caller.set(&caller.crdt, "small", 10).await?;
        sleep(Duration::from_secs(2)).await;
        for _ in 0..3 {
            self.write_large_value(self.leader).await?;
        }
        if self.cluster.rng.chance(500_000) {
            self.cluster.empty_disks(thin);
            self.needed_bytes[usize::from(thin)] = self.stored_bytes;
        }
        let speed = self.set_speed(thin, MBIT);
        self.cluster.start(thin).await;

        // The node can't serve yet, so its clients have to move on.
        let caller = self.cluster.caller(&[thin, self.leader]);
        caller.has(&caller.crdt, "small").await?;
        caller.write_and_read(&format!("small-{}", now().as_millis())).await?;
        self.cluster.until_ready(thin, self.time_on_a_thin_wire(thin)).await?;
        self.set_speed(thin, speed);
        Ok(())
    }

    /// Resets or silences the connections of a follower while it copies. Lost must not pass for slow.
    async fn lose_connections_on_a_thin_wire(&mut self, thin: u8) -> Checked {
        self.cluster.stop(thin, false).await;
        sleep(Duration::from_secs(2)).await;
        self.write_large_value(self.leader).await?;
        let (writer, key) = (self.cluster.caller(&[self.leader]), self.new_key(600_000));
        writer.set(&writer.crdt, &key, 600_000).await?;
        if self.cluster.rng.chance(500_000) {
            self.cluster.empty_disks(thin);
            // One member joins and one leaves. Each time, a replica must discard an answer that is on
            // its way, or deleted keys could return (rule 11 in docs/design/crdt.md).
            for follower in self.nodes_without(self.leader) {
                self.needed_bytes[usize::from(follower)] += 2 * 600_000;
            }
            self.needed_bytes[usize::from(thin)] = self.stored_bytes;
        }
        let speed = self.set_speed(thin, MBIT);
        self.cluster.start(thin).await;

        for _ in 0..self.cluster.rng.between(1, 3) {
            let pause_ms = self.cluster.rng.between(500, 8_000);
            sleep(Duration::from_millis(pause_ms)).await;
            // All that has arrived in the meantime may be the start of one message.
            self.needed_bytes[usize::from(thin)] += pause_ms * MBIT / 8_000;
            let inward = Link { from: self.cluster.rng.pick(&self.nodes_without(thin)), to: thin };
            let link = self.cluster.rng.pick(&[inward, inward, inward.reversed()]);
            let is_silent = self.cluster.rng.chance(500_000);
            let fate = if is_silent { "go silent" } else { "are reset" };
            let text = format!("its connections to n{} {fate}", link.to);
            self.cluster.journal.note(Some(link.from), &text);
            if is_silent {
                self.cluster.proxy.silence_link(link);
            } else {
                self.cluster.proxy.cut([link].into());
            }
        }

        let time = self.time_on_a_thin_wire(thin);
        self.cluster.until_ready(thin, time).await?;
        self.until_gossiped(thin, [&key]).await?;
        // The next episode needs the connections that have been idle since.
        sleep(START_TIME).await;
        self.set_speed(thin, speed);
        Ok(())
    }

    /// Cuts a follower off from the other nodes, and sometimes from the clients too.
    async fn cut_the_first_node_off(&mut self, first: u8) -> Checked {
        let mut others = self.nodes_without(first);
        let list = [&[first], &others[..]].concat();
        let connected = self.cluster.caller(&list);
        connected.write_and_read("before").await?;
        others.extend(self.cluster.rng.chance(300_000).then_some(OPERATOR));
        self.cluster.journal.note(Some(first), &format!("is cut off from {others:?}"));
        let both_ways = self.cluster.rng.chance(700_000);
        let links = others.iter().map(|other| Link { from: first, to: *other });
        let links = links.flat_map(|it| [it, if both_ways { it.reversed() } else { it }]);
        self.cluster.proxy.set_blocked_links(links.collect());

        sleep(Duration::from_millis(self.cluster.rng.pick(&[0, 3_000, 10_000]))).await;
        for caller in [connected, self.cluster.caller(&list)] {
            caller.write_and_read(&format!("small-{}", now().as_millis())).await?;
        }
        sleep(Duration::from_secs(6)).await;
        if self.cluster.readiness(first).await.is_ok() {
            return Err(NODES_BECOME_READY.broken(format!("n{first} is ready without a leader")));
        }
        self.cluster.proxy.end_faults();
        self.cluster.until_ready(first, START_TIME).await
    }
}
