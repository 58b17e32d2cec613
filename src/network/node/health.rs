//! Finds out whether a node makes progress.
//!
//! Heartbeats prove little: a member still hears its leader while its disk hangs, or while its own
//! messages get lost. So the driver measures three things:
//! 1. How long each disk has been busy with its current operation.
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

/// Problems of a running node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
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
    #[cfg(any(feature = "http", feature = "store"))]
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

/// Age of the running operation of one disk in milliseconds, or 0 while the disk is idle.
#[derive(Clone, Default)]
pub(super) struct DiskTimer(Arc<AtomicU64>);

/// Operation of a disk, which lasts until this value is dropped.
pub(super) struct DiskOperation(DiskTimer);

impl DiskTimer {
    pub fn start(&self) -> DiskOperation {
        self.0.store(1, Ordering::Relaxed);
        DiskOperation(self.clone())
    }

    /// Lets time pass for a running operation, and returns its age before that.
    fn advance(&self, ms: u64) -> u64 {
        let advance = |age_ms| (age_ms > 0).then_some(age_ms + ms);
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance).unwrap_or(0)
    }
}

impl Drop for DiskOperation {
    fn drop(&mut self) {
        self.0.0.store(0, Ordering::Relaxed);
    }
}

struct WatchedDisk {
    location: String,
    timer: DiskTimer,
    is_stalled: bool,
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
    /// Returns the timer for the operations of a disk. `content` names a disk without a location.
    pub fn watch_disk(&mut self, disk: &impl Disk, content: &str) -> DiskTimer {
        let location = disk.location().unwrap_or_else(|| content.to_owned());
        let timer = DiskTimer::default();
        self.disks.push(WatchedDisk { location, timer: timer.clone(), is_stalled: false });
        timer
    }

    /// Fails if the node refuses new writes because the disk with this timer hangs.
    pub fn check_disk(&self, timer: &DiskTimer) -> Result<(), Failure> {
        let disk = self.disks.iter().find(|disk| Arc::ptr_eq(&disk.timer.0, &timer.0));
        if disk.is_some_and(|disk| disk.is_stalled) {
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

    /// Lets one tick pass. Returns true if a disk has just become stalled.
    pub fn tick(&mut self, options: &NodeOptions, has_other_members: bool) -> bool {
        let (node, tick_ms) = (&options.name, options.raft.tick_ms);
        for WatchedDisk { location: disk, timer, is_stalled } in &mut self.disks {
            let was_stalled = *is_stalled;
            *is_stalled = exceeds!(timer.advance(tick_ms), NODE_STALL_MS_MAX);
            if *is_stalled && !was_stalled {
                warn!(target: DISK, node, disk, "the disk does not respond");
            } else if was_stalled && !*is_stalled {
                info!(target: DISK, node, disk, "the disk responds again");
            }
        }

        self.ms_without_progress =
            if has_other_members { self.ms_without_progress + tick_ms } else { 0 };
        self.ms_without_read = if has_other_members { self.ms_without_read + tick_ms } else { 0 };
        // An election with a split vote is no stall.
        let limit_ms = NODE_STALL_MS_MAX.max(PROBE_AFTER_MS + 4 * options.raft.election_ms());
        let before = *self.health.borrow();
        let health = Health {
            is_disk_stalled: self.disks.iter().any(|disk| disk.is_stalled),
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
        health.is_disk_stalled && !before.is_disk_stalled
    }
}
