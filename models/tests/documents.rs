//! Checks that `docs/models.md` names every model, and that the engine has the same rules and mutants as
//! the models.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::Path;

use plimsoll_models::collection::TombstoneModel;
use plimsoll_models::exchange::ExchangeModel;
use plimsoll_models::group::ModelGroup as _;
use plimsoll_models::lww_map::LwwMapModel;

const PAGE: &str = include_str!("../../docs/models.md");

#[test]
fn every_model_is_documented() {
    let collection = TombstoneModel::MODELS.iter().map(|entry| entry.name);
    let exchange = ExchangeModel::MODELS.iter().map(|entry| entry.name);
    let lww_map = LwwMapModel::MODELS.iter().map(|entry| entry.name);
    let names: Vec<_> = collection.chain(exchange).chain(lww_map).collect();
    let unique: BTreeSet<_> = names.iter().collect();
    assert_eq!(unique.len(), names.len(), "`cargo models NAME` runs one model");
    for name in names {
        assert!(PAGE.contains(&format!("`{name}`")), "{name} is missing");
    }
}

#[test]
fn every_documented_sync_assumption_has_a_mutant() {
    let page = include_str!("../../docs/design/crdt.md");
    let (_, section) = page.split_once("## An exchange in many messages").unwrap();
    let weakened: BTreeSet<_> = ExchangeModel::MUTANTS.iter().map(|test| test.weakens).collect();
    assert_eq!(numbered_items(section, "").len(), weakened.len());
}

#[test]
fn every_model_mutant_is_also_an_engine_mutant() {
    let bugs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../bugs/crdt");
    for mutant in TombstoneModel::MUTANTS {
        assert!(bugs.join(format!("{}.bug", mutant.name)).exists(), "{}", mutant.name);
    }
}

#[test]
fn design_page_states_the_tombstone_rule_of_the_model() {
    let model = numbered_items(include_str!("../src/collection/rule.rs"), "//! ");
    let engine = numbered_items(include_str!("../../docs/design/crdt.md"), "");
    assert_eq!(model.len(), 12);
    assert_eq!(engine, model);
}

/// Returns the items of the first numbered list in a text, each joined into one line.
fn numbered_items(text: &str, prefix: &str) -> Vec<String> {
    let lines = text.lines().map(|line| line.strip_prefix(prefix).unwrap_or_default());
    let list = lines.skip_while(|line| !line.starts_with("1. "));
    let mut items: Vec<String> = Vec::new();
    for line in list.take_while(|line| !line.is_empty()) {
        match line.strip_prefix("   ") {
            // An indented line continues the previous item.
            Some(rest) => *items.last_mut().unwrap() += &format!(" {}", rest.trim_start()),
            None => items.push(line.to_owned()),
        }
    }
    items
}
