//! Status of the replicas and of gossip, with its encoding for clients.
//!
//! ```text
//! replicas: count, each:
//!     space: byte (0 volatile, 1 durable), member: fixed, incarnation, epoch
//!     flags: byte (1 joined, 2 whole), blocking members: count, each: fixed
//!     registers, tombstones, dropped, faults, writes from the future, divergences
//!     digest: 16 bytes, runs of the coverage
//!     lags: count, each: member: fixed, missing, unconfirmed, apart (ms), told (ms)
//! nodes: count, each: member: fixed, address, up: byte, time since the last change (ms)
//! conflicts: count, each:
//!     namespace, flags: byte (1 durable, 2 rejected), other members: count, each: fixed
//! reserved clock time, clock refusals, malformed messages, dropped messages
//! ```
//!
//! [`Status`] and [`Lag`] explain the counters of a replica.

use std::collections::{BTreeMap, BTreeSet};

use super::{Decoded, read_count, read_flag, read_keyspace, read_map, read_set};
use crate::clock::UnixMillis;
use crate::codec::{Reader, Writer};
use crate::crdt::{Author, Incarnation, MemberId, Replica, Status};
use crate::gossip::{KnownPeer, Lag, ReplicaKind};
use crate::keyspace::Keyspace;

// Minimum encoded sizes, in bytes.
const REPLICA_BYTES_MIN: usize = 31;
const PEER_BYTES_MIN: usize = 10;
const CONFLICT_BYTES_MIN: usize = 3;
const LAG_BYTES_MIN: usize = 12;

/// Status of a node's CRDT replicas, and of the gossip with its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CrdtStatus {
    /// Status of each running CRDT replica of the node, by kind: durable or volatile.
    pub spaces: BTreeMap<ReplicaKind, ReplicaStatus>,
    /// Status of each peer that this node has seen through gossip since it started, ordered by id.
    pub sights: Vec<PeerStatus>,
    /// Namespaces that some nodes have configured as durable and others as volatile.
    pub disputes: Vec<DurabilityConflict>,
    /// Upper bound for the timestamps of this node's writes, saved on disk.
    ///
    /// After a restart, the node's clock starts at this bound, so that no timestamp is used twice.
    pub reserved: UnixMillis,
    /// Number of writes rejected because clocks differ too much.
    pub clock_refusals: u64,
    /// Number of gossip messages that could not be decoded.
    pub malformed: u64,
    /// Number of gossip messages dropped because the queue was full.
    pub lost: u64,
}

/// Status of one CRDT replica of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// State and counters of the replica.
    pub status: Status,
    /// Hash of all keys and values. Replicas with equal content have equal hashes.
    pub digest: u128,
    /// Number of contiguous ranges of sequence numbers among the writes that the replica has received.
    ///
    /// Each member numbers its writes, so a missing write splits a range in two.
    pub coverage_runs: usize,
    /// Replication lag between this replica and each member that has reported its writes.
    pub lags: BTreeMap<MemberId, Lag>,
}

/// Address and reachability of another node, as last seen through gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Id of the node.
    pub member: MemberId,
    /// Address that the node published.
    pub address: String,
    /// False if the node has not responded for some seconds.
    pub is_up: bool,
    /// Time since the peer last went up or down, in milliseconds.
    pub for_ms: u64,
}

/// Conflict between the configurations of nodes: some have configured a CRDT namespace as durable,
/// others as volatile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DurabilityConflict {
    /// Namespace for which the configurations differ.
    pub keyspace: Keyspace,
    /// True if this node has configured the namespace as durable, false if as volatile.
    pub durable: bool,
    /// Members that disagree with this node on whether the namespace is durable.
    pub others: BTreeSet<MemberId>,
    /// True if this node rejects requests for the namespace, because most members disagree with
    /// this node on whether the namespace is durable.
    pub is_refused: bool,
}

impl ReplicaStatus {
    /// Returns the current status of a replica, with the given replication lag for each member.
    pub(crate) fn from_replica(
        replica: &Replica,
        lags: impl Iterator<Item = (MemberId, Lag)>,
    ) -> Self {
        Self {
            status: replica.status(),
            digest: replica.map().trie().root(),
            // The received writes form runs of consecutive sequence numbers. A gap adds a run.
            coverage_runs: replica.received_writes().ranges().count(),
            lags: lags.collect(),
        }
    }

    fn encode_into(&self, kind: ReplicaKind, writer: &mut Writer) {
        let is_durable = kind == ReplicaKind::Durable;
        writer.byte(u8::from(is_durable));
        write_replica_state(writer, &self.status);
        writer.raw(&self.digest.to_be_bytes());
        // Number of gapless runs in the sequence numbers of the received writes.
        writer.count(self.coverage_runs);

        writer.count(self.lags.len());
        for (member, lag) in &self.lags {
            write_lag(writer, *member, lag);
        }
    }

    fn decode_from(reader: &mut Reader) -> Decoded<(ReplicaKind, Self)> {
        let is_durable = read_flag(reader)?;
        let kind = if is_durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
        let status = read_replica_state(reader)?;
        let digest = reader.raw(size_of::<u128>(), "a digest")?;
        let digest = u128::from_be_bytes(digest[..].try_into().expect("16 bytes were read"));
        let coverage_runs = read_count(reader)?;
        let lags = read_map(reader, LAG_BYTES_MIN, "members sorted by id", read_lag)?;
        Ok((kind, Self { status, digest, coverage_runs, lags }))
    }
}

impl PeerStatus {
    /// Returns the current status of a peer. `now_ms` is the time of the monotonic clock.
    pub(crate) fn from_peer(known_peer: &KnownPeer, now_ms: u64) -> Self {
        Self {
            member: known_peer.peer.id,
            address: known_peer.peer.address.to_string(),
            is_up: known_peer.is_up,
            for_ms: now_ms.saturating_sub(known_peer.since_ms),
        }
    }

    fn encode_into(&self, writer: &mut Writer) {
        writer.fixed(self.member.0);
        writer.bytes(self.address.as_bytes());
        writer.byte(u8::from(self.is_up));
        writer.unsigned(self.for_ms);
    }

    fn decode_from(reader: &mut Reader) -> Decoded<Self> {
        Ok(Self {
            member: read_member(reader)?,
            address: reader.text("an address")?,
            is_up: read_flag(reader)?,
            for_ms: reader.unsigned("a time")?,
        })
    }
}

impl CrdtStatus {
    pub(super) fn encode_into(&self, writer: &mut Writer) {
        // The public fields keep their older names for compatibility.
        let Self {
            spaces: replicas,
            sights: peers,
            disputes: durability_conflicts,
            reserved: UnixMillis(timestamp_limit_ms),
            clock_refusals: writes_rejected_for_clock_skew,
            malformed: malformed_messages,
            lost: dropped_messages,
        } = self;

        writer.count(replicas.len());
        for (kind, replica) in replicas {
            replica.encode_into(*kind, writer);
        }
        writer.count(peers.len());
        for peer in peers {
            peer.encode_into(writer);
        }
        writer.count(durability_conflicts.len());
        for conflict in durability_conflicts {
            write_conflict(writer, conflict);
        }

        writer.unsigned(*timestamp_limit_ms);
        writer.unsigned(*writes_rejected_for_clock_skew);
        writer.unsigned(*malformed_messages);
        writer.unsigned(*dropped_messages);
    }

    pub(super) fn decode_from(reader: &mut Reader) -> Decoded<Self> {
        let replicas = read_map(
            reader,
            REPLICA_BYTES_MIN,
            "replicas sorted by kind",
            ReplicaStatus::decode_from,
        )?;
        let peers =
            read_list(reader, PEER_BYTES_MIN, "the number of nodes", PeerStatus::decode_from)?;
        let durability_conflicts =
            read_list(reader, CONFLICT_BYTES_MIN, "the number of namespaces", read_conflict)?;

        let timestamp_limit_ms = reader.unsigned("a time")?;
        let writes_rejected_for_clock_skew = reader.unsigned("a number")?;
        let malformed_messages = reader.unsigned("a number")?;
        let dropped_messages = reader.unsigned("a number")?;

        // The public fields keep their older names for compatibility.
        Ok(Self {
            spaces: replicas,
            sights: peers,
            disputes: durability_conflicts,
            reserved: UnixMillis(timestamp_limit_ms),
            clock_refusals: writes_rejected_for_clock_skew,
            malformed: malformed_messages,
            lost: dropped_messages,
        })
    }
}

fn write_replica_state(writer: &mut Writer, status: &Status) {
    // The public fields keep their older names for compatibility.
    let Status {
        author: Author { member, incarnation },
        epoch,
        has_joined,
        is_whole: has_exchanged_with_all,
        blocking: members_blocking_tombstone_removal,
        registers: key_count,
        tombstones: tombstone_count,
        dropped: dropped_tombstone_count,
        faults: timestamp_collision_count,
        from_future: future_timestamp_count,
        divergences: divergence_count,
    } = status;

    writer.fixed(member.0);
    writer.unsigned(incarnation.0);
    writer.unsigned(*epoch);
    write_flags(writer, *has_joined, *has_exchanged_with_all);
    write_members(writer, members_blocking_tombstone_removal.iter());

    writer.count(*key_count);
    writer.count(*tombstone_count);
    writer.unsigned(*dropped_tombstone_count);
    writer.unsigned(*timestamp_collision_count);
    writer.unsigned(*future_timestamp_count);
    writer.unsigned(*divergence_count);
}

fn read_replica_state(reader: &mut Reader) -> Decoded<Status> {
    let member = read_member(reader)?;
    let incarnation = Incarnation(reader.unsigned("an incarnation")?);
    let epoch = reader.unsigned("an epoch")?;
    let (has_joined, has_exchanged_with_all) = read_flags(reader, "flags of a replica")?;
    let members_blocking_tombstone_removal =
        read_list(reader, size_of::<u64>(), "the number of members", read_member)?;

    let key_count = read_count(reader)?;
    let tombstone_count = read_count(reader)?;
    let dropped_tombstone_count = reader.unsigned("a number")?;
    let timestamp_collision_count = reader.unsigned("a number")?;
    let future_timestamp_count = reader.unsigned("a number")?;
    let divergence_count = reader.unsigned("a number")?;

    // The public fields keep their older names for compatibility.
    Ok(Status {
        author: Author { member, incarnation },
        epoch,
        has_joined,
        is_whole: has_exchanged_with_all,
        blocking: members_blocking_tombstone_removal,
        registers: key_count,
        tombstones: tombstone_count,
        dropped: dropped_tombstone_count,
        faults: timestamp_collision_count,
        from_future: future_timestamp_count,
        divergences: divergence_count,
    })
}

fn write_conflict(writer: &mut Writer, conflict: &DurabilityConflict) {
    let DurabilityConflict { keyspace, durable, others: disagreeing_members, is_refused } =
        conflict;
    writer.bytes(keyspace.as_str().as_bytes());
    write_flags(writer, *durable, *is_refused);
    write_members(writer, disagreeing_members.iter());
}

fn read_conflict(reader: &mut Reader) -> Decoded<DurabilityConflict> {
    let keyspace = read_keyspace(reader)?;
    let (durable, is_refused) = read_flags(reader, "flags of a namespace")?;
    let disagreeing_members = read_set(reader, "members sorted by id", read_member)?;
    Ok(DurabilityConflict { keyspace, durable, others: disagreeing_members, is_refused })
}

fn write_lag(writer: &mut Writer, member: MemberId, lag: &Lag) {
    writer.fixed(member.0);
    // Number of writes that the local replica lacks, and that the member lacks.
    writer.unsigned(lag.missing);
    writer.unsigned(lag.unconfirmed);
    // Time since both sides were last in sync.
    writer.unsigned(lag.apart_ms);
    // Time since the member last reported its writes.
    writer.unsigned(lag.told_ms);
}

fn read_lag(reader: &mut Reader) -> Decoded<(MemberId, Lag)> {
    let member = read_member(reader)?;
    let lag = Lag {
        // Number of the member's writes that the local replica lacks.
        missing: reader.unsigned("a number")?,
        // Number of local writes that the member has not confirmed.
        unconfirmed: reader.unsigned("a number")?,
        // Time since both sides were last in sync.
        apart_ms: reader.unsigned("a time")?,
        // Time since the member last reported its writes.
        told_ms: reader.unsigned("a time")?,
    };
    Ok((member, lag))
}

fn write_members<'a>(writer: &mut Writer, members: impl ExactSizeIterator<Item = &'a MemberId>) {
    writer.count(members.len());
    for member in members {
        writer.fixed(member.0);
    }
}

/// Decodes a list that is prefixed with its length.
///
/// Each item takes at least `item_bytes_min` bytes. `what` names the length in error messages.
fn read_list<T>(
    reader: &mut Reader,
    item_bytes_min: usize,
    what: &'static str,
    read_item: impl Fn(&mut Reader) -> Decoded<T>,
) -> Decoded<Vec<T>> {
    let count = reader.count(item_bytes_min, what)?;
    (0..count).map(|_| read_item(reader)).collect()
}

fn read_member(reader: &mut Reader) -> Decoded<MemberId> {
    reader.fixed("a member").map(MemberId)
}

/// Writes two flags into one byte, the first one into the lowest bit.
fn write_flags(writer: &mut Writer, first: bool, second: bool) {
    writer.byte(u8::from(first) | (u8::from(second) << 1));
}

/// Decodes two booleans from one byte. `what` names them in error messages.
fn read_flags(reader: &mut Reader, what: &'static str) -> Decoded<(bool, bool)> {
    let flags = reader.byte(what)?;
    if flags > 0b11 {
        return Err(reader.expected(what));
    }
    Ok((flags & 0b01 != 0, flags & 0b10 != 0))
}
