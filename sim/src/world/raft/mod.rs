//! The Raft part of a simulated cluster: the engine's shipped Raft nodes, their clients and their
//! operator.
//!
//! The [`Workload`] uses the cluster, and usually consists of simulated clients. The *operator* is
//! a simulated person who changes the membership and replaces disks.
//!
//! The submodules:
//! - `member` contains the state on one host, and `events` dispatches the events.
//! - `inputs`, `outputs` and `disk` drive a running node. `start` and `crash` start and stop it.
//! - `bootstrap` and `bootstrap_node` start a cluster, and `operator` changes its membership.
//! - `inject` and `lost_majority` inject the faults that concern only Raft.
//! - `checks`, `expiry` and `stability` check invariants during a run, and `heal` at its end.
//! - `scripted_storage` runs the calls of a storage script instead of a node.
//! - `trace_events` and `situations` record events for the trace and the coverage report.

mod bootstrap;
mod bootstrap_node;
mod checks;
mod crash;
mod disk;
mod events;
mod expiry;
mod heal;
mod inject;
mod inputs;
mod lost_majority;
mod member;
mod operator;
mod outputs;
mod scripted_storage;
mod situations;
mod stability;
mod start;
mod trace_events;
mod upgrade;

use bytes::Bytes;
use plimsoll::clock::UnixMillis;
use plimsoll::raft::{
    ClusterId, Envelope, Hello, Identity, Member, RaftId, RequestId, first_snapshot,
};
use plimsoll::storage::SnapshotMeta;

pub(crate) use bootstrap::hello_fingerprint;
pub(super) use disk::{SNAPSHOT_DURATION_FACTOR, write_delay_us};
use events::SentRequest;
pub(super) use events::{RaftEvent, RaftProcessEvent};
#[cfg(madsim)]
pub(crate) use heal::status_text;
pub(super) use member::RaftMember;
pub(super) use scripted_storage::{CallFault, ScriptedStorage, StorageCall, StorageEvent};

use super::{ClientAction, Context, Host, START_INTERVAL_US, WALL_START_MS, Workload, World};
use crate::choices::{Choices, Subject};
use crate::faults::Fault;
use crate::promises::Checker;
use crate::report::command::command_at;
use crate::rng::{Rng, mix};
use crate::scenario::Plan;
use crate::trace::Payload;
use expiry::ClockErrors;
use operator::{OPERATOR_INTERVAL_US, Operator};
use stability::Stability;

/// Time that a request needs from a client to its node, in microseconds.
const CLIENT_DELAY_US: u64 = 50;
/// Salt that gives Raft different random numbers than the CRDT replicas in the same simulation.
const RAFT_SALT: u64 = 0x7261_6674;

/// Cluster-wide state of the Raft simulation, such as its clients and its invariant checks.
pub(super) struct RaftCluster {
    id: ClusterId,
    /// Number of times that the cluster has entered Raft's joint consensus.
    joint_configuration_count: u32,
    pub workload: Box<dyn Workload>,
    /// Actions of the simulated clients (requests and timers) that still have to be scheduled.
    client_actions: Vec<ClientAction>,
    operator: Operator,
    pub checker: Checker,
    /// Postponed fault that will destroy all disks but one during the next election, or None.
    pending_majority_loss: Option<Fault>,
    clock_errors: ClockErrors,
    pub stability: Stability,
}

impl RaftCluster {
    pub fn new(plan: &Plan, workload: Box<dyn Workload>) -> Self {
        Self {
            id: random_cluster_id(plan),
            joint_configuration_count: 0,
            workload,
            client_actions: Vec::new(),
            operator: Operator::default(),
            checker: Checker::default(),
            pending_majority_loss: None,
            clock_errors: ClockErrors::default(),
            stability: Stability::default(),
        }
    }

    /// Describes a client request or a logged command for the trace, or returns None.
    pub fn describe(&self, hosts: &[Host], payload: Payload) -> Option<String> {
        match payload {
            Payload::Request(request) => self.workload.describe(RequestId(request)),
            Payload::Command(log_index) => {
                let mut nodes = hosts.iter().filter_map(Host::node);
                nodes.find_map(|node| command_at(node, log_index))
            }
        }
    }
}

/// Message between Raft nodes.
#[derive(Clone, Debug)]
pub(crate) enum RaftPacket {
    /// Message between members of the cluster.
    Member(Box<Envelope>),
    /// Message with which nodes find each other to start a cluster. The sender is in `hello`.
    Hello { to: RaftId, hello: Box<Hello> },
}

impl RaftPacket {
    /// Returns the sender.
    pub const fn from(&self) -> RaftId {
        match self {
            Self::Member(envelope) => envelope.from,
            Self::Hello { hello, .. } => hello.member.id,
        }
    }

    /// Returns the Raft id of the node to which the packet is sent.
    pub const fn to(&self) -> RaftId {
        match self {
            Self::Member(envelope) => envelope.to,
            Self::Hello { to, .. } => *to,
        }
    }
}

impl World {
    /// Schedules the first start of each Raft node, either in a ready cluster or to bootstrap one.
    pub(super) fn schedule_first_raft_nodes(&mut self) {
        if self.bootstrap_node_count() == 0 {
            self.create_bootstrapped_cluster();
        } else {
            self.schedule_bootstrap_nodes();
        }
    }

    /// Starts the simulated clients, and the simulated administrator who changes the membership.
    pub(super) fn start_raft_clients(&mut self) {
        self.schedule_after(OPERATOR_INTERVAL_US, RaftEvent::RunOperator);
        self.call_workload(|workload, context| workload.start(context));
        self.schedule_client_actions();
    }

    /// Creates a cluster whose members are already bootstrapped, and schedules their starts.
    fn create_bootstrapped_cluster(&mut self) {
        // Instead of letting the nodes agree on a new cluster, we write the result straight to
        // their disks: the same first snapshot for all members, and an identity for each.
        let member_count = self.initial_member_count();
        let members: Vec<_> = self.hosts.iter().take(member_count).map(Host::member).collect();
        let snapshot = first_snapshot_of_cluster(self.raft.id, &members);

        for index in self.hosts.indexes().take(member_count) {
            let host = &mut self.hosts[index];
            let identity = Identity { cluster: Some(self.raft.id), ..Identity::new(host.id) };
            host.write_first_state(self.run.plan.storage_options(), &identity, &snapshot);
            host.raft.should_be_member = true;

            // Stagger the starts, so that the nodes do not tick at the same moments.
            self.schedule_start(index, u64::from(index) * START_INTERVAL_US);
        }
    }

    /// Returns the number of members with which the cluster starts.
    fn initial_member_count(&self) -> usize {
        usize::try_from(self.run.plan.nodes).expect("a world has few hosts")
    }

    pub(super) fn call_workload(&mut self, call: impl FnOnce(&mut dyn Workload, &mut Context<'_>)) {
        // Give the workload (the simulated clients) access to the simulation.
        let mut context = Context {
            now_us: self.run.now_us,
            step: self.run.steps,
            plan: &self.run.plan,
            nodes: &*self.hosts,
            choices: &mut self.run.choices,
            coverage: &mut self.run.coverage,
            actions: &mut self.raft.client_actions, // The clients queue requests and timers here.
            request_count: &mut self.request_count,
        };
        call(self.raft.workload.as_mut(), &mut context);
    }

    pub(super) fn schedule_client_actions(&mut self) {
        // The simulated clients can't reach the event queue. They leave a list of actions instead,
        // and we turn each action into an event.
        for action in self.raft.client_actions.drain(..) {
            match action {
                // A client sets a timer. It gets the token back, to recognize which timer fired.
                ClientAction::Wake { at_us, token } => {
                    self.queue.push(at_us, RaftEvent::WorkloadTimer { token }.into());
                }
                // A client sends a request, which reaches the node after a short network delay.
                ClientAction::Ask { node, id, request, timeout_ms } => {
                    let request = Box::new(SentRequest { id, request, timeout_ms });
                    let arrival = RaftEvent::ReceiveRequest { node, request };
                    self.queue.push(self.run.now_us + CLIENT_DELAY_US, arrival.into());
                }
            }
        }
    }
}

/// Returns the random number generator for a choice of a Raft member or client.
///
/// The numbers are independent of those that the CRDT replicas get for the same `subject`.
pub(super) fn raft_rng_for(subject: Subject, choices: &Choices, plan: &Plan) -> Rng {
    let mut rng = choices.rng_for(subject);
    if plan.has_replicas() { Rng::for_purpose(rng.next(), RAFT_SALT) } else { rng }
}

/// Returns a random-looking cluster id that depends only on the seed in the simulation's settings.
fn random_cluster_id(plan: &Plan) -> ClusterId {
    ClusterId(mix(plan.fault_free_seed()))
}

fn first_snapshot_of_cluster(cluster: ClusterId, members: &[Member]) -> (SnapshotMeta, Bytes) {
    // The epoch is a random number in every key's version. We simply hash the cluster id.
    let epoch = mix(cluster.0);
    first_snapshot(cluster, epoch, UnixMillis(WALL_START_MS), members)
}

/// Returns true if a log entry with this raft-rs entry type changes the membership.
const fn is_membership_change(entry_type: i32) -> bool {
    const NORMAL_ENTRY_TYPE: i32 = 0;
    entry_type != NORMAL_ENTRY_TYPE
}
