//! Runs the events of a storage script on the Raft folder of a host. No Raft node runs.

use bytes::Bytes;
use plimsoll::storage::{Batch, MemDisk, Recovered, SnapshotMeta, Storage, StorageError};

use super::RaftPart;
use super::crash::{describe_change, last_index_left_intact_by};
use crate::promises::{Violation, check_data_was_written, disk_does_not_open, start_violation};
use crate::trace::EventKind;
use crate::world::disk_faults::disk_after_failed_open;
use crate::world::events::HostIndex;

const HOST: HostIndex = 0;
const SNAPSHOT_DATA: &[u8] = b"state";

#[derive(Clone, Debug)]
pub(crate) enum StorageEvent {
    Start(Option<CallFault>),
    Call(StorageCall, Option<CallFault>),
    Kill,
    /// The disk loses the unsynced changes with these numbers, from 0.
    PowerLoss(Vec<u32>),
    /// The disk changes a byte, given by its file and its offset.
    Damage(String, usize),
}

#[derive(Clone, Debug)]
pub(crate) enum StorageCall {
    Write(Batch),
    SaveSnapshot(SnapshotMeta),
    Compact(u64),
    MakeSpare,
    SaveIdentity(u8),
}

/// Fault at one disk operation of a call. The call's first operation has the number 0.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallFault {
    KillBefore(u32),
    ErrorIn(u32),
}

/// Record of a storage script's earlier events.
#[derive(Default)]
pub(crate) struct ScriptedStorage {
    /// Data that the next start must return.
    acknowledged: Recovered,
    /// Data that an interrupted call would have left. The next start may return it instead.
    interrupted: Option<Recovered>,
    /// Index and term of a snapshot that replaces the log. The next call must reset the log to it.
    pending_reset: Option<(u64, u64)>,
    /// One line for each lost or damaged part of the disk, for failure reports.
    losses: Vec<String>,
}

impl ScriptedStorage {
    /// Gives the host an empty disk.
    pub fn new(part: &mut RaftPart<'_>) -> Self {
        part.hosts[HOST].erase_raft_folder();
        Self::default()
    }

    /// Returns false if a correct node could not make this call in its current state.
    pub fn is_possible(&self, event: &StorageEvent, part: &RaftPart<'_>) -> bool {
        let member = &part.hosts[HOST].raft;
        let durable = &member.durable;
        match event {
            StorageEvent::Kill | StorageEvent::PowerLoss(_) | StorageEvent::Damage(..) => true,
            StorageEvent::Start(_) => !member.disk.iter().any(MemDisk::has_folder_sync_failed),
            StorageEvent::Call(..) if member.storage.is_none() => false,
            StorageEvent::Call(StorageCall::Write(batch), _) => {
                let writable = durable.snapshot_index + 1..=durable.last_index + 1;
                let keeps_vote = |vote| durable.vote == 0 || vote == durable.vote;
                batch.reset == self.pending_reset
                    && batch.hard_state.is_none_or(|new| new.term >= durable.term)
                    && batch
                        .hard_state
                        .is_none_or(|new| new.term > durable.term || keeps_vote(new.vote))
                    && batch.entries.first().is_none_or(|first| writable.contains(&first.index))
            }
            StorageEvent::Call(..) if self.pending_reset.is_some() => false,
            StorageEvent::Call(StorageCall::SaveSnapshot(meta), _) => {
                let is_committed = meta.index <= self.acknowledged.hard_state.commit;
                let is_in_log = durable.term_at(meta.index) == Some(meta.term);
                meta.index > durable.snapshot_index && (is_in_log || !is_committed)
            }
            StorageEvent::Call(StorageCall::Compact(index), _) => *index <= durable.snapshot_index,
            StorageEvent::Call(..) => true,
        }
    }

    pub fn play(&mut self, event: &StorageEvent, part: &mut RaftPart<'_>) -> Result<(), Violation> {
        let line = part.run.steps;
        match event {
            StorageEvent::Start(fault) => {
                let result = self.start(*fault, part);
                result.map_err(|violation| violation.with_details(&self.losses.join("\n")))?;
            }
            StorageEvent::Call(call, fault) => self.call(call, *fault, part)?,
            StorageEvent::Kill => _ = stop(part, "is killed"),
            StorageEvent::PowerLoss(lost) => {
                let mut numbers = 0..;
                stop(part, "loses power").crash(|change| {
                    let is_lost = numbers.next().is_some_and(|number| lost.contains(&number));
                    let text = format!("in line {line}, the disk lost {}", describe_change(change));
                    self.losses.extend(is_lost.then_some(text));
                    !is_lost
                });
            }
            StorageEvent::Damage(file, offset) => {
                if stop(part, "fault: the disk damages a byte").corrupt_byte(file, *offset, 1) {
                    part.hosts[HOST].raft.damage.has_corrupt_data = true;
                    self.losses.push(format!("in line {line}, the disk damaged {file}"));
                }
            }
        }
        Ok(())
    }

    fn start(
        &mut self,
        fault: Option<CallFault>,
        part: &mut RaftPart<'_>,
    ) -> Result<(), Violation> {
        part.run.record_unhashed_text(HOST, "opens its storage");
        self.pending_reset = None;
        let options = part.run.plan.storage_options();
        let host = &mut part.hosts[HOST];
        let disk = host.raft.close_storage();
        arm(disk, fault);
        match (Storage::open(disk.clone(), options), fault) {
            (Ok((storage, recovered)), None | Some(CallFault::ErrorIn(_))) => {
                (host.raft.disk, host.raft.storage) = (None, Some(storage));
                host.check_and_record_recovered_state(&recovered)?;
                let interrupted = self.interrupted.take();
                check_data_was_written(HOST, &recovered, &self.acknowledged, interrupted.as_ref())?;
                self.acknowledged = recovered;
            }
            (_, Some(fault)) => {
                *disk = disk_after_failed_open(std::mem::take(disk), options);
                stop(part, fault.effect());
            }
            (Err(StorageError::Damaged(_)), None) if host.raft.damage.has_corrupt_data => {
                part.trace_refused_damaged_disk(HOST);
            }
            (Err(error), None) => return Err(disk_does_not_open(HOST, &error)),
        }
        Ok(())
    }

    fn call(
        &mut self,
        call: &StorageCall,
        fault: Option<CallFault>,
        part: &mut RaftPart<'_>,
    ) -> Result<(), Violation> {
        let member = &mut part.hosts[HOST].raft;
        let storage = member.storage.as_mut().expect("only a running process calls its storage");
        arm(storage.disk_mut(), fault);

        // `synced` is the durable state if the call succeeds. If a fault interrupts the call, only the
        // entries up to `last_intact_index` must survive.
        let mut synced = member.durable.clone();
        let mut last_intact_index = None;
        let (event, result) = match *call {
            StorageCall::Write(ref batch) => {
                self.pending_reset = None;
                last_intact_index = last_index_left_intact_by(batch);
                synced.record_batch(batch);
                let event = EventKind::disk_write(part.run.steps, synced.last_index);
                (event, storage.write(batch).and_then(|()| storage.sync()))
            }
            StorageCall::SaveSnapshot(meta @ SnapshotMeta { index, term }) => {
                if index > synced.last_index || synced.term_at(index) != Some(term) {
                    self.pending_reset = Some((index, term));
                    last_intact_index = Some(index);
                    synced = synced.without_entries_after(last_intact_index);
                }
                synced.record_snapshot(meta);
                (EventKind::Word("saves a snapshot"), storage.save_snapshot(meta, SNAPSHOT_DATA))
            }
            StorageCall::Compact(index) => {
                (EventKind::Word("compacts its log"), storage.compact(index))
            }
            StorageCall::MakeSpare => {
                (EventKind::Word("makes a spare segment"), storage.make_spare())
            }
            StorageCall::SaveIdentity(byte) => {
                (EventKind::Word("saves its identity"), storage.save_identity(&[byte]))
            }
        };
        part.run.record_and_hash(Some(HOST), event, synced.last_index);
        let data = self.data_after(call);
        match (result, fault) {
            (Ok(()), None) => (member.durable, self.acknowledged) = (synced, data),
            (Ok(()), Some(CallFault::ErrorIn(_))) => {
                (member.durable, self.acknowledged) = (synced, data);
                part.run.record_unhashed_text(
                    HOST,
                    "fault: a disk operation fails, but the call succeeds",
                );
            }
            (_, Some(fault)) => {
                member.durable = member.durable.without_entries_after(last_intact_index);
                self.interrupted = Some(data);
                stop(part, fault.effect());
            }
            (Err(error), None) => {
                return Err(start_violation(&format!("a call without a fault fails: {error}")));
            }
        }
        Ok(())
    }

    /// Returns the data that the storage must have after a call.
    fn data_after(&self, call: &StorageCall) -> Recovered {
        let mut data = self.acknowledged.clone();
        match call {
            StorageCall::Write(batch) => {
                data.hard_state = batch.hard_state.unwrap_or(data.hard_state);
                if let Some(first) = batch.entries.first() {
                    data.entries.retain(|entry| entry.index < first.index);
                    data.entries.extend_from_slice(&batch.entries);
                }
            }
            StorageCall::SaveSnapshot(meta) => {
                data.snapshot = Some((*meta, Bytes::from_static(SNAPSHOT_DATA)));
                data.entries
                    .retain(|entry| entry.index > meta.index && self.pending_reset.is_none());
            }
            StorageCall::SaveIdentity(byte) => data.identity = Some(vec![*byte].into()),
            StorageCall::Compact(_) | StorageCall::MakeSpare => {}
        }
        data
    }
}

impl CallFault {
    const fn effect(self) -> &'static str {
        match self {
            Self::KillBefore(_) => "is killed before the call returns",
            Self::ErrorIn(_) => "stops, because a disk operation fails",
        }
    }
}

/// Schedules the fault of the next call, and cancels any earlier fault.
fn arm(disk: &mut MemDisk, fault: Option<CallFault>) {
    disk.end_faults();
    let first = disk.operations();
    match fault {
        Some(CallFault::KillBefore(number)) => disk.stop_after(first + u64::from(number)),
        Some(CallFault::ErrorIn(number)) => disk.fail_operation(first + u64::from(number)),
        None => {}
    }
}

/// Ends the process if it runs, records `event` in the trace, and returns the disk.
fn stop<'a>(part: &'a mut RaftPart<'_>, event: &'static str) -> &'a mut MemDisk {
    part.run.record_unhashed_text(HOST, event);
    part.hosts[HOST].raft.close_storage()
}
