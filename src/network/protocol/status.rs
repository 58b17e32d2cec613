//! Status of a node, as a node sends it to clients.
//!
//! ```text
//! name, phase: byte, then
//!     0 waiting for other nodes     number of nodes found
//!     1 voting on the members       number of nodes that agree
//!     2 nodes disagree
//!     3 joining a cluster           cluster: fixed, a member of it
//!     4 member
//!         cluster: fixed, id: fixed
//!         role: byte (follower, pre-candidate, candidate, leader)
//!         term, vote and leader: each 0, or 1 and id: fixed
//!         commit, applied, first index, last index
//!         voters, outgoing voters, learners: each a count and ids: fixed
//!         clock unresolved: byte, unsynced steps, waiting requests, removed: byte
//!         members: count, each: id: fixed, name, address
//!         digest: text, revision, entries, wall clock (ms), log time (ms)
//!         roles of the members: count, each: id: fixed, byte (voter, standby, learner),
//!             failure domain: text, or empty, time unreachable (ms): 0, or 1 and the number
//!         problem that the node waits for: text, or empty
//! ```
//!
//! Ids, members and roles are sorted by id. Then follows the status of the CRDT replicas: 0, or 1
//! and the fields that `replica_status` describes.

use std::collections::BTreeMap;

use super::{
    CrdtStatus, Decoded, read_count, read_flag, read_map, read_optional, read_set, write_list,
};
use crate::core::raft::{
    BootstrapStatus, ClusterId, MEMBER_BYTES_MIN, Member, RaftId, Role, Status, read_member,
    write_member,
};
use crate::core::types::codec::{Reader, Writer};

/// Minimum size of one encoded `MemberState` with its member id, in bytes.
const MEMBER_STATE_BYTES_MIN: usize = 11;

const PHASE_WAITING: u8 = 0;
const PHASE_PLEDGED: u8 = 1;
const PHASE_SPLIT: u8 = 2;
const PHASE_JOIN: u8 = 3;
const PHASE_MEMBER: u8 = 4;

const ROLE_FOLLOWER: u8 = 0;
const ROLE_PRE_CANDIDATE: u8 = 1;
const ROLE_CANDIDATE: u8 = 2;
const ROLE_LEADER: u8 = 3;

const MEMBER_VOTER: u8 = 0;
const MEMBER_STANDBY: u8 = 1;
const MEMBER_LEARNER: u8 = 2;

/// Status of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Name of the node.
    pub name: String,
    /// Phase of the node: still bootstrapping, or part of a cluster.
    pub phase: Phase,
    /// Status of CRDT replication, or None if the node has stopped replicating CRDTs.
    pub crdt: Option<Box<CrdtStatus>>,
}

/// Whether a node belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The node is not in a cluster yet. It is founding a new one with other nodes or, despite the
    /// variant's name, joining an existing one.
    Founding(BootstrapStatus),
    /// The node belongs to a cluster and runs Raft.
    ///
    /// A joining node already reports `Member` before the leader has added it to the member list.
    Member(Box<MemberStatus>),
}

/// Status that a cluster member reports about itself: Raft state, membership and stored data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Id of the cluster that the member belongs to.
    pub cluster: ClusterId,
    /// Status of the Raft node.
    pub raft: Status,
    /// Members of the cluster, as of the last log entry that this node has applied.
    pub members: BTreeMap<RaftId, Member>,
    /// Digest of the state machine. Members with the same applied index have the same digest.
    pub digest: String,
    /// Revision of the state machine: the number of commands that have changed its keys.
    pub revision: u64,
    /// Number of entries in the state machine.
    pub entries: usize,
    /// Wall clock of the member, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// Greatest timestamp of all applied commands, in milliseconds since the Unix epoch.
    ///
    /// The state machine uses this time to expire keys.
    pub log_time_ms: u64,
    /// Standing of each cluster member as this node sees it: the member's role, and whether it is
    /// reachable.
    pub member_states: BTreeMap<RaftId, MemberState>,
    /// Description of what a blocked membership change is waiting for, or None if nothing is
    /// blocked.
    ///
    /// The change may be this node's own request to join. A sole member that refuses calls gives
    /// its reason here. What the CRDT replicas wait for comes last.
    pub waits_for: Option<String>,
}

/// Reason why a sole member refuses calls. Clients of other releases recognize its first two words.
pub(crate) const MET_ANOTHER_CLUSTER: &str = "another cluster has the same secret, so this node, \
    the only member of its own, refuses calls; to join the other cluster, stop this node, empty its \
    data folder and name a member in cluster.membership.join_addrs; to keep this node's data \
    instead, stop the other nodes and restart this one";

impl MemberStatus {
    // Reasons why the CRDT replicas keep a node unready. Clients of other releases recognize the texts.
    pub(crate) const COPIES_REPLICAS: &str = "the node has yet to copy the data of the CRDT stores";
    pub(crate) const PASSES_WRITES_ON: &str = "the node passes its CRDT writes on, and then stops";

    pub(crate) const AWAITS_VOTE: &str = "the node has yet to get its vote";
    pub(crate) const DISK_HANGS: &str = "the disk of the node does not respond";

    /// Returns the state of the CRDT replicas in one word, if they keep the node from being ready.
    #[cfg(feature = "grpc")]
    pub(crate) fn unready_replicas(&self) -> Option<&'static str> {
        let why = self.waits_for.as_ref()?;
        let states = [(Self::COPIES_REPLICAS, "copying"), (Self::PASSES_WRITES_ON, "stopping")];
        states.into_iter().find(|(reason, _)| why.ends_with(reason)).map(|(_, state)| state)
    }

    /// Returns true if the node is a sole member that has met another cluster.
    pub(crate) fn refuses_calls(&self) -> bool {
        self.waits_for.as_ref().is_some_and(|why| why.starts_with("another cluster "))
    }
}

/// Role and reachability of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberState {
    /// Role of the member in Raft: voter, standby (a non-voter that may be promoted), or
    /// learner (never votes).
    pub role: MemberRole,
    /// Failure domain of the member, such as its data center. None if it has none, or if this node
    /// does not know it yet.
    pub failure_domain: Option<String>,
    /// Time for which the member has been unreachable, in milliseconds. None if it is reachable.
    ///
    /// On the leader, a member is unreachable if neither Raft nor gossip reaches it. Other nodes
    /// rely on gossip alone.
    pub unreachable_ms: Option<u64>,
}

impl MemberState {
    pub(crate) const fn new(
        role: MemberRole,
        failure_domain: Option<String>,
        unreachable_ms: Option<u64>,
    ) -> Self {
        Self { role, failure_domain, unreachable_ms }
    }
}

/// Role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    /// The member replicates the log and votes in Raft elections.
    Voter,
    /// The member replicates the log without voting, and may be promoted to voter.
    Standby,
    /// The member replicates the log and never votes.
    Learner,
}

impl MemberRole {
    /// Returns the name of the role.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Standby => "standby",
            Self::Learner => "learner",
        }
    }
}

pub(super) fn encode_into(writer: &mut Writer, status: &NodeStatus) {
    writer.bytes(status.name.as_bytes());
    match &status.phase {
        // The node is still creating or joining a cluster.
        Phase::Founding(bootstrap) => write_bootstrap_status(writer, bootstrap),
        Phase::Member(member) => {
            writer.byte(PHASE_MEMBER);
            write_member_status(writer, member);
        }
    }

    writer.optional_with(status.crdt.as_deref(), |writer, crdt| crdt.encode_into(writer));
}

fn write_bootstrap_status(writer: &mut Writer, bootstrap: &BootstrapStatus) {
    match bootstrap {
        BootstrapStatus::Waiting { seen: nodes_found } => {
            writer.byte(PHASE_WAITING);
            writer.count(*nodes_found);
        }
        BootstrapStatus::Pledged { agreed: nodes_agreeing_on_new_cluster } => {
            writer.byte(PHASE_PLEDGED);
            writer.count(*nodes_agreeing_on_new_cluster);
        }
        BootstrapStatus::Split => writer.byte(PHASE_SPLIT),
        BootstrapStatus::Join { cluster, via: contact_member } => {
            writer.byte(PHASE_JOIN);
            writer.fixed(cluster.0);
            write_member(writer, contact_member);
        }
    }
}

pub(super) fn decode_from(reader: &mut Reader) -> Decoded<NodeStatus> {
    let name = reader.text("a name")?;
    let phase = match reader.byte("a phase")? {
        PHASE_MEMBER => Phase::Member(Box::new(read_member_status(reader)?)),
        // In all other phases, the node is still creating or joining a cluster.
        phase_byte => Phase::Founding(read_bootstrap_status(phase_byte, reader)?),
    };
    let crdt = read_optional(reader, CrdtStatus::decode_from)?.map(Box::new);
    Ok(NodeStatus { name, phase, crdt })
}

fn read_bootstrap_status(phase_byte: u8, reader: &mut Reader) -> Decoded<BootstrapStatus> {
    // Both counts are numbers of nodes: those seen so far, and those that agree on a new cluster.
    Ok(match phase_byte {
        PHASE_WAITING => BootstrapStatus::Waiting { seen: read_count(reader)? },
        PHASE_PLEDGED => BootstrapStatus::Pledged { agreed: read_count(reader)? },
        PHASE_SPLIT => BootstrapStatus::Split,
        PHASE_JOIN => BootstrapStatus::Join {
            cluster: ClusterId(reader.fixed("a cluster id")?),
            via: read_member(reader)?,
        },
        _ => return Err(reader.expected("a phase")),
    })
}

fn write_member_status(writer: &mut Writer, status: &MemberStatus) {
    let ClusterId(cluster_id) = status.cluster;
    writer.fixed(cluster_id);
    write_raft_status(writer, &status.raft);
    write_list(writer, status.members.values(), write_member);

    // A summary of the state machine.
    writer.bytes(status.digest.as_bytes());
    writer.unsigned(status.revision);
    writer.count(status.entries);

    writer.unsigned(status.wall_ms);
    writer.unsigned(status.log_time_ms); // The latest timestamp in the applied log.

    let MemberStatus { member_states, waits_for: membership_change_blocker, .. } = status;
    write_list(writer, member_states, |writer, (id, state)| write_member_state(writer, *id, state));
    write_optional_text(writer, membership_change_blocker.as_deref());
}

fn write_member_state(writer: &mut Writer, id: RaftId, state: &MemberState) {
    writer.fixed(id.0);
    writer.byte(match state.role {
        MemberRole::Voter => MEMBER_VOTER,
        MemberRole::Standby => MEMBER_STANDBY,
        MemberRole::Learner => MEMBER_LEARNER,
    });
    write_optional_text(writer, state.failure_domain.as_deref());
    writer.optional(state.unreachable_ms);
}

fn write_raft_status(writer: &mut Writer, raft: &Status) {
    writer.fixed(raft.id.0);
    writer.byte(match raft.role {
        Role::Follower => ROLE_FOLLOWER,
        Role::PreCandidate => ROLE_PRE_CANDIDATE,
        Role::Candidate => ROLE_CANDIDATE,
        Role::Leader => ROLE_LEADER,
    });
    writer.unsigned(raft.term);

    for id in [raft.vote, raft.leader] {
        writer.optional_with(id, |writer, id| writer.fixed(id.0));
    }
    for index in [raft.commit, raft.applied, raft.first_index, raft.last_index] {
        writer.unsigned(index);
    }
    // `outgoing` holds the old voters during a membership change.
    for ids in [&raft.voters, &raft.outgoing, &raft.learners] {
        writer.count(ids.len());
        for id in ids {
            writer.fixed(id.0);
        }
    }

    writer.byte(u8::from(raft.was_elected_while_clocks_disagreed)); // A warning that the voters' clocks disagree.
    writer.count(raft.unsynced); // Batches that wait for a disk sync.
    writer.count(raft.waiting); // Client requests that wait for a response.
    writer.byte(u8::from(raft.is_removed));
}

/// Encodes an optional text. None is encoded as the empty text, so `Some` must not be empty.
fn write_optional_text(writer: &mut Writer, text: Option<&str>) {
    writer.bytes(text.unwrap_or_default().as_bytes());
}

fn read_member_status(reader: &mut Reader) -> Decoded<MemberStatus> {
    // The string arguments describe the expected field, for error messages.
    let cluster = ClusterId(reader.fixed("a cluster id")?);
    let raft = read_raft_status(reader)?;
    let members = read_map(reader, MEMBER_BYTES_MIN, "members sorted by id", |reader| {
        let member = read_member(reader)?;
        Ok((member.id, member))
    })?;

    Ok(MemberStatus {
        cluster,
        raft,
        members,

        // A summary of the state machine.
        digest: reader.text("a digest")?,
        revision: reader.unsigned("a revision")?,
        entries: read_count(reader)?,

        wall_ms: reader.unsigned("a wall clock")?,
        log_time_ms: reader.unsigned("a log time")?,

        member_states: read_member_states(reader)?,
        // The problem that blocks a membership change, if any.
        waits_for: read_optional_text(reader, "a problem")?,
    })
}

fn read_member_states(reader: &mut Reader) -> Decoded<BTreeMap<RaftId, MemberState>> {
    read_map(reader, MEMBER_STATE_BYTES_MIN, "member states sorted by id", read_member_state)
}

fn read_raft_status(reader: &mut Reader) -> Decoded<Status> {
    Ok(Status {
        id: RaftId::read(reader)?,
        role: match reader.byte("a role")? {
            ROLE_FOLLOWER => Role::Follower,
            ROLE_PRE_CANDIDATE => Role::PreCandidate,
            ROLE_CANDIDATE => Role::Candidate,
            ROLE_LEADER => Role::Leader,
            _ => return Err(reader.expected("a role")),
        },
        term: reader.unsigned("a term")?,
        vote: read_optional_id(reader)?,
        leader: read_optional_id(reader)?,
        commit: reader.unsigned("an index")?,
        applied: reader.unsigned("an index")?,
        first_index: reader.unsigned("an index")?,
        last_index: reader.unsigned("an index")?,

        // During a membership change, `voters` are the new voters and `outgoing` the old ones.
        voters: read_set(reader, "sorted ids", RaftId::read)?,
        outgoing: read_set(reader, "sorted ids", RaftId::read)?,
        learners: read_set(reader, "sorted ids", RaftId::read)?,

        was_elected_while_clocks_disagreed: read_flag(reader)?, // A warning that the voters' clocks disagree.
        unsynced: read_count(reader)?, // Batches that wait for a disk sync.
        waiting: read_count(reader)?,  // Client requests that wait for a response.
        is_removed: read_flag(reader)?,
    })
}

/// Reads the id of a member, with its role and reachability.
fn read_member_state(reader: &mut Reader) -> Decoded<(RaftId, MemberState)> {
    let id = RaftId::read(reader)?;
    let role = match reader.byte("a role")? {
        MEMBER_VOTER => MemberRole::Voter,
        MEMBER_STANDBY => MemberRole::Standby,
        MEMBER_LEARNER => MemberRole::Learner,
        _ => return Err(reader.expected("a role")),
    };
    let failure_domain = read_optional_text(reader, "a failure domain")?;
    let unreachable_ms = reader.optional("a duration")?;
    Ok((id, MemberState::new(role, failure_domain, unreachable_ms)))
}

/// Decodes an optional string. The empty string means None.
///
/// `what` is the name of the field, for use in error messages.
fn read_optional_text(reader: &mut Reader, what: &'static str) -> Decoded<Option<String>> {
    let text = reader.text(what)?;
    Ok(if text.is_empty() { None } else { Some(text) })
}

fn read_optional_id(reader: &mut Reader) -> Decoded<Option<RaftId>> {
    read_optional(reader, RaftId::read)
}
