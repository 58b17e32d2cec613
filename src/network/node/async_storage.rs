//! Runs the blocking operations of a [`Storage`] outside the threads of the async runtime.

use std::sync::Arc;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::options::NodeObserver;
use crate::core::storage::{Disk, Storage, StorageError};
use crate::core::types::invariant::Alarm;

/// Wrapper that runs the blocking operations of a storage on a separate thread, one at a time.
///
/// The storage moves to that thread for each operation. If the operation panics, the storage is
/// dropped there, and the wrapper stays empty.
pub(super) struct AsyncStorage<D> {
    storage: Option<Storage<D>>,
    /// Source of the latency of a simulated disk. None in production.
    observer: Option<Arc<dyn NodeObserver>>,
    alarm: Alarm,
}

impl<D: Disk + Send + 'static> AsyncStorage<D> {
    pub fn new(storage: Storage<D>, observer: Option<Arc<dyn NodeObserver>>, alarm: Alarm) -> Self {
        Self { storage: Some(storage), observer, alarm }
    }

    /// Returns a future that runs disk work on a separate thread, beside the other operations.
    ///
    /// A simulated latency passes here, when the work is fixed, so that new work arrives during it.
    pub fn job<T: Send + 'static, F: FnOnce() -> Result<T, StorageError> + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<T, String>> + Send + use<D, T, F> {
        let latency = self.observer.as_ref().map(|observer| observer.disk_wait());
        let alarm = self.alarm.clone();
        async move {
            if let Some(latency) = latency {
                sleep(latency).await;
            }
            run_blocking(alarm, work).await
        }
    }

    /// Returns the storage, for calls that do not touch the disk.
    ///
    /// Disk access would block the async runtime, so it must go through `run` instead.
    pub const fn get(&mut self) -> &mut Storage<D> {
        self.storage.as_mut().expect("every earlier operation has returned the storage")
    }

    /// Returns the storage, or None if a disk operation has panicked and thereby dropped the
    /// storage.
    pub fn into_inner(self) -> Option<Storage<D>> {
        self.storage
    }

    /// Runs a blocking storage operation, such as a disk write, on a separate thread.
    ///
    /// # Errors
    /// Returns an error message if the operation fails or panics.
    pub async fn run<T: Send + 'static>(
        &mut self,
        operation: impl FnOnce(&mut Storage<D>) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, String> {
        // Lend the storage to a thread that may block. The storage comes back with the result,
        // even if the operation fails. Only a panic or the end of the runtime loses it.
        let mut storage =
            self.storage.take().expect("every earlier operation has returned the storage");
        let task = self.job(move || {
            let result = operation(&mut storage);
            Ok((storage, result))
        });
        let (storage, result) = task.await?;
        self.storage = Some(storage);
        result.map_err(|error| error.to_string())
    }
}

/// Runs an operation that blocks, such as a write to a file, on a separate thread.
///
/// Every change of a running node's disks passes here, and none begins after a broken invariant.
pub(super) async fn run_blocking<T: Send + 'static>(
    alarm: Alarm,
    operation: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, String> {
    let watched = move || match alarm.broken() {
        Some(broken) => Err(broken.to_string()),
        None => alarm.watch(operation).map_err(|error| error.to_string()),
    };
    match spawn_blocking(watched).await {
        Ok(result) => result,
        // The runtime has ended, or the operation has panicked.
        Err(_) => Err("a disk operation was interrupted".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::storage::{MemDisk, StorageOptions};

    #[tokio::test]
    async fn no_operation_begins_after_a_broken_invariant() {
        let alarm = Alarm::default();
        let open = || {
            let (storage, _) = Storage::open(MemDisk::new(), StorageOptions::default()).unwrap();
            AsyncStorage::new(storage, None, alarm.clone())
        };
        let mut of_raft = open();
        let mut of_replicas = open();
        of_replicas.run(|storage| storage.save_identity(b"before")).await.unwrap();

        // No snapshot covers this index.
        of_raft.run(|storage| storage.compact(1)).await.unwrap_err();
        let refusal = of_replicas.run(|storage| storage.save_identity(b"after")).await.unwrap_err();
        assert!(refusal.contains("a snapshot must cover the compacted entries"), "{refusal}");
    }
}
