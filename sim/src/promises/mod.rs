//! Invariants that the simulator checks after every step.
//!
//! Each invariant is a [`Promise`]: a name and one sentence. [`PROMISES`] lists all of them; most
//! have one small check in a module of this folder:
//!
//! - `raft`, `elections`, `membership`: terms, logs and voters.
//! - `bootstrap`: the first start of a cluster.
//! - `durability`: state that must survive a crash.
//! - `machine`, `expiry`: the replicated state machine and the expiry of its entries.
//! - `crdt`: CRDT replicas.
//!
//! After each step, the simulator reports to the `Checker` what the step changed: a node wrote an
//! entry, applied a command or sent a message. The checker examines only these changes, so checking
//! costs less than the step itself. The checks use the engine's types but not its decisions: they
//! judge a node by what they have observed from outside.
//!
//! Programs that use the simulator as a library can add invariants; see [`Invariant`].

mod bootstrap;
mod crdt;
mod durability;
mod elections;
mod expiry;
mod first_seen;
mod machine;
mod membership;
mod raft;

use std::fmt;
use std::panic::Location;

use plimsoll::clock::UnixMillis;
use plimsoll::entry::Ttl;
use plimsoll::kv::QualifiedKey;
use plimsoll::raft::{Node, Role};

use crate::world::World;

pub(crate) use bootstrap::{BootstrapChecker, FOUNDED_AFTER_HEALING};
pub(crate) use crdt::{
    AVAILABLE_AFTER_HEALING, ClockReadings, MembersAndClocks, NO_EARLY_CRDT_EXPIRY,
    NO_INTERNAL_ERRORS, READS_WHAT_WAS_WRITTEN, REJECTION_IS_JUSTIFIED, ReplicaChanges,
    SEEN_AFTER_HEALING, UNJOINED_REPLICA_IGNORES_PUSHES, WriteLog,
};
pub(crate) use durability::{
    DurableState, ReceivedEntries, disk_does_not_open, start_violation, term_was_forgotten,
    undetected_damage,
};
pub(crate) use elections::CampaignMonitor;
#[cfg(madsim)]
pub(crate) use elections::ELECTIONS_HAVE_A_CAUSE;
pub(crate) use expiry::{ExpiryChecker, ExpiryConditions};
pub(crate) use machine::{SAME_STATE_ON_ALL_NODES, StateMachineChecker, check_recomputed};
pub(crate) use membership::MembershipChecker;
pub(crate) use raft::{EntryFingerprint, RaftChecker};

/// A promise that the system must always keep (an invariant), with its name and description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// Short name for reports.
    pub name: &'static str,
    /// Sentence that states the invariant, such as "each term has at most one leader".
    pub sentence: &'static str,
}

impl Promise {
    /// Creates the error that reports this invariant as broken, with the caller's file and line.
    #[track_caller]
    pub(crate) fn broken(&self, details: impl Into<String>) -> Violation {
        let caller = Location::caller();
        self.broken_in(&format!("{}:{}", caller.file(), caller.line()), details)
    }

    /// Creates the error that reports this invariant as broken, with the `location` of the failed check.
    pub(crate) fn broken_in(&self, location: &str, details: impl Into<String>) -> Violation {
        let details = format!("{}\nchecked in {location}", details.into());
        Violation { name: self.name, sentence: self.sentence, details }
    }
}

/// Violation of an invariant, as found by a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Short name of the violated invariant.
    pub name: &'static str,
    /// Sentence that states the violated invariant.
    pub sentence: &'static str,
    /// Description of the observed behavior.
    pub details: String,
}

impl Violation {
    /// Appends a line to the details of the violation. An empty line is ignored.
    pub(crate) fn with_details(mut self, line: &str) -> Self {
        if !line.is_empty() {
            self.details += &format!("\n{line}");
        }
        self
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}\n{}", self.name, self.sentence, self.details)
    }
}

/// A custom invariant that the simulator checks after every step.
pub trait Invariant {
    /// Returns the promise that this invariant checks: a name and a description for failure
    /// reports.
    fn promise(&self) -> Promise;

    /// Checks the invariant against the current state of the simulated cluster.
    ///
    /// # Errors
    /// Returns a description of the violation. If the description contains words such as `step 12`,
    /// `request 7` or `index 40`, the failure report also lists the related events.
    fn check(&mut self, world: &World) -> Result<(), String>;

    /// Returns a hint for failure reports on where to find this check's code. The default is the
    /// implementing type's name.
    fn location(&self) -> &'static str {
        std::any::type_name::<Self>()
    }
}

/// All promises that the simulator checks by default. To check more, implement the [`Invariant`]
/// trait.
pub const PROMISES: &[Promise] = &[
    raft::ONE_LEADER,
    raft::LOG_MATCHING,
    raft::LEADER_COMPLETENESS,
    raft::COMMITTED_ONCE,
    raft::TERM_AND_COMMIT_NEVER_DECREASE,
    elections::ELECTIONS_HAVE_A_CAUSE,
    durability::NOTHING_FORGOTTEN,
    durability::DURABLE_BEFORE_SENT,
    durability::STORAGE_OPENS,
    durability::DAMAGE_IS_REFUSED,
    machine::SAME_STATE_ON_ALL_NODES,
    machine::RECOMPUTED_DIGESTS,
    machine::REVISION_GROWS,
    machine::VERSION_MATCHES_COMMAND,
    machine::LOG_TIME_GROWS,
    expiry::EXPIRY_ORDER,
    expiry::NOT_EARLY,
    expiry::NOT_LATE,
    EXACT_DEADLINE,
    membership::QUORUM_OVERLAP,
    membership::EQUAL_CONFIGURATIONS,
    machine::SESSION_OF_EPOCH,
    bootstrap::PLEDGE_DURABLE_BEFORE_SENT,
    bootstrap::PLEDGE_NEVER_CHANGES,
    bootstrap::CLUSTER_STARTS_AS_PLEDGED,
    FOUNDED_AFTER_HEALING,
    READS_SERVED,
    REMOVED_NODE_IS_NO_VOTER,
    OPERATION_ENDS,
    NO_UNEXPECTED_STOP,
    LEADER_AFTER_HEALING,
    RESOLVED_AFTER_HEALING,
    CONVERGED_AFTER_HEALING,
    LINEARIZABLE,
    crdt::WRITES_ARE_UNIQUE_AND_ORDERED,
    crdt::REPLICA_MATCHES_RECEIVED_WRITES,
    crdt::OLD_VALUES_NEVER_RETURN,
    crdt::NO_DELETE_IS_MISSED,
    crdt::REPLICATION_IS_NOT_OVERESTIMATED,
    UNJOINED_REPLICA_IGNORES_PUSHES,
    crdt::NOTHING_FROM_THE_FUTURE,
    crdt::SAME_WRITES_SAME_VALUES,
    crdt::ACKNOWLEDGED_WRITE_IS_KEPT,
    crdt::READS_OWN_WRITES,
    READS_WHAT_WAS_WRITTEN,
    crdt::READS_THE_NEWEST,
    NO_EARLY_CRDT_EXPIRY,
    NO_INTERNAL_ERRORS,
    REJECTION_IS_JUSTIFIED,
    AVAILABLE_AFTER_HEALING,
    SEEN_AFTER_HEALING,
    crdt::TOMBSTONES_DROPPED_AFTER_HEALING,
    crdt::REPLICAS_CONVERGE,
    NO_PANIC,
];

pub(crate) const EXACT_DEADLINE: Promise = Promise {
    name: "exact deadline",
    sentence: "the deadline of a new value is the time of its write plus its time to live, to the \
               millisecond",
};
pub(crate) const OPERATION_ENDS: Promise = Promise {
    name: "operation ends",
    sentence: "a node responds to every request by the first tick after the request's deadline",
};
pub(crate) const NO_UNEXPECTED_STOP: Promise = Promise {
    name: "node lives",
    sentence: "a node stops by itself only after its storage has failed",
};
pub(crate) const READS_SERVED: Promise = Promise {
    name: "reads are answered",
    sentence: "while the cluster has a stable leader, an up-to-date voter answers reads, even if one or \
               two messages are lost",
};
pub(crate) const REMOVED_NODE_IS_NO_VOTER: Promise = Promise {
    name: "removed node knows",
    sentence: "after all faults are repaired, a removed node no longer counts itself as a voter",
};
pub(crate) const LEADER_AFTER_HEALING: Promise = Promise {
    name: "leader after healing",
    sentence: "the cluster elects a leader within ten election timeouts after all faults are repaired",
};
pub(crate) const RESOLVED_AFTER_HEALING: Promise = Promise {
    name: "resolved after healing",
    sentence: "every pending operation gets a known outcome after all faults are repaired",
};
pub(crate) const CONVERGED_AFTER_HEALING: Promise = Promise {
    name: "converged after healing",
    sentence: "all members reach the same state after all faults are repaired, and no expired entry \
               remains",
};
pub(crate) const LINEARIZABLE: Promise = Promise {
    name: "linearizable",
    sentence: "a single order of all operations, consistent with real time, explains every response and \
               watch event",
};
pub(crate) const NO_PANIC: Promise =
    Promise { name: "no panic", sentence: "no input makes a node panic" };

/// Checks that the deadline of a value is the time of the write plus the time to live.
///
/// A value without a time to live must not have a deadline.
pub(crate) fn check_deadline(
    key: &QualifiedKey,
    deadline: Option<UnixMillis>,
    ttl: Option<Ttl>,
    written_at: UnixMillis,
) -> Result<(), Violation> {
    let expected = ttl.map(|ttl| written_at.after(ttl.as_ms()));
    if deadline == expected {
        return Ok(());
    }

    // Report that the `EXACT_DEADLINE` invariant is broken.
    let ttl_text = ttl.map_or("without a time to live".to_owned(), |ttl| {
        format!("with a time to live of {} ms", ttl.as_ms())
    });
    let deadline_text = deadline.map_or("it has no deadline".to_owned(), |deadline| {
        format!("its deadline is {deadline:?}")
    });
    let details = format!("{key:?} was written at {written_at:?} {ttl_text}, but {deadline_text}");
    Err(EXACT_DEADLINE.broken(details))
}

/// Checks the invariants of a simulated Raft cluster, with one checker for each topic.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    pub raft: RaftChecker,
    pub machines: StateMachineChecker,
    pub expiry: ExpiryChecker,
    pub membership: MembershipChecker,
    pub bootstraps: BootstrapChecker,
}

/// State of a node when the simulator last checked it. The next check examines only what has
/// changed since then.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastCheck {
    pub term: u64,
    /// Latest term in which the node was leader.
    pub led_term: u64,
    /// Last committed log index.
    pub commit: u64,
    /// Last applied log index.
    pub applied: u64,
}

impl LastCheck {
    const fn was_leader_in(&self, term: u64) -> bool {
        self.led_term == term
    }

    const fn record_leader_in(&mut self, term: u64) {
        self.led_term = term;
    }
}

impl Checker {
    /// Checks Raft's safety properties for the changes on a node since its last check.
    ///
    /// Returns true if the node has just become leader.
    pub fn check_node(
        &mut self,
        node: &Node,
        last_check: &mut LastCheck,
    ) -> Result<bool, Violation> {
        // We only check what has changed since the node's last check, and update `last_check` as we
        // go. First, the node's term and commit index must not have gone backwards.
        raft::check_term_and_commit_index_never_decrease(node, last_check)?;
        last_check.term = node.term();

        // If the node has committed more entries, they must match those that other nodes committed.
        if node.commit() != last_check.commit {
            self.raft.check_newly_committed_entries(node, last_check.commit)?;
            last_check.commit = node.commit();
        }

        // If it has applied more entries, it must have reached the same state as other nodes did.
        if node.applied() != last_check.applied {
            last_check.applied = node.applied();
            self.machines.check_same_state_as_other_nodes(node)?;
        }

        // If it has just become leader, it must be the only leader of its term, and must have all
        // committed entries. We also tell the caller about the new leader.
        let is_new_leader = node.role() == Role::Leader && !last_check.was_leader_in(node.term());
        if is_new_leader {
            last_check.record_leader_in(node.term());
            self.raft.check_only_leader(node)?;
            self.raft.check_leader_has_committed_entries(node)?;
        }
        Ok(is_new_leader)
    }
}
