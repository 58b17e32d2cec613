//! Requests to the CRDT replicas of a node, and their responses.

use super::{Decoded, OVERHEAD_BYTES, read_flag, read_page_query, write_page_query};
use crate::core::crdt::{Stamp, VisibleValue};
use crate::core::gossip::ReplicaKind;
use crate::core::kv::wire::{decode_key, decode_ttl, encode_key, encode_ttl};
use crate::core::kv::{KeyPage, QualifiedKey};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{Reader, Writer};
use crate::core::types::entry::{ListQuery, Ttl};
use crate::core::types::keyspace::Keyspace;
use crate::core::types::value::Encoded;

// Kinds of replicas.
const VOLATILE: u8 = 0;
const DURABLE: u8 = 1;

// Request types.
const GET: u8 = 0;
const HAS_KEY: u8 = 1;
const PAGE: u8 = 2;
const PUT: u8 = 3;
const DELETE: u8 = 4;
const OF_OPERATOR: u8 = 5;

/// Minimum encoded size of a key with its value, in bytes.
const ENTRY_BYTES_MIN: usize = 17;

/// Client request to read or write a node's copy of the eventually consistent (CRDT) data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaRequest {
    /// Request to read the value and version of a key.
    Get(QualifiedKey),
    /// Request to check whether a key is present.
    Has(QualifiedKey),
    /// Request to list the entries of a keyspace, one page at a time.
    Page(Keyspace, ListQuery),
    /// Request to write a value.
    Put { key: QualifiedKey, value: Encoded, ttl: Option<Ttl> },
    /// Request to delete a key.
    Delete(QualifiedKey),
    /// One of the other requests, from an operator who handles the entries that a store has left behind.
    OfOperator(Box<Self>),
}

/// Result of a write to a CRDT replica: the version and expiry time of the new entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaWriteResult {
    /// Version of the new entry: the write's timestamp and the replica that made the write.
    pub stamp: Stamp,
    /// Time at which the entry expires, or None if it never does.
    pub deadline: Option<UnixMillis>,
    /// True if the key was visible to readers just before the write: it existed and had not
    /// expired.
    pub was_shown: bool,
}

impl ReplicaRequest {
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Get(_) | Self::Has(_) | Self::Page(..) => false,
            Self::Put { .. } | Self::Delete(_) => true,
            Self::OfOperator(request) => request.is_write(),
        }
    }

    /// Returns the keyspace that the request concerns.
    pub fn keyspace(&self) -> &str {
        match self {
            Self::Get(key) | Self::Has(key) | Self::Put { key, .. } | Self::Delete(key) => {
                key.keyspace()
            }
            Self::Page(keyspace, _) => keyspace.as_str(),
            Self::OfOperator(request) => request.keyspace(),
        }
    }

    /// Encodes the kind of the target replica (volatile or durable), and then the request.
    pub(super) fn encode_into(&self, kind: ReplicaKind, writer: &mut Writer) {
        writer.byte(match kind {
            ReplicaKind::Volatile => VOLATILE,
            ReplicaKind::Durable => DURABLE,
        });
        self.encode_operation(writer);
    }

    fn encode_operation(&self, writer: &mut Writer) {
        match self {
            Self::OfOperator(request) => {
                writer.byte(OF_OPERATOR);
                request.encode_operation(writer);
            }
            Self::Get(key) => {
                writer.byte(GET);
                encode_key(writer, key);
            }
            Self::Has(key) => {
                writer.byte(HAS_KEY);
                encode_key(writer, key);
            }
            Self::Page(keyspace, query) => {
                writer.byte(PAGE);
                write_page_query(writer, keyspace, query);
            }
            Self::Put { key, value, ttl } => {
                writer.byte(PUT);
                encode_key(writer, key);
                writer.bytes(value.as_bytes());
                encode_ttl(writer, *ttl);
            }
            Self::Delete(key) => {
                writer.byte(DELETE);
                encode_key(writer, key);
            }
        }
    }

    pub(super) fn decode_from(reader: &mut Reader) -> Decoded<(ReplicaKind, Self)> {
        let kind = match reader.byte("a kind of replica")? {
            VOLATILE => ReplicaKind::Volatile,
            DURABLE => ReplicaKind::Durable,
            _ => return Err(reader.expected("a kind of replica")),
        };

        let request = match reader.byte("a request type")? {
            OF_OPERATOR => {
                let request_type = reader.byte("a request type")?;
                Self::OfOperator(Box::new(Self::decode_operation(request_type, reader)?))
            }
            request_type => Self::decode_operation(request_type, reader)?,
        };
        Ok((kind, request))
    }

    fn decode_operation(request_type: u8, reader: &mut Reader) -> Decoded<Self> {
        Ok(match request_type {
            GET => Self::Get(decode_key(reader)?),
            HAS_KEY => Self::Has(decode_key(reader)?),
            PAGE => {
                let (keyspace, query) = read_page_query(reader)?;
                Self::Page(keyspace, query)
            }
            PUT => {
                let key = decode_key(reader)?;
                let value = reader.bytes("a value")?;
                let value = Encoded::from_bytes(value).map_err(|_| reader.expected("a value"))?;
                Self::Put { key, value, ttl: decode_ttl(reader)? }
            }
            DELETE => Self::Delete(decode_key(reader)?),
            _ => return Err(reader.expected("a request type")),
        })
    }
}

impl ReplicaWriteResult {
    pub(super) fn encode_into(&self, writer: &mut Writer) {
        let Self { stamp, deadline, was_shown: key_existed } = *self;
        stamp.encode(writer);
        writer.optional(deadline.map(|deadline| deadline.0));
        writer.byte(u8::from(key_existed));
    }

    pub(super) fn decode_from(reader: &mut Reader) -> Decoded<Self> {
        let stamp = Stamp::decode(reader)?;
        let deadline = reader.optional("a deadline")?.map(UnixMillis);
        let key_existed = read_flag(reader)?;
        Ok(Self { stamp, deadline, was_shown: key_existed })
    }
}

pub(super) fn write_optional_value(writer: &mut Writer, value: Option<&VisibleValue>) {
    writer.optional_with(value, |writer, value| value.encode(writer));
}

pub(super) fn read_optional_value(reader: &mut Reader) -> Decoded<Option<VisibleValue>> {
    reader.optional_with("a flag", VisibleValue::decode)
}

pub(super) fn write_page(writer: &mut Writer, page: &KeyPage<VisibleValue>) {
    writer.byte(u8::from(page.has_more));
    writer.count(page.items.len());
    for (key, entry) in &page.items {
        encode_key(writer, key);
        entry.encode(writer);
    }
}

pub(super) fn read_page(reader: &mut Reader) -> Decoded<KeyPage<VisibleValue>> {
    let has_more = read_flag(reader)?;
    let count = reader.count(ENTRY_BYTES_MIN, "the number of entries")?;
    let mut items = Vec::new();
    for _ in 0..count {
        items.push((decode_key(reader)?, VisibleValue::decode(reader)?));
    }
    Ok(KeyPage { items, has_more })
}

/// Estimates the encoded size of a replica's value in bytes, without its key.
pub(super) fn value_bytes(stored: &VisibleValue) -> usize {
    OVERHEAD_BYTES + stored.value.len()
}
