//! What the packages for other languages have in common: an engine with its own thread, objects
//! that are safe after a `fork`, and the checks of arguments that the Rust API leaves to its types.

mod signals;
mod source;
mod wake_up;
mod warnings;
mod watch;
mod write_order;

use std::mem;
use std::time::Duration;

use plimsoll::entry::{Condition, Version};
use plimsoll::error::{Error, Outcome, Result};
use plimsoll::{Config, Plimsoll, blocking};
use tokio::runtime::Handle;

pub use signals::{block_signals, without_signals};
pub use source::{IGNORED_CONFIG, Source};
pub use wake_up::WakeUp;
pub use warnings::{Hook, set_hook};
pub use watch::SharedWatch;
pub use write_order::{Place, WriteOrder};

// SAFETY: `sqlite_locks.c` defines this function, which any thread may call at any time.
#[cfg(sqlite_locks)]
#[expect(unsafe_code)]
unsafe extern "C" {
    safe fn plimsoll_separate_sqlite_locks();
}

/// Engine that runs on its own thread. Clones share it, and the thread ends with the last clone.
pub type Engine = Owned<Plimsoll>;

/// Opens an engine. This blocks the thread until the stores with `auto_start` are open.
///
/// # Errors
/// As [`blocking::Plimsoll::open`].
pub fn open(config: Config) -> Result<Engine> {
    #[cfg(sqlite_locks)]
    plimsoll_separate_sqlite_locks();
    let engine = blocking::Plimsoll::open(config)?;
    let runtime = engine.wait(async { Handle::current() });
    let object = engine.engine().clone();
    Ok(Owned { parts: Some((object, Thread { runtime, engine })) })
}

/// Object of an engine, such as a store or a lock, which only the process that opened it may use.
///
/// A `fork` copies the object but not the engine's threads. In the child, each call would wait for
/// them for ever, and so could the destructor. The child therefore gets errors, and drops nothing.
pub struct Owned<T> {
    /// None only during the drop.
    parts: Option<(T, Thread)>,
}

#[derive(Clone)]
struct Thread {
    runtime: Handle,
    /// Keeps the runtime alive.
    engine: blocking::Plimsoll,
}

impl<T> Owned<T> {
    /// Returns the object, and the runtime on which its futures must run.
    ///
    /// # Errors
    /// `INVALID` with `details.reason = "forked"` in a child process.
    pub fn get(&self) -> Result<(&T, &Handle)> {
        let (object, thread) = self.parts()?;
        Ok((object, &thread.runtime))
    }

    /// Returns another object of the same engine.
    ///
    /// # Errors
    /// As [`Owned::get`].
    pub fn adopt<U>(&self, object: U) -> Result<Owned<U>> {
        Ok(Owned { parts: Some((object, self.parts()?.1.clone())) })
    }

    /// Returns true in a child of the process that opened the engine.
    #[must_use]
    pub fn is_inherited(&self) -> bool {
        self.parts.as_ref().is_some_and(|(_, thread)| thread.engine.is_inherited())
    }

    fn parts(&self) -> Result<&(T, Thread)> {
        self.parts.as_ref().filter(|_| !self.is_inherited()).ok_or_else(|| {
            Error::invalid("the engine was opened before a fork; open it again in this process")
                .with_detail("reason", "forked")
                .with_outcome(Outcome::None)
        })
    }
}

impl<T: Clone> Clone for Owned<T> {
    fn clone(&self) -> Self {
        Self { parts: self.parts.clone() }
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            mem::forget(self.parts.take());
        }
    }
}

/// Returns the condition of a write.
///
/// # Errors
/// `INVALID` if both conditions are given, or the text is no version.
pub fn condition(if_absent: bool, if_version: Option<&str>) -> Result<Condition> {
    match (if_absent, if_version) {
        (false, None) => Ok(Condition::None),
        (true, None) => Ok(Condition::Absent),
        (false, Some(text)) => Ok(Condition::Version(Version::parse(text)?)),
        (true, Some(_)) => {
            Err(Error::invalid("a key can't be absent and have a version; give one condition"))
        }
    }
}

/// Converts the argument `name` to a duration. Infinity means no limit.
///
/// # Errors
/// `INVALID` for a negative number or NaN.
pub fn duration(name: &str, seconds: f64) -> Result<Duration> {
    if seconds.is_nan() || seconds < 0.0 {
        return Err(Error::invalid(format!("{name}: {seconds} is not a duration; set 0 or more")));
    }
    Ok(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
}
