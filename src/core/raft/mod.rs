//! Raft engine: a replicated key-value store that is linearizable, exactly-once and durable. It
//! does no IO.
//!
//! [`Node`] is one member of a cluster. It wraps raft-rs's `RawNode` and adds the log in memory,
//! the state machine, client requests, log time, snapshots and membership changes. A *driver*
//! passes time, messages and requests to the `handle_*` methods, and carries out what the `poll_*`
//! methods return. In production the driver uses sockets and files; in the simulator it uses
//! virtual ones. A node never reads a clock, blocks or opens a file, and its random numbers come
//! from a seed.
//!
//! # Duties of the driver
//! 1. Before [`Node::new`], increment the node's *incarnation* ([`Identity::start`]) and make the
//!    identity durable.
//! 2. After every `handle_*` call, call every `poll_*` method until it returns None, in any order.
//! 3. Call [`Node::handle_tick`] once in every `tick_ms` of monotonic time.
//! 4. Send messages from [`Node::poll_transmit`] at any time: the node holds a message back until
//!    the state it depends on is durable. Messages may be lost, duplicated, reordered or delayed.
//! 5. Carry out the writes from [`Node::poll_disk_write`] in their order and make them durable, the
//!    snapshot of a write first. Then call [`Node::handle_persisted`] with the number of the last
//!    durable write. One sync may cover several writes.
//! 6. If a write or sync fails, call [`Node::handle_storage_error`], which stops the node. Never
//!    retry: after a failed sync, the content of the disk is unknown.
//! 7. Encode and save the snapshot from [`Node::poll_snapshot`], and report it with
//!    [`Node::handle_snapshot_saved`]. That method returns how far the log on disk may be
//!    compacted. The snapshot is a copy of the state, so another thread can encode it while further
//!    entries are written.
//! 8. Treat a [`Success::Read`] as valid for the state machine as it is when the response is
//!    polled.
//! 9. If this module panics, drop the node with its unsent messages and the writes that have not
//!    begun. To the cluster, that is a crash. The node asserts its invariants, and the panic of a
//!    broken one names it. That is a bug, so report it, and leave the restart to an operator.
//!
//! # Guarantees
//! - **A node sends a message only after the state it depends on is durable.** After a change of
//!   term or vote, or a committed change of members, every message waits until that change is
//!   durable. This includes the leader's messages. A follower acknowledges entries only after they
//!   are durable.
//! - **A write is applied once.** Its command carries the number of a client session. The node may
//!   propose the command again after a change of leader; the state machine then returns the stored
//!   reply. The node responds when it applies the command itself, and recognizes the command by its
//!   origin.
//! - **A read sees every write that was acknowledged before the read began.** A quorum confirms the
//!   leader after the read began ([`raft::ReadOnlyOption::Safe`]), under a context that no node has
//!   used before, not even before a restart. The node then applies the log up to the confirmed
//!   index.
//! - **Time is an input of the log.** Only the leader stamps commands. Its stamps start at a time
//!   on which the clocks of a majority agree. No node reads a clock while it applies commands.
//!
//! This module does not choose the members (`crate::node` does), does not retry after a
//! deadline (the client does, under the same session number), and has no lease reads or stale
//! reads.

mod bootstrap;
mod client;
mod clock;
#[doc(hidden)]
pub mod disk;
mod identity;
#[cfg(feature = "node")]
pub(crate) mod lineage;
mod log;
#[doc(hidden)]
pub mod log_time;
mod message;
mod node;
mod options;
pub(crate) mod quota;
mod recovery;
mod request;
#[cfg(feature = "cli")]
pub(crate) mod salvage;
#[cfg(feature = "node")]
pub(crate) mod sole_member;
mod state;
#[doc(hidden)]
pub mod steps;
#[cfg(feature = "node")]
pub(crate) mod trailing;
mod wire;

use std::fmt;

use crate::core::types::codec::{DecodeError, Reader};

pub use crate::core::types::clock::Now;
#[doc(hidden)]
pub use bootstrap::BootstrapWrite;
pub use bootstrap::{Bootstrap, BootstrapStatus, Hello};
pub use client::ClientSession;
pub use identity::{BootstrapAgreement, Identity};
pub use log::Log;
pub use message::{Body, Envelope, ForwardRejection, SnapshotId};
pub use node::{
    DiskWrite, MemberActivity, Node, Role, SavedSnapshot, SnapshotJob, StartError, StateChange,
    Status,
};
pub use options::Options;
#[cfg(feature = "node")]
pub(crate) use quota::Quota;
pub use recovery::{Recovery, force_new_cluster, load_single_node_state, own_member, restore};
#[cfg(feature = "node")]
pub(crate) use request::LOSES_LONG_MESSAGES;
pub use request::{
    AppliedCommand, Failure, FailureReason, MemberChange, Request, RequestId, RequestOrigin,
    Response, Success,
};
#[cfg(feature = "node")]
pub(crate) use request::{MAY_LOSE_WRITES, NO_LEADER, REMOVED};
#[cfg(feature = "node")]
pub(crate) use state::{FIRST_INDEX, MEMBER_BYTES_MIN, read_member, write_member};
pub use state::{first_snapshot, first_snapshot_of};
#[cfg(feature = "node")]
pub(crate) use wire::{read_change, write_change};

/// Random id of a Raft node, created together with its data directory. Never 0 and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftId(pub u64);

/// Random id of a cluster. A cluster gets a new id when it is recovered by force or restored from a backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

/// Member of a cluster, as recorded in the log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// Raft id of the member.
    pub id: RaftId,
    /// Human-readable name of the member.
    pub name: String,
    /// Network address of the member. The Raft node stores it without parsing it.
    pub address: String,
}

impl RaftId {
    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        match reader.fixed("a raft id")? {
            0 => Err(reader.expected("a raft id")),
            id => Ok(Self(id)),
        }
    }
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}
