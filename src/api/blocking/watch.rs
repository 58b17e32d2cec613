//! Blocking form of [`store::Watch`].

use std::fmt;
use std::time::Duration;

use super::runtime::Runtime;
use crate::adapters::fork::Local;
use crate::core::types::entry::Change;
use crate::core::types::error::Result;
use crate::stores::store;

/// Stream of changes, returned by [`Store::watch`](super::Store::watch).
///
/// ```
/// use plimsoll::Config;
/// use plimsoll::blocking::Plimsoll;
/// use plimsoll::store::WatchQuery;
///
/// let config = Config::builder().memory("app:cache", Default::default()).build()?;
/// let engine = Plimsoll::open(config)?;
/// let cache = engine.store("app:cache")?;
/// let watch = cache.watch(&WatchQuery::default())?;
/// cache.set("a", 1, None)?;
/// cache.set("b", 2, None)?;
///
/// // As an iterator, a watch waits for each change.
/// for change in watch.take(2) {
///     println!("{} was written", change?.events[0].key);
/// }
/// # Ok::<(), plimsoll::error::Error>(())
/// ```
pub struct Watch {
    watch: Local<store::Watch>,
    runtime: Runtime,
}

impl Watch {
    pub(super) fn new(watch: store::Watch, runtime: Runtime) -> Self {
        Self { watch: Local::new(watch), runtime }
    }

    /// Waits for the next change. Returns None if the watch is closed.
    ///
    /// # Errors
    /// As [`store::Watch::next`]. Every error except a timeout closes the watch.
    #[track_caller]
    pub fn next(&mut self, timeout: Option<Duration>) -> Result<Option<Change>> {
        self.runtime.try_wait(self.watch.next(timeout))
    }

    /// Ends the watch.
    pub fn close(&mut self) {
        if !self.watch.is_inherited() {
            self.watch.close();
        }
    }
}

impl Iterator for Watch {
    type Item = Result<Change>;

    fn next(&mut self) -> Option<Self::Item> {
        Self::next(self, None).transpose()
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.watch, f)
    }
}
