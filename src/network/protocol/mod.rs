//! Messages between a node and its clients.
//!
//! A client sends many requests on one connection, each with its own id; the node responds in any
//! order. A watch and a backup have several responses; every other request has one.
//!
//! `frames.md` shows the bytes of each message, and a test compares them with this module. The
//! [transport](crate::transport) adds encryption, checksums and the protocol version.
//! Values are slices of the received frame, not copies.

mod catalog;
mod replica;
mod replica_status;
mod request;
mod response;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::core::kv::{Action, Command, Write};
use crate::core::raft::{Failure, FailureReason};
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::entry::ListQuery;
use crate::core::types::keyspace::Keyspace;
use crate::core::types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX};

pub(crate) use catalog::{StoreKind, StoreRow, StoresQuery};
pub(crate) use replica::ReplicaRequest;
pub use replica::ReplicaWriteResult;
pub use replica_status::{CrdtStatus, DurabilityConflict, PeerStatus, ReplicaStatus};
pub(crate) use request::{ClientFrame, ClientRequest, Read};
pub use response::{AppliedWrite, ReadPosition};
pub(crate) use response::{ClientResponse, NodeFrame};
pub(crate) use status::MET_ANOTHER_CLUSTER;
pub use status::{MemberRole, MemberState, MemberStatus, NodeStatus, Phase};

/// Result of decoding a message or a part of it.
pub(crate) type Decoded<T> = Result<T, DecodeError>;

/// Approximate encoded size of a message without its keys and values, in bytes.
const OVERHEAD_BYTES: usize = 48;
/// Request id of the response with which a node says that it closes, and executes nothing more.
///
/// The node has answered each write that it has read. No request has this id.
pub(crate) const GOODBYE_ID: u64 = 0;
/// Request id of the response with which a node announces a new lag of log time. A connection starts
/// with the lag 0.
///
/// The response is `Changed`, with the bits of the signed milliseconds. Older clients ignore it,
/// because no request has this id.
pub(crate) const LAG_ID: u64 = u64::MAX;
/// Request id of the response with which a node of a restored cluster announces that, before its first
/// other response. The response is a `Chunk` with the cluster id and a revision, both fixed.
pub(crate) const RESTORED_ID: u64 = u64::MAX - 1;
/// Request id of the response with which a node announces its `raft.clock_bound` and its
/// `raft.election_timeout`. The response is a `Chunk` with the milliseconds of both, fixed.
pub(crate) const TIMING_ID: u64 = u64::MAX - 2;
/// Request id of the responses with which a node reports that long requests are still arriving.
pub(crate) const RECEIVING_ID: u64 = u64::MAX - 3;
/// Byte before the limit of a page that needs no values. No limit is 0.
const WITHOUT_VALUES: u8 = 0;
/// Frame type of a keepalive, in both directions.
const KEEPALIVE: u8 = 0;

/// Validates a client's command. Returns the reason to reject it, or None if it is valid.
///
/// The client checks a command before it sends it. The node checks it again when it arrives.
pub(crate) fn rejection_for(command: &Command) -> Option<Failure> {
    let reason = rejection_reason(command)?;
    Some(Failure::without_effect(FailureReason::Refused(reason)))
}

fn rejection_reason(command: &Command) -> Option<String> {
    // A session stamp is a client's session id plus a sequence number. The cluster uses it to
    // recognize a retried write, which it would otherwise execute twice.
    let has_session_stamp = command.session.is_some();

    match &command.action {
        // A client that is only just opening its session can't have a stamp yet.
        Action::OpenSession if has_session_stamp => {
            Some("a command that opens a session must not have a session stamp".to_owned())
        }
        Action::OpenSession => None,

        // The log time is the replicated clock by which keys expire. Clients may not advance it.
        Action::Advance => Some("only the leader advances the log time".to_owned()),

        // Every write needs a stamp, and a transaction must also pass checks of its own.
        Action::Write { .. } | Action::Transact { .. } if !has_session_stamp => {
            Some("a write needs the stamp of a client session".to_owned())
        }
        Action::Write { .. } => None,
        Action::Transact { writes, .. } => transaction_rejection(writes),
    }
}

/// Validates the writes of a transaction. Returns the reason to reject them, or None if they are valid.
fn transaction_rejection(writes: &[Write]) -> Option<String> {
    if writes.len() > TRANSACTION_OPERATIONS_MAX {
        return Some(format!(
            "the transaction has {} operations, the limit is {TRANSACTION_OPERATIONS_MAX}",
            writes.len()
        ));
    }

    let mut keys = BTreeSet::new();
    let mut bytes = 0;
    for write in writes {
        let key = write.key();
        let is_first_write = keys.insert(key);
        if !is_first_write {
            return Some(format!("the key {key:?} occurs twice in the transaction"));
        }
        bytes += key.key().len();
        if let Write::Put { value, .. } = write {
            bytes += value.len();
        }
    }

    if bytes > TRANSACTION_BYTES_MAX {
        return Some(format!(
            "the transaction has {bytes} bytes of keys and values, the limit is \
             {TRANSACTION_BYTES_MAX}"
        ));
    }
    None
}

fn read_keyspace(reader: &mut Reader) -> Decoded<Keyspace> {
    let name = reader.text("a keyspace")?;
    Keyspace::new(&name).map_err(|_| reader.expected("a keyspace"))
}

/// Encodes a request to list one page of a keyspace.
fn write_page_query(writer: &mut Writer, keyspace: &Keyspace, query: &ListQuery) {
    writer.bytes(keyspace.as_str().as_bytes());
    writer.bytes(&query.prefix);
    writer.bytes(&query.after);
    if query.omits_values {
        writer.byte(WITHOUT_VALUES);
    }
    writer.count(query.items_max());
}

/// Decodes a request to list one page of a keyspace.
fn read_page_query(reader: &mut Reader) -> Decoded<(Keyspace, ListQuery)> {
    let keyspace = read_keyspace(reader)?;
    let prefix = reader.bytes("a prefix")?;
    let cursor = reader.bytes("a cursor")?;
    let omits_values = reader.skip(WITHOUT_VALUES);
    let items_max = read_count(reader)?;

    // `limit` clamps its argument to the valid range, but we want to reject an invalid one.
    let query = ListQuery::new().prefix(prefix).after(cursor).limit(items_max);
    if query.items_max() != items_max {
        return Err(reader.expected("a limit"));
    }
    Ok((keyspace, if omits_values { query.without_values() } else { query }))
}

/// Reads a boolean: the byte 0 or 1.
pub(crate) fn read_flag(reader: &mut Reader) -> Decoded<bool> {
    match reader.byte("a flag")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.expected("a flag")),
    }
}

/// Reads a count, such as the number of keys.
fn read_count(reader: &mut Reader) -> Decoded<usize> {
    let number = reader.unsigned("a number")?;
    usize::try_from(number).map_err(|_| reader.expected("a number"))
}

/// Reads an optional item: a flag, followed by the item if the flag is set.
fn read_optional<T>(
    reader: &mut Reader,
    read_item: impl FnOnce(&mut Reader) -> Decoded<T>,
) -> Decoded<Option<T>> {
    reader.optional_with("a flag", read_item)
}

/// Writes the number of items, followed by the items.
fn write_list<T>(
    writer: &mut Writer,
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    write_item: impl Fn(&mut Writer, T),
) {
    let items = items.into_iter();
    writer.count(items.len());
    for item in items {
        write_item(writer, item);
    }
}

/// Reads a list that is prefixed with its length. `error_label` names the length in errors.
fn read_list<T>(
    reader: &mut Reader,
    min_bytes_per_item: usize,
    error_label: &'static str,
    read_item: impl Fn(&mut Reader) -> Decoded<T>,
) -> Decoded<Vec<T>> {
    // Reject a corrupt count early: that many items must fit into the remaining input.
    let item_count = reader.count(min_bytes_per_item, error_label)?;
    (0..item_count).map(|_| read_item(reader)).collect()
}

/// Reads a map whose keys are in ascending order. `error_label` names the map in errors.
fn read_map<K: Ord, V>(
    reader: &mut Reader,
    min_bytes_per_entry: usize,
    error_label: &'static str,
    read_entry: impl Fn(&mut Reader) -> Decoded<(K, V)>,
) -> Decoded<BTreeMap<K, V>> {
    // The map starts with its number of entries. Given the minimum size of an entry, the reader
    // rejects a count that can't fit into the remaining input.
    let entry_count = reader.count(min_bytes_per_entry, error_label)?;

    let mut map = BTreeMap::new();
    for _ in 0..entry_count {
        // The keys must be strictly ascending, so that each map has only one valid encoding.
        let (key, value) = read_entry(reader)?;
        let is_out_of_order = map.last_key_value().is_some_and(|(last_key, _)| *last_key >= key);
        if is_out_of_order {
            return Err(reader.expected(error_label));
        }
        map.insert(key, value);
    }
    Ok(map)
}

/// Decodes a set of 8-byte numbers or ids. Fails unless they are in ascending order.
pub(crate) fn read_set<T: Ord>(
    reader: &mut Reader,
    what: &'static str,
    read_item: impl Fn(&mut Reader) -> Decoded<T>,
) -> Decoded<BTreeSet<T>> {
    let items = read_map(reader, size_of::<u64>(), what, |reader| Ok((read_item(reader)?, ())))?;
    Ok(items.into_keys().collect())
}

/// Panics if the bytes decode to a frame that does not round-trip. For the fuzz target `client_frame`.
#[doc(hidden)]
pub fn assert_frame_round_trips(bytes: bytes::Bytes) {
    if let Ok(frame) = ClientFrame::decode(bytes.clone()) {
        assert_eq!(ClientFrame::decode(frame.encode()), Ok(frame));
    }
    if let Ok(frame) = NodeFrame::decode(bytes) {
        assert_eq!(NodeFrame::decode(frame.encode()), Ok(frame));
    }
}

/// Returns the remaining time until a deadline, or zero if the deadline has passed.
pub(crate) fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
