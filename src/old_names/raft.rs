//! Former names in `raft`.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::core::kv::{SessionId, SessionStamp};
use crate::core::raft::{
    Bootstrap, ClientSession, ClusterId, DiskWrite, Identity, Member, MemberActivity, Node, Now,
    RaftId, SnapshotJob, StateChange, first_snapshot,
};
use crate::core::storage::SnapshotMeta;
use crate::core::types::clock::UnixMillis;

pub use crate::core::raft::BootstrapStatus as FoundingStatus;
pub use crate::core::raft::ForwardRejection as Decline;
pub use crate::core::raft::StateChange as Progress;
pub use crate::core::raft::Success as Answer;

/// Former name of [`crate::raft::Bootstrap`].
#[deprecated(note = "renamed to `Bootstrap`")]
pub type Founding = crate::core::raft::Bootstrap;

/// Former name of [`crate::raft::BootstrapAgreement`].
#[deprecated(note = "renamed to `BootstrapAgreement`")]
pub type Pledge = crate::core::raft::BootstrapAgreement;

/// Former name of [`crate::raft::SnapshotId`].
#[deprecated(note = "renamed to `SnapshotId`")]
pub type SnapshotName = crate::core::raft::SnapshotId;

/// Former name of [`crate::raft::MemberActivity`].
#[deprecated(note = "renamed to `MemberActivity`")]
pub type Reached = crate::core::raft::MemberActivity;

/// Former name of [`crate::raft::DiskWrite`].
#[deprecated(note = "renamed to `DiskWrite`")]
pub type Persist = crate::core::raft::DiskWrite;

/// Former name of [`crate::raft::RequestOrigin`].
#[deprecated(note = "renamed to `RequestOrigin`")]
pub type Origin = crate::core::raft::RequestOrigin;

/// Former name of [`crate::raft::AppliedCommand`].
#[deprecated(note = "renamed to `AppliedCommand`")]
pub type Applied = crate::core::raft::AppliedCommand;

/// Former name of [`first_snapshot`].
#[must_use]
#[deprecated(note = "renamed to `first_snapshot`")]
pub fn found(
    cluster: ClusterId,
    epoch: u64,
    at: UnixMillis,
    founders: &[Member],
) -> (SnapshotMeta, Bytes) {
    first_snapshot(cluster, epoch, at, founders)
}

impl ClientSession {
    /// Former name of [`ClientSession::stamp_for_retry`].
    #[must_use]
    #[deprecated(note = "renamed to `stamp_for_retry`")]
    pub fn restamp(&self, stamp: SessionStamp) -> Option<SessionStamp> {
        self.stamp_for_retry(stamp)
    }

    /// Former name of [`ClientSession::keep_for_retry`].
    #[deprecated(note = "renamed to `keep_for_retry`")]
    pub fn hold(&mut self, stamp: SessionStamp) {
        self.keep_for_retry(stamp);
    }

    /// Former name of [`Self::mark_opened`].
    #[deprecated(note = "renamed to `mark_opened`")]
    pub fn opened(&mut self, id: SessionId) {
        self.mark_opened(id);
    }

    /// Former name of [`Self::mark_expired`].
    #[deprecated(note = "renamed to `mark_expired`")]
    pub fn expired(&mut self) {
        self.mark_expired();
    }
}

impl Bootstrap {
    /// Former name of [`Self::initial_state`].
    #[must_use]
    #[deprecated(note = "renamed to `initial_state`")]
    pub fn founded(&self) -> Option<(Identity, SnapshotMeta, Bytes)> {
        self.initial_state()
    }
}

impl Node {
    /// Former name of [`Self::poll_disk_write`].
    #[deprecated(note = "renamed to `poll_disk_write`")]
    pub fn poll_persist(&mut self) -> Option<DiskWrite> {
        self.poll_disk_write()
    }

    /// Former name of [`Self::poll_state_change`].
    #[deprecated(note = "renamed to `poll_state_change`")]
    pub fn poll_progress(&mut self) -> Option<StateChange> {
        self.poll_state_change()
    }

    /// Former name of [`Self::members_changed_at`].
    #[must_use]
    #[deprecated(note = "renamed to `members_changed_at`")]
    pub const fn listed_at(&self) -> u64 {
        self.members_changed_at()
    }

    /// Former name of [`Self::member_activity`].
    #[must_use]
    #[deprecated(note = "renamed to `member_activity`")]
    pub fn reached(&self) -> BTreeMap<RaftId, MemberActivity> {
        self.member_activity()
    }

    /// Former name of [`Self::is_clock_wrong`].
    #[must_use]
    #[deprecated(note = "renamed to `is_clock_wrong`")]
    pub fn is_clock_refused(&self, now: Now) -> bool {
        self.is_clock_wrong(now)
    }
}

impl SnapshotJob {
    /// Former name of [`Self::encoded_len`].
    #[must_use]
    #[deprecated(note = "renamed to `encoded_len`")]
    pub fn measure(&self) -> u64 {
        self.encoded_len()
    }

    /// Former name of [`Self::needs_bytes`].
    #[must_use]
    #[deprecated(note = "renamed to `needs_bytes`")]
    pub const fn is_wanted(&self, length: u64) -> bool {
        self.needs_bytes(length)
    }
}
