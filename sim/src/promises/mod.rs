//! Promises (invariants) that the simulator checks.
//!
//! A [`Promise`] has a name and one sentence; [`PROMISES`] lists them. A promise with a long
//! check has a file of its name: "one leader" is `raft/one_leader.rs`. The file holds the promise,
//! its check and the state that only this check needs. Each folder's `mod.rs` holds the shared
//! state, the order of the checks, and the promises that the world or the clients check; the
//! comment of such a promise names the place of the check.
//!
//! - `raft`: terms, logs and elections.
//! - `membership`: changes of the voters.
//! - `bootstrap`: the first start of a cluster.
//! - `durability`: state that must survive a crash.
//! - `machine`, `expiry`: the replicated state machine and the expiry of its entries.
//! - `node`: panics, stops and unanswered requests.
//! - `healing`: the recovery of Raft after all faults are repaired.
//! - `temporary_errors_end`: leaks.
//! - `replicas`: CRDT replicas.
//! - `locks`: the holders of a lock.
//! - `production`: promises that only `cargo madsim` checks. [`PROMISES`] omits them.
//!
//! After each step, the simulator reports to the `Checker` what the step changed: a node wrote an
//! entry, applied a command or sent a message. The checker examines only these changes, so checking
//! costs less than the step itself. The checks use the engine's types but not its decisions: they
//! judge a node by what they have observed from outside.
//!
//! Programs that use the simulator as a library can add invariants; see [`Invariant`].

mod bootstrap;
mod checker;
mod durability;
mod expiry;
mod first_seen;
mod healing;
mod locks;
mod machine;
mod membership;
mod node;
#[cfg(madsim)]
mod production;
mod raft;
mod replicas;
mod temporary_errors_end;

use std::fmt;
use std::panic::Location;

use crate::names::NodeName;
pub use crate::world::Invariant;
pub(crate) use checker::Checker;
pub(crate) use durability::DurableState;
pub(crate) use durability::damage_is_refused::{check_damaged_snapshots, undetected_damage};
pub(crate) use durability::durable_before_sent::ReceivedEntries;
pub(crate) use durability::nothing_forgotten::term_was_forgotten;
pub(crate) use durability::nothing_invented::check_data_was_written;
pub(crate) use durability::storage_opens::{disk_does_not_open, start_violation};
pub(crate) use expiry::ExpiryConditions;
pub(crate) use expiry::correct_timestamps::check_newest_timestamp;
pub(crate) use expiry::exact_deadline::check_deadline;
#[cfg(madsim)]
pub(crate) use expiry::{not_early::NOT_EARLY, not_late::NOT_LATE};
pub(crate) use healing::{
    CONVERGED_AFTER_HEALING, FOUNDED_AFTER_HEALING, LEADER_AFTER_HEALING, MAJORITY_SERVES,
    REMOVED_NODE_IS_NO_VOTER, RESOLVED_AFTER_HEALING, check_matches_leader,
    check_operations_resolved, check_removed_node,
};
#[cfg(madsim)]
pub(crate) use locks::NO_LOCK_ENTRY_IS_LEFT;
pub(crate) use locks::{HolderId, LockChecker};
pub(crate) use machine::equal_digests::SAME_STATE_ON_ALL_NODES;
pub(crate) use machine::recomputed_digests::check_recomputed;
pub(crate) use node::{
    NO_PANIC, NO_UNEXPECTED_STOP, OPERATION_ENDS, READS_SERVED, STORAGE_FAILED, check_node_lives,
};
#[cfg(madsim)]
pub(crate) use production::*;
pub(crate) use raft::LastCheck;
#[cfg(madsim)]
pub(crate) use raft::allowed_steps::StepChecker;
pub(crate) use raft::elections_have_a_cause::{CampaignMonitor, ELECTIONS_HAVE_A_CAUSE};
pub(crate) use raft::log_matching::EntryFingerprint;
pub(crate) use raft::newest_format::{check_format_of_command, check_switched};
pub(crate) use replicas::acknowledged_is_kept::check_record_is_synced;
pub(crate) use replicas::no_alarm::{NO_INTERNAL_ERRORS, check_error_counters};
pub(crate) use replicas::reads_the_newest::ClockReadings;
pub(crate) use replicas::reads_what_was_written::READS_WHAT_WAS_WRITTEN;
pub(crate) use replicas::rejected_write_has_no_effect::{PutResults, ValueId};
pub(crate) use replicas::seen_after_healing::{SEEN_AFTER_HEALING, check_sees_members};
pub(crate) use replicas::serves_after_healing::AVAILABLE_AFTER_HEALING;
pub(crate) use replicas::{
    EXCHANGES_ARE_PACED, MembersAndClocks, NO_EARLY_CRDT_EXPIRY, REJECTION_IS_JUSTIFIED,
    ReplicaChanges, UNJOINED_REPLICA_IGNORES_PUSHES, WriteLog,
};

pub(crate) use temporary_errors_end::{
    TEMPORARY_ERRORS_END, check_compacted, check_idle_node, check_idle_session,
    check_no_snapshot_is_due, check_no_unused_segment, check_one_snapshot,
};

/// A promise that the system must always keep (an invariant), with its name and description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promise {
    /// Short name for reports.
    pub name: &'static str,
    /// Sentence that states the invariant, such as "each term has at most one leader".
    pub sentence: &'static str,
}

impl Promise {
    /// Creates a violation of this invariant. Its details end with the caller's file and line.
    #[track_caller]
    pub(crate) fn broken(&self, details: impl Into<String>) -> Violation {
        let caller = Location::caller();
        self.broken_in(&format!("{}:{}", caller.file(), caller.line()), details)
    }

    /// Creates a violation of this invariant. Its details end with the `location` of the check.
    pub(crate) fn broken_in(&self, location: &str, details: impl Into<String>) -> Violation {
        let details = format!("{}\nchecked in {location}", details.into());
        let violation = Violation { name: self.name, sentence: self.sentence, details };
        match self.name.ends_with("after healing") {
            true => violation.witness("all faults are repaired"),
            false => violation,
        }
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

/// Start of a line of the details that names a witness.
pub(crate) const WITNESS: &str = "witness: ";
/// Start of a witness that is the last event about something: `last at n1: role` or `last: left/a0`.
pub(crate) const LAST: &str = "last";

impl Violation {
    /// Names an event on which the check has relied, by its first words, such as `n1 has synced`.
    ///
    /// The page shows the last such event of that node. Without a node, it shows the first of any.
    /// The first line of the details names further witnesses by number: `step 7`, `request 7`,
    /// `at index 7`, `revision 7`, `update 7`, `holder 7` and `watch 7`. The version of an entry names
    /// the steps of updates that have put and read it.
    pub(crate) fn witness(self, event: impl fmt::Display) -> Self {
        self.with_details(&format!("{WITNESS}{event}"))
    }

    /// Names the last event that concerned something that is stuck, such as a key or a watch.
    ///
    /// That event changes the part of a state that is called `subject`, or else has it in its text.
    pub(crate) fn last_event_about(self, subject: impl fmt::Display) -> Self {
        self.witness(format_args!("{LAST}: {subject}"))
    }

    /// Like [`Self::last_event_about`], but only among the events of one node.
    pub(crate) fn last_event_at(self, node: u8, subject: impl fmt::Display) -> Self {
        self.witness(format_args!("{LAST} at {}: {subject}", NodeName(node)))
    }

    /// Names the last event of a node that is stuck, apart from its ticks and messages.
    pub(crate) fn last_event_of(self, node: u8) -> Self {
        self.last_event_at(node, "")
    }

    /// Names the last election that had a winner.
    pub(crate) fn last_election(self) -> Self {
        self.last_event_about("becomes the leader")
    }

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

/// Without it, a client could read an outdated value or lose an acknowledged write.
/// `sim/src/clients` records the history, and checks it at the end of a run.
pub(crate) const LINEARIZABLE: Promise = Promise {
    name: "linearizable",
    sentence: "a single order of all operations, consistent with real time, explains every response and \
               watch event",
};

/// Without it, a seed could not reproduce a failure. The runner runs each seed twice, and compares
/// the hashes of the two runs.
pub(crate) const REPEATABLE: Promise = Promise {
    name: "repeatable",
    sentence: "two runs of the same seed have exactly the same effects",
};

/// Without it, a bug could hang the simulator. Checked in `sim/src/cli/watchdog.rs`.
pub(crate) const RUN_ENDS: Promise =
    Promise { name: "run ends", sentence: "a run ends within a limit on real time and on memory" };

/// All invariants that `cargo sim` checks by default. To check more, implement [`Invariant`].
pub const PROMISES: &[Promise] = &[
    raft::one_leader::ONE_LEADER,
    raft::log_matching::LOG_MATCHING,
    raft::leader_completeness::LEADER_COMPLETENESS,
    raft::committed_once::COMMITTED_ONCE,
    raft::term_grows::TERM_AND_COMMIT_NEVER_DECREASE,
    ELECTIONS_HAVE_A_CAUSE,
    raft::allowed_steps::ALLOWED_STEPS,
    raft::newest_format::NEWEST_FORMAT_RUNS,
    durability::nothing_forgotten::NOTHING_FORGOTTEN,
    durability::nothing_invented::NOTHING_INVENTED,
    durability::durable_before_sent::DURABLE_BEFORE_SENT,
    durability::storage_opens::STORAGE_OPENS,
    durability::damage_is_refused::DAMAGE_IS_REFUSED,
    SAME_STATE_ON_ALL_NODES,
    machine::recomputed_digests::RECOMPUTED_DIGESTS,
    machine::revision_grows::REVISION_GROWS,
    machine::version_once::VERSION_MATCHES_COMMAND,
    machine::log_time_grows::LOG_TIME_GROWS,
    expiry::expiry_order::EXPIRY_ORDER,
    expiry::not_early::NOT_EARLY,
    expiry::not_late::NOT_LATE,
    expiry::exact_deadline::EXACT_DEADLINE,
    expiry::correct_timestamps::CORRECT_TIMESTAMPS,
    membership::quorum_overlap::QUORUM_OVERLAP,
    membership::equal_configurations::EQUAL_CONFIGURATIONS,
    machine::session_lifetime::SESSION_LIFETIME,
    bootstrap::pledge_is_durable_before_sent::PLEDGE_DURABLE_BEFORE_SENT,
    bootstrap::pledged_once::PLEDGE_NEVER_CHANGES,
    bootstrap::cluster_is_founded_once::CLUSTER_STARTS_AS_PLEDGED,
    FOUNDED_AFTER_HEALING,
    READS_SERVED,
    REMOVED_NODE_IS_NO_VOTER,
    OPERATION_ENDS,
    NO_UNEXPECTED_STOP,
    LEADER_AFTER_HEALING,
    MAJORITY_SERVES,
    RESOLVED_AFTER_HEALING,
    CONVERGED_AFTER_HEALING,
    TEMPORARY_ERRORS_END,
    LINEARIZABLE,
    locks::ONE_LOCK_HOLDER,
    locks::TOKENS_GROW,
    locks::NO_LOCK_ENTRY_IS_LEFT,
    replicas::stamps_grow::WRITES_ARE_UNIQUE_AND_ORDERED,
    replicas::covered_write_is_kept::REPLICA_MATCHES_RECEIVED_WRITES,
    replicas::nothing_comes_back::OLD_VALUES_NEVER_RETURN,
    replicas::deletes_are_known::NO_DELETE_IS_MISSED,
    replicas::assumed_coverage_is_right::REPLICATION_IS_NOT_OVERESTIMATED,
    UNJOINED_REPLICA_IGNORES_PUSHES,
    EXCHANGES_ARE_PACED,
    replicas::nothing_from_the_future::NOTHING_FROM_THE_FUTURE,
    replicas::equal_coverage::SAME_WRITES_SAME_VALUES,
    replicas::acknowledged_is_kept::ACKNOWLEDGED_WRITE_IS_KEPT,
    replicas::reads_own_writes::READS_OWN_WRITES,
    READS_WHAT_WAS_WRITTEN,
    replicas::reads_the_newest::READS_THE_NEWEST,
    replicas::rejected_write_has_no_effect::REJECTED_HAS_NO_EFFECT,
    replicas::rejected_write_has_no_effect::PUT_HAPPENS_ONCE,
    NO_EARLY_CRDT_EXPIRY,
    NO_INTERNAL_ERRORS,
    REJECTION_IS_JUSTIFIED,
    AVAILABLE_AFTER_HEALING,
    SEEN_AFTER_HEALING,
    replicas::collected_after_healing::TOMBSTONES_DROPPED_AFTER_HEALING,
    replicas::replicas_converge::REPLICAS_CONVERGE,
    NO_PANIC,
    REPEATABLE,
    RUN_ENDS,
];

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::PROMISES;

    /// Returns the name of each `Promise` constant in a source file or folder.
    fn declared_names(path: &Path) -> Vec<String> {
        // `cargo sim` does not check the promises of the production node.
        if path.ends_with("promises/production") {
            return Vec::new();
        }
        if path.is_dir() {
            let entries = fs::read_dir(path).unwrap();
            return entries.flat_map(|entry| declared_names(&entry.unwrap().path())).collect();
        }
        let source = fs::read_to_string(path).unwrap();
        // A declaration's first string is the name. `concat!` hides this line from the search.
        let declarations = source.split(concat!(": Promise", " =")).skip(1);
        declarations.map(|code| code.split('"').nth(1).unwrap().to_owned()).collect()
    }

    #[test]
    fn every_promise_is_listed() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/promises");
        let mut declared = declared_names(&folder);
        let mut listed: Vec<_> = PROMISES.iter().map(|promise| promise.name).collect();
        declared.sort_unstable();
        listed.sort_unstable();
        assert_eq!(declared, listed);
    }
}
