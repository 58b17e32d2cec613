//! The specification of client sessions, which execute each command at most once.
//!
//! A client opens a session through the log and then gives each command a sequence number. A
//! command can arrive repeatedly, late or never. With each command, the client sends the lowest
//! number that it may still retry. The session drops the replies to lower numbers, and rejects such
//! commands.
//!
//! Sessions do not expire with time. If there are too many, the least recently used one is removed.

use std::collections::BTreeMap;

use crate::core::types::limits::{CLIENT_SESSIONS_MAX, SESSION_REPLIES_MAX, limit};

/// The unique name of a session: the store's epoch and the log index at which it was opened.
pub type SessionName = (u64, u64);

/// The decision whether to execute a command of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission<R> {
    /// The command must be executed, and its reply [recorded](Sessions::record).
    Execute,
    /// The command was executed before, with this reply.
    Repeat(R),
    /// The command must not be executed.
    Refused(SessionRejection),
}

/// The reason why a command is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionRejection {
    /// The session was never opened, or was removed.
    UnknownSession,
    /// The sequence number is too old: the client has promised not to retry this command.
    TooLow,
    /// The sequence number is too far ahead: a session caches only a limited window of replies.
    TooHigh,
}

/// All client sessions, with replies of type `R`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sessions<R> {
    sessions: BTreeMap<SessionName, Session<R>>,
    /// Logical clock that ticks on each access, to find the least recently used session.
    access_clock: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Session<R> {
    /// The lowest sequence number that the client may still retry.
    retry_floor: u64,
    /// Cached replies to the commands that the client may still retry, by sequence number.
    replies: BTreeMap<u64, R>,
    /// Logical time of the last access to the session.
    last_access: u64,
}

impl<R: Clone> Sessions<R> {
    /// Returns an empty set of sessions.
    #[must_use]
    pub const fn new() -> Self {
        Self { sessions: BTreeMap::new(), access_clock: 0 }
    }

    /// Opens a session. Removes the least recently used session if there are too many.
    pub fn open(&mut self, name: SessionName) {
        self.access_clock += 1;
        let session =
            Session { retry_floor: 0, replies: BTreeMap::new(), last_access: self.access_clock };
        self.sessions.insert(name, session);

        if self.sessions.len() > limit!(CLIENT_SESSIONS_MAX) {
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.last_access);
            let (&oldest_name, _) = oldest.expect("at least one session exists");
            self.sessions.remove(&oldest_name);
        }
    }

    /// Decides whether to execute the command with the sequence number `seq`. `retry_floor` is the
    /// lowest sequence number that the client may still retry.
    pub fn admit(&mut self, name: SessionName, seq: u64, retry_floor: u64) -> Admission<R> {
        self.access_clock += 1;
        let Some(session) = self.sessions.get_mut(&name) else {
            return Admission::Refused(SessionRejection::UnknownSession);
        };
        session.last_access = self.access_clock;

        // Drop the replies that the client no longer needs. A delayed command can carry an outdated
        // floor, so the floor never moves back.
        session.retry_floor = session.retry_floor.max(retry_floor);
        session.replies.retain(|seq, _| *seq >= session.retry_floor);

        // Reject commands outside the window of cached replies.
        if seq < session.retry_floor {
            return Admission::Refused(SessionRejection::TooLow);
        }
        if seq - session.retry_floor >= limit!(SESSION_REPLIES_MAX) {
            return Admission::Refused(SessionRejection::TooHigh);
        }

        // Answer a retry from the cache, so that the command does not execute twice.
        match session.replies.get(&seq) {
            Some(reply) => Admission::Repeat(reply.clone()),
            None => Admission::Execute,
        }
    }

    /// Stores the reply of an executed command.
    ///
    /// # Panics
    /// If the session is unknown. Call this only after [`Sessions::admit`] returned
    /// [`Admission::Execute`].
    pub fn record(&mut self, name: SessionName, seq: u64, reply: R) {
        let session = self.sessions.get_mut(&name).expect("the command was admitted");
        session.replies.insert(seq, reply);
    }

    /// Removes all sessions, as a restore from a backup does.
    pub fn clear(&mut self) {
        self.sessions.clear();
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns true if there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }
}

impl<R: Clone> Default for Sessions<R> {
    fn default() -> Self {
        Self::new()
    }
}
