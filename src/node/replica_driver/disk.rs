//! Disk task of the CRDT replicas. It executes commands in the order of its queue.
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
use crate::crdt::{Incarnation, Replica};
use crate::limits::CRDT_BATCH_BYTES;
use crate::node::async_storage::{AsyncStorage, run_blocking};
use crate::node::options::{NodeObserver, NodeOptions};
use crate::storage::{
    Batch, SharedDisk, SnapshotMeta, SnapshotSaver, Storage, StorageError, StorageOptions,
    StoredEntry,
};

/// Command for the background task that writes the CRDT replicas to disk.
pub(super) enum DiskCommand {
    /// Overwrites the saved metadata of the replicas.
    SaveMetadata(ReplicaMetadata),
    /// Discards any old log, and saves a snapshot of the CRDT replica as the base of a new log.
    StartLog(Box<SnapshotSource>),
    /// Appends one record (a batch of the CRDT replica's changes) to the on-disk log.
    AppendRecord(StoredEntry),
    /// Replaces the whole log with a snapshot of the replica's newest state.
    ReplaceLog(Box<SnapshotSource>),
    /// Saves a snapshot in the background, then removes the log entries that the snapshot covers.
    SaveSnapshot(Box<SnapshotSource>),
}

/// Copy of a CRDT replica, to be written to disk as a snapshot.
pub(super) struct SnapshotSource {
    pub replica: Replica,
    /// Number to add to a record's sequence number to get its index in the on-disk log.
    ///
    /// A record is a batch of the replica's changes. With a base of 100, record 3 is at index 103.
    pub log_base_index: u64,
}

impl SnapshotSource {
    /// Encodes a snapshot of the CRDT replica. It includes changes that are not on disk yet.
    fn encode_newest_state(&self) -> (SnapshotMeta, Bytes) {
        // The replica numbers its batches of changes, called records. The last record in the
        // snapshot determines the snapshot's position in the log.
        let snapshot = self.replica.snapshot_for_record();
        let (last_record, content) = snapshot.expect("only a durable replica has a log");
        (self.snapshot_meta(last_record), content)
    }

    /// Encodes a snapshot of the CRDT replica. It omits changes that are not on disk yet.
    fn encode_logged_state(&self) -> (SnapshotMeta, Bytes) {
        let (last_record, content) = self.replica.snapshot();
        (self.snapshot_meta(last_record), content)
    }

    /// Returns the metadata for a snapshot that includes all log records up to `last_record`.
    fn snapshot_meta(&self, last_record: u64) -> SnapshotMeta {
        // We reuse Raft's log format, but have no terms. The term field instead holds the replica's
        // incarnation, a number that grows each time the replica may have lost data.
        let term = self.replica.author().incarnation.0;
        SnapshotMeta { index: self.log_base_index + last_record, term }
    }
}

/// Report of the disk task about finished or failed work.
pub(super) enum DiskEvent {
    /// The metadata of the CRDT replicas has been synced to disk.
    MetadataSaved(ReplicaMetadata),
    /// A new, empty log is on disk. It builds on a snapshot whose size is `snapshot_bytes`.
    LogStarted { snapshot_bytes: u64 },
    /// All log records up to the index `last_index` have been saved and synced to disk.
    RecordsSaved { last_index: u64 },
    /// A snapshot has been saved. `bytes` is its size.
    SnapshotSaved { bytes: u64 },
    /// A disk operation has failed with this error message. No further writes will be made.
    Failed(String),
}

/// Handle of the background task that writes the CRDT replicas to disk.
///
/// The channels are unbounded, because the sender limits how many writes are in flight.
pub(super) struct DiskTask {
    commands: mpsc::UnboundedSender<DiskCommand>,
    events: mpsc::UnboundedReceiver<DiskEvent>,
    worker: JoinHandle<()>,
}

struct SavedSnapshot {
    meta: SnapshotMeta,
    bytes: u64,
}

impl DiskTask {
    /// Starts the background task that writes the CRDT replicas to disk.
    ///
    /// `metadata` must be the replica metadata that `storage` currently contains.
    pub fn spawn<D: SharedDisk + Send + 'static>(
        storage: Storage<D>,
        metadata: ReplicaMetadata,
        options: &NodeOptions,
    ) -> Self {
        let (command_sender, command_receiver) = mpsc::unbounded_channel();
        let (event_sender, event_receiver) = mpsc::unbounded_channel();
        let worker = DiskWorker {
            storage: AsyncStorage::new(storage),
            options: options.storage,
            metadata,
            events: event_sender,
            simulation_observer: options.observer().cloned(),
            snapshot_job: None,
        };
        let worker = tokio::spawn(worker.run(command_receiver));
        Self { commands: command_sender, events: event_receiver, worker }
    }

    pub fn send(&self, command: DiskCommand) {
        // If the worker has ended, `next_event` reports the failure.
        _ = self.commands.send(command);
    }

    pub async fn next_event(&mut self) -> DiskEvent {
        let event = self.events.recv().await;
        event.unwrap_or_else(|| DiskEvent::Failed("the disk task has ended".to_owned()))
    }

    /// Waits until the disk task has executed all queued commands and has ended.
    pub async fn shut_down(self) {
        // Closing the queue ends the worker. A panic was already reported as a disk failure.
        drop(self.commands);
        _ = self.worker.await;
    }
}

type SnapshotJob = JoinHandle<Result<SavedSnapshot, String>>;

/// Background task that writes the CRDT replicas to their disk.
struct DiskWorker<D> {
    storage: AsyncStorage<D>,
    options: StorageOptions,
    /// Metadata of the CRDT replicas, as last saved to disk.
    metadata: ReplicaMetadata,
    events: mpsc::UnboundedSender<DiskEvent>,
    /// Hooks of the simulation that runs this node, or None in production.
    simulation_observer: Option<Arc<dyn NodeObserver>>,
    /// Background job that is saving a snapshot, if any.
    snapshot_job: Option<SnapshotJob>,
}

impl<D: SharedDisk + Send + 'static> DiskWorker<D> {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<DiskCommand>) {
        let result = self.execute_commands(&mut queue).await;

        // A background job may still be saving a snapshot. We wait for it, because our owner
        // relies on all disk writes being over when this function returns.
        if let Some(job) = self.snapshot_job.take() {
            _ = job.await;
        }

        if let Err(reason) = result {
            self.record_and_report_failure(reason).await;
        }
    }

    /// Executes commands until the queue is closed or a disk operation fails.
    async fn execute_commands(
        &mut self,
        queue: &mut mpsc::UnboundedReceiver<DiskCommand>,
    ) -> Result<(), String> {
        // The backlog holds commands that we've taken from the queue, but not executed yet.
        let mut backlog = VecDeque::new();
        loop {
            if backlog.is_empty() {
                match self.wait_for_command(queue).await? {
                    Some(command) => backlog.push_back(command),
                    None => return Ok(()), // The queue is closed.
                }
            }

            // In a simulation, add the latency of a real disk.
            if let Some(simulation) = &self.simulation_observer {
                sleep(simulation.disk_wait()).await;
            }

            // Collect all commands that have arrived, so that they can share a disk write.
            while let Ok(command) = queue.try_recv() {
                backlog.push_back(command);
            }
            self.execute_next(&mut backlog).await?;
        }
    }

    /// Returns the next command, or None if the queue is closed.
    async fn wait_for_command(
        &mut self,
        queue: &mut mpsc::UnboundedReceiver<DiskCommand>,
    ) -> Result<Option<DiskCommand>, String> {
        // While we wait, a background job may finish saving a snapshot. We then remove the log
        // entries that the snapshot replaces. `biased` checks the job first, so that a stream of
        // commands can't delay this forever.
        loop {
            tokio::select! {
                biased;
                saved = wait_for_snapshot_job(&mut self.snapshot_job) => {
                    self.compact_log(saved?).await?;
                }
                command = queue.recv() => return Ok(command),
            }
        }
    }

    /// Executes the next queued disk command.
    ///
    /// Consecutive log appends are merged into one disk write, and so are consecutive metadata
    /// updates.
    async fn execute_next(&mut self, backlog: &mut VecDeque<DiskCommand>) -> Result<(), String> {
        let Some(command) = backlog.pop_front() else { return Ok(()) };
        match command {
            DiskCommand::SaveMetadata(metadata) => {
                self.save_metadata(take_newest_metadata(metadata, backlog)).await?;
            }
            DiskCommand::StartLog(replica) => self.start_log(replica).await?,
            DiskCommand::AppendRecord(entry) => self.append(take_batch(entry, backlog)).await?,
            DiskCommand::ReplaceLog(replica) => self.replace_log(replica).await?,
            DiskCommand::SaveSnapshot(replica) => self.start_snapshot_job(replica),
        }
        Ok(())
    }

    async fn save_metadata(&mut self, metadata: ReplicaMetadata) -> Result<(), String> {
        // The metadata is stored in the storage's slot for one small value, called its identity.
        let bytes = metadata.encode();
        self.storage.run(move |storage| storage.save_identity(&bytes)).await?;
        self.metadata = metadata.clone();
        self.report(DiskEvent::MetadataSaved(metadata));
        Ok(())
    }

    /// Appends a batch of entries to the log, and syncs the log.
    async fn append(&mut self, batch: Batch) -> Result<(), String> {
        let last_index = batch.entries.last().expect("a batch is not empty").index;
        let write_and_sync = move |storage: &mut Storage<D>| {
            storage.write(&batch)?;
            storage.sync()
        };
        self.storage.run(write_and_sync).await?;
        self.report(DiskEvent::RecordsSaved { last_index });
        Ok(())
    }

    async fn start_log(&mut self, source: Box<SnapshotSource>) -> Result<(), String> {
        // A new log consists only of a snapshot.
        let snapshot = self.reset_log_to_snapshot(source).await?;
        self.report(DiskEvent::LogStarted { snapshot_bytes: snapshot.bytes });
        Ok(())
    }

    /// Replaces the CRDT replica's whole log with a snapshot, and notifies the replica's task that
    /// its changes are on disk.
    async fn replace_log(&mut self, source: Box<SnapshotSource>) -> Result<(), String> {
        // If an older snapshot is still being saved, finish that first, so that ours comes last.
        if self.snapshot_job.is_some() {
            let older_snapshot = wait_for_snapshot_job(&mut self.snapshot_job).await?;
            self.compact_log(older_snapshot).await?;
        }

        let snapshot = self.reset_log_to_snapshot(source).await?;
        self.report(DiskEvent::SnapshotSaved { bytes: snapshot.bytes });

        // The snapshot covers every log record so far, so those records are now saved too.
        self.report(DiskEvent::RecordsSaved { last_index: snapshot.meta.index });
        Ok(())
    }

    /// Saves a snapshot of the replica's newest state, and empties the log.
    async fn reset_log_to_snapshot(
        &mut self,
        source: Box<SnapshotSource>,
    ) -> Result<SavedSnapshot, String> {
        let save_and_reset = move |storage: &mut Storage<D>| {
            // Save a snapshot of the replica's newest state, which makes all log entries obsolete.
            let (meta, content) = source.encode_newest_state();
            storage.save_snapshot(meta, &content)?;

            // Reset the log, so that its next entry follows the snapshot's index and term.
            let reset = Some((meta.index, meta.term));
            storage.write(&Batch { reset, ..Batch::default() })?;
            storage.sync()?;

            // Free the disk space of the obsolete entries.
            storage.compact(meta.index)?;
            Ok(SavedSnapshot { meta, bytes: content.len() as u64 })
        };
        self.storage.run(save_and_reset).await
    }

    /// Starts saving a snapshot in the background.
    fn start_snapshot_job(&mut self, source: Box<SnapshotSource>) {
        // Encoding and saving a snapshot is slow, so we do both on a blocking thread. The saver has
        // its own handle to the disk, which lets us keep appending to the log in the meantime.
        let saver = self.storage.get().snapshot_saver();
        let save_snapshot = move || {
            let (meta, content) = source.encode_logged_state();
            write_snapshot_file(saver, meta, &content)
        };
        self.snapshot_job = Some(tokio::spawn(run_blocking(save_snapshot)));
    }

    /// Removes the log entries that a saved snapshot replaces.
    async fn compact_log(&mut self, saved: SavedSnapshot) -> Result<(), String> {
        let SavedSnapshot { meta, bytes } = saved;
        self.storage.get().adopt_snapshot(meta);
        self.storage.run(move |storage| storage.compact(meta.index)).await?;
        self.report(DiskEvent::SnapshotSaved { bytes });
        Ok(())
    }

    /// Records a disk failure on the disk, if still possible, and reports it to the replicas' task.
    async fn record_and_report_failure(self, reason: String) {
        // Try to mark the disk as failed, so that the next start knows that data may be missing.
        let storage_unless_lost_in_panic = self.storage.into_inner();
        if let Some(storage) = storage_unless_lost_in_panic {
            let mark = move || mark_failed(storage.into_disk(), self.options, &self.metadata);
            _ = run_blocking(mark).await;
        }

        _ = self.events.send(DiskEvent::Failed(reason));
    }

    fn report(&self, event: DiskEvent) {
        // The receiver may have ended. The task still finishes its queue.
        _ = self.events.send(event);
    }
}

fn write_snapshot_file<D: SharedDisk>(
    mut saver: SnapshotSaver<D>,
    meta: SnapshotMeta,
    content: &[u8],
) -> Result<SavedSnapshot, StorageError> {
    // The saver can stream a snapshot in pieces, so it lends us a function that appends one piece
    // to the file. We already have the whole content, and append it as a single piece.
    let size = content.len() as u64;
    saver.save(meta, size, |append_to_file| append_to_file(content))?;
    Ok(SavedSnapshot { meta, bytes: size })
}

/// Waits until the running job has saved its snapshot. Never returns if there is no job.
async fn wait_for_snapshot_job(running: &mut Option<SnapshotJob>) -> Result<SavedSnapshot, String> {
    let Some(job) = running else { return std::future::pending().await };
    let result = job.await;
    *running = None;
    result.map_err(|error| error.to_string())?
}

/// Wraps an encoded batch of the CRDT replica's changes in an entry for the on-disk log.
pub(super) fn log_entry(index: u64, replica: &Replica, data: Bytes) -> StoredEntry {
    // We reuse Raft's log format, but need no kind, context or term. The term field instead holds
    // the replica's incarnation, a number that grows each time the replica may have lost data.
    let Incarnation(incarnation) = replica.author().incarnation;
    StoredEntry { index, term: incarnation, kind: 0, context: Bytes::new(), data }
}

/// Removes consecutive metadata updates from the front of the backlog, and returns the newest.
///
/// Each update overwrites the previous one, so only the newest must be written.
fn take_newest_metadata(
    mut metadata: ReplicaMetadata,
    backlog: &mut VecDeque<DiskCommand>,
) -> ReplicaMetadata {
    let is_metadata = |command: &mut DiskCommand| matches!(command, DiskCommand::SaveMetadata(_));
    while let Some(DiskCommand::SaveMetadata(newer)) = backlog.pop_front_if(is_metadata) {
        metadata = newer;
    }
    metadata
}

/// Collects `first` and the log entries queued directly after it into one batch, to share one disk sync.
fn take_batch(first: StoredEntry, backlog: &mut VecDeque<DiskCommand>) -> Batch {
    let mut batch_bytes = first.data.len();
    let mut entries = vec![first];

    // Commands must run in order, so stop at the first command that is not an append.
    let is_append = |command: &mut DiskCommand| matches!(command, DiskCommand::AppendRecord(_));
    while batch_bytes < CRDT_BATCH_BYTES
        && let Some(DiskCommand::AppendRecord(entry)) = backlog.pop_front_if(is_append)
    {
        batch_bytes += entry.data.len();
        entries.push(entry);
    }
    Batch { entries, ..Batch::default() }
}
