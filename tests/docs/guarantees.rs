//! Checks that every claim in `docs/guarantees.md` names at least one test, and that all named
//! tests exist. Also checks the list of the invariants that a node asserts.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const GUARANTEES: &str = include_str!("../../docs/guarantees.md");

/// The rows of the tables of claims: a claim, and its checks in backticks.
fn claims() -> Vec<(String, Vec<String>)> {
    let mut claims = Vec::new();
    for line in GUARANTEES.lines().filter(|line| line.starts_with("| ")) {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [claim, checks] = cells[..] else { panic!("not two cells: {line}") };
        if claim == "claim" {
            continue;
        }
        let checks = checks.split('`').skip(1).step_by(2).map(str::to_owned).collect();
        claims.push((claim.to_owned(), checks));
    }
    claims
}

#[test]
fn every_claim_names_its_checks() {
    let claims = claims();
    assert!(claims.len() >= 25, "the claims were found: {}", claims.len());
    for (claim, checks) in claims {
        assert!(!checks.is_empty(), "no check stands beside: {claim}");
    }
}

/// A check is `path`, `path::function`, `mutant: name`, `fuzz: target`, `scenario: name` or `madsim: fault`.
#[test]
fn every_check_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let bugs: Vec<_> =
        fs::read_dir(root.join("bugs")).unwrap().map(|it| it.unwrap().path()).collect();
    let scenarios = fs::read_to_string(root.join("sim/src/scenario.rs")).unwrap();
    let scenarios: String = scenarios.split_whitespace().collect();
    let processes = fs::read_to_string(root.join("sim/src/production/faults.rs")).unwrap();
    let mut missing = Vec::new();
    for (claim, checks) in claims() {
        for check in checks {
            let exists = if let Some(mutant) = check.strip_prefix("mutant: ") {
                let file = format!("{}.bug", mutant.replace(' ', "-"));
                bugs.iter().any(|folder| folder.join(&file).exists())
            } else if let Some(target) = check.strip_prefix("fuzz: ") {
                root.join("fuzz/fuzz_targets").join(format!("{target}.rs")).exists()
            } else if let Some(scenario) = check.strip_prefix("scenario: ") {
                scenarios.contains(&format!("(\"{scenario}\","))
            } else if let Some(fault) = check.strip_prefix("madsim: ") {
                processes.contains(&format!("report_name: \"{fault}\","))
            } else if let Some((path, function)) = check.split_once("::") {
                fs::read_to_string(root.join(path))
                    .is_ok_and(|text| text.contains(&format!("fn {function}(")))
            } else {
                root.join(&check).exists()
            };
            if !exists {
                missing.push(format!("{check} (of: {claim})"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

/// An error names a broken invariant, so its reader must find that name in the manual.
#[test]
fn manual_lists_exactly_the_invariants_that_a_node_asserts() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut asserted = BTreeSet::new();
    let mut paths = vec![root.join("src")];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if !path.ends_with("invariant.rs") {
            let source = fs::read_to_string(path).unwrap_or_default();
            for definition in source.split(": Invariant = Invariant {").skip(1) {
                asserted.insert(definition.split('"').nth(1).unwrap().to_owned());
            }
        }
    }

    let page = fs::read_to_string(root.join("docs/design/invariants.md")).unwrap();
    let mut listed = BTreeSet::new();
    for table in page.split("| invariant | without it |").skip(1) {
        // The rest of the heading's line and the rule below it come first.
        let rows = table.lines().skip(2).map_while(|line| line.split('|').nth(1));
        listed.extend(rows.map(|name| name.trim().to_owned()));
    }
    assert!(asserted.len() >= 20, "the invariants were found: {asserted:?}");
    assert_eq!(listed, asserted);
}
