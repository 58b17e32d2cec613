//! Blocking form of [`store::Lock`].

use std::fmt;
use std::time::Duration;

use super::Store;
use crate::adapters::fork::Local;
use crate::core::types::error::{Error, Result};
use crate::stores::store::{self, LockOptions};

impl Store {
    /// Waits until the key is free, and holds it as a lock until the guard is released or dropped.
    ///
    /// ```
    /// use plimsoll::Config;
    /// use plimsoll::blocking::Plimsoll;
    /// use plimsoll::store::LockOptions;
    ///
    /// let config = Config::builder().memory("app:jobs", Default::default()).build()?;
    /// let jobs = Plimsoll::open(config)?.store("app:jobs")?;
    /// let lock = jobs.lock("nightly", LockOptions::default())?;
    /// println!("fencing token {}", lock.token());
    /// lock.release()?;
    /// # Ok::<(), plimsoll::error::Error>(())
    /// ```
    ///
    /// # Errors
    /// As [`StoreHandle::lock`](store::StoreHandle::lock).
    #[track_caller]
    pub fn lock(&self, key: &str, options: LockOptions) -> Result<Lock> {
        let lock = self.wait(self.handle().lock(key, options))?;
        Ok(Lock { lock: Local::new(lock), store: self.clone() })
    }
}

/// Guard of a lock, returned by [`Store::lock`]. The thread of the engine renews the lock.
///
/// Dropping the guard releases the lock. Outside of async code it waits for that, because the
/// program may end next, and the engine's thread with it.
#[must_use = "dropping the guard releases the lock"]
pub struct Lock {
    lock: Local<store::Lock>,
    store: Store,
}

impl Lock {
    /// Returns the fencing token. Each later holder of the key has a greater one.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.lock.get_const().token()
    }

    /// Returns true if the lock counts as held at this moment. Once false, it stays false.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.lock.is_inherited() && self.lock.is_held()
    }

    /// Waits until the lock is no longer held, and returns why, as [`store::Lock::lost`] does.
    /// Returns None if the lock is still held after `timeout`.
    #[must_use]
    #[track_caller]
    pub fn lost(&self, timeout: Option<Duration>) -> Option<Error> {
        let timeout = timeout.unwrap_or(Duration::MAX);
        let lost = async { Ok(tokio::time::timeout(timeout, self.lock.lost()).await.ok()) };
        self.store.wait(lost).unwrap_or_else(Some)
    }

    /// Releases the lock, and waits until its entry is deleted. Releasing again does no harm.
    ///
    /// # Errors
    /// As [`store::Lock::release`].
    #[track_caller]
    pub fn release(&self) -> Result<()> {
        self.store.wait(self.lock.release())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.is_held() && tokio::runtime::Handle::try_current().is_err() {
            _ = self.release();
        }
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.lock, f)
    }
}
