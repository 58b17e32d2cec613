//! Sets of nodes, in the form in which a fault stores them: one bit for each host index.

use crate::faults::links::links_between;

/// Set of simulated nodes, as a bit mask of their indexes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeSet {
    pub bits: u64,
}

impl NodeSet {
    pub const fn is_empty(self) -> bool {
        self.bits == 0
    }

    pub const fn contains(self, host_index: u8) -> bool {
        self.bits & (1 << host_index) != 0
    }

    /// Returns the nodes of this set that are not in `other`.
    pub const fn without(self, other: Self) -> Self {
        Self { bits: self.bits & !other.bits }
    }

    /// Returns all network links from a node in this set to a node in `receivers`.
    ///
    /// The result is a bit matrix, with one row for each sender and one column for each receiver.
    pub const fn links_to(self, receivers: Self) -> u64 {
        links_between(self.bits, receivers.bits)
    }
}

impl FromIterator<u8> for NodeSet {
    fn from_iter<I: IntoIterator<Item = u8>>(host_indexes: I) -> Self {
        let mut bits = 0;
        for host_index in host_indexes {
            bits |= 1 << host_index;
        }
        Self { bits }
    }
}
