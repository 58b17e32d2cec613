//! Frames from a client to a node.

use bytes::Bytes;

use super::replica::ReplicaRequest;
use super::{
    ALIVE, Decoded, OVERHEAD_BYTES, read_flag, read_keyspace, read_page_query, write_page_query,
};
use crate::codec::{Reader, Writer};
use crate::entry::{ListQuery, Version};
use crate::gossip::ReplicaKind;
use crate::keyspace::Keyspace;
use crate::kv::wire::{decode_key, decode_version, encode_key, encode_version};
use crate::kv::{Command, QualifiedKey, decode_command, encode_command};
use crate::limits::{KEY_BYTES_MAX, RAFT_MEMBERS_MAX};
use crate::raft::{MemberChange, RaftId, read_change, write_change};

// Frame types. Type 0 is `ALIVE`.
const REQUEST: u8 = 1;
const CANCEL: u8 = 2;

// Request types.
const WRITE: u8 = 0;
const RECORD: u8 = 1;
const HAS: u8 = 2;
const PAGE: u8 = 3;
const WATCH: u8 = 4;
const STATUS: u8 = 5;
const CHANGE: u8 = 6;
const TRANSFER: u8 = 7;
const BACKUP: u8 = 8;
const READ_WITH_POSITION: u8 = 9;
const REPLICA: u8 = 10;

/// Minimum encoded size of a membership change, in bytes.
const CHANGE_BYTES_MIN: usize = 9;

/// Message from a client to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientFrame {
    /// Keepalive, sent regularly so that the node does not close an idle connection.
    Alive,
    /// New request. No other running request on the same connection has this `id`.
    Request { id: u64, timeout_ms: u64, request: ClientRequest },
    /// The client no longer needs the response to the request with this id. The node may execute
    /// the request nevertheless.
    Cancel(u64),
}

/// Request from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest {
    /// Execute a command.
    Write(Command),
    /// Read from the state machine.
    Read(Read),
    /// Read from the state machine, and also return the log position of the state that was read.
    ReadWithPosition(Read),
    /// Send the changes of a keyspace after a version, or from now on.
    Watch { keyspace: Keyspace, prefix: Bytes, after: Option<Version> },
    /// Return the status of the node.
    Status,
    /// Change the membership of the cluster.
    Change(Vec<MemberChange>),
    /// Transfer leadership to a voter.
    Transfer(RaftId),
    /// Send a snapshot of the state machine.
    Backup,
    /// Read or write a CRDT replica.
    Replica(ReplicaKind, ReplicaRequest),
}

/// Kind of read from the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// Return the record of a key.
    Record(QualifiedKey),
    /// Return whether a key is present.
    Has(QualifiedKey),
    /// Return one page of a keyspace.
    Page(Keyspace, ListQuery),
}

impl ClientFrame {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(OVERHEAD_BYTES);
        match self {
            Self::Alive => writer.byte(ALIVE),
            Self::Request { id, timeout_ms, request } => {
                writer.byte(REQUEST);
                writer.unsigned(*id);
                writer.unsigned(*timeout_ms);
                request.write(&mut writer);
            }
            Self::Cancel(id) => {
                writer.byte(CANCEL);
                writer.unsigned(*id);
            }
        }
        writer.finish()
    }

    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        let mut reader = Reader::new(bytes);
        let frame = match reader.byte("a frame type")? {
            ALIVE => Self::Alive,
            REQUEST => Self::Request {
                id: reader.unsigned("an id")?,
                timeout_ms: reader.unsigned("a timeout")?,
                request: ClientRequest::read(&mut reader)?,
            },
            CANCEL => Self::Cancel(reader.unsigned("an id")?),
            _ => return Err(reader.expected("a frame type")),
        };
        reader.finish("the end of the frame")?;
        Ok(frame)
    }
}

impl ClientRequest {
    /// Returns true if the client may send the request again, for example to another node.
    ///
    /// Only a write to a CRDT replica is not repeatable. It has no number in a client session, so a
    /// second copy would be a second write.
    pub const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Replica(_, request) if request.is_write())
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Self::Write(command) => {
                writer.byte(WRITE);
                writer.raw(&encode_command(command));
            }
            Self::Read(read) => read.write(writer),
            Self::ReadWithPosition(read) => {
                writer.byte(READ_WITH_POSITION);
                read.write(writer);
            }
            Self::Watch { keyspace, prefix, after } => {
                writer.byte(WATCH);
                writer.bytes(keyspace.as_str().as_bytes());
                writer.bytes(prefix);
                writer.byte(u8::from(after.is_some()));
                if let Some(after) = after {
                    encode_version(writer, *after);
                }
            }
            Self::Status => writer.byte(STATUS),
            Self::Change(changes) => {
                writer.byte(CHANGE);
                writer.count(changes.len());
                for change in changes {
                    write_change(writer, change);
                }
            }
            Self::Transfer(to) => {
                writer.byte(TRANSFER);
                writer.fixed(to.0);
            }
            Self::Backup => writer.byte(BACKUP),
            Self::Replica(space, request) => {
                writer.byte(REPLICA);
                request.write(*space, writer);
            }
        }
    }

    fn read(reader: &mut Reader) -> Decoded<Self> {
        Ok(match reader.byte("a request type")? {
            WRITE => {
                let command = reader.raw(reader.remaining(), "a command")?;
                Self::Write(decode_command(command)?)
            }
            read_type @ (RECORD | HAS | PAGE) => Self::Read(Read::decode(read_type, reader)?),
            // The node also returns the log position of the state that it has read.
            READ_WITH_POSITION => {
                let read_type = reader.byte("a request type")?;
                Self::ReadWithPosition(Read::decode(read_type, reader)?)
            }
            WATCH => Self::read_watch(reader)?,
            STATUS => Self::Status,
            CHANGE => {
                let count = reader.count(CHANGE_BYTES_MIN, "the number of changes")?;
                if count > RAFT_MEMBERS_MAX {
                    return Err(reader.expected("the number of changes"));
                }
                Self::Change((0..count).map(|_| read_change(reader)).collect::<Decoded<_>>()?)
            }
            TRANSFER => Self::Transfer(RaftId::read(reader)?),
            BACKUP => Self::Backup,
            // A read or write of one of the node's CRDT replicas: the durable or the volatile one.
            REPLICA => {
                let (space, request) = ReplicaRequest::read(reader)?;
                Self::Replica(space, request)
            }
            _ => return Err(reader.expected("a request type")),
        })
    }

    fn read_watch(reader: &mut Reader) -> Decoded<Self> {
        let keyspace = read_keyspace(reader)?;
        let prefix = reader.bytes("a prefix")?;
        if prefix.len() > KEY_BYTES_MAX {
            return Err(reader.expected("a prefix"));
        }
        let has_start = read_flag(reader)?;
        let after = if has_start { Some(decode_version(reader)?) } else { None };
        Ok(Self::Watch { keyspace, prefix, after })
    }
}

impl Read {
    fn write(&self, writer: &mut Writer) {
        match self {
            Self::Record(key) => {
                writer.byte(RECORD);
                encode_key(writer, key);
            }
            Self::Has(key) => {
                writer.byte(HAS);
                encode_key(writer, key);
            }
            Self::Page(keyspace, query) => {
                writer.byte(PAGE);
                write_page_query(writer, keyspace, query);
            }
        }
    }

    /// Decodes a read. `read_type` is its first byte, which the caller has taken from the reader.
    fn decode(read_type: u8, reader: &mut Reader) -> Decoded<Self> {
        match read_type {
            RECORD => Ok(Self::Record(decode_key(reader)?)),
            HAS => Ok(Self::Has(decode_key(reader)?)),
            PAGE => {
                let (keyspace, query) = read_page_query(reader)?;
                Ok(Self::Page(keyspace, query))
            }
            _ => Err(reader.expected("a request type")),
        }
    }
}
