//! Client side of exactly-once writes: sequence numbers within a client session.
//!
//! A client opens a session through the log and then numbers its writes. Each write also carries
//! `low`, the lowest number that the client may still send again. The state machine keeps its
//! replies from `low` on. If the outcome of a write is unknown, the client keeps its number. When
//! the client sends the write again under that number, it receives the first reply.
//!
//! Invariants:
//! 1. Each number is used for one operation only.
//! 2. `low` is at most the number of any write that is running or has an unknown outcome.
//! 3. At most [`SESSION_REPLIES_MAX`] numbers from `low` on have been used, so the state machine
//!    never rejects a number as too high.
//!
//! The caller sends the writes and handles retries and deadlines.

use std::collections::BTreeMap;

use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::kv::{SessionId, SessionStamp};
use crate::limits::SESSION_REPLIES_MAX;

/// Session of one client, which numbers its writes. A repeated write keeps its number, so the
/// cluster executes it only once.
#[derive(Clone, Debug, Default)]
pub struct ClientSession {
    /// Id of the open session, or None.
    id: Option<SessionId>,
    /// Sequence number of the next new write.
    next_seq: u64,
    /// Writes that are running or have an unknown outcome, by sequence number. The client may send
    /// them again.
    open_writes: BTreeMap<u64, WriteState>,
}

/// State of a write that the client may still send again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteState {
    Running,
    /// The write has ended with an unknown outcome. The client may send it again.
    Unresolved,
}

impl ClientSession {
    /// Creates a client that has no session yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns true if the client must open a session before its next write.
    #[must_use]
    pub const fn needs_opening(&self) -> bool {
        self.id.is_none()
    }

    /// Returns the id of the open session, or None.
    #[must_use]
    pub const fn id(&self) -> Option<SessionId> {
        self.id
    }

    /// Starts numbering writes in a newly opened session.
    pub fn opened(&mut self, id: SessionId) {
        *self = Self { id: Some(id), next_seq: 0, open_writes: BTreeMap::new() };
    }

    /// Discards a session that the cluster no longer knows. The outcome of its running writes stays
    /// unknown.
    pub fn expired(&mut self) {
        *self = Self::default();
    }

    /// Returns the session stamp of a new write: session id, sequence number, and the lowest
    /// sequence number of the writes that the client may still send again.
    ///
    /// If too many writes have an unknown outcome, this method gives up the oldest one. The client
    /// can then no longer find out its outcome.
    ///
    /// # Errors
    /// `RATE_LIMITED` if [`SESSION_REPLIES_MAX`] writes are running.
    ///
    /// # Panics
    /// If no session is open.
    pub fn begin(&mut self) -> Result<SessionStamp> {
        let session = self.id.expect("a session is opened before its first write");

        // Each write of a client gets the next number. If its outcome is unknown, the client can
        // send it again under the same number, and the state machine returns the stored reply. It
        // stores only `SESSION_REPLIES_MAX` replies. If they are not sufficient, the client gives
        // up its oldest write of unknown outcome: it can no longer send that write again.
        while self.next_seq - self.lowest_open_seq() >= SESSION_REPLIES_MAX {
            let oldest = self.open_writes.first_entry().expect("low lies below the next number");
            if *oldest.get() == WriteState::Running {
                return Err(too_many_writes());
            }
            oldest.remove();
        }

        let seq = self.next_seq;
        self.next_seq += 1;
        self.open_writes.insert(seq, WriteState::Running);
        Ok(SessionStamp { session, seq, low: self.lowest_open_seq() })
    }

    /// Returns the session stamp for sending a write again. It has the same number as the first
    /// attempt, whose stamp is the argument.
    ///
    /// Returns None if the client has given up the write, or if it belongs to an earlier session.
    #[must_use]
    pub fn stamp_for_retry(&self, stamp: SessionStamp) -> Option<SessionStamp> {
        let session = self.id.filter(|id| *id == stamp.session)?;
        self.open_writes.get(&stamp.seq)?;
        Some(SessionStamp { session, seq: stamp.seq, low: self.lowest_open_seq() })
    }

    /// Records that a write has ended. The client must not send it again.
    pub fn finish(&mut self, stamp: SessionStamp) {
        if self.id == Some(stamp.session) {
            self.open_writes.remove(&stamp.seq);
        }
    }

    /// Records that a write has ended with an unknown outcome, so that the client can send it
    /// again.
    pub fn keep_for_retry(&mut self, stamp: SessionStamp) {
        if self.id == Some(stamp.session)
            && let Some(state) = self.open_writes.get_mut(&stamp.seq)
        {
            *state = WriteState::Unresolved;
        }
    }

    /// Returns the lowest sequence number of the writes that the client may send again, or that of the
    /// next write if the client will repeat no write.
    fn lowest_open_seq(&self) -> u64 {
        self.open_writes.first_key_value().map_or(self.next_seq, |(seq, _)| *seq)
    }
}

fn too_many_writes() -> Error {
    let limit = i64::try_from(SESSION_REPLIES_MAX).unwrap_or(i64::MAX);
    Error::new(
        ErrorKind::RateLimited,
        format!("{SESSION_REPLIES_MAX} writes of this client are running already"),
    )
    .with_detail("limit", limit)
    .with_outcome(Outcome::None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> ClientSession {
        let mut session = ClientSession::new();
        session.opened(SessionId { epoch: 1, index: 2 });
        session
    }

    #[test]
    fn stamp_contains_the_lowest_number_that_may_be_sent_again() {
        // Each write has a stamp with its sequence number `seq`, and with `low`: the lowest number
        // that the client may still send again. The cluster can forget all earlier replies.
        let mut session = session();
        let first = session.begin().unwrap();
        let second = session.begin().unwrap();
        assert_eq!((first.seq, first.low), (0, 0));
        assert_eq!((second.seq, second.low), (1, 0));

        // The first write ends with an unknown outcome, so the client may still send it again.
        session.keep_for_retry(first);
        session.finish(second);
        let third = session.begin().unwrap();
        assert_eq!((third.seq, third.low), (2, 0));
        assert_eq!(session.stamp_for_retry(first).unwrap().seq, 0);

        // Once the outcome is known, the third write is the earliest one that may be sent again.
        session.finish(first);
        assert_eq!(session.stamp_for_retry(first), None);
        assert_eq!(session.begin().unwrap().low, third.seq);
    }

    #[test]
    fn full_session_gives_up_the_oldest_write_with_an_unknown_outcome() {
        // Each write has a stamp with its number in the session, and may be sent again under this
        // number. There is a limit for such writes. While all are running, there can be no other.
        let mut session = session();
        let stamps: Vec<_> = (0..SESSION_REPLIES_MAX).map(|_| session.begin().unwrap()).collect();
        let error = session.begin().unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::RateLimited, Some(Outcome::None)));

        // The oldest write, number 0, ends with an unknown outcome. The next new write takes its
        // place, so number 1 is now the lowest one that the client may send again.
        let oldest = stamps[0];
        session.keep_for_retry(oldest);
        let lowest_open_seq = session.begin().unwrap().low;
        assert_eq!(lowest_open_seq, 1);
        assert_eq!(session.stamp_for_retry(oldest), None);
    }

    #[test]
    fn write_of_an_expired_session_is_not_sent_again() {
        // A stamp identifies a write by its session and by its number in this session.
        let mut session = session();
        let old_stamp = session.begin().unwrap();
        session.expired();
        assert!(session.needs_opening());

        // In a new session, the numbers start again. Its first write has the number of the old one.
        session.opened(SessionId { epoch: 1, index: 9 });
        let new_stamp = session.begin().unwrap();
        assert_eq!(new_stamp.seq, old_stamp.seq);

        // The old write cannot be sent again. Its end has no effect on the new write.
        assert_eq!(session.stamp_for_retry(old_stamp), None);
        session.finish(old_stamp);
        assert!(session.stamp_for_retry(new_stamp).is_some());
    }
}
