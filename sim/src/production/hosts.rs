//! Simulated hosts, each with a process, two disks and a wall clock.
//!
//! The simulator kills a process before it restarts it, so that all of its sockets are closed.
//! All random numbers in a node come from the seed of the run.
//!
//! A node's identity is on its disks, so a host with replaced disks runs a new node.
//!
//! `crash` ends the processes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId as ProcessId;
use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::crdt;
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::StateMachine;
use plimsoll::node::{ClusterNode, Disks, NetworkOptions, NodeHandle, NodeOptions, RandomNumbers};
use plimsoll::protocol::MemberStatus;
use plimsoll::raft::{ClusterId, RaftId};
use plimsoll::transport::Secret;
use tokio::sync::oneshot;

use super::clock::HostClock;
use super::disk::HostDisk;
use super::event_log::EventKind;
use super::observer::HostObserver;
use super::proxy::{client_listen_address, member_listen_address, member_proxy_address};
use super::run::MembershipRules;
use super::state::{RunState, SharedState, create_process, now_us, restart_process, spawn_in};
use crate::names::NodeName;
use crate::promises::{NO_UNEXPECTED_STOP, start_violation};
use crate::rng::Rng;
use crate::scenario::Plan;

/// Arbitrary number that is part of the version of every entry in a simulated cluster.
///
/// A real cluster picks this number at random, so that its versions differ from those of other
/// clusters.
const CLUSTER_EPOCH: u64 = 0x006d_6164_7369_6d31;

/// Simulated computer, on which at most one node runs.
pub(super) struct Host {
    pub index: u8,
    /// Id of the simulated process in which the node runs. Unlike an operating system, the
    /// simulator reuses the id when it restarts the process.
    pub process: ProcessId,
    /// Disk that stores the Raft log.
    pub raft_disk: HostDisk,
    /// Disk that stores the CRDT replicas. In a power failure, it fails together with the Raft
    /// disk.
    pub replica_disk: HostDisk,
    pub process_state: ProcessState,
    /// Handle of the running node, or None if no node runs.
    pub node_handle: Option<NodeHandle>,
    /// Copy of the node's state machine, from which simulated clients read. Each request updates
    /// it.
    pub readable_state_machine: StateMachine,
    pub is_paused: bool,
    /// Simulated time at which the node's process last resumed after a pause, in microseconds.
    pub last_resumed_at_us: u64,
    /// True if the simulator has injected a disk fault since the node started. Without a disk
    /// fault, a node that stops by itself fails the test.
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
    /// Channel through which the simulator asks the running node to shut down.
    close_sender: Option<oneshot::Sender<()>>,
    /// Last status that the node has reported, and the simulated time of the report.
    pub status: Option<(Duration, MemberStatus)>,
}

/// Identifies a simulated node by its host and by how often the host's disks were replaced.
///
/// A node's identity is stored on disk, so a host with new disks runs a different node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostAndDisks {
    pub host_index: u8,
    pub replaced_disks: u64,
}

/// Everything needed to start a node: its disks, its options, and its random ids and seed.
struct NodeConfig {
    disks: Disks<HostDisk>,
    options: NodeOptions,
    random_numbers: RandomNumbers,
}

/// Role of a host in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostRole {
    /// The host is one of the initial members, which bootstrap the cluster together.
    Bootstrapper,
    /// The host joins the existing cluster.
    Joiner,
    /// The host is being removed from the cluster.
    Leaving,
    /// The host runs no node, but may join the cluster later.
    Spare,
}

impl HostRole {
    /// Returns true if a host with this role should be a member of the cluster.
    pub fn should_be_member(self) -> bool {
        matches!(self, Self::Bootstrapper | Self::Joiner)
    }
}

/// State of the process on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    /// No process runs.
    Down,
    /// The node is starting or running.
    Up,
    /// The node has stopped by itself, for example after a disk error. Its process still exists.
    NodeStoppedByItself,
    /// The node has shut down cleanly at the simulator's request. Its process still exists.
    NodeClosedOnRequest,
}

impl Host {
    /// Creates a host with empty disks. No node runs yet.
    ///
    /// `clock_offset_ms` is the initial error of its wall clock in milliseconds.
    pub fn new(index: u8, role: HostRole, clock_offset_ms: i64) -> Self {
        let network_endpoint = index; // Determines the IP address of the process.
        Self {
            index,
            process: create_process(&format!("n{index}"), network_endpoint),
            raft_disk: HostDisk::default(),
            replica_disk: HostDisk::default(),
            process_state: ProcessState::Down,
            node_handle: None,
            readable_state_machine: empty_state_machine(),
            is_paused: false,
            last_resumed_at_us: 0,
            has_disk_fault: false,
            is_disk_full: false,
            start_count: 0,
            replaced_disks: 0,
            has_changed_clock: false,
            address_changes: 0,
            role,
            clock: Arc::new(HostClock {
                offset_ms: AtomicI64::new(clock_offset_ms),
                highest_reading_unix_ms: AtomicU64::new(0),
            }),
            disk_delay_us: Arc::default(),
            close_sender: None,
            status: None,
        }
    }

    /// Returns the address at which other members reach this host.
    pub fn address(&self) -> String {
        self.member_proxy_address().to_string()
    }

    /// Returns the address at which other members connect to this host. The address belongs to the
    /// simulator's network proxy, which forwards the connections.
    pub fn member_proxy_address(&self) -> SocketAddr {
        member_proxy_address(self.index, self.address_changes)
    }

    /// Returns the name of this host, such as `n1`. The name stays the same if the disks are
    /// replaced.
    pub fn name(&self) -> String {
        format!("n{}", self.index)
    }

    /// Returns true if the node can respond: it runs and is not paused.
    pub fn can_respond(&self) -> bool {
        self.node_handle.is_some() && self.is_running()
    }

    /// Returns true if the process is up and not paused. Its node may still be starting.
    pub fn is_running(&self) -> bool {
        self.process_state == ProcessState::Up && !self.is_paused
    }

    /// Returns true if the node can shut down cleanly: it is running, is not paused, and has no
    /// disk fault.
    pub fn can_close(&self) -> bool {
        self.can_respond() && !self.has_disk_fault
    }

    /// Identifies the node on this host by the host's index and its current set of disks.
    ///
    /// A host with new disks runs a different node.
    pub const fn host_and_disks(&self) -> HostAndDisks {
        HostAndDisks { host_index: self.index, replaced_disks: self.replaced_disks }
    }

    /// Aborts all tasks in the host's process.
    pub fn abort_tasks(&self) {
        Handle::current().kill(self.process);
    }

    /// Kills the node's process, which loses its memory. The disks and the clock survive.
    pub fn kill_process(&mut self) {
        self.abort_tasks();
        self.process_state = ProcessState::Down;
        self.node_handle = None;
        self.readable_state_machine = empty_state_machine();
        self.is_paused = false;
        self.has_disk_fault = false;
        self.close_sender = None;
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

    /// Returns the highest time that the wall clock has ever shown.
    pub fn highest_clock_reading(&self) -> UnixMillis {
        UnixMillis(self.clock.highest_reading_unix_ms.load(Ordering::Relaxed))
    }

    /// Begins or ends the injected "disk full" fault on both disks of this host.
    pub fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
        self.has_disk_fault |= is_full;
        for disk in [&self.raft_disk, &self.replica_disk] {
            disk.set_full(is_full);
        }
    }

    /// Injects the "disk full" fault again if it should still be active.
    fn restore_disk_full_fault(&mut self) {
        if self.is_disk_full {
            self.set_disk_full(true);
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

    /// Makes the host's wall clock jump to the given time. The clock keeps running from there.
    pub fn set_wall_time(&mut self, time: UnixMillis) {
        self.has_changed_clock = true;
        let by_ms = time.0.cast_signed() - self.wall_time().0.cast_signed();
        self.clock.offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Slows each disk write down by `delay_us` microseconds. 0 restores the normal speed.
    pub fn set_disk_delay(&self, delay_us: u64) {
        self.disk_delay_us.store(delay_us, Ordering::Relaxed);
    }

    /// Asks the node to shut down cleanly. Does nothing if no node runs.
    pub fn close_node(&mut self) {
        if let Some(sender) = self.close_sender.take() {
            // The node may have ended in the meantime.
            let _ = sender.send(());
        }
    }

    /// Returns the options of the node on this host.
    fn node_options(
        &self,
        plan: &Plan,
        membership_rules: Option<MembershipRules>,
        member_addresses: Vec<String>,
        observer: HostObserver,
    ) -> NodeOptions {
        // Start from the options of a standalone node, and connect the node to the cluster.
        let mut options = NodeOptions::alone(self.name(), self.clock.clone());
        options.network = Some(self.network_options(member_addresses));

        // The initial nodes bootstrap ("found") the cluster together. All other nodes join later.
        options.bootstrap_expect = usize::try_from(plan.nodes).expect("a run has few hosts");
        options.may_found = self.role == HostRole::Bootstrapper;

        options.raft = plan.options();
        options.crdt = replica_options(plan);
        options.storage = plan.storage_options();

        // A CRDT replica takes a snapshot only after its log has reached this size.
        options.crdt_snapshot_bytes_min = plan.record_bytes_max;

        // The probe is the hook through which the simulator observes the node.
        options.probe = Some(Arc::new(observer));

        // With membership rules, the leader picks a limited number of voters. Otherwise, all vote.
        if let Some(rules) = membership_rules {
            options.is_eligible = rules.is_eligible(self.index);
            options.failure_domain = Some(rules.failure_domain(self.index));
            options.voters_max = rules.voters_max;
            options.failure_timeout_ms = rules.failure_timeout_ms;
        } else {
            let host_count = plan.nodes + plan.spares;
            options.voters_max = usize::try_from(host_count).expect("a run has few hosts");
        }
        options
    }

    fn network_options(&self, member_addresses: Vec<String>) -> NetworkOptions {
        NetworkOptions {
            secret: secret(),
            listen: member_listen_address(self.index).to_string(),
            listen_clients: Some(client_listen_address(self.index).to_string()),
            advertise: self.address(),
            join: member_addresses,
        }
    }

    /// Returns a random number generator that differs for each host and each start of its node.
    fn rng_for_current_start(&self, plan: &Plan) -> Rng {
        let host_seed = plan.fault_free_seed() ^ u64::from(self.index);
        Rng::for_purpose(host_seed, self.start_count)
    }

    /// Creates the observer, which checks the node's state changes and simulates its disk latency.
    fn observer(&self, shared: SharedState, plan: &Plan, latency_seed: u64) -> HostObserver {
        HostObserver {
            shared,
            host_index: self.index,
            // Besides observing the node, the observer delays its disk writes by a random latency.
            disk_latency_us_min: plan.disk_us_min,
            disk_latency_us_max: plan.disk_us_max,
            latency_seed,
            disk_delay_us: Arc::clone(&self.disk_delay_us),
            batch_count: AtomicU64::new(0),
        }
    }
}

fn empty_state_machine() -> StateMachine {
    StateMachine::new(CLUSTER_EPOCH)
}

/// Returns the options of the CRDT replicas.
fn replica_options(plan: &Plan) -> crdt::Options {
    let size = |value: u64| usize::try_from(value).expect("the limit is small");
    crdt::Options {
        tombstones_max: size(plan.tombstones_max),
        chunk_bytes: size(plan.chunk_bytes),
        ..crdt::Options::default()
    }
}

/// Generates the random ids and the seed for a simulated node. A real node gets them from the
/// operating system.
fn draw_random_numbers(rng: &mut Rng) -> RandomNumbers {
    RandomNumbers {
        // Raft ids start at 1.
        id: RaftId(rng.next().max(1)),
        cluster: ClusterId(rng.next()),
        epoch: CLUSTER_EPOCH,
        seed: rng.next(),
    }
}

/// Returns the secret with which members and clients authenticate.
pub(super) fn secret() -> Secret {
    Secret::from_bytes([7; 32])
}

impl SharedState {
    /// Starts a node on a host, unless the host is unused or its process already runs.
    pub fn start_node(&self, host_index: u8) {
        let state = &mut *self.lock();
        let host = &mut state.hosts[usize::from(host_index)];
        let is_already_started = host.process_state != ProcessState::Down;
        if is_already_started || host.role == HostRole::Spare {
            return;
        }

        // A crash clears all disk faults, but a full disk must stay full across a restart.
        host.restore_disk_full_fault();
        host.process_state = ProcessState::Up;
        host.start_count += 1;
        let text = format_args!("starts (start {})", host.start_count);
        state.event_log.add(Some(host_index), EventKind::Major, text);

        // The simulator can later use this channel to ask the node to close.
        let (close_sender, close_receiver) = oneshot::channel();
        host.close_sender = Some(close_sender);

        // Restart the host's simulated process, and run the node in it.
        let process = host.process;
        let config = state.configure_node(host_index, self.clone());
        restart_process(process);
        spawn_in(process, self.clone().run_node(host_index, config, close_receiver));
    }

    /// Runs a node until it stops by itself, or until `close_receiver` asks it to close.
    async fn run_node(
        self,
        host_index: u8,
        config: NodeConfig,
        close_receiver: oneshot::Receiver<()>,
    ) {
        let NodeConfig { disks, options, random_numbers } = config;
        let mut node = match ClusterNode::open_on(disks, options, random_numbers).await {
            Ok(node) => node,
            Err(error) => {
                self.lock().handle_failed_start(host_index, &error.to_string());
                return;
            }
        };

        // Publish the node's handle, so that clients can send requests to the node.
        self.lock().host_mut(host_index).node_handle = Some(node.handle().clone());

        tokio::select! {
            biased;
            // The node has stopped by itself, for example after a disk error.
            result = node.ended() => {
                let reason = match result {
                    Ok(()) => "no reason given".to_owned(),
                    Err(error) => error.to_string(),
                };
                self.lock().handle_unrequested_stop(host_index, &reason);
            }
            // The simulator asks the node to close.
            _ = close_receiver => {
                node.close().await;
                self.lock().record_closed_node(host_index);
            }
        }
    }
}

impl RunState {
    /// Returns the configuration of the node that is starting on a host.
    fn configure_node(&mut self, host_index: u8, shared: SharedState) -> NodeConfig {
        // Draw the random numbers that a node needs, such as the id to use if its disks are empty.
        let host = &self.hosts[usize::from(host_index)];
        let mut rng = host.rng_for_current_start(&self.plan);
        let random_numbers = draw_random_numbers(&mut rng);

        // Remember the host of this id, so that failure reports can show its name instead.
        self.node_hosts.entry(random_numbers.id).or_insert(host.host_and_disks());

        // The node looks for its cluster at the addresses of all expected members.
        let expected_members = self.hosts.iter().filter(|host| host.role.should_be_member());
        let addresses = expected_members.map(Host::address).collect();

        // The observer reports the node's state changes, and simulates the latency of its disks.
        let latency_seed = rng.next();
        let observer = host.observer(shared, &self.plan, latency_seed);
        let options = host.node_options(&self.plan, self.membership_rules, addresses, observer);

        let disks = Disks { raft: host.raft_disk.clone(), crdt: Some(host.replica_disk.clone()) };
        NodeConfig { disks, options, random_numbers }
    }

    fn handle_failed_start(&mut self, host_index: u8, reason: &str) {
        // A node may fail to start only if the simulator has injected a disk fault.
        if !self.host(host_index).has_disk_fault {
            let details = format!("{} does not start: {reason}", NodeName(host_index));
            self.record_violation(start_violation(&details));
        }
        self.record_stopped_node(host_index, reason);
    }

    fn handle_unrequested_stop(&mut self, host_index: u8, reason: &str) {
        // A node may stop by itself only if the simulator has injected a disk fault.
        if !self.host(host_index).has_disk_fault {
            let details = format!("{} stopped: {reason}", NodeName(host_index));
            self.record_violation(NO_UNEXPECTED_STOP.broken(details));
        }
        self.record_stopped_node(host_index, reason);
    }

    /// Records that a node has shut down cleanly, as the simulator requested.
    fn record_closed_node(&mut self, host_index: u8) {
        self.host_mut(host_index).process_state = ProcessState::NodeClosedOnRequest;
        let text = format_args!("has closed as requested");
        self.event_log.add(Some(host_index), EventKind::Major, text);
    }

    /// Records that a node has stopped by itself, or has failed to start.
    fn record_stopped_node(&mut self, host_index: u8, reason: &str) {
        self.host_mut(host_index).process_state = ProcessState::NodeStoppedByItself;
        let text = format_args!("has stopped: {reason}");
        self.event_log.add(Some(host_index), EventKind::Major, text);
    }

    /// Replaces both disks of a host with empty ones.
    pub fn replace_disks(&mut self, host_index: u8) {
        self.host_mut(host_index).replace_disks();
        self.lose_replica(host_index, ReplicaKind::Durable);
    }

    /// Erases a host's CRDT replicas by giving them a new, empty disk.
    ///
    /// The old disk also stored the replicas' logical clock, so new writes may get smaller
    /// timestamps than earlier writes.
    pub fn replace_replica_disk(&mut self, host_index: u8) {
        self.host_mut(host_index).replica_disk = HostDisk::default();
        self.lose_replica(host_index, ReplicaKind::Durable);
        self.replica_checker.forget_last_timestamps(host_index);
    }

    /// Pauses a process until [`Self::resume`].
    pub fn pause(&mut self, host_index: u8) {
        let host = self.host_mut(host_index);
        host.is_paused = true;
        Handle::current().pause(host.process);
    }

    /// Resumes a process. Does nothing if it is not paused.
    pub fn resume(&mut self, host_index: u8) {
        let host = self.host_mut(host_index);
        if host.is_paused {
            host.is_paused = false;
            host.last_resumed_at_us = now_us();
            Handle::current().resume(host.process);
            let text = format_args!("continues after a pause");
            self.event_log.add(Some(host_index), EventKind::Major, text);
        }
    }
}
