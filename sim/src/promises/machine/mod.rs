//! Promises of the replicated state machine.
//!
//! An *epoch* identifies the history of a cluster. Each disaster recovery begins a new one.

pub(super) mod equal_digests;
pub(super) mod log_time_grows;
pub(super) mod recomputed_digests;
pub(super) mod revision_grows;
pub(super) mod session_lifetime;
pub(super) mod version_once;

use plimsoll::clock::UnixMillis;
use plimsoll::raft::{AppliedCommand, Node};

use super::{Promise, Violation};

/// Checks that all nodes reach the same states, and that revisions and timestamps only grow.
#[derive(Debug, Default)]
pub(crate) struct StateMachineChecker {
    digests: equal_digests::Digests,
    last_command: LastCommand,
    sessions: session_lifetime::OpenSessions,
}

/// Command with the highest log index that any node has applied.
#[derive(Clone, Copy, Debug, Default)]
struct LastCommand {
    index: u64,
    log_time: UnixMillis,
    epoch: u64,
    /// The store's change counter after the command, or None if no change has been observed yet.
    revision: Option<u64>,
}

impl StateMachineChecker {
    pub(super) fn check_same_state_as_other_nodes(&mut self, node: &Node) -> Result<(), Violation> {
        self.digests.check(node)
    }

    /// Returns true if no node has applied this command before.
    pub const fn is_new(&self, applied: &AppliedCommand) -> bool {
        applied.index > self.last_command.index
    }

    /// Checks the timestamp, revision, session and versions of a command when it is first applied.
    pub fn check_applied(
        &mut self,
        node: &Node,
        applied: &AppliedCommand,
    ) -> Result<(), Violation> {
        let epoch = node.machine().epoch();
        log_time_grows::check(node, applied, self.last_command.log_time)?;
        revision_grows::check(applied, self.last_revision_in(epoch))?;
        self.sessions.check(applied)?;
        version_once::check(applied, epoch)?;

        self.record_last_command(applied, epoch);
        Ok(())
    }

    fn record_last_command(&mut self, applied: &AppliedCommand, epoch: u64) {
        let revision = match &applied.outcome.change {
            Some(change) => Some(change.revision),
            None => self.last_revision_in(epoch),
        };
        self.last_command =
            LastCommand { index: applied.index, log_time: applied.log_time, epoch, revision };
    }

    /// Returns the store's latest revision, or None before the first change in this epoch.
    ///
    /// Each disaster recovery begins a new epoch.
    const fn last_revision_in(&self, epoch: u64) -> Option<u64> {
        if epoch == self.last_command.epoch { self.last_command.revision } else { None }
    }

    /// Resets the checker after a disaster recovery, which continues from this log index and time.
    pub fn reset_after_recovery(&mut self, index: u64, log_time: UnixMillis) {
        self.last_command = LastCommand { index, log_time, ..LastCommand::default() };
        self.digests.clear();
        self.sessions = session_lifetime::OpenSessions::default();
    }

    /// Returns the timestamp of the newest command that any node has applied.
    pub const fn log_time(&self) -> UnixMillis {
        self.last_command.log_time
    }
}
