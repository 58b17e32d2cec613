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

use super::{Backend, Info, ResolvedWrite, Store, Watch, WatchQuery};
use crate::entry::{
    Condition, Entry, Key, ListQuery, Operation, OperationResult, Page, PutOptions, Ttl, Version,
};
use crate::error::{Error, Outcome, Result};
use crate::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};
use crate::policy::{Permission, Rights, Subject};
use crate::value::{Encoded, Value};

/// Error detail with the id of a write whose outcome is unknown. [`StoreHandle::resolve`] can
/// repeat the write by this id.
const OPERATION: &str = "operation";
/// Suffix that marks the id of a `set` in an error. It distinguishes the write from a `put`, which
/// returns the new entry when [`StoreHandle::resolve`] repeats it.
const SET_SUFFIX: &str = "/set";

/// A handle to a store, with the permissions of the actor that acquired it.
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
pub struct StoreHandle(Arc<Inner>);

struct Inner {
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

    /// Creates a handle with the permissions of one actor.
    #[must_use]
    pub fn with_rights(id: &str, store: Arc<dyn Store>, rights: Rights) -> Self {
        let info = Info { id: id.to_owned(), ..store.info() };
        Self(Arc::new(Inner { store, info, rights, released: AtomicBool::new(false) }))
    }

    /// Returns the id of the store, for example `app:cache`.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.0.info.id
    }

    /// Returns the kind of the store. Needs no permission.
    #[must_use]
    pub fn backend(&self) -> Backend {
        self.0.info.backend
    }

    /// Releases the handle and its clones. Later calls return `INVALID`. Always returns true.
    pub fn release(&self) -> bool {
        self.0.released.store(true, Ordering::Release);
        true
    }

    /// Returns true if the handle or one of its clones was [released](Self::release).
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.0.released.load(Ordering::Acquire)
    }

    /// Returns an error if the handle was released.
    ///
    /// # Errors
    /// `INVALID` after [`release`](Self::release).
    pub fn check_released(&self) -> Result<()> {
        if self.is_released() {
            return Err(Error::invalid(format!("the handle of {} is released", self.0.info.id)));
        }
        Ok(())
    }

    /// Returns the kind of the store and the operations that it supports.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `store.info`.
    pub fn info(&self) -> Result<Info> {
        self.check_released()?;
        self.0.rights.check(Permission::Info, Subject::Whole)?;
        Ok(self.0.info.clone())
    }

    /// Returns the value of a key, or None if the key is absent or expired.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `store.key.get`.
    pub async fn get(&self, key: &str) -> Result<Option<Value>> {
        let entry = self.entry(key).await?;
        Ok(entry.map(|entry| entry.value))
    }

    /// Returns the value of a key with its version and deadline, or None if the key is absent or
    /// expired.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `store.key.get`.
    pub async fn entry(&self, key: &str) -> Result<Option<Entry>> {
        let store = self.store()?;
        let key = Key::new(key)?;
        self.check_key(Permission::KeyGet, &key)?;
        store.entry(&key).await
    }

    /// Returns true if the key is present.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `store.key.has`.
    pub async fn has(&self, key: &str) -> Result<bool> {
        let store = self.store()?;
        let key = Key::new(key)?;
        self.check_key(Permission::KeyHas, &key)?;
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
        self.put(key, value, options).await.map_err(mark_as_set)?;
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
            // Check the permission first: other errors could reveal something about the store.
            let store = self.store()?;
            let key = Key::new(key)?;
            self.check_write(Permission::KeySet, &key, options.condition)?;
            self.check_condition(options.condition)?;
            store.put(key, value, options).await
        };
        attempt.await.map_err(add_outcome_none)
    }

    /// Deletes a key and returns true if it was present. With `if_version`, deletes only that
    /// version.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `store.key.delete`. With `if_version`: `NOT_FOUND` if the key is
    /// absent, `CONFLICT` if it has another version, `PERMISSION_DENIED` also without
    /// `store.key.get`.
    pub async fn delete(&self, key: &str, if_version: Option<Version>) -> Result<bool> {
        let attempt = async {
            let store = self.store()?;
            let key = Key::new(key)?;
            let condition = if_version.map_or(Condition::None, Condition::Version);
            self.check_write(Permission::KeyDelete, &key, condition)?;
            self.check_condition(condition)?;
            store.delete(&key, if_version).await
        };
        attempt.await.map_err(add_outcome_none)
    }

    /// Returns one page of entries, sorted by key. Skips entries that the actor may not read.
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
        let store = self.store()?;
        self.0.rights.check(Permission::KeyList, Subject::Prefix(&query.prefix))?;
        store.list(query, &self.0.rights).await
    }

    /// Executes several operations on different keys in one atomic step, or none of them.
    ///
    /// # Errors
    /// The error of the first operation that fails, with its position in `details.index`, from 1.
    /// Each operation needs the same permissions as outside a transaction; [`Operation::Check`]
    /// needs `store.key.get`. `INVALID` if the store has no transactions, a key occurs twice, or
    /// the transaction is too large.
    pub async fn transact(&self, operations: &[Operation]) -> Result<Vec<OperationResult>> {
        let attempt = async {
            // Check the permissions first: other errors could reveal something about the store.
            let store = self.store()?;
            check_each(operations, |operation| self.check_operation(operation))?;

            self.require(self.0.info.transact, "transactions")?;
            check_transaction(operations)?;
            check_each(operations, |operation| self.check_condition(operation.condition()))?;
            store.transact(operations).await
        };
        attempt.await.map_err(add_outcome_none)
    }

    /// Returns a stream of changes. Skips keys that the actor may not read.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the actor may not read any key; `INVALID` if the store does not
    /// support watches, or no longer has the changes after `query.after`.
    pub async fn watch(&self, query: &WatchQuery) -> Result<Watch> {
        let store = self.store()?;
        self.0.rights.check(Permission::KeyGet, Subject::SomeKey)?;
        self.require(self.0.info.watch, "watches")?;
        store.watch(query, &self.0.rights).await
    }

    /// Repeats a write that failed with [`Outcome::Unknown`], unless it has happened already, and
    /// returns its result. Only `kv.raft` stores support this.
    ///
    /// # Errors
    /// The error of the write; `INVALID` if `error` has another outcome or the store does not
    /// support this; `UNAVAILABLE` with `details.reason = "forgotten"` if the store no longer knows
    /// the write.
    pub async fn resolve(&self, error: &Error) -> Result<ResolvedWrite> {
        // The caller has received an error, and does not know whether its write has happened. To
        // find out, the store sends the same write again and returns its result. This needs a store
        // that executes each write at most once.
        let store = self.store()?;
        if error.outcome() != Some(Outcome::Unknown) {
            return Err(Error::invalid(
                "resolve takes an error whose details.outcome is \"unknown\"",
            ));
        }
        let backend = self.backend();
        if backend != Backend::KvRaft {
            return Err(Error::invalid(format!(
                "{} is a {backend} store, which cannot resolve a write: read the key to find out",
                self.0.info.id
            )));
        }

        // The details of the error contain the id of the write.
        let Some(operation) = error.detail(OPERATION).and_then(Value::as_str) else {
            return Err(Error::invalid(
                "the error has no details.operation; pass the error of a write to this store",
            ));
        };

        // This handle has two methods that write a value: `put` returns the new entry, `set`
        // returns nothing. The store knows only `put`, so the handle has marked the id of a `set`
        // with a suffix.
        let (operation, is_set) = match operation.strip_suffix(SET_SUFFIX) {
            Some(operation) => (operation, true),
            None => (operation, false),
        };
        let resolved = store.resolve(operation, &self.0.rights).await.map_err(add_outcome_none)?;
        if is_set { Ok(ResolvedWrite::Set) } else { Ok(resolved) }
    }

    /// Returns the store, or an error if the handle was released.
    fn store(&self) -> Result<&dyn Store> {
        self.check_released()?;
        Ok(&*self.0.store)
    }

    /// Returns an error if the actor does not have a permission for a key.
    fn check_key(&self, permission: Permission, key: &Key) -> Result<()> {
        self.0.rights.check(permission, Subject::Key(key.as_str()))
    }

    /// Checks the permissions for a write.
    ///
    /// A condition needs the permission to read too, because its result reveals whether the key is
    /// present and which version it has.
    fn check_write(&self, permission: Permission, key: &Key, condition: Condition) -> Result<()> {
        self.check_key(permission, key)?;
        if condition != Condition::None {
            self.check_key(Permission::KeyGet, key)?;
        }
        Ok(())
    }

    /// Checks the permissions for one operation of a transaction.
    fn check_operation(&self, operation: &Operation) -> Result<()> {
        let key = operation.key();
        let condition = operation.condition();
        match operation {
            Operation::Put { .. } => self.check_write(Permission::KeySet, key, condition),
            Operation::Delete { .. } => self.check_write(Permission::KeyDelete, key, condition),
            Operation::Check { .. } => self.check_key(Permission::KeyGet, key),
        }
    }

    /// Returns an error if the store does not support the condition.
    fn check_condition(&self, condition: Condition) -> Result<()> {
        if condition == Condition::None {
            return Ok(());
        }
        self.require(self.0.info.conditional_put, "conditional writes")?;

        // A store with conditional writes numbers its versions. SQL stores have no versions, and
        // CRDT stores use timestamps.
        match condition {
            Condition::Version(version @ (Version::Unversioned | Version::Stamped { .. })) => {
                let id = &self.0.info.id;
                Err(Error::invalid(format!(
                    "\"{version}\" is a version of another kind of store; use a version of {id}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns an error if the store does not support a feature, which the error names.
    fn require(&self, is_supported: bool, feature: &str) -> Result<()> {
        if is_supported {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "{} is a {} store, which has no {feature}; use store.memory or store.kv.raft",
            self.0.info.id, self.0.info.backend
        )))
    }
}

/// Adds the outcome `none` (nothing was written) to the error of a write, unless the store has set
/// another outcome.
fn add_outcome_none(error: Error) -> Error {
    error.or_outcome(Outcome::None)
}

/// Marks the error of a `set`, so that [`StoreHandle::resolve`] can tell it from a `put`.
fn mark_as_set(error: Error) -> Error {
    let Some(operation) = error.detail(OPERATION).and_then(Value::as_str) else {
        return error;
    };
    let operation = format!("{operation}{SET_SUFFIX}");
    error.with_detail(OPERATION, operation)
}

/// Calls `check` for every operation of a transaction. Adds the position of the operation to an
/// error, starting at 1.
fn check_each(operations: &[Operation], check: impl Fn(&Operation) -> Result<()>) -> Result<()> {
    for (index, operation) in (1_usize..).zip(operations) {
        check(operation).map_err(|error| error.with_detail("index", index))?;
    }
    Ok(())
}

/// Checks the limits of a transaction, and that every key occurs only once.
fn check_transaction(operations: &[Operation]) -> Result<()> {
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

/// Prints the handle as Lua does: `store.Store{}`.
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
