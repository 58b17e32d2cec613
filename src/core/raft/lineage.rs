//! Tells a restored or recovered cluster from the clusters that came before it.
//!
//! A restore continues its revisions at the clock in microseconds, above all that an earlier cluster
//! has reached or will reach. Revisions therefore order the clusters, also those of older releases.

use super::ClusterId;

/// Revision that only a restore reaches, or a folder that an import has founded.
pub(crate) const RESTORED_REVISION: u64 = 100_000_000_000_000;

/// A cluster, and a revision that it has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Generation {
    pub cluster: ClusterId,
    pub revision: u64,
}

impl Generation {
    pub const fn is_restored(self) -> bool {
        self.revision >= RESTORED_REVISION
    }

    /// Returns true if a client that has used this restored cluster moves on to the other one.
    pub fn is_replaced_by(self, other: Self) -> bool {
        other.cluster != self.cluster && other.revision >= self.revision
    }
}
