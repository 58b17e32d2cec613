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

use std::collections::{BTreeMap, BTreeSet};

use super::{read_flag, read_map, read_set, read_size, read_text};
use crate::clock::UnixMillis;
use crate::codec::{DecodeError, Reader, Writer};
use crate::crdt::{Author, Incarnation, MemberId, Replica, Status};
use crate::gossip::{KnownPeer, Lag, ReplicaKind};
use crate::keyspace::Keyspace;

// Minimum encoded sizes, in bytes.
const SPACE_BYTES_MIN: usize = 31;
const SIGHT_BYTES_MIN: usize = 10;
const DISPUTE_BYTES_MIN: usize = 3;
const LAG_BYTES_MIN: usize = 12;

/// Status of a node's replicas and of gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CrdtStatus {
    /// Replicas that have started.
    pub spaces: BTreeMap<ReplicaKind, ReplicaStatus>,
    /// Other nodes that gossip has found since the start, ordered by id.
    pub sights: Vec<PeerStatus>,
    /// Namespaces for which nodes have different values of `durable`.
    pub disputes: Vec<DurabilityConflict>,
    /// End of the timestamps that this node has reserved for its writes. This is saved on disk, and
    /// the clock continues there after a restart, so that no timestamp repeats.
    pub reserved: UnixMillis,
    /// Number of writes rejected because clocks differ too much.
    pub clock_refusals: u64,
    /// Number of gossip messages that could not be decoded.
    pub malformed: u64,
    /// Number of gossip messages dropped because the queue was full.
    pub lost: u64,
}

/// Status of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// State and counters of the replica.
    pub status: Status,
    /// Hash of all keys and values. Replicas with equal content have equal hashes.
    pub digest: u128,
    /// Number of ranges into which the received writes fall. Each member numbers its writes, and
    /// every missing write splits a range, so the number is small if nothing is missing.
    pub coverage_runs: usize,
    /// Comparison of this replica with those of the other members: how many writes one of the two
    /// lacks, and for how long. Contains only members that have reported their writes.
    pub lags: BTreeMap<MemberId, Lag>,
}

/// Status of another node, as gossip last saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Id of the node.
    pub member: MemberId,
    /// Address that the node published.
    pub address: String,
    /// False if the node has not responded for some seconds.
    pub is_up: bool,
    /// Time since the last change of `is_up`, in milliseconds.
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
    /// Members that have configured the opposite of this node: volatile instead of durable, or
    /// durable instead of volatile.
    pub others: BTreeSet<MemberId>,
    /// True if this node rejects calls on the namespace, because the majority of the members has
    /// configured the opposite.
    pub is_refused: bool,
}

impl ReplicaStatus {
    /// Returns the status of a replica. `lags` compares it with each other member.
    pub(crate) fn of(replica: &Replica, lags: impl Iterator<Item = (MemberId, Lag)>) -> Self {
        Self {
            status: replica.status(),
            digest: replica.map().trie().root(),
            coverage_runs: replica.coverage().ranges().count(),
            lags: lags.collect(),
        }
    }

    fn write(&self, space: ReplicaKind, writer: &mut Writer) {
        // A node has two CRDT replicas, a durable and a volatile one. A replica has joined when it
        // accepts reads and writes. It is whole when it has fetched missing data from all members.
        let status = &self.status;
        writer.byte(u8::from(space == ReplicaKind::Durable));
        writer.fixed(status.author.member.0);
        writer.unsigned(status.author.incarnation.0);
        writer.unsigned(status.epoch);
        write_flags(writer, status.has_joined, status.is_whole);

        // The blocking members may not know of all deletes yet. Until they do, deleted keys stay in
        // memory.
        write_members(writer, status.blocking.iter());

        // Numbers of all keys and of deleted keys in memory, and of deleted keys that were removed.
        writer.count(status.registers);
        writer.count(status.tombstones);
        writer.unsigned(status.dropped);
        // Merges of different values with the same timestamp.
        writer.unsigned(status.faults);
        // Rejected writes whose timestamp is in the future.
        writer.unsigned(status.from_future);
        // Comparisons with a replica that had the same writes, but other values.
        writer.unsigned(status.divergences);

        // A hash of the content, and the number of ranges into which the received writes fall. This
        // number is small if no write is missing.
        writer.raw(&self.digest.to_be_bytes());
        writer.count(self.coverage_runs);

        // Comparison with each other member.
        writer.count(self.lags.len());
        for (member, lag) in &self.lags {
            writer.fixed(member.0);
            // Numbers of writes that only the other member has, and that only this node has.
            writer.unsigned(lag.missing);
            writer.unsigned(lag.unconfirmed);
            // Time since both had the same writes, and since the last report of the other member.
            writer.unsigned(lag.apart_ms);
            writer.unsigned(lag.told_ms);
        }
    }

    fn read(reader: &mut Reader) -> Result<(ReplicaKind, Self), DecodeError> {
        // A node has two CRDT replicas, a durable and a volatile one. A replica has joined when it
        // accepts reads and writes. It is whole when it has fetched missing data from all members.
        let is_durable = read_flag(reader)?;
        let space = if is_durable { ReplicaKind::Durable } else { ReplicaKind::Volatile };
        let member = read_member(reader)?;
        // The incarnation increases when the member restarts after losing data, the epoch when the
        // member list changes.
        let incarnation = Incarnation(reader.unsigned("an incarnation")?);
        let epoch = reader.unsigned("an epoch")?;
        let (has_joined, is_whole) = read_flags(reader, "flags of a replica")?;

        let status = Status {
            author: Author { member, incarnation },
            epoch,
            has_joined,
            is_whole,
            // Members that may not know of all deletes yet, so that deleted keys stay in memory.
            blocking: read_members(reader)?,
            // Numbers of all keys and of deleted keys in memory.
            registers: read_size(reader)?,
            tombstones: read_size(reader)?,
            // Number of deleted keys that were removed from memory.
            dropped: reader.unsigned("a number")?,
            // Number of merges of different values with the same timestamp.
            faults: reader.unsigned("a number")?,
            // Number of rejected writes from the future.
            from_future: reader.unsigned("a number")?,
            // Number of times that another replica had the same writes, but other values.
            divergences: reader.unsigned("a number")?,
        };

        // The digest is a hash of the content. `lags` compares the replica with the other members.
        let digest = reader.raw(16, "a digest")?;
        let digest = u128::from_be_bytes(digest[..].try_into().expect("16 bytes were read"));
        // Number of ranges into which the received writes fall. Missing writes split them.
        let coverage_runs = read_size(reader)?;
        let lags = read_map(reader, LAG_BYTES_MIN, "members in order", read_lag)?;
        Ok((space, Self { status, digest, coverage_runs, lags }))
    }
}

impl PeerStatus {
    /// Returns the status of another node. `now_ms` is the current time of the monotonic clock.
    pub(crate) fn of(sight: &KnownPeer, now_ms: u64) -> Self {
        Self {
            member: sight.peer.id,
            address: sight.peer.address.to_string(),
            is_up: sight.is_up,
            for_ms: now_ms.saturating_sub(sight.since_ms),
        }
    }

    fn write(&self, writer: &mut Writer) {
        writer.fixed(self.member.0);
        writer.bytes(self.address.as_bytes());
        writer.byte(u8::from(self.is_up));
        writer.unsigned(self.for_ms);
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            member: read_member(reader)?,
            address: read_text(reader, "an address")?,
            is_up: read_flag(reader)?,
            for_ms: reader.unsigned("a time")?,
        })
    }
}

impl CrdtStatus {
    /// Encodes the status of a node's CRDT replicas and of gossip, for a response to a client.
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.count(self.spaces.len());
        for (space, figures) in &self.spaces {
            figures.write(*space, writer);
        }
        // The other nodes that gossip has found.
        writer.count(self.sights.len());
        for node in &self.sights {
            node.write(writer);
        }
        // CRDT namespaces that some nodes have configured as durable and others as volatile.
        writer.count(self.disputes.len());
        for dispute in &self.disputes {
            write_dispute(writer, dispute);
        }

        // The time up to which this node may create timestamps for its writes.
        writer.unsigned(self.reserved.0);
        // Numbers of writes rejected because of wrong clocks, and of gossip messages that could not
        // be decoded, or were dropped from a full queue.
        writer.unsigned(self.clock_refusals);
        writer.unsigned(self.malformed);
        writer.unsigned(self.lost);
    }

    /// Decodes the status of a node's CRDT replicas and of gossip. Rejects every encoding that
    /// [`CrdtStatus::write`] would not create.
    pub(super) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let spaces = read_map(reader, SPACE_BYTES_MIN, "replicas in order", ReplicaStatus::read)?;
        let mut other_nodes = Vec::new();
        for _ in 0..reader.count(SIGHT_BYTES_MIN, "the number of nodes")? {
            other_nodes.push(PeerStatus::read(reader)?);
        }
        // CRDT namespaces that some nodes have configured as durable and others as volatile.
        let mut disputes = Vec::new();
        for _ in 0..reader.count(DISPUTE_BYTES_MIN, "the number of namespaces")? {
            disputes.push(read_dispute(reader)?);
        }

        Ok(Self {
            spaces,
            sights: other_nodes,
            disputes,
            // The time up to which this node may create timestamps for its writes.
            reserved: UnixMillis(reader.unsigned("a time")?),
            // Numbers of writes rejected because of wrong clocks, and of gossip messages that could
            // not be decoded, or were dropped from a full queue.
            clock_refusals: reader.unsigned("a number")?,
            malformed: reader.unsigned("a number")?,
            lost: reader.unsigned("a number")?,
        })
    }
}

fn write_dispute(writer: &mut Writer, dispute: &DurabilityConflict) {
    writer.bytes(dispute.keyspace.as_str().as_bytes());
    write_flags(writer, dispute.durable, dispute.is_refused);
    write_members(writer, dispute.others.iter());
}

fn read_dispute(reader: &mut Reader) -> Result<DurabilityConflict, DecodeError> {
    // In a dispute, this node has configured a CRDT namespace as durable and the other members as
    // volatile, or the other way round. The majority decides. If it is against this node, the node
    // refuses all calls on the namespace.
    let name = read_text(reader, "a namespace")?;
    let keyspace = Keyspace::new(&name).map_err(|_| reader.expected("a namespace"))?;
    let (durable, is_refused) = read_flags(reader, "flags of a namespace")?;
    let others = read_set(reader, "members in order", read_member)?;
    Ok(DurabilityConflict { keyspace, durable, others, is_refused })
}

/// Reads the id of another member, with the comparison of its replica and that of this node.
fn read_lag(reader: &mut Reader) -> Result<(MemberId, Lag), DecodeError> {
    let member = read_member(reader)?;
    let lag = Lag {
        // Numbers of writes that only the other member has, and that only this node has.
        missing: reader.unsigned("a number")?,
        unconfirmed: reader.unsigned("a number")?,
        // Time since both had the same writes, and since the last report of the other member.
        apart_ms: reader.unsigned("a time")?,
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

fn read_members(reader: &mut Reader) -> Result<Vec<MemberId>, DecodeError> {
    let mut members = Vec::new();
    for _ in 0..reader.count(size_of::<u64>(), "the number of members")? {
        members.push(read_member(reader)?);
    }
    Ok(members)
}

fn read_member(reader: &mut Reader) -> Result<MemberId, DecodeError> {
    reader.fixed("a member").map(MemberId)
}

/// Writes two flags into one byte, the first one into the lowest bit.
fn write_flags(writer: &mut Writer, first: bool, second: bool) {
    writer.byte(u8::from(first) + 2 * u8::from(second));
}

/// Reads two flags from one byte. `what` describes them in the error.
fn read_flags(reader: &mut Reader, what: &'static str) -> Result<(bool, bool), DecodeError> {
    let flags = reader.byte(what)?;
    if flags > 3 {
        return Err(reader.expected(what));
    }
    Ok((flags & 1 != 0, flags & 2 != 0))
}
