//! Tests that an update gives a list item its own hidden fields, and never those of another item.

use std::collections::{BTreeMap, BTreeSet};

use plimsoll::json::payload::{decode, encode};
use plimsoll::store::MemoryStore;
use plimsoll::value::{Moves, from_value, merge_documents, merge_moved, to_value};
use plimsoll::{ErrorKind, MemoryOptions, Outcome, Result, StoreHandle, Value};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::search::search;
use crate::support::shapes::without_shape;

/// Parses JSON with single quotes, in which `BYTES` stands for the bytes `a`.
fn document(json: &str) -> Value {
    let json = json.replace("BYTES", "{'$plimsoll':'bytes','hex':'61'}").replace('\'', "\"");
    decode(json.as_bytes()).unwrap()
}

fn normalized(json: &str) -> String {
    let value = document(json);
    String::from_utf8(encode(&value).unwrap()).unwrap()
}

/// Returns the JSON after an update, or the message of a rejection, which must have written nothing.
#[tokio::main(flavor = "current_thread")]
async fn after(
    stored: &str,
    update: impl AsyncFnOnce(&StoreHandle) -> Result<()>,
) -> std::result::Result<String, String> {
    let store = StoreHandle::new("app:teams", MemoryStore::open(MemoryOptions::default()));
    let value = document(stored);
    let before = store.put("k", value, Default::default()).await.unwrap();
    let result = update(&store).await;
    let read = store.read("k").await.unwrap();
    let entry = read.found.unwrap();
    if let Err(error) = result {
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Invalid, Some(Outcome::None)));
        assert_eq!(entry.version, before.version);
        return Err(error.message().to_owned());
    }
    let json = encode(&entry.value).unwrap();
    Ok(String::from_utf8(json).unwrap())
}

fn after_update(stored: &str, new: &Value) -> std::result::Result<String, String> {
    after(stored, async |store| {
        store.update("k", Default::default(), |_| Ok(new.clone())).await.map(drop)
    })
}

fn after_update_as<T: Serialize + DeserializeOwned>(
    stored: &str,
    new: &Value,
) -> std::result::Result<String, String> {
    after(stored, async |store| {
        store.update_as("k", Default::default(), |_| from_value::<T>(new)).await.map(drop)
    })
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Member {
    id: Option<usize>,
    name: String,
}

/// What the functions of the property see of an item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Visible {
    id: Option<usize>,
    name: String,
    pets: Vec<Member>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Hidden {
    Nothing,
    /// A field that only `update_as` can't see. For `update`, it is a null.
    Field,
    Null,
    NestedNull,
    Bytes,
}

/// An item with its true identity.
#[derive(Clone, Debug, PartialEq)]
struct Item {
    /// Index in the stored list. An added item has none.
    origin: Option<usize>,
    visible: Visible,
    hidden: Hidden,
}

impl Item {
    fn new(origin: Option<usize>, id: Option<usize>, name: String, hidden: Hidden) -> Self {
        let pets = vec![Member { id: None, name: "a".into() }];
        Self { origin, visible: Visible { id, name, pets }, hidden }
    }

    fn json(&self, is_typed: bool) -> String {
        let mark = format!("'of{}'", self.origin.unwrap_or_default());
        let (outer, pet) = match self.hidden {
            Hidden::Nothing => (String::new(), "'a'".to_owned()),
            Hidden::Field if is_typed => (format!(",'secret':{mark}"), "'a'".to_owned()),
            Hidden::Field | Hidden::Null => (format!(",{mark}:null"), "'a'".to_owned()),
            Hidden::NestedNull => (String::new(), format!("'a',{mark}:null")),
            Hidden::Bytes => (String::new(), "BYTES".to_owned()),
        };
        let id = self.visible.id.map_or(String::new(), |id| format!("'id':{id},"));
        format!("{{{id}'name':'{}','pets':[{{'name':{pet}}}]{outer}}}", self.visible.name)
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Remove(usize),
    Edit(usize),
    Move { from: usize, to: usize },
    Add { at: usize, has_id: bool },
}

/// Few names and ids, so that many lists have items that look alike or share an id.
fn stored_items() -> impl Strategy<Value = Vec<Item>> {
    let kinds = [Hidden::Nothing, Hidden::Field, Hidden::Null, Hidden::NestedNull, Hidden::Bytes];
    let item = (option::of(0..4_usize), "[a-d]", prop::sample::select(kinds.to_vec()));
    vec(item, 1..7).prop_map(|items| {
        let numbered = items.into_iter().enumerate();
        numbered.map(|(at, (id, name, hidden))| Item::new(Some(at), id, name, hidden)).collect()
    })
}

fn step() -> impl Strategy<Value = Step> {
    let place = || 0..60_usize;
    prop_oneof![
        place().prop_map(Step::Remove),
        place().prop_map(Step::Edit),
        (place(), place()).prop_map(|(from, to)| Step::Move { from, to }),
        (place(), any::<bool>()).prop_map(|(at, has_id)| Step::Add { at, has_id }),
    ]
}

/// New names and ids are unused ones: an item that takes those of another counts as that item.
fn apply(stored: &[Item], steps: &[Step]) -> Vec<Item> {
    let mut items = stored.to_vec();
    for (number, step) in steps.iter().enumerate() {
        let length = items.len();
        let name = format!("new{number}");
        match *step {
            Step::Add { at, has_id } => {
                let id = has_id.then_some(100 + number);
                items.insert(at % (length + 1), Item::new(None, id, name, Hidden::Nothing));
            }
            _ if length == 0 => {}
            Step::Remove(at) => _ = items.remove(at % length),
            Step::Edit(at) => items[at % length].visible.name = name,
            Step::Move { from, to } => {
                let item = items.remove(from % length);
                items.insert(to % length, item);
            }
        }
    }
    items
}

/// Returns true if exactly one changed item had the id of `item` before, and exactly one has it now.
fn has_sure_id(stored: &[Item], new: &[Item], item: &Item) -> bool {
    let count = |items: &[Item], unchanged: &[Item]| {
        let changed = items.iter().filter(|other| !unchanged.contains(other));
        changed.filter(|other| other.visible.id == item.visible.id).count()
    };
    item.visible.id.is_some() && count(stored, new) == 1 && count(new, stored) == 1
}

/// Returns true if a stored item with hidden fields has more than one possible fate.
fn is_ambiguous(stored: &[Item], new: &[Item]) -> bool {
    let is_reordered = !new.iter().filter_map(|item| item.origin).is_sorted();
    let arrived = Vec::from_iter(new.iter().filter(|item| !stored.contains(item)));
    let has_sure_id = |item: &Item| has_sure_id(stored, new, item);
    let may_become = |old: &Item, new: &Item| {
        let ids_differ = old.visible.id.zip(new.visible.id).is_some_and(|(old, new)| old != new);
        !ids_differ && !has_sure_id(old) && !has_sure_id(new)
    };
    stored.iter().filter(|old| old.hidden != Hidden::Nothing).any(|old| {
        let twins = Vec::from_iter(stored.iter().filter(|other| other.visible == old.visible));
        let staying = twins.iter().filter(|twin| new.contains(twin)).count();
        let twins_differ = twins.iter().any(|twin| twin.json(true) != old.json(true));
        let is_mixed_up = twins_differ && staying > 0 && (staying < twins.len() || is_reordered);
        let has_left = staying < twins.len();
        is_mixed_up || has_left && arrived.iter().any(|item| may_become(old, item))
    })
}

/// Undoes moves that leave no trace, because they only exchange items that look alike.
fn without_invisible_moves(stored: &[Item], new: &[Item]) -> Vec<Item> {
    let mut rest = stored.iter();
    let known = new.iter().filter(|item| stored.contains(item) || has_sure_id(stored, new, item));
    let mut origins = known.filter_map(|item| item.origin);
    if !origins.all(|origin| rest.any(|old| old.visible == stored[origin].visible)) {
        return new.to_vec();
    }
    let mut staying = Vec::from_iter(stored.iter().filter(|item| new.contains(item)));
    let first_twin = |item: &Item| {
        let at = staying.iter().position(|twin| twin.visible == item.visible);
        at.map_or(item, |at| staying.remove(at)).clone()
    };
    new.iter().map(first_twin).collect()
}

fn item_keeps_its_own_hidden_fields_or_an_ambiguous_update_fails(cases: u32) {
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let inputs = (stored_items(), vec(step(), 0..4), any::<bool>());
    let checked =
        TestRunner::new_with_rng(config, rng).run(&inputs, |(stored, steps, is_typed)| {
            let json = |items: &[Item]| {
                let items = Vec::from_iter(items.iter().map(|item| item.json(is_typed)));
                normalized(&format!("[{}]", items.join(",")))
            };
            let new = apply(&stored, &steps);
            let returned = to_value(&Vec::from_iter(new.iter().map(|item| &item.visible))).unwrap();
            let update = if is_typed { after_update_as::<Vec<Visible>> } else { after_update };
            match update(&json(&stored), &returned) {
                Ok(written) => {
                    prop_assert_eq!(written, json(&without_invisible_moves(&stored, &new)))
                }
                Err(message) => prop_assert!(is_ambiguous(&stored, &new), "{message}"),
            }
            Ok(())
        });
    checked.unwrap();
}
search!(item_keeps_its_own_hidden_fields_or_an_ambiguous_update_fails, 3_000, 200_000);

type Update = fn(&str, &Value) -> std::result::Result<String, String>;

/// The function returns what it can see of `expected`, which must then be stored.
#[track_caller]
fn assert_written(update: Update, stored: &str, expected: &str) {
    assert_eq!(
        update(stored, &without_shape(&document(expected))),
        Ok(normalized(expected)),
        "{stored}"
    );
}

#[track_caller]
fn assert_rejected(update: Update, stored: &str, returned: &str, fields: &str) {
    let message = update(stored, &without_shape(&document(returned))).unwrap_err();
    assert!(message.contains(&format!("({fields})")), "{message}");
}

#[test]
fn rejection_names_the_list_the_fields_and_the_remedy() {
    let stored = "{'members':[{'name':'bob','admin':false},{'name':'ann','admin':true,'key':'x'}]}";
    let returned = without_shape(&document("{'members':[{'name':'bob'},{'name':'eve'}]}"));
    assert_eq!(
        after_update_as::<BTreeMap<String, Vec<Member>>>(stored, &returned).unwrap_err(),
        "value.members: the update can't tell which items the function has edited, moved or \
         replaced, and they have parts that it can't see (item.admin, item.key); give each item a \
         unique field \"id\", add the fields to your type, or remove and add items in separate updates"
    );
}

#[test]
fn items_that_look_alike_keep_their_fields_only_in_their_order() {
    let update: Update = after_update_as::<Vec<Member>>;
    let stored = "[{'name':'a','x':1},{'name':'b'},{'name':'a','x':2}]";
    assert_written(update, stored, stored);
    assert_written(update, stored, "[{'name':'a','x':1},{'name':'c'},{'name':'a','x':2}]");
    assert_written(update, stored, "[{'name':'b'}]");
    assert_rejected(update, stored, "[{'name':'b'},{'name':'a'}]", "item.x");
    assert_rejected(update, stored, "[{'name':'a'},{'name':'a'},{'name':'b'}]", "item.x");

    let stored = "[{'name':'b'},{'name':'a','x':1}]";
    assert_written(update, stored, "[{'name':'a'},{'name':'b'},{'name':'a','x':1},{'name':'a'}]");
    assert_rejected(update, stored, "[{'name':'a'},{'name':'a'}]", "item.x");
    assert_written(update, "[{'name':'a','x':1},{'name':'a','x':1}]", "[{'name':'a','x':1}]");
}

#[test]
fn only_a_stored_id_identifies_an_item() {
    #[derive(Serialize, Deserialize)]
    struct Numbered {
        #[serde(default)]
        id: u32,
        name: String,
    }
    let update: Update = after_update_as::<Vec<Numbered>>;
    assert_rejected(update, "[{'name':'ann','x':1}]", "[{'name':'eve'}]", "item.x");

    let stored = "[{'id':1,'name':'ann','x':1}]";
    assert_written(update, stored, "[{'id':1,'name':'anne','x':1}]");
    assert_written(update, stored, "[{'id':2,'name':'eve'}]");
    assert_rejected(update, stored, "[{'id':2,'name':'ann'}]", "item.x");
    assert_rejected(update, stored, "[{'id':1,'name':'b'},{'id':1,'name':'c'}]", "item.x");
}

#[test]
fn type_that_sorts_or_drops_items_does_not_mix_up_their_fields() {
    let update: Update = after_update_as::<BTreeSet<Member>>;
    let stored = "[{'name':'c','x':3},{'name':'b','x':2},{'name':'a','x':1}]";
    assert_written(update, stored, "[{'name':'a','x':1},{'name':'b','x':2}]");
    let stored = "[{'name':'b','x':2},{'name':'b','x':2},{'name':'a','x':1}]";
    assert_written(update, stored, "[{'name':'a','x':1},{'name':'b','x':2},{'name':'c'}]");
}

#[test]
fn tuples_and_variants_follow_the_rules_of_lists_and_maps_their_keys() {
    #[derive(Serialize, Deserialize)]
    enum Seat {
        Free,
        Taken(Member),
        Booked(Member),
    }
    let seats: Update = after_update_as::<Vec<Seat>>;
    let stored = "[{'Taken':{'name':'ann','x':1}}]";
    assert_written(seats, stored, "['Free']");
    assert_written(seats, stored, "[{'Booked':{'name':'eve'}}]");
    assert_rejected(seats, stored, "[{'Taken':{'name':'eve'}}]", "item.Taken.x");

    let pair: Update = after_update_as::<(u32, Member)>;
    assert_written(pair, "[1,{'name':'ann','x':1}]", "[2,{'name':'ann','x':1}]");
    assert_rejected(pair, "[1,{'name':'ann','x':1}]", "[1,{'name':'eve'}]", "item.x");

    let map: Update = after_update_as::<BTreeMap<String, Member>>;
    assert_written(map, "{'a':{'name':'ann','x':1}}", "{'a':{'name':'anne','x':1}}");
    assert_written(map, "{'a':{'name':'ann','x':1}}", "{'e':{'name':'eve'}}");
}

#[test]
fn nulls_bytes_and_kinds_of_numbers_count_as_hidden() {
    assert_rejected(after_update, "[[{'a':1,'b':null}]]", "[[{'a':2}]]", "item[].b");
    assert_rejected(after_update, "[[1,null]]", "[[2]]", "item[2]");
    assert_rejected(after_update, "[BYTES]", "['b']", "item");
    assert_rejected(after_update, "[{'$plimsoll':'table','i:1':1}]", "[[2]]", "item");
    assert_rejected(
        after_update,
        "[{'a':1,'b':null}]",
        "{'$plimsoll':'table','i:1':{'a':2},'s:n':1}",
        "item.b",
    );
    let rows: Update = after_update_as::<Vec<BTreeMap<String, f64>>>;
    assert_rejected(rows, "[{'a':1,'b':0.5}]", "[{'a':1.0,'b':1.5}]", "item.a");

    // Here an edit and a replacement have the same result.
    assert_written(rows, "[{'a':1,'b':0.5}]", "[{'a':2.0,'b':0.5}]");
    assert_written(after_update, "[{'a':1,'b':null}]", "[{'a':1,'b':2}]");
    assert_written(after_update_as::<Vec<f64>>, "[1,2,3]", "[3,2.5,3]");
}

#[test]
fn empty_list_stays_a_list_if_the_changed_items_agree_on_that() {
    assert_written(after_update, "[{'n':1,'tags':['a']}]", "[{'n':1,'tags':[]}]");
    assert_written(after_update, "[{'n':1,'tags':[]}]", "[{'n':2,'tags':[]}]");
    assert_written(after_update, "[{'n':1,'tags':{}}]", "[{'n':2,'tags':{}}]");
    let mixed = "[{'name':'a','pets':[]},{'name':'b','pets':{}}]";
    let renamed = "[{'name':'c','pets':[]},{'name':'d','pets':[]}]";
    assert_rejected(after_update, mixed, renamed, "item.pets");
    // `set_as` stores an empty `Vec` as `{}`, so a program gets this mixture by itself.
    assert_written(after_update_as::<Vec<Visible>>, mixed, renamed);
}

/// A search of the old items for each new one would take 400 million steps.
#[test]
fn long_list_is_matched_without_comparing_all_pairs() {
    let list = |ids: &mut dyn Iterator<Item = usize>, name: &str| {
        let items = Vec::from_iter(ids.map(|id| format!("{{'id':{id},'name':'{name}','x':{id}}}")));
        format!("[{}]", items.join(","))
    };
    let stored = list(&mut (0..20_000), "a");
    let expected = list(&mut (0..20_000).rev(), "b");
    assert_written(after_update_as::<Vec<Member>>, &stored, &expected);
}

#[test]
fn go_matches_names_and_ids_in_any_case() {
    let merged =
        |stored, seen, new| merge_documents(&document(stored), &document(seen), &document(new));
    let renamed = merged("[{'name':'ann'}]", "[{'Name':'ann'}]", "[{'Name':'eve'}]");
    assert_eq!(renamed, Ok(document("[{'name':'eve'}]")));
    let with_id = merged("[{'id':1,'n':1,'x':1}]", "[{'ID':1,'N':1}]", "[{'ID':1,'N':2}]");
    assert_eq!(with_id, Ok(document("[{'id':1,'n':2,'x':1}]")));
    let with_null = merged("[null,{'x':1}]", "[null,{}]", "[{},null]");
    assert_eq!(with_null, Ok(document("[{'x':1},null]")));
    let error = merged("[{'n':1,'x':1}]", "[{'N':1}]", "[{'N':2}]").unwrap_err();
    assert!(error.message().contains("(item.x)"), "{error}");
}

#[test]
fn javascript_keeps_whole_floats_in_the_objects_that_it_has_kept() {
    let stored = document("[{'n':1,'x':1.0},{'n':1,'x':1}]");
    let new = document("[{'n':1,'x':1},{'n':2,'x':1}]");
    let places = vec![(0, 1.into()), (0, 2.into())];
    let mut moves =
        Moves { stored: places.clone(), new: places, same: vec![(0, 0), (1, 2), (2, 1)] };
    let merged = merge_moved(&stored, &new, &moves);
    assert_eq!(merged, Ok(document("[{'n':1,'x':1},{'n':2,'x':1.0}]")));

    moves.same.pop();
    let error = merge_moved(&stored, &new, &moves).unwrap_err();
    assert!(error.message().contains("(item.x)"), "{error}");

    let shifted = merge_moved(&document("[1,2.0,null]"), &document("[2,null]"), &Moves::default());
    assert_eq!(shifted, Ok(document("[2.0,null]")));
}
