//! Runs the checks of a Raft node after each of its steps.

use plimsoll::raft::{Node, Role};

use super::bootstrap::BootstrapChecker;
use super::expiry::ExpiryChecker;
use super::machine::StateMachineChecker;
use super::membership::MembershipChecker;
use super::raft::allowed_steps::StepChecker;
use super::raft::{LastCheck, RaftChecker, term_grows};
use crate::promises::Violation;

/// Checks the invariants of a simulated Raft cluster, with one checker for each topic.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    pub raft: RaftChecker,
    pub steps: StepChecker,
    pub machines: StateMachineChecker,
    pub expiry: ExpiryChecker,
    pub membership: MembershipChecker,
    pub bootstraps: BootstrapChecker,
}

impl Checker {
    /// Checks a Raft node's term, commits, state and leadership, and updates `last_check`.
    ///
    /// Returns true if the node has just become leader.
    pub fn check_node(
        &mut self,
        node: &Node,
        last_check: &mut LastCheck,
    ) -> Result<bool, Violation> {
        term_grows::check(node, last_check)?;
        last_check.term = node.term();

        if node.commit() != last_check.commit {
            self.raft.check_newly_committed_entries(node, last_check.commit)?;
            last_check.commit = node.commit();
        }
        if node.applied() != last_check.applied {
            last_check.applied = node.applied();
            self.machines.check_same_state_as_other_nodes(node)?;
        }

        // Check a leader once per term. `led_term` is the last term in which this node was leader.
        let is_new_leader = node.role() == Role::Leader && last_check.led_term != node.term();
        if is_new_leader {
            last_check.led_term = node.term();
            self.raft.check_new_leader(node)?;
        }
        Ok(is_new_leader)
    }
}
