//! Watches: streams that return every change once and in order.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicIsize;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::warning::warn_caller;
use crate::core::types::entry::{Change, Version};
use crate::core::types::error::{Error, Result};

/// Time between two looks at the obstacle of a source that has no change.
pub(super) const LOOK_PERIOD: Duration = Duration::from_secs(1);
/// Number of looks in a row that cause a warning. An election or a takeover is over by then.
const LOOKS_UNTIL_WARNING: u32 = 4;

/// Selects the changes that a watch reports. The default is all future changes of all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchQuery {
    /// Prefix of the keys to watch. Empty for all keys.
    pub prefix: Vec<u8>,
    /// Position of a read, or revision of a change, after which the watch starts. None to start with
    /// the next change.
    pub after: Option<Version>,
}

/// Boxed future that [`ChangeSource::next`] returns. It resolves to the next change in the store.
pub type NextChange<'a> = Pin<Box<dyn Future<Output = Result<Change>> + Send + 'a>>;

/// Source of the changes of a [`Watch`]. Each kind of store implements it.
pub trait ChangeSource: Send {
    /// Waits for the next change. This method is cancel-safe: dropping the future never loses a
    /// change.
    ///
    /// # Errors
    /// `INVALID` with `details.reason = "compacted"` if the reader was so slow that the store no
    /// longer has the next change; `CANCELED` after the store has closed.
    fn next(&mut self) -> NextChange<'_>;

    /// Returns the version up to which the source has returned all changes, if it knows one.
    fn position(&self) -> Option<Version> {
        None
    }

    /// Returns why the source can't receive changes at the moment, if it can't.
    #[doc(hidden)]
    fn obstacle(&self) -> Option<String> {
        None
    }

    /// Makes the source read ahead only while `room` has bytes left.
    #[doc(hidden)]
    fn share_memory(&mut self, _room: Arc<AtomicIsize>) {}
}

/// Stream of the changes in a store, returned by
/// [`StoreHandle::watch`](super::StoreHandle::watch).
///
/// ```
/// use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle, WatchQuery};
///
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// let users = StoreHandle::new("app:users", MemoryStore::open(MemoryOptions::default()));
/// let mut watch = users.watch(&WatchQuery::default()).await?;
/// users.set("alice", 1, None).await?;
///
/// let change = watch.next(None).await?.expect("the watch is open");
/// assert_eq!(change.events[0].key.as_str(), "alice");
/// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
/// ```
pub struct Watch {
    /// Source of the changes, or None after the watch has closed.
    source: Option<Box<dyn ChangeSource>>,
    alarm: Option<Alarm>,
}

/// Warns once of each long interruption. It outlasts a call, because a reader may use short timeouts.
struct Alarm {
    store_id: String,
    next_look: Instant,
    blocked_looks: u32,
}

impl Alarm {
    async fn next_change(&mut self, source: &mut dyn ChangeSource) -> Result<Change> {
        loop {
            let next_look = self.next_look;
            tokio::select! {
                biased;
                change = source.next() => return change.inspect(|_| self.blocked_looks = 0),
                () = async { sleep_until(next_look).await } => {}
            }
            let (obstacle, id) = (source.obstacle(), &self.store_id);
            self.next_look = Instant::now() + LOOK_PERIOD;
            self.blocked_looks = if obstacle.is_some() { self.blocked_looks + 1 } else { 0 };
            if let Some(cause) = obstacle.filter(|_| self.blocked_looks == LOOKS_UNTIL_WARNING) {
                warn_caller(&format!("a watch of {id} is interrupted: {cause}; trying again"));
            }
        }
    }
}

impl Watch {
    /// Creates a watch that returns the changes of `source`.
    #[must_use]
    pub fn new(source: impl ChangeSource + 'static) -> Self {
        Self { source: Some(Box::new(source)), alarm: None }
    }

    pub(super) fn warn_of_obstacles(&mut self, store_id: &str) {
        let (store_id, next_look) = (store_id.to_owned(), Instant::now());
        self.alarm = Some(Alarm { store_id, next_look, blocked_looks: 0 });
    }

    /// Returns why the watch can't receive changes at the moment, if it can't.
    #[doc(hidden)]
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        self.source.as_ref()?.obstacle()
    }

    /// Waits for the next change. Returns None after [`close`](Self::close) or an error.
    ///
    /// # Errors
    /// `TIMEOUT` if there is no change within `timeout`; the watch stays open. Every other error
    /// closes it:
    /// - `INVALID` with `details.reason = "compacted"` if the reader was so slow that the store no
    ///   longer has the next change;
    /// - `CANCELED` if the store has closed.
    pub async fn next(&mut self, timeout: Option<Duration>) -> Result<Option<Change>> {
        // A closed watch needs no timer.
        let Some(limit) = timeout.filter(|_| self.source.is_some()) else {
            return self.next_without_timeout().await;
        };
        let result = tokio::time::timeout(limit, self.next_without_timeout()).await;
        result.map_err(|_timed_out| Self::timeout_error(limit, self.obstacle()))?
    }

    /// Waits for the next change. If the caller drops the future, the watch stays open.
    pub(crate) async fn next_without_timeout(&mut self) -> Result<Option<Change>> {
        let Some(source) = &mut self.source else {
            return Ok(None); // The watch is closed.
        };
        let has_timers = cfg!(feature = "node") && tokio::runtime::Handle::try_current().is_ok();
        let result = match self.alarm.as_mut().filter(|_| has_timers) {
            Some(alarm) => alarm.next_change(source.as_mut()).await,
            None => source.next().await,
        };
        if result.is_err() {
            self.close();
        }
        result.map(Some)
    }

    /// Returns the version after which a new watch can continue this one, if the store knows it.
    #[must_use]
    pub fn position(&self) -> Option<Version> {
        self.source.as_ref()?.position()
    }

    /// Takes the memory of unread changes from `room`, which the watches of one script share.
    #[cfg(feature = "lua-api")]
    pub(crate) fn share_memory(&mut self, room: Arc<AtomicIsize>) {
        if let Some(source) = &mut self.source {
            source.share_memory(room);
        }
    }

    /// Returns the error of [`next`](Self::next), for a caller with a timer of its own.
    #[doc(hidden)]
    #[must_use]
    pub fn timeout_error(limit: Duration, obstacle: Option<String>) -> Error {
        Error::timeout(match obstacle {
            Some(cause) => format!("the watch is still interrupted after {limit:?}: {cause}"),
            None => format!("nothing changed within {limit:?}"),
        })
    }

    /// Ends the watch, so that [`next`](Self::next) returns None.
    pub fn close(&mut self) {
        self.source = None;
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.source.is_some() { "Watch{}" } else { "Watch{closed}" })
    }
}
