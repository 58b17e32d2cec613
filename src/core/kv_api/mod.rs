//! Namespaces: the engine of the `KV` API.
//!
//! A namespace has a name and entries with keys; names and keys are any bytes. An entry has a value
//! (bytes), and may have metadata (JSON text) and an expiration (whole Unix seconds). This module
//! defines what the calls of the API do. A [`Backend`] stores the entries: [`Memory`] in memory,
//! `sql::sqlite::SqliteNamespaces` in a file that other programs share, and `store::StoreBackend` in
//! a store of the engine.
//!
//! Invariants:
//! 1. An entry is absent from its expiration on (`now >= expiration`), for every call, even if the
//!    backend has not removed it yet. Expirations are whole seconds, rounded up.
//! 2. A put replaces value, metadata and expiration. If the new entry would already be expired, the
//!    put removes the old one.
//! 3. A page lists present entries in the bytewise order of their keys. Every page except the last
//!    is full, or has reached [`KV_PAGE_BYTES_MAX`]; expired entries do not shorten it.
//! 4. A cursor is a position between keys, not an entry. If the entry at the end of a page is
//!    deleted, the next page still starts at the right key.
//! 5. Limits apply only to writes. Entries of any size in a backend can be read, listed and
//!    deleted.
//!
//! The host supplies the clock. This module does not parse JSON: metadata is text, and the caller
//! converts values to bytes. There are no versions and no conditional writes, because the `KV` API
//! has none.

mod arguments;
mod backend;
mod memory;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::core::types::clock::{Clock, UnixMillis};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::{
    KV_KEY_BYTES_MAX, KV_METADATA_BYTES_MAX, KV_NAMESPACE_BYTES_MAX, KV_PAGE_BYTES_MAX,
    KV_VALUE_BYTES_MAX,
};

pub use arguments::{Cursor, Expiry, PutOptions, Query};
pub use backend::{Backend, BackendFuture, Batch, Range, Record, Row, is_present, ready};
pub use memory::Memory;

/// Namespaces in a backend. Clones share the backend.
///
/// ```
/// use std::sync::Arc;
/// use plimsoll::clock::{ManualClock, UnixMillis};
/// use plimsoll::kv_api::{Expiry, Memory, Namespaces, PutOptions};
///
/// # fn block_on<T>(future: impl Future<Output = T>) -> T {
/// #     let mut context = std::task::Context::from_waker(std::task::Waker::noop());
/// #     match std::pin::pin!(future).poll(&mut context) {
/// #         std::task::Poll::Ready(output) => output,
/// #         std::task::Poll::Pending => unreachable!("memory never waits"),
/// #     }
/// # }
/// # block_on(async {
/// let clock = ManualClock::new(UnixMillis(1_000_000));
/// let kv = Namespaces::new(Arc::new(Memory::new()), Arc::new(clock.clone()));
/// let sessions = kv.namespace(b"sessions").await?;
/// let options = PutOptions { expiry: Expiry::after(60.0)?, metadata: None };
/// sessions.put(b"abc", "data", options).await?;
/// assert_eq!(sessions.get(b"abc").await?.expect("present").expiration, Some(1_060));
/// clock.advance_ms(60_000);
/// assert_eq!(sessions.get(b"abc").await?, None);
/// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
/// ```
#[derive(Clone)]
pub struct Namespaces {
    backend: Arc<dyn Backend>,
    clock: Arc<dyn Clock>,
}

impl Namespaces {
    /// Creates the `KV` API on top of a backend. `clock` decides which entries have expired.
    #[must_use]
    pub fn new(backend: Arc<dyn Backend>, clock: Arc<dyn Clock>) -> Self {
        Self { backend, clock }
    }

    /// Returns the namespace with this name. It does not have to be created first. The name may be
    /// any bytes, or empty.
    ///
    /// # Errors
    /// `INVALID` if the name is longer than [`KV_NAMESPACE_BYTES_MAX`], unless the namespace has
    /// entries already.
    pub async fn namespace(&self, name: &[u8]) -> Result<Namespace> {
        let namespace = Namespace { namespaces: self.clone(), name: Bytes::copy_from_slice(name) };
        if let Err(too_long) = namespace.check_name() {
            // Another program may have written entries under a longer name, which stay readable.
            let has_entries = namespace.has_entries().await.unwrap_or(false);
            if !has_entries {
                return Err(too_long);
            }
        }
        Ok(namespace)
    }

    /// Finishes pending operations and closes the backend.
    pub async fn close(&self) {
        self.backend.close().await;
    }
}

impl fmt::Debug for Namespaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Namespaces")
    }
}

/// Handle on one namespace, a separate set of keys in the backend. Clones share the backend.
#[derive(Clone, Debug)]
pub struct Namespace {
    namespaces: Namespaces,
    name: Bytes,
}

impl Namespace {
    /// Returns the name of the namespace.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Writes an entry, and replaces an existing one.
    ///
    /// # Errors
    /// `INVALID` if an argument is over its limit or the backend can't store it, or an error of the
    /// backend. Every error has an [`Outcome`], which says whether the write happened.
    pub async fn put(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<()> {
        let Namespaces { backend, clock } = &self.namespaces;
        let value = value.into();
        let attempt = async {
            self.check_put(key, &value, &options)?;

            // An entry that would already be expired removes the old one, and is not stored.
            let now = clock.now();
            if options.expiry.is_past(now) {
                return backend.remove(&self.name, key).await;
            }

            let expiration = options.expiry.expiration(now);
            let metadata = options.metadata.map(Bytes::from);
            let record = Record { value, metadata, expiration };
            backend.write(&self.name, key, record, now).await
        };
        attempt.await.map_err(assume_nothing_written)
    }

    /// Removes an entry. Does nothing if the key is absent.
    ///
    /// # Errors
    /// Returns the error of the backend, with an [`Outcome`], which says whether the removal
    /// happened.
    pub async fn delete(&self, key: &[u8]) -> Result<()> {
        self.namespaces.backend.remove(&self.name, key).await.map_err(assume_nothing_written)
    }

    /// Checks that a put is within the limits of the API. The backend may have lower limits.
    ///
    /// # Errors
    /// `INVALID` if an argument is over its limit.
    pub fn check_put(&self, key: &[u8], value: &[u8], options: &PutOptions) -> Result<()> {
        self.check_name()?;
        check_length("key", key, KV_KEY_BYTES_MAX)?;
        check_length("value", value, KV_VALUE_BYTES_MAX)?;
        let metadata = options.metadata.as_deref().unwrap_or("");
        check_length("metadata", metadata.as_bytes(), KV_METADATA_BYTES_MAX)
    }

    /// Returns the entry, or None if the key is absent or expired.
    ///
    /// # Errors
    /// Returns the error of the backend.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Record>> {
        let Namespaces { backend, clock } = &self.namespaces;
        let record = backend.read(&self.name, key, clock.now()).await?;
        // The entry may have expired during the read.
        Ok(record.filter(|record| is_present(record.expiration, clock.now())))
    }

    /// Returns one page of the entries that have not expired, without their values.
    ///
    /// # Errors
    /// Returns the error of the backend.
    pub async fn list(&self, query: &Query) -> Result<Page> {
        let now = self.namespaces.clock.now();
        let limit = query.keys_max();
        let mut page = Page { keys: Vec::new(), cursor: None };
        let mut bytes = 0;
        let mut range = Range {
            prefix: query.prefix.clone(),
            after: query.cursor.as_ref().map(Cursor::name),
            // One row more than fits on the page shows whether another page follows.
            rows_max: limit + 1,
        };

        // The backend may return fewer rows than requested, and expired ones. So read batches until
        // the page is full, or no rows are left.
        loop {
            let batch = self.namespaces.backend.scan(&self.name, &range, now).await?;
            for row in batch.rows {
                if !is_present(row.expiration, now) {
                    continue;
                }
                if page.keys.len() >= limit || bytes >= KV_PAGE_BYTES_MAX {
                    // This entry belongs to the next page.
                    page.cursor = page.keys.last().map(|last| Cursor::after(&last.name));
                    return Ok(page);
                }
                bytes += row.name.len() + row.metadata.as_ref().map_or(0, Bytes::len);
                page.keys.push(row);
            }
            if batch.more_after.is_none() {
                return Ok(page);
            }
            range.after = batch.more_after;
        }
    }

    fn check_name(&self) -> Result<()> {
        check_length("namespace", &self.name, KV_NAMESPACE_BYTES_MAX)
    }

    /// Returns true if the backend has entries in this namespace, expired or not.
    async fn has_entries(&self) -> Result<bool> {
        // Scan as of the Unix epoch, so that expired entries are found too.
        let unix_epoch = UnixMillis(0);
        let range = Range { prefix: Bytes::new(), after: None, rows_max: 1 };
        let batch = self.namespaces.backend.scan(&self.name, &range, unix_epoch).await?;
        Ok(!batch.rows.is_empty())
    }
}

/// One page of a list of entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Entries, in the bytewise order of their keys.
    pub keys: Vec<Row>,
    /// Start of the next page, or None if this page is the last.
    pub cursor: Option<Cursor>,
}

impl Page {
    /// Returns true if this page is the last.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.cursor.is_none()
    }
}

/// Returns an error if an argument is longer than its limit. `what` is the name of the argument.
fn check_length(what: &str, bytes: &[u8], limit: usize) -> Result<()> {
    let actual = bytes.len();
    if actual <= limit {
        return Ok(());
    }
    Err(Error::invalid(format!("the {what} has {actual} bytes, the limit is {limit}"))
        .with_detail("limit", limit)
        .with_detail("actual", actual))
}

/// Marks the error of a write as "nothing was written", unless the backend has already set an [`Outcome`].
fn assume_nothing_written(error: Error) -> Error {
    error.or_outcome(Outcome::None)
}
