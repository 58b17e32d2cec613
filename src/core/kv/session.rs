//! Client sessions: they make a retried command execute at most once.
//!
//! A client numbers its commands, and sends with each one the lowest sequence number that it may still
//! retry. The session's *window* starts at that number and spans [`SESSION_REPLIES_MAX`] numbers. The
//! session caches the results of the executed commands in its window:
//! - A retried command gets the cached result. A hash tells a retry from other writes with its number.
//! - A command below the window is rejected, because its result may have been dropped.
//! - A command above the window is rejected, which limits the size of the cache.
//! - A command of an unknown session is rejected: it may have been executed before the session was evicted.
//!
//! If there are too many sessions, the least recently used one is evicted. Only the order of the log decides
//! which one that is, so all replicas evict the same. The method is described in Ongaro, "Consensus:
//! Bridging Theory and Practice", section 6.3.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::command::{CommandResult, Execution, RejectionReason, SessionId, SessionStamp};
use super::digest::{Digest, ElementKind};
use super::wire::{decode_result, encode_result, encode_session_id};
use super::writes_hash::WritesHash;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::invariant::{Invariant, assert_invariant, checks_itself, is_under_test};
use crate::core::types::limits::{CLIENT_SESSIONS_MAX, SESSION_REPLIES_MAX, exceeds, limit};

pub(super) const EXECUTED_ONCE: Invariant = Invariant {
    name: "a command is executed at most once",
    reason: "a client repeats a write whose answer it has missed",
};

/// Byte that announces the hash of a cached result. No encoded result starts with it.
const HASH_FOLLOWS: u8 = 0xff;

/// Client session: remembers the results of a client's commands, so that retries are not executed twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClientSession {
    /// Sequence number of the oldest command that the client may still retry.
    pub min_retry_seq: u64,
    /// Log index of the last command of this session.
    pub last_used_index: u64,
    /// Cached results of executed commands, by sequence number.
    pub results: BTreeMap<u64, CachedResult>,
}

/// Result of an executed command, cached in case the client retries the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CachedResult {
    pub execution: Execution,
    pub result: CommandResult,
    /// Hash of the command's writes. None if the command was executed in format version 1.
    pub writes_hash: Option<WritesHash>,
}

/// Decision whether to execute a client's command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The command is new. Execute it, then call [`Sessions::cache_result`].
    Execute,
    /// The command was executed before, and returned this result.
    Duplicate(CachedResult),
    Reject(RejectionReason),
}

/// All client sessions.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct Sessions {
    sessions: OrdMap<SessionId, Arc<ClientSession>>,
    /// Each session with the log index of some use. Only an eviction brings that index up to date.
    by_last_use: OrdSet<(u64, SessionId)>,
    /// Sum of the hashes of all sessions and their cached results.
    digest: Digest,
}

impl PartialEq for Sessions {
    fn eq(&self, other: &Self) -> bool {
        self.sessions == other.sessions && self.digest == other.digest
    }
}

impl Sessions {
    /// Opens a session. If there are too many, the least recently used one is evicted.
    pub fn open(&mut self, id: SessionId) {
        self.upsert(id, ClientSession::opened_at(id.index));
        if exceeds!(self.sessions.len(), CLIENT_SESSIONS_MAX) {
            self.evict_least_recently_used();
        }
    }

    /// Decides whether a client's command is new, is a retry, or must be rejected.
    ///
    /// Also updates the client's session: records this use, and drops the cached results of
    /// commands that the client will no longer retry.
    pub fn admit(&mut self, log_index: u64, stamp: SessionStamp) -> Admission {
        // Without the client's session we can't recognize a retry, so we must reject the command.
        let session_id = stamp.session;
        let Some(session) = self.sessions.get_mut(&session_id) else {
            return Admission::Reject(RejectionReason::SessionExpired);
        };

        // The digest depends on the session, so take it out first.
        let session = Arc::make_mut(session);
        self.digest.remove_hash(session_hash(session_id, session));

        // A delayed command may carry an outdated `min_retry_seq`, so keep the highest one.
        session.last_used_index = log_index;
        session.min_retry_seq = session.min_retry_seq.max(stamp.min_retry_seq);
        while let Some((seq, cached)) = session.pop_obsolete_result() {
            self.digest.remove_hash(result_hash(session_id, seq, &cached));
        }

        self.digest.add_hash(session_hash(session_id, session));
        session.admission_for(stamp.seq)
    }

    /// Caches the result of an executed command, so that a retry gets the same result.
    pub fn cache_result(&mut self, stamp: SessionStamp, cached: CachedResult) {
        let Some(session) = self.sessions.get_mut(&stamp.session) else { return };
        self.digest.add_hash(result_hash(stamp.session, stamp.seq, &cached));
        let previous = Arc::make_mut(session).results.insert(stamp.seq, cached);
        if is_under_test() && checks_itself() {
            assert_invariant!(EXECUTED_ONCE, previous.is_none(), "{stamp:?} has a result already");
        }
    }

    #[cfg(feature = "raft")]
    pub fn has_result(&self, stamp: SessionStamp) -> bool {
        self.sessions.get(&stamp.session).is_some_and(|it| it.results.contains_key(&stamp.seq))
    }

    /// Returns all sessions, sorted by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&SessionId, &Arc<ClientSession>)> {
        self.sessions.iter()
    }

    /// Adds a client session and its cached results to this collection, when loading a snapshot.
    pub fn insert(&mut self, id: SessionId, session: ClientSession) {
        for (seq, cached) in &session.results {
            self.digest.add_hash(result_hash(id, *seq, cached));
        }
        self.upsert(id, session);
    }

    /// Returns the number of sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns a checksum of all client sessions and their cached results, to compare replicas.
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Adds or replaces a client session.
    ///
    /// If the session's cached results have changed, the caller must update their hashes in
    /// `self.digest`.
    fn upsert(&mut self, id: SessionId, session: ClientSession) {
        let last_used_index = session.last_used_index;
        self.digest.add_hash(session_hash(id, &session));
        let replaced = self.sessions.insert(id, Arc::new(session));

        if let Some(replaced) = replaced {
            self.digest.remove_hash(session_hash(id, &replaced));
        }
        self.by_last_use.insert((last_used_index, id));
    }

    fn evict_least_recently_used(&mut self) {
        let id = loop {
            let (index, id) = self.by_last_use.remove_min().expect("at least one session is open");
            match self.sessions.get(&id).map(|session| session.last_used_index) {
                Some(last_use) if last_use == index => break id,
                last_use => self.by_last_use.extend(last_use.map(|index| (index, id))),
            }
        };
        let Some(session) = self.sessions.remove(&id) else { return };
        self.digest.remove_hash(session_hash(id, &session));
        for (seq, cached) in &session.results {
            self.digest.remove_hash(result_hash(id, *seq, cached));
        }
    }
}

impl ClientSession {
    /// Creates an unused client session. `log_index` is the index of the command that opens it.
    pub fn opened_at(log_index: u64) -> Self {
        Self { last_used_index: log_index, ..Self::default() }
    }

    /// Returns true if `seq` is in the range of sequence numbers that the client may currently use.
    pub fn is_in_window(&self, seq: u64) -> bool {
        seq >= self.min_retry_seq && seq - self.min_retry_seq < limit!(SESSION_REPLIES_MAX)
    }

    /// Removes the oldest cached result, if the client will no longer retry its command.
    fn pop_obsolete_result(&mut self) -> Option<(u64, CachedResult)> {
        let oldest = self.results.first_entry()?;
        (*oldest.key() < self.min_retry_seq).then(|| oldest.remove_entry())
    }

    /// Decides whether to execute the command with the sequence number `seq`.
    fn admission_for(&self, seq: u64) -> Admission {
        // If we have a cached result for this sequence number, the command is a retry.
        if let Some(cached) = self.results.get(&seq) {
            return Admission::Duplicate(cached.clone());
        }

        // We've dropped the results below `min_retry_seq`, so we don't know whether such a command
        // has already been executed. Reject it rather than risk executing it twice.
        if seq < self.min_retry_seq {
            return Admission::Reject(RejectionReason::SequenceTooLow);
        }

        // We must cache the result of every command from `min_retry_seq` on. To bound that cache,
        // we only accept a fixed window of sequence numbers, and reject commands beyond its end.
        if !self.is_in_window(seq) {
            return Admission::Reject(RejectionReason::SequenceTooHigh);
        }
        Admission::Execute
    }
}

impl CachedResult {
    pub fn encode(&self, writer: &mut Writer) {
        writer.unsigned(self.execution.index);
        writer.unsigned(self.execution.log_time.0);
        if let Some(WritesHash(hash)) = self.writes_hash {
            writer.byte(HASH_FOLLOWS);
            writer.fixed(hash);
        }
        encode_result(writer, &self.result);
    }

    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let index = reader.unsigned("where a command was executed")?;
        let log_time = UnixMillis(reader.unsigned("when a command was executed")?);
        let execution = Execution { index, log_time };
        let has_hash = reader.skip(HASH_FOLLOWS);
        let writes_hash =
            has_hash.then(|| reader.fixed("the hash of a command").map(WritesHash)).transpose()?;
        Ok(Self { execution, result: decode_result(reader)?, writes_hash })
    }
}

/// Hashes a client session's id and counters. Its cached results are hashed separately.
fn session_hash(id: SessionId, session: &ClientSession) -> Digest {
    let mut writer = Writer::with_capacity(40);
    encode_session_id(&mut writer, id);
    writer.unsigned(session.min_retry_seq);
    writer.unsigned(session.last_used_index);
    Digest::for_element(ElementKind::Session, writer.as_slice())
}

/// Hashes the result that the client session `id` has cached for its command number `seq`.
fn result_hash(id: SessionId, seq: u64, cached: &CachedResult) -> Digest {
    let mut writer = Writer::with_capacity(64);
    encode_session_id(&mut writer, id);
    writer.unsigned(seq);
    cached.encode(&mut writer);
    Digest::for_element(ElementKind::CachedResult, writer.as_slice())
}
