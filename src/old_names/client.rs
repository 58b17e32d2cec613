//! Former names of methods in `client` and `cluster`.

use std::sync::Arc;
use std::time::Duration;

use crate::core::gossip::ReplicaKind;
use crate::core::kv::Action;
use crate::core::types::entry::Version;
use crate::network::client::{Client, ClientObserver, ClientOptions, ClientWatch};
use crate::network::cluster::{ClusterSession, Replicas};

impl Client {
    /// Former name of [`Client::with_observer`].
    #[must_use]
    #[deprecated(note = "renamed to `with_observer`")]
    pub fn with_probe(options: ClientOptions, probe: Arc<dyn ClientObserver>) -> Self {
        Self::with_observer(options, probe)
    }
}

impl ClientWatch {
    /// Former name of [`ClientWatch::resume_version`].
    #[must_use]
    #[deprecated(note = "renamed to `resume_version`")]
    pub const fn seen(&self) -> Version {
        self.resume_version()
    }
}

impl ClusterSession {
    /// Former name of [`ClusterSession::unresolved_action`].
    #[must_use]
    #[deprecated(note = "renamed to `unresolved_action`")]
    pub fn action_of(&self, operation: &str) -> Option<Action> {
        self.unresolved_action(operation)
    }
}

impl Replicas {
    /// Former name of [`Replicas::kind`].
    #[must_use]
    #[deprecated(note = "renamed to `kind`")]
    pub const fn space(&self) -> ReplicaKind {
        self.kind()
    }

    /// Former name of [`Replicas::wait_until_ready`].
    #[deprecated(note = "renamed to `wait_until_ready`")]
    pub async fn until_joined(&self, wait: Duration) {
        self.wait_until_ready(wait).await;
    }
}
