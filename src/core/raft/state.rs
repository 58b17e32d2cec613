//! State of a member at one log index: the state machine, the configuration and the members. This
//! is the content of a snapshot.
//!
//! One file contains the configuration, the applied index and the state machine, so a crash cannot
//! separate them. A node that starts from a snapshot has exactly the configuration of that index,
//! and reads later changes from the log.
//!
//! Format version 2 (primitives of [`crate::codec`]):
//!
//! ```text
//! "PLIMRS"  format version: byte   cluster: fixed   index   term
//! voters, learners, outgoing voters, next learners: each a count and ids: fixed   auto leave: byte
//! members: count, each: id: fixed, name, address                                  in order of ids
//! log index of the last change that added or removed a member
//! snapshot of the state machine, to the end
//! ```

use std::collections::BTreeMap;
use std::iter;

use bytes::Bytes;
use raft::eraftpb::ConfState;

use super::{ClusterId, Member, RaftId};
use crate::core::kv::{FIRST_FORMAT, StateMachine};
use crate::core::storage::{HardState, SnapshotMeta};
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::limits::REVISION_MAX;

/// Content of a snapshot: the complete state of a member at one log index.
#[derive(Clone, Debug)]
pub(super) struct SnapshotState {
    pub cluster: ClusterId,
    /// Index of the last log entry that this snapshot covers.
    pub index: u64,
    /// Term of the last log entry that this snapshot covers.
    pub term: u64,
    /// Ids of the voters and learners, as raft-rs represents them.
    pub configuration: ConfState,
    /// Names and addresses of the voters and learners.
    pub members: BTreeMap<RaftId, Member>,
    /// Log index of the last change that added or removed a member.
    pub members_changed_at: u64,
    pub machine: StateMachine,
}

impl SnapshotState {
    /// Encodes the state as a snapshot.
    pub fn encode(&self) -> Bytes {
        let length = usize::try_from(self.encoded_len()).expect("a snapshot fits into memory");
        let mut writer = Writer::with_capacity(length);
        writer.raw(&self.encode_header());
        self.machine.encode_snapshot(&mut writer);
        writer.finish()
    }

    /// Returns the size of the encoded snapshot in bytes, without encoding the state machine.
    pub fn encoded_len(&self) -> u64 {
        (self.encode_header().len() + self.machine.snapshot_len()) as u64
    }

    /// Returns the same bytes as [`SnapshotState::encode`], in parts that are encoded on demand.
    pub fn parts(&self) -> impl Iterator<Item = Bytes> {
        iter::once(self.encode_header()).chain(self.machine.snapshot_parts())
    }

    /// Encodes the beginning of a snapshot: the cluster, the log position and the members. The
    /// state machine follows after it.
    fn encode_header(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.raw(MAGIC);
        writer.byte(FORMAT_VERSION);
        // `fixed` writes a fixed-width integer, and `unsigned` writes a varint.
        writer.fixed(self.cluster.0);
        writer.unsigned(self.index);
        writer.unsigned(self.term);

        // Write the members' roles. A membership change in progress also has old voters, future
        // learners, and a flag for whether it completes automatically.
        let configuration = &self.configuration;
        for ids in [
            &configuration.voters,
            &configuration.learners,
            &configuration.voters_outgoing,
            &configuration.learners_next,
        ] {
            write_ids(&mut writer, ids);
        }
        writer.byte(u8::from(configuration.auto_leave));

        writer.count(self.members.len());
        for member in self.members.values() {
            write_member(&mut writer, member);
        }
        writer.unsigned(self.members_changed_at);
        writer.finish()
    }

    /// Decodes a snapshot from the bytes of [`SnapshotState::encode`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let header = Self::decode_header(&mut reader)?;
        Ok(Self { machine: read_state_machine(&mut reader)?, ..header })
    }

    /// Decodes all of a snapshot but its state machine, which stays empty.
    pub fn decode_header(reader: &mut Reader) -> Result<Self, DecodeError> {
        check_magic_and_version(reader)?;

        // Read the cluster id (a fixed-width number), and the index and term of the last log entry
        // that the snapshot covers. The strings name the expected item in error messages.
        let cluster = ClusterId(reader.fixed("a cluster id")?);
        let index = reader.unsigned("an index")?;
        if index > REVISION_MAX {
            return Err(reader.expected("an index"));
        }
        let term = reader.unsigned("a term")?;

        // The configuration holds only the ids of the voters and learners. Their names and
        // addresses follow in the member list.
        let configuration = read_configuration(reader)?;
        let members = read_members(reader)?;
        let members_changed_at = reader.unsigned("the index of the last membership change")?;
        let machine = StateMachine::new(0);
        Ok(Self { cluster, index, term, configuration, members, members_changed_at, machine })
    }

    /// Returns the state with which a new cluster starts.
    pub fn for_new_cluster(
        cluster: ClusterId,
        index: u64,
        term: u64,
        voters: &[Member],
        machine: StateMachine,
    ) -> Self {
        // A new cluster starts from a snapshot, and its log continues after `index` and `term`.
        let members: BTreeMap<_, _> =
            voters.iter().map(|voter| (voter.id, voter.clone())).collect();

        // The raft-rs configuration lists only the ids of the members.
        let voter_ids = members.keys().map(|RaftId(id)| *id).collect();
        let configuration = ConfState { voters: voter_ids, ..ConfState::default() };
        Self { cluster, index, term, configuration, members, members_changed_at: index, machine }
    }

    /// Returns the empty state of a node that has not been added to the cluster yet.
    pub fn before_joining(cluster: ClusterId) -> Self {
        // All values but `cluster` are placeholders, until the leader sends us a snapshot.
        let placeholder_epoch = 0;
        Self {
            cluster,
            index: 0,
            term: 0,
            configuration: ConfState::default(),
            members: BTreeMap::new(),
            members_changed_at: 0,
            machine: StateMachine::new(placeholder_epoch),
        }
    }

    /// Returns true if the given node is the only member of the cluster.
    pub fn is_single_node_cluster_of(&self, id: RaftId) -> bool {
        let is_only_voter = self.configuration.voters == [id.0];
        let is_changing_voters = !self.configuration.voters_outgoing.is_empty();
        is_only_voter && !is_changing_voters && self.members.len() == 1
    }

    /// Returns the term, vote and commit index with which a node starts from this snapshot.
    pub const fn initial_hard_state(&self) -> HardState {
        // The node has not voted yet, and everything in a snapshot is committed.
        HardState { term: self.term, vote: raft::INVALID_ID, commit: self.index }
    }

    /// Returns the index and term of the last log entry that this state includes.
    pub fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { index: self.index, term: self.term }
    }
}

/// Returns the snapshot from which all founding members of a new cluster start.
///
/// The snapshot lists the founders as voters, and has an empty state machine whose clock starts at
/// `start_time`.
///
/// `epoch` must be random. Every version of a key contains it, so that two clusters never issue the
/// same version.
///
/// # Panics
/// Panics if `founders` is empty.
#[must_use]
pub fn first_snapshot(
    cluster: ClusterId,
    epoch: u64,
    start_time: UnixMillis,
    founders: &[Member],
) -> (SnapshotMeta, Bytes) {
    first_snapshot_at(0, cluster, epoch, start_time, founders)
}

/// Works like [`first_snapshot`], for a cluster whose first change follows `revision`.
pub(super) fn first_snapshot_at(
    revision: u64,
    cluster: ClusterId,
    epoch: u64,
    start_time: UnixMillis,
    founders: &[Member],
) -> (SnapshotMeta, Bytes) {
    // The founders may run different releases, and must all build the same bytes.
    let mut machine = StateMachine::with_log_time(epoch, start_time).in_older_format(FIRST_FORMAT);
    machine.skip_to_revision(revision);
    first_snapshot_of(machine, cluster, founders)
}

/// Returns the snapshot from which a cluster starts with this state machine.
///
/// With a new state machine, a test begins where the first leader has switched the format.
///
/// # Panics
/// Panics if `founders` is empty.
#[doc(hidden)]
#[must_use]
pub fn first_snapshot_of(
    machine: StateMachine,
    cluster: ClusterId,
    founders: &[Member],
) -> (SnapshotMeta, Bytes) {
    assert!(!founders.is_empty(), "a cluster needs at least one founding member");
    let state = SnapshotState::for_new_cluster(cluster, FIRST_INDEX, FIRST_TERM, founders, machine);
    (state.meta(), state.encode())
}

fn check_magic_and_version(reader: &mut Reader) -> Result<(), DecodeError> {
    let has_magic = reader.raw(MAGIC.len(), "a snapshot of a member")? == MAGIC;
    if !has_magic || reader.byte("a format version")? != FORMAT_VERSION {
        return Err(reader.expected("a snapshot of this format version"));
    }
    Ok(())
}

fn read_flag(reader: &mut Reader) -> Result<bool, DecodeError> {
    // The string names the expected item in the error message.
    Ok(reader.byte("a flag")? == 1)
}

fn read_configuration(reader: &mut Reader) -> Result<ConfState, DecodeError> {
    Ok(ConfState {
        voters: read_ids(reader)?,
        learners: read_ids(reader)?,
        // While a membership change is in progress, this lists the voters from before the change.
        voters_outgoing: read_ids(reader)?,
        // This lists the voters that become learners when the change completes.
        learners_next: read_ids(reader)?,
        // If true, the leader completes the change automatically.
        auto_leave: read_flag(reader)?,
        ..ConfState::default()
    })
}

fn read_members(reader: &mut Reader) -> Result<BTreeMap<RaftId, Member>, DecodeError> {
    // The minimum size of a member lets the reader reject a count that the input cannot hold.
    let count = reader.count(MEMBER_BYTES_MIN, "the number of members")?;
    let mut members = BTreeMap::new();
    for _ in 0..count {
        let member = read_member(reader)?;
        members.insert(member.id, member);
    }
    Ok(members)
}

fn read_state_machine(reader: &mut Reader) -> Result<StateMachine, DecodeError> {
    // The encoded state machine has no length prefix, and extends to the end of the input.
    let bytes = reader.raw(reader.remaining(), "the machine")?;
    StateMachine::from_snapshot(bytes)
}

fn write_ids(writer: &mut Writer, ids: &[u64]) {
    // raft-rs returns the ids in any order. Equal states must have equal bytes.
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    writer.count(ids.len());
    for id in ids {
        writer.fixed(id);
    }
}

fn read_ids(reader: &mut Reader) -> Result<Vec<u64>, DecodeError> {
    let count = reader.count(size_of::<u64>(), "the number of ids")?;
    (0..count).map(|_| RaftId::read(reader).map(|id| id.0)).collect()
}

pub(crate) fn write_member(writer: &mut Writer, member: &Member) {
    writer.fixed(member.id.0);
    writer.bytes(member.name.as_bytes());
    writer.bytes(member.address.as_bytes());
}

pub(crate) fn read_member(reader: &mut Reader) -> Result<Member, DecodeError> {
    let id = RaftId::read(reader)?;
    let name = reader.text("a member's name")?;
    let address = reader.text("a member's address")?;
    Ok(Member { id, name, address })
}

const MAGIC: &[u8] = b"PLIMRS";
const FORMAT_VERSION: u8 = 2;
/// Minimum encoded size of a member, in bytes.
pub(crate) const MEMBER_BYTES_MIN: usize = 10;
/// Log index of the snapshot from which a new cluster starts.
pub(crate) const FIRST_INDEX: u64 = 1;
pub(super) const FIRST_TERM: u64 = 1;
