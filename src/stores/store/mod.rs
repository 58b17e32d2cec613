//! Key-value stores. [`StoreHandle`] is the type to use, [`Store`] the trait behind it.
//!
//! ```
//! use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle};
//!
//! # tokio::runtime::Runtime::new().unwrap().block_on(async {
//! let cache = StoreHandle::new("app:cache", MemoryStore::open(MemoryOptions::default()));
//! cache.set("user:123", "Alice", None).await?;
//! assert_eq!(cache.get("user:123").await?, Some("Alice".into()));
//! # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
//! ```
//!
//! [`Plimsoll::store`](crate::Plimsoll::store) returns a handle for a store of the configuration.
//!
//! A [`StoreHandle`] parses the arguments, checks permissions, and rejects operations that the
//! store does not support. A [`Store`] reads and writes one keyspace of a backend. Every
//! implementation follows these rules:
//! 1. An expired entry counts as absent in every operation and condition.
//! 2. A successful write replaces value, version and deadline.
//! 3. A page is sorted by the bytes of the keys. `read_page` and `watch` skip keys that the caller may
//!    not read, before they count or decode anything.
//! 4. If the future of a write is dropped, the write happens completely or not at all.
//! 5. The error of a write has the outcome `unknown` if the write may have happened. The handle
//!    adds the outcome `none` to all others.
//! 6. A store receives only operations that its [`Info`] lists as supported.

mod backlog;
mod clock;
#[cfg(feature = "node")]
mod crdt;
#[cfg(feature = "explore")]
#[doc(hidden)]
pub mod explorer;
mod handle;
mod info;
mod kv_backend;
mod lock;
mod lock_context;
mod lock_lines;
mod many;
mod memory;
mod paging;
#[cfg(feature = "node")]
mod raft;
#[cfg(feature = "node")]
mod read_ahead;
#[cfg(feature = "node")]
mod saved;
mod scan;
#[cfg(feature = "sql")]
mod sql;
mod state_machine;
#[cfg(feature = "serde")]
mod typed;
mod update;
mod update_turns;
mod wall_time;
pub(crate) mod warning;
mod watch;
mod watch_cursor;

use async_trait::async_trait;

use crate::core::kv::{SessionId, SessionStamp};
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{
    Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read, ReadPurpose, Version,
};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::Value;

pub use clock::{RawWallClock, SystemClock, WallClock};
#[cfg(feature = "node")]
pub use crdt::CrdtStore;
pub use handle::StoreHandle;
pub use info::{Backend, Consistency, Info};
pub use kv_backend::{HandleFuture, StoreBackend};
pub use lock::{Lock, LockOptions};
pub(crate) use lock_context::LockContext;
pub use many::Items;
pub use memory::{MemoryOptions, MemoryStore};
#[cfg(feature = "node")]
pub use raft::RaftStore;
#[cfg(feature = "node")]
pub(crate) use read_ahead::ReadAhead;
#[cfg(feature = "node")]
pub(crate) use saved::SavedStore;
#[doc(hidden)]
pub use scan::Scan;
#[cfg(feature = "sql")]
pub use sql::{SqlOptions, SqlStore};
pub use update::{Update, UpdateOptions};
pub use watch::{ChangeSource, NextChange, Watch, WatchQuery};
#[cfg(feature = "node")]
pub(crate) use watch_cursor::{WatchCursor, closed_error};

/// Result of a write whose outcome was unknown until [`StoreHandle::resolve`] retried it.
#[derive(Clone, Debug, PartialEq)]
pub enum ResolvedWrite {
    /// The write was a call of `StoreHandle::set`, which stores a value and returns nothing.
    Set,
    /// The write was a `put`, which returns the new entry.
    Put(Entry),
    /// The write was a `delete`, which returns true if the key was present.
    Deleted(bool),
    /// The write was a transaction, which returns one result for each operation.
    Transacted(Vec<OperationResult>),
}

/// Interface that every kind of store implements.
///
/// The [module documentation](self) lists the rules that an implementation must follow.
#[async_trait]
pub trait Store: Send + Sync {
    /// Returns the kind of the store and the operations that it supports.
    fn info(&self) -> Info;

    /// Returns the entry of a key, or None if the key is absent or expired, and the position of the read.
    async fn read(&self, key: &Key, purpose: ReadPurpose) -> Result<Read<Option<Entry>>>;

    /// Returns true if the key is present.
    async fn has(&self, key: &Key) -> Result<bool> {
        Ok(self.read(key, ReadPurpose::Get).await?.found.is_some())
    }

    /// Writes an entry and returns it.
    ///
    /// # Errors
    /// `ALREADY_EXISTS`, `NOT_FOUND` or `CONFLICT` if the condition fails; `UNAVAILABLE` if the
    /// store is full.
    async fn put(&self, key: Key, value: Value, options: PutOptions) -> Result<Entry>;

    /// Deletes an entry and returns true if the key was present.
    ///
    /// # Errors
    /// With `if_version`: `NOT_FOUND` if the key is absent, `CONFLICT` if it has another version.
    async fn delete(&self, key: &Key, if_version: Option<Version>) -> Result<bool>;

    /// Returns one page of the entries that the caller may read, sorted by key, and the position of the read.
    async fn read_page(&self, query: &ListQuery, rights: &Rights) -> Result<Read<Page>>;

    /// Executes all operations in one atomic step, or none of them.
    ///
    /// If the store has executed a transaction with this `stamp`, it returns the earlier result instead.
    ///
    /// # Errors
    /// - The error of the first operation that fails, with its 1-based position in `details.index`.
    /// - `INVALID` if the store has no transactions, or gets a stamp and has no sessions.
    /// - `UNAVAILABLE` with `details.reason = "forgotten"` if it no longer knows whether it has seen the stamp.
    async fn transact(
        &self,
        stamp: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        let _ = (stamp, operations);
        Err(unsupported(self.info().backend, "transactions"))
    }

    /// Returns a stream of the changes to the keys that the caller may read.
    ///
    /// The stream begins after the version `query.after`, if set, and otherwise with the next
    /// change.
    ///
    /// # Errors
    /// Fails with `INVALID` if the store does not support watching, or if it has already discarded
    /// the requested changes (`details.reason = "compacted"`).
    async fn watch(&self, query: &WatchQuery, rights: &Rights) -> Result<Watch> {
        let _ = (query, rights);
        Err(unsupported(self.info().backend, "watches"))
    }

    /// Retries a write with an unknown outcome, and returns its result. The write takes effect at
    /// most once.
    ///
    /// The error of the first attempt contains `write_id`, in its detail named `operation`.
    ///
    /// # Errors
    /// Fails if the write itself fails, or with `INVALID` if the store cannot retry writes safely.
    async fn resolve(&self, write_id: &str, rights: &Rights) -> Result<ResolvedWrite> {
        let _ = (write_id, rights);
        Err(Error::invalid("this kind of store cannot resolve writes; read the key instead"))
    }

    /// Opens a client session for the stamps of [`Store::transact`].
    ///
    /// # Errors
    /// `INVALID` if the store has no sessions.
    async fn open_session(&self) -> Result<SessionId> {
        Err(unsupported(self.info().backend, "sessions"))
    }

    /// Returns true if [`Store::put`] takes an increment, and returns the entry with the sum.
    #[doc(hidden)]
    fn can_increment(&self) -> bool {
        false
    }

    /// Returns the time of day by which entries expire, or None if that is the clock of this process.
    #[doc(hidden)]
    async fn time_of_day(&self) -> Result<Option<UnixMillis>> {
        Ok(None)
    }

    /// Returns `raft.clock_bound` and `raft.election_timeout`, if the store is a client of a cluster.
    #[doc(hidden)]
    async fn cluster_timing(&self) -> Result<Option<[std::time::Duration; 2]>> {
        Ok(None)
    }

    /// Waits until no write of a process that has ended can follow a new one. Returns false if the
    /// store can't ensure that.
    #[doc(hidden)]
    async fn settle(&self) -> Result<bool> {
        Ok(false)
    }

    /// Starts to read all pages of `query` at one moment. Skips entries that the caller may not read.
    ///
    /// The moment lies between the start and the end of this call.
    ///
    /// # Errors
    /// `INVALID` if the store has no such moments.
    #[doc(hidden)]
    async fn scan(&self, query: &ListQuery, rights: &Rights) -> Result<Box<dyn Scan>> {
        let _ = (query, rights);
        Err(unsupported(self.info().backend, "scans"))
    }

    /// Makes all later fencing tokens greater than `floor`. Returns false if the store can't.
    #[doc(hidden)]
    async fn raise_tokens(&self, floor: u64) -> Result<bool> {
        let _ = floor;
        Ok(false)
    }

    /// Stops the store's background tasks. The engine calls this once, when it shuts down.
    async fn close(&self) {}
}

/// Returns the error for a feature that a kind of store does not have.
fn unsupported(backend: Backend, feature: &str) -> Error {
    Error::invalid(format!("store.{backend} has no {feature}"))
}
