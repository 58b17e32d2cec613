//! Former names in `store`.

pub use crate::store::RawWallClock as BareWallClock;
pub use crate::store::ResolvedWrite as Resolved;

/// Former name of [`crate::store::HandleFuture`].
#[deprecated(note = "renamed to `HandleFuture`")]
pub type Acquiring = crate::store::HandleFuture;

/// Former name of [`crate::store::StoreBackend`].
#[deprecated(note = "renamed to `StoreBackend`")]
pub type BoundStore = crate::store::StoreBackend;
