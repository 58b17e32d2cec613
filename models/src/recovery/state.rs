//! The state of the node and its disk, and the events that change it.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use plimsoll::storage::{Disk as _, MemDisk, Recovered, SECTOR_BYTES, SnapshotMeta, StorageError};

use super::bounds::Bounds;
use super::calls::{self, Call};
use super::process::{self, Fault, OpenStorage, Step};

/// Offset of the damaged byte in its sector. Even the smallest complete file has this byte.
pub const DAMAGE_OFFSET: usize = 32;

/// A node, its disk, and the data that its next start must return.
#[derive(Clone, Debug)]
pub struct State {
    /// The disk as the running process found it, or the current disk if the node is stopped.
    pub(super) disk: Arc<MemDisk>,
    /// Steps of the running process. Empty if the node is stopped.
    steps: Vec<Step>,
    /// Digest of the current disk and the open storage. It identifies the effect of `steps`.
    digest: u128,
    /// Value of the current disk's operation counter.
    operations: u64,
    /// Data that the next start must return.
    pub(super) acknowledged: Arc<Recovered>,
    /// Data that an interrupted call would have saved. The next start may return it in place of `acknowledged`.
    interrupted: Option<Arc<Recovered>>,
    /// Result of the last event, if that was a start without a fault.
    pub(super) verdict: Option<Verdict>,
    /// The bounds, minus the calls and faults that have happened so far.
    pub(super) remaining: Bounds,
    is_damaged: bool,
}

/// Result of a start, compared with the acknowledged data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    Unchanged,
    KeptInterruptedCall,
    DroppedInterruptedCall,
    ReportedDamage,
    /// The start fails, and the error is not a report of real damage.
    Rejected,
    /// The storage returns only a part of the acknowledged data.
    Lost,
    /// The storage returns any other wrong data.
    Invented,
}

/// An event in the life of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The node starts, or calls its storage.
    Step(Step),
    /// The process crashes between two calls.
    Crash,
    /// The power fails. If bit `n` is set, the disk loses its `n`th unsynced change.
    PowerLoss(u64),
    /// The disk damages a sector, given by its file and its index.
    Damage(String, usize),
}

impl State {
    pub(super) fn with_empty_disk(bounds: Bounds) -> Self {
        Self {
            disk: Arc::default(),
            steps: Vec::new(),
            digest: MemDisk::new().digest(),
            operations: 0,
            acknowledged: Arc::default(),
            interrupted: None,
            verdict: None,
            remaining: bounds,
            is_damaged: false,
        }
    }

    pub(super) const fn is_stopped(&self) -> bool {
        self.steps.is_empty()
    }

    pub(super) fn add_possible_events(&self, events: &mut Vec<Event>) {
        use Verdict::{Invented, Lost, Rejected, ReportedDamage};
        let remaining = &self.remaining;
        if matches!(self.verdict, Some(ReportedDamage | Rejected | Lost | Invented)) {
            return;
        }
        if self.is_stopped() {
            self.add_events_of_stopped_node(events);
        } else if remaining.crashes + remaining.errors > 0 {
            let calls = match self.snapshot_to_install() {
                Some(meta) => vec![calls::reset_log(meta)],
                None => calls::possible_calls(&self.acknowledged, remaining),
            };
            events.extend((remaining.crashes > 0).then_some(Event::Crash));
            calls.into_iter().for_each(|call| self.add_steps(call, events));
        }
    }

    fn add_events_of_stopped_node(&self, events: &mut Vec<Event>) {
        if !self.disk.has_folder_sync_failed() {
            self.add_steps(Call::Open, events);
        }
        if self.remaining.power_losses > 0 {
            events.extend(process::possible_losses(&self.disk).into_iter().map(Event::PowerLoss));
        }
        if self.remaining.damages > 0 {
            for name in self.disk.names().expect("a simulated disk is always readable") {
                let length = self.disk.read(&name).expect("a listed file exists").len();
                let sectors = 0..length.div_ceil(SECTOR_BYTES);
                events.extend(sectors.map(|sector| Event::Damage(name.clone(), sector)));
            }
        }
    }

    /// Adds a call without a fault, and the same call with each fault at each disk operation.
    fn add_steps(&self, call: Call, events: &mut Vec<Event>) {
        let step = |fault| Step { call: call.clone(), fault };
        let Bounds { crashes, errors, .. } = self.remaining;
        events.push(Event::Step(step(None)));
        if crashes + errors == 0 {
            return;
        }

        // A crash before the first operation, or after the last, is a crash between two calls.
        let operations = self.disk_after(Some(&step(None))).operations() - self.operations;
        let crashes = (1..operations).filter(|_| crashes > 0).map(Fault::CrashBefore);
        let errors = (0..operations).filter(|_| errors > 0).map(Fault::ErrorIn);
        events.extend(crashes.chain(errors).map(|fault| Event::Step(step(Some(fault)))));
    }

    /// Returns the next state, or None if the event has no effect on the disk or the node.
    pub(super) fn after(&self, event: Event) -> Option<Self> {
        let mut next = Self { verdict: None, ..self.clone() };
        match event {
            Event::Step(step) => next.take_step(step),
            Event::Crash => {
                next.remaining.crashes -= 1;
                next.stop(self.disk_after(None));
            }
            Event::PowerLoss(lost) => {
                let mut disk = MemDisk::clone(&self.disk);
                process::lose_power(&mut disk, lost, |_| {});
                next.remaining.power_losses -= 1;
                next.stop(disk);
            }
            Event::Damage(name, sector) => {
                let mut disk = MemDisk::clone(&self.disk);
                disk.corrupt_byte(&name, sector * SECTOR_BYTES + DAMAGE_OFFSET, 1);
                next.remaining.damages -= 1;
                next.is_damaged = true;
                next.stop(disk);
            }
        }
        next.drop_unusable_limits();
        let has_effect = next.digest != self.digest
            || next.acknowledged != self.acknowledged
            || next.verdict.is_some();
        has_effect.then_some(next)
    }

    fn take_step(&mut self, step: Step) {
        step.call.count(&mut self.remaining);
        match step.fault {
            Some(Fault::CrashBefore(_)) => self.remaining.crashes -= 1,
            Some(Fault::ErrorIn(_)) => self.remaining.errors -= 1,
            None => {}
        }

        let mut disk = MemDisk::clone(&self.disk);
        match (self.replay(&mut disk, Some(&step)), step.fault) {
            (Ok((mut storage, recovered)), None | Some(Fault::ErrorIn(_))) => {
                if step.call == Call::Open {
                    self.verdict = Some(self.judge(&recovered));
                    if let Some(data) = self.interrupted.take().filter(|data| **data == recovered) {
                        self.acknowledged = data;
                    }
                } else {
                    self.acknowledged = Arc::new(step.call.apply(&self.acknowledged));
                }
                self.operations = storage.disk_mut().operations();
                self.digest = process::digest(storage);
                self.steps.push(step);
            }
            (Err(error), None) => {
                assert_eq!(step.call, Call::Open, "a call without a fault has failed: {error}");
                let is_right = self.is_damaged && matches!(error, StorageError::Damaged(_));
                self.verdict =
                    Some(if is_right { Verdict::ReportedDamage } else { Verdict::Rejected });
            }
            // A crashed process acknowledges nothing, even if the storage ignores the disk's errors and returns Ok.
            (_, Some(_)) => {
                let data = step.call.apply(&self.acknowledged);
                if data != *self.acknowledged {
                    self.interrupted = Some(Arc::new(data));
                }
                self.stop(disk);
            }
        }
    }

    /// Sets each remaining limit to 0 if no later event can use it. This merges equivalent states.
    fn drop_unusable_limits(&mut self) {
        let Bounds { crashes, errors, power_losses, damages, sectors, .. } = self.remaining;
        if crashes + errors == 0 {
            let (power_losses, damages) =
                if self.is_stopped() { (power_losses, damages) } else { (0, 0) };
            self.remaining = Bounds { power_losses, damages, sectors, ..Bounds::NONE };
        }
    }

    fn stop(&mut self, disk: MemDisk) {
        self.steps = Vec::new();
        self.digest = disk.digest();
        self.operations = disk.operations();
        self.disk = Arc::new(disk);
    }

    fn judge(&self, recovered: &Recovered) -> Verdict {
        match self.interrupted.as_deref() {
            Some(data) if data == recovered => Verdict::KeptInterruptedCall,
            Some(_) if *self.acknowledged == *recovered => Verdict::DroppedInterruptedCall,
            None if *self.acknowledged == *recovered => Verdict::Unchanged,
            _ if calls::is_part_of(recovered, &self.acknowledged) => Verdict::Lost,
            _ => Verdict::Invented,
        }
    }

    /// Runs the steps of the process again on a copy of `self.disk`, and then the step `next`.
    pub(super) fn replay<'a>(
        &self,
        disk: &'a mut MemDisk,
        next: Option<&Step>,
    ) -> Result<(OpenStorage<'a>, Recovered), StorageError> {
        process::run(disk, self.remaining.sectors, self.steps.iter().chain(next))
    }

    fn disk_after(&self, next: Option<&Step>) -> MemDisk {
        let mut disk = MemDisk::clone(&self.disk);
        // Only the disk matters here. `take_step` checks the result of each step.
        let _ = self.replay(&mut disk, next);
        disk
    }

    /// Returns the leader's snapshot if the last call has saved one.
    fn snapshot_to_install(&self) -> Option<SnapshotMeta> {
        let Call::ReceiveSnapshot(meta) = self.steps.last()?.call else { return None };
        Some(meta)
    }

    /// Returns the fields that distinguish states. Different steps can lead to the same state.
    fn key(&self) -> impl Hash + Eq {
        let data = [Some(&self.acknowledged), self.interrupted.as_ref()].map(|data| {
            data.map(|data| (&data.identity, data.hard_state, &data.snapshot, &data.entries))
        });
        (self.digest, data, self.snapshot_to_install(), self.verdict, self.remaining)
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}
