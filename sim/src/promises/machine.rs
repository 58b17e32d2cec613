//! Invariants of the replicated state machine: equal logs produce equal states, and revisions and
//! log time never decrease.

use plimsoll::clock::UnixMillis;
use plimsoll::entry::Version;
use plimsoll::kv::Digest;
use plimsoll::raft::{AppliedCommand, Node, RaftId};

use super::first_seen::FirstSeenByIndex;
use super::{Promise, Violation};
use crate::names::MemberName;

pub(crate) const SAME_STATE_ON_ALL_NODES: Promise = Promise {
    name: "equal digests",
    sentence: "nodes that have applied the same log index have the same state, including client \
               sessions",
};
pub(super) const RECOMPUTED_DIGESTS: Promise = Promise {
    name: "recomputed digests",
    sentence: "the digest that a node maintains equals the digest of its whole state",
};
pub(super) const REVISION_GROWS: Promise = Promise {
    name: "revision grows",
    sentence: "each command that changes an entry gets the next revision",
};
pub(super) const VERSION_MATCHES_COMMAND: Promise = Promise {
    name: "version once",
    sentence: "a version identifies a single write: it contains the revision of the command that made \
               the write",
};
pub(super) const LOG_TIME_GROWS: Promise =
    Promise { name: "log time grows", sentence: "log time never decreases" };

pub(super) const SESSION_OF_EPOCH: Promise = Promise {
    name: "sessions end with their epoch",
    sentence: "the state machine rejects all commands of client sessions that were opened in another \
               epoch",
};

/// Checks that all nodes reach the same states, and that revisions and timestamps only grow.
#[derive(Debug, Default)]
pub(crate) struct StateMachineChecker {
    /// For each log index, the first node that applied the entry, and that node's state hash
    /// afterwards.
    first_digests: FirstSeenByIndex<(RaftId, Digest)>,
    last_command: LastCommand,
}

/// Command with the highest log index applied so far in the cluster, and the state that it
/// produced.
#[derive(Clone, Copy, Debug, Default)]
struct LastCommand {
    index: u64,
    log_time: UnixMillis,
    epoch: u64,
    /// The store's revision (its change counter) after the command.
    ///
    /// None until the first change after the cluster has started or was recovered.
    revision: Option<u64>,
}

impl StateMachineChecker {
    /// Checks that a node has the same state as other nodes had at the same log index.
    pub fn check_same_state_as_other_nodes(&mut self, node: &Node) -> Result<(), Violation> {
        // Nodes that have applied the log up to the same index must have the same state. We compare
        // their digests, which are hashes of the whole state machine.
        let node_id = node.status().id;
        let applied_index = node.applied();
        let digest = node.machine().digest();

        // The first node to reach an index sets the digest that all later nodes must match.
        let (first_node_id, first_digest) =
            self.first_digests.get_or_insert(applied_index, (node_id, digest));
        if digest == first_digest {
            return Ok(());
        }
        Err(SAME_STATE_ON_ALL_NODES.broken(format!(
            "after index {applied_index}, the state of {} has the digest {digest}, and that of {} \
             had {first_digest}",
            MemberName(node_id.0),
            MemberName(first_node_id.0)
        )))
    }

    /// Returns true if the reporting node is the first to apply this command: its log index is the
    /// highest so far.
    pub const fn is_new(&self, applied: &AppliedCommand) -> bool {
        applied.index > self.last_command.index
    }

    /// Checks the state machine's invariants for a newly applied command.
    ///
    /// Call this only for the first node that applies the command.
    pub fn check_applied(&mut self, applied: &AppliedCommand, epoch: u64) -> Result<(), Violation> {
        self.check_log_time_grows(applied)?;
        check_revision_grows_by_one(applied, self.last_revision_in(epoch))?;

        // Each recovery starts a new epoch. Accepted sessions and new versions must belong to it.
        check_session_epoch(applied, epoch)?;
        check_versions(applied, epoch)?;

        self.record_last_command(applied, epoch);
        Ok(())
    }

    /// Remembers a command's timestamp and revision, to check that the next command doesn't go
    /// backwards.
    fn record_last_command(&mut self, applied: &AppliedCommand, epoch: u64) {
        // The revision counts the changes to the store. A command that changes nothing keeps it.
        let revision = match &applied.outcome.change {
            Some(change) => Some(change.revision),
            None => self.last_revision_in(epoch),
        };
        self.last_command =
            LastCommand { index: applied.index, log_time: applied.log_time, epoch, revision };
    }

    /// Checks that a command's timestamp (its log time) is not earlier than that of the last
    /// command.
    fn check_log_time_grows(&self, applied: &AppliedCommand) -> Result<(), Violation> {
        if applied.log_time >= self.last_command.log_time {
            return Ok(());
        }
        Err(LOG_TIME_GROWS.broken(format!(
            "the command at index {} has log time {:?}, and the one before had {:?}",
            applied.index, applied.log_time, self.last_command.log_time
        )))
    }

    /// Returns the store's latest revision (its change counter), or None if we have seen no change
    /// in this epoch.
    ///
    /// A new epoch begins each time the cluster is restored after a disaster.
    const fn last_revision_in(&self, epoch: u64) -> Option<u64> {
        // A recovered cluster begins a new epoch, whose first revision is unknown to the checker.
        if epoch == self.last_command.epoch { self.last_command.revision } else { None }
    }

    /// Restarts the state machine checks at this log index and time, after a disaster recovery has
    /// rebuilt the cluster.
    pub fn reset_after_recovery(&mut self, index: u64, log_time: UnixMillis) {
        self.last_command = LastCommand { index, log_time, ..LastCommand::default() };
        self.first_digests.clear();
    }

    /// Returns the timestamp of the newest command that any node has applied.
    pub const fn log_time(&self) -> UnixMillis {
        self.last_command.log_time
    }
}

/// Checks that each change to the store increases the revision (the change counter) by exactly one.
fn check_revision_grows_by_one(
    applied: &AppliedCommand,
    last_revision: Option<u64>,
) -> Result<(), Violation> {
    let Some(change) = &applied.outcome.change else { return Ok(()) };
    let Some(last_revision) = last_revision else { return Ok(()) };
    if change.revision == last_revision + 1 {
        return Ok(());
    }
    Err(REVISION_GROWS.broken(format!(
        "the command at index {} made revision {}, and the last revision was {last_revision}",
        applied.index, change.revision
    )))
}

/// Checks that the state machine rejects a command if its client session belongs to an old epoch.
///
/// A new epoch begins each time the cluster is restored after a disaster.
fn check_session_epoch(applied: &AppliedCommand, epoch: u64) -> Result<(), Violation> {
    let Some(stamp) = applied.command.session else { return Ok(()) };
    if stamp.session.epoch == epoch || applied.outcome.reply.is_session_rejection() {
        return Ok(());
    }
    Err(SESSION_OF_EPOCH.broken(format!(
        "the command at index {} of session {:?} was executed in epoch {epoch:x}",
        applied.index, stamp.session
    )))
}

/// Checks that a command gives the right version to every entry that it writes.
///
/// A version consists of the cluster's epoch (its identity) and the command's revision (a change
/// counter).
fn check_versions(applied: &AppliedCommand, epoch: u64) -> Result<(), Violation> {
    let Some(change) = &applied.outcome.change else { return Ok(()) };
    let expected = Version::Numbered { epoch, revision: change.revision };
    for record in change.events.iter().filter_map(|event| event.record.as_ref()) {
        if record.version != expected {
            return Err(VERSION_MATCHES_COMMAND.broken(format!(
                "the command at index {} made version {:?} instead of {expected:?}",
                applied.index, record.version
            )));
        }
    }
    Ok(())
}

/// Checks a node's incrementally updated state hash against a hash computed from scratch.
pub(crate) fn check_recomputed(node: &Node) -> Result<(), Violation> {
    let maintained = node.machine().digest();
    let recomputed = node.machine().recomputed_digest();
    if maintained == recomputed {
        return Ok(());
    }
    Err(RECOMPUTED_DIGESTS.broken(format!(
        "{} maintains the digest {maintained}, but its state has {recomputed}",
        MemberName(node.status().id.0)
    )))
}
