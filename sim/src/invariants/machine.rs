//! Invariants of the replicated state machine: equal logs produce equal states, and revisions and
//! log time never decrease.

use plimsoll::clock::UnixMillis;
use plimsoll::entry::Version;
use plimsoll::kv::Digest;
use plimsoll::raft::{AppliedCommand, Node, RaftId};

use super::raft::get_or_extend;
use super::{LastCheck, Promise, Violation};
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
    /// For each log index: the hash of the state, and the node that reached this index first.
    digests: Vec<Option<(Digest, RaftId)>>,
    last_command: LastCommand,
}

/// Last command that any node has applied, with the state after it.
#[derive(Clone, Copy, Debug, Default)]
struct LastCommand {
    index: u64,
    log_time: UnixMillis,
    epoch: u64,
    /// Revision after the command, or None if no entry has changed since the cluster's start or recovery.
    revision: Option<u64>,
}

impl StateMachineChecker {
    /// Checks that a node's state hash (digest) equals that of other nodes at the same log index.
    pub fn check_digest(
        &mut self,
        node: &Node,
        last_check: &mut LastCheck,
    ) -> Result<(), Violation> {
        let applied = node.applied();
        if applied == last_check.applied {
            return Ok(());
        }
        last_check.applied = applied;

        // The first node that reaches an index sets the expected digest (state hash) for all nodes.
        let digest = node.machine().digest();
        let id = node.status().id;
        let first = get_or_extend(&mut self.digests, applied).get_or_insert((digest, id));
        let (first_digest, first_id) = *first;
        if digest == first_digest {
            return Ok(());
        }
        Err(SAME_STATE_ON_ALL_NODES.broken(format!(
            "after index {applied}, the state of {} has the digest {digest}, and that of {} had \
             {first_digest}",
            MemberName(id.0),
            MemberName(first_id.0)
        )))
    }

    /// Returns true if no node has applied this command before.
    pub const fn is_new(&self, applied: &AppliedCommand) -> bool {
        applied.index > self.last_command.index
    }

    /// Checks a command's timestamp, revision, session and entry versions. Runs once for each command.
    ///
    /// `epoch` is an id that changes each time the cluster is rebuilt from one surviving node.
    pub fn check_applied(&mut self, applied: &AppliedCommand, epoch: u64) -> Result<(), Violation> {
        self.check_log_time_grows(applied)?;
        let last_revision = self.last_revision_in(epoch);
        check_revision_grows(applied, last_revision)?;

        // A command that changes no entry leaves the revision as it is.
        let new_revision = applied.outcome.change.as_ref().map(|change| change.revision);
        let revision = new_revision.or(last_revision);
        self.last_command =
            LastCommand { index: applied.index, log_time: applied.log_time, epoch, revision };
        check_session_epoch(applied, epoch)?;
        check_versions(applied, epoch)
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

    /// Returns the latest revision, or None if no entry has changed yet in the state machine with id `epoch`.
    const fn last_revision_in(&self, epoch: u64) -> Option<u64> {
        // A recovered cluster begins a new epoch, whose first revision is unknown to the checker.
        if epoch == self.last_command.epoch { self.last_command.revision } else { None }
    }

    /// Resets the checker to this log index and time, after the cluster was rebuilt from one surviving node.
    pub fn reset_after_recovery(&mut self, index: u64, log_time: UnixMillis) {
        self.last_command = LastCommand { index, log_time, ..LastCommand::default() };
        self.digests.clear();
    }

    /// Returns the timestamp of the newest command that any node has applied.
    pub const fn log_time(&self) -> UnixMillis {
        self.last_command.log_time
    }
}

/// Checks that a command that changes entries gets the next revision.
fn check_revision_grows(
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

/// Checks that the state machine rejects commands of client sessions from before the cluster's recovery.
///
/// Each recovery from one surviving node gives the cluster a new `epoch`.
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

/// Checks that all entries written by a command have that command's version (epoch and revision).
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
