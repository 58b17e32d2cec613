//! Former names in `gossip`.

use std::sync::Arc;

use crate::gossip::{KnownPeer, Node};

pub use crate::gossip::KnownPeer as Sight;
pub use crate::gossip::ReplicaKind as Space;

impl Node {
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
