//! Cached data from a folder of a node, which other processes may change.
//!
//! A read returns the data that was durable when the read began, or newer data. It therefore includes every write that
//! any process acknowledged before the read.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use super::node_folders::read_error;
use crate::adapters::storage_fs::{FolderCopy, LogEnd, copy_and_read};
use crate::core::types::error::{Error, Result};

/// Cache for the data that was last loaded from a folder.
#[derive(Debug)]
pub(super) struct FolderCache<T> {
    folder: PathBuf,
    cache: Arc<Mutex<Option<Cached<T>>>>,
}

#[derive(Debug)]
struct Cached<T> {
    data: T,
    /// End of the folder's write-ahead log when the data was loaded. Every write moves the end.
    log_end: LogEnd,
}

impl<T: Clone + Send + 'static> FolderCache<T> {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self { folder, cache: Arc::default() }
    }

    /// Frees the data, unless it is being loaded.
    pub(super) fn clear(&self) {
        if let Ok(mut cache) = self.cache.try_lock() {
            *cache = None;
        }
    }

    /// Returns the data of the folder. Calls `load` only if the folder has changed since the last call.
    ///
    /// A canceled call still finishes loading and fills the cache. Without that, a watch with short timeouts would
    /// restart a long load again and again.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the folder can't be read, or the error of `load`.
    pub(super) async fn get_or_load(
        &self,
        load: impl Fn(FolderCopy) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        // The cached data is valid as long as nothing was appended to the folder's log.
        let mut cache = Arc::clone(&self.cache).lock_owned().await;
        if let Some(cached) = &*cache
            && cached.log_end.is_current()
        {
            return Ok(cached.data.clone());
        }

        // The task owns the lock, so it fills the cache even if this call is canceled.
        let folder = self.folder.clone();
        let load_task = spawn_blocking(move || {
            // The quota leaves no room for the old data beside the new.
            *cache = None;
            let convert_error = |error| read_error(&folder, error);
            let (data, log_end) = copy_and_read(&folder, convert_error, load)?;
            *cache = Some(Cached { data: data.clone(), log_end });
            Ok(data)
        });
        load_task.await.map_err(|error| Error::internal(error.to_string()))?
    }
}
