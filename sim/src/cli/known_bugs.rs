//! Facts about the deliberate bugs: which scenario finds each bug, and which bugs no scenario finds.

/// Name of the simulation scenario in which the nodes run CRDT replicas instead of Raft.
const CRDT_SCENARIO: &str = "crdt";

/// The only bug of `bugs/replicas` that is in the core. The others are in the tasks of the node.
const RESUMES_AFTER_DISK_FAILURE: &str = "durable replica resumes after its disk has failed";

/// Maps the name of a deliberate bug to the simulation scenario that finds the bug fastest.
const FASTEST_SCENARIOS: &[(&str, &str)] = &[
    ("aborted snapshot transfer is not reported", "outages"),
    ("cluster id is saved before the first snapshot", "founding"),
    ("cluster starts before all have pledged", "founding"),
    ("command precedes the switch", "upgrade"),
    ("configuration missing in the snapshot", "membership"),
    ("damaged batch is dropped as incomplete", "disks"),
    ("dropped read is not issued again", "calm"),
    (RESUMES_AFTER_DISK_FAILURE, "crdt"),
    ("history is never compacted", "limits"),
    ("idle leader expires no keys", "ttl"),
    ("increment renews the deadline", "restarts"),
    ("counter wraps around", "restarts"),
    ("lag is never recorded", "sleep"),
    ("downtime does not count", "outages"),
    ("leader forgets the last log time", "clocks"),
    ("membership change sent before it is durable", "membership"),
    ("new leader assumes the switch", "upgrade"),
    ("new leader trusts its own clock", "clocks"),
    ("new member gets a snapshot that lacks it", "membership"),
    ("node pledges twice", "founding"),
    ("one command removes all expired entries", "limits"),
    ("pledge sent before it is durable", "founding"),
    ("priority blocks the election", "bare-majority"),
    ("queued replica records count as durable", "crdt"),
    ("recovered batch is not written again", "disks"),
    ("recovered log is not synced", "restarts"),
    ("recovery returns to an earlier term", "lost-majority"),
    ("removal of an incomplete batch is not synced", "restarts"),
    ("removed node votes", "membership"),
    ("repeated read request confirms newer reads", "races"),
    ("replicated deadline is rounded up", "crdt"),
    ("restore keeps the epoch", "lost-majority"),
    ("restore keeps the sessions", "lost-majority"),
    ("stamps follow the wall clock", "clocks"),
    ("torn tail is accepted", "restarts"),
    ("unknown session is opened silently", "lost-majority"),
];

/// Deliberately planted bug that has no visible effect in a simulation. Another test must find it.
pub(super) struct InvisibleBug {
    pub name: &'static str,
    pub why_invisible: &'static str,
    /// Test that finds the bug, as `file::function`.
    pub test: &'static str,
}

/// Deliberately planted bugs that the simulator cannot find, each with the test that finds it.
pub(super) const INVISIBLE_BUGS: &[InvisibleBug] = &[
    InvisibleBug {
        name: "announced writes are not requested",
        why_invisible: "a later exchange delivers the same writes",
        test: GOSSIP_TEST,
    },
    InvisibleBug {
        name: "crdt snapshot is not compared with its digest",
        why_invisible: "the checksums of the storage reject damaged snapshots first",
        test: CRDT_TEST,
    },
    InvisibleBug {
        name: "delayed clock reading counts as current",
        why_invisible: "delays are too short to make an entry expire too early or too late",
        test: RAFT_TEST,
    },
    InvisibleBug {
        name: "digest forgets the deadline",
        why_invisible: "replicas never disagree about a deadline",
        test: MACHINE_TEST,
    },
    InvisibleBug {
        name: "equal stamps keep the own value",
        why_invisible: "two writes never have the same timestamp",
        test: CRDT_TEST,
    },
    InvisibleBug {
        name: "interrupted removal of a batch is not repeated",
        why_invisible: "it needs a failed removal, a process crash and a power failure in a row",
        test: STORAGE_TEST,
    },
    InvisibleBug {
        name: "leader that gave way campaigns at once",
        why_invisible: "a leader gives way only under a lasting fault, and these scenarios have none",
        test: RAFT_TEST,
    },
    InvisibleBug {
        name: "leader that gave way insists on its priority",
        why_invisible: "a leader gives way only under a lasting fault, and these scenarios have none",
        test: RAFT_TEST,
    },
    InvisibleBug {
        name: "log time goes back",
        why_invisible: "a leader's timestamps are never before log time",
        test: MACHINE_TEST,
    },
    InvisibleBug {
        name: "replica keeps a clock that was ahead",
        why_invisible: "it needs a replica that neither writes nor hears a peer while its clock is ahead",
        test: CRDT_TEST,
    },
    InvisibleBug {
        name: "sleep postpones an exact deadline",
        why_invisible: "it needs a sleep of all nodes while a follower forwards that write",
        test: RAFT_TEST,
    },
    InvisibleBug {
        name: "snapshot is not compared with its digest",
        why_invisible: "the checksums of the storage reject damaged snapshots first",
        test: MACHINE_TEST,
    },
    InvisibleBug {
        name: "ttl starts at the command timestamp",
        why_invisible: "a leader's timestamps are never before log time",
        test: MACHINE_TEST,
    },
    InvisibleBug {
        name: "unresolved commands have no limit",
        why_invisible: "the clients keep within that limit by themselves",
        test: MACHINE_TEST,
    },
    InvisibleBug {
        name: "unresponsive member is asked again",
        why_invisible: "another member delivers the missing writes a little later",
        test: GOSSIP_TEST,
    },
    InvisibleBug {
        name: "write and expiry get separate revisions",
        why_invisible: "the simulated stores never reach a size limit",
        test: MACHINE_TEST,
    },
    InvisibleBug {
        name: "writes are accepted despite different member lists",
        why_invisible: "they harm only a removed member, and no member sends pushes to it",
        test: CRDT_TEST,
    },
];

const MACHINE_TEST: &str =
    "tests/engine/machine_mutants.rs::every_mutant_is_caught_and_unchanged_state_machine_passes";
const RAFT_TEST: &str = "tests/raft/mutants.rs::every_mutant_is_caught_and_unchanged_node_passes";
const STORAGE_TEST: &str =
    "tests/engine/storage_mutants.rs::every_mutant_is_caught_and_unchanged_storage_passes";
const CRDT_TEST: &str =
    "tests/crdt/mutants.rs::every_mutant_is_caught_and_unchanged_crdt_engine_passes";
const GOSSIP_TEST: &str =
    "sim/tests/gossip_mutants.rs::every_mutant_is_caught_and_unchanged_gossip_passes";

/// Returns the name of the scenario that finds a deliberate bug fastest, or None if it is unknown.
pub(super) fn scenario_that_finds_bug_fastest(bug: &str) -> Option<&'static str> {
    if is_crdt_bug(bug) {
        return Some(CRDT_SCENARIO);
    }

    if let Some((_, scenario)) = FASTEST_SCENARIOS.iter().find(|(name, _)| *name == bug) {
        return Some(scenario);
    }
    #[cfg(deliberate_bugs)]
    for (bugs, scenario) in [
        (plimsoll::mutant::LIMITS, "limits"),
        (plimsoll::mutant::PERSISTENCE, "power-failures"),
        (plimsoll::mutant::LOCK, crate::clients::locks::SCENARIO),
    ] {
        if bugs.contains(&bug) {
            return Some(scenario);
        }
    }
    None
}

/// Returns the names of the deliberate bugs in the code that `cargo sim` runs.
#[cfg(deliberate_bugs)]
pub(super) fn all_bugs() -> Vec<&'static str> {
    use plimsoll::mutant::*;
    let replicas = [CRDT, GOSSIP, &[RESUMES_AFTER_DISK_FAILURE]].concat();
    [
        RAFT,
        BOOTSTRAP,
        STORAGE,
        MACHINE,
        CLUSTER,
        LIMITS,
        PERSISTENCE,
        &replicas,
        LOCK,
        &["downtime does not count"],
    ]
    .concat()
}

#[cfg(not(deliberate_bugs))]
pub(super) const fn all_bugs() -> Vec<&'static str> {
    Vec::new()
}

/// Returns true if the deliberate bug affects CRDT nodes.
#[cfg(deliberate_bugs)]
pub(super) fn is_crdt_bug(bug: &str) -> bool {
    use plimsoll::mutant::{CRDT, GOSSIP};
    let is_found_by_crdt_scenario = FASTEST_SCENARIOS.contains(&(bug, CRDT_SCENARIO));
    is_found_by_crdt_scenario || CRDT.contains(&bug) || GOSSIP.contains(&bug)
}

#[cfg(not(deliberate_bugs))]
pub(super) const fn is_crdt_bug(_bug: &str) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn workspace_root() -> &'static Path {
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
    }

    /// Returns true if a test, given as `file::function`, exists and enables the deliberate bug.
    fn test_covers_bug(test: &str, bug: &str) -> bool {
        let Some((file, function)) = test.split_once("::") else { return false };
        let source = std::fs::read_to_string(workspace_root().join(file)).unwrap_or_default();
        let test_exists = source.contains(&format!("#[test]\nfn {function}()"));
        let names_bug = source.contains(&format!("\"{bug}\""));
        test_exists && (names_bug || mentions_list_with_bug(&source, bug))
    }

    /// Returns true if `source` mentions a bug list that contains `bug`, such as `mutant::RAFT`.
    fn mentions_list_with_bug(source: &str, bug: &str) -> bool {
        let bug_file = format!("{}.bug", bug.replace(' ', "-"));
        let folders = workspace_root().join("bugs").read_dir().expect("the folder `bugs` exists");
        for folder in folders.map_while(Result::ok) {
            // For example, `mutant::RAFT` lists all bugs in the folder `bugs/raft`.
            let list = format!("mutant::{}", folder.file_name().to_string_lossy().to_uppercase());
            if folder.path().join(&bug_file).exists() && source.contains(&list) {
                return true;
            }
        }
        false
    }

    #[test]
    fn mutants_that_simulation_misses_are_caught_by_the_named_test() {
        for InvisibleBug { name, test, .. } in INVISIBLE_BUGS {
            assert!(test_covers_bug(test, name), "{test} does not run {name:?}");
        }
        assert!(!test_covers_bug(RAFT_TEST, "log time goes back"), "a bug of another test");
        assert!(!test_covers_bug("tests/raft/mutants.rs::no_such_test", "removed node votes"));
    }
}
