//! Names of simulated nodes: `n0`, `n1` and so on.
//!
//! Traces, failure reports, schedules and the command line all use these names. A node that lost its disk
//! returns as a new member with a new id; a report calls that member `n1 (disk 2)` if it means the id.

use std::fmt;

use plimsoll::raft::RaftId;

/// Width of the lowest field of a Raft id, in bits. This field identifies the simulated computer.
pub(crate) const HOST_BITS: u32 = 8;
/// Maximum number of nodes in a simulated cluster.
pub(crate) const NODES_MAX: u8 = 8;
/// Highest number of a simulated node's disk. The first disk is number 1, its replacement 2.
const DISK_NUMBER_MAX: u64 = 0xffff;

/// Displays the index of a simulated node as its name, such as `n1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeName(pub u8);

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// Displays the id of a cluster member as the name of its simulated node, such as `n1`.
///
/// A node that loses its disk gets a new id, which is displayed as `n1 (disk 2)`, and so on. Other
/// ids, such as the random ids of production nodes, are displayed in hex.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberName(pub u64);

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A node that loses its disk rejoins with a new id, so an id encodes node and disk number.
        let Self(id) = *self;
        match decode_node_and_disk(id) {
            Some((node, 1)) => write!(f, "{node}"),
            Some((node, disk_number)) => write!(f, "{node} (disk {disk_number})"),
            // Any other id, such as the random id of a production node, has no readable name.
            None => write!(f, "{id:x}"),
        }
    }
}

/// Splits a member id into its simulated node and its disk number, which is 1 for the first disk.
///
/// Returns None if the id does not have the simulator's format.
fn decode_node_and_disk(id: u64) -> Option<(NodeName, u64)> {
    // The lowest byte is the index of the node. The higher bytes count the disks that it has had.
    let node_index = host_of(RaftId(id));
    let disk_number = id >> HOST_BITS;
    let is_simulated_id = node_index < NODES_MAX && (1..=DISK_NUMBER_MAX).contains(&disk_number);
    is_simulated_id.then_some((NodeName(node_index), disk_number))
}

/// Returns the names of several members, separated by commas.
pub(crate) fn member_names(ids: impl IntoIterator<Item = u64>) -> String {
    let names: Vec<_> = ids.into_iter().map(|id| MemberName(id).to_string()).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// Parses the name of a node, such as `n2` or `2`, and returns its index.
///
/// # Errors
/// Returns a description of the problem.
pub(crate) fn parse_node(text: &str) -> Result<u8, String> {
    let index = text.strip_prefix('n').unwrap_or(text).parse();
    index.map_err(|_| format!("{text:?} is not the name of a node, such as n0"))
}

/// Returns the Raft id of the node on a simulated computer.
///
/// A node that loses its disk must rejoin as a new member, so the id includes the disk's number.
/// The computer's first disk is number 1.
#[must_use]
pub const fn raft_id(host_index: u8, disk_number: u64) -> RaftId {
    RaftId((disk_number << HOST_BITS) | (host_index as u64 + 1))
}

/// Returns the index of the simulated computer that runs the node with this Raft id.
#[must_use]
pub const fn host_of(id: RaftId) -> u8 {
    // The low byte of the id is the index of the host plus one.
    ((id.0 & 0xff) as u8).wrapping_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_named_after_its_node() {
        assert_eq!(MemberName(raft_id(1, 1).0).to_string(), "n1");
        assert_eq!(MemberName(raft_id(0, 3).0).to_string(), "n0 (disk 3)");
        assert_eq!(MemberName(0x7fe5_0000_0000_0102).to_string(), "7fe5000000000102");
        assert_eq!(member_names([raft_id(0, 1).0, raft_id(2, 1).0]), "n0, n2");
        assert_eq!(member_names([]), "none");
    }

    #[test]
    fn node_names_are_parsed_with_and_without_prefix() {
        assert_eq!((parse_node("n2"), parse_node("2")), (Ok(2), Ok(2)));
        for bad in ["", "n", "m2", "n-1", "300"] {
            assert!(parse_node(bad).is_err(), "{bad:?}");
        }
    }
}
