//! Snapshots: the whole state of the state machine as bytes. Equal states have equal snapshots.
//!
//! Format, with the primitives of [`crate::codec`]. Version 1 lacks the fields in angle brackets:
//!
//! ```text
//! "PLIMKV"  format version: byte
//! epoch: fixed  revision  log time (ms)  <log index of the first switch>
//! entries: count, each: key, value, epoch: fixed, revision, deadline: optional     in key order
//! sessions: count, each: epoch: fixed, index, min retry seq, last used index,      in id order
//!           results: count, each: seq, index, log time (ms),                       in seq order
//!           <if it has a hash of its writes: the byte 255, hash: fixed>, result
//! compacted revision, changes: count, each: events: count, each: kind: byte, key, [record]
//! digest of the state: 16 bytes
//! ```
//!
//! A record in the history has the same format as an entry, without its key.
//!
//! Decoding rejects a snapshot that does not match its digest, that is not sorted, or whose parts contradict
//! each other (`invariants.rs`). So only snapshots that a state machine has written are accepted.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::command::SessionId;
use super::entries::Entries;
use super::history::{History, RevisionChange};
use super::invariants::InvalidSnapshot;
use super::key::{KeyRef, QualifiedKey};
use super::machine::StateMachine;
use super::packed::Packed;
use super::record::Record;
use super::session::{CachedResult, ClientSession, Sessions};
use super::wire::{
    FIRST_FORMAT, NEWEST_FORMAT, decode_events_with, decode_key, decode_record, decode_session_id,
    encode_events, encode_session_id,
};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::limits::{CLIENT_SESSIONS_MAX, REVISION_MAX, limit, reaches};

#[cfg(feature = "cli")]
pub(super) mod damaged;
#[cfg(test)]
mod tests;

const MAGIC: &[u8] = b"PLIMKV";
const DIGEST_BYTES: usize = 16;
/// Target size of the chunks in which a snapshot is encoded, in bytes.
const SNAPSHOT_PART_BYTES: usize = 64 << 10;

// Lower limits for the size of encoded items, in bytes. If the rest of a snapshot is too short for
// a number of items, the decoder rejects that number.
const MIN_BYTES_PER_ENTRY: usize = 2;
const MIN_BYTES_PER_SESSION: usize = 12;
const MIN_BYTES_PER_RESULT: usize = 4;
const MIN_BYTES_PER_CHANGE: usize = 1;

type Decoded<T> = Result<T, DecodeError>;

impl StateMachine {
    /// Encodes the whole state machine as a snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Bytes {
        let mut writer = Writer::with_capacity(self.snapshot_len());
        self.encode_snapshot(&mut writer);
        debug_assert_eq!(writer.len(), self.snapshot_len());
        writer.finish()
    }

    /// Appends the bytes of [`StateMachine::snapshot`] to a writer.
    pub(crate) fn encode_snapshot(&self, writer: &mut Writer) {
        self.encode_header(writer);
        self.entries.iter().for_each(|entry| entry.encode(writer));
        self.encode_trailer(writer, usize::MAX);
    }

    /// Returns the size of [`StateMachine::snapshot`] in bytes, without encoding entries or changes.
    #[must_use]
    pub fn snapshot_len(&self) -> usize {
        let mut writer = Writer::new();
        self.encode_header(&mut writer);
        encode_sessions(&mut writer, &self.sessions);
        encode_history_header(&mut writer, &self.history);
        writer.len() + self.entries.encoded_len() + self.history.encoded_len() + DIGEST_BYTES
    }

    /// Returns an iterator that encodes a snapshot chunk by chunk, so the whole snapshot is never in memory.
    #[must_use]
    pub fn snapshot_parts(&self) -> SnapshotParts {
        SnapshotParts { state_machine: self.clone(), progress: Progress::NotStarted }
    }

    /// Encodes the part of the snapshot before the entries.
    fn encode_header(&self, writer: &mut Writer) {
        writer.raw(MAGIC);
        writer.byte(self.format());
        writer.fixed(self.epoch);
        writer.unsigned(self.revision);
        writer.unsigned(self.log_time.0);
        if let Some(index) = self.switched_at {
            writer.unsigned(index);
        }
        writer.count(self.entries.len());
    }

    /// Encodes the part of the snapshot after the entries, or its start until the writer has `part_bytes`.
    fn encode_trailer(&self, writer: &mut Writer, part_bytes: usize) -> Progress {
        encode_sessions(writer, &self.sessions);
        encode_history_header(writer, &self.history);
        self.encode_changes(writer, self.history.compacted_revision(), part_bytes)
    }

    fn encode_changes(&self, writer: &mut Writer, after: u64, part_bytes: usize) -> Progress {
        for change in self.history.changes_after(after).into_iter().flatten() {
            encode_events(writer, &change.events);
            if writer.len() >= part_bytes {
                return Progress::HistoryThrough(change.revision);
            }
        }
        writer.raw(&self.digest().0.to_be_bytes());
        Progress::Finished
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// If the bytes are not a snapshot, are damaged, or have another format version.
    pub fn from_snapshot(bytes: Bytes) -> Decoded<Self> {
        // Each string names what we expect to read, for the error message.
        let mut reader = Reader::new(bytes);
        let has_magic = reader.raw(MAGIC.len(), "a snapshot of the machine")? == MAGIC;
        let format = reader.byte("a format version")?;
        if !has_magic || !(FIRST_FORMAT..=NEWEST_FORMAT).contains(&format) {
            return Err(reader.expected("a snapshot of this format version"));
        }

        let epoch = reader.fixed("the epoch")?;
        let revision = reader.unsigned("the revision")?;
        if revision > REVISION_MAX {
            return Err(reader.expected("a revision within the limit"));
        }
        let log_time = UnixMillis(reader.unsigned("the log time")?);
        let switched_at = (format > FIRST_FORMAT)
            .then(|| reader.unsigned("the index of the switch"))
            .transpose()?;
        let header = Self { revision, format, switched_at, ..Self::with_log_time(epoch, log_time) };
        let mut unchecked = Vec::new();
        let entries = decode_entries(&mut reader, |key, record| {
            if !header.is_old_and_valid(record) {
                unchecked.push((key.clone(), record.clone()));
            }
        })?;
        let sessions = decode_sessions(&mut reader)?;
        let history = decode_history(&mut reader, revision, &entries)?;
        let machine = Self { entries, sessions, history, ..header };

        // The digest detects damaged bytes, and the invariants detect impossible states.
        if reader.raw(DIGEST_BYTES, "the digest")? != machine.digest().0.to_be_bytes()[..] {
            return Err(reader.expected("a snapshot that matches its digest"));
        }
        machine
            .check_invariants(&unchecked)
            .map_err(|InvalidSnapshot { expected }| reader.expected(expected))?;
        reader.finish("the end of the snapshot")?;
        Ok(machine)
    }

    /// Creates a state machine from a backup.
    ///
    /// `epoch` must be a new random number, so that future versions differ from all versions of the
    /// old state machine.
    ///
    /// Entries keep their versions. Client sessions and recent changes are discarded, so clients and
    /// watchers of the old state machine can't continue.
    ///
    /// # Errors
    /// See [`StateMachine::from_snapshot`].
    pub fn restore(bytes: Bytes, epoch: u64) -> Decoded<Self> {
        Ok(Self::from_snapshot(bytes)?.into_restored(epoch))
    }

    /// As [`StateMachine::restore`], without a copy of the data.
    pub(crate) fn into_restored(self, epoch: u64) -> Self {
        // The new log may start at any index.
        let switched_at = self.switched_at.and(Some(0));
        let history = History::starting_after(self.revision);
        Self { epoch, switched_at, sessions: Sessions::default(), history, ..self }
    }

    /// Lets a state machine that was just created or restored continue after a greater revision.
    #[cfg(feature = "raft")]
    pub(crate) fn skip_to_revision(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
        self.history = History::starting_after(self.revision);
    }

    /// Sets back the log time of a state machine that was just restored. Each entry keeps the time
    /// that it has left.
    #[cfg(feature = "cli")]
    pub(crate) fn set_time_back(&mut self, now: UnixMillis) {
        let step_ms = self.log_time.0.saturating_sub(now.0);
        self.log_time.0 -= step_ms;
        self.remove_lag();
        for entry in self.entries.clone().iter() {
            let Some(deadline) = entry.deadline() else { continue };
            let (key, record) = (&entry.key(), entry.record());
            let deadline = Some(UnixMillis(deadline.0.saturating_sub(step_ms).max(1)));
            let moved = Record::new(key, record.value.clone(), record.version, deadline);
            self.entries.insert(key, Arc::new(moved));
        }
    }
}

/// Iterator over the parts of an encoded snapshot.
///
/// It has its own copy of the state, so later changes of the state machine don't affect the snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotParts {
    state_machine: StateMachine,
    progress: Progress,
}

/// How far [`SnapshotParts`] has encoded the snapshot.
#[derive(Clone, Debug)]
enum Progress {
    NotStarted,
    /// All entries up to and including this key have been encoded.
    EncodedThrough(QualifiedKey),
    /// All but the changes after this revision has been encoded.
    HistoryThrough(u64),
    Finished,
}

impl Iterator for SnapshotParts {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        // Encode the next chunk of the snapshot. Its last entry may overshoot `SNAPSHOT_PART_BYTES`.
        let mut writer = Writer::with_capacity(SNAPSHOT_PART_BYTES + SNAPSHOT_PART_BYTES / 4);
        let start = match &self.progress {
            Progress::NotStarted => {
                self.state_machine.encode_header(&mut writer);
                Bound::Unbounded
            }
            Progress::EncodedThrough(key) => {
                Bound::Excluded(KeyRef { keyspace: key.keyspace(), key: key.key().as_bytes() })
            }
            Progress::HistoryThrough(revision) => {
                self.progress = self.state_machine.encode_changes(
                    &mut writer,
                    *revision,
                    limit!(SNAPSHOT_PART_BYTES),
                );
                return Some(writer.finish());
            }
            Progress::Finished => return None,
        };

        // Encode entries until the chunk is full.
        let resume_after = encode_entries(&mut writer, &self.state_machine.entries, start);
        self.progress = match resume_after {
            Some(key) => Progress::EncodedThrough(key),
            None => self.state_machine.encode_trailer(&mut writer, limit!(SNAPSHOT_PART_BYTES)),
        };
        Some(writer.finish())
    }
}

/// Fills one chunk of a snapshot with entries, beginning at the key `start`.
///
/// Returns the key after which the next chunk must continue, or None if the entries ran out before
/// the chunk was full.
fn encode_entries(
    writer: &mut Writer,
    entries: &Entries,
    start: Bound<KeyRef<'_>>,
) -> Option<QualifiedKey> {
    for entry in entries.range(start) {
        entry.encode(writer);
        if reaches!(writer.len(), SNAPSHOT_PART_BYTES) {
            // This chunk of the snapshot is full. The next chunk resumes after this key.
            return Some(entry.key());
        }
    }
    None
}

fn decode_entries(
    reader: &mut Reader,
    mut visit: impl FnMut(&QualifiedKey, &Record),
) -> Decoded<Entries> {
    // Reject a count of entries that could not fit into the remaining bytes.
    let count = reader.count(MIN_BYTES_PER_ENTRY, "the number of entries")?;

    let mut previous_key: Option<QualifiedKey> = None;
    Entries::from_sorted((0..count).map(|_| {
        let remaining = reader.remaining();
        // The encoder writes each key once, in ascending order, so any other order is invalid.
        let key = decode_key(reader)?;
        if previous_key.replace(key.clone()).is_some_and(|previous| previous >= key) {
            return Err(reader.expected("keys in order"));
        }
        let record = decode_record(reader, &key)?;
        visit(&key, &record);
        let packed = Packed::from_snapshot(&key, &record, reader.read_since(remaining));
        Ok((key, record, packed))
    }))
}

fn encode_sessions(writer: &mut Writer, sessions: &Sessions) {
    writer.count(sessions.len());
    for (id, session) in sessions.iter() {
        encode_session_id(writer, *id);
        writer.unsigned(session.min_retry_seq);
        writer.unsigned(session.last_used_index);
        writer.count(session.results.len());
        for (seq, cached) in &session.results {
            writer.unsigned(*seq);
            cached.encode(writer);
        }
    }
}

fn decode_sessions(reader: &mut Reader) -> Decoded<Sessions> {
    // Reject a count of sessions that could not fit into the remaining bytes.
    let count = reader.count(MIN_BYTES_PER_SESSION, "the number of sessions")?;
    if count > limit!(CLIENT_SESSIONS_MAX) {
        return Err(reader.expected("a session count within the limit"));
    }

    let mut sessions = Sessions::default();
    let mut previous_id: Option<SessionId> = None;
    for _ in 0..count {
        let id = decode_session_id(reader)?;
        if previous_id.is_some_and(|previous| previous >= id) {
            return Err(reader.expected("sessions in order"));
        }

        let session = ClientSession {
            min_retry_seq: reader.unsigned("a session's lowest sequence number")?,
            last_used_index: reader.unsigned("a session's last use")?,
            results: decode_cached_results(reader)?,
        };
        sessions.insert(id, session);
        previous_id = Some(id);
    }
    Ok(sessions)
}

fn decode_cached_results(reader: &mut Reader) -> Decoded<BTreeMap<u64, CachedResult>> {
    // A session caches the results of its recent commands, by sequence number.
    let result_count = reader.count(MIN_BYTES_PER_RESULT, "the number of replies")?;

    let mut results = BTreeMap::new();
    for _ in 0..result_count {
        // The encoder writes each sequence number once, in ascending order.
        let seq = reader.unsigned("a sequence number")?;
        if results.last_key_value().is_some_and(|(previous_seq, _)| *previous_seq >= seq) {
            return Err(reader.expected("sequence numbers in order"));
        }
        results.insert(seq, CachedResult::decode(reader)?);
    }
    Ok(results)
}

fn encode_history_header(writer: &mut Writer, history: &History) {
    writer.unsigned(history.compacted_revision());
    writer.count(history.iter().len());
}

/// Decodes the history of recent changes, which must end at `current_revision`.
fn decode_history(
    reader: &mut Reader,
    current_revision: u64,
    entries: &Entries,
) -> Decoded<History> {
    // The history has one change for each revision after the compacted one. For example, if we've
    // compacted up to revision 7 and are now at 10, it has 3 changes: revisions 8, 9 and 10.
    let compacted_revision = reader.unsigned("the compacted revision")?;
    let count = reader.count(MIN_BYTES_PER_CHANGE, "the number of changes")?;
    if compacted_revision.checked_add(count as u64) != Some(current_revision) {
        return Err(reader.expected("a history that ends at the current revision"));
    }

    let mut history = History::starting_after(compacted_revision);
    for revision in compacted_revision + 1..=current_revision {
        history.push(decode_change(reader, revision, entries)?);

        // When a history exceeds its size limits, `push` compacts it. The history that was encoded
        // stayed within the same limits, so a compaction here means that the snapshot is invalid.
        let did_push_compact = history.compacted_revision() != compacted_revision;
        if did_push_compact {
            return Err(reader.expected("a history within its limits"));
        }
    }
    Ok(history)
}

fn decode_change(reader: &mut Reader, revision: u64, entries: &Entries) -> Decoded<RevisionChange> {
    let events =
        decode_events_with(reader, |key, record| match entries.get(key).map(Packed::record) {
            // The event and the entry share a large value if it has not changed since.
            Some(current) if *current == record => current,
            // The decoded value is a slice of the snapshot, and would keep all of it in memory.
            _ => Arc::new(record.with_copied_value()),
        })?;
    Ok(RevisionChange { revision, events })
}
