//! Records the events of a simulated cluster in the trace and in the hash of the run.
//!
//! The trace lists the events for failure reports. The hash shows whether two runs with the same
//! seed are identical, and each event contributes one number to it: its *fingerprint*.

use super::{HostIndex, World};
use crate::faults::Fault;
use crate::trace::EventKind;

/// Passed instead of a host index for an event that concerns the whole cluster.
pub(super) const WHOLE_CLUSTER: Option<HostIndex> = None;

impl World {
    pub(super) fn trace_failed_start(&mut self, host: HostIndex) {
        let event = EventKind::Detail("cannot start, because its disk fails or is full");
        self.run.record_and_hash(Some(host), event, HashedEvent::FailedStart.fingerprint());
    }

    pub(super) fn trace_tick(&mut self, host: HostIndex) {
        self.run.record_and_hash(Some(host), EventKind::Tick, HashedEvent::Tick.fingerprint());
    }

    pub(super) fn trace_resume(&mut self, host: HostIndex) {
        let text = "continues after a pause";
        self.run.record_text(Some(host), text, HashedEvent::Resume.fingerprint());
    }

    pub(super) fn trace_disk_sync(&mut self, host: HostIndex, write_number: u64) {
        let event = EventKind::Sync { number: write_number };
        self.run.record_and_hash(Some(host), event, write_number);
    }

    pub(super) fn trace_saved_snapshot(&mut self, host: HostIndex, log_index: u64) {
        self.run.record_and_hash(Some(host), EventKind::Snapshot { index: log_index }, log_index);
    }

    pub(super) fn trace_injected_fault(&mut self, fault: Fault) {
        self.run.record_and_hash(WHOLE_CLUSTER, EventKind::Fault(fault), fault.fingerprint());
    }

    pub(super) fn trace_end_of_all_faults(&mut self) {
        let text = "all faults are repaired";
        self.run.record_text(WHOLE_CLUSTER, text, HashedEvent::Repair.fingerprint());
    }
}

/// Fixed numbers for the simulator events that carry no data.
///
/// The simulator hashes these numbers to check that two runs with the same seed are identical.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HashedEvent {
    DamagedDisk = 1,
    FailedStart = 2,
    Tick = 3,
    Resume = 4,
    Repair = 5,
    ReplicaStop = 7,
}

impl HashedEvent {
    /// Returns the event's fixed number. The simulator hashes it to check that a run is repeatable.
    pub const fn fingerprint(self) -> u64 {
        self as u64
    }
}
