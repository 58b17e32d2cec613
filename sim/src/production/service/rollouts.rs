//! The scenario `rollouts`: an operator acts as an orchestrator does.
//!
//! The operator starts all nodes together, often more than `bootstrap_expect`. Each rollout then
//! restarts or replaces one node after the other, as soon as the previous one is ready. `checks` has
//! what must hold between the steps. Some runs end with a `changed_setting`.

mod changed_setting;
mod checks;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::sleep;
use plimsoll::entry::ListQuery;
use plimsoll::gossip::ReplicaKind;
use plimsoll::keyspace::Keyspace;
use plimsoll::raft::{MemberChange, RaftId};

use super::catch_up::expect_members_to_catch_up;
use super::cluster::{Checked, Cluster, MBIT};
use super::history::NEW_VOTERS;
use crate::production::proxy::Link;
use crate::production::runtime::now;
use crate::promises::{NODES_BECOME_READY, ROLLOUT_LOSES_NOTHING};
use checks::OrderlyStop;
use settings::{SHORT_FAILURE_TIMEOUT_MS, Settings};

const START_TIME: Duration = Duration::from_secs(50);
const SHORT_OUTAGE: Duration = Duration::from_millis(400);
const ZONES: [char; 3] = ['a', 'b', 'c'];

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
    settings: Settings,
    /// Zone of each machine. Empty if the run has no zones.
    zones: BTreeMap<u8, char>,
    /// The last stop, if it was orderly.
    orderly_stop: Option<OrderlyStop>,
    /// Keys of the acknowledged writes to the Raft store.
    raft_keys: Arc<Mutex<Vec<String>>>,
    crdt_keys: Vec<String>,
    /// Setting `durable` of the one configured CRDT store, for the nodes that start from now on.
    setting: Option<ReplicaKind>,
}

pub async fn run(cluster: &mut Cluster) -> Checked {
    let settings = Settings::draw(&mut cluster.rng);
    cluster.journal.note_plan(&settings.to_string());
    let mut run = Run {
        cluster,
        settings,
        zones: BTreeMap::new(),
        orderly_stop: None,
        raft_keys: Arc::default(),
        crdt_keys: Vec::new(),
        setting: None,
    };
    run.start_together().await?;

    for _ in 0..run.cluster.rng.between(1, 2) {
        use Rollout::*;
        let rollout = run.cluster.rng.pick(&[
            Restart,
            EmptyDisks,
            NewMachinesWithOldNames,
            NewMachinesAfterEachStop,
            NewMachinesBeforeEachStop,
        ]);
        run.cluster.journal.note_plan(&format!("the rollout {rollout:?} begins"));
        for old in run.cluster.running() {
            // No other node can take the place of a sole voter.
            let is_sole_voter = settings.sole_voter() == Some(old);
            run.replace(old, if is_sole_voter { Restart } else { rollout }).await?;
        }
        run.remove_stopped_members().await?;
        run.expect_spread_votes().await?;
        expect_members_to_catch_up(run.cluster, &run.cluster.running()).await?;
        run.expect_no_election_since_orderly_stop()?;
    }
    if settings.has_zones
        && settings.node_count > settings.voters_max
        && settings.sole_voter().is_none()
    {
        run.cut_off_each_zone().await?;
    }
    if settings.is_impatient && settings.node_count == 3 && settings.sole_voter().is_none() {
        run.swap_outages().await?;
    }
    run.expect_all_writes().await?;
    // A restart needs all other nodes.
    if run.cluster.running().len() == settings.node_count && run.cluster.rng.chance(400_000) {
        run.change_durable().await?;
    }
    Ok(())
}

impl Run<'_> {
    /// Adds a machine. It mostly stands in the `usual_zone`.
    fn add_machine(&mut self, usual_zone: Option<char>) -> u8 {
        let rng = &mut self.cluster.rng;
        let round_trip_ms =
            rng.between(self.settings.round_trip_ms / 2, self.settings.round_trip_ms);
        let zone =
            usual_zone.map(|usual| if rng.chance(200_000) { rng.pick(&ZONES) } else { usual });
        let machine = self.cluster.add_machine(round_trip_ms, 100 * MBIT);
        if let Some(zone) = zone {
            self.cluster.journal.note(Some(machine), &format!("stands in zone {zone}"));
            self.zones.insert(machine, zone);
        }
        machine
    }

    async fn start(&mut self, machine: u8) {
        let settings = self.settings;
        let zone = self.zones.get(&machine).copied();
        let namespace = Keyspace::new(changed_setting::NAMESPACE).expect("the name is valid");
        let setting = self.setting.map(|kind| (namespace, kind));
        self.cluster.configure = Box::new(move |options| {
            options.namespaces.extend(setting.clone());
            settings.apply(machine, options);
            options.failure_domain = zone.map(String::from);
        });
        self.cluster.start(machine).await;
    }

    /// Starts the nodes while only some can reach each other, as when their names appear one by one.
    async fn start_together(&mut self) -> Checked {
        let mut nodes = Vec::new();
        for zone in ZONES.into_iter().cycle().take(self.settings.node_count) {
            nodes.push(self.add_machine(self.settings.has_zones.then_some(zone)));
        }
        let cluster = &mut *self.cluster;
        let links = nodes.iter().flat_map(|&from| (0..from).map(move |to| Link { from, to }));
        let blocked = links.filter(|_| cluster.rng.chance(300_000));
        cluster.proxy.set_blocked_links(blocked.flat_map(|it| [it, it.reversed()]).collect());
        for node in &nodes {
            self.start(*node).await;
        }
        let cluster = &mut *self.cluster;
        sleep(Duration::from_millis(cluster.rng.below(2_500))).await;
        cluster.proxy.end_faults();

        let mut clusters = BTreeSet::new();
        for node in nodes {
            cluster.until_ready(node, START_TIME).await?;
            clusters.extend(cluster.status(node).await.map(|it| it.cluster));
        }
        match clusters.len() {
            1 => self.expect_spread_votes().await,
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
            // A slow start gives the leader the time to pass the vote on to a standby.
            if self.cluster.rng.chance(300_000) {
                sleep(Duration::from_millis(self.cluster.rng.between(2_000, 12_000))).await;
            }
        }
        let keeps_machine = matches!(rollout, Rollout::Restart | Rollout::EmptyDisks);
        let new = if keeps_machine { old } else { self.add_machine(self.zones.get(&old).copied()) };
        match rollout {
            Rollout::EmptyDisks => self.cluster.empty_disks(old),
            Rollout::NewMachinesWithOldNames => {
                self.cluster.give_up_without_farewell(old);
                let machines = &mut self.cluster.machines;
                machines[usize::from(new)].name = machines[usize::from(old)].name.clone();
            }
            _ => {}
        }
        self.start(new).await;
        self.cluster.until_ready(new, START_TIME).await?;
        self.expect_spread_votes().await?;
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
        self.expect_no_election_since_orderly_stop()?;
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
        let asked_at = now();
        let election = self.cluster.journal.lock().history.election;
        // A leader needs its links for the handover.
        let is_leader = election.is_some_and(|election| election.winner == node);
        if is_orderly && !is_leader && self.cluster.rng.chance(400_000) {
            self.interrupt_links_from(node);
        }
        self.cluster.stop(node, is_orderly).await;
        // A cluster can't help waiting for its sole voter.
        if self.settings.sole_voter() == Some(node) {
            return Ok(());
        }

        let running = self.running_ids().await;
        for voters in [&status.raft.voters, &status.raft.outgoing] {
            let count = voters.intersection(&running).count();
            if !voters.is_empty() && count <= voters.len() / 2 {
                let names = self.cluster.journal.lock().history.names(voters, status);
                let details = format!("without n{node}, only {count} of the voters {names} run");
                let violation = ROLLOUT_LOSES_NOTHING.broken(details).last_event_of(node);
                return Err(violation.last_event_about(NEW_VOTERS));
            }
        }
        if is_orderly {
            self.expect_handover(node, asked_at, election.expect("a node was ready")).await?;
        }
        Ok(())
    }

    /// Lets a node reach no other for a moment, so that the first copy of its farewell is lost.
    fn interrupt_links_from(&self, node: u8) {
        self.cluster.journal.note(Some(node), &format!("reaches no node for {SHORT_OUTAGE:?}"));
        let others = self.cluster.running().into_iter().filter(|other| *other != node);
        let proxy = self.cluster.proxy.clone();
        let links = BTreeSet::from_iter(others.map(|to| Link { from: node, to }));
        proxy.set_blocked_links(links.clone());
        spawn_local(async move {
            sleep(SHORT_OUTAGE).await;
            // The proxy would otherwise deliver what it has held back.
            proxy.cut(links);
            proxy.set_blocked_links(BTreeSet::new());
        });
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
            let name = self.cluster.journal.lock().history.names(&[stopped].into(), &status);
            self.cluster.journal.note(None, &format!("the operator removes {name}"));
            let (client, removal) = (caller.client.clone(), vec![MemberChange::Remove(stopped)]);
            let call = async move { client.change(removal, START_TIME).await };
            let result = caller.call(format!("removes {name}"), call).await;
            let machine = self.cluster.journal.lock().history.machine_of(stopped);
            if let Some(machine) = machine.filter(|_| result.is_err()) {
                self.cluster.give_up_without_farewell(machine);
            }
            if now() > deadline {
                result?;
            }
            self.cluster.pause().await?;
        }
    }

    /// Cuts off each node that is alone in its zone, until a standby has taken its vote.
    async fn cut_off_each_zone(&mut self) -> Checked {
        self.cluster.journal.note_plan("each zone with a single node is cut off for a while");
        let nodes = self.cluster.running();
        for &node in &nodes {
            let others = Vec::from_iter(nodes.iter().copied().filter(|other| *other != node));
            if others.iter().any(|other| self.zones[other] == self.zones[&node]) {
                continue;
            }
            self.cluster.journal.note(Some(node), "is cut off from the other nodes");
            let links = others.iter().map(|other| Link { from: node, to: *other });
            let both_ways = links.flat_map(|link| [link, link.reversed()]);
            self.cluster.proxy.set_blocked_links(both_ways.collect());
            sleep(Duration::from_secs(20)).await;

            self.cluster.journal.note(Some(node), "is connected again");
            self.cluster.proxy.end_faults();
            self.cluster.until_ready(node, START_TIME).await?;
            self.expect_spread_votes().await?;
        }
        expect_members_to_catch_up(self.cluster, &nodes).await
    }

    /// Keeps one of three nodes down beyond `failure_timeout`, and brings it back when another fails.
    async fn swap_outages(&mut self) -> Checked {
        let nodes = self.cluster.running();
        self.cluster.journal.note_plan("one node returns late, just when another one fails");
        self.cluster.stop(nodes[0], false).await;
        sleep(Duration::from_millis(3 * SHORT_FAILURE_TIMEOUT_MS)).await;
        self.cluster.stop(nodes[1], false).await;
        self.start(nodes[0]).await;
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
