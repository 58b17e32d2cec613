//! An update in steps, so that the library need not call the program's function.

use std::mem::MaybeUninit;
use std::sync::Arc;

use plimsoll::entry::OperationResult;
use plimsoll::json::payload;
use plimsoll::store::{StoreHandle, Update, UpdateOptions};
use plimsoll::value::merge_documents;
use plimsoll_bindings::Owned;

use crate::admin::plimsoll_report_t;
use crate::call::Call;
use crate::engine::Threads;
use crate::error::plimsoll_error_t;
use crate::input::{Options, Text, required};
use crate::memory::Slot;
use crate::output::{plimsoll_entry_t, plimsoll_result_t};
use crate::store::plimsoll_store_t;

/// Update of one key, for one thread at a time. Other updates of the key wait until it succeeds or is freed.
pub struct plimsoll_update_t(Owned<Arc<Update>>, Threads);

/// Starts to change a value exactly once. Call `plimsoll_update_read` and `plimsoll_update_write` until there is a result.
///
/// With `keeps_deadline`, the option `ttl` applies only to a new entry. `timeout` limits waits and retries.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_update(
    store: Option<&plimsoll_store_t>,
    key: Text,
    keeps_deadline: bool,
    timeout: f64,
    options: Options,
    update: Option<&mut MaybeUninit<*mut plimsoll_update_t>>,
) -> *mut plimsoll_error_t {
    Call::Write.guard(|_| {
        let slot = Slot::required(update)?;
        let (store, key) = (&required("store", store)?.0, key.required("key")?.to_owned());
        let options = options.read(&["ttl"])?;
        let [ttl, initial_ttl] =
            [!keeps_deadline, keeps_deadline].map(|it| it.then_some(options.ttl));
        let times = UpdateOptions::from_seconds(ttl, initial_ttl, Some(timeout))?;
        let start = |store: StoreHandle| async move { store.start_update(&key, times).await };
        let update = store.adopt(Arc::new(Call::Read.run(store, options.canceled()?, start)?))?;
        slot.fill(|_| plimsoll_update_t(update, Threads::keep()));
        Ok(())
    })
}

/// Reads the entry that the next write replaces. It is NULL if the key is absent.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_update_read(
    update: Option<&plimsoll_update_t>,
    options: Options,
    entry: Option<&mut MaybeUninit<*mut plimsoll_entry_t>>,
) -> *mut plimsoll_error_t {
    Call::Write.guard(|_| {
        let slot = Slot::required(entry)?;
        let read = |update: Arc<Update>| async move { update.read().await };
        let read =
            Call::Read.run(&required("update", update)?.0, options.read(&[])?.canceled()?, read)?;
        if let Some(entry) = &read.found {
            slot.fill(|arena| arena.entry(entry, read.position));
        }
        Ok(())
    })
}

/// Writes the new value. The result is NULL if nothing was written, and the update has to read again.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_update_write(
    update: Option<&plimsoll_update_t>,
    json: Text,
    options: Options,
    result: Option<&mut MaybeUninit<*mut plimsoll_result_t>>,
) -> *mut plimsoll_error_t {
    Call::Write.guard(|call| {
        let slot = Slot::required(result)?;
        let value = json.document()?;
        let write = |update: Arc<Update>| async move { update.write(value).await };
        if let Some(entry) =
            call.run(&required("update", update)?.0, options.read(&[])?.canceled()?, write)?
        {
            slot.fill(|arena| arena.result(&OperationResult::Put(entry)));
        }
        Ok(())
    })
}

/// Returns what an update should write, if the program's own types hold only a part of the `stored` JSON.
///
/// `before` and `after` are the JSON of the program's object. Where they agree, the result is as `stored`.
/// Fails with `INVALID` if a list item with parts that the object lacks may have been either edited or replaced.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_update_merge(
    stored: Text,
    before: Text,
    after: Text,
    merged: Option<&mut MaybeUninit<*mut plimsoll_report_t>>,
) -> *mut plimsoll_error_t {
    Call::Write.guard(|_| {
        let slot = Slot::required(merged)?;
        let value = merge_documents(&stored.document()?, &before.document()?, &after.document()?)?;
        let json = payload::encode(&value)?;
        slot.fill(|arena| plimsoll_report_t { json: arena.text(json) });
        Ok(())
    })
}
