//! Former names in `node`.

pub use crate::client::ClientObserver as ClientProbe;
pub use crate::client::PositionRecorder as LatestPlace;
pub use crate::client::{Backup, Client, ClientOptions, ClientWatch};
pub use crate::cluster::ClusterAccess as Access;
pub use crate::cluster::Replicas;
pub use crate::node::ConnectionKind as Side;
pub use crate::node::ConnectionRejection as Rejection;
pub use crate::node::GaugeGuard as Held;
pub use crate::node::NodeObserver as Probe;
pub use crate::node::RequestKind as Operation;
pub use crate::node::RequestResult as Ended;
pub use crate::protocol::MemberRole as Part;
pub use crate::protocol::{MemberStatus, NodeStatus, Phase};

/// Former name of [`crate::client::OperationPosition`].
#[deprecated(note = "renamed to `OperationPosition`")]
pub type Place = crate::client::OperationPosition;

impl crate::node::CrdtHandle {
    /// Former name of [`crate::node::CrdtHandle::status`].
    #[deprecated(note = "renamed to `status`")]
    pub async fn figures(&self) -> Option<crate::protocol::CrdtStatus> {
        self.status().await
    }
}

/// Former name of [`crate::client::WriteResponse`].
#[deprecated(note = "renamed to `WriteResponse`")]
pub type ClientSent = crate::client::WriteResponse;

/// Former name of [`crate::cluster::ClusterSession`].
#[deprecated(note = "renamed to `ClusterSession`")]
pub type Session = crate::cluster::ClusterSession;

/// Former name of [`crate::node::DetailedStatus`].
#[deprecated(note = "renamed to `DetailedStatus`")]
pub type Figures = crate::node::DetailedStatus;

impl crate::node::NodeHandle {
    /// Former name of [`Self::detailed_status`].
    #[deprecated(note = "renamed to `detailed_status`")]
    pub async fn figures(&self) -> Option<crate::node::DetailedStatus> {
        self.detailed_status().await
    }
}

/// Former name of [`crate::node::PublishedState`].
#[deprecated(note = "renamed to `PublishedState`")]
pub type Published = crate::node::PublishedState;

/// Former name of [`crate::node::HistogramSnapshot`].
#[deprecated(note = "renamed to `HistogramSnapshot`")]
pub type Measured = crate::node::HistogramSnapshot;

impl crate::node::Histogram {
    /// Former name of [`Self::snapshot`].
    #[must_use]
    #[deprecated(note = "renamed to `snapshot`")]
    pub fn measured(&self) -> crate::node::HistogramSnapshot {
        self.snapshot()
    }
}

/// Former name of [`crate::node::RandomNumbers`].
#[deprecated(note = "renamed to `RandomNumbers`")]
pub type Drawn = crate::node::RandomNumbers;

/// Former name of [`crate::protocol::ReplicaWriteResult`].
#[deprecated(note = "renamed to `ReplicaWriteResult`")]
pub type Stamped = crate::protocol::ReplicaWriteResult;

/// Former name of [`crate::protocol::CrdtStatus`].
#[deprecated(note = "renamed to `CrdtStatus`")]
pub type CrdtFigures = crate::protocol::CrdtStatus;

/// Former name of [`crate::protocol::ReplicaStatus`].
#[deprecated(note = "renamed to `ReplicaStatus`")]
pub type SpaceFigures = crate::protocol::ReplicaStatus;

/// Former name of [`crate::protocol::PeerStatus`].
#[deprecated(note = "renamed to `PeerStatus`")]
pub type SightFigures = crate::protocol::PeerStatus;

/// Former name of [`crate::protocol::DurabilityConflict`].
#[deprecated(note = "renamed to `DurabilityConflict`")]
pub type Dispute = crate::protocol::DurabilityConflict;

/// Former name of [`crate::protocol::ReadPosition`].
#[deprecated(note = "renamed to `ReadPosition`")]
pub type Seen = crate::protocol::ReadPosition;

/// Former name of [`crate::protocol::AppliedWrite`].
#[deprecated(note = "renamed to `AppliedWrite`")]
pub type Applied = crate::protocol::AppliedWrite;

/// Former name of [`crate::protocol::MemberState`].
#[deprecated(note = "renamed to `MemberState`")]
pub type Standing = crate::protocol::MemberState;
