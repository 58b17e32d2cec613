//! Blocking form of [`StoreHandle`].

use std::fmt;

use super::Watch;
use super::runtime::Runtime;
use crate::adapters::fork::Local;
use crate::core::types::entry::{
    Entry, ListQuery, Operation, OperationResult, Page, PutOptions, Read, Ttl, Version,
};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::Value;
use crate::stores::store::{Backend, Info, ResolvedWrite, StoreHandle, UpdateOptions, WatchQuery};

/// A handle to a store. Its methods work like those of [`StoreHandle`], and block until they are
/// done.
#[derive(Clone)]
pub struct Store {
    handle: Local<StoreHandle>,
    runtime: Runtime,
}

impl Store {
    pub(super) fn new(handle: StoreHandle, runtime: Runtime) -> Self {
        Self { handle: Local::new(handle), runtime }
    }

    /// Returns the async handle.
    #[must_use]
    pub fn handle(&self) -> &StoreHandle {
        &self.handle
    }

    #[track_caller]
    pub(super) fn wait<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        self.runtime.try_wait(future)
    }

    /// Returns the id of the store, for example `app:cache`.
    #[must_use]
    pub fn id(&self) -> &str {
        self.handle.id()
    }

    /// Returns the kind of the store.
    #[must_use]
    pub fn backend(&self) -> Backend {
        self.handle.backend()
    }

    /// Releases the handle and its clones, so that later calls return `INVALID`.
    ///
    /// Always returns true, like `release` in the Lua API.
    pub fn release(&self) -> bool {
        self.handle.release()
    }

    /// Returns true after [`release`](Self::release).
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.handle.is_released()
    }

    /// Returns an error if the handle was released.
    ///
    /// # Errors
    /// As [`StoreHandle::check_released`].
    pub fn check_released(&self) -> Result<()> {
        self.handle.check_released()
    }

    /// Returns the kind of the store and the operations that it supports.
    ///
    /// # Errors
    /// As [`StoreHandle::info`].
    pub fn info(&self) -> Result<Info> {
        self.handle.info()
    }

    /// Returns the value of a key, or None if the key is absent or expired.
    ///
    /// # Errors
    /// As [`StoreHandle::get`].
    #[track_caller]
    pub fn get(&self, key: &str) -> Result<Option<Value>> {
        self.wait(self.handle.get(key))
    }

    /// Returns the value of a key with its version and deadline, or None if the key is absent or
    /// expired.
    ///
    /// # Errors
    /// As [`StoreHandle::entry`].
    #[track_caller]
    pub fn entry(&self, key: &str) -> Result<Option<Entry>> {
        self.wait(self.handle.entry(key))
    }

    /// Returns the entry of a key with the position of the read.
    ///
    /// # Errors
    /// As [`StoreHandle::read`].
    #[track_caller]
    pub fn read(&self, key: &str) -> Result<Read<Option<Entry>>> {
        self.wait(self.handle.read(key))
    }

    /// Returns one page of entries with the position of the read.
    ///
    /// # Errors
    /// As [`StoreHandle::read_page`].
    #[track_caller]
    pub fn read_page(&self, query: &ListQuery) -> Result<Read<Page>> {
        self.wait(self.handle.read_page(query))
    }

    /// Returns true if the key is present.
    ///
    /// # Errors
    /// As [`StoreHandle::has`].
    #[track_caller]
    pub fn has(&self, key: &str) -> Result<bool> {
        self.wait(self.handle.has(key))
    }

    /// Writes a value. Without `ttl` the entry never expires, even if the replaced entry had a
    /// deadline.
    ///
    /// # Errors
    /// As [`StoreHandle::set`].
    #[track_caller]
    pub fn set(&self, key: &str, value: impl Into<Value>, ttl: Option<Ttl>) -> Result<()> {
        self.wait(self.handle.set(key, value, ttl))
    }

    /// Writes a value if a condition holds, and returns the new entry.
    ///
    /// # Errors
    /// As [`StoreHandle::put`].
    #[track_caller]
    pub fn put(&self, key: &str, value: impl Into<Value>, options: PutOptions) -> Result<Entry> {
        self.wait(self.handle.put(key, value, options))
    }

    /// Deletes a key and returns true if it was present. With `if_version`, deletes only that
    /// version.
    ///
    /// # Errors
    /// As [`StoreHandle::delete`].
    #[track_caller]
    pub fn delete(&self, key: &str, if_version: Option<Version>) -> Result<bool> {
        self.wait(self.handle.delete(key, if_version))
    }

    /// Returns one page of entries, sorted by key. Skips entries that the actor may not read.
    ///
    /// # Errors
    /// As [`StoreHandle::list`].
    #[track_caller]
    pub fn list(&self, query: &ListQuery) -> Result<Page> {
        self.wait(self.handle.list(query))
    }

    /// Executes several operations on different keys in one atomic step, or none of them.
    ///
    /// # Errors
    /// As [`StoreHandle::transact`].
    #[track_caller]
    pub fn transact(&self, operations: &[Operation]) -> Result<Vec<OperationResult>> {
        self.wait(self.handle.transact(operations))
    }

    /// Retries the write that failed with `error`, whose outcome must be unknown, and returns its
    /// result. The write takes effect at most once.
    ///
    /// # Errors
    /// As [`StoreHandle::resolve`].
    #[track_caller]
    pub fn resolve(&self, error: &Error) -> Result<ResolvedWrite> {
        self.wait(self.handle.resolve(error))
    }

    /// Replaces the value of a key by a function of it, exactly once. The function must make no blocking call.
    ///
    /// # Errors
    /// As [`StoreHandle::update`].
    #[track_caller]
    pub fn update(
        &self,
        key: &str,
        options: UpdateOptions,
        change: impl FnMut(Option<Value>) -> Result<Value>,
    ) -> Result<Entry> {
        self.wait(self.handle.update(key, options, change))
    }

    /// Adds to an integer, exactly once, and returns the sum.
    ///
    /// # Errors
    /// As [`StoreHandle::increment`].
    #[track_caller]
    pub fn increment(&self, key: &str, by: i64, options: UpdateOptions) -> Result<i64> {
        self.wait(self.handle.increment(key, by, options))
    }

    /// Returns the entry of each key, or None.
    ///
    /// # Errors
    /// As [`StoreHandle::get_many`].
    #[track_caller]
    pub fn get_many(&self, keys: &[impl AsRef<str>]) -> Result<Vec<Option<Entry>>> {
        self.wait(self.handle.get_many(keys))
    }

    /// Writes any number of values, in batches.
    ///
    /// # Errors
    /// As [`StoreHandle::set_many`].
    #[track_caller]
    pub fn set_many<K: AsRef<str>, V: Into<Value>>(
        &self,
        items: impl IntoIterator<Item = (K, V)>,
        ttl: Option<Ttl>,
    ) -> Result<()> {
        self.wait(self.handle.set_many(items, ttl))
    }

    /// Deletes any number of keys in batches, and returns how many were present.
    ///
    /// # Errors
    /// As [`StoreHandle::delete_many`].
    #[track_caller]
    pub fn delete_many(&self, keys: &[impl AsRef<str>]) -> Result<usize> {
        self.wait(self.handle.delete_many(keys))
    }

    /// Returns the entries whose keys start with `prefix`, as [`StoreHandle::items`]. An error is the last item.
    pub fn items(&self, prefix: &str) -> impl Iterator<Item = Result<Entry>> {
        let mut items = Some(self.handle.items(prefix));
        std::iter::from_fn(move || {
            self.wait(items.as_mut()?.next()).inspect_err(|_| items = None).transpose()
        })
    }

    /// Returns a stream of changes. Skips keys that the actor may not read.
    ///
    /// # Errors
    /// As [`StoreHandle::watch`].
    #[track_caller]
    pub fn watch(&self, query: &WatchQuery) -> Result<Watch> {
        let watch = self.wait(self.handle.watch(query))?;
        Ok(Watch::new(watch, self.runtime.clone()))
    }
}

/// Prints the handle as Lua does: `store.Store{}`.
impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&*self.handle, f)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.handle, f)
    }
}
