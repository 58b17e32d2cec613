//! Measures how many seeds the simulator needs to find each deliberate bug.
//!
//! A *mutant* is a deliberate bug that the feature `mutants` compiles into the engine.

use std::process::{Command, ExitCode};

use super::{Args, job_of};
use crate::runner::{self, Manner};
use crate::scenario::Scenario;

/// Runs the same command line again in a build with the feature `mutants`.
///
/// The build has its own target folder, so that it does not replace the usual one. `configuration` contains
/// further arguments for cargo.
pub(crate) fn run_again(target: &str, configuration: &[&str]) -> ExitCode {
    // Only a build with the feature `mutants` contains the deliberate bugs. The new program gets the same
    // arguments as this one.
    let arguments = std::env::args().skip(1);
    let status = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["run", "--quiet", "--release", "--package", "plimsoll-sim", "--features", "mutants"])
        .args(configuration)
        .args(["--target-dir", target, "--"])
        .args(arguments)
        .status();
    match status.map(|status| status.code()) {
        Ok(Some(code)) => ExitCode::from(u8::try_from(code).unwrap_or(1)),
        Ok(None) => ExitCode::from(1),
        Err(why) => {
            eprintln!("error: cargo can't be run: {why}");
            ExitCode::from(2)
        }
    }
}

/// Runs each deliberate bug until a seed finds it, and prints a table. Returns true if all were found.
pub(super) fn table(args: &Args, scenarios: &[Scenario]) -> Result<bool, String> {
    // A mutant is a deliberate bug of the engine. If the simulator is good, one of the first seeds violates
    // an invariant (a promise of the engine).
    let seeds = args.seeds.unwrap_or(SEEDS_OF_MUTANT);
    let args = Args { seeds: Some(seeds), ..args.clone() };
    let mut are_all_found = true;
    println!("| mutant | scenario | seeds to catch | broken promise |\n|---|---|---|---|");
    for name in names().filter(|name| can_affect(&args, name)) {
        // Some bugs have no visible effect in a cluster. The table names the test that finds them.
        if let Some((_, why, test)) = NOT_SHOWN.iter().find(|(hidden, ..)| *hidden == name) {
            println!("| {name} | | no visible effect in a cluster: {why}; `{test}` finds it | |");
            continue;
        }

        let scenarios = scenarios_for(name, &args, scenarios);
        let scenario = if let [only] = &scenarios[..] { only.name } else { "all in turn" };
        match first_violation(name, &args, &scenarios, seeds) {
            Some((seeds, promise)) => println!("| {name} | {scenario} | {seeds} | {promise} |"),
            None => {
                println!("| {name} | {scenario} | not within {seeds} | |");
                are_all_found = false;
            }
        }
    }
    Ok(are_all_found)
}

/// Returns true if the deliberate bug can affect the nodes of the chosen scenario.
fn can_affect(args: &Args, name: &str) -> bool {
    match &args.scenario {
        None => true,
        Some(scenario) => (scenario == CRDT_SCENARIO) == is_of_crdt(name),
    }
}

/// Returns the scenarios in which the simulator looks for a deliberate bug.
///
/// If there are several, the seeds alternate between them. `selected` contains the scenarios of the command
/// line: one of them or all.
fn scenarios_for(bug: &str, args: &Args, selected: &[Scenario]) -> Vec<Scenario> {
    // A scenario defines which faults the simulator injects. The command line may select one.
    if args.scenario.is_some() {
        return selected.to_vec();
    }

    // For some bugs, it is known which scenario finds them fastest. Only scenarios with CRDT nodes find bugs
    // in CRDT nodes.
    let fastest_scenario = if is_of_crdt(bug) {
        Some(CRDT_SCENARIO)
    } else {
        let entry = FASTEST_SCENARIOS.iter().find(|(known_bug, _)| *known_bug == bug);
        entry.map(|(_, scenario)| *scenario)
    };
    match fastest_scenario.and_then(Scenario::named) {
        Some(scenario) => vec![scenario],
        // Deliberate bugs in Raft have no effect on CRDT nodes.
        None => selected.iter().filter(|it| it.name != CRDT_SCENARIO).cloned().collect(),
    }
}

/// Runs seeds with a deliberate bug until one violates an invariant.
///
/// Returns the number of seeds and the name of the invariant, or None if no seed finds the bug.
fn first_violation(
    name: &str,
    args: &Args,
    scenarios: &[Scenario],
    seeds: u64,
) -> Option<(u64, &'static str)> {
    // Each seed simulates a cluster whose nodes have the bug, under other random faults.
    let manner = Manner { mutant: Some(name.to_owned()), ..Manner::default() };
    for n in 0..seeds {
        let report = runner::run(&job_of(args, scenarios, n)?, &manner);
        if let Err(violation) = report.result {
            return Some((n + 1, violation.name));
        }
    }
    None
}

/// Default number of seeds after which a deliberate bug counts as not found.
const SEEDS_OF_MUTANT: u64 = 3_000;

/// Name of the scenario with CRDT nodes.
const CRDT_SCENARIO: &str = "crdt";

/// Deliberate bugs, each with the scenario that finds it fastest.
///
/// For a bug that is not listed, the seeds alternate between all scenarios.
const FASTEST_SCENARIOS: &[(&str, &str)] = &[
    ("cluster starts before all have pledged", "founding"),
    ("configuration missing in the snapshot", "membership"),
    ("damaged batch is dropped as incomplete", "disks"),
    ("dropped read is not issued again", "calm"),
    ("leader forgets the last log time", "clocks"),
    ("new leader trusts its own clock", "clocks"),
    ("node pledges twice", "founding"),
    ("pledge sent before it is durable", "founding"),
    ("recovered batch is not written again", "disks"),
    ("recovered log is not synced", "restarts"),
    ("recovery returns to an earlier term", "lost-majority"),
    ("removal of an incomplete batch is not synced", "restarts"),
    ("removed node votes", "membership"),
    ("replicated deadline is rounded up", "crdt"),
    ("restore keeps the epoch", "lost-majority"),
    ("restore keeps the sessions", "lost-majority"),
    ("stamps follow the wall clock", "clocks"),
    ("torn tail is accepted", "restarts"),
    ("unknown session is opened silently", "lost-majority"),
];

/// Deliberate bugs without a visible effect in a simulated cluster, each with the reason and the test that
/// finds it.
const NOT_SHOWN: &[(&str, &str, &str)] = &[
    (
        "announced writes are not requested",
        "a later exchange delivers the same writes",
        GOSSIP_TEST,
    ),
    (
        "crdt snapshot is not compared with its digest",
        "the checksums of the storage reject damaged snapshots first",
        CRDT_TEST,
    ),
    (
        "delayed clock reading counts as current",
        "delays are too short to make an entry expire too early or too late",
        RAFT_TEST,
    ),
    ("digest forgets the deadline", "replicas never disagree about a deadline", MACHINE_TEST),
    ("equal stamps keep the own value", "two writes never have the same timestamp", CRDT_TEST),
    ("history is never compacted", "it only uses more memory", MACHINE_TEST),
    (
        "interrupted removal of a batch is not repeated",
        "it needs a failed removal, a process crash and a power failure in a row",
        STORAGE_TEST,
    ),
    ("log time goes back", "a leader's timestamps are never before log time", MACHINE_TEST),
    (
        "membership change sent before it is durable",
        "it needs a crash during the removal of a member",
        RAFT_TEST,
    ),
    (
        "one command removes all expired entries",
        "the clients never use a thousand keys",
        MACHINE_TEST,
    ),
    (
        "snapshot is not compared with its digest",
        "the checksums of the storage reject damaged snapshots first",
        MACHINE_TEST,
    ),
    (
        "ttl starts at the command timestamp",
        "a leader's timestamps are never before log time",
        MACHINE_TEST,
    ),
    (
        "unresolved commands have no limit",
        "a client never has a thousand unresolved writes",
        MACHINE_TEST,
    ),
    (
        "unresponsive member is asked again",
        "another member delivers the missing writes a little later",
        GOSSIP_TEST,
    ),
    (
        "write and expiry get separate revisions",
        "the simulated stores never reach a size limit",
        MACHINE_TEST,
    ),
    (
        "writes are accepted despite different member lists",
        "they harm only a removed member, and no member sends pushes to it",
        CRDT_TEST,
    ),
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

/// Returns the names of all deliberate bugs.
#[cfg(feature = "mutants")]
fn names() -> impl Iterator<Item = &'static str> {
    use plimsoll::mutant::{BOOTSTRAP, CLUSTER, CRDT, GOSSIP, MACHINE, RAFT, STORAGE};
    let raft = RAFT.iter().chain(BOOTSTRAP).chain(STORAGE).chain(MACHINE).chain(CLUSTER);
    raft.chain(CRDT).chain(GOSSIP).copied()
}

/// Returns true if the deliberate bug affects CRDT nodes.
#[cfg(feature = "mutants")]
fn is_of_crdt(name: &str) -> bool {
    use plimsoll::mutant::{CRDT, GOSSIP};
    let has_crdt_scenario = FASTEST_SCENARIOS.contains(&(name, CRDT_SCENARIO));
    has_crdt_scenario || CRDT.contains(&name) || GOSSIP.contains(&name)
}

#[cfg(not(feature = "mutants"))]
const fn is_of_crdt(_: &str) -> bool {
    false
}

#[cfg(not(feature = "mutants"))]
fn names() -> impl Iterator<Item = &'static str> {
    std::iter::empty()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn text_of(file: &str) -> String {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
        std::fs::read_to_string(root.join(file)).unwrap_or_default()
    }

    /// Returns true if a test checks that it finds this deliberate bug.
    ///
    /// `test` consists of a file and a function, such as `tests/raft/mutants.rs::every_mutant_is_caught`.
    fn test_covers_bug(test: &str, mutant: &str) -> bool {
        let Some((file, function)) = test.split_once("::") else { return false };
        let text = text_of(file);
        if !text.contains(&format!("#[test]\nfn {function}()")) {
            return false;
        }

        // The source of the test names either the bug itself, or the list of all bugs in a folder: the list
        // for `bugs/raft` is `mutant::RAFT`.
        let bugs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../bugs");
        let bug_file = format!("{}.bug", mutant.replace(' ', "-"));
        for folder in bugs.read_dir().expect("the folder exists").map_while(Result::ok) {
            let list = folder.file_name().to_string_lossy().to_uppercase();
            if folder.path().join(&bug_file).exists() && text.contains(&format!("mutant::{list}")) {
                return true;
            }
        }
        text.contains(&format!("\"{mutant}\""))
    }

    #[test]
    fn mutants_that_simulation_misses_are_caught_by_the_named_test() {
        for (mutant, _, test) in NOT_SHOWN {
            assert!(test_covers_bug(test, mutant), "{test} does not run {mutant:?}");
        }
        assert!(!test_covers_bug(RAFT_TEST, "log time goes back"), "a bug of another test");
        assert!(!test_covers_bug("tests/raft/mutants.rs::no_such_test", "removed node votes"));
    }
}
