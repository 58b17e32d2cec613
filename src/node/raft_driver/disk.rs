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

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::node::async_storage::{AsyncStorage, run_blocking};
use crate::node::metrics::Metrics;
use crate::node::options::NodeObserver;
use crate::raft::{DiskWrite, SavedSnapshot, SnapshotJob};
use crate::storage::{Disk, SharedDisk, SnapshotSaver, Storage, StorageError};

/// Work for the task that writes the Raft log and the snapshots to disk.
#[derive(Debug)]
pub(super) enum Work {
    /// Writes and syncs log entries, or installs a snapshot.
    Persist(DiskWrite),
    /// Encodes and saves a snapshot of the state machine.
    Snapshot(Box<SnapshotJob>),
    /// Removes the log entries up to an index.
    Compact(u64),
}

/// Report of the disk task to the driver.
#[derive(Debug)]
pub(super) enum DiskEvent {
    /// All writes up to this number are durable. The Raft node has numbered them
    /// ([`DiskWrite::number`]).
    Persisted(u64),
    SnapshotSaved(SavedSnapshot),
    /// An operation has failed, with this reason. The task does nothing more.
    Failed(String),
}

/// Channels to the task that writes the Raft log and the snapshots to disk.
///
/// They need no bound: the Raft node waits while [`crate::limits::RAFT_PERSISTS_MAX`] of its writes
/// are not durable yet, and saves one snapshot at a time.
pub(super) struct DiskTask {
    pub work: mpsc::UnboundedSender<Work>,
    pub events: mpsc::UnboundedReceiver<DiskEvent>,
    /// The running task. It ends after `work` has been dropped and its queue is empty.
    pub task: JoinHandle<()>,
}

impl DiskTask {
    pub fn spawn<D: SharedDisk + Send + 'static>(
        storage: Storage<D>,
        metrics: Arc<Metrics>,
        probe: Option<Arc<dyn NodeObserver>>,
    ) -> Self {
        let (work, queue) = mpsc::unbounded_channel();
        let (event_sender, events) = mpsc::unbounded_channel();
        let worker = Worker {
            storage: AsyncStorage::new(storage),
            events: event_sender,
            metrics,
            probe,
            background: BackgroundJobs::new(),
        };
        Self { work, events, task: tokio::spawn(worker.run(queue)) }
    }
}

/// Task that writes the Raft log and the snapshots to disk.
struct Worker<D> {
    storage: AsyncStorage<D>,
    events: mpsc::UnboundedSender<DiskEvent>,
    metrics: Arc<Metrics>,
    probe: Option<Arc<dyn NodeObserver>>,
    background: BackgroundJobs,
}

/// Jobs that run while the disk task writes log entries, such as saving a snapshot.
struct BackgroundJobs {
    /// Channel on which each job reports its result.
    result_sender: mpsc::UnboundedSender<Result<JobResult, String>>,
    results: mpsc::UnboundedReceiver<Result<JobResult, String>>,
    /// True while a job creates the next log file.
    is_preparing_segment: bool,
}

/// Result of a successful background job.
enum JobResult {
    SnapshotSaved(SavedSnapshot),
    /// An empty file for further log entries is ready.
    SegmentPrepared,
}

impl<D: SharedDisk + Send + 'static> Worker<D> {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Work>) {
        if let Err(why) = self.process(&mut queue).await {
            self.report(DiskEvent::Failed(why));
        }
        self.background.wait_for_all().await;
    }

    /// Processes the queue until it is closed or an operation fails.
    async fn process(&mut self, queue: &mut mpsc::UnboundedReceiver<Work>) -> Result<(), String> {
        let mut waiting = VecDeque::new();
        loop {
            if waiting.is_empty() {
                tokio::select! {
                    biased;
                    Some(result) = self.background.results.recv() => {
                        self.handle_job_result(result)?;
                        continue;
                    }
                    work = queue.recv() => match work {
                        Some(work) => waiting.push_back(work),
                        None => return Ok(()),
                    }
                }
            }

            // Under constant load the queue is never empty, but background jobs must end too.
            while let Ok(result) = self.background.results.try_recv() {
                self.handle_job_result(result)?;
            }

            // In a simulation, the disk is in memory, and `probe` adds the delay of a real one.
            if let Some(probe) = &self.probe {
                sleep(probe.disk_wait()).await;
            }

            // Take all work that has arrived: log entries and snapshots. One disk sync can make
            // many log entries durable.
            while let Ok(work) = queue.try_recv() {
                waiting.push_back(work);
            }
            if let Some(work) = take_next(&mut waiting) {
                self.execute(work).await?;
            }
        }
    }

    async fn execute(&mut self, work: Work) -> Result<(), String> {
        match work {
            Work::Persist(persist) => {
                let number = persist.number;
                let metrics = Arc::clone(&self.metrics);
                self.storage.run(move |storage| write(storage, &persist, &metrics)).await?;
                self.report(DiskEvent::Persisted(number));
                self.prepare_segment();
            }
            Work::Snapshot(job) => {
                // A large snapshot may take seconds, and log entries must not wait for it.
                let mut saver = self.storage.get().snapshot_saver();
                self.background.start(move || {
                    let saved = save_snapshot(&mut saver, &job)?;
                    Ok(JobResult::SnapshotSaved(saved))
                });
            }
            Work::Compact(index) => {
                self.storage.run(move |storage| storage.compact(index)).await?;
            }
        }
        Ok(())
    }

    /// Creates the next log file in the background, if the current one is more than half full.
    fn prepare_segment(&mut self) {
        // The log consists of files of a fixed size. It takes time to create one, so there is a
        // spare file before the log needs it.
        if self.background.is_preparing_segment {
            return;
        }
        if let Some(maker) = self.storage.get().spare_maker() {
            self.background.is_preparing_segment = true;
            self.background.start(move || {
                maker.make()?;
                Ok(JobResult::SegmentPrepared)
            });
        }
    }

    /// Makes the storage use the file that a background job has written.
    fn handle_job_result(&mut self, result: Result<JobResult, String>) -> Result<(), String> {
        match result? {
            JobResult::SnapshotSaved(saved) => {
                self.storage.get().adopt_snapshot(saved.meta);
                self.report(DiskEvent::SnapshotSaved(saved));
            }
            JobResult::SegmentPrepared => {
                self.background.is_preparing_segment = false;
                // The log continues in the spare file when the current one is full.
                self.storage.get().adopt_spare();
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
        Self { result_sender, results, is_preparing_segment: false }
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

/// Takes the next piece of work from the queue. Combines log entries that follow each other.
fn take_next(waiting: &mut VecDeque<Work>) -> Option<Work> {
    let first = waiting.pop_front()?;
    let Work::Persist(mut batch) = first else { return Some(first) };

    // All entries of a batch become durable with one disk sync.
    let is_persist = |work: &mut Work| matches!(work, Work::Persist(_));
    while let Some(Work::Persist(next)) = waiting.pop_front_if(is_persist) {
        // A received snapshot cannot be combined with log entries. It stays in the queue.
        if let Some(not_combined) = batch.join(next) {
            waiting.push_front(Work::Persist(not_combined));
            break;
        }
    }
    Some(Work::Persist(batch))
}

/// Makes a received snapshot and log entries durable, in this order.
fn write<D: Disk>(
    storage: &mut Storage<D>,
    persist: &DiskWrite,
    metrics: &Metrics,
) -> Result<(), StorageError> {
    if let Some((meta, bytes)) = &persist.snapshot {
        storage.save_snapshot(*meta, bytes)?;
    }

    let start = Instant::now();
    storage.write(&persist.batch)?;
    storage.sync()?;
    metrics.durable_times.observe_since(start);

    // A batch without entries saves only the term, the vote and the commit index, or follows a snapshot.
    let entries = persist.batch.entries.len() as u64;
    if entries > 0 {
        metrics.batch_entries.observe(entries);
    }
    Ok(())
}

/// Encodes a state machine and saves it as a snapshot.
///
/// The result contains the encoded snapshot if the Raft node needs it, for example to send it to
/// another member.
fn save_snapshot<D: Disk>(
    saver: &mut SnapshotSaver<D>,
    job: &SnapshotJob,
) -> Result<SavedSnapshot, StorageError> {
    let meta = job.meta();
    let length = job.measure();

    // The Raft node keeps a small snapshot in memory, and any that it is about to send to another
    // member. The snapshot is then encoded as a whole. `append` writes data to the new file.
    let must_return_bytes = job.is_wanted(length);
    if must_return_bytes {
        let bytes = job.encode();
        saver.save(meta, length, |append| append(&bytes))?;
        return Ok(SavedSnapshot { meta, length, bytes: Some(bytes) });
    }

    // Write each part as soon as it is encoded, because the whole snapshot may need much memory.
    saver.save(meta, length, |append| job.parts().try_for_each(|part| append(&part)))?;
    Ok(SavedSnapshot { meta, length, bytes: None })
}
