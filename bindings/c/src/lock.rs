//! Locks.

use std::mem::MaybeUninit;
use std::sync::Arc;

use plimsoll::store::{Lock, LockOptions, StoreHandle};
use plimsoll_bindings::{Owned, duration};

use crate::call::{Call, or_default};
use crate::engine::Threads;
use crate::error::plimsoll_error_t;
use crate::input::{Options, Text, required};
use crate::memory::Slot;
use crate::store::plimsoll_store_t;

/// Lock that renews itself until it is released or freed.
pub struct plimsoll_lock_t(Owned<Arc<Lock>>, Threads);

/// Waits up to `wait` seconds for a lock; 0 means one attempt. Options: `ttl` (default: 30), `clock_bound`, `keep_after_crash`.
///
/// If someone else still holds the lock then, the error is `PLIMSOLL_ALREADY_EXISTS`. No error needs
/// to be resolved: the engine removes what the attempt may have written.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_lock(
    store: Option<&plimsoll_store_t>,
    key: Text,
    wait: f64,
    options: Options,
    lock: Option<&mut MaybeUninit<*mut plimsoll_lock_t>>,
) -> *mut plimsoll_error_t {
    Call::Write.guard(|call| {
        let slot = Slot::required(lock)?;
        let (store, key) = (&required("store", store)?.0, key.required("key")?.to_owned());
        let options = options.read(&["ttl", "clock_bound", "keep_after_crash"])?;
        let mut for_lock = LockOptions::default()
            .wait(duration("wait", wait)?)
            .keep_after_crash(options.keep_after_crash);
        if options.ttl != 0.0 {
            for_lock = for_lock.ttl(duration("ttl", options.ttl)?);
        }
        if options.clock_bound != 0.0 {
            for_lock = for_lock.clock_bound(duration("clock_bound", options.clock_bound)?);
        }
        let acquire = |store: StoreHandle| async move { store.lock(&key, for_lock).await };
        let lock = store.adopt(Arc::new(call.run(store, options.canceled()?, acquire)?))?;
        slot.fill(|_| plimsoll_lock_t(lock, Threads::keep()));
        Ok(())
    })
}

/// Returns the fencing token, or 0 for NULL and in a forked child. Each later holder has a greater one.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_lock_token(lock: Option<&plimsoll_lock_t>) -> u64 {
    lock.and_then(|lock| lock.0.get().ok()).map_or(0, |(lock, _)| lock.token())
}

/// Returns whether the lock counts as held at this moment. Once false, it stays false.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_lock_is_held(lock: Option<&plimsoll_lock_t>) -> bool {
    or_default(|| lock.and_then(|lock| lock.0.get().ok()).is_some_and(|(lock, _)| lock.is_held()))
}

/// Waits up to `timeout` seconds for the end of a lock. Returns why it has ended, or NULL if it is held.
///
/// The reason is "expired" or "removed" (`PLIMSOLL_CONFLICT`), or "released" or "closed"
/// (`PLIMSOLL_CANCELED`). The reason "canceled" ends only the wait.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_lock_lost(
    lock: Option<&plimsoll_lock_t>,
    timeout: f64,
    options: Options,
) -> *mut plimsoll_error_t {
    Call::Read.guard(|call| {
        let (lock, timeout) = (&required("lock", lock)?.0, duration("timeout", timeout)?);
        call.run(lock, options.read(&[])?.canceled()?, |lock| async move {
            tokio::time::timeout(timeout, lock.lost()).await.map_or(Ok(()), Err)
        })
    })
}

/// Releases a lock, and waits until its entry is deleted. Fails if the lock was lost before.
///
/// Releasing again does no harm. The option `cancel` ends only the wait, and the release goes on.
#[unsafe(no_mangle)]
pub extern "C" fn plimsoll_lock_release(
    lock: Option<&plimsoll_lock_t>,
    options: Options,
) -> *mut plimsoll_error_t {
    Call::Release.guard(|call| {
        let release = |lock: Arc<Lock>| async move { lock.release().await };
        call.run(&required("lock", lock)?.0, options.read(&[])?.canceled()?, release)
    })
}
