//! [`StoreHandle`], through which programs and scripts use a store.
//!
//! Permissions are checked here and nowhere else, except that the store itself filters the results
//! of `list` and `watch`. Each call checks in this order: the handle is not released, the arguments
//! are valid, the caller has the permission, the store supports the operation. An error therefore
//! reveals nothing about the store to a caller without permission.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Backend, Info, ResolvedWrite, Scan, Store, Watch, WatchQuery};
use crate::core::kv::SessionStamp;
use crate::core::policy::{Permission, Rights, Subject};
use crate::core::types::entry::{
    Condition, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Read,
    ReadPurpose, Ttl, Version,
};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use crate::core::types::value::{Encoded, Value};

/// Name of the error detail that identifies a write operation whose outcome is unknown.
const WRITE_ID_DETAIL: &str = "operation";
/// Suffix that [`StoreHandle::set`] appends to the operation id in its errors.
///
/// The id lets [`StoreHandle::resolve`] retry the failed write. The suffix tells it to return
/// nothing, as `set` does, rather than the new entry, as `put` does.
const SET_SUFFIX: &str = "/set";

/// Handle to a store. It carries the permissions of the user or script (the *actor*) that acquired it.
///
/// Clones are cheap and share the permissions. Releasing one clone releases all of them.
///
/// ```
/// use plimsoll::entry::{Condition, PutOptions, Ttl};
/// use plimsoll::error::ErrorKind;
/// use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle};
///
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// let jobs = StoreHandle::new("app:jobs", MemoryStore::open(MemoryOptions::default()));
///
/// // The value disappears after 30 seconds.
/// jobs.set("lock", "worker 1", Ttl::from_seconds(30.0)?).await?;
///
/// // Only one of several writers can create a key.
/// let create = PutOptions { condition: Condition::Absent, ttl: None };
/// let entry = jobs.put("job:1", "queued", create).await?;
/// let error = jobs.put("job:1", "queued again", create).await.unwrap_err();
/// assert_eq!(error.kind(), ErrorKind::AlreadyExists);
///
/// // An update succeeds only if the entry still has this version.
/// let update = PutOptions { condition: Condition::Version(entry.version), ttl: None };
/// jobs.put("job:1", "done", update).await?;
/// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
/// ```
///
/// # Errors
/// Besides the errors that its documentation lists, every method returns
/// - `INVALID` after [`release`](Self::release), and for a key that is empty, too long or contains
///   a NUL byte;
/// - `PERMISSION_DENIED` if the actor lacks the permission that the method names;
/// - `UNAVAILABLE` or `TIMEOUT` if the backend does not respond.
///
/// An error of a write contains an [`Outcome`]: `None` if nothing was written, `Unknown` if the
/// write may have happened.
#[derive(Clone)]
pub struct StoreHandle {
    shared: Arc<SharedState>,
    pub(crate) lock_context: Arc<super::LockContext>,
}

struct SharedState {
    store: Arc<dyn Store>,
    info: Info,
    rights: Rights,
    released: AtomicBool,
}

impl StoreHandle {
    /// Creates a handle with all permissions. Errors refer to the store by `id`.
    #[must_use]
    pub fn new(id: &str, store: Arc<dyn Store>) -> Self {
        Self::with_rights(id, store, Rights::unrestricted())
    }

    /// Creates a handle that only allows the operations in `rights`, the permissions of a user or
    /// script.
    #[must_use]
    pub fn with_rights(id: &str, store: Arc<dyn Store>, rights: Rights) -> Self {
        let info = Info { id: id.to_owned(), ..store.info() };
        let shared = SharedState { store, info, rights, released: AtomicBool::new(false) };
        Self { shared: Arc::new(shared), lock_context: Arc::default() }
    }

    /// Returns the id of the store, for example `app:cache`.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.shared.info.id
    }

    /// Returns the kind of the store. Needs no permission.
    #[must_use]
    pub fn backend(&self) -> Backend {
        self.shared.info.backend
    }

    /// Releases the handle and its clones, so that later calls fail with `INVALID`.
    ///
    /// The result is always true. It exists only to match the `release` method that Lua scripts
    /// call.
    pub fn release(&self) -> bool {
        self.shared.released.store(true, Ordering::Release);
        true
    }

    /// Returns true if the handle or one of its clones was [released](Self::release).
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.shared.released.load(Ordering::Acquire)
    }

    /// Checks whether this handle may still be used. Releasing a handle closes it for good.
    ///
    /// # Errors
    /// Fails with `INVALID` if [`release`](Self::release) was called on this handle or on a clone.
    pub fn check_released(&self) -> Result<()> {
        if self.is_released() {
            return Err(Error::invalid(format!(
                "the handle of {} is released",
                self.shared.info.id
            )));
        }
        Ok(())
    }

    /// Returns the kind of the store and the operations that it supports.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `store.info`.
    pub fn info(&self) -> Result<Info> {
        self.check_released()?;
        self.shared.rights.check(Permission::Info, Subject::Whole)?;
        Ok(self.shared.info.clone())
    }

    #[cfg(feature = "cli")]
    pub(crate) async fn time_of_day(
        &self,
    ) -> Result<Option<crate::core::types::clock::UnixMillis>> {
        self.store()?.time_of_day().await
    }

    /// Returns the value of a key, or None if the key is absent or expired.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `store.key.get`.
    pub async fn get(&self, key: &str) -> Result<Option<Value>> {
        let entry = self.entry(key).await?;
        Ok(entry.map(|entry| entry.value))
    }

    /// Returns the value of a key with its version and expiry time, or None if the key is absent or
    /// expired.
    ///
    /// # Errors
    /// Fails with `PERMISSION_DENIED` if the caller lacks the permission `store.key.get`.
    pub async fn entry(&self, key: &str) -> Result<Option<Entry>> {
        Ok(self.read(key).await?.found)
    }

    /// Returns the entry of a key like [`entry`](Self::entry), with the position of the read.
    /// An absent key has a position too.
    ///
    /// ```
    /// # use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle, WatchQuery};
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let jobs = StoreHandle::new("app:jobs", MemoryStore::open(MemoryOptions::default()));
    /// let read = jobs.read("result").await?;
    /// assert_eq!(read.found, None);
    /// jobs.set("result", 42, None).await?;
    ///
    /// // The watch starts after the write, and still reports it.
    /// let mut watch = jobs.watch(&WatchQuery { prefix: "result".into(), after: read.position }).await?;
    /// assert_eq!(watch.next(None).await?.unwrap().events[0].key.as_str(), "result");
    /// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`entry`](Self::entry).
    pub async fn read(&self, key: &str) -> Result<Read<Option<Entry>>> {
        self.check_released()?;
        self.read_for(ReadPurpose::Get, &Key::new(key)?).await
    }

    /// Returns true if the key is present.
    ///
    /// # Errors
    /// Fails with `PERMISSION_DENIED` if the caller lacks the permission `store.key.has`.
    pub async fn has(&self, key: &str) -> Result<bool> {
        let store = self.store()?;
        let key = Key::new(key)?;
        self.check_key_permission(Permission::KeyHas, &key)?;
        store.has(&key).await
    }

    /// Writes a value. Without `ttl` the entry never expires, even if the replaced entry had a
    /// deadline.
    ///
    /// # Errors
    /// `INVALID` for an invalid value; `PERMISSION_DENIED` without `store.key.set`; `UNAVAILABLE`
    /// if the store is full.
    pub async fn set(&self, key: &str, value: impl Into<Value>, ttl: Option<Ttl>) -> Result<()> {
        let options = PutOptions { ttl, condition: Condition::None };
        self.put(key, value, options).await.map_err(add_set_suffix)?;
        Ok(())
    }

    /// Writes a value if a condition holds, and returns the new entry.
    ///
    /// # Errors
    /// - `ALREADY_EXISTS` if the condition is [`Condition::Absent`] and the key is present.
    /// - `NOT_FOUND` if the condition is a version and the key is absent.
    /// - `CONFLICT` if the entry has another version; `details.version` contains it.
    /// - The errors of [`set`](Self::set). A condition also needs the permission `store.key.get`.
    pub async fn put(
        &self,
        key: &str,
        value: impl Into<Value>,
        options: PutOptions,
    ) -> Result<Entry> {
        let value = value.into();
        let attempt = async {
            let store = self.store()?;
            let key = Key::new(key)?;
            // Check permissions first: later errors could reveal something about the store.
            self.check_write_permissions(Permission::KeySet, &key, options.condition)?;
            self.check_condition_supported(options.condition)?;
            store.put(key, value, options).await
        };

        // A failed write had no effect, unless the store is in doubt, as after a timeout.
        attempt.await.map_err(mark_not_written_unless_in_doubt)
    }

    /// Deletes a key and returns true if it was present.
    ///
    /// With `if_version`, deletes the key only if it has that version.
    ///
    /// # Errors
    /// - `PERMISSION_DENIED` if the caller lacks the permission `store.key.delete`. Using
    ///   `if_version` also requires the permission `store.key.get`.
    /// - `NOT_FOUND` if `if_version` is set and the key is absent.
    /// - `CONFLICT` if `if_version` is set and the key has another version.
    pub async fn delete(&self, key: &str, if_version: Option<Version>) -> Result<bool> {
        let attempt = async {
            let store = self.store()?;
            let key = Key::new(key)?;
            let condition = if_version.map_or(Condition::None, Condition::Version);

            // Check permissions first: later errors could reveal something about the store.
            self.check_write_permissions(Permission::KeyDelete, &key, condition)?;
            self.check_condition_supported(condition)?;
            store.delete(&key, if_version).await
        };

        // A failed write had no effect, unless the store is in doubt, as after a timeout.
        attempt.await.map_err(mark_not_written_unless_in_doubt)
    }

    /// Returns one page of entries, sorted by key. Skips entries that the caller may not read.
    ///
    /// ```
    /// # use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle};
    /// use plimsoll::entry::ListQuery;
    ///
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let users = StoreHandle::new("app:users", MemoryStore::open(MemoryOptions::default()));
    /// # for name in ["user:1", "user:2", "user:3"] { users.set(name, 1, None).await?; }
    /// let mut names = Vec::new();
    /// let mut query = ListQuery::new().prefix("user:").limit(2);
    /// loop {
    ///     let page = users.list(&query).await?;
    ///     names.extend(page.items.into_iter().map(|entry| entry.key.to_string()));
    ///     if !page.has_more {
    ///         break;
    ///     }
    ///     query = query.after(page.cursor);
    /// }
    /// assert_eq!(names, ["user:1", "user:2", "user:3"]);
    /// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `store.key.list` for the prefix.
    pub async fn list(&self, query: &ListQuery) -> Result<Page> {
        Ok(self.read_page(query).await?.found)
    }

    /// Returns one page like [`list`](Self::list), with the position of the read.
    ///
    /// To miss no change of a list of several pages, watch after the position of the *first* page.
    /// Later pages may already contain some of the changes that the watch then reports.
    ///
    /// # Errors
    /// As [`list`](Self::list).
    pub async fn read_page(&self, query: &ListQuery) -> Result<Read<Page>> {
        let store = self.store()?;
        self.shared.rights.check(Permission::KeyList, Subject::Prefix(&query.prefix))?;
        store.read_page(query, &self.shared.rights).await
    }

    /// Starts to read all pages of `query` at one moment. Skips entries that the caller may not read.
    ///
    /// # Errors
    /// As [`list`](Self::list), and `INVALID` if the store has no such moments.
    #[doc(hidden)]
    pub async fn scan(&self, query: &ListQuery) -> Result<Box<dyn Scan>> {
        let store = self.store()?;
        self.shared.rights.check(Permission::KeyList, Subject::Prefix(&query.prefix))?;
        store.scan(query, &self.shared.rights).await
    }

    /// Makes all later fencing tokens greater than `floor`. Returns false if the store can't.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller may write no key.
    #[cfg(feature = "cli")]
    pub(crate) async fn raise_tokens(&self, floor: u64) -> Result<bool> {
        let store = self.store()?;
        self.shared.rights.check(Permission::KeySet, Subject::SomeKey)?;
        store.raise_tokens(floor).await
    }

    /// Executes operations on distinct keys as one transaction: either all take effect, or none.
    ///
    /// # Errors
    /// - The error of the first operation that fails. `details.index` is its position, counted
    ///   from 1.
    /// - `PERMISSION_DENIED` if the caller may not execute an operation on its own.
    ///   [`Operation::Check`] needs `store.key.get`.
    /// - `INVALID` if the store has no transactions, a key occurs twice, or the transaction is too
    ///   large.
    pub async fn transact(&self, operations: &[Operation]) -> Result<Vec<OperationResult>> {
        self.transact_in_session(None, operations).await
    }

    /// Executes a transaction like [`transact`](Self::transact), and at most once for each `stamp`.
    ///
    /// The caller must make sure that the session of the stamp belongs to the actor.
    pub(crate) async fn transact_in_session(
        &self,
        stamp: Option<SessionStamp>,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>> {
        let attempt = async {
            let store = self.store()?;
            // Check permissions first: later errors could reveal something about the store.
            check_each(operations, |operation| self.check_operation_permissions(operation))?;

            let supports_transactions = self.shared.info.transact;
            self.require_feature(supports_transactions, "transactions")?;
            validate_transaction(operations)?;
            check_each(operations, |operation| {
                self.check_condition_supported(operation.condition())
            })?;
            store.transact(stamp, operations).await
        };

        // A failed write had no effect, unless the store is in doubt, as after a timeout.
        attempt.await.map_err(mark_not_written_unless_in_doubt)
    }

    /// Opens a client session. That is a write, so the actor must be allowed to write some key.
    #[cfg(feature = "grpc")]
    pub(crate) async fn open_session(&self) -> Result<crate::core::kv::SessionId> {
        let store = self.store()?;
        if !self.shared.rights.allow(Permission::KeyDelete, Subject::SomeKey) {
            self.shared.rights.check(Permission::KeySet, Subject::SomeKey)?;
        }
        store.open_session().await
    }

    /// Returns a stream of changes. Skips keys that the caller may not read.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller may read no key at all; `INVALID` if the store does not
    /// support watches, or no longer has the changes after `query.after`.
    pub async fn watch(&self, query: &WatchQuery) -> Result<Watch> {
        let store = self.store()?;
        self.shared.rights.check(Permission::KeyGet, Subject::SomeKey)?;
        self.require_feature(self.shared.info.watch, "watches")?;
        let mut watch = store.watch(query, &self.shared.rights).await?;
        if self.backend() == Backend::KvRaft && self.lock_context.virtual_time().is_none() {
            watch.warn_of_obstacles(self.id());
        }
        Ok(watch)
    }

    /// Finds out the result of a write that failed with [`Outcome::Unknown`], by retrying it
    /// safely.
    ///
    /// The write takes effect at most once. Only `kv.raft` stores support this.
    ///
    /// # Errors
    /// If the write itself fails, returns its error. In addition:
    /// - `INVALID` if the outcome of `error` is not unknown, or if this is not a `kv.raft` store.
    /// - `UNAVAILABLE` with `details.reason = "forgotten"` if the store no longer remembers the
    ///   write.
    pub async fn resolve(&self, error: &Error) -> Result<ResolvedWrite> {
        // `error` left open whether a write happened. Retry the write to find out; the store
        // executes it at most once.
        let store = self.store()?;
        self.check_safe_to_retry(error)?;
        let write = FailedWrite::from_error(error)?;
        let retry_result = store.resolve(write.id, &self.shared.rights).await;
        let resolved = retry_result.map_err(mark_not_written_unless_in_doubt)?;

        // The store ran `set` as a put, but the caller of `set` expects no entry back.
        if write.came_from_set_call { Ok(ResolvedWrite::Set) } else { Ok(resolved) }
    }

    fn check_safe_to_retry(&self, error: &Error) -> Result<()> {
        // `resolve` retries a failed write, which is needed only if its outcome is unknown.
        if error.outcome() != Some(Outcome::Unknown) {
            return Err(Error::invalid(
                "resolve takes an error whose details.outcome is \"unknown\"",
            ));
        }

        // Only Raft stores deduplicate writes. Any other store could execute the write twice.
        let backend = self.backend();
        if backend != Backend::KvRaft {
            return Err(Error::invalid(format!(
                "{} is a {backend} store, which cannot resolve a write: read the key to find out",
                self.id()
            )));
        }
        Ok(())
    }

    /// Checks all that a lock needs, so that it takes no key that it could not release.
    ///
    /// Returns a handle of its own for the lock, which like a watch outlasts the release of this one.
    pub(super) fn for_lock(&self, key: &str) -> Result<(Self, Key)> {
        self.check_released()?;
        let key = Key::new(key)?;
        for permission in [Permission::KeySet, Permission::KeyGet, Permission::KeyDelete] {
            self.check_key_permission(permission, &key)?;
        }
        let info = &self.shared.info;
        self.require_feature(info.conditional_put && info.ttl, "locks")?;
        Ok((self.with_id(self.id()), key))
    }

    /// Returns another handle of the store, which the release of this one does not affect.
    pub(crate) fn with_id(&self, id: &str) -> Self {
        let handle =
            Self::with_rights(id, Arc::clone(&self.shared.store), self.shared.rights.clone());
        Self { lock_context: Arc::clone(&self.lock_context), ..handle }
    }

    /// Checks all that an update needs, before its function runs.
    pub(super) fn for_update(&self, key: &str) -> Result<Key> {
        self.check_released()?;
        let key = Key::new(key)?;
        self.check_write_permissions(Permission::KeySet, &key, Condition::Absent)?;
        self.check_condition_supported(Condition::Absent)?;
        Ok(key)
    }

    pub(super) async fn read_for(
        &self,
        purpose: ReadPurpose,
        key: &Key,
    ) -> Result<Read<Option<Entry>>> {
        let store = self.store()?;
        self.check_key_permission(Permission::KeyGet, key)?;
        store.read(key, purpose).await
    }

    /// Returns the store without the checks of this handle.
    pub(super) fn unchecked(&self) -> &Arc<dyn Store> {
        &self.shared.store
    }

    /// Returns the store, or an error if the handle was released.
    fn store(&self) -> Result<&dyn Store> {
        self.check_released()?;
        Ok(&*self.shared.store)
    }

    /// Returns an error if this handle lacks a permission for a key.
    fn check_key_permission(&self, permission: Permission, key: &Key) -> Result<()> {
        self.shared.rights.check(permission, Subject::Key(key.as_str()))
    }

    /// Checks that this handle may write a key. A conditional write also needs permission to read the key.
    fn check_write_permissions(
        &self,
        permission: Permission,
        key: &Key,
        condition: Condition,
    ) -> Result<()> {
        self.check_key_permission(permission, key)?;

        // The result of a condition reveals whether the key exists, so it counts as a read.
        if condition != Condition::None {
            self.check_key_permission(Permission::KeyGet, key)?;
        }
        Ok(())
    }

    /// Checks the permissions for one operation of a transaction.
    pub(super) fn check_operation_permissions(&self, operation: &Operation) -> Result<()> {
        let key = operation.key();
        let condition = operation.condition();
        match operation {
            Operation::Put { .. } => {
                self.check_write_permissions(Permission::KeySet, key, condition)
            }
            Operation::Delete { .. } => {
                self.check_write_permissions(Permission::KeyDelete, key, condition)
            }
            Operation::Check { .. } => self.check_key_permission(Permission::KeyGet, key),
        }
    }

    /// Returns an error if the store does not support the condition.
    fn check_condition_supported(&self, condition: Condition) -> Result<()> {
        if condition == Condition::None {
            return Ok(());
        }
        let supports_conditions = self.shared.info.conditional_put;
        self.require_feature(supports_conditions, "conditional writes")?;

        // All stores that support conditions use numbered versions. Any other version must come
        // from another kind of store, so it could never match.
        if let Condition::Version(version) = condition
            && !version.is_numbered()
        {
            return Err(Error::invalid(format!(
                "\"{version}\" is a version of another kind of store; use a version of {}",
                self.id()
            )));
        }
        Ok(())
    }

    /// Fails if `is_supported` is false. The error message names `feature` as missing from this
    /// store.
    fn require_feature(&self, is_supported: bool, feature: &str) -> Result<()> {
        if is_supported {
            return Ok(());
        }
        let needs_versions = self.backend() == Backend::Sql && feature != "watches";
        let option = if needs_versions { ", or set version_column_name" } else { "" };
        // The lock of a memory store excludes no other process, and `plimsoll lock` refuses it.
        let kinds =
            if feature == "locks" { "store.kv.raft" } else { "store.memory or store.kv.raft" };
        Err(Error::invalid(format!(
            "{} is a {} store, which has no {feature}; use {kinds} \
             (such as the built-in app:deployments){option}",
            self.shared.info.id, self.shared.info.backend
        )))
    }
}

/// Reference to a write that failed with an unknown outcome. It is parsed from the write's error.
struct FailedWrite<'a> {
    /// Id that the store has assigned to the write.
    id: &'a str,
    /// True if the write was a call of [`StoreHandle::set`].
    came_from_set_call: bool,
}

impl<'a> FailedWrite<'a> {
    fn from_error(error: &'a Error) -> Result<Self> {
        // The error of a write with an unknown outcome carries the write's id, for a retry.
        let Some(id) = write_id_in(error) else {
            return Err(Error::invalid(
                "the error has no details.operation; pass the error of a write to this store",
            ));
        };

        // `StoreHandle::set` adds a suffix to the id, so that we can recognize its errors.
        Ok(match id.strip_suffix(SET_SUFFIX) {
            Some(id) => Self { id, came_from_set_call: true },
            None => Self { id, came_from_set_call: false },
        })
    }
}

/// Marks the error of a write as "nothing was written", unless it already states an outcome.
fn mark_not_written_unless_in_doubt(error: Error) -> Error {
    // If the write may have taken effect, the store has already set the outcome to unknown. An
    // error without an outcome therefore means that nothing was written.
    error.or_outcome(Outcome::None)
}

/// Marks an error as coming from `StoreHandle::set` rather than from `put`.
///
/// If a write's outcome is unknown, its error carries an id for retrying the write. The mark is
/// [`SET_SUFFIX`] at the end of that id.
fn add_set_suffix(error: Error) -> Error {
    let Some(write_id) = write_id_in(&error) else {
        return error;
    };
    let suffixed_id = format!("{write_id}{SET_SUFFIX}");
    error.with_detail(WRITE_ID_DETAIL, suffixed_id)
}

fn write_id_in(error: &Error) -> Option<&str> {
    error.detail(WRITE_ID_DETAIL).and_then(Value::as_str)
}

/// Calls `check` for each operation of a transaction, and stops at the first error.
///
/// The error gets the position of the failed operation, counted from 1.
fn check_each(operations: &[Operation], check: impl Fn(&Operation) -> Result<()>) -> Result<()> {
    for (index, operation) in (1_usize..).zip(operations) {
        check(operation).map_err(|error| error.with_detail("index", index))?;
    }
    Ok(())
}

/// Checks the limits of a transaction, and that every key occurs only once.
fn validate_transaction(operations: &[Operation]) -> Result<()> {
    if operations.len() > TRANSACTION_OPERATIONS_MAX {
        return Err(Error::invalid(format!(
            "the transaction has {} operations, the limit is {TRANSACTION_OPERATIONS_MAX}",
            operations.len()
        ))
        .with_detail("limit", TRANSACTION_OPERATIONS_MAX)
        .with_detail("actual", operations.len()));
    }

    // Check that each key occurs once, and add up the sizes of the keys and values.
    let mut keys = BTreeSet::new();
    let mut bytes = 0;
    for (index, operation) in (1_usize..).zip(operations) {
        let key = operation.key();
        let is_new = keys.insert(key);
        if !is_new {
            return Err(Error::invalid(format!("the key {key:?} occurs twice in the transaction"))
                .with_detail("index", index));
        }

        bytes += key.as_str().len();
        if let Operation::Put { value, .. } = operation {
            let encoded = Encoded::new(value).map_err(|error| error.with_detail("index", index))?;
            bytes += encoded.len();
        }
    }

    if bytes > TRANSACTION_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the transaction has {bytes} bytes of keys and values, the limit is \
             {TRANSACTION_BYTES_MAX}"
        ))
        .with_detail("limit", TRANSACTION_BYTES_MAX)
        .with_detail("actual", bytes));
    }
    Ok(())
}

/// Prints the handle as Lua scripts see it: `store.Store{}`, or `store.Store{released}` once
/// released.
impl fmt::Display for StoreHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_released() { "store.Store{released}" } else { "store.Store{}" })
    }
}

impl fmt::Debug for StoreHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
