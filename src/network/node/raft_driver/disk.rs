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
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep, sleep};

use super::Driver;
use crate::core::raft::disk::DiskWork;
use crate::core::raft::{DiskWrite, SavedSnapshot};
use crate::core::storage::{Disk, DiskSpace, SharedDisk, Storage, StorageError};
use crate::network::node::async_storage::AsyncStorage;
use crate::network::node::handle::DirectReads;
use crate::network::node::health::DiskTimer;
use crate::network::node::metrics::Metrics;

/// Time between two measurements of the room on the disk.
const ROOM_PERIOD: Duration = Duration::from_millis(500);

/// Notification that the disk-writing task sends to the task that runs Raft.
#[derive(Debug)]
pub(super) enum DiskEvent {
    /// All disk writes up to this [`DiskWrite::number`] are durable.
    Persisted(u64),
    SnapshotSaved(SavedSnapshot),
    Space(Option<DiskSpace>),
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
    pub fn spawn<D: SharedDisk + Send + 'static>(storage: Storage<D>, driver: &Driver) -> Self {
        let (work_sender, work_queue) = mpsc::unbounded_channel();
        let (event_sender, events) = mpsc::unbounded_channel();
        let worker = Worker {
            next_measurement: storage.space().map(|_| Box::pin(sleep(ROOM_PERIOD))),
            reported_space: storage.space(),
            storage: AsyncStorage::new(
                storage,
                driver.options.observer.clone(),
                driver.alarm.clone(),
            ),
            direct_reads: Arc::clone(&driver.direct_reads),
            timer: driver.disk_timer.clone(),
            events: event_sender,
            metrics: Arc::clone(&driver.metrics),
            background: BackgroundJobs::new(),
        };
        Self { work_sender, events, task: tokio::spawn(worker.run(work_queue)) }
    }
}

/// Task that writes the Raft log and the snapshots to disk.
struct Worker<D> {
    storage: AsyncStorage<D>,
    timer: DiskTimer,
    events: mpsc::UnboundedSender<DiskEvent>,
    metrics: Arc<Metrics>,
    background: BackgroundJobs,
    direct_reads: Arc<DirectReads>,
    /// None if the node has no quota for its disk.
    next_measurement: Option<Pin<Box<Sleep>>>,
    reported_space: Option<DiskSpace>,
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
        // The folder is about to be free, and another process may then acknowledge writes.
        self.direct_reads.end();
        self.background.wait_for_all().await;
    }

    /// Processes the queue until it is closed or an operation fails.
    async fn process_queue(
        &mut self,
        channel: &mut mpsc::UnboundedReceiver<DiskWork>,
    ) -> Result<(), String> {
        // We move work from the channel into a backlog, where we can look ahead and merge writes.
        let mut backlog =
            VecDeque::from_iter(self.storage.get().missed_compaction().map(DiskWork::Compact));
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

            let _operation = self.timer.start();

            // Take all work that has arrived, so that consecutive writes can share one disk sync.
            while let Ok(work) = channel.try_recv() {
                backlog.push_back(work);
            }
            if let Some(work) = DiskWork::pop_merged(&mut backlog) {
                let installs = matches!(&work, DiskWork::Write(it) if it.snapshot.is_some());
                self.execute(work).await?;
                if installs && let Some(index) = self.storage.get().missed_compaction() {
                    backlog.push_front(DiskWork::Compact(index));
                }
            }
            if self.next_measurement.as_ref().is_some_and(|it| it.deadline() <= Instant::now()) {
                self.measure_room().await?;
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
                Some(()) = async { self.next_measurement.as_mut()?.await; Some(()) } => {
                    // A disk can hang in this call too, and all writes then wait behind it.
                    let _operation = self.timer.start();
                    self.measure_room().await?;
                }
            }
        }
    }

    async fn measure_room(&mut self) -> Result<(), String> {
        self.storage
            .run(|storage| {
                storage.measure_room();
                Ok(())
            })
            .await?;
        self.next_measurement = Some(Box::pin(sleep(ROOM_PERIOD)));
        self.report_space();
        Ok(())
    }

    fn report_space(&mut self) {
        let space = self.storage.get().space();
        if std::mem::replace(&mut self.reported_space, space) != space {
            self.report(DiskEvent::Space(space));
        }
    }

    async fn execute(&mut self, work: DiskWork) -> Result<(), String> {
        match work {
            DiskWork::Write(write) => {
                let metrics = Arc::clone(&self.metrics);
                let sequence_number = self
                    .storage
                    .run(move |storage| write_durably(storage, &write, &metrics))
                    .await?;
                self.report_space();
                self.report(DiskEvent::Persisted(sequence_number));
                self.create_next_log_file_if_due();
            }
            DiskWork::SaveSnapshot(job) => {
                // A large snapshot may take seconds, and log entries must not wait for it.
                let mut saver = self.storage.get().snapshot_saver();
                let save = move || job.save(&mut saver).map(JobResult::SnapshotSaved);
                self.background.start(self.storage.job(save));
            }
            DiskWork::Compact(index) => {
                self.storage.run(move |storage| storage.compact(index)).await?;
                self.reported_space = None;
                self.report_space();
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
        self.background.start(self.storage.job(move || {
            writer.make()?;
            Ok(JobResult::SpareSegmentCreated)
        }));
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

    fn start(&self, job: impl Future<Output = Result<JobResult, String>> + Send + 'static) {
        let result_sender = self.result_sender.clone();
        tokio::spawn(async move {
            let result = job.await;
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

/// Makes a write durable, and returns its number.
fn write_durably<D: Disk>(
    storage: &mut Storage<D>,
    write: &DiskWrite,
    metrics: &Metrics,
) -> Result<u64, StorageError> {
    // The metric covers only the log, not a snapshot from the leader.
    let mut start = Instant::now();
    write.write_to(storage, |_| start = Instant::now())?;
    let number = write.sync(storage)?;
    metrics.durable_times.observe_since(start);

    // Do not count batches that only save the term, the vote or the commit index.
    let entries = write.batch.entries.len() as u64;
    if entries > 0 {
        metrics.batch_entries.observe(entries);
    }
    Ok(number)
}
