//! Disk task of the Raft node. It owns the storage and does all work in the order of its queue.
//!
//! Log entries that arrive while a batch is being written form the next batch, which takes one
//! sync. Background jobs save snapshots from a copy of the state, and prepare log files. They run
//! in parallel and delay no log entry.
//!
//! Invariants:
//! 1. After a failure the task writes nothing more. It reports the failure once, and the node
//!    stops.
//! 2. The task ends only after all writes to the directory have ended.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::node::async_storage::{AsyncStorage, run_blocking};
use crate::node::metrics::Metrics;
use crate::node::options::NodeObserver;
use crate::raft::{DiskWrite, SavedSnapshot, SnapshotJob};
use crate::storage::{Disk, SharedDisk, SnapshotMeta, SnapshotSaver, Storage, StorageError};

/// Work for the task that writes the Raft log and the snapshots to disk.
#[derive(Debug)]
pub(super) enum DiskWork {
    /// Writes and syncs log entries, or a snapshot that was received from the leader.
    Write(DiskWrite),
    /// Encodes and saves a snapshot of the state machine.
    SaveSnapshot(Box<SnapshotJob>),
    /// Removes the log entries up to an index.
    Compact(u64),
    /// Replaces the encoded identity of the node.
    SaveIdentity(Bytes),
}

/// Notification that the disk-writing task sends to the task that runs Raft.
#[derive(Debug)]
pub(super) enum DiskEvent {
    /// All disk writes up to this [`DiskWrite::number`] are durable.
    Persisted(u64),
    SnapshotSaved(SavedSnapshot),
    /// A disk operation has failed with this error message. No further writes will be made.
    Failed(String),
}

/// Handle for sending work to the background task that writes the Raft log and snapshots to disk.
///
/// The work queue needs no size limit. The Raft node already limits its pending writes
/// ([`crate::limits::RAFT_UNSYNCED_WRITES_MAX`]), and saves only one snapshot at a time.
pub(super) struct DiskTask {
    pub work_sender: mpsc::UnboundedSender<DiskWork>,
    pub events: mpsc::UnboundedReceiver<DiskEvent>,
    /// The running task. It ends when the work channel is closed and empty.
    pub task: JoinHandle<()>,
}

impl DiskTask {
    pub fn spawn<D: SharedDisk + Send + 'static>(
        storage: Storage<D>,
        metrics: Arc<Metrics>,
        observer: Option<Arc<dyn NodeObserver>>,
    ) -> Self {
        let (work_sender, work_queue) = mpsc::unbounded_channel();
        let (event_sender, events) = mpsc::unbounded_channel();
        let worker = Worker {
            storage: AsyncStorage::new(storage),
            events: event_sender,
            metrics,
            observer,
            background: BackgroundJobs::new(),
        };
        Self { work_sender, events, task: tokio::spawn(worker.run(work_queue)) }
    }
}

/// Task that writes the Raft log and the snapshots to disk.
struct Worker<D> {
    storage: AsyncStorage<D>,
    events: mpsc::UnboundedSender<DiskEvent>,
    metrics: Arc<Metrics>,
    observer: Option<Arc<dyn NodeObserver>>,
    background: BackgroundJobs,
}

/// Slow disk jobs, such as saving a snapshot, that run in parallel with writes to the Raft log.
struct BackgroundJobs {
    /// Channel on which each job reports its result.
    result_sender: mpsc::UnboundedSender<Result<JobResult, String>>,
    results: mpsc::UnboundedReceiver<Result<JobResult, String>>,
    /// True while a job creates a spare log segment.
    is_creating_spare_segment: bool,
}

/// Result of a successful background job.
enum JobResult {
    SnapshotSaved(SavedSnapshot),
    /// An empty log file has been created in advance, for use when the current one is full.
    SpareSegmentCreated,
}

impl<D: SharedDisk + Send + 'static> Worker<D> {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<DiskWork>) {
        if let Err(why) = self.process_queue(&mut queue).await {
            self.report(DiskEvent::Failed(why));
        }
        self.background.wait_for_all().await;
    }

    /// Processes the queue until it is closed or an operation fails.
    async fn process_queue(
        &mut self,
        channel: &mut mpsc::UnboundedReceiver<DiskWork>,
    ) -> Result<(), String> {
        // We move work from the channel into a backlog, where we can look ahead and merge writes.
        let mut backlog = VecDeque::new();
        loop {
            if backlog.is_empty() {
                // Wait for more work. We're done once the channel is closed.
                let Some(work) = self.wait_for_work(channel).await? else { return Ok(()) };
                backlog.push_back(work);
            }

            // Handle the background jobs that have finished, such as saving a snapshot. We must do
            // it here too, because under constant load we never wait for work.
            while let Ok(result) = self.background.results.try_recv() {
                self.handle_job_result(result)?;
            }

            // A simulation can model a slow disk with a delay here. Production has no delay.
            self.simulate_disk_latency().await;

            // Take all work that has arrived, so that consecutive writes can share one disk sync.
            while let Ok(work) = channel.try_recv() {
                backlog.push_back(work);
            }
            if let Some(work) = pop_merged_work(&mut backlog) {
                self.execute(work).await?;
            }
        }
    }

    /// Waits for the next work item. Returns None if the channel is closed.
    async fn wait_for_work(
        &mut self,
        channel: &mut mpsc::UnboundedReceiver<DiskWork>,
    ) -> Result<Option<DiskWork>, String> {
        // Background jobs may finish while we wait. We handle their results first (`biased`).
        loop {
            tokio::select! {
                biased;
                Some(result) = self.background.results.recv() => self.handle_job_result(result)?,
                work = channel.recv() => return Ok(work),
            }
        }
    }

    async fn simulate_disk_latency(&mut self) {
        if let Some(observer) = &self.observer {
            sleep(observer.disk_wait()).await;
        }
    }

    async fn execute(&mut self, work: DiskWork) -> Result<(), String> {
        match work {
            DiskWork::Write(write) => {
                let sequence_number = write.number;
                let metrics = Arc::clone(&self.metrics);
                self.storage.run(move |storage| write_durably(storage, &write, &metrics)).await?;
                self.report(DiskEvent::Persisted(sequence_number));
                self.create_next_log_file_if_due();
            }
            DiskWork::SaveSnapshot(job) => {
                // A large snapshot may take seconds, and log entries must not wait for it.
                let mut saver = self.storage.get().snapshot_saver();
                self.background.start(move || {
                    let saved = save_snapshot(&mut saver, &job)?;
                    Ok(JobResult::SnapshotSaved(saved))
                });
            }
            DiskWork::Compact(index) => {
                self.storage.run(move |storage| storage.compact(index)).await?;
            }
            DiskWork::SaveIdentity(identity) => {
                self.storage.run(move |storage| storage.save_identity(&identity)).await?;
            }
        }
        Ok(())
    }

    fn create_next_log_file_if_due(&mut self) {
        // The log is stored in segments: files of a fixed size. Creating one is slow, so we create
        // the next one ahead of time, as a spare. One spare is enough.
        if self.background.is_creating_spare_segment {
            return;
        }

        // The storage gives us a writer only if it needs a spare: if it has none yet, and the
        // current segment is more than half full.
        let Some(writer) = self.storage.get().spare_segment_writer() else { return };

        // Make the segment's file in the background, so that log writes don't have to wait for it.
        self.background.is_creating_spare_segment = true;
        self.background.start(move || {
            writer.make()?;
            Ok(JobResult::SpareSegmentCreated)
        });
    }

    /// Handles the result of a background job that has written a snapshot or an empty log file.
    fn handle_job_result(&mut self, result: Result<JobResult, String>) -> Result<(), String> {
        // A background job has written a file, which the storage must now start to track.
        let storage = self.storage.get();
        match result? {
            JobResult::SnapshotSaved(saved) => {
                storage.adopt_snapshot(saved.meta);
                self.report(DiskEvent::SnapshotSaved(saved));
            }
            // A spare segment is the next log file, created ahead of time.
            JobResult::SpareSegmentCreated => {
                self.background.is_creating_spare_segment = false;
                storage.adopt_spare();
            }
        }
        Ok(())
    }

    fn report(&self, event: DiskEvent) {
        // The driver may have ended. The task still finishes its queue.
        let _ = self.events.send(event);
    }
}

impl BackgroundJobs {
    fn new() -> Self {
        let (result_sender, results) = mpsc::unbounded_channel();
        Self { result_sender, results, is_creating_spare_segment: false }
    }

    fn start(&self, job: impl FnOnce() -> Result<JobResult, StorageError> + Send + 'static) {
        let result_sender = self.result_sender.clone();
        tokio::spawn(async move {
            let result = run_blocking(job).await;
            // The disk task may have ended with the runtime.
            let _ = result_sender.send(result);
        });
    }

    /// Waits until all background jobs have ended, and ignores their results.
    async fn wait_for_all(mut self) {
        // Each running job has a clone of this sender. The channel closes when the last one ends.
        drop(self.result_sender);
        while self.results.recv().await.is_some() {}
    }
}

/// Removes the next work item from the queue. Consecutive log writes are merged into one item.
fn pop_merged_work(queue: &mut VecDeque<DiskWork>) -> Option<DiskWork> {
    // Only writes can be merged, so return any other work as it is.
    let first = queue.pop_front()?;
    let DiskWork::Write(mut merged) = first else { return Some(first) };

    // Merge the writes that directly follow, so that one disk sync makes all of them durable.
    let is_write = |work: &mut DiskWork| matches!(work, DiskWork::Write(_));
    while let Some(DiskWork::Write(next)) = queue.pop_front_if(is_write) {
        // Two writes can't be merged if either contains a snapshot. `join` then hands the next
        // write back to us, and we return it to the front of the queue.
        if let Some(unmerged) = merged.join(next) {
            queue.push_front(DiskWork::Write(unmerged));
            break;
        }
    }
    Some(DiskWork::Write(merged))
}

/// Writes Raft log entries and syncs them to disk. If `write` also contains a snapshot from the
/// leader, the snapshot is saved first.
fn write_durably<D: Disk>(
    storage: &mut Storage<D>,
    write: &DiskWrite,
    metrics: &Metrics,
) -> Result<(), StorageError> {
    if let Some((meta, bytes)) = &write.snapshot {
        storage.save_snapshot(*meta, bytes)?;
    }

    let start = Instant::now();
    storage.write(&write.batch)?;
    storage.sync()?;
    metrics.durable_times.observe_since(start);

    // Do not count batches that only save the term, the vote or the commit index.
    let entries = write.batch.entries.len() as u64;
    if entries > 0 {
        metrics.batch_entries.observe(entries);
    }
    Ok(())
}

/// Encodes a state machine and saves it as a snapshot.
fn save_snapshot<D: Disk>(
    saver: &mut SnapshotSaver<D>,
    job: &SnapshotJob,
) -> Result<SavedSnapshot, StorageError> {
    let meta = job.meta();
    let length = job.encoded_len();

    // The Raft node keeps a snapshot in memory if it is small, or if a follower waits for it.
    let must_keep_in_memory = job.needs_bytes(length);
    if must_keep_in_memory {
        let encoded = job.encode();
        write_snapshot_file(saver, meta, length, [&encoded])?;
        return Ok(SavedSnapshot { meta, length, bytes: Some(encoded) });
    }

    // Otherwise, we use less memory by writing each part as soon as it is encoded.
    write_snapshot_file(saver, meta, length, job.parts())?;
    Ok(SavedSnapshot { meta, length, bytes: None })
}

/// Writes a snapshot file that contains `parts`, whose total size must be `length`.
fn write_snapshot_file<D: Disk>(
    saver: &mut SnapshotSaver<D>,
    meta: SnapshotMeta,
    length: u64,
    parts: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Result<(), StorageError> {
    // The saver creates the file, and passes us a function that appends bytes to it.
    saver.save(meta, length, |append_to_file| {
        for part in parts {
            append_to_file(part.as_ref())?;
        }
        Ok(())
    })
}
