//! The specification of client sessions, which execute each command at most once.
//!
//! A client opens a session through the log and then numbers its commands. A command can arrive
//! repeatedly, late or never. With each command, the client sends the lowest number that it may
//! still repeat (`low`). Replies below `low` are removed, and commands below `low` are rejected.
//!
//! Sessions do not expire with time. If there are too many, the least recently used one is removed.

use std::collections::BTreeMap;

use crate::limits::{CLIENT_SESSIONS_MAX, SESSION_REPLIES_MAX};

pub use crate::old_names::check::session::*;

/// The id of a session: epoch and log index of the command that opened it.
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
    /// The number of the command is below the lowest number that the client may still repeat.
    TooLow,
    /// The number of the command is so high that the session could not keep its reply.
    TooHigh,
}

/// All client sessions, with replies of type `R`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sessions<R> {
    sessions: BTreeMap<SessionName, Session<R>>,
    /// Total number of uses of sessions. It serves as a clock that orders the last uses.
    uses: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Session<R> {
    /// The lowest command number that the client may still repeat.
    low: u64,
    /// Replies to executed commands, by command number. All numbers are at least `low`.
    replies: BTreeMap<u64, R>,
    /// Value of [`Sessions::uses`] when the client used the session last.
    last_use: u64,
}

impl<R: Clone> Sessions<R> {
    /// Returns an empty set of sessions.
    #[must_use]
    pub const fn new() -> Self {
        Self { sessions: BTreeMap::new(), uses: 0 }
    }

    /// Opens a session. Removes the least recently used session if there are too many.
    pub fn open(&mut self, name: SessionName) {
        self.uses += 1;
        let session = Session { low: 0, replies: BTreeMap::new(), last_use: self.uses };
        self.sessions.insert(name, session);

        if self.sessions.len() > CLIENT_SESSIONS_MAX {
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.last_use);
            let oldest_name = *oldest.expect("there are too many sessions").0;
            self.sessions.remove(&oldest_name);
        }
    }

    /// Decides whether to execute the command with number `seq`. `low` is the lowest number that
    /// the client may still repeat.
    pub fn admit(&mut self, name: SessionName, seq: u64, low: u64) -> Admission<R> {
        self.uses += 1;
        let Some(session) = self.sessions.get_mut(&name) else {
            return Admission::Refused(SessionRejection::UnknownSession);
        };
        session.last_use = self.uses;

        // The client never repeats a command below `low`, so the session can forget those replies.
        // A delayed command can carry an outdated `low`, which must not lower the current one.
        session.low = session.low.max(low);
        session.replies.retain(|seq, _| *seq >= session.low);

        // Reject the command if the session does not have its reply any more, or could not keep it.
        if seq < session.low {
            return Admission::Refused(SessionRejection::TooLow);
        }
        if seq - session.low >= SESSION_REPLIES_MAX {
            return Admission::Refused(SessionRejection::TooHigh);
        }

        // A client repeats a command if it received no answer. The command must not execute twice.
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
