//! Descriptions of faults for traces and failure reports. Schedules use the text form of [`Fault`] instead.

use std::fmt;
use std::time::Duration;

use crate::faults::links::{link, links_between};
use crate::faults::{Fault, FaultKind, Special};
use crate::names::{NODES_MAX, NodeName};

/// Displays a fault in plain words, such as `n1 pauses for 4s`.
pub(super) struct FaultText(pub Fault);

impl fmt::Display for FaultText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(special) = Special::of(self.0) {
            return describe_special(special, self.0, f);
        }
        let Fault { kind, node, set: link_bits, for_ms, amount } = self.0;
        let node = NodeName(node);
        let duration = Duration::from_millis(for_ms);
        let links = Links(link_bits);
        // Depending on the kind of fault, `amount` is a count, a delay or a clock error.
        let count = amount.unsigned_abs();
        let delay = Duration::from_micros(amount.unsigned_abs());
        match kind {
            FaultKind::Drop => f.write_str("a message is lost"),
            FaultKind::Duplicate => write!(f, "a second copy arrives {delay:?} later"),
            FaultKind::Reorder => write!(f, "a message is delayed by {delay:?}"),
            FaultKind::Partition | FaultKind::OneWay | FaultKind::Bridge => {
                write!(f, "{} for {duration:?}: no messages {links}", kind.as_str())
            }
            FaultKind::Clog => write!(f, "messages wait for {duration:?} {links}"),
            FaultKind::SlowLink => {
                write!(f, "messages take {delay:?} longer for {duration:?} {links}")
            }
            FaultKind::Straggle => {
                write!(f, "messages that {node} sends within {duration:?} wait for a restart")
            }
            FaultKind::Pause => write!(f, "{node} pauses for {duration:?}"),
            FaultKind::Crash => write!(f, "{node} crashes and restarts after {duration:?}"),
            FaultKind::CrashAll => write!(f, "all nodes crash and restart after {duration:?}"),
            FaultKind::LostDisk => {
                write!(f, "{node} loses its disk and restarts after {duration:?}")
            }
            FaultKind::SetBack => {
                write!(f, "{node} restarts after {duration:?} from an older copy of its data")
            }
            FaultKind::SyncError if count > 0 => write!(f, "disk operation {count} from now fails"),
            FaultKind::SyncError => f.write_str("the next sync fails"),
            FaultKind::DiskFull => write!(f, "the disk of {node} is full for {duration:?}"),
            FaultKind::SlowDisk => {
                write!(f, "the disk of {node} is {delay:?} slower for {duration:?}")
            }
            FaultKind::CrashInWrite => {
                write!(f, "the power fails after {count} more disk operations")
            }
            FaultKind::Corruption => {
                write!(f, "{node} crashes, a synced sector of its log is damaged")
            }
            FaultKind::Misdirection => {
                write!(f, "the next write of {node} lands in the wrong place, at sector {count}")
            }
            FaultKind::ClockStep => write!(f, "the wall clock of {node} jumps by {amount} ms"),
            FaultKind::ClockDrift => {
                write!(f, "the clocks of {node} gain {amount} µs in each second")
            }
            FaultKind::Add => f.write_str("a node joins the cluster"),
            FaultKind::Remove => write!(f, "{node} is removed from the cluster"),
            FaultKind::Transfer => write!(f, "the leader transfers leadership to {node}"),
            FaultKind::LostMajority if amount > 0 => {
                f.write_str("the leader crashes, and a majority loses its disks in the election")
            }
            FaultKind::LostMajority => {
                f.write_str("all nodes but one lose their disks, and the survivor is recovered")
            }
        }
    }
}

fn describe_special(special: Special, fault: Fault, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let (node, duration) = (NodeName(fault.node), Duration::from_millis(fault.for_ms));
    match (special, fault.amount) {
        (Special::Sleep, 0) => write!(f, "all nodes sleep for {duration:?}"),
        (Special::Sleep, 1) => {
            write!(f, "all nodes and their monotonic clocks stop for {duration:?}")
        }
        (Special::Sleep, _) => write!(f, "all nodes and all their clocks stop for {duration:?}"),
        (Special::SetClockRight, _) => {
            write!(f, "the next wrong clock from {node} on is set right")
        }
        (Special::Echo, _) => {
            write!(f, "{node} is away for {duration:?}, and then gets its last messages again")
        }
        (Special::SlowSave, _) => write!(f, "{node} finishes no snapshot for {duration:?}"),
        (Special::BareMajority, _) => {
            write!(f, "only a bare majority, without {node}, is repaired")
        }
    }
}

/// Bit set of directed network links, with one bit for each pair of sender and receiver.
pub(super) struct Links(pub u64);

impl Links {
    /// Returns the set of network links that lead from any of the senders to any of the receivers.
    ///
    /// Both arguments are sets of nodes, with one bit for each node.
    const fn from_to(senders: u64, receivers: u64) -> Self {
        Self(links_between(senders, receivers))
    }

    const fn union(&self, other: &Self) -> Self {
        Self(self.0 | other.0)
    }

    fn contains(&self, from: u8, to: u8) -> bool {
        from != to && self.0 & link(from, to) != 0
    }

    /// Returns the nodes that `sender` reaches over these links, as a bitmask of nodes.
    fn receivers_of(&self, sender: u8) -> u64 {
        node_set(|receiver| self.contains(sender, receiver))
    }

    fn has_links_from(&self, sender: u8) -> bool {
        self.receivers_of(sender) != 0
    }

    /// Returns true if both sets contain the same links.
    fn has_same_links(&self, other: &Self) -> bool {
        (0..NODES_MAX).all(|from| self.receivers_of(from) == other.receivers_of(from))
    }

    /// Guesses a group of senders and a group of receivers that these network links connect.
    ///
    /// Each group is a bitmask of nodes. Returns None if there are no links.
    fn guess_two_groups(&self) -> Option<(u64, u64)> {
        // If the links run from one group to another, all nodes of the first group send to the same
        // receivers. So we take any sender, and group it with the nodes that share its receivers.
        // For example, the links n0>n2 and n1>n2 give the senders n0, n1 and the receiver n2.
        let any_sender = (0..NODES_MAX).find(|node| self.has_links_from(*node))?;
        let receivers = self.receivers_of(any_sender);
        let senders = node_set(|node| self.receivers_of(node) == receivers);
        Some((senders, receivers))
    }

    /// Formats the network links as a list, such as `on n0>n1, n0-n2`.
    ///
    /// `>` marks a one-way link, and `-` a two-way link.
    fn write_each_link(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut prefix = "on ";
        for from in 0..NODES_MAX {
            for to in (0..NODES_MAX).filter(|to| self.contains(from, *to)) {
                // Write a two-way link only once.
                let has_both_directions = self.contains(to, from);
                if has_both_directions && from > to {
                    continue;
                }
                let sign = if has_both_directions { "-" } else { ">" };
                write!(f, "{prefix}{}{sign}{}", NodeName(from), NodeName(to))?;
                prefix = ", ";
            }
        }
        Ok(())
    }

    /// Returns true if this set of network links is empty. A link from a node to itself is ignored.
    pub fn is_empty(&self) -> bool {
        !(0..NODES_MAX).any(|sender| self.has_links_from(sender))
    }
}

/// Displays a set of network links, preferably as two groups of nodes, such as `from n0+n1 to n2`.
///
/// If the links do not form two groups, each link is listed.
impl fmt::Display for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Most faults cut all links between two groups of nodes, as in "between n0 and n1+n2".
        // Guess the two groups, and check whether the links between them are exactly this set.
        let Some((group_a, group_b)) = self.guess_two_groups() else {
            return f.write_str("on no link");
        };
        let a_to_b = Self::from_to(group_a, group_b);
        let b_to_a = Self::from_to(group_b, group_a);

        if self.has_same_links(&a_to_b.union(&b_to_a)) {
            return write!(f, "between {} and {}", node_names(group_a), node_names(group_b));
        }
        if self.has_same_links(&a_to_b) {
            return write!(f, "from {} to {}", node_names(group_a), node_names(group_b));
        }

        // The guess was wrong, so we list the links one by one.
        self.write_each_link(f)
    }
}

/// Returns the bit set of the nodes for which `is_member` is true.
fn node_set(is_member: impl Fn(u8) -> bool) -> u64 {
    (0..NODES_MAX).filter(|node| is_member(*node)).fold(0, |bits, node| bits | 1 << node)
}

/// Converts a bitmask of nodes to a list of their names. For example, `0b101` becomes `n0+n2`.
fn node_names(nodes: u64) -> String {
    let nodes = (0..NODES_MAX).filter(|node| nodes >> node & 1 == 1);
    nodes.map(|node| NodeName(node).to_string()).collect::<Vec<_>>().join("+")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_show_their_direction() {
        // `link(from, to)` is the one-way link between two nodes, and `|` combines links.
        let from_n0 = link(0, 1) | link(0, 2);
        let to_n0 = link(1, 0) | link(2, 0);

        // Links between two groups of nodes are shown as these groups.
        assert_eq!(Links(from_n0 | to_n0).to_string(), "between n0 and n1+n2");
        assert_eq!(Links(to_n0).to_string(), "from n1+n2 to n0");

        // A link from a node to itself doesn't count.
        let loopback = link(1, 1);
        assert_eq!(Links(from_n0 | to_n0 | loopback).to_string(), "between n0 and n1+n2");
        assert_eq!(Links(loopback).to_string(), "on no link");
        assert!(Links(loopback).is_empty());
        assert!(!Links(link(1, 2)).is_empty());

        // Other links are listed one by one, with `>` for one direction and `-` for both.
        let one_way_n0_n1 = link(0, 1);
        let two_way_n0_n2 = link(0, 2) | link(2, 0);
        assert_eq!(Links(one_way_n0_n1 | two_way_n0_n2).to_string(), "on n0>n1, n0-n2");
    }
}
