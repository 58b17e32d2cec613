//! Unpacks a set of `tests/released`, and compares a store with the entries that the set lists.
//!
//! The program opens the data, and `serde_json` reads both listings, so a fault in the engine's own
//! parser can't hide a difference.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use lzma_rust2::XzReader;
use serde_json::Value as Json;
use tempfile::TempDir;

use super::clock;
use crate::support::program::{Ran, finish};

/// Entries by key, each with all fields of a listing or of an export.
pub type Entries = BTreeMap<String, Json>;

/// Returns a temporary folder with a copy of a set.
pub fn unpack(set: &str) -> TempDir {
    let path = format!("{}/tests/released/{set}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    let file = File::open(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let folder = tempfile::tempdir().unwrap();
    tar::Archive::new(XzReader::new(BufReader::new(file), false)).unpack(&folder).unwrap();
    folder
}

/// Reads a listing (`.json`) or an export (`.jsonl`), and omits the entries that have expired since.
pub fn expected(file: impl AsRef<Path>) -> Entries {
    let file = file.as_ref();
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
    let is_export = file.extension().is_some_and(|extension| extension == "jsonl");
    let mut entries = if is_export { parse_export(&text) } else { parse_listing(&text) };
    assert!(!entries.is_empty(), "{file:?} has no entries");

    let now = clock::now();
    entries.retain(|_, entry| entry["expires_at"].as_f64().is_none_or(|deadline| deadline > now));
    entries
}

fn parse_listing(text: &str) -> Entries {
    let mut page: Json = serde_json::from_str(text).unwrap();
    assert_eq!(page["has_more"], false, "a listing must be complete");
    let Json::Array(items) = page["items"].take() else { panic!("a listing has items") };
    by_key(items)
}

fn parse_export(text: &str) -> Entries {
    by_key(text.lines().map(|line| serde_json::from_str(line).unwrap()))
}

fn by_key(items: impl IntoIterator<Item = Json>) -> Entries {
    let mut entries = Entries::new();
    for item in items {
        let key = item["key"].as_str().unwrap().to_owned();
        assert!(!entries.contains_key(&key), "{key} occurs twice");
        entries.insert(key, item);
    }
    entries
}

/// Returns the entries as an export has them.
pub fn without_versions(mut entries: Entries) -> Entries {
    for entry in entries.values_mut() {
        entry.as_object_mut().unwrap().remove("version");
    }
    entries
}

/// Returns the keys that are missing, are surplus, or differ in any field.
pub fn differing_keys<'a>(found: &'a Entries, expected: &'a Entries) -> Vec<&'a str> {
    let keys: BTreeSet<_> = found.keys().chain(expected.keys()).map(String::as_str).collect();
    keys.into_iter().filter(|key| found.get(*key) != expected.get(*key)).collect()
}

/// Store as the command line reaches it. Each call starts a process, which opens the data anew.
#[derive(Debug)]
pub struct Store {
    folder: PathBuf,
    /// Name of the store, and the options that say where it is.
    arguments: Vec<String>,
}

impl Store {
    pub fn new(folder: impl AsRef<Path>, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(ToString::to_string).collect();
        Self { folder: folder.as_ref().to_owned(), arguments }
    }

    pub fn try_run(&self, command: &str, more: &[&str]) -> Ran {
        let mut arguments = vec![command];
        arguments.extend(self.arguments.iter().map(String::as_str));
        arguments.extend(more);
        finish(&mut clock::plimsoll(&self.folder, &arguments), b"")
    }

    #[track_caller]
    pub fn run(&self, command: &str, more: &[&str]) -> String {
        let ran = self.try_run(command, more);
        assert_eq!(ran.code, 0, "{command} {more:?} of {self:?}: {}", ran.stderr);
        ran.stdout
    }

    #[track_caller]
    pub fn list(&self) -> Entries {
        parse_listing(&self.run("list", &["--json", "--all"]))
    }

    #[track_caller]
    pub fn export(&self) -> Entries {
        parse_export(&self.run("export", &[]))
    }

    #[track_caller]
    pub fn assert_equal(&self, found: &Entries, expected: &Entries) {
        let keys = differing_keys(found, expected);
        let Some(&first) = keys.first() else { return };
        // A value can have megabytes.
        let found = format!("{:?}", found.get(first));
        let expected = format!("{:?}", expected.get(first));
        panic!("{self:?} differs in {keys:?}\n   found: {found:.500}\nexpected: {expected:.500}");
    }

    /// Checks that the store has exactly these entries, and that a write changes only its own key.
    #[track_caller]
    pub fn assert_whole_and_writable(&self, mut expected: Entries) {
        self.assert_equal(&self.list(), &expected);

        let permanent = expected.iter_mut().find(|(_, entry)| entry.get("expires_at").is_none());
        let (key, entry) = permanent.expect("an entry without a deadline");
        let mut put = vec!["--json", key, r#""written today""#];
        let info: Json = serde_json::from_str(&self.run("info", &["--json"])).unwrap();
        // A program may have kept a version across the upgrade.
        if info["conditional_put"].as_bool().unwrap() {
            put.extend(["--if-version", entry["version"].as_str().unwrap()]);
        }
        let written: Json = serde_json::from_str(&self.run("put", &put)).unwrap();
        assert_eq!(written["value"], "written today");
        *entry = written;
        self.assert_equal(&self.list(), &expected);
    }
}

/// Checks that an export imports into each durable kind of store, and comes out equal.
#[track_caller]
pub fn assert_imports(export: &Path) {
    let folder = tempfile::tempdir().unwrap();
    let entries = expected(export);
    for id in ["app:records", "app:deployments", "app:sessions"] {
        let store = Store::new(&folder, &[id]);
        store.run("import", &[export.to_str().unwrap()]);
        store.assert_equal(&store.export(), &entries);
    }
}
