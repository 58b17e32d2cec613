//! Runs the blocking operations of a [`Storage`] outside the threads of the async runtime.

use std::sync::Arc;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::options::NodeObserver;
use crate::core::storage::{Disk, Storage, StorageError};

/// Wrapper that runs the blocking operations of a storage on a separate thread, one at a time.
///
/// The storage moves to that thread for each operation. If the operation panics, the storage is
/// dropped there, and the wrapper stays empty.
pub(super) struct AsyncStorage<D> {
    storage: Option<Storage<D>>,
    /// Source of the latency of a simulated disk. None in production.
    observer: Option<Arc<dyn NodeObserver>>,
}

impl<D: Disk + Send + 'static> AsyncStorage<D> {
    pub fn new(storage: Storage<D>, observer: Option<Arc<dyn NodeObserver>>) -> Self {
        Self { storage: Some(storage), observer }
    }

    /// Returns a future that runs disk work on a separate thread, beside the other operations.
    ///
    /// A simulated latency passes here, when the work is fixed, so that new work arrives during it.
    pub fn job<T: Send + 'static, F: FnOnce() -> Result<T, StorageError> + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<T, String>> + Send + use<D, T, F> {
        let latency = self.observer.as_ref().map(|observer| observer.disk_wait());
        async move {
            if let Some(latency) = latency {
                sleep(latency).await;
            }
            run_blocking(work).await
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
pub(super) async fn run_blocking<T: Send + 'static>(
    operation: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, String> {
    match spawn_blocking(operation).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        // The runtime has ended, or the operation has panicked.
        Err(_) => Err("a disk operation was interrupted".to_owned()),
    }
}
