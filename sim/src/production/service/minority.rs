//! The last phase of a run: a majority of the voters stays healthy, and the rest breaks for good.
//!
//! 1. Each victim gets a lasting fault. In every other run, the leader is among them.
//! 2. Clients make random calls. A call may fail while the cluster notices a fault, so a client
//!    repeats it, and must succeed within a time limit.
//! 3. Meanwhile, an orchestrator probes each node. A *witness*, a client that knows only that node,
//!    finds out whether the answers are true.
//!    Each Raft read, also that of a witness, must find the last new key that any client has written.
//! 4. The faults stay. Each member that they don't separate from the leader must catch up.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::sleep;

use super::catch_up::expect_members_to_catch_up;
use super::cluster::{Caller, Checked, Cluster};
use super::history::Journal;
use super::lasting_faults::{CASES, PLAIN_CASES, Reach, Victim};
use crate::production::proxy::OPERATOR;
use crate::production::runtime::now;
use crate::promises::{LINEARIZABLE, MEMBERS_CATCH_UP, READY_MEANS_SERVING};
use crate::rng::Rng;

/// Size of a value that needs full packets.
const LONG_BYTES: u64 = 3_000;
const SHORT_BYTES: u64 = 10;
/// Number of seeds in a *round*, which gives each case to a leader and to a follower.
const ROUND_SEEDS: u64 = 2 * CASES.len() as u64;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

struct Run<'a> {
    cluster: &'a mut Cluster,
    healthy: Vec<u8>,
    victims: Vec<Victim>,
    witnesses: Vec<Witness>,
    new_keys: NewKeys,
    /// Time in which the cluster must notice a fault and get around it.
    time_limit: Duration,
}

/// What is known about the service of one node.
struct Witness {
    node: u8,
    /// Time at which the node last served the witness, or admitted that it is not ready.
    truthful_at: Rc<Cell<Duration>>,
}

pub async fn run(cluster: &mut Cluster, seed: u64) -> Checked {
    let victims = choose_victims(cluster, seed).await?;
    let mut healthy = cluster.running();
    healthy.retain(|node| victims.iter().all(|victim| victim.node != *node));
    let time_limit = Duration::from_secs(10) + 20 * cluster.election_timeout;
    cluster.journal.note_plan(&format!("only the nodes {healthy:?} stay healthy"));
    let new_keys = NewKeys::new(cluster.journal.clone());
    let mut run = Run { cluster, healthy, victims, witnesses: Vec::new(), new_keys, time_limit };

    let is_over = Rc::new(Cell::new(false));
    let clients = run.start_clients(&is_over);
    // In every fourth round of seeds, no healthy node gets any traffic from a witness.
    let idle_percent = if seed / ROUND_SEEDS % 4 == 1 { 100 } else { 50 };
    run.start_witnesses(&is_over, idle_percent);
    for victim in &run.victims {
        sleep(Duration::from_millis(run.cluster.rng.below(3_000))).await;
        victim.begin(run.cluster).await;
    }

    let end = now() + time_limit * 3 / 2;
    while now() < end {
        run.victims.iter().for_each(|victim| victim.go_on(run.cluster));
        run.probe_nodes().await?;
        sleep(PROBE_INTERVAL).await;
        run.cluster.pause().await?;
    }
    is_over.set(true);
    for client in clients {
        client.await.expect("the task is not aborted");
    }
    run.expect_reachable_members_to_serve().await
}

/// Chooses as many voters as the cluster can spare, and some learners.
async fn choose_victims(cluster: &mut Cluster, seed: u64) -> Checked<Vec<Victim>> {
    let (leader, voters) = loop {
        let (leader, status) = cluster.leader().await?;
        if status.raft.outgoing.is_empty() {
            break (leader, status.raft.voters);
        }
        cluster.pause().await?;
    };
    let mut running_voters = Vec::new();
    let mut learners = Vec::new();
    for node in cluster.running() {
        let status = cluster.status(node).await;
        if status.is_some_and(|status| voters.contains(&status.raft.id)) {
            running_voters.push(node);
        } else if cluster.rng.percent(40) {
            learners.push(node);
        }
    }

    // The seeds take turns, so that any 20 in a row give each case to a leader and to a follower.
    let first_case = CASES[(seed / 2) as usize % CASES.len()];
    let mut nodes = Vec::new();
    let majority = voters.len() / 2 + 1;
    while running_voters.len() > majority {
        let mut followers = running_voters.clone();
        followers.retain(|voter| *voter != leader);
        let is_leader_due = nodes.is_empty() && seed.is_multiple_of(2);
        let node = if is_leader_due { leader } else { cluster.rng.pick(&followers) };
        running_voters.retain(|voter| *voter != node);
        nodes.push(node);
    }

    let all_cases = [&CASES[..], &PLAIN_CASES].concat();
    let mut victims = Vec::new();
    for node in nodes.into_iter().chain(learners) {
        let is_first = victims.is_empty();
        let case = if is_first { first_case } else { cluster.rng.pick(&all_cases) };
        // The rounds take turns too. Every other one breaks the links of the clients as
        // well, and every fourth one breaks single routes.
        let round = seed / ROUND_SEEDS;
        let reach = if is_first {
            Reach { has_one_peer: round % 4 == 3, concerns_clients: round.is_multiple_of(2) }
        } else {
            Reach {
                has_one_peer: cluster.rng.percent(25),
                concerns_clients: cluster.rng.percent(25),
            }
        };
        victims.push(Victim::draw(cluster, node, case, reach));
    }
    Ok(victims)
}

impl Run<'_> {
    fn start_clients(&mut self, is_over: &Rc<Cell<bool>>) -> Vec<madsim::task::JoinHandle<()>> {
        let victims_first = self.victims.iter().map(|victim| victim.node);
        let victims_first = Vec::from_iter(victims_first.chain(self.healthy.iter().copied()));

        // A leader that loses only one route keeps its role, and the node at the other end can't serve.
        let has_broken_route = self.victims.iter().any(|victim| victim.has_one_peer);
        let known = if has_broken_route { self.healthy.len() } else { 1 };
        let only_healthy = self.healthy[..known].to_vec();

        let mut tasks = Vec::new();
        for (addresses, is_command) in
            [(&victims_first, false), (&victims_first, true), (&only_healthy, true)]
        {
            let mut client = PersistentClient {
                caller: self.cluster.caller(addresses),
                new_keys: self.new_keys.clone(),
                is_command,
                rng: Rng::new(self.cluster.rng.next()),
                time_limit: self.time_limit,
            };
            let journal = self.cluster.journal.clone();
            let is_over = is_over.clone();
            tasks.push(spawn_local(async move {
                while !is_over.get() {
                    if let Err(violation) = client.make_random_call().await {
                        journal.lock().violation.get_or_insert(violation);
                        return;
                    }
                }
            }));
        }
        tasks
    }

    fn start_witnesses(&mut self, is_over: &Rc<Cell<bool>>, idle_percent: u32) {
        for node in self.cluster.running() {
            // A node can't know that its clients don't reach it. And some nodes stay without any
            // traffic of their own, which would help them to notice a fault.
            let is_hidden = self.victims.iter().any(|victim| victim.separates(node, OPERATOR));
            let is_idle = self.healthy.contains(&node) && self.cluster.rng.percent(idle_percent);
            if is_hidden || is_idle {
                continue;
            }
            let truthful_at = Rc::new(Cell::new(now()));
            self.witnesses.push(Witness { node, truthful_at: truthful_at.clone() });
            let caller = self.cluster.caller(&[node]);
            let is_over = is_over.clone();
            let new_keys = self.new_keys.clone();
            spawn_local(async move {
                let key = format!("witness-{node}");
                while !is_over.get() {
                    let read = new_keys.read_last(&caller).await;
                    let raft = caller.set(&caller.raft, &key, LONG_BYTES).await;
                    let crdt = caller.set(&caller.crdt, &key, SHORT_BYTES).await;
                    if read.is_ok() && raft.is_ok() && crdt.is_ok() {
                        truthful_at.set(now());
                    }
                    sleep(2 * PROBE_INTERVAL).await;
                }
            });
        }
    }

    async fn probe_nodes(&mut self) -> Checked {
        let running = self.cluster.running();
        for &node in &running {
            self.cluster.expect_status(node).await?;
        }
        for Witness { node, truthful_at } in &self.witnesses {
            if !running.contains(node) || self.cluster.readiness(*node).await.is_err() {
                truthful_at.set(now());
            }
            let seconds = (now() - truthful_at.get()).as_secs();
            if seconds > self.time_limit.as_secs() {
                let details =
                    format!("n{node} has been ready for {seconds} s, and failed its client");
                return Err(READY_MEANS_SERVING
                    .broken(details)
                    .last_event_of(*node)
                    .last_election());
            }
        }
        Ok(())
    }

    /// Checks that each member with a working machine and working links gets both kinds of writes.
    async fn expect_reachable_members_to_serve(&mut self) -> Checked {
        // A leader that has paused last may still have to be replaced.
        sleep(self.time_limit / 3).await;
        self.cluster.pause().await?;
        let (leader, _) = self.cluster.leader().await?;
        let is_separated =
            |one, other| self.victims.iter().any(|victim| victim.separates(one, other));
        let working = self.victims.iter().filter(|victim| victim.has_working_machine());
        let mut members = self.healthy.clone();
        members.extend(working.map(|victim| victim.node));
        members.retain(|node| !is_separated(*node, OPERATOR));

        let mut near_leader = members.clone();
        near_leader.retain(|node| !is_separated(*node, leader));
        for &node in &near_leader {
            self.cluster.until_ready(node, self.time_limit).await?;
        }
        expect_members_to_catch_up(self.cluster, &near_leader).await?;

        let source = self.healthy[0];
        let writer = self.cluster.caller(&[source]);
        let key = "last of the minority";
        writer.set(&writer.crdt, key, LONG_BYTES).await?;
        let deadline = now() + 2 * self.time_limit;
        for node in members.into_iter().filter(|node| !is_separated(*node, source)) {
            let reader = self.cluster.caller(&[node]);
            while !reader.has(&reader.crdt, key).await? {
                if now() > deadline {
                    let details = format!("n{node} lacks the CRDT key {key:?} of n{source}");
                    return Err(MEMBERS_CATCH_UP.broken(details).last_event_of(node));
                }
                sleep(PROBE_INTERVAL).await;
            }
        }
        Ok(())
    }
}

/// New keys that clients write to the Raft store. A read of such a key shows whether it is stale.
///
/// Only short values get new keys, because long ones would fill the quota of a small node.
#[derive(Clone)]
struct NewKeys {
    count: Rc<Cell<u64>>,
    /// Key of the write that was acknowledged last.
    last_key: Rc<RefCell<Option<String>>>,
    journal: Journal,
}

impl NewKeys {
    fn new(journal: Journal) -> Self {
        Self { count: Rc::default(), last_key: Rc::default(), journal }
    }

    async fn write(&self, caller: &Caller) -> Checked {
        self.count.set(self.count.get() + 1);
        let key = format!("new-{}", self.count.get());
        caller.set(&caller.raft, &key, SHORT_BYTES).await?;
        self.last_key.replace(Some(key));
        Ok(())
    }

    /// Reads the last acknowledged write. The call may fail, but a stale answer ends the run.
    async fn read_last(&self, caller: &Caller) -> Checked {
        let Some(key) = self.last_key.borrow().clone() else { return Ok(()) };
        if !caller.has(&caller.raft, &key).await? {
            let details = format!("{} does not find the acknowledged write of {key}", caller.name);
            let violation = LINEARIZABLE.broken(details).last_event_about(&key).last_election();
            self.journal.lock().violation.get_or_insert(violation);
        }
        Ok(())
    }
}

/// A client that repeats each call until it succeeds.
struct PersistentClient {
    caller: Caller,
    new_keys: NewKeys,
    /// True if each attempt starts without a connection, as a command does.
    is_command: bool,
    rng: Rng,
    time_limit: Duration,
}

impl PersistentClient {
    async fn make_random_call(&mut self) -> Checked {
        sleep(Duration::from_millis(self.rng.below(1_500))).await;
        let key = format!("minority-{}", self.rng.below(4));
        let bytes = self.rng.pick(&[SHORT_BYTES, SHORT_BYTES, LONG_BYTES, 20_000]);
        let is_raft = self.rng.percent(60);
        let is_durable = self.rng.percent(50);
        let is_write = self.rng.percent(75);

        let start = now();
        loop {
            if self.is_command {
                self.caller = self.caller.restarted();
            }
            let caller = &self.caller;
            let crdt = if is_durable { &caller.crdt } else { &caller.volatile };
            let result = match (is_raft, is_write) {
                (true, true) if bytes == SHORT_BYTES => self.new_keys.write(caller).await,
                (true, true) => caller.set(&caller.raft, &key, bytes).await,
                (true, false) => self.new_keys.read_last(caller).await,
                (false, true) => caller.set(crdt, &key, bytes).await,
                (false, false) => caller.has(crdt, &key).await.map(drop),
            };
            let Err(mut failure) = result else { return Ok(()) };
            let waited = now() - start;
            if waited > self.time_limit {
                let seconds = waited.as_secs();
                failure
                    .details
                    .insert_str(0, &format!("each attempt has failed for {seconds} s; "));
                return Err(failure);
            }
            sleep(Duration::from_millis(500)).await;
        }
    }
}
