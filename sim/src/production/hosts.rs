//! Simulated hosts, each with a process, two disks and a wall clock.
//!
//! The simulator kills a process before it restarts it, so that all of its sockets are closed.
//! All random numbers in a node come from the seed of the run.
//!
//! `crash` ends the processes.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId;
use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::crdt;
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::StateMachine;
use plimsoll::node::{ClusterNode, Disks, NetworkOptions, NodeHandle, NodeOptions, RandomNumbers};
use plimsoll::protocol::MemberStatus;
use plimsoll::raft::{ClusterId, RaftId};
use plimsoll::transport::Secret;
use tokio::sync::oneshot;

use super::disk::HostDisk;
use super::probe::{HostClock, NodeProbe};
use super::proxy::{client_listen_address, ip_of, member_listen_address, member_proxy_address};
use super::record::Relevance;
use super::run::MembershipRules;
use super::state::{RunState, SharedState, now_us, spawn_in};
use crate::invariants::{NODE_LIVES, does_not_open};
use crate::names::NodeName;
use crate::rng::Rng;
use crate::scenario::Plan;

/// Simulated computer, on which at most one node runs.
pub(super) struct Host {
    pub index: u8,
    /// Simulated process of the node. It keeps its id when it is killed and restarted.
    pub process: NodeId,
    /// Disk of the Raft engine.
    pub raft_disk: HostDisk,
    /// Disk of the CRDT replicas. A power failure affects it together with the disk of the Raft
    /// engine.
    pub replica_disk: HostDisk,
    pub process_state: ProcessState,
    /// Handle of the running node, or None if no node runs.
    pub handle: Option<NodeHandle>,
    /// Newest copy of the node's state machine, from which clients read.
    pub machine: StateMachine,
    pub is_paused: bool,
    /// Simulated time at which the last pause ended, in microseconds.
    pub resumed_us: u64,
    /// True if a disk fault was injected since the process started. The node may then stop by
    /// itself.
    pub has_disk_fault: bool,
    /// True if the disks have no free space.
    pub is_disk_full: bool,
    /// Number of times that a node was started on this host.
    pub start_count: u64,
    /// Number of times that the disks were replaced with empty ones.
    pub replaced_disks: u64,
    /// True if a fault has changed the wall clock.
    pub has_changed_clock: bool,
    /// Number of times that the host has changed its address.
    pub address_changes: u16,
    pub role: HostRole,
    clock: Arc<HostClock>,
    /// Extra duration of each disk write in microseconds.
    disk_delay_us: Arc<AtomicU64>,
    /// Asks the running node to close.
    pub close_sender: Option<oneshot::Sender<()>>,
    /// Last status that the node has reported, and the simulated time of the report.
    pub status: Option<(Duration, MemberStatus)>,
}

/// Role of a host in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostRole {
    /// The host takes part in the bootstrap of the cluster.
    Founder,
    /// The host joins the existing cluster.
    Joiner,
    /// The host is being removed from the cluster.
    Leaving,
    /// The host is not used.
    Spare,
}

impl HostRole {
    /// Returns true if a host with this role should be a member of the cluster.
    pub fn should_be_member(self) -> bool {
        matches!(self, Self::Founder | Self::Joiner)
    }
}

/// State of the process on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    /// No process runs.
    Down,
    /// The process runs, and its node is starting or running.
    Up,
    /// The node has stopped by itself, but its process still exists.
    NodeStopped,
    /// The node was closed properly, but its process still exists.
    NodeClosed,
}

impl Host {
    /// Creates a host with empty disks. No node runs yet.
    ///
    /// `clock_offset_ms` is the initial error of its wall clock in milliseconds.
    pub fn new(index: u8, role: HostRole, clock_offset_ms: i64) -> Self {
        // A host is a simulated computer: it has a process with its own IP address, two disks and a
        // wall clock. Its disks and its clock survive the end of the process.
        let ip = ip_of(index);
        let process = Handle::current().create_node().name(format!("n{index}")).ip(ip).build();
        Self {
            index,
            process: process.id(),
            raft_disk: HostDisk::default(),
            replica_disk: HostDisk::default(),
            process_state: ProcessState::Down,
            handle: None,
            machine: StateMachine::new(EPOCH),
            is_paused: false,
            resumed_us: 0,
            has_disk_fault: false,
            is_disk_full: false,
            start_count: 0,
            replaced_disks: 0,
            has_changed_clock: false,
            address_changes: 0,
            role,
            clock: Arc::new(HostClock {
                offset_ms: AtomicI64::new(clock_offset_ms),
                latest_ms: AtomicU64::new(0),
            }),
            disk_delay_us: Arc::default(),
            close_sender: None,
            status: None,
        }
    }

    /// Returns the address at which other members reach this host.
    pub fn address(&self) -> String {
        member_proxy_address(self.index, self.address_changes).to_string()
    }

    /// Returns the name of the host. A node that starts on new disks keeps this name.
    pub fn name(&self) -> String {
        format!("n{}", self.index)
    }

    /// Returns true if the node can respond: it runs and is not paused.
    pub fn can_respond(&self) -> bool {
        self.handle.is_some() && !self.is_paused && self.process_state == ProcessState::Up
    }

    /// Replaces both disks with empty ones.
    fn replace_disks(&mut self) {
        self.raft_disk = HostDisk::default();
        self.replica_disk = HostDisk::default();
        self.replaced_disks += 1;
    }

    /// Returns the time that the wall clock shows.
    pub fn wall_time(&self) -> UnixMillis {
        self.clock.now()
    }

    /// Returns the latest time that the wall clock has ever shown.
    pub fn latest_wall_time(&self) -> UnixMillis {
        UnixMillis(self.clock.latest_ms.load(Ordering::Relaxed))
    }

    /// Sets whether the disks are full.
    pub fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
        self.has_disk_fault |= is_full;
        for disk in [&self.raft_disk, &self.replica_disk] {
            disk.set_full(is_full);
        }
    }

    /// Sets the difference between the wall clock and a correct one, in milliseconds.
    pub fn set_clock_offset(&mut self, offset_ms: i64) {
        self.has_changed_clock = true;
        self.clock.offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// Sets the wall clock back by a number of milliseconds.
    pub fn set_clock_back(&mut self, by_ms: i64) {
        self.has_changed_clock = true;
        self.clock.offset_ms.fetch_sub(by_ms, Ordering::Relaxed);
    }

    /// Sets the wall clock to a time.
    pub fn set_wall_time(&mut self, time: UnixMillis) {
        self.has_changed_clock = true;
        let by_ms = time.0.cast_signed() - self.wall_time().0.cast_signed();
        self.clock.offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Sets the extra duration of each disk write in microseconds. 0 is a disk of normal speed.
    pub fn set_disk_delay(&self, delay_us: u64) {
        self.disk_delay_us.store(delay_us, Ordering::Relaxed);
    }

    /// Asks the node to close. Does nothing if no node runs.
    pub fn close_node(&mut self) {
        if let Some(sender) = self.close_sender.take() {
            // The node may have ended in the meantime.
            let _ = sender.send(());
        }
    }

    /// Returns the options of the node on this host. `join` contains the addresses of the members.
    fn node_options(
        &self,
        plan: &Plan,
        rules: Option<MembershipRules>,
        join: Vec<String>,
        probe: NodeProbe,
    ) -> NodeOptions {
        // The simulator runs the same node as a production cluster. Only the probe is special: it
        // reports what the node does, and decides how long each disk write takes.
        let host_count = usize::try_from(plan.nodes + plan.spares).expect("few nodes");
        let network = NetworkOptions {
            secret: secret(),
            listen: member_listen_address(self.index).to_string(),
            listen_clients: Some(client_listen_address(self.index).to_string()),
            advertise: self.address(),
            join,
        };
        let mut options = NodeOptions {
            network: Some(network),
            bootstrap_expect: usize::try_from(plan.nodes).expect("few nodes"),
            may_found: self.role == HostRole::Founder,
            voters_max: host_count,
            raft: plan.options(),
            crdt: replica_options(plan),
            crdt_snapshot_bytes_min: plan.record_bytes_max,
            storage: plan.storage_options(),
            probe: Some(Arc::new(probe)),
            ..NodeOptions::alone(self.name(), self.clock.clone())
        };

        // Some runs test the automatic membership changes of the leader. In all others, every
        // member votes.
        if let Some(rules) = rules {
            options.is_eligible = rules.is_eligible(self.index);
            options.failure_domain = Some(rules.failure_domain(self.index));
            options.voters_max = rules.voters_max;
            options.failure_timeout_ms = rules.failure_timeout_ms;
        }
        options
    }
}

/// Returns the options of the CRDT replicas.
fn replica_options(plan: &Plan) -> crdt::Options {
    let size = |value: u64| usize::try_from(value).expect("a small number");
    crdt::Options {
        tombstones_max: size(plan.tombstones_max),
        chunk_bytes: size(plan.chunk_bytes),
        ..crdt::Options::default()
    }
}

/// Returns the secret with which members and clients authenticate.
pub(super) fn secret() -> Secret {
    Secret::from_bytes([7; 32])
}

impl SharedState {
    /// Starts a node on a host. Does nothing if the host already has a process or is not used.
    pub fn start_node(&self, index: u8) {
        // A host is a simulated computer. Its node gets the addresses of all expected members, to
        // join their cluster.
        let mut state = self.lock();
        let RunState { hosts, plan, event_log, membership_rules, members, .. } = &mut *state;
        let expected_members = hosts.iter().filter(|host| host.role.should_be_member());
        let join = expected_members.map(Host::address).collect();
        let host = &mut hosts[usize::from(index)];
        if host.process_state != ProcessState::Down || host.role == HostRole::Spare {
            return;
        }

        host.start_count += 1;
        if host.is_disk_full {
            // The end of the previous process has reset the mark for a disk fault. Set it again.
            host.set_disk_full(true);
        }

        // Each start of a node has its own random numbers, which depend only on the seed of the
        // run.
        let mut rng = Rng::of(plan.natural ^ u64::from(index), host.start_count);
        let random_numbers = RandomNumbers {
            id: RaftId(rng.next().max(1)),
            cluster: ClusterId(rng.next()),
            epoch: EPOCH,
            seed: rng.next(),
        };
        let probe = NodeProbe {
            shared: self.clone(),
            index,
            disk_delay_us: Arc::clone(&host.disk_delay_us),
            write_us_min: plan.disk_us_min,
            write_us_max: plan.disk_us_max,
            seed: rng.next(),
            batches: AtomicU64::new(0),
        };
        let options = host.node_options(plan, *membership_rules, join, probe);

        let (close_sender, close_receiver) = oneshot::channel();
        host.close_sender = Some(close_sender);
        host.process_state = ProcessState::Up;
        let text = format_args!("starts (start {})", host.start_count);
        event_log.add(Some(index), Relevance::Major, text);
        // Reports replace the id of the node by the name of its host.
        members.entry(random_numbers.id).or_insert((index, host.replaced_disks));

        // The process first restarts without any task, and then runs the node.
        let disks = Disks { raft: host.raft_disk.clone(), crdt: Some(host.replica_disk.clone()) };
        Handle::current().restart(host.process);
        let task = self.clone().run_node(index, disks, options, random_numbers, close_receiver);
        spawn_in(host.process, task);
    }

    /// Runs a node in its process until the node stops, or until `close_receiver` asks it to close.
    ///
    /// A node that fails to start or stops by itself violates an invariant, unless a disk fault was
    /// injected.
    async fn run_node(
        self,
        index: u8,
        disks: Disks<HostDisk>,
        options: NodeOptions,
        random_numbers: RandomNumbers,
        close_receiver: oneshot::Receiver<()>,
    ) {
        // This task runs in the simulated process of the node. A simulated crash can end it at any
        // `await`.
        let mut node = match ClusterNode::open_on(disks, options, random_numbers).await {
            Ok(node) => node,
            Err(error) => {
                let mut state = self.lock();
                if !state.hosts[usize::from(index)].has_disk_fault {
                    let details = format!("{} does not start: {error}", NodeName(index));
                    state.record_violation(does_not_open(&details));
                }
                return state.record_stopped_node(index, &error.to_string());
            }
        };
        self.lock().hosts[usize::from(index)].handle = Some(node.handle().clone());

        // The result is None if the simulator has asked the node to close.
        let result = tokio::select! {
            biased;
            result = node.ended() => Some(result),
            _ = close_receiver => None,
        };
        let Some(result) = result else {
            node.close().await;
            return self.lock().record_closed_node(index);
        };

        // The node has stopped by itself. Only a disk fault justifies that.
        let reason = match result {
            Ok(()) => "no reason given".to_owned(),
            Err(error) => error.to_string(),
        };
        let mut state = self.lock();
        if !state.hosts[usize::from(index)].has_disk_fault {
            let details = format!("{} stopped: {reason}", NodeName(index));
            state.record_violation(NODE_LIVES.broken(details));
        }
        state.record_stopped_node(index, &reason);
    }
}

impl RunState {
    /// Records that a node has closed as requested.
    fn record_closed_node(&mut self, index: u8) {
        self.hosts[usize::from(index)].process_state = ProcessState::NodeClosed;
        let text = format_args!("has closed as requested");
        self.event_log.add(Some(index), Relevance::Major, text);
    }

    /// Records that a node has stopped by itself, or has failed to start.
    fn record_stopped_node(&mut self, index: u8, reason: &str) {
        self.hosts[usize::from(index)].process_state = ProcessState::NodeStopped;
        let text = format_args!("has stopped: {reason}");
        self.event_log.add(Some(index), Relevance::Major, text);
    }

    /// Replaces both disks of a host with empty ones.
    pub fn replace_disks(&mut self, index: u8) {
        self.hosts[usize::from(index)].replace_disks();
        self.lose_replica(index, ReplicaKind::Durable);
    }

    /// Replaces the disk of a host's replicas with an empty one.
    ///
    /// The disk also contained the range of timestamps that the replicas had reserved. Without it,
    /// new timestamps may be smaller than earlier ones.
    pub fn replace_replica_disk(&mut self, index: u8) {
        self.hosts[usize::from(index)].replica_disk = HostDisk::default();
        self.lose_replica(index, ReplicaKind::Durable);
        self.replica_checker.forget_last_stamps(index);
    }

    /// Pauses a process until [`Self::resume`].
    pub fn pause(&mut self, index: u8) {
        let host = &mut self.hosts[usize::from(index)];
        host.is_paused = true;
        Handle::current().pause(host.process);
    }

    /// Resumes a process. Does nothing if it is not paused.
    pub fn resume(&mut self, index: u8) {
        let host = &mut self.hosts[usize::from(index)];
        if host.is_paused {
            host.is_paused = false;
            host.resumed_us = now_us();
            Handle::current().resume(host.process);
            let text = format_args!("continues after a pause");
            self.event_log.add(Some(index), Relevance::Major, text);
        }
    }
}

/// Epoch of the cluster's state machine: the number that distinguishes its versions from those of
/// other clusters. Real clusters draw it at random; all simulated clusters use this one.
pub(super) const EPOCH: u64 = 0x006d_6164_7369_6d31;
