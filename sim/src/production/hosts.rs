//! Simulated hosts, each with a process, two disks and a wall clock.
//!
//! `lifecycle` starts their nodes, and `crash` ends them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use madsim::runtime::Handle;
use madsim::task::NodeId as ProcessId;
use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::kv::StateMachine;
use plimsoll::node::NodeHandle;
use plimsoll::protocol::MemberStatus;
use plimsoll::transport::Secret;
use tokio::sync::oneshot;

use super::clock::HostClock;
use super::disk::HostDisk;
use super::proxy::member_proxy_address;
use super::runtime::create_process;

/// Arbitrary number that is part of the version of every entry in a simulated cluster.
///
/// A real cluster picks this number at random, so that its versions differ from those of other
/// clusters.
pub(super) const CLUSTER_EPOCH: u64 = 0x006d_6164_7369_6d31;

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
    /// Copy of the node's state machine, from which simulated clients read. Each read updates it.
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
    /// Simulated time of the last of these replacements.
    pub disks_replaced_at_us: Option<u64>,
    /// True if a fault has changed the wall clock.
    pub has_changed_clock: bool,
    /// Number of times that the host has changed its address.
    pub address_changes: u16,
    pub role: HostRole,
    pub clock: Arc<HostClock>,
    /// Extra duration of each disk write in microseconds.
    pub disk_delay_us: Arc<AtomicU64>,
    /// Channel through which the simulator asks the running node to shut down.
    pub close_sender: Option<oneshot::Sender<()>>,
    /// Status that the node has last reported.
    pub status: Option<MemberStatus>,
}

/// Identifies a simulated node by its host and by how often the host's disks were replaced.
///
/// A node's identity is stored on disk, so a host with new disks runs a different node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostAndDisks {
    pub host_index: u8,
    pub replaced_disks: u64,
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
        Self {
            index,
            process: create_process(&format!("n{index}"), index),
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
            disks_replaced_at_us: None,
            has_changed_clock: false,
            address_changes: 0,
            role,
            clock: Arc::new(HostClock {
                offset_ms: AtomicI64::new(clock_offset_ms),
                slept_ms: AtomicU64::new(0),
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
}

fn empty_state_machine() -> StateMachine {
    StateMachine::new(CLUSTER_EPOCH)
}

/// Returns the secret with which members and clients authenticate.
pub(super) fn secret() -> Secret {
    Secret::from_bytes([7; 32])
}
