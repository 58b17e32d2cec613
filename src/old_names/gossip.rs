//! Former names in `gossip`.

use std::sync::Arc;

use crate::core::gossip::{KnownPeer, Node};
use crate::core::types::clock::{Now, UnixMillis};

pub use crate::core::gossip::KnownPeer as Sight;
pub use crate::core::gossip::ReplicaKind as Space;

/// Former name of [`crate::gossip::SUMMARY_INTERVAL_MS`].
#[deprecated(note = "renamed to `SUMMARY_INTERVAL_MS`")]
pub const DIGEST_MS: u64 = crate::core::gossip::SUMMARY_INTERVAL_MS;

impl Node {
    /// Former name of [`Node::can_check_clock`].
    #[must_use]
    #[deprecated(note = "renamed to `can_check_clock`")]
    pub fn hears_clocks(&self, now: Now) -> bool {
        self.can_check_clock(now)
    }

    /// Former name of [`Node::first_unused_time`].
    #[must_use]
    #[deprecated(note = "renamed to `first_unused_time`")]
    pub fn stamped_below(&self) -> Option<UnixMillis> {
        self.first_unused_time()
    }

    /// Former name of [`Node::set_seeds`].
    #[deprecated(note = "renamed to `set_seeds`")]
    pub fn set_doors(&mut self, addresses: impl IntoIterator<Item = Arc<str>>) {
        self.set_seeds(addresses);
    }

    /// Former name of [`Node::peers`].
    #[deprecated(note = "renamed to `peers`")]
    pub fn sights(&self) -> impl Iterator<Item = &KnownPeer> {
        self.peers()
    }
}
