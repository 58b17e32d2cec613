//! Simulated computers. A host has one clock, one disk, and at most one process.
//!
//! The process runs a Raft member, CRDT replicas, or both. Each of these parts has its own folder
//! on the disk. `raft` and `replicas` hold the state of each part on one host.
//!
//! A node that loses its disk returns as a new member, with a new id. The low byte of the id
//! contains the index of the host plus one, and the higher bytes count the members on that host.
//! The network can therefore deliver a message without a table of addresses.

pub(super) mod raft;
pub(super) mod replicas;

use std::collections::VecDeque;
use std::ops::{Deref, Index, IndexMut, Range};

use plimsoll::raft::{Node, Now, RaftId, Role};
use plimsoll::storage::{MemDisk, Storage};

use super::clock::HostClock;
use super::disk_faults::{DiskCrash, crash_folder, loses_power};
use super::events::{Event, HostIndex};
use super::run::Run;
use crate::names::{HOST_BITS, MemberName, host_of, raft_id};
use raft::RaftMember;
use replicas::Replicas;

/// Number of a simulated computer's first disk. Each replacement disk gets the next number.
const FIRST_DISK_NUMBER: u64 = 1;
/// Maximum number of events that wait for a paused node. Further messages are lost.
const POSTPONED_EVENTS_MAX: usize = 2_000;

/// Simulated computer with its node.
#[derive(Debug)]
pub struct Host {
    pub(super) index: HostIndex,
    /// Id of the node, used by both Raft and the CRDT replicas.
    pub(super) id: RaftId,
    pub(super) clock: HostClock,
    pub(super) disk_faults: DiskFaults,

    /// Current pause of the process, or None if the process is not paused.
    pub(super) pause: Option<Pause>,
    /// Time at which the process was last paused, resumed or crashed, in microseconds.
    pub(super) last_crash_or_pause_us: u64,

    pub(super) raft: RaftMember,
    pub(super) replicas: Replicas,
}

/// Suspension of a process by the operating system.
#[derive(Debug)]
pub(super) struct Pause {
    /// Events that the process will handle after the pause.
    pub postponed_events: VecDeque<Event>,
    /// True if the node was the leader when the pause began.
    pub was_leader: bool,
    /// True if a Raft timer tick was due during the pause. The node then ticks when it resumes.
    pub has_missed_raft_tick: bool,
    /// Number of clocks that stand still: none, the monotonic one, or also the wall clock.
    pub stopped_clocks: i64,
}

/// Injected faults that currently affect a whole disk.
#[derive(Debug, Default)]
pub(super) struct DiskFaults {
    pub is_full: bool,
    /// Extra duration of each operation on a slow disk, in microseconds.
    pub delay_us: u64,
    /// No new snapshot of the Raft node is saved before this time.
    pub saves_resume_us: u64,
}

impl DiskFaults {
    /// Returns the capacity of the disk in bytes, or None if it is unlimited.
    pub fn capacity(&self) -> Option<u64> {
        self.is_full.then_some(0)
    }
}

impl Host {
    /// Creates a host with an empty disk, a correct clock and no process.
    fn new(index: HostIndex) -> Self {
        Self {
            index,
            id: raft_id(index, FIRST_DISK_NUMBER),
            clock: HostClock::accurate(),
            disk_faults: DiskFaults::default(),
            pause: None,
            last_crash_or_pause_us: 0,
            raft: RaftMember::new(),
            replicas: Replicas::new(),
        }
    }

    /// Returns true if the host has a process, which may be paused.
    pub(super) const fn is_running(&self) -> bool {
        self.is_up_or_bootstrapping() || self.runs_replicas()
    }

    /// Returns the index of the host, from 0.
    #[must_use]
    pub const fn index(&self) -> u8 {
        self.index
    }

    /// Returns the Raft id of the node. A node that loses its disk returns with a new id.
    #[must_use]
    pub const fn id(&self) -> RaftId {
        self.id
    }

    /// Returns true if the node is paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Reads the host's monotonic clock and wall clock.
    ///
    /// `true_us` is the simulator's own time, in microseconds.
    #[must_use]
    pub fn now(&self, true_us: u64) -> Now {
        self.clock.now(true_us)
    }

    /// Queues an event for a paused process, which handles the event when it resumes.
    pub(super) fn postpone(&mut self, event: Event) {
        let pause = self.pause.as_mut().expect("only a paused process postpones events");
        let is_full = pause.postponed_events.len() >= POSTPONED_EVENTS_MAX;
        let is_message = matches!(event, Event::Deliver(_));
        // Drop messages beyond the limit, like a full socket buffer.
        if is_full && is_message {
            return;
        }
        pause.postponed_events.push_back(event);
    }

    /// Sets whether the simulated disk is full. A full disk rejects writes that need more space.
    pub(super) fn set_disk_full(&mut self, is_full: bool) {
        self.disk_faults.is_full = is_full;
        let capacity = self.disk_faults.capacity();
        for storage in self.open_storages() {
            storage.disk_mut().set_capacity(capacity);
        }
    }

    pub(super) fn open_storages(&mut self) -> impl Iterator<Item = &mut Storage<MemDisk>> {
        [&mut self.raft.storage, &mut self.replicas.disk.storage].into_iter().flatten()
    }

    pub(super) const fn has_replacement_disk(&self) -> bool {
        self.disk_number() != FIRST_DISK_NUMBER
    }

    const fn disk_number(&self) -> u64 {
        self.id.0 >> HOST_BITS
    }

    /// Ends the process, and schedules any restart. Returns None if the host has no process.
    ///
    /// The caller passes the result to both parts of the node.
    pub(super) fn crash(
        &mut self,
        run: &mut Run,
        crash_seed: u64,
        restart_delay_us: Option<u64>,
    ) -> Option<DiskCrash> {
        if !self.is_running() {
            return None;
        }
        run.cancel_scheduled_events(self.index);
        self.pause = None;
        self.last_crash_or_pause_us = run.now_us;
        if let Some(delay_us) = restart_delay_us {
            run.schedule_start(self.index, delay_us);
        }
        Some(self.crash_disk(crash_seed))
    }

    /// Simulates the effect of a crash on the host's disk: a power failure may lose unsynced data.
    pub(super) fn crash_disk(&mut self, crash_seed: u64) -> DiskCrash {
        let has_misdirected_write = self.raft.damage.has_misdirected_write;

        let raft_folder = self.raft.close_storage();
        let replica_folder = self.replicas.disk.close();
        let raft_folder_before = raft_folder.clone(); // For failure reports.

        // Decide whether the power fails, or only the process dies. After a write to a wrong file
        // offset, we always cut the power, so that this write is either durable or gone.
        let is_power_lost = has_misdirected_write
            || loses_power(raft_folder, crash_seed)
            || loses_power(replica_folder, crash_seed);
        crash_folder(raft_folder, crash_seed, is_power_lost);
        crash_folder(replica_folder, crash_seed, is_power_lost);
        DiskCrash { seed: crash_seed, is_power_lost, raft_folder_before }
    }

    /// Describes the node for failure reports: one line for Raft, and one for each CRDT replica.
    pub(super) fn describe(&self, now_us: u64) -> String {
        let process_state = if self.is_running() { "up" } else { "down" };
        let mut text = self.describe_raft(now_us).unwrap_or_else(|| process_state.to_owned());
        if self.is_paused() {
            text += ", paused";
        }
        let clock_error_ms = self.clock.error_ms(now_us);
        if clock_error_ms != 0 {
            text += &format!(", wall clock wrong by {clock_error_ms} ms");
        }
        format!("{}: {text}{}", MemberName(self.id.0), self.describe_replicas())
    }
}

/// All computers of a simulated cluster, by their index.
pub(super) struct Hosts(Vec<Host>);

impl Hosts {
    pub fn new(count: u8) -> Self {
        Self((0..count).map(Host::new).collect())
    }

    pub fn count(&self) -> u8 {
        u8::try_from(self.len()).expect("a world has few hosts")
    }

    pub fn indexes(&self) -> Range<HostIndex> {
        0..self.count()
    }

    /// Returns the host whose node currently has this Raft id, or None.
    pub fn with_id(&self, id: RaftId) -> Option<&Host> {
        self.get(usize::from(host_of(id))).filter(|host| host.id == id)
    }

    /// Returns the running leader with the newest term, or None.
    pub fn leader(&self) -> Option<HostIndex> {
        // A paused or disconnected leader may not know yet that a newer leader exists.
        let leads = |node: &Node| node.role() == Role::Leader && node.stopped().is_none();
        let leaders = self.iter().filter(|host| host.node().is_some_and(leads));
        leaders.max_by_key(|host| host.raft.last_check.term).map(Host::index)
    }
}

impl Deref for Hosts {
    type Target = Vec<Host>;

    fn deref(&self) -> &Vec<Host> {
        &self.0
    }
}

impl Index<HostIndex> for Hosts {
    type Output = Host;

    fn index(&self, index: HostIndex) -> &Host {
        &self.0[usize::from(index)]
    }
}

impl IndexMut<HostIndex> for Hosts {
    fn index_mut(&mut self, index: HostIndex) -> &mut Host {
        &mut self.0[usize::from(index)]
    }
}
