//! Encoding of keys, records, versions, replies and events. Snapshots and the messages between nodes and
//! clients contain them.
//!
//! Format, with the primitives of [`crate::codec`]:
//!
//! ```text
//! key: bytes          the keyspace, a NUL byte, the key
//! version             epoch: fixed, revision
//! record              value: bytes, version, deadline (ms): optional
//! events: count, each: kind: byte (put, delete, expire), key, of a put the record
//! written: byte (put, deleted nothing, deleted, checked), of a put version and deadline: optional
//! reply: byte, then
//!     written         written
//!     transacted      count, each: written
//!     advanced        how many
//!     session opened  epoch: fixed, index
//!     refused         which write: optional, reason: byte (exists, absent, other version, session
//!                     expired, sequence too low, too high), of the first and the third a version
//! ```
//!
//! These parts have no format version of their own. The snapshot or message that contains them has one.

use std::sync::Arc;

use super::command::{CommandResult, Rejection, RejectionReason, SessionId, WriteResult};
use super::history::KeyEvent;
use super::key::QualifiedKey;
use super::record::Record;
use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer, varint_len};
use crate::entry::{EventKind, Version};
use crate::value::Encoded;

const REPLY_WRITTEN: u8 = 0;
const REPLY_TRANSACTED: u8 = 1;
const REPLY_ADVANCED: u8 = 2;
const REPLY_SESSION_OPENED: u8 = 3;
const REPLY_REFUSED: u8 = 4;

const WRITTEN_PUT: u8 = 0;
const WRITTEN_DELETED_NOTHING: u8 = 1;
const WRITTEN_DELETED: u8 = 2;
const WRITTEN_CHECKED: u8 = 3;

const REASON_EXISTS: u8 = 0;
const REASON_ABSENT: u8 = 1;
const REASON_OTHER_VERSION: u8 = 2;
const REASON_SESSION_EXPIRED: u8 = 3;
const REASON_SEQUENCE_TOO_LOW: u8 = 4;
const REASON_SEQUENCE_TOO_HIGH: u8 = 5;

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
    let bytes = reader.bytes("a key")?;
    QualifiedKey::check(&bytes).map(QualifiedKey::from_checked).ok_or(reader.expected("a key"))
}

/// Decodes a value. It is a slice of the input, and keeps the input in memory.
pub(crate) fn decode_value(reader: &mut Reader) -> Decoded<Encoded> {
    let value = reader.bytes("a value")?;
    Encoded::from_bytes(value).map_err(|_| reader.expected("a value"))
}

/// Encodes a record without its key.
pub fn encode_record(writer: &mut Writer, record: &Record) {
    writer.bytes(record.value.as_bytes());
    encode_version(writer, record.version);
    writer.optional(record.deadline.map(|deadline| deadline.0));
}

/// Returns the encoded size of a key and its record, in bytes.
pub(super) fn encoded_len(key: &QualifiedKey, record: &Record) -> usize {
    let byte_string_len = |length: usize| varint_len(length as u64) + length;
    let key_len = byte_string_len(key.as_bytes().len());
    let value_len = byte_string_len(record.value.len());

    // A version is an epoch of 8 bytes and a revision.
    let revision = match record.version {
        Version::Numbered { revision, .. } => revision,
        Version::Unversioned | Version::Stamped { .. } => 0,
    };
    let version_len = 8 + varint_len(revision);

    // The first byte of a deadline tells whether there is one.
    let deadline_len = 1 + record.deadline.map_or(0, |deadline| varint_len(deadline.0));
    key_len + value_len + version_len + deadline_len
}

/// Decodes the record of `key`. Its value is a slice of the input, and keeps the input in memory.
///
/// # Errors
/// If the bytes are not a valid record.
pub fn decode_record(reader: &mut Reader, key: &QualifiedKey) -> Decoded<Record> {
    let value = decode_value(reader)?;
    let version = decode_version(reader)?;
    let deadline = reader.optional("a deadline")?.map(UnixMillis);
    Ok(Record::new(key, value, version, deadline))
}

/// Encodes a version.
///
/// # Panics
/// If the version has no revision. The state machine only creates versions with one.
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

/// Encodes the changes that belong to one revision.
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

/// Decodes the changes that belong to one revision.
///
/// # Errors
/// If the bytes are not valid events.
pub fn decode_events(reader: &mut Reader) -> Decoded<Arc<[KeyEvent]>> {
    let count = reader.count(2, "the number of events")?;
    (0..count).map(|_| decode_event(reader)).collect()
}

fn decode_event(reader: &mut Reader) -> Decoded<KeyEvent> {
    let kind = match reader.byte("an event")? {
        0 => EventKind::Put,
        1 => EventKind::Delete,
        2 => EventKind::Expire,
        _ => return Err(reader.expected("an event")),
    };
    let key = decode_key(reader)?;
    let record = match kind {
        EventKind::Put => Some(Arc::new(decode_record(reader, &key)?)),
        EventKind::Delete | EventKind::Expire => None,
    };
    Ok(KeyEvent { kind, key, record })
}

/// Encodes the reply to a command. The digest of a client session is the hash of the same bytes.
pub fn encode_reply(writer: &mut Writer, reply: &CommandResult) {
    match reply {
        CommandResult::Written(written) => {
            writer.byte(REPLY_WRITTEN);
            encode_written(writer, *written);
        }
        CommandResult::Transacted(all) => {
            writer.byte(REPLY_TRANSACTED);
            writer.count(all.len());
            for written in all {
                encode_written(writer, *written);
            }
        }
        CommandResult::Advanced(removed_entries) => {
            writer.byte(REPLY_ADVANCED);
            writer.count(*removed_entries);
        }
        CommandResult::SessionOpened(id) => {
            writer.byte(REPLY_SESSION_OPENED);
            encode_session_id(writer, *id);
        }
        CommandResult::Refused(Rejection { reason, index }) => {
            writer.byte(REPLY_REFUSED);
            writer.optional(index.map(|index| index as u64));
            encode_reason(writer, *reason);
        }
    }
}

/// Decodes the reply to a command.
///
/// # Errors
/// If the bytes are not a valid reply.
pub fn decode_reply(reader: &mut Reader) -> Decoded<CommandResult> {
    Ok(match reader.byte("a reply")? {
        REPLY_WRITTEN => CommandResult::Written(decode_written(reader)?),
        REPLY_TRANSACTED => {
            let count = reader.count(1, "the number of writes")?;
            CommandResult::Transacted(
                (0..count).map(|_| decode_written(reader)).collect::<Decoded<_>>()?,
            )
        }
        REPLY_ADVANCED => CommandResult::Advanced(decode_usize(reader)?),
        REPLY_SESSION_OPENED => CommandResult::SessionOpened(decode_session_id(reader)?),
        REPLY_REFUSED => {
            let index = match reader.optional("the index of a refusal")? {
                None => None,
                Some(index) => {
                    Some(usize::try_from(index).map_err(|_| reader.expected("an index"))?)
                }
            };
            CommandResult::Refused(Rejection { index, reason: decode_reason(reader)? })
        }
        _ => return Err(reader.expected("a reply")),
    })
}

fn decode_usize(reader: &mut Reader) -> Decoded<usize> {
    let number = reader.unsigned("a number")?;
    usize::try_from(number).map_err(|_| reader.expected("a number"))
}

fn encode_written(writer: &mut Writer, written: WriteResult) {
    match written {
        WriteResult::Put { version, deadline } => {
            writer.byte(WRITTEN_PUT);
            encode_version(writer, version);
            writer.optional(deadline.map(|deadline| deadline.0));
        }
        WriteResult::Deleted(false) => writer.byte(WRITTEN_DELETED_NOTHING),
        WriteResult::Deleted(true) => writer.byte(WRITTEN_DELETED),
        WriteResult::Checked => writer.byte(WRITTEN_CHECKED),
    }
}

fn decode_written(reader: &mut Reader) -> Decoded<WriteResult> {
    Ok(match reader.byte("a write")? {
        WRITTEN_PUT => WriteResult::Put {
            version: decode_version(reader)?,
            deadline: reader.optional("a deadline")?.map(UnixMillis),
        },
        WRITTEN_DELETED_NOTHING => WriteResult::Deleted(false),
        WRITTEN_DELETED => WriteResult::Deleted(true),
        WRITTEN_CHECKED => WriteResult::Checked,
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
