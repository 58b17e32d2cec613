//! Watches.

use std::ffi::c_char;
use std::mem::MaybeUninit;

use plimsoll::entry::Version;
use plimsoll::store::{StoreHandle, WatchQuery};
use plimsoll_bindings::{Owned, SharedWatch, duration};

use crate::call::{Call, or_default};
use crate::engine::Threads;
use crate::error::plimsoll_error_t;
use crate::input::{Options, required};
use crate::memory::{Arena, Slot};
use crate::output::plimsoll_change_t;
use crate::store::plimsoll_store_t;

/// Stream of the changes in a store. Each change goes to one caller.
pub struct plimsoll_watch_t(Owned<SharedWatch>, Threads);

/// Starts a watch with the next change. Options: `prefix`, and `after` to start at a position.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_watch(
    store: Option<&plimsoll_store_t>,
    options: Options,
    watch: Option<&mut MaybeUninit<*mut plimsoll_watch_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let slot = Slot::required(watch)?;
        let (store, options) = (&required("store", store)?.0, options.read(&["prefix", "after"])?);
        let query = WatchQuery {
            prefix: options.prefix.optional("prefix")?.unwrap_or_default().into(),
            after: options.after.optional("after")?.map(Version::parse).transpose()?,
        };
        let start = |store: StoreHandle| async move { store.watch(&query).await };
        let watch =
            store.adopt(SharedWatch::new(call.run(store, options.canceled()?, start)?))?;
        slot.fill(|_| plimsoll_watch_t(watch, Threads::keep()));
        Ok(())
    })
}

/// Waits up to `timeout` seconds for the next change. The change is NULL once the watch is closed.
///
/// After `PLIMSOLL_TIMEOUT` or the option `cancel`, the watch stays open and has lost nothing. An
/// error of the store closes it, such as `PLIMSOLL_INVALID` with the reason "compacted" for a slow reader.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_watch_next(
    watch: Option<&plimsoll_watch_t>,
    timeout: f64,
    options: Options,
    change: Option<&mut MaybeUninit<*mut plimsoll_change_t>>,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let slot = Slot::required(change)?;
        let (watch, timeout) = (&required("watch", watch)?.0, duration("timeout", timeout)?);
        let next = |watch: SharedWatch| async move { watch.next(Some(timeout)).await };
        if let Some(change) = call.run(watch, options.read(&[])?.canceled()?, next)? {
            slot.fill(|arena| arena.change(&change));
        }
        Ok(())
    })
}

/// Returns the position after which a new watch continues this one, or NULL if it has none.
///
/// Free the result with `plimsoll_free`.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_watch_position(watch: Option<&plimsoll_watch_t>) -> *mut c_char {
    let position = or_default(|| {
        let position = watch?.0.get().ok()?.0.position()?.to_string();
        // The longest version has 49 bytes.
        let mut text = [0_u8; 64];
        text[..position.len()].copy_from_slice(position.as_bytes());
        Some(Arena::default().into_block(text).cast())
    });
    position.unwrap_or_default()
}

/// Ends a watch, also for threads that wait in `plimsoll_watch_next`.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_watch_close(watch: Option<&plimsoll_watch_t>) {
    if let Some(Ok((watch, _))) = watch.map(|watch| watch.0.get()) {
        or_default(|| watch.close());
    }
}
