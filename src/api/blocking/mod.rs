//! API without async, for programs that do not use tokio.
//!
//! The types work like the async types with the same names. Each call blocks the current thread
//! until it is done.
//!
//! ```
//! use plimsoll::Config;
//! use plimsoll::blocking::Plimsoll;
//!
//! let config = Config::builder().memory("app:cache", Default::default()).build()?;
//! let engine = Plimsoll::open(config)?;
//! let cache = engine.store("app:cache")?;
//! cache.set("greeting", "hello", None)?;
//! assert_eq!(cache.get("greeting")?, Some("hello".into()));
//! engine.close();
//! # Ok::<(), plimsoll::error::Error>(())
//! ```
//!
//! # Fork
//! A forked child has none of the engine's threads, so it must open its own engine. There, calls of
//! the parent's engine return `INVALID` with `details.reason = "forked"`, and [`Plimsoll::wait`]
//! panics. The child holds neither the parent's data folder nor its ports.
//!
//! # Panics
//! All methods that wait panic if they are called from async code, because they would block the
//! runtime. Use the async API there. If a blocking function must be called, use
//! `tokio::task::spawn_blocking`.

mod lock;
mod runtime;
mod store;
#[cfg(feature = "serde")]
mod typed;
mod watch;

use std::fmt;

use crate::adapters::fork::Local;
use crate::core::policy::Actor;
use crate::core::types::error::Result;
use crate::stores::config::Config;
use crate::stores::engine;

pub use lock::Lock;
use runtime::Runtime;
#[doc(hidden)]
pub use runtime::as_waiting_thread;
pub use store::Store;
pub use watch::Watch;

/// Engine with the stores of a configuration. Clones share the engine.
///
/// The engine has its own tokio runtime with one background thread. The runtime ends after the last
/// clone and the last [`Store`] and [`Watch`] are dropped.
#[derive(Clone)]
pub struct Plimsoll {
    engine: Local<engine::Plimsoll>,
    runtime: Runtime,
}

impl Plimsoll {
    /// Opens an engine. Stores with `auto_start` open now, all others at their first use.
    ///
    /// # Errors
    /// As [`engine::Plimsoll::open`]; `UNAVAILABLE` if the operating system cannot start a
    /// thread.
    ///
    /// # Panics
    /// If it is called from async code.
    #[track_caller]
    pub fn open(config: Config) -> Result<Self> {
        let runtime = Runtime::start()?;
        let engine = runtime.wait(engine::Plimsoll::open(config))?;
        Ok(Self { engine: Local::new(engine), runtime })
    }

    /// Returns the same engine with the permissions of an actor.
    #[must_use]
    pub fn as_actor(&self, actor: Actor) -> Self {
        Self { engine: Local::new(self.engine.as_actor(actor)), runtime: self.runtime.clone() }
    }

    /// Returns the actor whose permissions apply.
    #[must_use]
    pub fn actor(&self) -> &Actor {
        self.engine.actor()
    }

    /// Returns the configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        self.engine.config()
    }

    /// Returns a handle to a store, with the permissions of the actor.
    ///
    /// # Errors
    /// As [`engine::Plimsoll::store`].
    #[track_caller]
    pub fn store(&self, id: &str) -> Result<Store> {
        let handle = self.runtime.try_wait(self.engine.store(id))?;
        Ok(Store::new(handle, self.runtime.clone()))
    }

    /// Returns the async engine, for features without a blocking form, such as Lua.
    #[must_use]
    pub fn engine(&self) -> &engine::Plimsoll {
        &self.engine
    }

    /// Returns true in a forked child of the process that has opened the engine.
    #[must_use]
    pub fn is_inherited(&self) -> bool {
        self.engine.is_inherited()
    }

    /// Runs a future of the async API and returns its output.
    #[track_caller]
    pub fn wait<F: Future>(&self, future: F) -> F::Output {
        self.runtime.wait(future)
    }

    /// Returns the status of the node that serves the replicated stores.
    ///
    /// # Errors
    /// As [`engine::Plimsoll::status`].
    #[cfg(feature = "node")]
    #[track_caller]
    pub fn status(&self) -> Result<crate::network::protocol::NodeStatus> {
        self.runtime.try_wait(self.engine.status())
    }

    /// Writes a backup of the replicated stores, and returns the ids of the stores that it leaves out.
    ///
    /// # Errors
    /// As [`engine::Plimsoll::backup`].
    #[cfg(feature = "node")]
    #[track_caller]
    pub fn backup(&self, file: impl AsRef<std::path::Path>) -> Result<Vec<String>> {
        self.runtime.try_wait(self.engine.backup(file))
    }

    /// Ends background work and closes the databases. Closing again has no effect.
    #[track_caller]
    pub fn close(&self) {
        if !self.engine.is_inherited() {
            self.wait(self.engine.close());
        }
    }
}

impl fmt::Debug for Plimsoll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.engine, f)
    }
}
