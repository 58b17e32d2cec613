//! Checks that a cluster makes progress once its faults end.
//!
//! The search contains only finite runs, in which a message may never arrive. So this module
//! continues a state with one run that has no faults:
//! 1. The network loses what it holds. The search has other states in which those messages arrive.
//! 2. The healthy nodes tick in turn, and their clocks advance.
//! 3. After each tick, the messages between them arrive in order. Disks finish their work at once.
//!
//! The run ends when the nodes serve again, and fails after [`ELECTION_TIMEOUTS_MAX`].

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use plimsoll::raft::{Options, Role};

use super::bounds::VOTERS;
use super::entry::{NodeIndex, node_index};
use super::host::Host;
use super::input::{ClientRequest, Input, Message};
use super::member::{Member, StepCache, catch_panic};
use super::state::Cluster;

/// Time in which the healthy nodes must serve again. The simulator allows the same.
const ELECTION_TIMEOUTS_MAX: usize = 10;
/// Number of messages that arrive after one tick. Later ones wait for the next tick, so that time
/// passes even if two nodes answer each other forever.
const DELIVERIES_PER_TICK: usize = 32;

/// The check of progress, with its results so far.
#[derive(Debug)]
pub struct Healing {
    steps: Arc<StepCache>,
    /// The result of each run, by the fingerprints of its healthy members. Many states of the
    /// cluster differ only in the network or in another member, and so share a run.
    results: Mutex<HashMap<Vec<u64>, Option<String>>>,
}

/// Healthy nodes that do not serve again.
pub struct Stall {
    /// The nodes whose faults have ended. The others stay down.
    pub healthy: BTreeSet<NodeIndex>,
    /// What is still missing at the end of the run.
    pub problem: String,
}

impl Healing {
    pub(super) fn new(steps: Arc<StepCache>) -> Self {
        Self { steps, results: Mutex::default() }
    }

    /// Ends the faults of all nodes, and then those of each majority. Returns the first failure.
    pub fn find_stall(&self, cluster: &Cluster) -> Option<Stall> {
        // A third node can break a tie, so two nodes that reject each other show only without it.
        // While nodes join, two of the three need not be a majority of the voters.
        let mut absent_nodes = vec![None];
        if self.steps.setup.joins == 0 {
            absent_nodes.extend((0..VOTERS).map(Some));
        }
        absent_nodes.into_iter().find_map(|absent| {
            let members = cluster.members.iter();
            let healthy: Vec<_> = members.filter(|member| Some(member.index) != absent).collect();
            let problem = self.problem_of(&healthy)?;
            Some(Stall { healthy: healthy.iter().map(|member| member.index).collect(), problem })
        })
    }

    fn problem_of(&self, healthy: &[&Arc<Member>]) -> Option<String> {
        let key: Vec<_> = healthy.iter().map(|member| member.fingerprint).collect();
        if let Some(known) = self.results.lock().expect("no thread panics with the lock").get(&key)
        {
            return known.clone();
        }
        let result = catch_panic(|| Run::new(&self.steps, healthy).finish());
        let problem = result.unwrap_or_else(|message| Some(format!("a node panics: {message}")));
        self.results.lock().expect("no thread panics with the lock").insert(key, problem.clone());
        problem
    }
}

/// A run of the healthy nodes without faults.
struct Run {
    hosts: Vec<Host>,
    network: VecDeque<Arc<Message>>,
    /// The puts and reads that waited when the faults ended, and have not succeeded since.
    unfinished: Vec<(NodeIndex, ClientRequest)>,
}

impl Run {
    fn new(steps: &StepCache, healthy: &[&Arc<Member>]) -> Self {
        let mut run = Self { hosts: Vec::new(), network: VecDeque::new(), unfinished: Vec::new() };
        for member in healthy {
            let host = steps.rebuild(member.index, &member.inputs);
            for &request in &host.waiting {
                // A membership change may fail: the leader can refuse it, and no node sends it twice.
                if matches!(request, ClientRequest::Put(_) | ClientRequest::Read(_)) {
                    run.unfinished.push((member.index, request));
                }
            }
            run.hosts.push(host);
        }
        run
    }

    /// Runs until the nodes serve. Returns what is missing if their time runs out.
    fn finish(mut self) -> Option<String> {
        let Options { tick_ms, election_ticks, .. } = Options::default();
        let mut problem = None;
        for _ in 0..ELECTION_TIMEOUTS_MAX * election_ticks {
            for host in &mut self.hosts {
                host.advance_clocks(tick_ms);
            }
            for position in 0..self.hosts.len() {
                self.handle(position, &Input::Tick);
                self.deliver_messages();
            }
            problem = Some(self.find_problem()?);
        }
        problem.map(|problem| format!("{problem} after {ELECTION_TIMEOUTS_MAX} election timeouts"))
    }

    fn deliver_messages(&mut self) {
        for _ in 0..DELIVERIES_PER_TICK {
            let Some(message) = self.network.pop_front() else { return };
            let receiver = self.hosts.iter().position(|host| host.node.id() == message.envelope.to);
            if let Some(position) = receiver {
                self.handle(position, &Input::Receive(message));
            }
        }
    }

    /// Passes an input to a host, and lets its disk finish all work.
    fn handle(&mut self, position: usize, input: &Input) {
        let host = &mut self.hosts[position];
        let node = node_index(host.node.id());
        let mut output = host.handle(input);
        loop {
            self.network.extend(output.sent);
            for (request, _) in output.responses {
                self.unfinished.retain(|unfinished| *unfinished != (node, request));
            }
            output = if !host.unsynced.is_empty() {
                host.handle(&Input::Sync)
            } else if host.snapshot_job.is_some() {
                host.handle(&Input::SaveSnapshot)
            } else {
                return;
            };
        }
    }

    /// Returns the first reason why the nodes do not serve yet, or None if they do.
    fn find_problem(&self) -> Option<String> {
        let nodes = || self.hosts.iter().map(|host| &host.node);

        // A deposed leader may not know of its successor yet.
        let leaders = nodes().filter(|node| node.role() == Role::Leader);
        let Some(leader) = leaders.max_by_key(|node| node.term()) else {
            return Some("no node is the leader".to_owned());
        };
        if let Some((node, request)) = self.unfinished.first() {
            let request = match request {
                ClientRequest::Put(value) => format!("put {value}"),
                _ => "a read".to_owned(),
            };
            return Some(format!("{request} at n{node} has not succeeded"));
        }

        // The log ends with an entry of the leader's term, so this also shows that it can commit.
        let last_index = leader.log().last_index();
        for member in nodes().filter(|node| leader.members().contains_key(&node.id())) {
            let node = node_index(member.id());
            if member.applied() != last_index {
                return Some(format!("n{node} has not applied entry {last_index}"));
            }
            if member.term() != leader.term() || member.leader_id() != Some(leader.id()) {
                return Some(format!("n{node} does not follow the leader"));
            }
        }
        None
    }
}
