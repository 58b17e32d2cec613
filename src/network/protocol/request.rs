//! Frames from a client to a node.

use bytes::Bytes;

use super::catalog::StoresQuery;
use super::replica::ReplicaRequest;
use super::{Decoded, KEEPALIVE, OVERHEAD_BYTES, read_keyspace, read_page_query, write_page_query};
use crate::core::gossip::ReplicaKind;
use crate::core::kv::wire::{decode_key, decode_version, encode_key, encode_version};
use crate::core::kv::{Command, QualifiedKey, decode_command, encode_command};
use crate::core::raft::{MemberChange, RaftId, read_change, write_change};
use crate::core::types::codec::{Reader, Writer};
use crate::core::types::entry::{ListQuery, Version};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{KEY_BYTES_MAX, RAFT_MEMBERS_MAX};

// Frame types other than `KEEPALIVE`.
const REQUEST: u8 = 1;
const CANCEL: u8 = 2;

// Request types.
const WRITE: u8 = 0;
const GET_RECORD: u8 = 1;
const HAS_KEY: u8 = 2;
const LIST_PAGE: u8 = 3;
const WATCH: u8 = 4;
const STATUS: u8 = 5;
const CHANGE_MEMBERS: u8 = 6;
const TRANSFER_LEADERSHIP: u8 = 7;
const BACKUP: u8 = 8;
const READ_WITH_POSITION: u8 = 9;
const REPLICA: u8 = 10;
const REPLICA_BACKUP: u8 = 11;
const SETTLE: u8 = 12;
const STORES: u8 = 13;
const HAS_WRITES_OF: u8 = 14;
const PAGE_OF_MOMENT: u8 = 15;
const ACCEPT_LOSS: u8 = 16;

/// Minimum encoded size of a membership change, in bytes.
const CHANGE_BYTES_MIN: usize = 9;

/// Message from a client to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientFrame {
    /// Keepalive, sent regularly so that the node does not close an idle connection.
    Alive,
    /// New request. Its `id` must be unique among the running requests of the connection.
    Request { id: u64, timeout_ms: u64, request: ClientRequest },
    /// The client no longer needs the response to the request with this id. The node may execute
    /// the request nevertheless.
    Cancel(u64),
}

/// Request from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest {
    /// Request to execute a command.
    Write(Command),
    /// Request to read a key or a page of keys from the state machine.
    Read(Read),
    /// Read request whose response also reports the log index at which the node served it.
    ReadWithPosition(Read),
    /// Request to stream the changes of keys with a prefix, starting after a version or from now on.
    Watch {
        keyspace: Keyspace,
        prefix: Bytes,
        after: Option<Version>,
    },
    /// Request for the status of the node.
    Status,
    /// Request to change the membership of the cluster.
    Change(Vec<MemberChange>),
    /// Allows the removal of a member whose durable CRDT writes may be lost. An older node closes the connection.
    AcceptLoss(RaftId),
    /// Request to transfer leadership to a voter.
    Transfer(RaftId),
    /// Request for a backup: a snapshot of the state machine.
    Backup,
    /// Request for the entries of the durable CRDT replica.
    ReplicaBackup,
    /// Request to read or write a CRDT replica.
    Replica(ReplicaKind, ReplicaRequest),
    /// Request to finish the writes of the clients that have left.
    Settle,
    Stores(StoresQuery),
    /// Asks whether a member accepts no more CRDT writes, and the node has all that the member had.
    ///
    /// An older node closes the connection, so this request needs a connection of its own.
    HasWritesOf(RaftId),
    /// Request for a page of the state at the first such request of the connection.
    ///
    /// An older node closes the connection.
    PageOfMoment(Keyspace, ListQuery),
}

/// Kind of read from the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// Asks for the record of a key: its value, version and deadline.
    Record(QualifiedKey),
    /// Asks whether a key is present.
    Has(QualifiedKey),
    /// Asks for one page of the entries of a keyspace.
    Page(Keyspace, ListQuery),
}

impl ClientFrame {
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(OVERHEAD_BYTES);
        match self {
            Self::Alive => writer.byte(KEEPALIVE),
            Self::Request { id, timeout_ms, request } => {
                writer.byte(REQUEST);
                writer.unsigned(*id);
                writer.unsigned(*timeout_ms);
                request.encode_into(&mut writer);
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
            KEEPALIVE => Self::Alive,
            REQUEST => Self::Request {
                id: reader.unsigned("an id")?,
                timeout_ms: reader.unsigned("a timeout")?,
                request: ClientRequest::decode_from(&mut reader)?,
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
    /// Only a write to a CRDT replica is unsafe to repeat: nodes deduplicate Raft writes, but would
    /// execute a CRDT write twice.
    pub const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Replica(_, request) if request.is_write())
    }

    fn encode_into(&self, writer: &mut Writer) {
        // Write a type byte, then the fields. `bytes` adds a length prefix, and `raw` does not.
        match self {
            Self::Write(command) => {
                writer.byte(WRITE);
                writer.raw(&encode_command(command));
            }
            Self::Read(read) => read.encode_into(writer), // A read writes its own type byte.
            Self::ReadWithPosition(read) => {
                writer.byte(READ_WITH_POSITION);
                read.encode_into(writer);
            }
            Self::Watch { keyspace, prefix, after } => {
                writer.byte(WATCH);
                writer.bytes(keyspace.as_str().as_bytes());
                writer.bytes(prefix);
                writer.optional_with(*after, encode_version);
            }
            Self::Status => writer.byte(STATUS),
            Self::Change(changes) => {
                writer.byte(CHANGE_MEMBERS);
                writer.count(changes.len());
                for change in changes {
                    write_change(writer, change);
                }
            }
            Self::AcceptLoss(member) => {
                writer.byte(ACCEPT_LOSS);
                writer.fixed(member.0);
            }
            Self::Transfer(new_leader) => {
                writer.byte(TRANSFER_LEADERSHIP);
                writer.fixed(new_leader.0);
            }
            Self::HasWritesOf(member) => {
                writer.byte(HAS_WRITES_OF);
                writer.fixed(member.0);
            }
            Self::PageOfMoment(keyspace, query) => {
                writer.byte(PAGE_OF_MOMENT);
                write_page_query(writer, keyspace, query);
            }
            Self::Backup => writer.byte(BACKUP),
            Self::ReplicaBackup => writer.byte(REPLICA_BACKUP),
            Self::Settle => writer.byte(SETTLE),
            Self::Stores(query) => {
                writer.byte(STORES);
                query.encode_into(writer);
            }
            Self::Replica(kind, request) => {
                writer.byte(REPLICA);
                request.encode_into(*kind, writer);
            }
        }
    }

    fn decode_from(reader: &mut Reader) -> Decoded<Self> {
        Ok(match reader.byte("a request type")? {
            WRITE => {
                // The command fills the rest of the frame.
                let command = reader.raw(reader.remaining(), "a command")?;
                Self::Write(decode_command(command)?)
            }
            type_byte @ (GET_RECORD | HAS_KEY | LIST_PAGE) => {
                Self::Read(Read::decode(type_byte, reader)?)
            }
            READ_WITH_POSITION => {
                // This wraps an ordinary read, which has its own type byte.
                let read_type = reader.byte("a request type")?;
                Self::ReadWithPosition(Read::decode(read_type, reader)?)
            }
            WATCH => Self::decode_watch(reader)?,
            STATUS => Self::Status,
            CHANGE_MEMBERS => Self::Change(decode_member_changes(reader)?),
            ACCEPT_LOSS => Self::AcceptLoss(RaftId::read(reader)?),
            TRANSFER_LEADERSHIP => Self::Transfer(RaftId::read(reader)?),
            HAS_WRITES_OF => Self::HasWritesOf(RaftId::read(reader)?),
            PAGE_OF_MOMENT => {
                let (keyspace, query) = read_page_query(reader)?;
                Self::PageOfMoment(keyspace, query)
            }
            BACKUP => Self::Backup,
            REPLICA_BACKUP => Self::ReplicaBackup,
            SETTLE => Self::Settle,
            STORES => Self::Stores(StoresQuery::decode_from(reader)?),
            REPLICA => {
                let (kind, request) = ReplicaRequest::decode_from(reader)?;
                Self::Replica(kind, request)
            }
            _ => return Err(reader.expected("a request type")),
        })
    }

    fn decode_watch(reader: &mut Reader) -> Decoded<Self> {
        let keyspace = read_keyspace(reader)?;
        let prefix = reader.bytes("a prefix")?;
        if prefix.len() > KEY_BYTES_MAX {
            return Err(reader.expected("a prefix"));
        }
        let after = reader.optional_with("a flag", decode_version)?;
        Ok(Self::Watch { keyspace, prefix, after })
    }
}

impl Read {
    fn encode_into(&self, writer: &mut Writer) {
        match self {
            Self::Record(key) => {
                writer.byte(GET_RECORD);
                encode_key(writer, key);
            }
            Self::Has(key) => {
                writer.byte(HAS_KEY);
                encode_key(writer, key);
            }
            Self::Page(keyspace, query) => {
                writer.byte(LIST_PAGE);
                write_page_query(writer, keyspace, query);
            }
        }
    }

    /// Decodes a read request. The caller has already consumed its first byte, `type_byte`.
    fn decode(type_byte: u8, reader: &mut Reader) -> Decoded<Self> {
        match type_byte {
            GET_RECORD => Ok(Self::Record(decode_key(reader)?)),
            HAS_KEY => Ok(Self::Has(decode_key(reader)?)),
            LIST_PAGE => {
                let (keyspace, query) = read_page_query(reader)?;
                Ok(Self::Page(keyspace, query))
            }
            _ => Err(reader.expected("a request type")),
        }
    }
}

fn decode_member_changes(reader: &mut Reader) -> Decoded<Vec<MemberChange>> {
    let count = reader.count(CHANGE_BYTES_MIN, "the number of changes")?;
    if count > RAFT_MEMBERS_MAX {
        return Err(reader.expected("the number of changes"));
    }
    (0..count).map(|_| read_change(reader)).collect()
}
