//! Reads and writes of a store.

use std::ffi::c_void;
use std::mem::MaybeUninit;

use plimsoll::entry::{ListQuery, OperationResult};
use plimsoll::error::{Error, ErrorKind, Outcome, Result};
use plimsoll::store::{ResolvedWrite, StoreHandle};
use plimsoll::value::Value;
use plimsoll_bindings::Owned;

use crate::call::Call;
use crate::engine::{Threads, plimsoll_engine_t};
use crate::error::{self, plimsoll_error_t};
use crate::input::{self, Options, PUT_OPTIONS, Text, plimsoll_operation_t, required};
use crate::memory::Slot;
use crate::output::{
    plimsoll_entry_t, plimsoll_info_t, plimsoll_page_t, plimsoll_result_t, plimsoll_results_t,
};

/// Store of an engine.
pub struct plimsoll_store_t(pub Owned<StoreHandle>, Threads);

/// Returns the store with an id such as "app:cache", and opens it if necessary.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_store(
    engine: Option<&plimsoll_engine_t>,
    id: Text,
    options: Options,
    store: Option<&mut MaybeUninit<*mut plimsoll_store_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let slot = Slot::required(store)?;
        let (engine, id) = (&required("engine", engine)?.engine, id.required("id")?.to_owned());
        let canceled = options.read(&[])?.canceled()?;
        let store = call.run(engine, canceled, |engine| async move { engine.store(&id).await })?;
        let store = engine.adopt(store)?;
        slot.fill(|_| plimsoll_store_t(store, Threads::keep()));
        Ok(())
    })
}

/// Describes a store.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_info(
    store: Option<&plimsoll_store_t>,
    info: Option<&mut MaybeUninit<*mut plimsoll_info_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|_| {
        let slot = Slot::required(info)?;
        let info = required("store", store)?.0.get()?.0.info()?;
        slot.fill(|arena| arena.info(&info));
        Ok(())
    })
}

/// Reads the entry of a key.
///
/// An absent key is the error `PLIMSOLL_NOT_FOUND`, in a store with watches with the detail "position".
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_get(
    store: Option<&plimsoll_store_t>,
    key: Text,
    options: Options,
    entry: Option<&mut MaybeUninit<*mut plimsoll_entry_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let slot = Slot::required(entry)?;
        let (store, key) = (&required("store", store)?.0, key.required("key")?);
        let (canceled, owned) = (options.read(&[])?.canceled()?, key.to_owned());
        let read = call.run(store, canceled, |store| async move { store.read(&owned).await })?;
        let entry = read.found.ok_or_else(|| match read.position {
            Some(position) => Error::absent(key).with_detail("position", position.to_string()),
            None => Error::absent(key),
        })?;
        slot.fill(|arena| arena.entry(&entry, read.position));
        Ok(())
    })
}

/// Reports whether a key is present.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_has(
    store: Option<&plimsoll_store_t>,
    key: Text,
    options: Options,
    present: Option<&mut MaybeUninit<bool>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let present = required("the pointer for the result", present)?.write(false);
        let (store, key) = (&required("store", store)?.0, key.required("key")?.to_owned());
        let canceled = options.read(&[])?.canceled()?;
        *present = call.run(store, canceled, |store| async move { store.has(&key).await })?;
        Ok(())
    })
}

/// Reads one page of entries. Options: `prefix`, `after`, `limit`.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_list(
    store: Option<&plimsoll_store_t>,
    options: Options,
    page: Option<&mut MaybeUninit<*mut plimsoll_page_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let slot = Slot::required(page)?;
        let options = options.read(&["prefix", "after", "limit"])?;
        let query = ListQuery::new()
            .prefix(options.prefix.optional("prefix")?.unwrap_or_default())
            .after(options.after.optional("after")?.unwrap_or_default())
            .limit(options.limit);
        let read = |store: StoreHandle| async move { store.read_page(&query).await };
        let page = call.run(&required("store", store)?.0, options.canceled()?, read)?;
        slot.fill(|arena| arena.page(&page));
        Ok(())
    })
}

/// Writes a JSON value without a condition. Option: `ttl`; without it, the entry never expires.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_set(
    store: Option<&plimsoll_store_t>,
    key: Text,
    json: Text,
    options: Options,
) -> *mut plimsoll_error_t {
    put(store, &key, || options.read(&["ttl"]).and(json.document()), &options, None)
}

/// Writes a JSON value. Options: `ttl`, and `if_absent` or `if_version`. `result` may be NULL.
///
/// A failed condition is `PLIMSOLL_ALREADY_EXISTS`, `PLIMSOLL_CONFLICT` or `PLIMSOLL_NOT_FOUND`.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_put(
    store: Option<&plimsoll_store_t>,
    key: Text,
    json: Text,
    options: Options,
    result: Option<&mut MaybeUninit<*mut plimsoll_result_t>>,
) -> *mut plimsoll_error_t {
    put(store, &key, || json.document(), &options, result)
}

/// Writes any `size` bytes, and is otherwise like `plimsoll_put`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn plimsoll_put_bytes(
    store: Option<&plimsoll_store_t>,
    key: Text,
    bytes: *const c_void,
    size: usize,
    options: Options,
    result: Option<&mut MaybeUninit<*mut plimsoll_result_t>>,
) -> *mut plimsoll_error_t {
    // SAFETY: the program passes `size` bytes.
    put(store, &key, || unsafe { input::bytes_value(bytes, size) }, &options, result)
}

fn put(
    store: Option<&plimsoll_store_t>,
    key: &Text,
    value: impl FnOnce() -> Result<Value>,
    options: &Options,
    result: Option<&mut MaybeUninit<*mut plimsoll_result_t>>,
) -> *mut plimsoll_error_t {
    Call::Write.guard(|call| {
        let slot = Slot::optional(result);
        let (store, key) = (&required("store", store)?.0, key.required("key")?.to_owned());
        let value = value()?;
        let options = options.read(PUT_OPTIONS)?;
        let for_put = options.for_put()?;
        let entry = call.run(store, options.canceled()?, |store| async move {
            store.put(&key, value, for_put).await
        })?;
        slot.fill(|arena| arena.result(&OperationResult::Put(entry)));
        Ok(())
    })
}

/// Deletes a key, and reports whether it was present. Option: `if_version`. `deleted` may be NULL.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_delete(
    store: Option<&plimsoll_store_t>,
    key: Text,
    options: Options,
    deleted: Option<&mut MaybeUninit<bool>>,
) -> *mut plimsoll_error_t {
    Call::Write.guard(|call| {
        let mut unused = MaybeUninit::uninit();
        let deleted = deleted.unwrap_or(&mut unused).write(false);
        let (store, key) = (&required("store", store)?.0, key.required("key")?.to_owned());
        let options = options.read(&["if_version"])?;
        let version = options.version()?;
        let delete = |store: StoreHandle| async move { store.delete(&key, version).await };
        *deleted = call.run(store, options.canceled()?, delete)?;
        Ok(())
    })
}

/// Applies all operations, which must have different keys, or none. `results` may be NULL.
///
/// The detail "index" of an error names the operation that has failed, counted from 1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn plimsoll_transact(
    store: Option<&plimsoll_store_t>,
    operations: *const plimsoll_operation_t,
    count: usize,
    options: Options,
    results: Option<&mut MaybeUninit<*mut plimsoll_results_t>>,
) -> *mut plimsoll_error_t {
    Call::Write.guard(|call| {
        let slot = Slot::optional(results);
        let store = &required("store", store)?.0;
        // SAFETY: the program passes `count` operations.
        let operations = unsafe { input::operations(operations, count) }?;
        let results = call.run(store, options.read(&[])?.canceled()?, |store| async move {
            store.transact(&operations).await
        })?;
        slot.fill(|arena| arena.results(&results));
        Ok(())
    })
}

/// Finds out the result of a write to a Raft store whose outcome is unknown. `results` may be NULL.
///
/// The store sends the write again, and applies it at most once. If the outcome is still unknown,
/// resolve the new error. A canceled write can't be resolved: read its key.
///
/// Only `outcome` and `details` of the error are read, so a copy of them is enough.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_resolve(
    store: Option<&plimsoll_store_t>,
    error: Option<&plimsoll_error_t>,
    options: Options,
    results: Option<&mut MaybeUninit<*mut plimsoll_results_t>>,
) -> *mut plimsoll_error_t {
    // The outcome in an error is that of the first write. If this call does not reach the store, it
    // must not claim that nothing was written.
    Call::Read.guard(|call| {
        let slot = Slot::optional(results);
        let (store, error) =
            (&required("store", store)?.0, error::import(required("error", error)?));
        let canceled = options.read(&[])?.canceled()?;
        let write = error.detail("operation").cloned();
        let resolve = |store: StoreHandle| async move { Ok(store.resolve(&error).await) };
        let resolved = call.run(store, canceled, resolve).map_err(|error| match write {
            Some(write) if error.kind() != ErrorKind::Invalid => {
                error.with_outcome(Outcome::Unknown).with_detail("operation", write)
            }
            _ => error,
        })??;
        let results = match resolved {
            ResolvedWrite::Set => Vec::new(),
            ResolvedWrite::Put(entry) => vec![OperationResult::Put(entry)],
            ResolvedWrite::Deleted(deleted) => vec![OperationResult::Deleted(deleted)],
            ResolvedWrite::Transacted(results) => results,
        };
        slot.fill(|arena| arena.results(&results));
        Ok(())
    })
}
