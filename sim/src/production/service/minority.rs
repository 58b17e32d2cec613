//! The last phase of a run: a majority of the voters stays healthy, and the rest breaks for good.
//!
//! 1. Each victim gets a lasting fault. In every other run, the leader is among them.
//! 2. Clients make random calls. A call may fail while the cluster notices a fault, so a client
//!    repeats it, and must succeed within a time limit.
//! 3. Meanwhile, an orchestrator probes each node. A *witness*, a client that knows only that node,
//!    finds out whether the answers are true.
//! 4. The faults stay. Each member that they don't separate from the leader must catch up.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::sleep;

use super::catch_up::expect_members_to_catch_up;
use super::cluster::{Caller, Checked, Cluster};
use super::lasting_faults::{CASES, Fault, PLAIN_CASES, Victim};
use crate::production::proxy::OPERATOR;
use crate::production::runtime::now;
use crate::promises::{MEMBERS_CATCH_UP, READY_MEANS_SERVING};
use crate::rng::Rng;

/// Size of a value that needs full packets.
const LONG_BYTES: u64 = 3_000;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

struct Run<'a> {
    cluster: &'a mut Cluster,
    healthy: Vec<u8>,
    victims: Vec<Victim>,
    witnesses: Vec<Witness>,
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
    let mut run = Run { cluster, healthy, victims, witnesses: Vec::new(), time_limit };

    let is_over = Rc::new(Cell::new(false));
    let clients = run.start_clients(&is_over);
    run.start_witnesses(&is_over);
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
        // Every fourth round of 20 seeds breaks single routes.
        let has_one_peer = if is_first { seed / 20 % 4 == 3 } else { cluster.rng.percent(25) };
        victims.push(Victim::draw(cluster, node, case, has_one_peer));
    }
    Ok(victims)
}

impl Run<'_> {
    fn start_clients(&mut self, is_over: &Rc<Cell<bool>>) -> Vec<madsim::task::JoinHandle<()>> {
        let victims_first = self.victims.iter().map(|victim| victim.node);
        let victims_first = Vec::from_iter(victims_first.chain(self.healthy.iter().copied()));

        // Only a client itself can notice that its path to a node is broken. A CRDT write must not
        // be sent twice, so a command that starts anew each time would fail on that path each time.
        let may_restart_for_crdt = !self.victims.iter().any(|victim| {
            victim.fault == Fault::LosesLongPackets && victim.separates(victim.node, OPERATOR)
        });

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
                restarts_for_raft: is_command,
                restarts_for_crdt: is_command && may_restart_for_crdt,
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

    fn start_witnesses(&mut self, is_over: &Rc<Cell<bool>>) {
        for node in self.cluster.running() {
            // A node can't know that its clients don't reach it. And some nodes stay without any
            // traffic of their own, which would help them to notice a fault.
            let is_hidden = self.victims.iter().any(|victim| victim.separates(node, OPERATOR));
            let is_idle = self.healthy.contains(&node) && self.cluster.rng.percent(60);
            if is_hidden || is_idle {
                continue;
            }
            let truthful_at = Rc::new(Cell::new(now()));
            self.witnesses.push(Witness { node, truthful_at: truthful_at.clone() });
            let caller = self.cluster.caller(&[node]);
            let is_over = is_over.clone();
            spawn_local(async move {
                let key = format!("witness-{node}");
                while !is_over.get() {
                    let raft = caller.set(&caller.raft, &key, LONG_BYTES).await;
                    let crdt = caller.set(&caller.crdt, &key, 10).await;
                    if raft.is_ok() && crdt.is_ok() {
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

/// A client that repeats each call until it succeeds.
struct PersistentClient {
    caller: Caller,
    /// True if each attempt starts without a connection, as a command does.
    restarts_for_raft: bool,
    restarts_for_crdt: bool,
    rng: Rng,
    time_limit: Duration,
}

impl PersistentClient {
    async fn make_random_call(&mut self) -> Checked {
        sleep(Duration::from_millis(self.rng.below(1_500))).await;
        let key = format!("minority-{}", self.rng.below(4));
        let bytes = self.rng.pick(&[10, 10, LONG_BYTES, 20_000]);
        let is_raft = self.rng.percent(60);
        let is_durable = self.rng.percent(50);
        let is_write = self.rng.percent(75);

        let restarts = if is_raft { self.restarts_for_raft } else { self.restarts_for_crdt };
        let start = now();
        loop {
            if restarts {
                self.caller = self.caller.restarted();
            }
            let caller = &self.caller;
            let crdt = if is_durable { &caller.crdt } else { &caller.volatile };
            let store = if is_raft { &caller.raft } else { crdt };
            let result = if is_write {
                caller.set(store, &key, bytes).await
            } else {
                caller.has(store, &key).await.map(drop)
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
