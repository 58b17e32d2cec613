//! The task of a lock: it makes the calls that the holder asks for, and watches or polls the key.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Shared;
use crate::core::lock::{Answer, End, Hint, Phase, Request};
use crate::core::types::clock::Clock as _;
use crate::core::types::entry::{Entry, PutOptions, Ttl};
use crate::core::types::error::{Error, ErrorKind, Outcome, Result};
use crate::core::types::value::Value;
use crate::stores::store::{Backend, RawWallClock, ResolvedWrite, StoreHandle, WatchQuery};

/// Time between the end of a watch and the start of the next one, or between two polls.
const WATCH_PAUSE: Duration = Duration::from_millis(250);

struct Task {
    shared: Arc<Shared>,
    store: StoreHandle,
    /// Value of the entry. No other holder has the same.
    value: Value,
    entry_ttl: Ttl,
}

/// Starts the task. It ends when the lock is cleaned up, or when the engine closes.
pub(super) fn spawn(
    shared: Arc<Shared>,
    store: StoreHandle,
    entry_ttl: Ttl,
    mut is_closing: watch::Receiver<bool>,
) -> Result<()> {
    if *is_closing.borrow() {
        return Err(Error::unavailable("the engine is closed").with_retryable(false));
    }
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map_err(|error| Error::internal(format!("the system has no random numbers: {error}")))?;
    let value = format!("lock-{:032x}", u128::from_be_bytes(id)).into();
    let task = Task { shared, store, value, entry_ttl };
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = task.shared.wait_for(|state, now_ms| state.holder.is_done(now_ms).then_some(())) => {}
            () = task.end_with_engine(&mut is_closing) => {}
            () = task.make_calls() => {}
            () = task.watch_key() => {}
        }
    });
    Ok(())
}

impl Task {
    /// Returns when the engine closes, unless the holder first has to remove its entry.
    async fn end_with_engine(&self, is_closing: &mut watch::Receiver<bool>) {
        let is_closing = is_closing.wait_for(|is_closing| *is_closing).await.is_ok();
        let ends_now = is_closing
            && self.shared.update(|state, now_ms| match state.holder.phase(now_ms) {
                // The caller may still be working, so the entry stays until it expires.
                Phase::Held { .. } => {
                    state.is_closed = true;
                    true
                }
                Phase::Waiting => {
                    state.is_closed = true;
                    state.holder.release(now_ms);
                    false
                }
                Phase::Ended(End::Released | End::GaveUp(_)) => false,
                Phase::Ended(End::Expired | End::Removed) => true,
            });
        if !ends_now {
            std::future::pending::<()>().await;
        }
    }

    async fn make_calls(&self) {
        // The error that identifies the write whose outcome is unknown.
        let mut in_doubt = None;
        loop {
            let request = self.shared.wait_for(|state, now_ms| state.holder.poll(now_ms)).await;
            let (answer, error) = match self.call(request, in_doubt.as_ref()).await {
                Ok(answer) => (answer, None),
                Err(error) => match answer_for_error(request, &error) {
                    Answer::Rejected => (Answer::Rejected, None),
                    answer => (answer, Some(error)),
                },
            };
            if answer == Answer::Unknown && request != Request::Resolve {
                in_doubt.clone_from(&error);
            }
            self.shared.update(|state, now_ms| {
                // The error that has put a write in doubt says more than the failure to resolve it.
                if answer != Answer::Unresolvable {
                    state.error = error;
                }
                state.holder.answer(now_ms, answer);
            });
            // A memory store answers at once, so nothing else would make this loop yield.
            tokio::task::yield_now().await;
        }
    }

    async fn call(&self, request: Request, in_doubt: Option<&Error>) -> Result<Answer> {
        let key = self.shared.key.as_str();
        Ok(match request {
            Request::Put(condition) => {
                let options = PutOptions { ttl: Some(self.entry_ttl), condition };
                Answer::Written(self.store.put(key, self.value.clone(), options).await?.version)
            }
            Request::Delete(version) => {
                self.store.delete(key, Some(version)).await?;
                Answer::Deleted
            }
            Request::Resolve => {
                match self.store.resolve(in_doubt.expect("a write has failed")).await? {
                    ResolvedWrite::Put(entry) => Answer::Written(entry.version),
                    ResolvedWrite::Deleted(_) => Answer::Deleted,
                    ResolvedWrite::Set | ResolvedWrite::Transacted(_) => Answer::Unresolvable,
                }
            }
            Request::Read => match self.store.entry(key).await? {
                None => Answer::Absent,
                Some(Entry { value, version, expires_at, .. }) => {
                    // A memory store reports an expiry to its watches only at its next cleanup.
                    let deadline = expires_at.filter(|_| self.store.backend() == Backend::Memory);
                    let expires_in_ms =
                        deadline.map(|at| at.0.saturating_sub(RawWallClock.now().0));
                    Answer::Present { version, has_own_value: value == self.value, expires_in_ms }
                }
            },
        })
    }

    /// Passes the changes of the key to the holder, and replaces each watch that ends.
    ///
    /// In a store without watches, it makes the holder read the key after each pause.
    async fn watch_key(&self) {
        // The first attempt needs no watch, and must not wait for one.
        let has_tried = self.shared.wait_for(|state, now_ms| {
            let is_held = matches!(state.holder.phase(now_ms), Phase::Held { .. });
            (is_held || state.holder.obstacle().is_some()).then_some(())
        });
        has_tried.await;

        let key = &self.shared.key;
        let query = WatchQuery { prefix: key.as_str().into(), after: None };
        let hint = |hint| self.shared.update(|state, _| state.holder.hint(hint));
        loop {
            let watch = self.store.watch(&query).await;
            if !self.store.has_watches() || watch.as_ref().is_err_and(has_lost_folder) {
                hint(Hint::MayBeGone);
            }
            if let Ok(mut watch) = watch {
                // The read after this hint covers the time before the watch.
                hint(Hint::MayBeGone);
                while let Ok(Some(change)) = watch.next(None).await {
                    for event in change.events.iter().filter(|event| event.key == *key) {
                        match &event.entry {
                            None => hint(Hint::MayBeGone),
                            Some(entry) if entry.value != self.value => hint(Hint::ForeignWrite),
                            Some(_) => {}
                        }
                    }
                    // Many changes of other keys with this prefix must not delay a renewal.
                    tokio::task::yield_now().await;
                }
            }
            tokio::time::sleep(WATCH_PAUSE).await;
        }
    }
}

/// Returns true if the entry has gone with the data folder. Another process can start a new one.
fn has_lost_folder(error: &Error) -> bool {
    error.detail("reason").and_then(Value::as_str) == Some("folder_lost")
}

fn answer_for_error(request: Request, error: &Error) -> Answer {
    use ErrorKind::{AlreadyExists, Conflict, NotFound};
    let reason = error.detail("reason").and_then(Value::as_str);
    let is_unknown = error.outcome() == Some(Outcome::Unknown);
    match request {
        Request::Read if has_lost_folder(error) => Answer::Absent,
        Request::Read if error.retryable() => Answer::Failed,
        Request::Read => Answer::Refused,
        _ if matches!(error.kind(), AlreadyExists | Conflict | NotFound) => Answer::Rejected,
        _ if matches!(reason, Some("forgotten" | "session_expired")) => Answer::Unresolvable,
        _ if is_unknown => Answer::Unknown,
        Request::Resolve => Answer::Unresolvable,
        _ if error.retryable() && !has_lost_folder(error) => Answer::Failed,
        _ => Answer::Refused,
    }
}
