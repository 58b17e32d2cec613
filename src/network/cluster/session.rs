//! Executes each write of a program exactly once, even if it is sent several times.
//!
//! The first write opens a client session in the cluster. Every write then has a number in this
//! session (a [`SessionStamp`]). The state machine executes each number once, and returns the saved
//! reply if it receives another copy.
//!
//! If the outcome of a write is unknown, [`ClusterSession`] keeps the write and its number.
//! [`ClusterSession::resolve`] sends the same copy again. The caller finds the *write id* for this
//! in `details.operation` of the error.
//!
//! Invariants:
//! 1. A write keeps its number for all copies. It gets a new number only after the cluster has
//!    rejected the only copy.
//! 2. If the caller drops the future of a write, the write cannot be resolved any more.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::access::ClusterAccess;
use crate::core::kv::{
    Action, Command, CommandResult, Rejection, RejectionReason, SessionId, SessionStamp,
};
use crate::core::raft::{ClientSession, Failure};
use crate::core::types::error::{Cause, Error, Outcome, Result};
use crate::network::client::WriteResponse;
use crate::network::protocol::{AppliedWrite, time_left};

/// Ten years. A longer timeout, such as `Duration::MAX`, counts as this.
const TIMEOUT_WITHOUT_OVERFLOW: Duration = Duration::from_hours(87_600);

/// Connection to a cluster that executes each write exactly once.
pub struct ClusterSession {
    access: ClusterAccess,
    state: Arc<Mutex<SessionState>>,
    /// Locked by the write that opens the client session. Other writes wait for it.
    opening: Arc<tokio::sync::Mutex<()>>,
    line: Arc<Line>,
}

/// The writes that wait for room in the client session.
#[derive(Default)]
struct Line {
    /// Locked by the first one.
    front: tokio::sync::Mutex<()>,
    has_write_ended: Notify,
    /// Size of the puts of all writes that wait or run, in bytes.
    running_bytes: AtomicU64,
}

/// Client session and the writes that [`ClusterSession::resolve`] can send again.
#[derive(Default)]
struct SessionState {
    client_session: ClientSession,
    /// Writes with an unknown outcome, by write id.
    unresolved: BTreeMap<String, (SessionStamp, Action)>,
}

/// Result of sending a write in a client session.
enum SendResult {
    /// The state machine has replied to the write.
    Replied(CommandResult),
    /// The client session has expired, and the write was certainly not executed.
    SessionExpired,
}

impl ClusterSession {
    /// Creates a session. The first write opens it in the cluster.
    #[must_use]
    pub fn new(access: ClusterAccess) -> Self {
        Self { access, state: Arc::default(), opening: Arc::default(), line: Arc::default() }
    }

    /// Returns the same session on another way to the cluster.
    #[cfg(feature = "store")]
    pub(crate) fn through(&self, access: ClusterAccess) -> Self {
        Self {
            access,
            state: Arc::clone(&self.state),
            opening: Arc::clone(&self.opening),
            line: Arc::clone(&self.line),
        }
    }

    /// Returns the node or client that this session uses.
    #[must_use]
    pub const fn access(&self) -> &ClusterAccess {
        &self.access
    }

    /// Returns the size of the puts that a new write would wait behind, in bytes.
    #[cfg(feature = "store")]
    pub(crate) fn running_bytes(&self) -> u64 {
        self.line.running_bytes.load(Ordering::Relaxed)
    }

    /// Executes an action exactly once. If the session is full, the write first waits for its turn.
    ///
    /// # Errors
    /// If the outcome is unknown, `details.operation` contains the id of the write for
    /// [`ClusterSession::resolve`].
    pub async fn write(&self, action: Action, timeout: Duration) -> Result<CommandResult> {
        let _counted = RunningBytes::add(&self.line.running_bytes, action.put_bytes());
        let timeout = timeout.min(TIMEOUT_WITHOUT_OVERFLOW);
        if let ClusterAccess::Client(client) = &self.access
            && self.lock_state().client_session.needs_opening()
            && let load_time = client.load_time()
            && (client.is_patient() || !load_time.is_zero())
        {
            // The search for a node must not leave the write too little time for a known outcome.
            self.open_if_needed(Instant::now() + timeout + load_time).await?;
        }
        let deadline = Instant::now() + timeout;
        // The client session can expire at any time. Then start over in a new session.
        loop {
            self.open_if_needed(deadline).await?;
            let Some(stamp) = self.wait_for_stamp(deadline).await? else { continue };
            match self.send(stamp, &action, deadline).await? {
                SendResult::Replied(reply) => return Ok(reply),
                SendResult::SessionExpired => {}
            }
        }
    }

    /// Sends a write with an unknown outcome again, and returns its action and reply. The cluster
    /// executes the write only if it has not done so before.
    ///
    /// If several calls resolve the same write at once, only one of them returns the reply.
    ///
    /// # Errors
    /// `UNAVAILABLE` with `details.reason = "forgotten"` if this session does not know the write,
    /// or no longer. If the outcome remains unknown, the write can be resolved again.
    pub async fn resolve(
        &self,
        write_id: &str,
        timeout: Duration,
    ) -> Result<(Action, CommandResult)> {
        let deadline = Instant::now() + timeout.min(TIMEOUT_WITHOUT_OVERFLOW);

        // Resend the write with its original sequence number, so that it executes at most once.
        let unresolved = self.unresolved_write(write_id);
        let (stamp, action) = unresolved.ok_or_else(|| forgotten_error(write_id))?;
        let command = Command { session: Some(stamp), action: action.clone() };
        let response = self.access.write(command, time_left(deadline)).await;
        let AppliedWrite { reply, .. } = response.answer.map_err(|failure| {
            // Even if this copy was not sent, an earlier one may have been executed.
            let error = Failure { outcome: Outcome::Unknown, ..failure }.to_error();
            error.with_detail("operation", write_id.to_owned())
        })?;

        // If a concurrent call has resolved the write first, the cluster may have dropped its saved
        // reply, and this reply may be wrong.
        let mut state = self.lock_state();
        let is_first_reply = state.unresolved.remove(write_id).is_some();
        // Newer writes may also have taken its place in the session while this copy was on its way.
        if !is_first_reply || is_rejected(&reply, RejectionReason::SequenceTooLow) {
            return Err(forgotten_error(write_id));
        }

        // The saved replies are also lost when the client session expires.
        if is_rejected(&reply, RejectionReason::SessionExpired) {
            state.expire(stamp.session);
            return Err(session_expired_error());
        }
        state.client_session.finish(stamp);
        Ok((action, reply))
    }

    /// Returns the action of a write with an unknown outcome, or None if this session does not know
    /// the write.
    #[must_use]
    pub fn unresolved_action(&self, write_id: &str) -> Option<Action> {
        let state = self.lock_state();
        let (_, action) = state.unresolved.get(write_id)?;
        Some(action.clone())
    }

    /// Opens a client session in the cluster, unless one is open already.
    pub(crate) async fn open_if_needed(&self, deadline: Instant) -> Result<()> {
        if !self.lock_state().client_session.needs_opening() {
            return Ok(());
        }

        // If several writes need a session, the first one opens it and the others wait here.
        let Ok(_opening_guard) =
            tokio::time::timeout(time_left(deadline), self.opening.lock()).await
        else {
            let error = Error::timeout("the cluster did not open a client session in time");
            return Err(error.with_outcome(Outcome::None));
        };
        if !self.lock_state().client_session.needs_opening() {
            return Ok(());
        }

        let command = Command::new(Action::OpenSession);
        match self.access.write(command, time_left(deadline)).await.answer {
            Ok(AppliedWrite { reply: CommandResult::SessionOpened(id), .. }) => {
                let mut state = self.lock_state();
                // The cluster has forgotten the replies to the writes of an expired session.
                state.unresolved.clear();
                state.client_session.mark_opened(id);
                Ok(())
            }
            Ok(AppliedWrite { reply, .. }) => {
                Err(Error::internal(format!("unexpected reply to OpenSession: {reply:?}")))
            }
            // The write that needs the session was not sent yet.
            Err(failure) => Err(failure.to_error().with_outcome(Outcome::None)),
        }
    }

    /// Like [`ClusterSession::new_stamp`], but waits for room behind the earlier writes.
    async fn wait_for_stamp(&self, deadline: Instant) -> Result<Option<SessionStamp>> {
        if self.line.front.try_lock().is_ok()
            && let Ok(stamp) = self.new_stamp()
        {
            return Ok(stamp);
        }
        let turn = async {
            let _front = self.line.front.lock().await;
            loop {
                match self.new_stamp() {
                    Ok(stamp) => return stamp,
                    Err(_full) => self.line.has_write_ended.notified().await,
                }
            }
        };
        // A write that starts just before its deadline would end with an unknown outcome.
        Box::pin(tokio::time::timeout(time_left(deadline) * 4 / 5, turn))
            .await
            .or_else(|_| self.new_stamp())
    }

    /// Returns the session stamp for a new write, or None if the client session has expired in the
    /// meantime.
    fn new_stamp(&self) -> Result<Option<SessionStamp>> {
        let mut state = self.lock_state();
        if state.client_session.needs_opening() {
            return Ok(None);
        }
        state.client_session.begin().map(Some)
    }

    /// Sends a write and waits for the reply. If the outcome is unknown, keeps the write for
    /// [`ClusterSession::resolve`].
    async fn send(
        &self,
        stamp: SessionStamp,
        action: &Action,
        deadline: Instant,
    ) -> Result<SendResult> {
        // Finish the write in the client session on return, or if the future is dropped.
        let mut finish_guard = FinishGuard { session: self, stamp: Some(stamp) };
        let command = Command { session: Some(stamp), action: action.clone() };
        let WriteResponse { answer, was_repeated } =
            self.access.write(command, time_left(deadline)).await;

        match answer {
            Ok(AppliedWrite { reply, .. })
                if is_rejected(&reply, RejectionReason::SessionExpired) =>
            {
                self.lock_state().expire(stamp.session);
                // If the write was sent twice, the first copy may have been executed before the
                // session expired.
                if was_repeated {
                    Err(session_expired_error())
                } else {
                    Ok(SendResult::SessionExpired)
                }
            }
            Ok(AppliedWrite { reply, .. }) => Ok(SendResult::Replied(reply)),
            Err(failure) if failure.outcome == Outcome::None => Err(failure.to_error()),
            Err(failure) => {
                // The outcome is unknown. Leave the write unfinished, so that it can be retried.
                finish_guard.stamp = None;
                let write_id = self.keep_unresolved(stamp, action.clone());
                Err(failure.to_error().with_detail("operation", write_id))
            }
        }
    }

    /// Keeps a write with an unknown outcome for a retry, and returns the id of the write.
    fn keep_unresolved(&self, stamp: SessionStamp, action: Action) -> String {
        let SessionStamp { session, seq, .. } = stamp;
        let write_id = format!("{:016x}-{}-{seq}", session.epoch, session.index);

        let mut state = self.lock_state();
        let SessionState { client_session, unresolved } = &mut *state;
        client_session.keep_for_retry(stamp);

        // The client session limits how many writes can be retried. Forget those that it has
        // dropped.
        unresolved.retain(|_, (stamp, _)| client_session.stamp_for_retry(*stamp).is_some());
        unresolved.insert(write_id.clone(), (stamp, action));
        write_id
    }

    /// Returns the session stamp and the action for a retry of a write, or None if the write can no
    /// longer be retried.
    fn unresolved_write(&self, write_id: &str) -> Option<(SessionStamp, Action)> {
        let state = self.lock_state();
        let (stamp, action) = state.unresolved.get(write_id)?;
        Some((state.client_session.stamp_for_retry(*stamp)?, action.clone()))
    }

    fn lock_state(&self) -> MutexGuard<'_, SessionState> {
        // The state is valid even after a panic: no method panics between two changes.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SessionState {
    /// Records that a client session has expired in the cluster. The next write then opens a new
    /// one.
    fn expire(&mut self, session: SessionId) {
        // Another write may have opened a new session already.
        if self.client_session.id() == Some(session) {
            self.client_session.mark_expired();
        }
    }
}

/// Guard that counts the bytes of a write until it is dropped.
struct RunningBytes<'a>(&'a AtomicU64, u64);

impl<'a> RunningBytes<'a> {
    fn add(total: &'a AtomicU64, bytes: u64) -> Self {
        total.fetch_add(bytes, Ordering::Relaxed);
        Self(total, bytes)
    }
}

impl Drop for RunningBytes<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// Guard that marks a write as finished when dropped, so that the cluster may forget the saved
/// reply.
struct FinishGuard<'a> {
    session: &'a ClusterSession,
    /// Session stamp of the write to finish. None disarms the guard.
    stamp: Option<SessionStamp>,
}

impl Drop for FinishGuard<'_> {
    fn drop(&mut self) {
        if let Some(stamp) = self.stamp {
            self.session.lock_state().client_session.finish(stamp);
        }
        self.session.line.has_write_ended.notify_one();
    }
}

impl fmt::Debug for ClusterSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Session").field(&self.access).finish()
    }
}

fn is_rejected(reply: &CommandResult, expected: RejectionReason) -> bool {
    matches!(reply, CommandResult::Refused(Rejection { reason, .. }) if *reason == expected)
}

fn session_expired_error() -> Error {
    Error::unavailable("the client session expired during the write")
        .with_cause(Cause::SessionExpired)
        .with_outcome(Outcome::Unknown)
}

fn forgotten_error(write_id: &str) -> Error {
    Error::unavailable(format!("the write {write_id} can no longer be resolved; read the key"))
        .with_cause(Cause::Forgotten)
        .with_outcome(Outcome::Unknown)
}
