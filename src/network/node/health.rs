//! Finds out whether a node makes progress.
//!
//! Heartbeats prove little: a member still hears its leader while its disk hangs, or while its own
//! messages get lost. So the driver measures three things:
//! 1. How long each disk has been busy with its current operation, and whether the last ones were slow.
//! 2. How long ago the member applied an entry or completed a linearizable read.
//! 3. Whether its reads succeed. A member without recent reads starts one itself, a *probe*.
//!
//! The times are counted in ticks, so that a pause of the whole process raises no alarm.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;
use tracing::{info, warn};

use super::events::{DISK, RAFT};
use super::options::NodeOptions;
use crate::core::raft::sole_member::Service;
use crate::core::raft::{Failure, FailureReason, LOSES_LONG_MESSAGES, REMOVED};
use crate::core::storage::Disk;
use crate::core::types::limits::{NODE_STALL_MS_MAX, exceeds, reaches};
use crate::network::protocol::{MET_ANOTHER_CLUSTER, MemberStatus};

/// Time without a linearizable read after which a member starts a probe.
const PROBE_AFTER_MS: u64 = 1_000;
/// Time from which an operation of a disk is slow, in milliseconds.
///
/// A durable CRDT write can wait for six operations: its timestamp limit, its record, and two others
/// before each. A call has 5 s.
const SLOW_OPERATION_MS: u64 = 800;
/// Time from which a save of the replicas' metadata is slow, in milliseconds.
///
/// A volatile write needs nothing else, and waits for at most two of them.
const SLOW_METADATA_MS: u64 = 2_400;
/// Number of slow operations in a row from which the disk of the replicas is too slow.
const SLOW_OPERATIONS_MAX: u64 = 3;

/// Problems of a running node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// True if a disk hangs, or is too slow for CRDT writes.
    pub is_disk_stalled: bool,
    /// True if the node can't confirm that it has the changes of the other members.
    pub is_behind: bool,
    /// True if only the short messages of the node reach the leader.
    pub loses_long_messages: bool,
    /// True if a probe has failed, and no read has succeeded since.
    ///
    /// The node may still apply entries, for example if only its own messages get lost.
    pub has_failed_probe: bool,
    /// True if the node serves, but the cluster needs its vote before another node may stop.
    pub awaits_vote: bool,
    /// True if the node has learned that it is no longer a member.
    pub is_removed: bool,
    pub service: Service,
}

impl Health {
    /// Fails if the node refuses calls because it has met another cluster.
    pub fn check_service(self) -> Result<(), Failure> {
        if self.service != Service::Refuses {
            return Ok(());
        }
        Err(Failure::without_effect(FailureReason::NoNode(MET_ANOTHER_CLUSTER.to_owned())))
    }

    /// Fails if the node refuses new writes because a disk hangs.
    pub fn check_disks(self) -> Result<(), Failure> {
        if !self.is_disk_stalled {
            return Ok(());
        }
        // Clients of every release repeat a call on their next node after this kind of failure.
        let why = format!("{}; write to another node", MemberStatus::DISK_HANGS);
        Err(Failure::without_effect(FailureReason::NoNode(why)))
    }

    /// Describes what is wrong, if anything.
    #[cfg_attr(not(any(feature = "http", feature = "store")), allow(dead_code))]
    pub const fn problem(self) -> Option<&'static str> {
        match self {
            Self { is_removed: true, .. } => Some(REMOVED),
            Self { is_disk_stalled: true, .. } => Some(MemberStatus::DISK_HANGS),
            Self { is_behind: true, .. } => Some("the node gets no answers from a leader"),
            Self { loses_long_messages: true, .. } => Some(LOSES_LONG_MESSAGES),
            Self { service: Service::Refuses, .. } => Some(MET_ANOTHER_CLUSTER),
            Self { service: Service::Looks, .. } => Some("the node looks for other clusters"),
            _ => None,
        }
    }
}

/// Measures the operations of one disk.
#[derive(Clone, Default)]
pub(super) struct DiskTimer(Arc<DiskTimes>);

#[derive(Default)]
struct DiskTimes {
    /// Age of the running operation in milliseconds, or 0 while the disk is idle.
    age_ms: AtomicU64,
    /// Number of slow operations since the last fast one.
    slow_in_a_row: AtomicU64,
}

/// Operation of a disk, which lasts until this value is dropped.
pub(super) struct DiskOperation {
    timer: DiskTimer,
    /// True if the operation saves the metadata of the replicas.
    pub is_for_metadata: bool,
}

impl DiskTimer {
    pub fn start(&self) -> DiskOperation {
        self.0.age_ms.store(1, Ordering::Relaxed);
        DiskOperation { timer: self.clone(), is_for_metadata: false }
    }

    /// Lets time pass for a running operation, and returns its age before that.
    fn advance(&self, ms: u64) -> u64 {
        let advance = |age_ms| (age_ms > 0).then_some(age_ms + ms);
        self.0.age_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance).unwrap_or(0)
    }
}

impl Drop for DiskOperation {
    fn drop(&mut self) {
        let DiskTimes { age_ms, slow_in_a_row } = &*self.timer.0;
        let duration_ms = age_ms.swap(0, Ordering::Relaxed);
        if duration_ms <= SLOW_OPERATION_MS {
            slow_in_a_row.store(0, Ordering::Relaxed);
        } else if !self.is_for_metadata || duration_ms > SLOW_METADATA_MS {
            slow_in_a_row.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskContent {
    RaftLog,
    Replicas,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskState {
    Works,
    /// The operations end, but a write needs several of them, and would time out.
    IsTooSlow,
    Hangs,
}

struct WatchedDisk {
    location: String,
    content: DiskContent,
    timer: DiskTimer,
    idle_ms: u64,
    state: DiskState,
}

impl WatchedDisk {
    /// Lets one tick pass, and returns the new state of the disk.
    fn tick(&mut self, tick_ms: u64, has_other_members: bool) -> DiskState {
        let age_ms = self.timer.advance(tick_ms);
        if exceeds!(age_ms, NODE_STALL_MS_MAX) {
            self.idle_ms = 0;
            return DiskState::Hangs;
        }

        // A node that refuses writes may give its disk no chance to show that it has recovered.
        let slow_in_a_row = &self.timer.0.slow_in_a_row;
        self.idle_ms = if age_ms == 0 { self.idle_ms + tick_ms } else { 0 };
        if self.idle_ms > NODE_STALL_MS_MAX {
            slow_in_a_row.store(0, Ordering::Relaxed);
        }

        // A Raft write needs one sync, which is slow even on a good disk if the batch is large.
        // And the clients of a sole member have no other node to go to.
        let may_refuse = self.content == DiskContent::Replicas && has_other_members;
        if may_refuse && slow_in_a_row.load(Ordering::Relaxed) >= SLOW_OPERATIONS_MAX {
            return DiskState::IsTooSlow;
        }
        DiskState::Works
    }
}

/// Publishes and logs the [`Health`] of a node.
#[derive(Default)]
pub(super) struct HealthMonitor {
    pub health: watch::Sender<Health>,
    disks: Vec<WatchedDisk>,
    ms_without_progress: u64,
    ms_without_read: u64,
}

impl HealthMonitor {
    /// Returns the timer for the operations of a disk.
    pub fn watch_disk(&mut self, disk: &impl Disk, content: DiskContent) -> DiskTimer {
        let name = match content {
            DiskContent::RaftLog => "Raft log",
            DiskContent::Replicas => "CRDT replicas",
        };
        let timer = DiskTimer::default();
        self.disks.push(WatchedDisk {
            location: disk.location().unwrap_or_else(|| name.to_owned()),
            content,
            timer: timer.clone(),
            idle_ms: 0,
            state: DiskState::Works,
        });
        timer
    }

    /// Fails if the node refuses new writes because the disk with this timer hangs.
    pub fn check_disk(&self, timer: &DiskTimer) -> Result<(), Failure> {
        let disk = self.disks.iter().find(|disk| Arc::ptr_eq(&disk.timer.0, &timer.0));
        if disk.is_some_and(|disk| disk.state != DiskState::Works) {
            return self.health.borrow().check_disks();
        }
        Ok(())
    }

    pub fn set_service(&self, service: Service) {
        self.health.send_if_modified(|it| std::mem::replace(&mut it.service, service) != service);
    }

    pub fn set_loses_long_messages(&self, loses: bool) {
        self.health.send_if_modified(|health| {
            std::mem::replace(&mut health.loses_long_messages, loses) != loses
        });
    }

    pub fn needs_probe(&self) -> bool {
        reaches!(self.ms_without_read, PROBE_AFTER_MS)
    }

    pub fn record_failed_probe(&self) {
        self.health
            .send_if_modified(|health| !std::mem::replace(&mut health.has_failed_probe, true));
    }

    /// Records that a linearizable read has succeeded.
    pub fn record_read(&mut self, options: &NodeOptions) {
        self.ms_without_read = 0;
        self.record_progress(options);
    }

    pub fn record_progress(&mut self, options: &NodeOptions) {
        let has_waited = std::mem::take(&mut self.ms_without_progress) > 0;
        if has_waited && self.health.send_if_modified(|it| std::mem::take(&mut it.is_behind)) {
            info!(target: RAFT, node = options.name, "keeps up with the cluster again");
        }
    }

    /// Lets one tick pass. Returns true if a disk has just begun to hang.
    pub fn tick(&mut self, options: &NodeOptions, has_other_members: bool) -> bool {
        let (node, tick_ms) = (&options.name, options.raft.tick_ms);
        let mut has_begun_to_hang = false;
        for watched in &mut self.disks {
            let state = watched.tick(tick_ms, has_other_members);
            if std::mem::replace(&mut watched.state, state) == state {
                continue;
            }
            let disk = &watched.location;
            match state {
                DiskState::Works => info!(target: DISK, node, disk, "the disk responds again"),
                DiskState::IsTooSlow => warn!(target: DISK, node, disk, "the disk is too slow"),
                DiskState::Hangs => warn!(target: DISK, node, disk, "the disk does not respond"),
            }
            has_begun_to_hang |= state == DiskState::Hangs;
        }

        self.ms_without_progress =
            if has_other_members { self.ms_without_progress + tick_ms } else { 0 };
        self.ms_without_read = if has_other_members { self.ms_without_read + tick_ms } else { 0 };
        // An election with a split vote is no stall.
        let limit_ms = NODE_STALL_MS_MAX.max(PROBE_AFTER_MS + 4 * options.raft.election_ms());
        let before = *self.health.borrow();
        let health = Health {
            is_disk_stalled: self.disks.iter().any(|disk| disk.state != DiskState::Works),
            is_behind: self.ms_without_progress > limit_ms,
            // The last probe is outdated if a read has succeeded since, or none is needed.
            has_failed_probe: before.has_failed_probe && self.ms_without_read > tick_ms,
            ..before
        };
        if health != before {
            self.health.send_replace(health);
        }
        if health.is_behind && !before.is_behind {
            warn!(target: RAFT, node, "does not keep up with the cluster");
        }
        has_begun_to_hang
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK_MS: u64 = 100;

    fn idle_disk(content: DiskContent) -> WatchedDisk {
        let timer = DiskTimer::default();
        WatchedDisk { location: String::new(), content, timer, idle_ms: 0, state: DiskState::Works }
    }

    /// Runs operations of these durations, and returns the state at the next tick.
    fn state_after(disk: &mut WatchedDisk, durations_ms: &[u64], has_peers: bool) -> DiskState {
        for duration_ms in durations_ms {
            let _operation = disk.timer.start();
            for _ in 0..duration_ms / TICK_MS {
                disk.tick(TICK_MS, has_peers);
            }
        }
        disk.tick(TICK_MS, has_peers)
    }

    #[test]
    fn disk_of_the_replicas_is_too_slow_until_one_operation_is_fast() {
        let mut disk = idle_disk(DiskContent::Replicas);
        assert_eq!(
            state_after(&mut disk, &[1_500, 1_500, 0, 4_000, 1_500], true),
            DiskState::Works
        );
        assert_eq!(state_after(&mut disk, &[1_500], true), DiskState::IsTooSlow);
        assert_eq!(state_after(&mut disk, &[700], true), DiskState::Works);
    }

    #[test]
    fn saves_of_metadata_may_take_longer() {
        for (duration_ms, state) in [(2_000, DiskState::Works), (3_000, DiskState::IsTooSlow)] {
            let mut disk = idle_disk(DiskContent::Replicas);
            for _ in 0..3 {
                let mut operation = disk.timer.start();
                operation.is_for_metadata = true;
                disk.timer.advance(duration_ms);
            }
            assert_eq!(disk.tick(TICK_MS, true), state);
        }
    }

    #[test]
    fn idle_disk_gets_another_chance() {
        let mut disk = idle_disk(DiskContent::Replicas);
        assert_eq!(state_after(&mut disk, &[1_500; 3], true), DiskState::IsTooSlow);
        let states = Vec::from_iter((0..50).map(|_| disk.tick(TICK_MS, true)));
        assert_eq!(states[48..], [DiskState::IsTooSlow, DiskState::Works]);
    }

    #[test]
    fn slow_disk_of_the_log_or_of_a_sole_member_still_works() {
        let mut of_log = idle_disk(DiskContent::RaftLog);
        assert_eq!(state_after(&mut of_log, &[1_500; 9], true), DiskState::Works);
        let mut of_sole_member = idle_disk(DiskContent::Replicas);
        assert_eq!(state_after(&mut of_sole_member, &[1_500; 9], false), DiskState::Works);
    }
}
