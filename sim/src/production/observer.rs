//! Observes a node from within its process, and simulates the latency of its disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use plimsoll::crdt::{MemberId, MemberList, Replica, WriteResult};
use plimsoll::gossip::ReplicaKind;
use plimsoll::kv::QualifiedKey;
use plimsoll::node::NodeObserver;
use plimsoll::raft::steps::Event;
use plimsoll::raft::{AppliedCommand, ClusterId, Envelope, StateChange};
use plimsoll::value::Encoded;

use super::confirmations::Life;
use super::durability::DURABILITY_CHECK_PERIOD;
use super::event_log::EventKind;
use super::runtime::now_us;
use super::state::{RunState, SharedState};
use crate::rng::Rng;
use crate::world::Workload;

/// Observer that a simulated node calls as it runs. It reports the node's state changes to the
/// invariant checks. It also simulates disk latency.
pub(super) struct HostObserver {
    pub shared: SharedState,
    /// Index of the host on which the node runs.
    pub host_index: u8,
    /// Extra latency of each disk write in microseconds. It is 0 unless a fault slows the disk.
    pub disk_delay_us: Arc<AtomicU64>,
    /// Shortest duration of a write on a healthy disk, in microseconds.
    pub disk_latency_us_min: u64,
    /// Longest duration of a write on a healthy disk, in microseconds.
    pub disk_latency_us_max: u64,
    /// Random seed for the simulated latency of each disk write.
    pub latency_seed: u64,
    /// Number of write batches so far. Each batch derives its random latency from this number.
    pub batch_count: AtomicU64,
}

impl NodeObserver for HostObserver {
    fn progress(&self, change: &StateChange) {
        // Every node applies every command. The flag lets the clients record a command only once.
        let is_first_to_apply = self.shared.lock().record_state_change(self.host_index, change);
        self.shared.notify_clients(|clients, context| {
            clients.progress(self.host_index, change, is_first_to_apply, context);
        });
    }

    fn replica_written(
        &self,
        replica_kind: ReplicaKind,
        key: &QualifiedKey,
        value: Option<&Encoded>,
        written: &WriteResult,
    ) {
        self.shared.lock().record_replica_write(self.host_index, replica_kind, key, value, written);
    }

    fn replicas(
        &self,
        member: MemberId,
        list: Option<&MemberList>,
        replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
        self.shared.lock().check_replicas(self.host_index, member, list, replicas);
    }

    fn replica_closed(&self, kind: ReplicaKind, replica: &Replica, unconfirmed: usize) {
        if kind == ReplicaKind::Volatile {
            let mut state = self.shared.lock();
            let result = state.replica_checker.check_stop(self.host_index, replica, unconfirmed);
            state.record_any_violation(result);
        }
    }

    fn replicas_starting(&self, member: MemberId, start: u64) {
        let checker = &mut self.shared.lock().replica_checker;
        checker.confirmations.record_start(self.host_index, Life { member, start });
        checker.removals.record_start(member);
    }

    fn confirms_writes(
        &self,
        member: MemberId,
        start: u64,
        replicas: &BTreeMap<ReplicaKind, Replica>,
    ) {
        let mut state = self.shared.lock();
        let confirmations = &mut state.replica_checker.confirmations;
        let life = Life { member, start };
        let result = confirmations.check_confirmation(self.host_index, life, replicas);
        state.record_any_violation(result);
    }

    fn received(&self, envelope: &Envelope) {
        self.shared.lock().event_log.observe_message(self.host_index, envelope);
    }

    fn raft_events(&self, cluster: ClusterId, events: &[Event]) {
        let state = &mut *self.shared.lock();
        state.steps.check_events(cluster, events, state.event_log.last_time(), |id| id.to_string());
    }

    fn goodbye_after(&self) -> Option<Duration> {
        let plan = &self.shared.lock().plan;
        let after_us = Rng::for_purpose(self.latency_seed, now_us()).between(50_000, 1_000_000);
        let is_due =
            plan.natural.is_multiple_of(4) && now_us() + after_us < plan.duration_ms * 1_000;
        is_due.then(|| Duration::from_micros(after_us))
    }

    fn disk_wait(&self) -> Duration {
        let batch = self.batch_count.fetch_add(1, Ordering::Relaxed);
        let write_us = Rng::for_purpose(self.latency_seed, batch)
            .between(self.disk_latency_us_min, self.disk_latency_us_max);
        Duration::from_micros(write_us + self.disk_delay_us.load(Ordering::Relaxed))
    }
}

impl RunState {
    /// Records and checks that a node has applied a command or installed a snapshot. Returns true
    /// if the node is the first to apply the command.
    fn record_state_change(&mut self, node: u8, change: &StateChange) -> bool {
        match change {
            StateChange::Applied(command) => {
                let AppliedCommand { index, term, .. } = **command;
                let is_first = !self.applied_commands.contains(index);
                let text = format_args!("applies index {index} of term {term}");
                self.event_log.add(Some(node), EventKind::Applied(index), text);
                let result = self.applied_commands.record_and_check(node, command);
                self.record_any_violation(result);
                if is_first && index.is_multiple_of(DURABILITY_CHECK_PERIOD) {
                    self.check_entry_is_durable(node, index);
                }
                is_first
            }
            StateChange::Installed { index } => {
                let text = format_args!("installs a snapshot up to index {index}");
                self.event_log.add(Some(node), EventKind::Major, text);
                self.check_snapshot_is_durable(node, *index);
                false
            }
        }
    }
}
