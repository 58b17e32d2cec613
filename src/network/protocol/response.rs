//! Frames from a node to a client.

use std::sync::Arc;

use bytes::Bytes;

use super::catalog::{self, StoreRow};
use super::replica::{self, ReplicaWriteResult};
use super::{
    Decoded, KEEPALIVE, NodeStatus, OVERHEAD_BYTES, read_flag, read_list, read_optional, status,
};
use crate::core::crdt::VisibleValue;
use crate::core::kv::wire::{
    decode_events, decode_key, decode_record, decode_result, decode_version, encode_events,
    encode_key, encode_record, encode_result, encode_version,
};
use crate::core::kv::{CommandResult, KeyPage, MachinePage, QualifiedKey, Record, RevisionChange};
use crate::core::raft::{Failure, FailureReason, NO_LEADER};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{Reader, Writer};
use crate::core::types::entry::Version;
use crate::core::types::error::{Cause, Error, ErrorKind, Outcome};
use crate::core::types::value::Value;

/// Frame type of a response.
const RESPONSE: u8 = 1;

// Response types.
const APPLIED: u8 = 0;
const RECORD: u8 = 1;
const HAS_KEY: u8 = 2;
const PAGE: u8 = 3;
const WATCH_STARTED: u8 = 4;
const WATCH_CHANGE: u8 = 5;
const STATUS: u8 = 6;
const MEMBERS_CHANGED: u8 = 7;
const TRANSFER_STARTED: u8 = 8;
const BACKUP_CHUNK: u8 = 9;
const BACKUP_END: u8 = 10;
const FAILED: u8 = 11;
const ERROR: u8 = 12;
const READ_WITH_POSITION: u8 = 13;
const REPLICA_ENTRY: u8 = 14;
const REPLICA_PAGE: u8 = 15;
const REPLICA_WRITTEN: u8 = 16;
const READ_AT_VERSION: u8 = 17;
const STORES: u8 = 18;

// Reasons of a failure.
const REASON_TIMEOUT: u8 = 0;
const REASON_NO_LEADER: u8 = 1;
const REASON_BUSY: u8 = 2;
const REASON_REFUSED: u8 = 3;
const REASON_STOPPED: u8 = 4;
const REASON_NO_NODE: u8 = 5;

/// Minimum encoded size of an entry (key, value, version and expiry time), in bytes.
const ENTRY_BYTES_MIN: usize = 12;
/// Typical encoded size of a node's status in bytes, rounded up. A large cluster can exceed it.
const STATUS_BYTES: usize = 4 << 10;

/// Message from a node to a client.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeFrame {
    /// Keepalive, sent regularly so that the client notices a broken connection.
    Alive,
    /// Response to the request with this id.
    Response { id: u64, response: ClientResponse },
}

/// Response to a client's request.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientResponse {
    /// The state machine has applied a command.
    Applied {
        applied: AppliedWrite,
        /// True if the node retried the command, so the Raft leader may have received it more than
        /// once.
        was_repeated: bool,
    },
    /// Record of a key, or None if the key is absent.
    Record(Option<(QualifiedKey, Arc<Record>)>),
    /// True if the key is present.
    Has(bool),
    Page(MachinePage),
    /// Confirmation that a watch has started. The changes after `revision` follow.
    Watching {
        epoch: u64,
        revision: u64,
    },
    /// Keys that one command has changed, sent to a client that is watching for changes.
    ///
    /// The revision numbers the commands that change keys. If no keys are listed, the response only
    /// reports how far the watch has progressed.
    Revision {
        epoch: u64,
        change: RevisionChange,
    },
    Status(Box<NodeStatus>),
    /// The requested membership change is complete. Contains its log index.
    Changed(u64),
    /// The leader has started to transfer its leadership.
    TransferStarted,
    /// Next part of a backup.
    Chunk(Bytes),
    /// End of a backup, with the total length and the checksum of its data.
    BackupEnd {
        bytes: u64,
        digest: u64,
    },
    /// The node could not execute the request, or does not know its outcome.
    Failed(Failure),
    /// Response to a read, together with the position of the last log entry that the node had
    /// applied.
    ReadWithPosition {
        position: ReadPosition,
        response: Box<ClientResponse>,
    },
    /// Response to a read, together with the version of the last change that the read has seen.
    ReadAtVersion {
        version: Version,
        response: Box<ClientResponse>,
    },
    /// Value of a key in a CRDT replica, or None if the key is absent.
    ReplicaEntry(Option<VisibleValue>),
    ReplicaPage(KeyPage<VisibleValue>),
    ReplicaWritten(ReplicaWriteResult),
    Stores(Vec<StoreRow>),
    /// The node has rejected the request with this error.
    ///
    /// Only the error's kind, message and `details.reason` are sent to the client.
    Error(Error),
}

/// Log position of the state machine at the time of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPosition {
    /// Index of the last log entry that the state machine had applied.
    pub index: u64,
    /// Greatest timestamp of all applied commands. The state machine uses this time to expire keys.
    pub log_time: UnixMillis,
    /// Random number chosen when the cluster was created or last restored from a backup.
    ///
    /// It distinguishes log positions from before and after a restore.
    pub epoch: u64,
}

/// Result of an executed command, and its position in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedWrite {
    /// Log index at which the command was executed. For a retried command, the index of the first execution.
    pub index: u64,
    /// Greatest timestamp in the log up to this command. The state machine uses this time to expire
    /// keys.
    pub log_time: UnixMillis,
    /// Result that the state machine returned for the command.
    pub reply: CommandResult,
}

impl NodeFrame {
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Alive => Bytes::from_static(&[KEEPALIVE]),
            Self::Response { id, response } => {
                let mut writer = Writer::with_capacity(response.approximate_bytes());
                writer.byte(RESPONSE);
                writer.unsigned(*id);
                response.encode_into(&mut writer);
                writer.finish()
            }
        }
    }

    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        let mut reader = Reader::new(bytes);
        let frame = match reader.byte("a frame type")? {
            KEEPALIVE => Self::Alive,
            RESPONSE => {
                let id = reader.unsigned("an id")?;
                Self::Response { id, response: ClientResponse::decode_from(&mut reader)? }
            }
            _ => return Err(reader.expected("a frame type")),
        };
        reader.finish("the end of the frame")?;
        Ok(frame)
    }
}

impl ClientResponse {
    /// Returns true if a node announces its lag before this response, unless it has done so already.
    pub(crate) const fn may_have_deadlines(&self) -> bool {
        matches!(self, Self::Applied { .. } | Self::ReadAtVersion { .. } | Self::Revision { .. })
    }

    /// Returns true if this response ends the request.
    ///
    /// Returns false if more responses to the same request follow: during a watch or a backup.
    pub const fn is_last(&self) -> bool {
        !matches!(self, Self::Watching { .. } | Self::Revision { .. } | Self::Chunk(_))
    }

    /// Returns the approximate encoded size of the response in bytes.
    pub fn approximate_bytes(&self) -> usize {
        let content_bytes = match self {
            Self::Record(Some((key, record))) => entry_bytes(key, Some(record)),
            Self::Page(page) => {
                page.items.iter().map(|(key, record)| entry_bytes(key, Some(record))).sum()
            }
            Self::Revision { change, .. } => {
                let events = change.events.iter();
                events.map(|event| entry_bytes(&event.key, event.record.as_deref())).sum()
            }
            Self::Chunk(bytes) => bytes.len(),
            Self::Status(_) => STATUS_BYTES,
            Self::Stores(rows) => rows.iter().map(|it| 16 + it.id.len() + it.namespace.len()).sum(),
            Self::ReadWithPosition { response, .. } | Self::ReadAtVersion { response, .. } => {
                response.approximate_bytes()
            }
            Self::ReplicaEntry(Some(value)) => replica::value_bytes(value),
            Self::ReplicaPage(page) => {
                let items = page.items.iter();
                items.map(|(key, value)| key.as_bytes().len() + replica::value_bytes(value)).sum()
            }
            _ => 0, // All other responses are small.
        };
        OVERHEAD_BYTES + content_bytes
    }

    fn encode_into(&self, writer: &mut Writer) {
        match self {
            Self::Applied { applied, was_repeated } => {
                write_applied(writer, applied, *was_repeated)
            }
            Self::Stores(rows) => write_stores(writer, rows),
            Self::Record(entry) => {
                writer.byte(RECORD);
                write_optional_entry(writer, entry.as_ref());
            }
            Self::Has(is_present) => {
                writer.byte(HAS_KEY);
                writer.byte(u8::from(*is_present));
            }
            Self::Page(page) => {
                writer.byte(PAGE);
                write_page(writer, page);
            }
            Self::Watching { epoch, revision } => {
                writer.byte(WATCH_STARTED);
                writer.fixed(*epoch);
                writer.unsigned(*revision);
            }
            Self::Revision { epoch, change } => write_change(writer, *epoch, change),
            Self::Status(node) => {
                writer.byte(STATUS);
                status::encode_into(writer, node);
            }
            Self::Changed(index) => {
                writer.byte(MEMBERS_CHANGED);
                writer.unsigned(*index);
            }
            Self::TransferStarted => writer.byte(TRANSFER_STARTED),
            Self::Chunk(bytes) => {
                writer.byte(BACKUP_CHUNK);
                writer.bytes(bytes);
            }
            Self::BackupEnd { bytes, digest } => {
                writer.byte(BACKUP_END);
                writer.unsigned(*bytes);
                writer.fixed(*digest);
            }
            Self::Failed(failure) => {
                writer.byte(FAILED);
                write_failure(writer, failure);
            }
            Self::ReadWithPosition { position, response } => {
                write_response_with_position(writer, *position, response);
            }
            Self::ReadAtVersion { version, response } => {
                writer.byte(READ_AT_VERSION);
                encode_version(writer, *version);
                response.encode_into(writer);
            }
            Self::ReplicaEntry(entry) => {
                writer.byte(REPLICA_ENTRY);
                replica::write_optional_value(writer, entry.as_ref());
            }
            Self::ReplicaPage(page) => {
                writer.byte(REPLICA_PAGE);
                replica::write_page(writer, page);
            }
            Self::ReplicaWritten(written) => {
                writer.byte(REPLICA_WRITTEN);
                written.encode_into(writer);
            }
            Self::Error(error) => {
                writer.byte(ERROR);
                write_error(writer, error);
            }
        }
    }

    fn decode_from(reader: &mut Reader) -> Decoded<Self> {
        Ok(match reader.byte("a response type")? {
            APPLIED => {
                let was_repeated = read_flag(reader)?;
                let index = reader.unsigned("an index")?;
                let log_time = UnixMillis(reader.unsigned("a log time")?);
                let applied = AppliedWrite { index, log_time, reply: decode_result(reader)? };
                Self::Applied { applied, was_repeated }
            }
            type_byte @ (RECORD | HAS_KEY | PAGE | READ_WITH_POSITION) => {
                Self::decode_read(type_byte, reader)?
            }
            READ_AT_VERSION => {
                let version = decode_version(reader)?;
                let response =
                    Box::new(Self::decode_read(reader.byte("a response type")?, reader)?);
                Self::ReadAtVersion { version, response }
            }
            WATCH_STARTED => Self::Watching {
                epoch: reader.fixed("an epoch")?,
                revision: reader.unsigned("a revision")?,
            },
            // The events of one revision, for a watch.
            WATCH_CHANGE => {
                let epoch = reader.fixed("an epoch")?;
                let revision = reader.unsigned("a revision")?;
                let change = RevisionChange { revision, events: decode_events(reader)? };
                Self::Revision { epoch, change }
            }
            STATUS => Self::Status(Box::new(status::decode_from(reader)?)),
            // The log index at which the membership has changed.
            MEMBERS_CHANGED => Self::Changed(reader.unsigned("an index")?),
            STORES => Self::Stores(catalog::read_rows(reader)?),
            TRANSFER_STARTED => Self::TransferStarted,
            BACKUP_CHUNK => Self::Chunk(reader.bytes("a chunk")?),
            BACKUP_END => Self::BackupEnd {
                bytes: reader.unsigned("a length")?,
                digest: reader.fixed("a digest")?,
            },
            // The node could not execute the request, or does not know its outcome.
            FAILED => Self::Failed(read_failure(reader)?),
            // The node has rejected the request.
            ERROR => Self::Error(read_error(reader)?),
            REPLICA_ENTRY => Self::ReplicaEntry(replica::read_optional_value(reader)?),
            REPLICA_PAGE => Self::ReplicaPage(replica::read_page(reader)?),
            REPLICA_WRITTEN => Self::ReplicaWritten(ReplicaWriteResult::decode_from(reader)?),
            _ => return Err(reader.expected("a response type")),
        })
    }

    /// Decodes the response to a read, with or without its log position.
    fn decode_read(type_byte: u8, reader: &mut Reader) -> Decoded<Self> {
        if type_byte != READ_WITH_POSITION {
            return Self::decode_query_result(type_byte, reader);
        }
        let position = decode_position(reader)?;
        let response =
            Box::new(Self::decode_query_result(reader.byte("a response type")?, reader)?);
        Ok(Self::ReadWithPosition { position, response })
    }

    /// Decodes the response to a query for a key or a page. The caller has already consumed its
    /// first byte, `type_byte`.
    fn decode_query_result(type_byte: u8, reader: &mut Reader) -> Decoded<Self> {
        match type_byte {
            RECORD => Ok(Self::Record(read_optional(reader, read_entry)?)),
            HAS_KEY => Ok(Self::Has(read_flag(reader)?)),
            PAGE => Ok(Self::Page(read_page(reader)?)),
            _ => Err(reader.expected("a response type")),
        }
    }
}

/// Estimates the encoded size of an entry in bytes. Without a `record`, only the key counts.
fn entry_bytes(key: &QualifiedKey, record: Option<&Record>) -> usize {
    let value_bytes = record.map_or(0, |record| record.value.len());
    OVERHEAD_BYTES + key.as_bytes().len() + value_bytes
}

fn write_change(writer: &mut Writer, epoch: u64, change: &RevisionChange) {
    writer.byte(WATCH_CHANGE);
    writer.fixed(epoch);
    writer.unsigned(change.revision);
    encode_events(writer, &change.events);
}

fn write_applied(writer: &mut Writer, applied: &AppliedWrite, was_repeated: bool) {
    writer.byte(APPLIED);
    writer.byte(u8::from(was_repeated));
    writer.unsigned(applied.index);
    writer.unsigned(applied.log_time.0);
    encode_result(writer, &applied.reply);
}

fn write_response_with_position(
    writer: &mut Writer,
    position: ReadPosition,
    response: &ClientResponse,
) {
    writer.byte(READ_WITH_POSITION);

    // The log position at which the node served the read comes first, then the usual response.
    writer.unsigned(position.index);
    writer.unsigned(position.log_time.0);
    writer.fixed(position.epoch);
    response.encode_into(writer);
}

fn decode_position(reader: &mut Reader) -> Decoded<ReadPosition> {
    Ok(ReadPosition {
        index: reader.unsigned("an index")?,
        log_time: UnixMillis(reader.unsigned("a log time")?),
        epoch: reader.fixed("an epoch")?,
    })
}

fn write_page(writer: &mut Writer, page: &MachinePage) {
    writer.byte(u8::from(page.has_more));
    writer.count(page.items.len());
    for (key, record) in &page.items {
        write_entry(writer, key, record);
    }
}

fn read_page(reader: &mut Reader) -> Decoded<MachinePage> {
    let has_more = read_flag(reader)?;
    let items = read_list(reader, ENTRY_BYTES_MIN, "the number of entries", read_entry)?;
    Ok(MachinePage { items, has_more })
}

fn write_optional_entry(writer: &mut Writer, entry: Option<&(QualifiedKey, Arc<Record>)>) {
    writer.optional_with(entry, |writer, (key, record)| write_entry(writer, key, record));
}

fn write_entry(writer: &mut Writer, key: &QualifiedKey, record: &Record) {
    encode_key(writer, key);
    encode_record(writer, record);
}

fn read_entry(reader: &mut Reader) -> Decoded<(QualifiedKey, Arc<Record>)> {
    let key = decode_key(reader)?;
    let record = decode_record(reader, &key)?;
    Ok((key, Arc::new(record)))
}

fn write_failure(writer: &mut Writer, failure: &Failure) {
    match &failure.reason {
        FailureReason::Timeout => writer.byte(REASON_TIMEOUT),
        FailureReason::NoLeader => writer.byte(REASON_NO_LEADER),
        FailureReason::Busy => writer.byte(REASON_BUSY),
        FailureReason::Refused(message) => {
            writer.byte(REASON_REFUSED);
            writer.bytes(message.as_bytes());
        }
        FailureReason::Stopped => writer.byte(REASON_STOPPED),
        FailureReason::NoNode(message) => {
            writer.byte(REASON_NO_NODE);
            writer.bytes(message.as_bytes());
        }
    }
    let may_have_executed = failure.outcome == Outcome::Unknown;
    writer.byte(u8::from(may_have_executed));
}

fn read_failure(reader: &mut Reader) -> Decoded<Failure> {
    let reason = match reader.byte("a reason")? {
        REASON_TIMEOUT => FailureReason::Timeout,
        REASON_NO_LEADER => FailureReason::NoLeader,
        REASON_BUSY => FailureReason::Busy,
        REASON_REFUSED => FailureReason::Refused(reader.text("a message")?),
        REASON_STOPPED => FailureReason::Stopped,
        // No node is available to serve the request.
        REASON_NO_NODE => FailureReason::NoNode(reader.text("a message")?),
        _ => return Err(reader.expected("a reason")),
    };

    // A request can fail and still have been executed, for example if it timed out.
    let may_have_executed = read_flag(reader)?;
    if may_have_executed {
        Ok(Failure { reason, outcome: Outcome::Unknown })
    } else {
        Ok(Failure::without_effect(reason))
    }
}

/// Encodes an error's kind, its message and its `reason` detail. Any other details are dropped.
///
/// The kind is encoded as its position in `ErrorKind::ALL`.
fn write_error(writer: &mut Writer, error: &Error) {
    let kind_index = ErrorKind::ALL.iter().position(|kind| *kind == error.kind());
    writer.byte(kind_index.expect("ErrorKind::ALL contains every kind") as u8);
    writer.bytes(error.message().as_bytes());

    let reason = error.detail("reason").and_then(Value::as_str);
    writer.optional_with(reason, |writer, reason| writer.bytes(reason.as_bytes()));
}

fn read_error(reader: &mut Reader) -> Decoded<Error> {
    let kind_index = usize::from(reader.byte("a kind of error")?);
    let kind = *ErrorKind::ALL.get(kind_index).ok_or(reader.expected("a kind of error"))?;
    let error = Error::new(kind, reader.text("a message")?);

    let has_reason = read_flag(reader)?;
    if !has_reason {
        // This cause has no reason, so only the message carries it.
        let cause = (error.message() == NO_LEADER).then_some(Cause::NoLeader);
        return Ok(error.with_cause(cause));
    }
    Ok(error.with_detail("reason", reader.text("a reason")?))
}

fn write_stores(writer: &mut Writer, rows: &[StoreRow]) {
    writer.byte(STORES);
    catalog::write_rows(writer, rows);
}
