//! Client sessions: they make a retried command execute at most once.
//!
//! A client numbers its commands and sends (session, sequence number, low), where `low` is the lowest number
//! that it may still retry. The session stores the replies of executed commands from `low` on:
//! - A retried command gets the stored reply.
//! - A command below `low` is rejected, because its reply may have been dropped.
//! - A command [`SESSION_REPLIES_MAX`] or more above `low` is rejected, which limits the stored replies.
//! - A command of an unknown session is rejected: it may have been executed before the session was evicted.
//!
//! If there are too many sessions, the least recently used one is evicted. Only the order of the log decides
//! which one that is, so all replicas evict the same. The method is described in Ongaro, "Consensus:
//! Bridging Theory and Practice", section 6.3.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::command::{CommandResult, Execution, RejectionReason, SessionId, SessionStamp};
use super::digest::Digest;
use super::wire::{decode_reply, encode_reply, encode_session_id};
use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::{CLIENT_SESSIONS_MAX, SESSION_REPLIES_MAX};

/// Hash seed for sessions. Other kinds of data have other seeds, so equal bytes hash differently.
const SESSION_HASH_SEED: u64 = 1;
/// Hash seed for the replies of a session.
const REPLY_HASH_SEED: u64 = 2;

/// State of a client session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClientSession {
    /// Lowest sequence number that the client may still retry.
    pub low: u64,
    /// Log index of the last command of this session.
    pub last_index: u64,
    /// Replies of executed commands by sequence number.
    pub replies: OrdMap<u64, Executed>,
}

/// Reply of an executed command, for the case that the client sends the command again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Executed {
    pub execution: Execution,
    pub reply: CommandResult,
}

/// Decision about a command of a session.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Execute the command, then pass its reply to [`Sessions::record`].
    Execute,
    /// Do not execute the command, because it was executed before. Return this reply again.
    Repeat(Executed),
    /// Reject the command.
    Refuse(RejectionReason),
}

/// All client sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sessions {
    sessions: OrdMap<SessionId, Arc<ClientSession>>,
    /// Log index of each session's last command, to find the least recently used session.
    usage: OrdSet<(u64, SessionId)>,
    /// Sum of the hashes of all sessions and their replies.
    digest: Digest,
}

impl Sessions {
    /// Opens a session. If there are too many, the least recently used one is evicted.
    pub fn open(&mut self, id: SessionId) {
        self.replace(id, ClientSession { last_index: id.index, ..ClientSession::default() });
        if self.sessions.len() > CLIENT_SESSIONS_MAX {
            let (_, evicted) = self.usage.get_min().cloned().expect("a session was just added");
            self.remove(evicted);
        }
    }

    /// Decides whether to execute a command of a client session, which is at `index` in the log.
    ///
    /// Also drops the stored replies to earlier commands that the client will not send again.
    pub fn admit(&mut self, index: u64, stamp: SessionStamp) -> Admission {
        // An unknown session may have been evicted after it had executed this command.
        let Some(session) = self.sessions.get(&stamp.session) else {
            return Admission::Refuse(RejectionReason::SessionExpired);
        };
        let mut session = ClientSession::clone(session);
        session.last_index = index;

        // The client does not retry commands below `low`. Remove their replies, and their hashes
        // from the digest.
        session.low = session.low.max(stamp.low);
        while let Some((seq, executed)) = session.replies.get_min().cloned()
            && seq < stamp.low
        {
            session.replies.remove(&seq);
            self.digest = self.digest.minus(reply_hash(stamp.session, seq, &executed));
        }

        let admission = decide(&session, stamp.seq);
        self.replace(stamp.session, session);
        admission
    }

    /// Stores the reply of an executed command, so that a retry gets the same reply.
    pub fn record(&mut self, stamp: SessionStamp, executed: Executed) {
        let Some(session) = self.sessions.get_mut(&stamp.session) else { return };
        self.digest = self.digest.plus(reply_hash(stamp.session, stamp.seq, &executed));
        let previous = Arc::make_mut(session).replies.insert(stamp.seq, executed);
        debug_assert!(previous.is_none(), "a command is executed at most once");
    }

    /// Returns all sessions, sorted by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&SessionId, &Arc<ClientSession>)> {
        self.sessions.iter()
    }

    /// Adds a session from a snapshot.
    pub fn insert(&mut self, id: SessionId, session: ClientSession) {
        for (seq, executed) in &session.replies {
            self.digest = self.digest.plus(reply_hash(id, *seq, executed));
        }
        self.replace(id, session);
    }

    /// Returns the number of sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns the sum of the hashes of all sessions and their replies.
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Adds a session, or replaces the one with the same id.
    fn replace(&mut self, id: SessionId, session: ClientSession) {
        // The digest shows whether replicas have equal sessions. Each stored reply has a hash of
        // its own there, which the caller updates.
        let last_index = session.last_index;
        self.digest = self.digest.plus(session_hash(id, &session));
        self.usage.insert((last_index, id));
        let Some(old) = self.sessions.insert(id, Arc::new(session)) else { return };

        self.digest = self.digest.minus(session_hash(id, &old));
        if old.last_index != last_index {
            self.usage.remove(&(old.last_index, id));
        }
    }

    fn remove(&mut self, id: SessionId) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.usage.remove(&(session.last_index, id));
        self.digest = self.digest.minus(session_hash(id, &session));
        for (seq, executed) in &session.replies {
            self.digest = self.digest.minus(reply_hash(id, *seq, executed));
        }
    }
}

/// Decides whether to execute the command with the sequence number `seq`.
fn decide(session: &ClientSession, seq: u64) -> Admission {
    // A client may send a command again if it has received no reply. The session stores the reply,
    // so that the command is not executed twice. `low` is the lowest sequence number that the
    // client may still send again. Replies below it have been dropped, so nobody knows whether a
    // command with a lower number was executed.
    if let Some(executed) = session.replies.get(&seq) {
        Admission::Repeat(executed.clone())
    } else if seq < session.low {
        Admission::Refuse(RejectionReason::SequenceTooLow)
    } else if seq - session.low >= SESSION_REPLIES_MAX {
        Admission::Refuse(RejectionReason::SequenceTooHigh)
    } else {
        Admission::Execute
    }
}

impl Executed {
    pub fn encode(&self, writer: &mut Writer) {
        writer.unsigned(self.execution.index);
        writer.unsigned(self.execution.log_time.0);
        encode_reply(writer, &self.reply);
    }

    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let index = reader.unsigned("where a command was executed")?;
        let log_time = UnixMillis(reader.unsigned("when a command was executed")?);
        let execution = Execution { index, log_time };
        Ok(Self { execution, reply: decode_reply(reader)? })
    }
}

/// Returns the hash of a session without its replies.
fn session_hash(id: SessionId, session: &ClientSession) -> Digest {
    let mut writer = Writer::with_capacity(40);
    encode_session_id(&mut writer, id);
    writer.unsigned(session.low);
    writer.unsigned(session.last_index);
    Digest::of(SESSION_HASH_SEED, writer.as_slice())
}

/// Returns the hash of a stored reply.
fn reply_hash(id: SessionId, seq: u64, executed: &Executed) -> Digest {
    let mut writer = Writer::with_capacity(64);
    encode_session_id(&mut writer, id);
    writer.unsigned(seq);
    executed.encode(&mut writer);
    Digest::of(REPLY_HASH_SEED, writer.as_slice())
}
