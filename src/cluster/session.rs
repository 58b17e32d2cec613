//! Executes each write of a program exactly once, even if it is sent several times.
//!
//! The first write opens a client session in the cluster. Every write then has a number in this
//! session (a [`SessionStamp`]). The state machine executes each number once, and returns the saved
//! reply if it receives another copy.
//!
//! If the outcome of a write is unknown, [`ClusterSession`] keeps the write and its number.
//! [`ClusterSession::resolve`] sends the same copy again.
//!
//! Invariants:
//! 1. A write keeps its number for all copies. It gets a new number only after the cluster has
//!    rejected the only copy.
//! 2. If the caller drops the future of a write, the write cannot be resolved any more.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::access::ClusterAccess;
use crate::client::WriteResponse;
use crate::error::{Error, Outcome, Result};
use crate::kv::{
    Action, Command, CommandResult, Rejection, RejectionReason, SessionId, SessionStamp,
};
use crate::protocol::{AppliedWrite, time_left};
use crate::raft::ClientSession;

/// Connection to a cluster that executes each write exactly once.
pub struct ClusterSession {
    access: ClusterAccess,
    state: Mutex<State>,
    /// Locked by the write that opens the client session. Other writes wait for it.
    opening: tokio::sync::Mutex<()>,
}

/// Client session and the writes that [`ClusterSession::resolve`] can send again.
#[derive(Default)]
struct State {
    client_session: ClientSession,
    /// Writes whose outcome is unknown. The error of such a write contains its key in this map, so
    /// that the caller can send the write again.
    unresolved: BTreeMap<String, (SessionStamp, Action)>,
}

impl ClusterSession {
    /// Creates a session. The first write opens it in the cluster.
    #[must_use]
    pub fn new(access: ClusterAccess) -> Self {
        Self { access, state: Mutex::default(), opening: tokio::sync::Mutex::default() }
    }

    /// Returns the node or client that this session uses.
    #[must_use]
    pub const fn access(&self) -> &ClusterAccess {
        &self.access
    }

    /// Executes an action exactly once.
    ///
    /// # Errors
    /// If the outcome is unknown, `details.operation` contains the name of the write for
    /// [`ClusterSession::resolve`].
    pub async fn write(&self, action: Action, timeout: Duration) -> Result<CommandResult> {
        let deadline = Instant::now() + timeout;
        loop {
            // The write gets a stamp: its number in a client session. The session can expire at any
            // time. There is then no stamp, or no reply because the cluster has not executed the
            // write. Repeat it in a new session.
            self.open(deadline).await?;
            let Some(stamp) = self.new_stamp()? else { continue };
            if let Some(reply) = self.send(stamp, &action, deadline).await? {
                return Ok(reply);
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
        operation: &str,
        timeout: Duration,
    ) -> Result<(Action, CommandResult)> {
        let deadline = Instant::now() + timeout;

        // The cluster may have executed an earlier copy of this write. The new copy has the same
        // stamp, so the cluster then returns the saved reply, and does not execute it again.
        let unresolved = self.unresolved_write(operation);
        let (stamp, action) = unresolved.ok_or_else(|| forgotten_error(operation))?;
        let command = Command { session: Some(stamp), action: action.clone() };
        let sent = self.access.write(command, time_left(deadline)).await;
        let AppliedWrite { reply, .. } = sent.answer.map_err(|failure| {
            // Even if this copy was not sent, an earlier one may have been executed.
            let error = failure.to_error().with_outcome(Outcome::Unknown);
            error.with_detail("operation", operation.to_owned())
        })?;

        // Two calls may resolve the same write at once. When the first one has its reply, the
        // cluster may delete the saved reply. The second call may then get a wrong reply, so it
        // fails.
        let mut state = self.state();
        let is_first_reply = state.unresolved.remove(operation).is_some();
        if !is_first_reply {
            return Err(forgotten_error(operation));
        }

        // The saved replies are also lost when the client session expires.
        if is_session_expired(&reply) {
            state.expire(stamp.session);
            return Err(session_expired_error());
        }
        state.client_session.finish(stamp);
        Ok((action, reply))
    }

    /// Returns the action of a write with an unknown outcome, or None if this session does not know
    /// the write.
    #[must_use]
    pub fn action_of(&self, operation: &str) -> Option<Action> {
        let state = self.state();
        let (_, action) = state.unresolved.get(operation)?;
        Some(action.clone())
    }

    /// Opens a client session in the cluster if there is none.
    async fn open(&self, deadline: Instant) -> Result<()> {
        if !self.state().client_session.needs_opening() {
            return Ok(());
        }

        // If several writes need a session, the first one opens it and the others wait here.
        let Ok(_opening) = tokio::time::timeout(time_left(deadline), self.opening.lock()).await
        else {
            let error = Error::timeout("the cluster did not open a client session in time");
            return Err(error.with_outcome(Outcome::None));
        };
        if !self.state().client_session.needs_opening() {
            return Ok(());
        }

        let command = Command::new(Action::OpenSession);
        match self.access.write(command, time_left(deadline)).await.answer {
            Ok(AppliedWrite { reply: CommandResult::SessionOpened(id), .. }) => {
                let mut state = self.state();
                // The cluster has forgotten the replies to the writes of an expired session.
                state.unresolved.clear();
                state.client_session.opened(id);
                Ok(())
            }
            Ok(AppliedWrite { reply, .. }) => {
                Err(Error::internal(format!("unexpected reply to OpenSession: {reply:?}")))
            }
            // The write that needs the session was not sent yet.
            Err(failure) => Err(failure.to_error().with_outcome(Outcome::None)),
        }
    }

    /// Returns the session stamp for a new write, or None if the client session has expired in the
    /// meantime.
    fn new_stamp(&self) -> Result<Option<SessionStamp>> {
        let mut state = self.state();
        if state.client_session.needs_opening() {
            return Ok(None);
        }
        state.client_session.begin().map(Some)
    }

    /// Sends a write and returns its reply. Returns None if the client session has expired and the
    /// write was certainly not executed; the caller then repeats it in a new session.
    async fn send(
        &self,
        stamp: SessionStamp,
        action: &Action,
        deadline: Instant,
    ) -> Result<Option<CommandResult>> {
        // A client may send a write several times. All copies have the same stamp, so the cluster
        // executes only one, and saves its reply for the others. When this function returns or is
        // canceled, the guard lets the cluster delete the reply.
        let mut release_guard = ReleaseGuard { session: self, stamp: Some(stamp) };
        let command = Command { session: Some(stamp), action: action.clone() };
        let WriteResponse { answer, was_repeated } =
            self.access.write(command, time_left(deadline)).await;

        match answer {
            Ok(AppliedWrite { reply, .. }) if is_session_expired(&reply) => {
                self.state().expire(stamp.session);
                // If this was the only copy, the write was not executed. None lets the caller send
                // it in a new session. But an earlier copy may have been executed in time.
                if was_repeated { Err(session_expired_error()) } else { Ok(None) }
            }
            Ok(AppliedWrite { reply, .. }) => Ok(Some(reply)),
            Err(failure) if failure.outcome == Outcome::None => Err(failure.to_error()),
            Err(failure) => {
                // The outcome is unknown. `resolve` can send the write again with the same number.
                release_guard.stamp = None;
                let operation = self.keep_unresolved(stamp, action.clone());
                Err(failure.to_error().with_detail("operation", operation))
            }
        }
    }

    /// Keeps a write with an unknown outcome, and returns the name by which [`ClusterSession::resolve`]
    /// finds it.
    fn keep_unresolved(&self, stamp: SessionStamp, action: Action) -> String {
        // The caller does not know whether the cluster has executed the write. It gets this name
        // with the error. With the name, it can call `resolve`, which sends the write again and
        // returns the reply.
        let SessionStamp { session, seq, .. } = stamp;
        let name = format!("{:016x}-{}-{seq}", session.epoch, session.index);

        // The stamp identifies the write, so the cluster executes it only once.
        let mut state = self.state();
        let State { client_session, unresolved } = &mut *state;
        client_session.keep_for_retry(stamp);

        // The client session keeps only a limited number of stamps for such writes. The oldest
        // writes no longer have one, so remove them.
        unresolved.retain(|_, (stamp, _)| client_session.stamp_for_retry(*stamp).is_some());
        unresolved.insert(name.clone(), (stamp, action));
        name
    }

    /// Returns a write with an unknown outcome, and the session stamp for sending it again. Returns
    /// None if the client session has given it up.
    fn unresolved_write(&self, operation: &str) -> Option<(SessionStamp, Action)> {
        let state = self.state();
        let (stamp, action) = state.unresolved.get(operation)?;
        Some((state.client_session.stamp_for_retry(*stamp)?, action.clone()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state is valid even after a panic: no method panics between two changes.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Records that a client session has expired in the cluster. The next write then opens a new
    /// one.
    fn expire(&mut self, session: SessionId) {
        // Another write may have opened a new session already.
        if self.client_session.id() == Some(session) {
            self.client_session.expired();
        }
    }
}

/// Ends a write in the client session when this guard is dropped, also if the caller stops waiting.
/// The cluster may then forget the reply to the write.
struct ReleaseGuard<'a> {
    session: &'a ClusterSession,
    /// Session stamp of the write. None if the write must not end yet, because its outcome is
    /// unknown and the client may send it again.
    stamp: Option<SessionStamp>,
}

impl Drop for ReleaseGuard<'_> {
    fn drop(&mut self) {
        if let Some(stamp) = self.stamp {
            self.session.state().client_session.finish(stamp);
        }
    }
}

impl fmt::Debug for ClusterSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Session").field(&self.access).finish()
    }
}

/// Returns true if the cluster has rejected a write because it no longer knows the client session.
fn is_session_expired(reply: &CommandResult) -> bool {
    matches!(
        reply,
        CommandResult::Refused(Rejection { reason: RejectionReason::SessionExpired, .. })
    )
}

fn session_expired_error() -> Error {
    Error::unavailable("the client session expired during the write")
        .with_detail("reason", "session_expired")
        .with_outcome(Outcome::Unknown)
}

fn forgotten_error(operation: &str) -> Error {
    Error::unavailable(format!("the write {operation} can no longer be resolved; read the key"))
        .with_detail("reason", "forgotten")
        .with_outcome(Outcome::Unknown)
}
