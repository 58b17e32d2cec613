//! Disk task of the CRDT replicas. It does all work in the order of its queue.
//!
//! Changes of the durable replica are appended to a log as *records*. From time to time, a snapshot
//! of the whole replica replaces the records. Records that arrive while others are being written
//! form the next batch, which takes one sync. A snapshot is saved from a copy of the replica, while
//! the task continues to write records.
//!
//! Invariants:
//! 1. After a failure, the task only tries to mark the directory as failed. It reports the failure
//!    once.
//! 2. The task ends only after all writes to the directory have ended.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::replica_metadata::{ReplicaMetadata, mark_failed};
use crate::crdt::Replica;
use crate::limits::CRDT_BATCH_BYTES;
use crate::node::async_storage::{AsyncStorage, run_blocking};
use crate::node::options::{NodeObserver, NodeOptions};
use crate::storage::{Batch, SharedDisk, SnapshotMeta, Storage, StorageOptions, StoredEntry};

/// Work for the background task that writes the CRDT replicas to their disk.
pub(super) enum Work {
    /// Saves the metadata of the replicas in place of the old one.
    SaveMetadata(ReplicaMetadata),
    /// Starts a new log for a replica that may have lost data. The log begins with a snapshot of
    /// the replica.
    StartLog(Box<ReplicaCopy>),
    /// Appends a record to the log: some changes of the durable replica.
    ///
    /// The incarnation is the number of the last start at which the replica may have lost data.
    AppendRecord { index: u64, incarnation: u64, bytes: Bytes },
    /// Saves a snapshot that includes the latest change of the replica, and removes all records.
    ///
    /// The latest change is too large for a record, or a snapshot would soon replace its record anyway.
    ReplaceLog(Box<ReplicaCopy>),
    /// Saves a snapshot of the changes that are already in the log, and then removes their records.
    ///
    /// New records are written in the meantime.
    SaveSnapshot(Box<ReplicaCopy>),
}

/// Copy of the durable replica, from which the disk task saves a snapshot.
pub(super) struct ReplicaCopy {
    pub replica: Replica,
    /// Log index of each record, minus the number that the replica gives to the record.
    pub index_offset: u64,
}

impl ReplicaCopy {
    /// Returns the description of a snapshot that contains the changes up to a record.
    fn snapshot_meta(&self, last_record: u64) -> SnapshotMeta {
        // The replica numbers its records from 1 again in each new log, but log indexes never
        // repeat.
        let index = self.index_offset + last_record;
        SnapshotMeta { index, term: self.replica.author().incarnation.0 }
    }
}

/// Report of the disk task about finished or failed work.
pub(super) enum DiskEvent {
    /// This metadata is durable.
    MetadataSaved(ReplicaMetadata),
    /// The first snapshot of a new log is durable. It has this size.
    LogStarted { snapshot_bytes: u64 },
    /// All records up to this log index are durable.
    RecordsSaved { last_index: u64 },
    /// A snapshot of this size is durable.
    SnapshotSaved { bytes: u64 },
    /// An operation has failed, with this reason. The task does nothing more.
    Failed(String),
}

/// Channels to the background task that writes the CRDT replicas to their disk.
///
/// They need no bound: at any time, only few records, one snapshot and few changes of the metadata
/// wait in them.
pub(super) struct DiskTask {
    pub work: mpsc::UnboundedSender<Work>,
    pub events: mpsc::UnboundedReceiver<DiskEvent>,
    /// The running task. It ends after `work` has been dropped and its queue is empty.
    pub task: JoinHandle<()>,
}

struct SavedSnapshot {
    meta: SnapshotMeta,
    bytes: u64,
}

impl DiskTask {
    /// Starts the background task that writes to the disk. `metadata` is the saved metadata.
    pub fn spawn<D: SharedDisk + Send + 'static>(
        storage: Storage<D>,
        metadata: ReplicaMetadata,
        options: &NodeOptions,
    ) -> Self {
        let (work, queue) = mpsc::unbounded_channel();
        let (event_sender, events) = mpsc::unbounded_channel();
        let worker = Worker {
            storage: AsyncStorage::new(storage),
            options: options.storage,
            metadata,
            events: event_sender,
            probe: options.probe.clone(),
            snapshot: None,
        };
        Self { work, events, task: tokio::spawn(worker.run(queue)) }
    }
}

type SnapshotJob = JoinHandle<Result<SavedSnapshot, String>>;

/// Background task that writes the CRDT replicas to their disk.
struct Worker<D> {
    storage: AsyncStorage<D>,
    options: StorageOptions,
    /// Metadata that is durable.
    metadata: ReplicaMetadata,
    events: mpsc::UnboundedSender<DiskEvent>,
    probe: Option<Arc<dyn NodeObserver>>,
    /// Job that saves a snapshot while the worker continues to write records. None if no snapshot
    /// is being saved.
    snapshot: Option<SnapshotJob>,
}

impl<D: SharedDisk + Send + 'static> Worker<D> {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Work>) {
        let result = self.process(&mut queue).await;

        // The directory must not change after the task has ended, so wait for the last snapshot.
        if let Some(snapshot) = self.snapshot.take() {
            _ = snapshot.await;
        }

        if let Err(why) = result {
            let events = self.events.clone();
            self.mark_failed().await;
            _ = events.send(DiskEvent::Failed(why));
        }
    }

    /// Processes the queue until it is closed or an operation fails.
    async fn process(&mut self, queue: &mut mpsc::UnboundedReceiver<Work>) -> Result<(), String> {
        let mut waiting = VecDeque::new();
        loop {
            if waiting.is_empty() {
                tokio::select! {
                    biased;
                    saved = next_snapshot(&mut self.snapshot) => {
                        self.finish_snapshot(saved?).await?;
                        continue;
                    }
                    work = queue.recv() => match work {
                        Some(work) => waiting.push_back(work),
                        None => return Ok(()),
                    }
                }
            }

            // In a simulation, the disk is in memory, and `probe` adds the delay of a real one.
            if let Some(probe) = &self.probe {
                sleep(probe.disk_wait()).await;
            }

            // Take all work that has arrived. `execute` removes further work from `waiting` if the
            // same disk sync can make it durable.
            while let Ok(work) = queue.try_recv() {
                waiting.push_back(work);
            }
            if let Some(work) = waiting.pop_front() {
                self.execute(work, &mut waiting).await?;
            }
        }
    }

    /// Executes a piece of work. Includes waiting work that the same disk sync can make durable.
    async fn execute(&mut self, work: Work, waiting: &mut VecDeque<Work>) -> Result<(), String> {
        // The disk contains the metadata of the node's CRDT replicas, and a log with the changes of
        // the durable one.
        match work {
            // Besides the log, the storage has room for one small value, its `identity`. Here, this
            // is the metadata. Each newer value replaces the older one, so only the newest is
            // written.
            Work::SaveMetadata(metadata) => {
                let metadata = take_newest_metadata(metadata, waiting);
                let bytes = metadata.encode();
                self.storage.run(move |storage| storage.save_identity(&bytes)).await?;
                self.metadata = metadata.clone();
                self.report(DiskEvent::MetadataSaved(metadata));
            }
            // The node has started, and its old log may be incomplete. The replica therefore starts
            // a new log, which begins with a snapshot of the data that is left.
            Work::StartLog(copy) => {
                let saved = self.restart_log(copy).await?;
                self.report(DiskEvent::LogStarted { snapshot_bytes: saved.bytes });
            }
            // A record contains some changes of the replica. All records that wait are appended
            // together.
            Work::AppendRecord { index, incarnation, bytes } => {
                let batch = take_batch(log_entry(index, incarnation, bytes), waiting);
                let last_index = index + batch.entries.len() as u64 - 1;
                let write = move |storage: &mut Storage<D>| {
                    storage.write(&batch)?;
                    storage.sync()
                };
                self.storage.run(write).await?;
                self.report(DiskEvent::RecordsSaved { last_index });
            }
            // The latest change is nearly as large as a snapshot, or larger than a record may be. A
            // snapshot is saved in place of its record, and also replaces all earlier records.
            Work::ReplaceLog(copy) => self.replace_log(copy).await?,
            // The log has become long, so a snapshot will replace its records. It is saved in the
            // background, while further records are appended.
            Work::SaveSnapshot(copy) => self.start_snapshot(copy),
        }
        Ok(())
    }

    /// Saves a snapshot of the replica instead of the record of its latest change, and removes all
    /// earlier records.
    async fn replace_log(&mut self, copy: Box<ReplicaCopy>) -> Result<(), String> {
        // The log contains the changes of a CRDT replica. The latest change is very large, so save
        // all data instead, as a snapshot. An older snapshot may still be in progress. It must not
        // be saved after the new one.
        if self.snapshot.is_some() {
            let saved = next_snapshot(&mut self.snapshot).await?;
            self.finish_snapshot(saved).await?;
        }

        let saved = self.restart_log(copy).await?;
        self.report(DiskEvent::SnapshotSaved { bytes: saved.bytes });

        // Callers wait until their writes are on disk. The snapshot contains all of them.
        self.report(DiskEvent::RecordsSaved { last_index: saved.meta.index });
        Ok(())
    }

    /// Saves a snapshot with all changes of the replica, and removes all older log entries.
    async fn restart_log(&mut self, copy: Box<ReplicaCopy>) -> Result<SavedSnapshot, String> {
        let restart = move |storage: &mut Storage<D>| {
            // The snapshot contains all changes of the replica, up to the last log record.
            let snapshot = copy.replica.snapshot_for_record();
            let (last_record, bytes) = snapshot.expect("a durable replica has records");
            let meta = copy.snapshot_meta(last_record);
            storage.save_snapshot(meta, &bytes)?;

            // The log continues after the snapshot. A reset removes the entries before it.
            let reset = Some((meta.index, meta.term));
            storage.write(&Batch { reset, ..Batch::default() })?;
            storage.sync()?;
            storage.compact(meta.index)?;
            Ok(SavedSnapshot { meta, bytes: bytes.len() as u64 })
        };
        self.storage.run(restart).await
    }

    /// Starts a job that saves a snapshot of the replica. The worker continues to write records.
    fn start_snapshot(&mut self, copy: Box<ReplicaCopy>) {
        let mut saver = self.storage.get().snapshot_saver();
        self.snapshot = Some(tokio::spawn(run_blocking(move || {
            let (last_record, bytes) = copy.replica.snapshot();
            let meta = copy.snapshot_meta(last_record);
            let length = bytes.len() as u64;
            // `save` creates a file, and `append` writes the content to it.
            saver.save(meta, length, |append| append(&bytes))?;
            Ok(SavedSnapshot { meta, bytes: length })
        })));
    }

    /// Removes the log entries that a saved snapshot replaces.
    async fn finish_snapshot(&mut self, saved: SavedSnapshot) -> Result<(), String> {
        let SavedSnapshot { meta, bytes } = saved;
        self.storage.get().adopt_snapshot(meta);
        self.storage.run(move |storage| storage.compact(meta.index)).await?;
        self.report(DiskEvent::SnapshotSaved { bytes });
        Ok(())
    }

    /// Marks the directory as failed, if the disk still accepts writes.
    ///
    /// The next start then knows that records may be missing.
    async fn mark_failed(self) {
        let Some(storage) = self.storage.into_inner() else { return };
        let (options, metadata) = (self.options, self.metadata);
        _ = run_blocking(move || mark_failed(storage.into_disk(), options, &metadata)).await;
    }

    fn report(&self, event: DiskEvent) {
        // The receiver may have ended. The task still finishes its queue.
        _ = self.events.send(event);
    }
}

/// Waits until the running job has saved its snapshot. Never returns if there is no job.
async fn next_snapshot(running: &mut Option<SnapshotJob>) -> Result<SavedSnapshot, String> {
    let Some(job) = running else { return std::future::pending().await };
    let result = job.await;
    *running = None;
    result.map_err(|error| error.to_string())?
}

fn log_entry(index: u64, incarnation: u64, data: Bytes) -> StoredEntry {
    StoredEntry { index, term: incarnation, kind: 0, context: Bytes::new(), data }
}

/// Returns the newest version of the replicas' metadata, so that only this one is written to disk.
///
/// `metadata` is the version to write next. If newer versions are at the front of the queue of
/// waiting work, this function removes them from there and returns the last one.
fn take_newest_metadata(
    mut metadata: ReplicaMetadata,
    waiting: &mut VecDeque<Work>,
) -> ReplicaMetadata {
    let is_metadata = |work: &mut Work| matches!(work, Work::SaveMetadata(_));
    while let Some(Work::SaveMetadata(newer)) = waiting.pop_front_if(is_metadata) {
        metadata = newer;
    }
    metadata
}

/// Combines a record with the records at the front of the queue of waiting work, up to a total
/// size. One disk sync then makes all of them durable.
fn take_batch(first: StoredEntry, waiting: &mut VecDeque<Work>) -> Batch {
    // A record contains some changes of a CRDT replica. All work must be done in its order, so stop
    // at the first work that is no record.
    let mut batch_bytes = first.data.len();
    let mut entries = vec![first];
    let is_record = |work: &mut Work| matches!(work, Work::AppendRecord { .. });
    while batch_bytes < CRDT_BATCH_BYTES
        && let Some(Work::AppendRecord { index, incarnation, bytes }) =
            waiting.pop_front_if(is_record)
    {
        batch_bytes += bytes.len();
        entries.push(log_entry(index, incarnation, bytes));
    }
    Batch { entries, ..Batch::default() }
}
