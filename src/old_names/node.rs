//! Former names in `node`.

pub use crate::network::client::ClientObserver as ClientProbe;
pub use crate::network::client::PositionRecorder as LatestPlace;
pub use crate::network::client::{Backup, Client, ClientOptions, ClientWatch};
pub use crate::network::cluster::ClusterAccess as Access;
pub use crate::network::cluster::Replicas;
pub use crate::network::node::ConnectionKind as Side;
pub use crate::network::node::ConnectionRejection as Rejection;
pub use crate::network::node::GaugeGuard as Held;
pub use crate::network::node::NodeObserver as Probe;
pub use crate::network::node::RequestKind as Operation;
pub use crate::network::node::RequestResult as Ended;
pub use crate::network::protocol::MemberRole as Part;
pub use crate::network::protocol::{MemberStatus, NodeStatus, Phase};

/// Former name of [`crate::client::OperationPosition`].
#[deprecated(note = "renamed to `OperationPosition`")]
pub type Place = crate::network::client::OperationPosition;

impl crate::network::node::CrdtHandle {
    /// Former name of [`crate::node::CrdtHandle::status`].
    #[deprecated(note = "renamed to `status`")]
    pub async fn figures(&self) -> Option<crate::network::protocol::CrdtStatus> {
        self.status().await
    }
}

/// Former name of [`crate::client::WriteResponse`].
#[deprecated(note = "renamed to `WriteResponse`")]
pub type ClientSent = crate::network::client::WriteResponse;

/// Former name of [`crate::cluster::ClusterSession`].
#[deprecated(note = "renamed to `ClusterSession`")]
pub type Session = crate::network::cluster::ClusterSession;

/// Former name of [`crate::node::DetailedStatus`].
#[deprecated(note = "renamed to `DetailedStatus`")]
pub type Figures = crate::network::node::DetailedStatus;

impl crate::network::node::NodeHandle {
    /// Former name of [`Self::detailed_status`].
    #[deprecated(note = "renamed to `detailed_status`")]
    pub async fn figures(&self) -> Option<crate::network::node::DetailedStatus> {
        self.detailed_status().await
    }
}

/// Former name of [`crate::node::PublishedState`].
#[deprecated(note = "renamed to `PublishedState`")]
pub type Published = crate::network::node::PublishedState;

/// Former name of [`crate::node::HistogramSnapshot`].
#[deprecated(note = "renamed to `HistogramSnapshot`")]
pub type Measured = crate::network::node::HistogramSnapshot;

impl crate::network::node::Histogram {
    /// Former name of [`Self::snapshot`].
    #[must_use]
    #[deprecated(note = "renamed to `snapshot`")]
    pub fn measured(&self) -> crate::network::node::HistogramSnapshot {
        self.snapshot()
    }
}

/// Former name of [`crate::node::RandomNumbers`].
#[deprecated(note = "renamed to `RandomNumbers`")]
pub type Drawn = crate::network::node::RandomNumbers;

/// Former name of [`crate::protocol::ReplicaWriteResult`].
#[deprecated(note = "renamed to `ReplicaWriteResult`")]
pub type Stamped = crate::network::protocol::ReplicaWriteResult;

/// Former name of [`crate::protocol::CrdtStatus`].
#[deprecated(note = "renamed to `CrdtStatus`")]
pub type CrdtFigures = crate::network::protocol::CrdtStatus;

/// Former name of [`crate::protocol::ReplicaStatus`].
#[deprecated(note = "renamed to `ReplicaStatus`")]
pub type SpaceFigures = crate::network::protocol::ReplicaStatus;

/// Former name of [`crate::protocol::PeerStatus`].
#[deprecated(note = "renamed to `PeerStatus`")]
pub type SightFigures = crate::network::protocol::PeerStatus;

/// Former name of [`crate::protocol::DurabilityConflict`].
#[deprecated(note = "renamed to `DurabilityConflict`")]
pub type Dispute = crate::network::protocol::DurabilityConflict;

/// Former name of [`crate::protocol::ReadPosition`].
#[deprecated(note = "renamed to `ReadPosition`")]
pub type Seen = crate::network::protocol::ReadPosition;

/// Former name of [`crate::protocol::AppliedWrite`].
#[deprecated(note = "renamed to `AppliedWrite`")]
pub type Applied = crate::network::protocol::AppliedWrite;

/// Former name of [`crate::protocol::MemberState`].
#[deprecated(note = "renamed to `MemberState`")]
pub type Standing = crate::network::protocol::MemberState;
