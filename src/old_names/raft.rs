//! Former names in `raft`.

use bytes::Bytes;

use crate::clock::UnixMillis;
use crate::kv::SessionStamp;
use crate::raft::{ClientSession, ClusterId, Member, first_snapshot};
use crate::storage::SnapshotMeta;

pub use crate::raft::BootstrapStatus as FoundingStatus;
pub use crate::raft::ForwardRejection as Decline;
pub use crate::raft::StateChange as Progress;
pub use crate::raft::Success as Answer;

/// Former name of [`crate::raft::Bootstrap`].
#[deprecated(note = "renamed to `Bootstrap`")]
pub type Founding = crate::raft::Bootstrap;

/// Former name of [`crate::raft::BootstrapAgreement`].
#[deprecated(note = "renamed to `BootstrapAgreement`")]
pub type Pledge = crate::raft::BootstrapAgreement;

/// Former name of [`crate::raft::SnapshotId`].
#[deprecated(note = "renamed to `SnapshotId`")]
pub type SnapshotName = crate::raft::SnapshotId;

/// Former name of [`crate::raft::MemberActivity`].
#[deprecated(note = "renamed to `MemberActivity`")]
pub type Reached = crate::raft::MemberActivity;

/// Former name of [`crate::raft::DiskWrite`].
#[deprecated(note = "renamed to `DiskWrite`")]
pub type Persist = crate::raft::DiskWrite;

/// Former name of [`crate::raft::RequestOrigin`].
#[deprecated(note = "renamed to `RequestOrigin`")]
pub type Origin = crate::raft::RequestOrigin;

/// Former name of [`crate::raft::AppliedCommand`].
#[deprecated(note = "renamed to `AppliedCommand`")]
pub type Applied = crate::raft::AppliedCommand;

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
}
