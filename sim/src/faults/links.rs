//! Sets of network links, in the form in which a fault stores them.
//!
//! Nodes are numbered from 0. A set of links is a 64-bit number with one bit for each link between
//! 8 nodes. The bit with the number `8 * sender + receiver` stands for the link from the sender to
//! the receiver.

/// Maximum number of nodes. A set of links has one bit per link, and 8 × 8 links fill a u64.
pub const NODES_MAX: usize = 8;
/// Set of all nodes, with one bit for each node.
const ALL_NODES: u64 = (1 << NODES_MAX) - 1;
/// Bit set that contains no network links.
pub const NO_LINKS: u64 = 0;

pub const fn has_bit(bits: u64, position: usize) -> bool {
    (bits >> position) & 1 == 1
}

/// Returns the index of the link from one node to another. A bit set of links uses the same index.
pub const fn link_number(from: u8, to: u8) -> usize {
    from as usize * NODES_MAX + to as usize
}

/// Returns a bit set of network links that contains only the link from one node to another.
#[must_use]
pub const fn link(from: u8, to: u8) -> u64 {
    1 << link_number(from, to)
}

/// Returns the bit set of all network links from any of the senders to any of the receivers.
///
/// Both arguments have one bit for each node. In the result, bit `8 * sender + receiver` stands for
/// the link from the sender to the receiver.
#[must_use]
pub const fn links_between(sender_bits: u64, receiver_bits: u64) -> u64 {
    // Each argument is a set of nodes with one bit per node: 0b110 stands for nodes 1 and 2. The
    // result is a bit matrix, in which each sender has a row of `NODES_MAX` bits for its receivers.
    let row = receiver_bits & ALL_NODES;

    // All senders have the same receivers, so we copy the same row to each sender's position.
    let mut links = NO_LINKS;
    let mut sender = 0;
    while sender < NODES_MAX {
        if has_bit(sender_bits, sender) {
            links |= row << (sender * NODES_MAX);
        }
        sender += 1;
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_make_sets_of_links() {
        // Each binary number is a set of nodes. Its last digit stands for node 0.
        assert_eq!(links_between(0b001, 0b110), link(0, 1) | link(0, 2));
        assert_eq!(links_between(0b110, 0b001), link(1, 0) | link(2, 0));
    }
}
