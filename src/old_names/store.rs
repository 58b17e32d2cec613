//! Former names in `store`.

use std::sync::Arc;

use crate::stores::store::{HandleFuture, StoreBackend};

pub use crate::stores::store::RawWallClock as BareWallClock;
pub use crate::stores::store::ResolvedWrite as Resolved;

/// Former name of [`crate::store::HandleFuture`].
#[deprecated(note = "renamed to `HandleFuture`")]
pub type Acquiring = crate::stores::store::HandleFuture;

/// Former name of [`crate::store::StoreBackend`].
#[deprecated(note = "renamed to `StoreBackend`")]
pub type BoundStore = crate::stores::store::StoreBackend;

impl StoreBackend {
    /// Former name of [`StoreBackend::lazy`].
    #[must_use]
    #[deprecated(note = "renamed to `lazy`")]
    pub fn acquiring(acquire: impl Fn() -> HandleFuture + Send + Sync + 'static) -> Arc<Self> {
        Self::lazy(acquire)
    }
}

#[cfg(feature = "node")]
impl crate::stores::store::CrdtStore {
    /// Former name of [`crate::store::CrdtStore::wait_until_ready`].
    #[deprecated(note = "renamed to `wait_until_ready`")]
    pub async fn until_joined(&self, wait: std::time::Duration) {
        self.wait_until_ready(wait).await;
    }
}
