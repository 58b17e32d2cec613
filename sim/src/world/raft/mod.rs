//! The Raft part of a simulated cluster: the engine's shipped Raft nodes, their clients and their
//! operator.
//!
//! The [`Workload`] uses the cluster, and usually consists of simulated clients. The *operator* is
//! a simulated person who changes the membership and replaces disks.
//!
//! [`RaftPart`] handles the events. `host::raft` holds the state on one host. The submodules:
//! - `inputs`, `outputs` and `disk` drive a running node. `start` and `crash` start and stop it.
//! - `bootstrap` starts a cluster, and `operator` changes its membership.
//! - `inject` and `lost_majority` inject the faults that concern only Raft.
//! - `checks`, `expiry` and `stability` check invariants during a run, and `heal` at its end.
//! - `scripted_storage` runs the calls of a storage script instead of a node.

mod bootstrap;
mod checks;
mod crash;
mod disk;
mod expiry;
mod heal;
mod inject;
mod inputs;
mod lost_majority;
mod operator;
mod outputs;
mod scripted_storage;
mod stability;
mod start;
mod upgrade;

pub(super) use scripted_storage::{CallFault, ScriptedStorage, StorageCall, StorageEvent};

use plimsoll::kv::StateMachine;
use plimsoll::raft::{ClusterId, Identity, RequestId, first_snapshot_of};

use super::events::{HostIndex, Packet, RaftEvent, RaftProcessEvent, SentRequest};
use super::host::{Host, Hosts};
use super::network::Network;
use super::replicas::{ReplicaCluster, ReplicaPart};
use super::run::{Run, START_INTERVAL_US};
use super::workload::{ClientAction, Context, Workload};
use crate::faults::Fault;
use crate::promises::{Checker, Violation};
use crate::report::command::command_at;
use crate::rng::{Rng, mix};
use crate::scenario::Plan;
use crate::trace::{EventKind, Payload};
use expiry::ClockErrors;
use operator::{OPERATOR_INTERVAL_US, Operator};
use stability::Stability;

/// Time that a request needs from a client to its node, in microseconds.
const CLIENT_DELAY_US: u64 = 50;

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
    /// Host of the member that joins after the last write, and the number of requests before that.
    pub latecomer: Option<(HostIndex, u64)>,
    clock_errors: ClockErrors,
    pub stability: Stability,
}

impl RaftCluster {
    pub fn new(plan: &Plan, workload: Box<dyn Workload>) -> Self {
        Self {
            id: ClusterId(mix(plan.fault_free_seed())),
            joint_configuration_count: 0,
            workload,
            client_actions: Vec::new(),
            operator: Operator::default(),
            checker: Checker::default(),
            pending_majority_loss: None,
            latecomer: None,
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

/// Driver of the Raft members: their state, and what they borrow from the world for one call.
pub(super) struct RaftPart<'a> {
    pub run: &'a mut Run,
    pub hosts: &'a mut Hosts,
    pub network: &'a mut Network<Packet>,
    pub raft: &'a mut RaftCluster,
    /// State of the other part, which a member starts, crashes and erases with its own.
    pub replicas: &'a mut ReplicaCluster,
}

impl RaftPart<'_> {
    pub const fn replica_part(&mut self) -> ReplicaPart<'_> {
        ReplicaPart {
            run: self.run,
            hosts: self.hosts,
            network: self.network,
            replicas: self.replicas,
        }
    }

    /// Calls the replica part. If it crashes a process, the Raft member of that process ends too.
    pub fn with_replicas<T>(
        &mut self,
        call: impl FnOnce(&mut ReplicaPart<'_>) -> Result<T, Violation>,
    ) -> Result<T, Violation> {
        let result = call(&mut self.replica_part())?;
        if let Some(crash) = self.replicas.crash.take() {
            self.crash_raft(crash.host, &crash.disk, crash.restart_delay_us)?;
        }
        Ok(result)
    }

    pub(crate) fn handle_raft_event(&mut self, event: RaftEvent) -> Result<(), Violation> {
        match event {
            RaftEvent::ReceiveRequest { node, request } => self.receive_request(node, request),
            RaftEvent::WorkloadTimer { token } => {
                self.call_workload(|workload, context| workload.wake(token, context));
                Ok(())
            }
            RaftEvent::RunOperator => self.run_operator(),
            RaftEvent::ExpectLeader => self.expect_leader(),
            RaftEvent::ExpectOperationsFinished => self.check_operations_and_schedule_end(),
            RaftEvent::ExpectSameState => self.check_members_recovered(),
        }
    }

    pub(crate) fn handle_raft_process_event(
        &mut self,
        index: HostIndex,
        event: RaftProcessEvent,
    ) -> Result<(), Violation> {
        match event {
            RaftProcessEvent::Tick => self.tick(index),
            RaftProcessEvent::Unreachable { peer } => {
                self.call_node(index, |node, now| node.handle_unreachable(peer, now))
            }
            RaftProcessEvent::WriteBatch => self.write_batch(index),
            RaftProcessEvent::SyncBatch => self.sync_batch(index),
            RaftProcessEvent::SaveSnapshot => self.save_snapshot(index),
            RaftProcessEvent::SaveBootstrapState => self.save_bootstrap_state(index),
        }
    }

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
        self.run.schedule_after(OPERATOR_INTERVAL_US, RaftEvent::RunOperator);
        self.call_workload(|workload, context| workload.start(context));
        self.schedule_client_actions();
    }

    /// Creates a cluster whose members are already bootstrapped, and schedules their starts.
    fn create_bootstrapped_cluster(&mut self) {
        // Instead of letting the nodes agree on a new cluster, we write the result straight to
        // their disks: the same first snapshot for all members, and an identity for each.
        let member_count = self.initial_member_count();
        let members: Vec<_> = self.hosts.iter().take(member_count).map(Host::member).collect();
        // The epoch is a random number in every key's version. We simply hash the cluster id.
        let epoch = mix(self.raft.id.0);
        if self.run.plan.has_unreliable_clocks() {
            let error_ms = Rng::new(epoch).pick(&[0, -120_000, -86_400_000, 120_000]);
            self.hosts.indexes().for_each(|index| self.hosts[index].clock.step(error_ms));
            self.raft.clock_errors.had_too_many_wrong_clocks = error_ms != 0;
        }
        let machine = StateMachine::with_log_time(epoch, self.hosts[0].now(0).wall);
        let machine = machine.in_older_format(self.first_format());
        let snapshot = first_snapshot_of(machine, self.raft.id, &members);

        for index in self.hosts.indexes().take(member_count) {
            let host = &mut self.hosts[index];
            let identity = Identity { cluster: Some(self.raft.id), ..Identity::new(host.id) };
            host.write_first_state(self.run.plan.storage_options(), &identity, &snapshot);
            host.raft.should_be_member = true;

            // Stagger the starts, so that the nodes do not tick at the same moments.
            self.run.schedule_start(index, u64::from(index) * START_INTERVAL_US);
        }
    }

    /// Returns the number of members with which the cluster starts.
    fn initial_member_count(&self) -> usize {
        usize::try_from(self.run.plan.nodes).expect("a world has few hosts")
    }

    pub(super) fn call_workload(&mut self, call: impl FnOnce(&mut dyn Workload, &mut Context<'_>)) {
        let mut context = Context {
            now_us: self.run.now_us,
            step: self.run.steps,
            plan: &self.run.plan,
            nodes: &**self.hosts,
            choices: &mut self.run.choices,
            coverage: &mut self.run.coverage,
            actions: &mut self.raft.client_actions, // The clients queue requests and timers here.
            request_count: &mut self.run.request_count,
        };
        call(self.raft.workload.as_mut(), &mut context);
    }

    pub(super) fn schedule_client_actions(&mut self) {
        // The simulated clients can't reach the event queue. They leave a list of actions instead,
        // and we turn each action into an event.
        for action in self.raft.client_actions.drain(..) {
            match action {
                ClientAction::Wake { at_us, token } => {
                    self.run.queue.push(at_us, RaftEvent::WorkloadTimer { token }.into());
                }
                ClientAction::Ask { node, id, request, timeout_ms } => {
                    let request = Box::new(SentRequest { id, request, timeout_ms });
                    let arrival = RaftEvent::ReceiveRequest { node, request };
                    self.run.queue.push(self.run.now_us + CLIENT_DELAY_US, arrival.into());
                }
            }
        }
    }

    /// Records an event about a request or a command, and shows its contents in the trace.
    ///
    /// `fingerprint` represents the event in the hash that shows whether two runs are identical.
    fn record_with_contents(&mut self, host: HostIndex, event: EventKind, fingerprint: u64) {
        let describe = |payload| self.raft.describe(self.hosts, payload);
        self.run.record_with_contents(host, event, fingerprint, describe);
    }
}

/// Returns true if a log entry with this raft-rs entry type changes the membership.
const fn is_membership_change(entry_type: i32) -> bool {
    const NORMAL_ENTRY_TYPE: i32 = 0;
    entry_type != NORMAL_ENTRY_TYPE
}
