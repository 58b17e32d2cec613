//! The scenario `rollouts`: an operator acts as an orchestrator does.
//!
//! The operator starts all nodes together, often more than `bootstrap_expect`. Each rollout then
//! restarts or replaces one node after the other, as soon as the previous one is ready.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::sleep;
use plimsoll::entry::ListQuery;
use plimsoll::raft::{MemberChange, RaftId};

use super::cluster::{Checked, Cluster, MBIT, ROUND_TRIP_MS_MAX};
use crate::production::proxy::Link;
use crate::production::runtime::now;
use crate::promises::{NODES_BECOME_READY, ROLLOUT_LOSES_NOTHING};

const START_TIME: Duration = Duration::from_secs(50);
const SHORT_FAILURE_TIMEOUT_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
enum Rollout {
    Restart,
    EmptyDisks,
    NewMachinesWithOldNames,
    NewMachinesAfterEachStop,
    NewMachinesBeforeEachStop,
}

struct Run<'a> {
    cluster: &'a mut Cluster,
    round_trip_ms: u64,
    /// Keys of the acknowledged writes to the Raft store.
    raft_keys: Arc<Mutex<Vec<String>>>,
    crdt_keys: Vec<String>,
}

pub async fn run(cluster: &mut Cluster) -> Checked {
    let (count, expected) = cluster.rng.pick(&[(3, 3), (3, 3), (3, 2), (4, 3), (5, 3), (5, 3)]);
    let voters_max = cluster.rng.pick(&[3, 5]);
    let is_impatient = cluster.rng.chance(400_000);
    // With a long election timeout, the leader notices a stop later than gossip does.
    let election_ticks = cluster.rng.pick(&[10, 10, 40]);
    cluster.configure = Box::new(move |options| {
        options.raft.election_ticks = election_ticks;
        (options.bootstrap_expect, options.voters_max) = (expected, voters_max);
        // Stopped members keep their places until the end of a rollout.
        options.standbys_max = 2 * count;
        if is_impatient {
            options.failure_timeout_ms = SHORT_FAILURE_TIMEOUT_MS;
        }
    });
    cluster.journal.note(None, &format!("bootstrap_expect is {expected}, max_voters {voters_max}"));
    let round_trip_ms = cluster.rng.pick(&[1, 1, 40, ROUND_TRIP_MS_MAX]);
    let mut run = Run { cluster, round_trip_ms, raft_keys: Arc::default(), crdt_keys: Vec::new() };
    run.start_together(count).await?;

    for _ in 0..run.cluster.rng.between(1, 2) {
        use Rollout::*;
        let rollout = run.cluster.rng.pick(&[
            Restart,
            EmptyDisks,
            NewMachinesWithOldNames,
            NewMachinesAfterEachStop,
            NewMachinesBeforeEachStop,
        ]);
        run.cluster.journal.note(None, &format!("the rollout {rollout:?} begins"));
        for old in run.cluster.running() {
            run.replace(old, rollout).await?;
        }
        run.remove_stopped_members().await?;
    }
    if is_impatient && count == 3 {
        run.swap_outages().await?;
    }
    run.expect_all_writes().await
}

impl Run<'_> {
    fn add_machine(&mut self) -> u8 {
        let round_trip_ms = self.cluster.rng.between(self.round_trip_ms / 2, self.round_trip_ms);
        self.cluster.add_machine(round_trip_ms, 100 * MBIT)
    }

    /// Starts the nodes while only some can reach each other, as when their names appear one by one.
    async fn start_together(&mut self, count: usize) -> Checked {
        let nodes = Vec::from_iter((0..count).map(|_| self.add_machine()));
        let cluster = &mut *self.cluster;
        let links = nodes.iter().flat_map(|&from| (0..from).map(move |to| Link { from, to }));
        let blocked = links.filter(|_| cluster.rng.chance(300_000));
        cluster.proxy.set_blocked_links(blocked.flat_map(|it| [it, it.reversed()]).collect());
        for node in &nodes {
            cluster.start(*node).await;
        }
        sleep(Duration::from_millis(cluster.rng.below(2_500))).await;
        cluster.proxy.end_faults();

        let mut clusters = BTreeSet::new();
        for node in nodes {
            cluster.until_ready(node, START_TIME).await?;
            clusters.extend(cluster.status(node).await.map(|it| it.cluster));
        }
        match clusters.len() {
            1 => Ok(()),
            count => Err(NODES_BECOME_READY.broken(format!("the nodes form {count} clusters"))),
        }
    }

    async fn replace(&mut self, old: u8, rollout: Rollout) -> Checked {
        // A call may fail during an election, but an acknowledged one must last.
        let (caller, keys) = (self.cluster.caller(&self.cluster.running()), self.raft_keys.clone());
        let writer = spawn_local(async move {
            loop {
                let key = format!("key-{}", now().as_millis());
                if caller.set(&caller.raft, &key, 10).await.is_ok() {
                    keys.lock().expect("no task has panicked").push(key);
                }
                sleep(Duration::from_millis(400)).await;
            }
        });

        let is_new_first = matches!(rollout, Rollout::NewMachinesBeforeEachStop);
        if !is_new_first {
            self.stop(old).await?;
        }
        let keeps_machine = matches!(rollout, Rollout::Restart | Rollout::EmptyDisks);
        let new = if keeps_machine { old } else { self.add_machine() };
        match rollout {
            Rollout::EmptyDisks => self.cluster.empty_disks(old),
            Rollout::NewMachinesWithOldNames => {
                let machines = &mut self.cluster.machines;
                machines[usize::from(new)].name = machines[usize::from(old)].name.clone();
            }
            _ => {}
        }
        self.cluster.start(new).await;
        self.cluster.until_ready(new, START_TIME).await?;
        if is_new_first {
            self.stop(old).await?;
        }
        writer.abort();
        Ok(())
    }

    async fn running_ids(&self) -> BTreeSet<RaftId> {
        let mut ids = BTreeSet::new();
        for node in self.cluster.running() {
            ids.extend(self.cluster.status(node).await.map(|it| it.raft.id));
        }
        ids
    }

    /// Stops a node, and checks that a majority of the voters still runs.
    async fn stop(&mut self, node: u8) -> Checked {
        let is_orderly = self.cluster.rng.chance(600_000);
        if is_orderly && self.cluster.rng.chance(500_000) {
            let (caller, key) =
                (self.cluster.caller(&[node]), format!("key-{}", now().as_millis()));
            caller.set(&caller.crdt, &key, 10).await?;
            self.crdt_keys.push(key);
        }
        let mut statuses = Vec::new();
        for node in self.cluster.running() {
            statuses.extend(self.cluster.status(node).await);
        }
        let status = statuses.iter().max_by_key(|it| it.raft.applied).expect("a node is ready");
        self.cluster.stop(node, is_orderly).await;

        let running = self.running_ids().await;
        for voters in [&status.raft.voters, &status.raft.outgoing] {
            let count = voters.intersection(&running).count();
            if !voters.is_empty() && count <= voters.len() / 2 {
                let names = Vec::from_iter(voters.iter().map(|id| &status.members[id].name));
                let details = format!("without n{node}, only {count} of the voters {names:?} run");
                return Err(ROLLOUT_LOSES_NOTHING.broken(details));
            }
        }
        Ok(())
    }

    async fn remove_stopped_members(&mut self) -> Checked {
        let deadline = now() + START_TIME;
        loop {
            let ((leader, status), running) =
                (self.cluster.leader().await?, self.running_ids().await);
            let Some(&stopped) = status.members.keys().find(|id| !running.contains(id)) else {
                // The leader gives the free votes to standbys.
                sleep(Duration::from_secs(5)).await;
                return Ok(());
            };
            let caller = self.cluster.caller(&[leader]);
            let (client, removal) = (caller.client.clone(), vec![MemberChange::Remove(stopped)]);
            let call = async move { client.change(removal, START_TIME).await };
            let result =
                caller.call(format!("removes {}", status.members[&stopped].name), call).await;
            if now() > deadline {
                result?;
            }
            self.cluster.pause().await?;
        }
    }

    /// Keeps one of three nodes down beyond `failure_timeout`, and brings it back when another fails.
    async fn swap_outages(&mut self) -> Checked {
        let nodes = self.cluster.running();
        self.cluster.stop(nodes[0], false).await;
        sleep(Duration::from_millis(3 * SHORT_FAILURE_TIMEOUT_MS)).await;
        self.cluster.stop(nodes[1], false).await;
        self.cluster.start(nodes[0]).await;
        self.cluster.until_ready(nodes[0], START_TIME).await
    }

    async fn expect_all_writes(&mut self) -> Checked {
        let node = self.cluster.rng.pick(&self.cluster.running());
        let caller = self.cluster.caller(&[node]);
        caller.write_and_read("last").await?;
        let raft_keys = self.raft_keys.lock().expect("no task has panicked").clone();
        for (store, keys) in
            [(caller.raft.clone(), &raft_keys), (caller.crdt.clone(), &self.crdt_keys)]
        {
            let id = store.id().to_owned();
            let list = async move { store.list(&ListQuery::default().limit(1_000)).await };
            let page = caller.call(format!("lists {id}"), list).await?;
            let found = BTreeSet::from_iter(page.items.iter().map(|it| it.key.as_str()));
            if let Some(key) = keys.iter().find(|key| !found.contains(key.as_str())) {
                return Err(ROLLOUT_LOSES_NOTHING.broken(format!("{id} lacks {key} on n{node}")));
            }
        }
        Ok(())
    }
}
