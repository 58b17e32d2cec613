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

use crate::core::kv::{SessionId, SessionStamp};
use crate::core::types::error::{Error, ErrorKind, Outcome, Result};
use crate::core::types::limits::{SESSION_REPLIES_MAX, reaches};

/// Assigns sequence numbers to the writes of one client. A retried write keeps its number, so the
/// cluster executes it only once.
///
/// 1. Send the action `OpenSession`, and pass the id in its reply to [`Self::mark_opened`].
/// 2. Put the stamp from [`Self::begin`] into the field `session` of each command.
/// 3. Call [`Self::finish`] after the response. If the outcome is unknown, call
///    [`Self::keep_for_retry`] instead, and later send the command with [`Self::stamp_for_retry`].
#[derive(Clone, Debug, Default)]
pub struct ClientSession {
    /// Id of the open session, or None.
    id: Option<SessionId>,
    /// Sequence number of the next new write.
    next_seq: u64,
    /// All writes that the client may send again, by sequence number. Each is still running, or has
    /// ended with an unknown outcome.
    retryable_writes: BTreeMap<u64, WriteState>,
}

/// State of a write that the client may still send again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteState {
    Running,
    /// The write has ended with an unknown outcome. The client may send it again.
    OutcomeUnknown,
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

    /// Records that the cluster has opened a session for this client. Its first write gets number
    /// 0.
    pub fn mark_opened(&mut self, id: SessionId) {
        *self = Self { id: Some(id), next_seq: 0, retryable_writes: BTreeMap::new() };
    }

    /// Records that the cluster has expired this client's session.
    ///
    /// The client can no longer retry the session's unfinished writes, so their outcome stays
    /// unknown.
    pub fn mark_expired(&mut self) {
        *self = Self::default();
    }

    /// Starts a new write, and returns the stamp (session id and sequence number) to send with it.
    ///
    /// The cluster remembers a limited number of writes per session. To stay within the limit, the
    /// client gives up retrying its oldest write with an unknown outcome.
    ///
    /// # Errors
    /// `RATE_LIMITED` if [`SESSION_REPLIES_MAX`] writes are running.
    ///
    /// # Panics
    /// If no session is open.
    pub fn begin(&mut self) -> Result<SessionStamp> {
        let session = self.id.expect("a session is opened before its first write");
        self.make_room_for_write()?;

        let seq = self.next_seq;
        self.next_seq += 1;
        self.retryable_writes.insert(seq, WriteState::Running);
        Ok(SessionStamp { session, seq, min_retry_seq: self.lowest_retryable_seq() })
    }

    fn make_room_for_write(&mut self) -> Result<()> {
        // The cluster stores a limited number of replies: one for each of our writes, starting at
        // the oldest write that we may still retry.
        while reaches!(self.stored_reply_count(), SESSION_REPLIES_MAX) {
            let oldest = self.retryable_writes.first_entry().expect("a full session has a write");
            if *oldest.get() == WriteState::Running {
                return Err(too_many_writes());
            }

            // Give up retrying the oldest write, so that the stored replies start at a later one.
            oldest.remove();
        }
        Ok(())
    }

    /// Returns how many replies the cluster must be able to store for this client.
    ///
    /// For example, if the client has sent writes 1-9 and may still retry write 5, the cluster
    /// stores the five replies 5-9.
    fn stored_reply_count(&self) -> u64 {
        self.next_seq - self.lowest_retryable_seq()
    }

    /// Returns the session id and sequence number (together, the *stamp*) to send with a retried
    /// write.
    ///
    /// The retry keeps the numbers of the original write. The stamp also names the oldest write
    /// that the client may still retry, and this part is brought up to date.
    ///
    /// Returns None if the write is finished or abandoned, or if it belongs to an earlier session.
    #[must_use]
    pub fn stamp_for_retry(&self, original: SessionStamp) -> Option<SessionStamp> {
        let is_current_session = self.id == Some(original.session);
        if !is_current_session || !self.retryable_writes.contains_key(&original.seq) {
            return None;
        }
        Some(SessionStamp { min_retry_seq: self.lowest_retryable_seq(), ..original })
    }

    /// Records that the client is done with a write, and must not send it again. `stamp` identifies
    /// the write by session id and sequence number.
    pub fn finish(&mut self, stamp: SessionStamp) {
        if self.id == Some(stamp.session) {
            self.retryable_writes.remove(&stamp.seq);
        }
    }

    /// Keeps a write available for a retry, because the client does not know whether it took
    /// effect.
    pub fn keep_for_retry(&mut self, stamp: SessionStamp) {
        if self.id == Some(stamp.session)
            && let Some(state) = self.retryable_writes.get_mut(&stamp.seq)
        {
            *state = WriteState::OutcomeUnknown;
        }
    }

    /// Returns the sequence number of the oldest write that the client may still retry. If there is
    /// no such write, returns the number of the next new write.
    fn lowest_retryable_seq(&self) -> u64 {
        self.retryable_writes.first_key_value().map_or(self.next_seq, |(seq, _)| *seq)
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

    const FIRST_SESSION_ID: SessionId = SessionId { epoch: 1, index: 2 };
    const SECOND_SESSION_ID: SessionId = SessionId { epoch: 1, index: 9 };

    fn open_session() -> ClientSession {
        let mut session = ClientSession::new();
        session.mark_opened(FIRST_SESSION_ID);
        session
    }

    fn lowest_retryable_seq(write: SessionStamp) -> u64 {
        write.min_retry_seq
    }

    /// Returns the sequence number that a retry of `write` would carry, or None if no retry is
    /// allowed.
    fn seq_of_retry(session: &ClientSession, write: SessionStamp) -> Option<u64> {
        session.stamp_for_retry(write).map(|retry| retry.seq)
    }

    #[test]
    fn each_write_carries_the_lowest_sequence_number_that_may_be_retried() {
        // Writes get consecutive sequence numbers. As long as write 0 may be retried, every write
        // reports 0 as the lowest retryable number, so that the cluster keeps the reply to write 0.
        let mut session = open_session();
        let write_0 = session.begin().unwrap();
        assert_eq!(write_0.seq, 0);
        assert_eq!(lowest_retryable_seq(write_0), 0);
        let write_1 = session.begin().unwrap();
        assert_eq!(write_1.seq, 1);
        assert_eq!(lowest_retryable_seq(write_1), 0);

        // Write 1 finishes, but we keep write 0 for a retry, which would reuse its number.
        session.keep_for_retry(write_0);
        session.finish(write_1);
        let write_2 = session.begin().unwrap();
        assert_eq!(write_2.seq, 2);
        assert_eq!(lowest_retryable_seq(write_2), 0);
        assert_eq!(seq_of_retry(&session, write_0), Some(0));

        // Once write 0 finishes, it can't be retried, and write 2 is the lowest one that can.
        session.finish(write_0);
        assert_eq!(seq_of_retry(&session, write_0), None);
        let write_3 = session.begin().unwrap();
        assert_eq!(lowest_retryable_seq(write_3), write_2.seq);
    }

    #[test]
    fn full_session_gives_up_the_oldest_write_that_is_kept_for_retry() {
        // Begin as many writes as one client may have in flight. One more is rejected.
        let mut client = open_session();
        let writes: Vec<_> = (0..SESSION_REPLIES_MAX).map(|_| client.begin().unwrap()).collect();
        let error = client.begin().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::RateLimited);
        assert_eq!(error.outcome(), Some(Outcome::None), "the write must have had no effect");

        // The oldest write times out, and the client keeps it for a retry.
        let oldest = writes[0];
        client.keep_for_retry(oldest);

        // A new write now succeeds, but the oldest write can no longer be retried.
        let new_write = client.begin().unwrap();
        assert_eq!(seq_of_retry(&client, oldest), None);
        assert_eq!(lowest_retryable_seq(new_write), oldest.seq + 1);
    }

    #[test]
    fn write_of_an_expired_session_is_not_sent_again() {
        // The client begins a write, and then its session expires.
        let mut client = open_session();
        let old_write = client.begin().unwrap();
        client.mark_expired();
        assert!(client.needs_opening());

        // The first write of a new session reuses the sequence number of the old write.
        client.mark_opened(SECOND_SESSION_ID);
        let new_write = client.begin().unwrap();
        assert_eq!(new_write.seq, old_write.seq);

        // The old write cannot be retried, and finishing it does not finish the new write.
        assert_eq!(seq_of_retry(&client, old_write), None);
        client.finish(old_write);
        assert!(seq_of_retry(&client, new_write).is_some());
    }
}
