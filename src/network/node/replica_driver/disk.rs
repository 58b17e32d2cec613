//! Disk task of the CRDT replicas. It executes commands in the order of its queue.
//!
//! [`crate::gossip::folder`] defines the commands. This task runs them on threads that may block. A
//! snapshot is saved from a copy of the replica, while the task continues to write records.
//!
//! Invariants:
//! 1. After a failure, the task only tries to mark the directory as failed. It reports the failure
//!    once.
//! 2. The task ends only after all writes to the directory have ended.

use std::collections::VecDeque;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::core::gossip::folder::{
    DiskCommand, DiskEvent, LogWrite, Persister, ReplicaMetadata, SavedSnapshot,
};
use crate::core::storage::{SharedDisk, Storage, StorageOptions};
use crate::core::types::invariant::Alarm;
use crate::network::node::async_storage::{AsyncStorage, run_blocking};
use crate::network::node::health::DiskTimer;
use crate::network::node::options::NodeOptions;

/// Disk of the CRDT replicas: a persister decides what to save, and a background task writes it.
///
/// The channels are unbounded, because the persister limits how many writes are in flight.
pub(in crate::network::node) struct ReplicaDisk {
    pub(super) persister: Persister,
    commands: mpsc::UnboundedSender<DiskCommand>,
    events: mpsc::UnboundedReceiver<Result<DiskEvent, String>>,
    worker: JoinHandle<()>,
}

impl ReplicaDisk {
    /// Starts the background task. `persister` must have been created from the data in `storage`.
    pub(super) fn spawn<D: SharedDisk + Send + 'static>(
        storage: Storage<D>,
        timer: DiskTimer,
        persister: Persister,
        options: &NodeOptions,
        alarm: &Alarm,
    ) -> Self {
        let (command_sender, command_receiver) = mpsc::unbounded_channel();
        let (event_sender, event_receiver) = mpsc::unbounded_channel();
        let worker = DiskWorker {
            storage: AsyncStorage::new(storage, options.observer.clone(), alarm.clone()),
            alarm: alarm.clone(),
            timer,
            options: options.storage,
            metadata: persister.metadata_on_disk().clone(),
            events: event_sender,

            snapshot_job: None,
        };
        let worker = tokio::spawn(worker.run(command_receiver));
        Self { persister, commands: command_sender, events: event_receiver, worker }
    }

    /// Passes the new commands of the persister to the task.
    pub(super) fn send_commands(&mut self) {
        while let Some(command) = self.persister.poll_command() {
            // If the worker has ended, `next_event` reports the failure.
            _ = self.commands.send(command);
        }
    }

    /// Waits until a command has ended.
    ///
    /// # Errors
    /// Returns the reason if the disk has failed. No further writes will be made.
    pub(super) async fn next_event(&mut self) -> Result<DiskEvent, String> {
        self.send_commands();
        self.events.recv().await.unwrap_or_else(|| Err("the disk task has ended".to_owned()))
    }

    /// Waits until the disk task has executed all commands and has ended.
    pub(super) async fn shut_down(mut self) {
        self.send_commands();
        // Closing the queue ends the worker. A panic was already reported as a disk failure.
        drop(self.commands);
        _ = self.worker.await;
    }
}

type SnapshotJob = JoinHandle<Result<SavedSnapshot, String>>;

/// Background task that writes the CRDT replicas to their disk.
struct DiskWorker<D> {
    storage: AsyncStorage<D>,
    alarm: Alarm,
    timer: DiskTimer,
    options: StorageOptions,
    /// Metadata of the CRDT replicas, as last saved to disk.
    metadata: ReplicaMetadata,
    events: mpsc::UnboundedSender<Result<DiskEvent, String>>,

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

            let mut operation = self.timer.start();

            // Collect all commands that have arrived, so that they can share a disk write.
            while let Ok(command) = queue.try_recv() {
                backlog.push_back(command);
            }
            if let Some(command) = DiskCommand::pop_merged(&mut backlog) {
                operation.is_for_metadata = matches!(command, DiskCommand::SaveMetadata(_));
                self.execute(command).await?;
            }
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
                    let _operation = self.timer.start();
                    self.compact_log(saved?).await?;
                }
                command = queue.recv() => return Ok(command),
            }
        }
    }

    async fn execute(&mut self, command: DiskCommand) -> Result<(), String> {
        match command {
            DiskCommand::SaveMetadata(metadata) => {
                let save =
                    move |storage: &mut Storage<D>| metadata.save(storage).map(|()| metadata);
                self.metadata = self.storage.run(save).await?;
                self.report(DiskEvent::MetadataSaved(self.metadata.clone()));
            }
            DiskCommand::Write(write) => {
                // If an older snapshot is still being saved, finish that first, so that the one
                // that replaces the log comes last.
                if matches!(write, LogWrite::ReplaceLog(_)) && self.snapshot_job.is_some() {
                    let older_snapshot = wait_for_snapshot_job(&mut self.snapshot_job).await?;
                    self.compact_log(older_snapshot).await?;
                }
                let event =
                    self.storage.run(|storage| write.write_to(storage)?.sync(storage)).await?;
                self.report(event);
            }
            DiskCommand::SaveSnapshot(source) => {
                // Encoding and saving a snapshot is slow. The saver has its own handle to the disk,
                // which lets us keep appending to the log in the meantime.
                let mut saver = self.storage.get().snapshot_saver();
                self.snapshot_job =
                    Some(tokio::spawn(self.storage.job(move || source.save(&mut saver))));
            }
        }
        Ok(())
    }

    async fn compact_log(&mut self, saved: SavedSnapshot) -> Result<(), String> {
        let event = self.storage.run(move |storage| saved.compact_log(storage)).await?;
        self.report(event);
        Ok(())
    }

    /// Records a disk failure on the disk, if still possible, and reports it to the replicas' task.
    async fn record_and_report_failure(self, reason: String) {
        // Try to mark the disk as failed, so that the next start knows that data may be missing.
        let storage_unless_lost_in_panic = self.storage.into_inner();
        if let Some(storage) = storage_unless_lost_in_panic {
            let mark = move || self.metadata.mark_failed(storage.into_disk(), self.options);
            _ = run_blocking(self.alarm, mark).await;
        }

        _ = self.events.send(Err(reason));
    }

    fn report(&self, event: DiskEvent) {
        // The receiver may have ended. The task still finishes its queue.
        _ = self.events.send(Ok(event));
    }
}

/// Waits until the running job has saved its snapshot. Never returns if there is no job.
async fn wait_for_snapshot_job(running: &mut Option<SnapshotJob>) -> Result<SavedSnapshot, String> {
    let Some(job) = running else { return std::future::pending().await };
    let result = job.await;
    *running = None;
    result.map_err(|error| error.to_string())?
}
