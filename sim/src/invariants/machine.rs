//! Invariants of the replicated state machine: equal logs produce equal states, and revisions and log time
//! never decrease.

use plimsoll::clock::UnixMillis;
use plimsoll::kv::Digest;
use plimsoll::raft::{AppliedCommand, Node, RaftId};

use super::raft::element_at;
use super::{LastCheck, Promise, Violation};
use crate::names::MemberName;

pub(crate) const EQUAL_DIGESTS: Promise = Promise {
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
pub(super) const VERSION_ONCE: Promise = Promise {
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

/// State digests and the last applied command, observed across all nodes.
#[derive(Debug, Default)]
pub(crate) struct Machines {
    /// Digest of the state after each index, and the first member that had applied it.
    digests: Vec<Option<(Digest, RaftId)>>,
    /// Last command that any node has applied.
    last: LastCommand,
}

/// Last command that any node has applied, with the state after it.
#[derive(Clone, Copy, Debug, Default)]
struct LastCommand {
    index: u64,
    log_time: UnixMillis,
    epoch: u64,
    revision: u64,
}

impl Machines {
    /// Checks that a node's state equals that of other nodes at the same index.
    pub fn check_digest(
        &mut self,
        node: &Node,
        last_check: &mut LastCheck,
    ) -> Result<(), Violation> {
        // All nodes apply the same commands in the same order, so they must have the same state
        // after each log index. `last_check` contains the state of this node at its previous check.
        let applied = node.applied();
        if applied == last_check.applied {
            return Ok(());
        }
        last_check.applied = applied;

        // The digest is a hash of the whole state. The first node that reaches an index determines
        // the digest for all others.
        let (digest, id) = (node.machine().digest(), node.status().id);
        let first = element_at(&mut self.digests, applied).get_or_insert((digest, id));
        let (first_digest, first_id) = *first;
        if digest == first_digest {
            return Ok(());
        }
        Err(EQUAL_DIGESTS.broken(format!(
            "after index {applied}, the state of {} has the digest {digest}, and that of {} had \
             {first_digest}",
            MemberName(id.0),
            MemberName(first_id.0)
        )))
    }

    /// Returns true if no node has applied this command before.
    pub const fn is_new(&self, applied: &AppliedCommand) -> bool {
        applied.index > self.last.index
    }

    /// Checks a command that a node is the first to apply.
    ///
    /// `epoch` is the current epoch of the state machine. A recovered cluster begins a new one.
    pub fn check_applied(&mut self, applied: &AppliedCommand, epoch: u64) -> Result<(), Violation> {
        // The simulator checks the effects of each command once, when the first node applies it.
        // Log time, the clock of the state machine, must not go back.
        let last = self.last;
        let index = applied.index;
        if applied.log_time < last.log_time {
            return Err(LOG_TIME_GROWS.broken(format!(
                "the command at index {index} has log time {:?}, and the one before had {:?}",
                applied.log_time, last.log_time
            )));
        }

        // A command that changes an entry gets the next revision. A recovered cluster begins a new epoch and
        // continues from a revision that is not known here (0), so the first change is not checked.
        let last_revision = if epoch == last.epoch { last.revision } else { 0 };
        let mut revision = last_revision;
        if let Some(change) = &applied.outcome.change {
            revision = change.revision;
            if last_revision != 0 && revision != last_revision + 1 {
                return Err(REVISION_GROWS.broken(format!(
                    "the command at index {index} made revision {revision}, and the last revision was \
                     {last_revision}"
                )));
            }
        }
        self.last = LastCommand { index, log_time: applied.log_time, epoch, revision };

        // A client session is valid only in the epoch in which it was opened. In another epoch, the state
        // machine must refuse its commands without executing them.
        if let Some(stamp) = applied.command.session
            && stamp.session.epoch != epoch
            && !applied.outcome.reply.is_refused_unexecuted()
        {
            return Err(SESSION_OF_EPOCH.broken(format!(
                "the command at index {index} of session {:?} was executed in epoch {epoch:x}",
                stamp.session
            )));
        }
        check_versions(applied, epoch)
    }

    /// Forgets the states of a cluster that has lost most of its disks. The cluster was recovered
    /// from one node, and begins a new epoch after the log index `index`.
    pub fn restart(&mut self, index: u64, log_time: UnixMillis) {
        self.last = LastCommand { index, log_time, epoch: 0, revision: 0 };
        self.digests.clear();
    }

    /// Returns the time that the clock of the state machine shows after the last command that any node has
    /// applied.
    ///
    /// Only commands advance this clock, which is called log time.
    pub const fn log_time(&self) -> UnixMillis {
        self.last.log_time
    }
}

/// Checks that each entry written by a command has the command's epoch and revision as its version.
fn check_versions(applied: &AppliedCommand, epoch: u64) -> Result<(), Violation> {
    // A version identifies one write of an entry. It consists of the epoch of the cluster and the
    // revision, a counter of changes.
    let Some(change) = &applied.outcome.change else { return Ok(()) };
    let expected = plimsoll::entry::Version::Numbered { epoch, revision: change.revision };
    for record in change.events.iter().filter_map(|event| event.record.as_ref()) {
        if record.version != expected {
            return Err(VERSION_ONCE.broken(format!(
                "the command at index {} made version {:?} instead of {expected:?}",
                applied.index, record.version
            )));
        }
    }
    Ok(())
}

/// Checks that the digest that a node maintains equals the digest of its whole state.
///
/// A node updates its digest with every change. The simulator computes it anew only at the end of a run.
pub(crate) fn check_recomputed(node: &Node) -> Result<(), Violation> {
    // The digest is a hash of all entries and client sessions.
    let (maintained, recomputed) = (node.machine().digest(), node.machine().recomputed_digest());
    if maintained == recomputed {
        return Ok(());
    }
    Err(RECOMPUTED_DIGESTS.broken(format!(
        "{} maintains the digest {maintained}, but its state has {recomputed}",
        MemberName(node.status().id.0)
    )))
}
