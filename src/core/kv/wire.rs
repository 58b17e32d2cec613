//! Encoding of keys, records, versions, results and events. Snapshots and the messages between nodes and
//! clients contain them.
//!
//! Format, with the primitives of [`crate::codec`]:
//!
//! ```text
//! key: bytes          the keyspace, a NUL byte, the key
//! version             epoch: fixed, revision
//! record              value: bytes, version, deadline (ms): optional
//! ttl                 0, or 1 and ms, or in format version 3: 2, ms and a time of day (ms),
//!                     or in version 4: 3 and the same, for a deadline that the put keeps
//! events: count, each: kind: byte (put, delete, expire), key, of a put the record
//! write result: byte (put, deleted nothing, deleted, checked), of a put version and deadline: optional
//! command result: byte, then
//!     written         write result
//!     transacted      count, each: write result
//!     advanced        how many
//!     session opened  epoch: fixed, index
//!     rejected         which write: optional, reason: byte (exists, absent, other version, session
//!                     expired, sequence too low, too high), of the first and the third a version
//!     incremented     in format version 4: write result, sum: signed
//! ```
//!
//! These parts have no format version of their own. The snapshot or message that contains them has one.

use std::sync::Arc;

use super::command::{CommandResult, Rejection, RejectionReason, SessionId, WriteResult};
use super::history::KeyEvent;
use super::key::QualifiedKey;
use super::record::Record;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::entry::{EventKind, Ttl, Version};
use crate::core::types::value::Encoded;

/// Format version of the first release, in which each cluster is founded.
pub(crate) const FIRST_FORMAT: u8 = 1;
/// Format version that adds shapes.
pub(crate) const SHAPES_FORMAT: u8 = 2;
/// Oldest format version of a member or a client. A leader switches an older state to it at once.
#[cfg(feature = "raft")]
pub(crate) const OLDEST_PEER_FORMAT: u8 = 4;
/// Newest format version that this release knows.
pub const NEWEST_FORMAT: u8 = 4;

const RESULT_WRITTEN: u8 = 0;
const RESULT_TRANSACTED: u8 = 1;
const RESULT_ADVANCED: u8 = 2;
const RESULT_SESSION_OPENED: u8 = 3;
const RESULT_REFUSED: u8 = 4;
const RESULT_INCREMENTED: u8 = 5;

const WRITE_RESULT_PUT: u8 = 0;
const WRITE_RESULT_NOT_DELETED: u8 = 1;
const WRITE_RESULT_DELETED: u8 = 2;
const WRITE_RESULT_CHECKED: u8 = 3;

const REASON_EXISTS: u8 = 0;
const REASON_ABSENT: u8 = 1;
const REASON_OTHER_VERSION: u8 = 2;
const REASON_SESSION_EXPIRED: u8 = 3;
const REASON_SEQUENCE_TOO_LOW: u8 = 4;
const REASON_SEQUENCE_TOO_HIGH: u8 = 5;

const TTL_NONE: u8 = 0;
const TTL_PLAIN: u8 = 1;
const TTL_WITH_DEADLINE: u8 = 2;
const TTL_WITH_KEPT_DEADLINE: u8 = 3;

const EVENT_PUT: u8 = EventKind::Put as u8;
const EVENT_DELETE: u8 = EventKind::Delete as u8;
const EVENT_EXPIRE: u8 = EventKind::Expire as u8;

// Lower bounds for the size of encoded items, in bytes.
const MIN_BYTES_PER_EVENT: usize = 2;
const MIN_BYTES_PER_WRITE_RESULT: usize = 1;

type Decoded<T> = Result<T, DecodeError>;

/// Encodes a key with its keyspace.
pub fn encode_key(writer: &mut Writer, key: &QualifiedKey) {
    writer.bytes(key.as_bytes());
}

/// Decodes a key with its keyspace.
///
/// # Errors
/// If the bytes are not a valid key.
pub fn decode_key(reader: &mut Reader) -> Decoded<QualifiedKey> {
    let parse = |bytes: &[u8]| QualifiedKey::checked_text(bytes).map(QualifiedKey::from_checked);
    reader.parse_bytes("a key", parse)
}

/// Decodes a value without copying it. The returned value shares the reader's buffer.
pub(crate) fn decode_value(reader: &mut Reader) -> Decoded<Encoded> {
    let value = reader.bytes("a value")?;
    Encoded::from_bytes(value).map_err(|_| reader.expected("a value"))
}

pub(crate) fn encode_ttl(writer: &mut Writer, ttl: Option<Ttl>) {
    let Some(ttl) = ttl else { return writer.byte(TTL_NONE) };
    writer.byte(match ttl.deadline() {
        None => TTL_PLAIN,
        Some(_) if ttl.is_kept() => TTL_WITH_KEPT_DEADLINE,
        Some(_) => TTL_WITH_DEADLINE,
    });
    writer.unsigned(ttl.as_ms());
    ttl.deadline().inspect(|deadline| writer.unsigned(deadline.0));
}

pub(crate) fn decode_ttl(reader: &mut Reader) -> Decoded<Option<Ttl>> {
    let kind = reader.byte("a ttl")?;
    let has_deadline = match kind {
        TTL_NONE => return Ok(None),
        TTL_PLAIN => false,
        TTL_WITH_DEADLINE | TTL_WITH_KEPT_DEADLINE => true,
        _ => return Err(reader.expected("a ttl")),
    };
    let ttl = Ttl::from_ms(reader.unsigned("a ttl")?);
    match (ttl, has_deadline.then(|| reader.unsigned("a deadline")).transpose()?) {
        (Ok(Some(ttl)), ms @ (None | Some(1..))) => {
            let ttl = ttl.with_deadline(ms.map(UnixMillis));
            Ok(Some(if kind == TTL_WITH_KEPT_DEADLINE { ttl.kept() } else { ttl }))
        }
        _ => Err(reader.expected("a ttl")),
    }
}

/// Encodes a record without its key.
pub fn encode_record(writer: &mut Writer, record: &Record) {
    writer.bytes(record.value.as_bytes());
    encode_version(writer, record.version);
    writer.optional(record.deadline.map(|deadline| deadline.0));
}

/// Decodes the value, version and expiry time that are stored for `key`. The value is not copied.
///
/// # Errors
/// If the bytes are not a valid record.
pub fn decode_record(reader: &mut Reader, key: &QualifiedKey) -> Decoded<Record> {
    let value = decode_value(reader)?;
    let version = decode_version(reader)?;
    let deadline = reader.optional("a deadline")?.map(UnixMillis);
    Ok(Record::new(key, value, version, deadline))
}

/// Encodes the version of a state machine entry.
///
/// # Panics
/// Panics if the version is not `Version::Numbered`, the only kind that the state machine creates.
pub fn encode_version(writer: &mut Writer, version: Version) {
    let (epoch, revision) = match version {
        Version::Numbered { epoch, revision } => (epoch, revision),
        Version::Unversioned | Version::Stamped { .. } => {
            unreachable!("the state machine numbers every version")
        }
    };
    writer.fixed(epoch);
    writer.unsigned(revision);
}

/// Decodes a version.
///
/// # Errors
/// If the bytes are not a valid version.
pub fn decode_version(reader: &mut Reader) -> Decoded<Version> {
    let epoch = reader.fixed("an epoch")?;
    Ok(Version::Numbered { epoch, revision: reader.unsigned("a revision")? })
}

pub(super) fn encode_session_id(writer: &mut Writer, id: SessionId) {
    writer.fixed(id.epoch);
    writer.unsigned(id.index);
}

pub(super) fn decode_session_id(reader: &mut Reader) -> Decoded<SessionId> {
    let epoch = reader.fixed("a session's epoch")?;
    Ok(SessionId { epoch, index: reader.unsigned("a session's index")? })
}

/// Encodes the key changes (puts, deletes and expiries) that one command has made.
pub fn encode_events(writer: &mut Writer, events: &[KeyEvent]) {
    writer.count(events.len());
    for event in events {
        writer.byte(event.kind as u8);
        encode_key(writer, &event.key);
        if let Some(record) = &event.record {
            encode_record(writer, record);
        }
    }
}

/// Decodes the key changes (puts, deletes and expiries) that one command has made.
///
/// # Errors
/// If the bytes are not valid events.
pub fn decode_events(reader: &mut Reader) -> Decoded<Arc<[KeyEvent]>> {
    decode_events_with(reader, |_key, record| Arc::new(record))
}

/// Decodes key changes like [`decode_events`]. The caller's `store` puts each record on the heap.
pub(super) fn decode_events_with(
    reader: &mut Reader,
    store: impl Fn(&QualifiedKey, Record) -> Arc<Record> + Copy,
) -> Decoded<Arc<[KeyEvent]>> {
    match reader.count(MIN_BYTES_PER_EVENT, "the number of events")? {
        // Most commands change one key. This case needs no temporary vector.
        1 => Ok(Arc::new([decode_event(reader, store)?])),
        count => (0..count).map(|_| decode_event(reader, store)).collect(),
    }
}

fn decode_event(
    reader: &mut Reader,
    store: impl Fn(&QualifiedKey, Record) -> Arc<Record>,
) -> Decoded<KeyEvent> {
    let kind = match reader.byte("an event")? {
        EVENT_PUT => EventKind::Put,
        EVENT_DELETE => EventKind::Delete,
        EVENT_EXPIRE => EventKind::Expire,
        _ => return Err(reader.expected("an event")),
    };
    let key = decode_key(reader)?;
    let record = match kind {
        EventKind::Put => Some(store(&key, decode_record(reader, &key)?)),
        EventKind::Delete | EventKind::Expire => None,
    };
    Ok(KeyEvent { kind, key, record })
}

/// Encodes the result of a command.
///
/// The state machine's digest is computed from this encoding, so a new encoding changes the digest.
pub fn encode_result(writer: &mut Writer, result: &CommandResult) {
    // Write a tag byte that identifies the variant, followed by the variant's data.
    match result {
        CommandResult::Written(write_result) => {
            writer.byte(RESULT_WRITTEN);
            encode_write_result(writer, *write_result);
        }
        CommandResult::Transacted(_) if let Some((put, sum)) = result.sum() => {
            writer.byte(RESULT_INCREMENTED);
            encode_write_result(writer, put);
            writer.signed(sum);
        }
        CommandResult::Transacted(write_results) => {
            writer.byte(RESULT_TRANSACTED);
            writer.count(write_results.len());
            for write_result in write_results {
                encode_write_result(writer, *write_result);
            }
        }
        // The command advanced the state machine's clock, and removed this many expired entries.
        CommandResult::Advanced(expired_count) => {
            writer.byte(RESULT_ADVANCED);
            writer.count(*expired_count);
        }
        CommandResult::SessionOpened(id) => {
            writer.byte(RESULT_SESSION_OPENED);
            encode_session_id(writer, *id);
        }
        CommandResult::Refused(rejection) => {
            writer.byte(RESULT_REFUSED);
            encode_rejection(writer, *rejection);
        }
    }
}

/// Decodes the result of a command.
///
/// # Errors
/// If the bytes are not a valid result.
pub fn decode_result(reader: &mut Reader) -> Decoded<CommandResult> {
    Ok(match reader.byte("a reply")? {
        RESULT_WRITTEN => CommandResult::Written(decode_write_result(reader)?),
        RESULT_TRANSACTED => match CommandResult::Transacted(decode_write_results(reader)?) {
            // The revision 0 would turn the result into that of an increment.
            result if result.sum().is_some() => return Err(reader.expected("a revision above 0")),
            result => result,
        },
        RESULT_INCREMENTED => {
            CommandResult::incremented(decode_write_result(reader)?, reader.signed("a sum")?)
        }
        RESULT_ADVANCED => CommandResult::Advanced(decode_usize(reader)?),
        RESULT_SESSION_OPENED => CommandResult::SessionOpened(decode_session_id(reader)?),
        RESULT_REFUSED => CommandResult::Refused(decode_rejection(reader)?),
        _ => return Err(reader.expected("a reply")),
    })
}

fn decode_write_results(reader: &mut Reader) -> Decoded<Vec<WriteResult>> {
    let count = reader.count(MIN_BYTES_PER_WRITE_RESULT, "the number of writes")?;
    (0..count).map(|_| decode_write_result(reader)).collect()
}

fn encode_rejection(writer: &mut Writer, rejection: Rejection) {
    // Only a rejected transaction has an index, which identifies the write that failed.
    writer.optional(rejection.index.map(|index| index as u64));
    encode_reason(writer, rejection.reason);
}

fn decode_rejection(reader: &mut Reader) -> Decoded<Rejection> {
    let index = reader.optional("the index of a refusal")?;
    let index = index.map(usize::try_from).transpose().map_err(|_| reader.expected("an index"))?;
    Ok(Rejection { index, reason: decode_reason(reader)? })
}

fn decode_usize(reader: &mut Reader) -> Decoded<usize> {
    let number = reader.unsigned("a number")?;
    usize::try_from(number).map_err(|_| reader.expected("a number"))
}

fn encode_write_result(writer: &mut Writer, result: WriteResult) {
    match result {
        WriteResult::Put { version, deadline } => {
            writer.byte(WRITE_RESULT_PUT);
            encode_version(writer, version);
            writer.optional(deadline.map(|deadline| deadline.0));
        }
        WriteResult::Deleted(false) => writer.byte(WRITE_RESULT_NOT_DELETED),
        WriteResult::Deleted(true) => writer.byte(WRITE_RESULT_DELETED),
        WriteResult::Checked => writer.byte(WRITE_RESULT_CHECKED),
    }
}

fn decode_write_result(reader: &mut Reader) -> Decoded<WriteResult> {
    // Each string names what we expect to read, for the error message.
    Ok(match reader.byte("a write")? {
        WRITE_RESULT_PUT => WriteResult::Put {
            version: decode_version(reader)?,
            deadline: reader.optional("a deadline")?.map(UnixMillis),
        },
        WRITE_RESULT_NOT_DELETED => WriteResult::Deleted(false),
        WRITE_RESULT_DELETED => WriteResult::Deleted(true),
        WRITE_RESULT_CHECKED => WriteResult::Checked,
        _ => return Err(reader.expected("a write")),
    })
}

fn encode_reason(writer: &mut Writer, reason: RejectionReason) {
    match reason {
        RejectionReason::Exists(version) => {
            writer.byte(REASON_EXISTS);
            encode_version(writer, version);
        }
        RejectionReason::Absent => writer.byte(REASON_ABSENT),
        RejectionReason::OtherVersion(version) => {
            writer.byte(REASON_OTHER_VERSION);
            encode_version(writer, version);
        }
        RejectionReason::SessionExpired => writer.byte(REASON_SESSION_EXPIRED),
        RejectionReason::SequenceTooLow => writer.byte(REASON_SEQUENCE_TOO_LOW),
        RejectionReason::SequenceTooHigh => writer.byte(REASON_SEQUENCE_TOO_HIGH),
    }
}

fn decode_reason(reader: &mut Reader) -> Decoded<RejectionReason> {
    Ok(match reader.byte("a reason")? {
        REASON_EXISTS => RejectionReason::Exists(decode_version(reader)?),
        REASON_ABSENT => RejectionReason::Absent,
        REASON_OTHER_VERSION => RejectionReason::OtherVersion(decode_version(reader)?),
        REASON_SESSION_EXPIRED => RejectionReason::SessionExpired,
        REASON_SEQUENCE_TOO_LOW => RejectionReason::SequenceTooLow,
        REASON_SEQUENCE_TOO_HIGH => RejectionReason::SequenceTooHigh,
        _ => return Err(reader.expected("a reason")),
    })
}
