//! The task of a lock: it makes the calls that the holder asks for, and keeps its line informed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{LockOptions, Shared};
#[cfg(feature = "sql")]
use crate::adapters::sql::lanes::{Lane, with_patience};
use crate::core::lock::{Answer, End, Obstacle, Patience, Phase, Proof, Request};
use crate::core::types::clock::Clock as _;
#[cfg(feature = "sql")]
use crate::core::types::entry::Condition;
use crate::core::types::entry::{Entry, PutOptions};
use crate::core::types::error::{Cause, Error, ErrorKind, Outcome, Result};
use crate::core::types::value::Value;
use crate::stores::store::lock_lines::{Member as _, Ticket, has_lost_folder, lock_value};
use crate::stores::store::warning::warn_caller;
use crate::stores::store::{Backend, RawWallClock, ResolvedWrite, StoreHandle};

/// Time between two looks of a waiter at the process of the holder.
const OWNER_PERIOD: Duration = Duration::from_millis(200);
/// Time in which a task that was canceled just before its engine closes can release its lock.
const CLOSE_GRACE: Duration = Duration::from_millis(250);

struct Task {
    shared: Arc<Shared>,
    store: StoreHandle,
    ticket: Ticket,
    options: LockOptions,
}

/// Starts the task. It ends when the lock is cleaned up, or when the engine closes.
pub(super) fn spawn(
    shared: Arc<Shared>,
    store: StoreHandle,
    options: LockOptions,
    mut is_closing: watch::Receiver<bool>,
) -> Result<()> {
    if *is_closing.borrow() {
        return Err(Error::unavailable("the engine is closed").with_retryable(false));
    }
    let lines = store.lock_context.lines(store.id());
    let ticket = lines.join(Arc::clone(store.unchecked()), &shared.key, shared.clone());
    let task = Task { shared, store, ticket, options };
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = task.shared.wait_for(|state, now_ms| state.holder.is_done(now_ms).then_some(())) => {}
            () = task.end_with_engine(&mut is_closing) => {}
            () = task.make_calls() => {}
            () = task.stand_in_line() => {}
        }
    });
    Ok(())
}

impl Task {
    /// Returns when the engine closes, unless the holder first has to remove its entry.
    async fn end_with_engine(&self, is_closing: &mut watch::Receiver<bool>) {
        let is_closing = is_closing.wait_for(|is_closing| *is_closing).await.is_ok();
        let has_ended = self.shared.wait_for(|state, now_ms| {
            (!matches!(state.holder.phase(now_ms), Phase::Held { .. })).then_some(())
        });
        _ = timeout(CLOSE_GRACE, has_ended).await;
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
        let mut value = Value::from(self.shared.name());
        let witness = self.store.witness().filter(|_| !self.options.keep_after_crash);
        let mut has_warned = false;
        let mut patience = Patience::default();
        loop {
            let request = self.shared.wait_for(|state, now_ms| state.holder.poll(now_ms)).await;
            if matches!(request, Request::Put(_)) && !self.shared.state.borrow().holder.has_entry()
            {
                let label = witness.and_then(|witness| witness.label(self.options.has_job));
                value = (self.ticket.claim(self.shared.name()) + &label.unwrap_or_default()).into();
            }
            let sent_ms = self.shared.now_ms();
            let call = self.call(request, &value, in_doubt.as_ref());
            #[cfg(feature = "sql")]
            let call = self.in_lane(request, patience, call);
            let mut result = call.await;
            let length_ms = self.shared.now_ms().saturating_sub(sent_ms);
            let is_overdue =
                patience.record(&self.shared.state.borrow().holder, request, length_ms);
            let cause = result.as_ref().err().and_then(Error::cause);
            let is_abandoned = is_overdue && cause == Some(Cause::Silence);
            let proof = self.prove(&mut result, &value).await;
            let (answer, entry, error) = match result {
                Ok((answer, entry)) => (answer, entry, None),
                Err(error) => match answer_for_error(request, &error) {
                    Answer::Rejected => (Answer::Rejected, None, None),
                    answer => (answer, None, Some(error)),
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
                state.meets_data = entry.as_ref().is_some_and(|it| lock_value(it).is_none());
                match is_abandoned {
                    true => state.holder.answer_after_silence(now_ms, answer),
                    false => state.holder.answer_with_proof(now_ms, answer, proof),
                }
            });
            has_warned = has_warned || self.warn_of_obstacle();
            if entry.is_some() || matches!(answer, Answer::Absent | Answer::Deleted) {
                let read_ms = (request == Request::Read).then_some(length_ms);
                self.ticket.report(entry.as_ref(), read_ms);
            }
            // A memory store answers at once, so nothing else would make this loop yield.
            tokio::task::yield_now().await;
        }
    }

    /// Returns what is certain about the owner of an entry that a waiter has read.
    ///
    /// The last writes of an owner that has ended can include a renewal, so a new read replaces the result.
    async fn prove(&self, result: &mut Result<(Answer, Option<Entry>)>, value: &Value) -> Proof {
        let phase = self.shared.state.borrow().holder.phase(self.shared.now_ms());
        let (Ok((Answer::Present { .. }, Some(entry))), Some(witness), Phase::Waiting) =
            (&*result, self.store.witness(), phase)
        else {
            return Proof::None;
        };
        if !lock_value(entry).is_some_and(|it| witness.proves_end(it)) {
            return Proof::None;
        }
        let abandoned = entry.value.clone();
        *result = match self.store.unchecked().settle().await {
            Ok(true) => Box::pin(self.call(Request::Read, value, None)).await,
            Ok(false) => return Proof::Ended,
            Err(error) => Err(error),
        };
        match result {
            Ok((_, Some(entry))) if entry.value == abandoned => Proof::Settled,
            _ => Proof::None,
        }
    }

    /// Warns and returns true if the lock waits for anything but a holder.
    fn warn_of_obstacle(&self) -> bool {
        let cause = self.shared.update(|state, now_ms| {
            let obstacle = state.holder.obstacle().filter(|obstacle| match obstacle {
                Obstacle::Taken => state.meets_data,
                Obstacle::Failure => state.error.is_some(),
                Obstacle::SlowStore => true,
            })?;
            (state.holder.phase(now_ms) == Phase::Waiting).then(|| state.cause(obstacle))
        });
        let Some(cause) = cause else { return false };
        let (id, cause) = (self.store.id(), cause.message());
        warn_caller(&format!("a lock in {id} is not acquired: {cause}; trying again"));
        true
    }

    /// Lets the calls that keep a lock in an SQL store pass all others, and gives them their patience.
    ///
    /// Many holders look at their entries all the time, so all calls pass such a read. But a holder
    /// makes one call at a time, and gives the read up for its renewal.
    #[cfg(feature = "sql")]
    async fn in_lane<T>(
        &self,
        request: Request,
        patience: Patience,
        call: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let now_ms = self.shared.now_ms();
        let holder = self.shared.state.borrow().holder;
        let patience = patience.for_request_ms(&holder, request).map(Duration::from_millis);
        let call = with_patience(patience, call);
        match (request, holder.patience_for_read_ms(now_ms), holder.phase(now_ms)) {
            _ if self.store.backend() != Backend::Sql => call.await,
            (Request::Read, Some(ms), _) => {
                let call = Lane::Polling.scope(call);
                let result = timeout(Duration::from_millis(ms), call).await;
                result.map_err(|_| Error::timeout("the store is busy").with_retryable(true))?
            }
            (Request::Put(Condition::Version(_)), ..) | (.., Phase::Held { .. }) => {
                Lane::Urgent.scope(call).await
            }
            _ => call.await,
        }
    }

    /// Returns the answer, and the entry that the call has written or found.
    async fn call(
        &self,
        request: Request,
        value: &Value,
        in_doubt: Option<&Error>,
    ) -> Result<(Answer, Option<Entry>)> {
        let key = self.shared.key.as_str();
        let written = |entry: Entry| (Answer::Written(entry.version), Some(entry));
        Ok(match request {
            Request::Put(condition) => {
                let announced = self.store.unchecked().cluster_timing().await?;
                let (_, entry_ttl) = self.store.lock_times(&self.options, announced)?;
                let options = PutOptions { ttl: Some(entry_ttl), condition };
                written(self.store.put(key, value.clone(), options).await?)
            }
            Request::Delete(version) => {
                self.store.delete(key, Some(version)).await?;
                (Answer::Deleted, None)
            }
            Request::Resolve => {
                match self.store.resolve(in_doubt.expect("a write has failed")).await? {
                    ResolvedWrite::Put(entry) => written(entry),
                    ResolvedWrite::Deleted(_) => (Answer::Deleted, None),
                    ResolvedWrite::Set | ResolvedWrite::Transacted(_) => {
                        (Answer::Unresolvable, None)
                    }
                }
            }
            Request::Read => match self.store.entry(key).await? {
                None => (Answer::Absent, None),
                Some(entry) => {
                    // A memory store reports an expiry to its watches only at its next cleanup.
                    let deadline =
                        entry.expires_at.filter(|_| self.store.backend() == Backend::Memory);
                    let expires_in_ms =
                        deadline.map(|at| at.0.saturating_sub(RawWallClock.now().0));
                    let has_own_value = self.shared.has_written(&entry);
                    (
                        Answer::Present { version: entry.version, has_own_value, expires_in_ms },
                        Some(entry),
                    )
                }
            },
        })
    }

    async fn stand_in_line(&self) {
        // The first attempt needs no watch, and must not wait for one.
        let has_tried = self.shared.wait_for(|state, now_ms| match state.holder.phase(now_ms) {
            Phase::Waiting if self.options.wait.is_zero() => None,
            Phase::Waiting => state.holder.obstacle().map(|_| true),
            phase => Some(matches!(phase, Phase::Held { .. })),
        });
        if has_tried.await {
            self.ticket.watch();
        }
        let wait = self
            .shared
            .wait_for(|state, now_ms| (state.holder.phase(now_ms) != Phase::Waiting).then_some(()));
        let look_at_owners = async {
            while let Some(witness) = self.store.witness() {
                sleep(OWNER_PERIOD).await;
                self.ticket.look_at_owner(witness);
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = wait => {}
            () = look_at_owners => {}
        }
        self.ticket.stop_waiting();
        std::future::pending().await
    }
}

fn answer_for_error(request: Request, error: &Error) -> Answer {
    use ErrorKind::{AlreadyExists, Conflict, NotFound};
    let is_forgotten = matches!(error.cause(), Some(Cause::Forgotten | Cause::SessionExpired));
    let is_unknown = error.outcome() == Some(Outcome::Unknown);
    match request {
        Request::Read if has_lost_folder(error) => Answer::Absent,
        Request::Read if error.retryable() => Answer::Failed,
        Request::Read => Answer::Refused,
        _ if matches!(error.kind(), AlreadyExists | Conflict | NotFound) => Answer::Rejected,
        _ if is_forgotten => Answer::Unresolvable,
        _ if is_unknown => Answer::Unknown,
        Request::Resolve => Answer::Unresolvable,
        _ if error.retryable() && !has_lost_folder(error) => Answer::Failed,
        _ => Answer::Refused,
    }
}
