//! [`StoreHandle::update`] and [`StoreHandle::increment`]. `core::update` decides, and [`Update`] makes the calls.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::update_turns::Turn;
use super::{Backend, RawWallClock, ResolvedWrite, StoreHandle};
use crate::core::types::clock::{Clock as _, UnixMillis};
use crate::core::types::entry::{Entry, Key, PutOptions, Read, ReadPurpose, Ttl};
use crate::core::types::error::{Error, Outcome, Result};
use crate::core::types::limits::TTL_MS_MAX;
use crate::core::types::value::merge::Sight;
use crate::core::types::value::{Encoded, Value};
use crate::core::update::{self, Expiry, Next, PAUSE_MS_MAX};

/// A browser has neither tokio's timers nor the system's clock.
const IS_BROWSER: bool = cfg!(all(target_family = "wasm", target_os = "unknown"));
/// Takes the place of the timeout outside a tokio runtime.
const UNTIMED_FAILURES_MAX: u32 = 1_000;

/// Options of [`StoreHandle::update`] and [`StoreHandle::increment`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct UpdateOptions {
    expiry: Expiry,
    timeout: Duration,
}

impl Default for UpdateOptions {
    fn default() -> Self {
        Self { expiry: Expiry::Keep(None), timeout: Duration::from_secs(30) }
    }
}

impl UpdateOptions {
    /// Replaces the deadline of the entry. With None, the entry never expires.
    pub const fn ttl(self, ttl: Option<Ttl>) -> Self {
        Self { expiry: Expiry::Replace(ttl), ..self }
    }

    /// Keeps the deadline of an entry, as by default, and gives a new entry this time to live.
    pub const fn initial_ttl(self, ttl: Option<Ttl>) -> Self {
        Self { expiry: Expiry::Keep(ttl), ..self }
    }

    /// Limits the wait for other updates, and the retries. An attempt is completed. The default is 30 s.
    pub const fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the options of another language.
    #[doc(hidden)]
    pub fn from_seconds(
        ttl: Option<f64>,
        initial_ttl: Option<f64>,
        timeout: Option<f64>,
    ) -> Result<Self> {
        let options = match (ttl, initial_ttl) {
            (Some(_), Some(_)) => {
                return Err(Error::invalid("an update has a ttl and an initial ttl; give one"));
            }
            (Some(seconds), None) => Self::default().ttl(Ttl::from_seconds(seconds)?),
            (None, seconds) => {
                Self::default().initial_ttl(Ttl::from_seconds(seconds.unwrap_or(0.0))?)
            }
        };
        match timeout {
            None => Ok(options),
            Some(seconds @ 0.0..) => {
                Ok(options.timeout(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)))
            }
            Some(seconds) => {
                Err(Error::invalid(format!("timeout: {seconds} is not a duration; set 0 or more")))
            }
        }
    }
}

impl StoreHandle {
    /// Replaces the value of a key by a function of it, exactly once, and returns the new entry.
    ///
    /// `change` gets None for an absent key. It runs again if someone else has written the key meanwhile.
    /// The entry keeps its deadline. A table that `change` builds anew keeps the nulls and the kind of the one that it edits.
    ///
    /// ```
    /// # use plimsoll::store::{MemoryOptions, MemoryStore, StoreHandle};
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// # let scores = StoreHandle::new("app:scores", MemoryStore::open(MemoryOptions::default()));
    /// let best = |old: Option<plimsoll::Value>| Ok(old.and_then(|it| it.as_integer()).unwrap_or(0).max(42).into());
    /// assert_eq!(scores.update("best", Default::default(), best).await?.value, 42.into());
    /// # Ok::<(), plimsoll::error::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    /// - The error of `change`, after which nothing is written.
    /// - At the timeout: `TIMEOUT` if others were always faster, or else the last error of the store.
    /// - An error with the outcome `unknown` if the store can't find out whether the write has happened.
    /// - `INVALID` if `change` may have either edited or replaced a list item with parts that it can't see.
    /// - `INVALID` if the store lacks conditional writes; the other errors of [`put`](Self::put).
    pub async fn update(
        &self,
        key: &str,
        options: UpdateOptions,
        mut change: impl FnMut(Option<Value>) -> Result<Value>,
    ) -> Result<Entry> {
        let change = |stored: Option<Value>| {
            let new = change(stored.clone())?;
            let Some(stored) = stored else { return Ok(new) };
            // This checks the depth, on which the merge relies.
            Encoded::new(&new)?;
            Sight::default().merge(&stored, &stored, &new)
        };
        self.update_document(key, options, change).await
    }

    pub(super) async fn update_document(
        &self,
        key: &str,
        options: UpdateOptions,
        mut change: impl FnMut(Option<Value>) -> Result<Value>,
    ) -> Result<Entry> {
        let update = self.start_update(key, options).await?;
        loop {
            let stored = update.read().await?.found.map(|entry| entry.value);
            if let Some(entry) = update.write(change(stored).map_err(unwritten)?).await? {
                return Ok(entry);
            }
        }
    }

    /// Adds to an integer, exactly once, and returns the sum. An absent key counts as 0.
    ///
    /// # Errors
    /// Those of [`update`](Self::update), and `INVALID` if the value is no integer or would overflow.
    pub async fn increment(&self, key: &str, by: i64, options: UpdateOptions) -> Result<i64> {
        let update = self.prepare_update(key, options)?;
        // Increments need no turns among themselves, but must not overtake or outrun an update.
        if self.unchecked().can_increment() && self.lock_context.updates.has_line(&update.name()) {
            update.take_turn().await?;
            update.end();
        }
        let mut written = update.add(by).await?;
        if written.is_none() {
            update.take_turn().await?;
        }
        while written.is_none() {
            let counter = update.read().await?.found.map(|entry| entry.value);
            let sum = update::incremented(key, counter.as_ref(), by).map_err(unwritten)?;
            written = update.write(sum.into()).await?;
            if written.is_none() && update::should_add_again(update.progress().failures) {
                written = update.add(by).await?;
            }
        }
        Ok(written.and_then(|it| it.value.as_integer()).expect("an increment writes an integer"))
    }

    /// Waits for the turn of an update whose function runs in another language.
    #[doc(hidden)]
    pub async fn start_update(&self, key: &str, options: UpdateOptions) -> Result<Update> {
        let update = self.prepare_update(key, options)?;
        update.take_turn().await?;
        Ok(update)
    }

    fn prepare_update(&self, key: &str, options: UpdateOptions) -> Result<Update> {
        let key = self.for_update(key).map_err(unwritten)?;
        let limit = options.timeout.min(Duration::from_millis(TTL_MS_MAX));
        // An explored actor is a process of its own, so it waits for no turn.
        let virtual_deadline =
            self.lock_context.virtual_time().map(|now| now.after(limit.as_millis() as u64));
        let has_timers = !IS_BROWSER
            && virtual_deadline.is_none()
            && tokio::runtime::Handle::try_current().is_ok();
        let (deadline, progress) = (has_timers.then(|| Instant::now() + limit), Mutex::default());
        Ok(Update { store: self.clone(), key, options, deadline, virtual_deadline, progress })
    }
}

/// An update in steps: call [`read`](Self::read) and [`write`](Self::write) until the latter returns an entry.
#[doc(hidden)]
pub struct Update {
    store: StoreHandle,
    key: Key,
    options: UpdateOptions,
    /// None outside a tokio runtime.
    deadline: Option<Instant>,
    virtual_deadline: Option<UnixMillis>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    turn: Option<Turn>,
    /// Options of the next put. Each read allows one.
    put: Option<PutOptions>,
    attempt_start: Option<Instant>,
    failures: u32,
}

/// How a put has ended, if the update goes on.
enum Attempt {
    Written(Entry),
    ConditionFailed,
    /// The store has done nothing, and the update has paused.
    Postponed,
}

impl Update {
    fn name(&self) -> (String, Key) {
        (self.store.id().to_owned(), self.key.clone())
    }

    async fn take_turn(&self) -> Result<()> {
        if !IS_BROWSER && let Some(deadline) = self.deadline {
            let waiting = self.store.lock_context.updates.wait(self.name(), deadline);
            let (key, limit) = (&self.key, self.options.timeout);
            let late = |_| {
                unwritten(Error::timeout(format!(
                    "other updates of {key:?} in this process take more than {limit:?}"
                )))
            };
            let left = deadline.saturating_duration_since(Instant::now());
            let turn = timeout(left, waiting).await.map_err(late)?;
            let rest = self.progress().turn.insert(turn).rest();
            if !rest.is_zero() {
                sleep(rest).await;
            }
        }
        Ok(())
    }

    /// Lets the store add to the counter. Returns None if the store declines, which has no effect.
    async fn add(&self, by: i64) -> Result<Option<Entry>> {
        let (store, options) =
            (self.store.unchecked(), update::increment_options(self.options.expiry));
        while store.can_increment() {
            self.store.check_released().map_err(unwritten)?;
            self.announce_retries();
            let result = store.put(self.key.clone(), by.into(), options).await.map_err(unwritten);
            trace("adds up to", result.as_ref().map(Some));
            match self.settle(result).await? {
                Attempt::Written(entry) => return Ok(Some(entry)),
                Attempt::ConditionFailed => break,
                Attempt::Postponed => {}
            }
        }
        Ok(None)
    }

    pub async fn read(&self) -> Result<Read<Option<Entry>>> {
        loop {
            self.progress().attempt_start = self.deadline.map(|_| Instant::now());
            self.announce_retries();
            let result = self.store.read_for(ReadPurpose::Update, &self.key).await;
            trace("reads", result.as_ref().map(|it| it.found.as_ref()));
            match result {
                Ok(read) => {
                    let now = if IS_BROWSER { UnixMillis(0) } else { RawWallClock.now() };
                    let now = self.store.lock_context.virtual_time().unwrap_or(now);
                    self.progress().put =
                        Some(update::put_options(read.found.as_ref(), self.options.expiry, now));
                    return Ok(read);
                }
                Err(error)
                    if update::after_failure(&error, false) == Next::StartOverLater
                        && self.may_retry(PAUSE_MS_MAX).await => {}
                Err(error) => return Err(error.with_outcome(Outcome::None)),
            }
        }
    }

    /// Returns None if the update has to start over.
    pub async fn write(&self, value: Value) -> Result<Option<Entry>> {
        let options = self.progress().put.take();
        let options = options
            .ok_or_else(|| unwritten(Error::invalid("an update reads before each write")))?;
        self.announce_retries();
        let result = self.store.put(self.key.as_str(), value, options).await;
        trace("puts", result.as_ref().map(Some));
        let attempt_ms =
            self.progress().attempt_start.map_or(0, |it| it.elapsed().as_millis() as u64);
        let random = if IS_BROWSER { 1 } else { getrandom::u64().unwrap_or(1) };
        let backoff_ms = update::backoff_ms(self.progress().failures, attempt_ms, random);
        let entry = match self.settle(result).await? {
            Attempt::Written(entry) => entry,
            Attempt::ConditionFailed if !self.may_retry(backoff_ms).await => {
                return Err(self.outrun_error());
            }
            Attempt::ConditionFailed | Attempt::Postponed => return Ok(None),
        };
        let turn = self.progress().turn.take();
        if let Some(turn) = turn.filter(|_| self.store.backend() != Backend::Memory) {
            turn.end(|pace| pace.rest_ms(options.condition, entry.version, attempt_ms, random));
        }
        Ok(Some(entry))
    }

    /// Resolves a put until its outcome is known.
    async fn settle(&self, mut result: Result<Entry>) -> Result<Attempt> {
        let mut in_doubt = None;
        while let Err(error) = result {
            match update::after_failure(&error, in_doubt.is_some()) {
                Next::StartOver => return Ok(Attempt::ConditionFailed),
                Next::StartOverLater if self.may_retry(PAUSE_MS_MAX).await => {
                    return Ok(Attempt::Postponed);
                }
                Next::Resolve if self.may_retry(PAUSE_MS_MAX).await => {}
                Next::StayInDoubt => return Err(in_doubt.unwrap_or(error)),
                Next::StartOverLater | Next::Resolve | Next::Fail => return Err(error),
            }
            self.announce_retries();
            result =
                self.store.resolve(in_doubt.insert(error)).await.and_then(
                    |resolved| match resolved {
                        ResolvedWrite::Put(entry) => Ok(entry),
                        other => Err(Error::internal(format!("a put resolves to {other:?}"))),
                    },
                );
            trace("resolves", result.as_ref().map(Some));
        }
        result.map(Attempt::Written)
    }

    /// Lets the next update of the key start, as dropping this one does.
    pub fn end(&self) {
        self.progress().turn = None;
    }

    fn announce_retries(&self) {
        if self.store.lock_context.virtual_time() < self.virtual_deadline {
            self.store.lock_context.announce_retries();
        }
    }

    /// Counts a failure and pauses. Returns false instead if the time is up, or the engine closes.
    async fn may_retry(&self, pause_ms: u64) -> bool {
        self.progress().failures += 1;
        let has_time = self
            .deadline
            .map_or(self.progress().failures < UNTIMED_FAILURES_MAX, |it| Instant::now() < it);
        let is_late = self
            .virtual_deadline
            .is_some_and(|it| self.store.lock_context.virtual_time() >= Some(it));
        if !has_time || is_late || *self.store.lock_context.is_closing.borrow() {
            return false;
        }
        if !IS_BROWSER && pause_ms > 0 && self.deadline.is_some() {
            sleep(Duration::from_millis(pause_ms)).await;
        }
        true
    }

    fn outrun_error(&self) -> Error {
        let (key, attempts) = (&self.key, self.progress().failures);
        let message = format!(
            "the key {key:?} has changed during each attempt to update it in time ({attempts} in all); raise the timeout, or take a lock"
        );
        unwritten(Error::timeout(message))
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unwritten(error: Error) -> Error {
    error.or_outcome(Outcome::None)
}

/// Tells a simulator the result of one call within an update.
#[cfg_attr(not(simulated), allow(unused_variables))]
fn trace(verb: &str, result: Result<Option<&Entry>, &Error>) {
    #[cfg(simulated)]
    if let Ok(system) = crate::adapters::system::current() {
        system.trace(&match result {
            Ok(Some(entry)) => format!("{verb} {:?} as {}", entry.value, entry.version),
            Ok(None) => format!("{verb} nothing"),
            Err(error) if error.outcome() == Some(Outcome::Unknown) => {
                format!("{verb}, with an unknown outcome: {error}")
            }
            Err(error) => format!("{verb}, and fails: {error}"),
        });
    }
}
