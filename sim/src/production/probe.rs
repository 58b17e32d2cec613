//! Observes a node from within its process, and provides its wall clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use madsim::time::TimeHandle;
use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::crdt::{MemberId, MemberList, Replica, WriteResult};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;
use plimsoll::node::NodeObserver;
use plimsoll::raft::StateChange;
use plimsoll::value::Encoded;

use super::state::SharedState;
use crate::rng::Rng;

/// Probe that reports the progress of a node to the checks, and sets the duration of its disk
/// writes.
pub(super) struct NodeProbe {
    pub shared: SharedState,
    /// Index of the host on which the node runs.
    pub index: u8,
    /// Extra duration of each disk write in microseconds, while a fault makes the disks slow.
    pub disk_delay_us: Arc<AtomicU64>,
    /// Shortest duration of a write on a healthy disk, in microseconds.
    pub write_us_min: u64,
    /// Longest duration of a write on a healthy disk, in microseconds.
    pub write_us_max: u64,
    /// Seed for the durations of the writes.
    pub seed: u64,
    /// Number of batches written so far.
    pub batches: AtomicU64,
}

impl NodeObserver for NodeProbe {
    fn progress(&self, progress: &StateChange) {
        self.shared.handle_progress(self.index, progress);
    }

    fn replica_written(
        &self,
        space: ReplicaKind,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        written: &WriteResult,
    ) {
        self.shared.lock().record_replica_write(self.index, space, key, value, written);
    }

    fn replicas(
        &self,
        me: MemberId,
        list: Option<&MemberList>,
        replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
        self.shared.lock().check_replicas(self.index, me, list, replicas);
    }

    fn disk_wait(&self) -> Duration {
        let batch = self.batches.fetch_add(1, Ordering::Relaxed);
        let write_us = Rng::of(self.seed, batch).between(self.write_us_min, self.write_us_max);
        Duration::from_micros(write_us + self.disk_delay_us.load(Ordering::Relaxed))
    }
}

/// Wall clock of a host: the simulated time plus an offset.
pub(super) struct HostClock {
    /// Offset from the simulated time in milliseconds. A fault can change it.
    pub offset_ms: AtomicI64,
    /// Latest time that the clock has shown, in milliseconds since the Unix epoch.
    pub latest_ms: AtomicU64,
}

impl Clock for HostClock {
    fn now(&self) -> UnixMillis {
        // This wall clock of a simulated computer may be wrong by an offset, which faults change.
        let now = TimeHandle::current().now_time();
        let since = now.duration_since(std::time::UNIX_EPOCH).expect("it is later");
        let correct_ms = u64::try_from(since.as_millis()).expect("it is not so late");
        let shown_ms = correct_ms.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed));

        // Checks need the latest time, because a clock may have been set back since.
        self.latest_ms.fetch_max(shown_ms, Ordering::Relaxed);
        UnixMillis(shown_ms)
    }
}
