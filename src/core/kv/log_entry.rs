//! Encoding of commands in the replicated log: a command with the leader's timestamp.
//!
//! Format, with the primitives of [`crate::codec`]:
//!
//! ```text
//! format version: byte   stamp (ms): fixed
//! session: 0, or 1 and epoch: fixed, index, seq, min retry seq
//! action: byte, then
//!     write         make room: byte, write
//!     transaction   make room: byte, count, writes
//!     advance, open session: nothing
//! write: byte, key, then
//!     put           value, ttl, condition
//!     delete        version: as a condition
//!     check         condition
//! condition: byte (none, absent, version, unversioned; in format version 4 also increment, and
//!     increment that keeps the deadline), then the version of a version condition
//! ```
//!
//! The timestamp has a fixed position, so [`LogEntry::peek_stamp`] can read it without decoding the command.
//! A command has exactly one encoding: decoding and encoding again returns the same bytes.
//!
//! Commands have the format version 1. A later version marks the entry that [switches](super::format) the
//! cluster. Its command only advances log time, and an older node stops at it.

use bytes::Bytes;

use super::command::{Action, Command, SessionStamp, Write};
use super::wire::{
    FIRST_FORMAT, NEWEST_FORMAT, SHAPES_FORMAT, decode_key, decode_session_id, decode_ttl,
    decode_value, decode_version, encode_key, encode_session_id, encode_ttl, encode_version,
};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::entry::{Condition, Version};
use crate::core::types::increment::Increment;
use crate::core::types::limits::TRANSACTION_OPERATIONS_MAX;

/// Size of a log entry's header (format version and timestamp), in bytes.
const HEADER_BYTES: usize = 9;

const ACTION_WRITE: u8 = 0;
const ACTION_TRANSACT: u8 = 1;
const ACTION_ADVANCE_TIME: u8 = 2;
const ACTION_OPEN_SESSION: u8 = 3;

const WRITE_PUT: u8 = 0;
const WRITE_DELETE: u8 = 1;
const WRITE_CHECK: u8 = 2;

const CONDITION_NONE: u8 = 0;
const CONDITION_ABSENT: u8 = 1;
const CONDITION_VERSION: u8 = 2;
const CONDITION_UNVERSIONED: u8 = 3;
const CONDITION_INCREMENT: u8 = 4;
const CONDITION_INCREMENT_KEEPING: u8 = 5;

/// Lower bound for the size of an encoded write, in bytes.
const MIN_BYTES_PER_WRITE: usize = 3;

type Decoded<T> = Result<T, DecodeError>;

/// Entry of the replicated log: a command, and the time at which the leader proposed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Time on the leader's clock when it proposed the command.
    pub stamp: UnixMillis,
    /// Command to execute.
    pub command: Command,
}

impl LogEntry {
    /// Encodes the log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        Self::prepend_stamp(self.stamp, &encode_command(&self.command))
    }

    /// Builds an encoded log entry from a timestamp and the output of [`encode_command`].
    #[must_use]
    pub fn prepend_stamp(stamp: UnixMillis, command: &[u8]) -> Bytes {
        let mut writer = Writer::with_capacity(HEADER_BYTES + command.len());
        writer.byte(FIRST_FORMAT);
        writer.fixed(stamp.0);
        writer.raw(command);
        writer.finish()
    }

    /// Returns the encoded entry that switches a cluster to a format version.
    #[cfg(feature = "raft")]
    pub(crate) fn format_switch(stamp: UnixMillis, format: u8) -> Vec<u8> {
        let mut bytes = Self { stamp, command: Command::new(Action::Advance) }.encode().to_vec();
        bytes[0] = format;
        bytes
    }

    /// Returns the format version to which an encoded entry switches the cluster, if any.
    pub(crate) fn switches_to(bytes: &[u8]) -> Option<u8> {
        const NO_SESSION: u8 = 0;
        let format = *bytes.first().filter(|it| (SHAPES_FORMAT..=NEWEST_FORMAT).contains(it))?;
        (bytes.get(HEADER_BYTES..) == Some(&[NO_SESSION, ACTION_ADVANCE_TIME])).then_some(format)
    }

    /// Decodes a log entry.
    ///
    /// # Errors
    /// If the bytes are damaged or have another format version.
    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        let is_switch = Self::switches_to(&bytes).is_some();
        let mut reader = Reader::new(bytes);
        if reader.byte("a format version")? != FIRST_FORMAT && !is_switch {
            return Err(reader.expected("a log entry of this format version"));
        }
        let stamp = UnixMillis(reader.fixed("a stamp")?);
        let command = read_command(&mut reader)?;
        reader.finish("the end of the log entry")?;
        Ok(Self { stamp, command })
    }

    /// Returns the timestamp of an encoded log entry, or None if the format version is unknown.
    #[must_use]
    pub fn peek_stamp(bytes: &[u8]) -> Option<UnixMillis> {
        let (version, rest) = bytes.split_first()?;
        if *version != FIRST_FORMAT && Self::switches_to(bytes).is_none() {
            return None;
        }
        let stamp = rest.first_chunk::<8>()?;
        Some(UnixMillis(u64::from_be_bytes(*stamp)))
    }
}

/// Encodes a command. The leader later adds a timestamp with [`LogEntry::prepend_stamp`].
#[must_use]
pub fn encode_command(command: &Command) -> Bytes {
    let mut writer = Writer::with_capacity(encoded_len_hint(command.action.writes()));
    writer.optional_with(command.session, encode_session_stamp);
    encode_action(&mut writer, &command.action);
    writer.finish()
}

/// Returns enough capacity for most commands with these writes, in bytes.
pub(super) fn encoded_len_hint(writes: &[Write]) -> usize {
    let value_len = |write: &Write| match write {
        Write::Put { value, .. } => value.len(),
        Write::Delete { .. } | Write::Check { .. } => 0,
    };
    32 + writes.iter().map(|it| 24 + it.key().as_bytes().len() + value_len(it)).sum::<usize>()
}

/// Decodes a command that [`encode_command`] has encoded.
///
/// # Errors
/// If the bytes are damaged.
pub fn decode_command(bytes: Bytes) -> Decoded<Command> {
    let mut reader = Reader::new(bytes);
    let command = read_command(&mut reader)?;
    reader.finish("the end of the command")?;
    Ok(command)
}

fn read_command(reader: &mut Reader) -> Decoded<Command> {
    let session = reader.optional_with("a session", decode_session_stamp)?;
    let action = decode_action(reader)?;
    Ok(Command { session, action })
}

fn encode_session_stamp(writer: &mut Writer, stamp: SessionStamp) {
    encode_session_id(writer, stamp.session);
    writer.unsigned(stamp.seq);
    writer.unsigned(stamp.min_retry_seq);
}

fn decode_session_stamp(reader: &mut Reader) -> Decoded<SessionStamp> {
    Ok(SessionStamp {
        session: decode_session_id(reader)?,
        seq: reader.unsigned("a sequence number")?,
        min_retry_seq: reader.unsigned("a lowest sequence number")?,
    })
}

fn encode_action(writer: &mut Writer, action: &Action) {
    // With `make_room`, a write first removes expired entries to free space in a full store.
    match action {
        Action::Write { write, make_room } => {
            writer.byte(ACTION_WRITE);
            writer.byte(u8::from(*make_room));
            encode_write(writer, write);
        }
        Action::Transact { writes, make_room } => {
            writer.byte(ACTION_TRANSACT);
            writer.byte(u8::from(*make_room));
            writer.count(writes.len());
            for write in writes {
                encode_write(writer, write);
            }
        }
        Action::Advance => writer.byte(ACTION_ADVANCE_TIME),
        Action::OpenSession => writer.byte(ACTION_OPEN_SESSION),
    }
}

fn decode_action(reader: &mut Reader) -> Decoded<Action> {
    Ok(match reader.byte("an action")? {
        ACTION_WRITE => {
            Action::Write { make_room: decode_flag(reader)?, write: decode_write(reader)? }
        }
        ACTION_TRANSACT => {
            Action::Transact { make_room: decode_flag(reader)?, writes: decode_writes(reader)? }
        }
        ACTION_ADVANCE_TIME => Action::Advance,
        ACTION_OPEN_SESSION => Action::OpenSession,
        _ => return Err(reader.expected("an action")),
    })
}

fn decode_writes(reader: &mut Reader) -> Decoded<Vec<Write>> {
    let count = reader.count(MIN_BYTES_PER_WRITE, "the number of writes")?;
    if count > TRANSACTION_OPERATIONS_MAX {
        return Err(reader.expected("the number of writes"));
    }
    (0..count).map(|_| decode_write(reader)).collect()
}

pub(super) fn encode_write(writer: &mut Writer, write: &Write) {
    match write {
        Write::Put { key, value, ttl, condition } => {
            writer.byte(WRITE_PUT);
            encode_key(writer, key);
            writer.bytes(value.as_bytes());
            encode_ttl(writer, *ttl);
            encode_condition(writer, *condition);
        }
        // The required version of a delete has the same format as a condition.
        Write::Delete { key, if_version } => {
            writer.byte(WRITE_DELETE);
            encode_key(writer, key);
            encode_condition(writer, if_version.map_or(Condition::None, Condition::Version));
        }
        Write::Check { key, condition } => {
            writer.byte(WRITE_CHECK);
            encode_key(writer, key);
            encode_condition(writer, *condition);
        }
    }
}

fn decode_write(reader: &mut Reader) -> Decoded<Write> {
    let kind = reader.byte("a write")?;
    let key = decode_key(reader)?;
    Ok(match kind {
        WRITE_PUT => {
            let value = decode_value(reader)?;
            let ttl = decode_ttl(reader)?;
            Write::Put { key, value, ttl, condition: decode_condition(reader)? }
        }
        WRITE_DELETE => {
            // A delete may require the key to have a certain version, but not to be absent.
            let if_version = match decode_condition(reader)? {
                Condition::None => None,
                Condition::Version(version) => Some(version),
                Condition::Absent => return Err(reader.expected("the version of a delete")),
            };
            Write::Delete { key, if_version }
        }
        WRITE_CHECK => Write::Check { key, condition: decode_condition(reader)? },
        _ => return Err(reader.expected("a write")),
    })
}

fn encode_condition(writer: &mut Writer, condition: Condition) {
    match condition {
        Condition::None => writer.byte(CONDITION_NONE),
        Condition::Absent => writer.byte(CONDITION_ABSENT),
        Condition::Version(Version::Unversioned) => writer.byte(CONDITION_UNVERSIONED),
        _ if condition == Increment::condition(false) => writer.byte(CONDITION_INCREMENT),
        _ if condition == Increment::condition(true) => writer.byte(CONDITION_INCREMENT_KEEPING),
        Condition::Version(version) => {
            writer.byte(CONDITION_VERSION);
            encode_version(writer, version);
        }
    }
}

fn decode_condition(reader: &mut Reader) -> Decoded<Condition> {
    Ok(match reader.byte("a condition")? {
        CONDITION_NONE => Condition::None,
        CONDITION_ABSENT => Condition::Absent,
        CONDITION_UNVERSIONED => Condition::Version(Version::Unversioned),
        CONDITION_INCREMENT => Increment::condition(false),
        CONDITION_INCREMENT_KEEPING => Increment::condition(true),
        CONDITION_VERSION => Condition::Version(decode_version(reader)?),
        _ => return Err(reader.expected("a condition")),
    })
}

fn decode_flag(reader: &mut Reader) -> Decoded<bool> {
    match reader.byte("a flag")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.expected("a flag")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::{QualifiedKey, SessionId};
    use crate::core::types::entry::Key;
    use crate::core::types::entry::Ttl;
    use crate::core::types::keyspace::Keyspace;
    use crate::core::types::value::{Encoded, Value};

    fn key(name: &str) -> QualifiedKey {
        QualifiedKey::new(&Keyspace::new("app").unwrap(), &Key::new(name).unwrap())
    }

    fn put(condition: Condition) -> Write {
        let value = Encoded::new(&Value::from("v")).unwrap();
        Write::Put { key: key("k"), value, ttl: Ttl::from_ms(500).unwrap(), condition }
    }

    fn each_kind_of_write() -> Vec<Write> {
        let version = Version::Numbered { epoch: 7, revision: 300 };
        vec![
            put(Condition::Version(version)),
            put(Increment::condition(false)),
            put(Increment::condition(true)),
            Write::Delete { key: key("d"), if_version: None },
            Write::Delete { key: key("e"), if_version: Some(version) },
            Write::Check { key: key("c"), condition: Condition::Absent },
        ]
    }

    fn command_in_client_session(action: Action) -> Command {
        // The client sends its command number 3.
        let session = SessionId { epoch: 1, index: 2 };
        Command { session: Some(SessionStamp { session, seq: 3, min_retry_seq: 1 }), action }
    }

    fn sample_commands() -> Vec<Command> {
        // `make_room` asks the store to remove expired entries first. We cover both of its values.
        let single_write = Action::Write { write: put(Condition::None), make_room: false };
        let transaction = Action::Transact { writes: each_kind_of_write(), make_room: true };
        vec![
            Command::new(single_write),
            command_in_client_session(transaction),
            Command::new(Action::Advance), // Advances the store's clock.
            Command::new(Action::OpenSession),
        ]
    }

    #[test]
    fn log_entries_round_trip_and_report_their_timestamp() {
        for command in sample_commands() {
            let entry = LogEntry { stamp: UnixMillis(1_234), command: command.clone() };
            let bytes = entry.encode();
            assert_eq!(LogEntry::peek_stamp(&bytes), Some(entry.stamp));
            assert_eq!(LogEntry::decode(bytes), Ok(entry));
            assert_eq!(decode_command(encode_command(&command)), Ok(command));
        }
    }

    #[test]
    fn truncated_entry_is_rejected() {
        for command in sample_commands() {
            let bytes = LogEntry { stamp: UnixMillis(9), command }.encode();
            for length in 0..bytes.len() {
                assert!(LogEntry::decode(bytes.slice(..length)).is_err(), "cut at {length}");
            }
        }
    }

    #[test]
    fn entry_with_a_flipped_bit_is_rejected_or_round_trips() {
        for command in sample_commands() {
            let bytes = LogEntry { stamp: UnixMillis(9), command }.encode();
            for offset in 0..bytes.len() {
                let mut flipped = bytes.to_vec();
                flipped[offset] ^= 1;
                let flipped = Bytes::from(flipped);

                // If the bytes are still valid, the decoded entry must encode to the same bytes.
                if let Ok(entry) = LogEntry::decode(flipped.clone()) {
                    assert_eq!(entry.encode(), flipped, "an entry has exactly one encoding");
                }
            }
        }
    }
}
