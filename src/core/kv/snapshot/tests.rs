//! The decoder rejects snapshots with a state that no state machine can reach, even if their digest is
//! correct. Each case makes one mistake in a valid snapshot, and names the error that must follow.
//!
//! The tests encode the snapshots themselves, because a state machine cannot write invalid ones.

use super::*;
use crate::core::kv::history::KeyEvent;
use crate::core::kv::wire::encode_record;
use crate::core::kv::wire::encode_result;
use crate::core::kv::{CommandResult, Execution, Record, Rejection, RejectionReason, WriteResult};
use crate::core::types::entry::{EventKind, Key, Version};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{
    HISTORY_BYTES_MAX, HISTORY_REVISIONS_MAX, REMOVALS_MAX, SESSION_REPLIES_MAX, TTL_MS_MAX,
    VALUE_BYTES_MAX,
};
use crate::core::types::value::Encoded;

const EPOCH: u64 = 7;
const OLD_EPOCH: u64 = 6;
const LOG_TIME: u64 = 50;
const DEADLINE: u64 = 60;
/// Log index at which one client session of the valid snapshot opened a second session.
const CHILD_SESSION_INDEX: u64 = 9;

/// Content of a snapshot. It can be invalid, for example unsorted or with duplicates.
#[derive(Clone)]
struct Parts {
    revision: u64,
    log_time: u64,
    entries: Vec<(QualifiedKey, Arc<Record>)>,
    sessions: Vec<Session>,
    compacted_revision: u64,
    changes: Vec<Vec<KeyEvent>>,
}

/// Client session in a snapshot.
#[derive(Clone)]
struct Session {
    id: SessionId,
    min_retry_seq: u64,
    last_used_index: u64,
    results: Vec<(u64, CachedResult)>,
}

/// Returns a valid state with four revisions. The history no longer contains the first one.
///
/// Key `a` was written in an earlier epoch, `b` has a deadline, `c` was deleted and written again, and `d`
/// has expired.
fn valid_parts() -> Parts {
    let unused_session = Session::unused(CHILD_SESSION_INDEX);
    Parts {
        revision: 4,
        log_time: LOG_TIME,
        entries: vec![
            (key("a"), record("a", version(OLD_EPOCH, 1), None)),
            (key("b"), record("b", version(EPOCH, 2), Some(DEADLINE))),
            (key("c"), record("c", version(EPOCH, 4), None)),
        ],
        sessions: vec![session_with_each_kind_of_result(), unused_session],
        compacted_revision: 1,
        changes: vec![
            vec![put("b", 2, Some(DEADLINE))],
            vec![remove(EventKind::Delete, "c"), remove(EventKind::Expire, "d")],
            vec![put("c", 4, None)],
        ],
    }
}

fn session_with_each_kind_of_result() -> Session {
    let min_retry_seq = 3;
    let max_seq = min_retry_seq + SESSION_REPLIES_MAX - 1;
    let results_by_seq = [
        (min_retry_seq, CommandResult::Written(put_result(1, None))),
        (4, CommandResult::Transacted(vec![put_result(2, Some(DEADLINE)), WriteResult::Checked])),
        (6, CommandResult::Advanced(REMOVALS_MAX)),
        (7, CommandResult::SessionOpened(session_id(CHILD_SESSION_INDEX))),
        (8, rejected(RejectionReason::OtherVersion(version(OLD_EPOCH, 1)), Some(1))),
        (max_seq, rejected(RejectionReason::Absent, Some(1))),
    ];

    let last_used_index = 12;
    let results = results_by_seq.map(|(seq, result)| (seq, cached_at(last_used_index, result)));
    Session { id: session_id(5), min_retry_seq, last_used_index, results: results.into() }
}

/// Error of the decoder, and a mistake in a valid snapshot that causes it.
type InvalidCase = (&'static str, fn(&mut Parts));

/// Mistakes in the revision and in the entries.
const ENTRY_CASES: &[InvalidCase] = &[
    ("a revision within the limit", |parts| {
        *parts = Parts { revision: u64::MAX, compacted_revision: u64::MAX, ..empty() };
    }),
    ("a revision within the limit", |parts| {
        *parts =
            Parts { revision: REVISION_MAX + 1, compacted_revision: REVISION_MAX + 1, ..empty() };
    }),
    ("keys in order", |parts| parts.entries.swap(0, 1)),
    ("keys in order", |parts| parts.entries.insert(1, parts.entries[0].clone())),
    ("a version up to the current revision", |parts| {
        set_record(parts, 0, version(OLD_EPOCH, 5), None)
    }),
    ("a version up to the current revision", |parts| set_record(parts, 0, version(EPOCH, 5), None)),
    ("a version up to the current revision", |parts| {
        set_record(parts, 0, version(OLD_EPOCH, 0), None)
    }),
    ("a deadline within the maximum TTL", |parts| {
        set_record(parts, 0, version(EPOCH, 1), Some(LOG_TIME + TTL_MS_MAX + 1));
    }),
    ("a deadline within the maximum TTL", |parts| set_record(parts, 0, version(EPOCH, 1), Some(0))),
];

/// Mistakes in the client sessions.
const SESSION_CASES: &[InvalidCase] = &[
    ("sessions in order", |parts| parts.sessions.swap(0, 1)),
    ("sessions in order", |parts| parts.sessions[1].id = session_id(5)),
    ("a session count within the limit", |parts| {
        parts.sessions = (1..=CLIENT_SESSIONS_MAX as u64 + 1).map(Session::unused).collect();
    }),
    ("a session of the current epoch", |parts| parts.sessions[0].id.epoch = OLD_EPOCH),
    ("a session used after it was opened", |parts| parts.sessions[1].last_used_index = 8),
    ("a session used after it was opened", |parts| parts.sessions[1].min_retry_seq = 1),
    ("a session used after it was opened", |parts| {
        parts.sessions[1]
            .results
            .push((0, cached_at(CHILD_SESSION_INDEX, CommandResult::Advanced(0))));
    }),
    ("a session used after it was opened", |parts| {
        parts.sessions[1] = Session {
            id: session_id(u64::MAX),
            min_retry_seq: 1,
            last_used_index: u64::MAX,
            results: Vec::new(),
        };
    }),
    ("sequence numbers in order", |parts| parts.sessions[0].results.swap(0, 1)),
    ("sequence numbers in order", |parts| parts.sessions[0].results[1].0 = 3),
    ("a sequence number within the window", |parts| parts.sessions[0].min_retry_seq = 4),
    ("a sequence number within the window", |parts| parts.sessions[0].min_retry_seq = 2),
    ("a command executed during its session", |parts| {
        parts.sessions[0].results[0].1.execution.index = 5
    }),
    ("a command executed during its session", |parts| {
        parts.sessions[0].results[0].1.execution.index = 13
    }),
    ("a command executed during its session", |parts| {
        parts.sessions[0].results[0].1.execution.log_time = UnixMillis(LOG_TIME + 1);
    }),
    ("a version up to the current revision", |parts| {
        set_result(parts, CommandResult::Written(put_result(5, None)))
    }),
    ("a version up to the current revision", |parts| {
        set_result(parts, CommandResult::Written(put_result(0, None)))
    }),
    ("a version up to the current revision", |parts| {
        set_result(parts, rejected(RejectionReason::Exists(version(OLD_EPOCH, 5)), None));
    }),
    ("a deadline within the maximum TTL", |parts| {
        set_result(parts, CommandResult::Written(put_result(1, Some(LOG_TIME + TTL_MS_MAX + 1))));
    }),
    ("one version of the current epoch per command", |parts| {
        set_result(
            parts,
            CommandResult::Transacted(vec![put_result(1, None), put_result(2, None)]),
        );
    }),
    ("one version of the current epoch per command", |parts| {
        let version = version(OLD_EPOCH, 1);
        set_result(parts, CommandResult::Written(WriteResult::Put { version, deadline: None }));
    }),
    ("a removal count within the limit", |parts| {
        set_result(parts, CommandResult::Advanced(REMOVALS_MAX + 1));
    }),
    ("a session opened during its parent session", |parts| {
        set_result(parts, CommandResult::SessionOpened(session_id(5)));
    }),
    ("a session opened during its parent session", |parts| {
        set_result(parts, CommandResult::SessionOpened(session_id(13)));
    }),
    ("a session opened during its parent session", |parts| {
        set_result(parts, CommandResult::SessionOpened(SessionId { epoch: OLD_EPOCH, index: 9 }));
    }),
    ("a write position counted from 1", |parts| {
        set_result(parts, rejected(RejectionReason::Absent, Some(0)))
    }),
    ("a rejection for a failed condition", |parts| {
        set_result(parts, rejected(RejectionReason::SessionExpired, None))
    }),
    ("a rejection for a failed condition", |parts| {
        set_result(parts, rejected(RejectionReason::SequenceTooLow, None))
    }),
    ("a rejection for a failed condition", |parts| {
        set_result(parts, rejected(RejectionReason::SequenceTooHigh, None))
    }),
];

/// Mistakes in the history, and contradictions between the history and the entries.
const HISTORY_CASES: &[InvalidCase] = &[
    ("a history that ends at the current revision", |parts| parts.compacted_revision = 2),
    ("a history that ends at the current revision", |parts| parts.compacted_revision = u64::MAX),
    ("a history within its limits", |parts| {
        let changes = vec![vec![remove(EventKind::Delete, "x")]; HISTORY_REVISIONS_MAX + 1];
        let revision = 1 + changes.len() as u64;
        *parts = Parts { revision, compacted_revision: 1, changes, ..empty() };
    }),
    ("a history within its limits", |parts| {
        let value = Encoded::new(&vec![b'x'; VALUE_BYTES_MAX - 4].into()).unwrap();
        let large = |revision| {
            let record = Record::new(&key("b"), value.clone(), version(EPOCH, revision), None);
            vec![KeyEvent::put(key("b"), Arc::new(record))]
        };
        let revision = (HISTORY_BYTES_MAX / VALUE_BYTES_MAX) as u64;
        *parts = Parts { revision, changes: (1..=revision).map(large).collect(), ..empty() };
    }),
    ("a revision with an event", |parts| parts.changes[0].clear()),
    ("a write with the version of its revision", |parts| {
        parts.changes[2] = vec![put("c", 3, None)];
        set_record(parts, 2, version(EPOCH, 3), None);
    }),
    ("a write with the version of its revision", |parts| {
        let old = record("c", version(OLD_EPOCH, 4), None);
        parts.changes[2] = vec![KeyEvent::put(key("c"), Arc::clone(&old))];
        parts.entries[2].1 = old;
    }),
    ("a deadline within the maximum TTL", |parts| {
        parts.changes[0].insert(0, put("b", 2, Some(LOG_TIME + TTL_MS_MAX + 1)));
    }),
    ("a removal of an existing entry", |parts| {
        parts.changes[2].insert(0, remove(EventKind::Delete, "d"));
    }),
    ("a removal of an existing entry", |parts| {
        parts.changes[1].push(remove(EventKind::Expire, "b"));
        parts.entries.remove(1);
    }),
    ("a removal of an existing entry", |parts| {
        let changes = vec![vec![remove(EventKind::Delete, "x")]];
        *parts = Parts { revision: 1, changes, ..empty() };
    }),
    ("entries that match the history", |parts| drop(parts.entries.remove(1))),
    ("entries that match the history", |parts| {
        set_record(parts, 1, version(EPOCH, 2), Some(DEADLINE + 1));
    }),
    ("entries that match the history", |parts| {
        parts.changes[2].push(remove(EventKind::Delete, "a"));
    }),
    ("an event for each recently written entry", |parts| {
        set_record(parts, 0, version(EPOCH, 3), None);
    }),
    ("an event for each recently written entry", |parts| {
        set_record(parts, 0, version(OLD_EPOCH, 3), None);
    }),
];

#[test]
fn snapshot_with_impossible_state_is_rejected() {
    for cases in [ENTRY_CASES, SESSION_CASES, HISTORY_CASES] {
        for (number, (expected, make_mistake)) in cases.iter().enumerate() {
            let mut parts = valid_parts();
            make_mistake(&mut parts);
            let error = StateMachine::from_snapshot(parts.encode()).map(drop).unwrap_err();
            assert_eq!(error.what, *expected, "case {number}");
        }
    }
}

/// Without a mistake, the snapshots of the other test are valid. States at the limits are valid as well.
#[test]
fn snapshot_of_a_real_state_is_accepted() {
    // As many sessions as possible, and the latest possible deadline.
    let mut at_limits = valid_parts();
    at_limits.sessions = (1..=CLIENT_SESSIONS_MAX as u64).map(Session::unused).collect();
    set_record(&mut at_limits, 0, version(EPOCH, 1), Some(LOG_TIME + TTL_MS_MAX));

    // The lowest and the highest possible revision.
    let changes = vec![vec![put("b", 1, None)]];
    let entries = vec![(key("b"), record("b", version(EPOCH, 1), None))];
    let first_revision = Parts { revision: 1, entries, changes, ..empty() };
    let last_revision =
        Parts { revision: REVISION_MAX, compacted_revision: REVISION_MAX, ..empty() };

    for parts in [valid_parts(), at_limits, first_revision, last_revision, empty()] {
        let bytes = parts.encode();
        let machine = StateMachine::from_snapshot(bytes.clone()).unwrap();
        assert_eq!(machine.snapshot(), bytes);
        assert_eq!(machine.digest(), machine.recomputed_digest());
    }
}

impl Parts {
    /// Encodes a snapshot with these parts and a correct digest.
    fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.raw(MAGIC);
        writer.byte(FIRST_FORMAT);
        writer.fixed(EPOCH);
        writer.unsigned(self.revision);
        writer.unsigned(self.log_time);

        writer.count(self.entries.len());
        for (key, record) in &self.entries {
            writer.bytes(key.as_bytes());
            encode_record(&mut writer, record);
        }

        writer.count(self.sessions.len());
        for session in &self.sessions {
            session.encode(&mut writer);
        }

        writer.unsigned(self.compacted_revision);
        writer.count(self.changes.len());
        for events in &self.changes {
            writer.count(events.len());
            for event in events {
                writer.byte(event.kind as u8);
                writer.bytes(event.key.as_bytes());
                if let Some(record) = &event.record {
                    encode_record(&mut writer, record);
                }
            }
        }

        writer.raw(&self.to_machine().digest().0.to_be_bytes());
        writer.finish()
    }

    /// Returns a state machine with these parts, which computes their digest.
    fn to_machine(&self) -> StateMachine {
        let mut entries = Entries::default();
        for (key, record) in &self.entries {
            entries.insert(key, Arc::clone(record));
        }
        let mut sessions = Sessions::default();
        for Session { id, min_retry_seq, last_used_index, results } in self.sessions.clone() {
            let results = results.into_iter().collect();
            sessions.insert(id, ClientSession { min_retry_seq, last_used_index, results });
        }
        let mut history = History::starting_after(self.compacted_revision);
        for (events, previous_revision) in
            self.changes.iter().zip(self.compacted_revision..=REVISION_MAX)
        {
            let change =
                RevisionChange { revision: previous_revision + 1, events: events.clone().into() };
            history.push(change);
        }
        let log_time = UnixMillis(self.log_time);
        StateMachine {
            epoch: EPOCH,
            revision: self.revision,
            log_time,
            format: FIRST_FORMAT,
            switched_at: None,
            entries,
            sessions,
            history,
        }
    }
}

impl Session {
    fn unused(opened_index: u64) -> Self {
        let id = session_id(opened_index);
        Self { id, min_retry_seq: 0, last_used_index: opened_index, results: Vec::new() }
    }

    fn encode(&self, writer: &mut Writer) {
        writer.fixed(self.id.epoch);
        writer.unsigned(self.id.index);
        writer.unsigned(self.min_retry_seq);
        writer.unsigned(self.last_used_index);
        writer.count(self.results.len());
        for (seq, CachedResult { execution, result, .. }) in &self.results {
            writer.unsigned(*seq);
            writer.unsigned(execution.index);
            writer.unsigned(execution.log_time.0);
            encode_result(writer, result);
        }
    }
}

fn empty() -> Parts {
    Parts {
        revision: 0,
        log_time: 0,
        entries: Vec::new(),
        sessions: Vec::new(),
        compacted_revision: 0,
        changes: Vec::new(),
    }
}

/// Changes the version and the deadline of the entry at `index`.
fn set_record(parts: &mut Parts, index: usize, version: Version, deadline: Option<u64>) {
    let (key, stored) = &mut parts.entries[index];
    *stored = record(key.key(), version, deadline);
}

/// Replaces the first cached result of the first session.
fn set_result(parts: &mut Parts, result: CommandResult) {
    parts.sessions[0].results[0].1.result = result;
}

/// Returns the cached result of a command that was executed at `index` of the log.
fn cached_at(index: u64, result: CommandResult) -> CachedResult {
    CachedResult {
        execution: Execution { index, log_time: UnixMillis(LOG_TIME) },
        result,
        writes_hash: None,
    }
}

fn rejected(reason: RejectionReason, index: Option<usize>) -> CommandResult {
    CommandResult::Refused(Rejection { reason, index })
}

fn put_result(revision: u64, deadline: Option<u64>) -> WriteResult {
    WriteResult::Put { version: version(EPOCH, revision), deadline: deadline.map(UnixMillis) }
}

fn put(name: &str, revision: u64, deadline: Option<u64>) -> KeyEvent {
    KeyEvent::put(key(name), record(name, version(EPOCH, revision), deadline))
}

fn remove(kind: EventKind, name: &str) -> KeyEvent {
    KeyEvent::removal(kind, key(name))
}

fn record(name: &str, version: Version, deadline: Option<u64>) -> Arc<Record> {
    let value = Encoded::new(&name.into()).unwrap();
    Arc::new(Record::new(&key(name), value, version, deadline.map(UnixMillis)))
}

fn key(name: &str) -> QualifiedKey {
    QualifiedKey::new(&Keyspace::new("store").unwrap(), &Key::new(name).unwrap())
}

const fn session_id(index: u64) -> SessionId {
    SessionId { epoch: EPOCH, index }
}

const fn version(epoch: u64, revision: u64) -> Version {
    Version::Numbered { epoch, revision }
}
