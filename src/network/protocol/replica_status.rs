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

use super::{
    Decoded, read_count, read_flag, read_keyspace, read_list, read_map, read_set, write_list,
};
use crate::core::crdt::{Author, Incarnation, MemberId, Replica, Status};
use crate::core::gossip::{KnownPeer, Lag, ReplicaKind};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{Reader, Writer};
use crate::core::types::keyspace::Keyspace;

// Minimum encoded sizes, in bytes.
const REPLICA_BYTES_MIN: usize = 31;
const PEER_BYTES_MIN: usize = 10;
const CONFLICT_BYTES_MIN: usize = 3;
const LAG_BYTES_MIN: usize = 12;

const MEMBER_ID_BYTES: usize = size_of::<u64>();

/// Status of a node's CRDT replicas, and of the gossip with its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CrdtStatus {
    /// Status of each running CRDT replica of the node.
    pub replicas: BTreeMap<ReplicaKind, ReplicaStatus>,
    /// Each peer that this node knows through gossip, ordered by id.
    ///
    /// Each one holds the peer's address and whether the peer is up.
    pub peers: Vec<PeerStatus>,
    /// Namespaces that some nodes configure as durable, and others as volatile.
    pub durability_conflicts: Vec<DurabilityConflict>,
    /// Upper bound for the timestamps of this node's writes, saved on disk.
    ///
    /// After a restart, the node's clock starts at this bound, so that no timestamp is used twice.
    pub timestamp_limit: UnixMillis,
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
    /// Number of gap-free runs of writes that the replica has received. Extra runs mean missing
    /// writes.
    ///
    /// Each member numbers its writes. For example, a member's writes 1-5 and 8-9 form two runs.
    pub coverage_runs: usize,
    /// Replication lag between this replica and each other member. A member is absent until it has
    /// reported which writes it has.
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
    /// For how long the peer has been in its current state (up or down), in milliseconds.
    pub for_ms: u64,
}

/// Conflict between the configurations of nodes: some have configured a CRDT namespace as durable,
/// others as volatile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DurabilityConflict {
    /// Keyspace (CRDT namespace) that some nodes configure as durable and others as volatile.
    pub keyspace: Keyspace,
    /// True if this node has configured the namespace as durable, false if as volatile.
    pub durable: bool,
    /// Other members that configure the namespace differently: as volatile where this node
    /// configures it as durable, or the reverse.
    pub others: BTreeSet<MemberId>,
    /// True if this node refuses requests for the namespace. It does so when its durability setting
    /// for the namespace differs from that of most members.
    pub is_refused: bool,
}

impl ReplicaStatus {
    /// Builds the status report of a CRDT replica. The caller supplies the replication lag of each
    /// peer.
    pub(crate) fn from_replica(
        replica: &Replica,
        replication_lags: impl Iterator<Item = (MemberId, Lag)>,
    ) -> Self {
        // Count the gap-free ranges of received writes: writes 1-5 and 8-9 make two.
        let range_count = replica.received_writes().ranges().count();

        // The root of the Merkle trie is a digest of all keys and values.
        let digest = replica.map().trie().root();

        let lags = replication_lags.collect();
        Self { status: replica.status(), digest, coverage_runs: range_count, lags }
    }

    fn encode_into(&self, kind: ReplicaKind, writer: &mut Writer) {
        // This is a status report about one replica, so it holds only summaries of the data.
        let Self { status, digest, coverage_runs: received_range_count, lags } = self;
        let is_durable = kind == ReplicaKind::Durable;
        writer.byte(u8::from(is_durable));
        write_status(writer, status);
        writer.raw(&digest.to_be_bytes());
        writer.count(*received_range_count);
        write_list(writer, lags, |writer, (member, lag)| write_lag(writer, *member, lag));
    }

    fn decode_from(reader: &mut Reader) -> Decoded<(ReplicaKind, Self)> {
        let is_durable = read_flag(reader)?;
        let kind = if is_durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
        let status = read_status(reader)?;
        let digest = reader.raw(size_of::<u128>(), "a digest")?;
        let digest = u128::from_be_bytes(digest[..].try_into().expect("16 bytes were read"));
        let coverage_runs = read_count(reader)?;
        let lags = read_map(reader, LAG_BYTES_MIN, "members sorted by id", read_lag)?;
        Ok((kind, Self { status, digest, coverage_runs, lags }))
    }
}

impl PeerStatus {
    /// Builds the status report of a gossip peer. `now_ms` is the current time on the monotonic
    /// clock.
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
            for_ms: read_milliseconds(reader)?,
        })
    }
}

impl CrdtStatus {
    pub(super) fn encode_into(&self, writer: &mut Writer) {
        // Encode a node's status report about its CRDT replicas and its gossip peers.
        write_list(writer, &self.replicas, |writer, (kind, replica)| {
            replica.encode_into(*kind, writer);
        });
        write_list(writer, &self.peers, |writer, peer| peer.encode_into(writer));
        write_list(writer, &self.durability_conflicts, write_conflict);

        // After a restart, the node's clock resumes at this limit, so no timestamp is reused.
        let UnixMillis(timestamp_limit_ms) = self.timestamp_limit;
        writer.unsigned(timestamp_limit_ms);

        // Error counters: writes refused for clock skew, and malformed or lost gossip messages.
        writer.unsigned(self.clock_refusals);
        writer.unsigned(self.malformed);
        writer.unsigned(self.lost);
    }

    pub(super) fn decode_from(reader: &mut Reader) -> Decoded<Self> {
        let replicas = read_replicas(reader)?;
        let peers = read_peers(reader)?;
        let conflicts = read_conflicts(reader)?;
        Ok(Self {
            replicas,
            peers,
            durability_conflicts: conflicts,
            timestamp_limit: UnixMillis(read_milliseconds(reader)?), // Upper limit for write timestamps.
            clock_refusals: read_u64(reader)?, // Writes refused for clock skew.
            malformed: read_u64(reader)?,      // Undecodable gossip messages.
            lost: read_u64(reader)?,           // Dropped gossip messages.
        })
    }
}

fn read_replicas(reader: &mut Reader) -> Decoded<BTreeMap<ReplicaKind, ReplicaStatus>> {
    read_map(reader, REPLICA_BYTES_MIN, "replicas sorted by kind", ReplicaStatus::decode_from)
}

fn read_peers(reader: &mut Reader) -> Decoded<Vec<PeerStatus>> {
    read_list(reader, PEER_BYTES_MIN, "the number of nodes", PeerStatus::decode_from)
}

fn read_conflicts(reader: &mut Reader) -> Decoded<Vec<DurabilityConflict>> {
    read_list(reader, CONFLICT_BYTES_MIN, "the number of namespaces", read_conflict)
}

fn write_status(writer: &mut Writer, status: &Status) {
    let Status { author, epoch: member_list_version, has_joined, is_whole: has_caught_up, .. } =
        *status;
    write_author(writer, author);
    writer.unsigned(member_list_version);
    write_flags(writer, has_joined, has_caught_up);
    write_garbage_collection_status(writer, status);
    write_error_counters(writer, status);
}

fn write_author(writer: &mut Writer, Author { member, incarnation }: Author) {
    // A replica is identified by its member, and a number that grows whenever it loses its data.
    writer.fixed(member.0);
    writer.unsigned(incarnation.0);
}

fn write_garbage_collection_status(writer: &mut Writer, status: &Status) {
    // The members that are blocking the garbage collection of tombstones.
    write_members(writer, &status.blocking);

    // The number of stored keys (registers), of tombstones among them, and of dropped tombstones.
    writer.count(status.registers);
    writer.count(status.tombstones);
    writer.unsigned(status.dropped);
}

fn write_error_counters(writer: &mut Writer, status: &Status) {
    writer.unsigned(status.faults); // Two different values had the same timestamp.
    writer.unsigned(status.from_future); // A timestamp was too far in the future.
    writer.unsigned(status.divergences); // Two replicas differed despite receiving the same writes.
}

fn read_status(reader: &mut Reader) -> Decoded<Status> {
    let replica_id = read_author(reader)?;
    let member_list_version = reader.unsigned("an epoch")?;
    let (has_joined, has_caught_up) = read_flags(reader, "flags of a replica")?;
    let members_blocking_tombstone_removal = read_member_list(reader)?;

    Ok(Status {
        author: replica_id,
        epoch: member_list_version,
        has_joined,
        is_whole: has_caught_up,
        blocking: members_blocking_tombstone_removal,
        registers: read_count(reader)?, // Stored keys, including tombstones.
        tombstones: read_count(reader)?,
        dropped: read_u64(reader)?, // Tombstones removed so far.

        // Error counters.
        faults: read_u64(reader)?,
        from_future: read_u64(reader)?,
        divergences: read_u64(reader)?,
    })
}

fn read_author(reader: &mut Reader) -> Decoded<Author> {
    // A replica is identified by its member, and a number that grows whenever it loses its data.
    let member = read_member(reader)?;
    let incarnation = Incarnation(reader.unsigned("an incarnation")?);
    Ok(Author { member, incarnation })
}

fn write_conflict(writer: &mut Writer, conflict: &DurabilityConflict) {
    let DurabilityConflict { keyspace, durable, others: disagreeing_members, is_refused } =
        conflict;
    writer.bytes(keyspace.as_str().as_bytes());
    write_flags(writer, *durable, *is_refused);
    write_members(writer, disagreeing_members);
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

    // The lag in writes: the member's writes that our replica is missing, and our writes that the
    // member hasn't confirmed.
    let missing_writes = read_u64(reader)?;
    let unconfirmed_writes = read_u64(reader)?;

    // The lag in time: how long we've been out of sync, and how long ago the member last reported
    // which writes it has.
    let out_of_sync_ms = read_milliseconds(reader)?;
    let report_age_ms = read_milliseconds(reader)?;

    Ok((member, Lag::new(missing_writes, unconfirmed_writes, out_of_sync_ms, report_age_ms)))
}

fn write_members<'a>(
    writer: &mut Writer,
    members: impl IntoIterator<Item = &'a MemberId, IntoIter: ExactSizeIterator>,
) {
    write_list(writer, members, |writer, member| writer.fixed(member.0));
}

fn read_u64(reader: &mut Reader) -> Decoded<u64> {
    reader.unsigned("a number")
}

/// Reads a duration or a point in time, in milliseconds.
fn read_milliseconds(reader: &mut Reader) -> Decoded<u64> {
    reader.unsigned("a time")
}

fn read_member_list(reader: &mut Reader) -> Decoded<Vec<MemberId>> {
    read_list(reader, MEMBER_ID_BYTES, "the number of members", read_member)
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
