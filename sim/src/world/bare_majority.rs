//! Repairs only a bare majority, which must then serve.
//!
//! After the repair of all nodes, any of them can break a tie. A majority whose members reject each
//! other therefore shows only while the others stay away.

use plimsoll::raft::Node;

use super::World;
use super::events::HostIndex;
use super::run::Injection;
use crate::faults::links::links_between;
use crate::faults::{Fault, FaultKind};
use crate::promises::{MAJORITY_SERVES, Violation};
use crate::trace::Seconds;

/// Time in which the faults that have already begun end by themselves, in microseconds.
///
/// The longest is a node that crashes twice.
const REPAIR_US: u64 = 9_000_000;
const ELECTION_TIMEOUTS_MAX: u64 = 10;

/// A time in which a minority is cut off, and no other fault begins.
#[derive(Clone, Copy)]
pub(super) struct BareMajority {
    /// The nodes that must serve, with one bit for each.
    members: u64,
    partition: Fault,
    since_us: u64,
    /// Highest commit index of any node at that time.
    commit: u64,
}

impl World {
    /// Cuts off the largest minority, from node `first` on.
    pub(super) fn leave_bare_majority(&mut self, first: HostIndex) -> Injection {
        let count = self.hosts.count();
        let minority = (0..(count - 1) / 2).fold(0, |bits, it| bits | 1 << ((first + it) % count));
        // With spare hosts, the voters could change.
        if minority == 0 || self.run.plan.spares > 0 {
            return Injection::Skipped;
        }
        let members = ((1 << count) - 1) & !minority;
        let links = links_between(minority, members) | links_between(members, minority);
        let partition = Fault::new(FaultKind::Partition).with_links(links);
        self.network.begin_fault(partition);
        let commit = self.hosts.iter().filter_map(|host| host.node()).map(Node::commit).max();
        let (since_us, commit) = (self.run.now_us, commit.unwrap_or(0));
        self.bare_majority = Some(BareMajority { members, partition, since_us, commit });
        Injection::Done
    }

    /// Returns true while a bare majority has not served yet. Once it has, the minority returns.
    pub(super) fn waits_for_bare_majority(&mut self) -> Result<bool, Violation> {
        let Some(BareMajority { members, partition, since_us, commit }) = self.bare_majority else {
            return Ok(false);
        };
        self.raft_part().allow_reads_to_fail_briefly();
        let leader = self.hosts.leader().filter(|host| members >> host & 1 == 1);
        let leader = leader.and_then(|host| self.hosts[host].node());
        let waited_us = self.run.now_us - since_us;
        let is_late = waited_us > REPAIR_US + ELECTION_TIMEOUTS_MAX * self.run.plan.election_us();

        // The clients of a shrunk run may write nothing.
        let is_idle = |node: &Node| is_late && node.commit() == node.log().last_index();
        if leader.is_some_and(|node| node.commit() > commit || is_idle(node)) {
            self.bare_majority = None;
            self.end_fault(partition);
        } else if is_late {
            let waited = Seconds(waited_us);
            let mut details =
                format!("the majority has committed nothing after index {commit} for {waited}");
            for host in self.hosts.iter().filter(|host| members >> host.index & 1 == 1) {
                details += &format!("\n{}", host.describe(self.run.now_us));
            }
            return Err(MAJORITY_SERVES
                .broken(details)
                .last_event_about("committed")
                .last_election());
        }
        Ok(self.bare_majority.is_some())
    }
}
