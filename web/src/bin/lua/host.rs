//! The memory stores of the instance, and the [`Host`] that offers them to scripts.

use std::cell::{Cell, RefCell};
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::config::EntryId;
use plimsoll::error::{Error, Result};
use plimsoll::lua::{Host, HostFuture};
use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle};
use plimsoll_web::clock::HostClock;

use crate::js;

thread_local! {
    static STORES: RefCell<Vec<(EntryId, Arc<MemoryStore>)>> = RefCell::default();
    /// Time at which expired entries are next removed, or None before the first script.
    static NEXT_CLEANUP: Cell<Option<UnixMillis>> = const { Cell::new(None) };
    /// Number of times that JavaScript has polled a script.
    static POLL_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Creates an empty store. `epoch` becomes part of its versions, so it must be random.
pub fn add_store(id: &str, epoch: u64, max_size: Option<f64>) -> Result<()> {
    let id = EntryId::parse(id)?;
    let max_size = max_size.unwrap_or_default();
    if max_size < 0.0 || max_size.fract() != 0.0 {
        return Err(Error::invalid(format!(
            "maxSize must be 0 or a positive whole number, not {max_size}"
        )));
    }
    // Regular cleanup would need tokio. `remove_expired_entries_if_due` replaces it.
    let options = MemoryOptions { max_size: max_size as u64, cleanup_interval: None };
    let store = MemoryStore::with_clock(options, epoch, Arc::new(HostClock));
    STORES.with_borrow_mut(|stores| stores.push((id, store)));
    Ok(())
}

/// Does the work that is due before each poll of a script.
pub fn begin_poll() -> Result<()> {
    POLL_COUNT.set(POLL_COUNT.get() + 1);
    remove_expired_entries_if_due()
}

/// Frees the expired entries of all stores, if the default interval of a memory store has passed.
fn remove_expired_entries_if_due() -> Result<()> {
    let now = HostClock.now();
    if NEXT_CLEANUP.get().is_some_and(|due| now < due) {
        return Ok(());
    }
    let interval = MemoryOptions::default().cleanup_interval.unwrap_or_default();
    NEXT_CLEANUP.set(Some(now.after(interval.as_millis() as u64)));
    STORES.with_borrow(|stores| stores.iter().try_for_each(|(_, store)| store.sweep().map(drop)))
}

/// Host of one script.
pub struct ScriptHost {
    pub script_id: u32,
}

impl Host for ScriptHost {
    fn open_store(&self, id: String) -> HostFuture<Result<StoreHandle>> {
        Box::pin(ready(open_store(&id)))
    }

    fn now(&self) -> Duration {
        Duration::from_millis(HostClock.now().0)
    }

    fn start_timer(&self, length: Duration) -> Result<HostFuture<()>> {
        let script_id = self.script_id;
        let deadline_ms = js::monotonic_ms() + length.as_secs_f64() * 1000.0;
        let started_in_poll = POLL_COUNT.get();
        Ok(Box::pin(poll_fn(move |_| {
            let remaining_ms = deadline_ms - js::monotonic_ms();
            // Even a timer of 0 returns to JavaScript once, so that a script can let other tasks run.
            let has_waited = POLL_COUNT.get() != started_in_poll;
            if has_waited && remaining_ms <= 0.0 {
                return Poll::Ready(());
            }
            js::wake_after(script_id, remaining_ms);
            Poll::Pending
        })))
    }
}

fn open_store(id: &str) -> Result<StoreHandle> {
    if id.is_empty() {
        return Err(Error::invalid("the id of the store is empty; name one such as app:cache"));
    }
    STORES.with_borrow(|stores| match stores.iter().find(|(known, _)| known.as_str() == id) {
        Some((_, store)) => Ok(StoreHandle::new(id, store.clone())),
        None => Err(Error::not_found(format!(
            "the engine has no store {id:?}; add it to the option `stores` of createEngine"
        ))),
    })
}
