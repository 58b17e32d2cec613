//! Checks that the documents name every model and every unrefuted bug, and that the engine has the same
//! mutants as the models.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::Path;

use plimsoll_models::collection::TombstoneModel;
use plimsoll_models::conditional_write::{ConditionalWriteModel, IncrementModel};
use plimsoll_models::exchange::ExchangeModel;
use plimsoll_models::group::ModelGroup;
use plimsoll_models::lock::LockModel;
use plimsoll_models::log_time::LogTimeModel;
use plimsoll_models::lww_map::LwwMapModel;
use plimsoll_models::membership::MembershipModel;
use plimsoll_models::progress::ProgressModel;
use plimsoll_models::raft::RaftModel;
use plimsoll_models::read_index::ReadIndexModel;
use plimsoll_models::recovery::RecoveryModel;
use plimsoll_models::supervisor::SupervisorModel;

const PAGE: &str = include_str!("../../docs/models.md");
const REFERENCE: &str = include_str!("../README.md");

/// The invariants, model names and mutants of a model of the engine's code.
struct EngineModel {
    invariants: Vec<&'static str>,
    variants: Vec<&'static str>,
    /// The name, the violated invariant and the number of events of each mutant.
    mutants: Vec<(&'static str, &'static str, usize)>,
}

fn engine_models() -> [EngineModel; 10] {
    fn describe<G: ModelGroup>() -> EngineModel {
        EngineModel {
            invariants: G::INVARIANTS.iter().map(|invariant| invariant.name).collect(),
            variants: G::MODELS.iter().map(|model| model.name).collect(),
            mutants: G::MUTANTS.iter().map(|it| (it.name, it.violates, it.events)).collect(),
        }
    }
    [
        describe::<ConditionalWriteModel>(),
        describe::<IncrementModel>(),
        describe::<RaftModel>(),
        describe::<ReadIndexModel>(),
        describe::<MembershipModel>(),
        describe::<ProgressModel>(),
        describe::<RecoveryModel>(),
        describe::<LockModel>(),
        describe::<LogTimeModel>(),
        describe::<SupervisorModel>(),
    ]
}

#[test]
fn each_invariant_of_the_engine_has_two_mutants_with_short_counterexamples() {
    let mutants: Vec<_> = engine_models().into_iter().flat_map(|model| model.mutants).collect();
    for invariant in engine_models().into_iter().flat_map(|model| model.invariants) {
        let count = mutants.iter().filter(|(_, violated, _)| *violated == invariant).count();
        assert!(count >= 2, "{invariant}");
    }
    for (name, _, event_count) in mutants {
        assert!(event_count + 2 <= 20, "{name} may need more than 20 lines");
    }
}

#[test]
fn each_engine_bug_is_refuted_or_explained() {
    let (_, section) = REFERENCE.split_once("## Bugs that no model refutes").unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with("## "));
    let explained = rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next());
    let refuted = engine_models().into_iter().flat_map(|model| model.mutants).map(|it| it.0);
    let mut listed: Vec<_> = refuted.chain(explained).map(|name| format!("{name}.bug")).collect();
    listed.sort();

    let bugs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../bugs");
    // These belong to `cargo madsim`, and a model may refute them too.
    listed.retain(|name| !bugs.join("node").join(name).exists());
    let folders =
        ["cluster", "consensus", "inheritance", "lock", "machine", "raft", "storage", "supervisor"];
    let files = folders.iter().flat_map(|folder| bugs.join(folder).read_dir().unwrap());
    let mut files: Vec<_> =
        files.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    files.sort();
    assert_eq!(listed, files);
}

#[test]
fn manual_quotes_the_tested_example_and_the_true_number_of_states() {
    assert!(PAGE.contains(include_str!("../examples/own_protocol.rs")));
    assert!(
        PAGE.contains(&format!("raft unique={} ", RaftModel::MODELS[0].standard.unique_states))
    );
}

#[test]
fn every_model_is_documented() {
    let collection = TombstoneModel::MODELS.iter().map(|entry| entry.name);
    let exchange = ExchangeModel::MODELS.iter().map(|entry| entry.name);
    let lww_map = LwwMapModel::MODELS.iter().map(|entry| entry.name);
    let mut names: Vec<_> = collection.chain(exchange).chain(lww_map).collect();
    for name in &names {
        assert!(REFERENCE.contains(&format!("`{name}`")), "{name} is missing");
    }
    for EngineModel { variants, .. } in engine_models() {
        assert!(PAGE.contains(&format!("| `{}` |", variants[0])), "{variants:?} is missing");
        names.extend(variants);
    }
    let unique: BTreeSet<_> = names.iter().collect();
    assert_eq!(unique.len(), names.len(), "`cargo models NAME` runs one model");
}

#[test]
fn every_documented_sync_assumption_has_a_mutant() {
    let page = include_str!("../../docs/design/crdt.md");
    let (_, section) = page.split_once("## An exchange in many messages").unwrap();
    let weakened: BTreeSet<_> = ExchangeModel::MUTANTS.iter().map(|test| test.weakens).collect();
    let list = section.lines().skip_while(|line| !line.starts_with("1. "));
    // An indented line continues the previous item.
    let items = list.take_while(|line| !line.is_empty()).filter(|line| !line.starts_with("   "));
    assert_eq!(items.count(), weakened.len());
}

#[test]
fn every_model_mutant_is_also_an_engine_mutant() {
    let bugs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../bugs/crdt");
    for mutant in TombstoneModel::MUTANTS {
        assert!(bugs.join(format!("{}.bug", mutant.name)).exists(), "{}", mutant.name);
    }
}
