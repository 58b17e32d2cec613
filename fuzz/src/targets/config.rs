//! Fuzzes configuration files. Any text must yield a configuration or an error with its location.
//!
//! The first byte selects YAML or `luat.toml`, and the load options for YAML.

use std::fs;
use std::thread_local;

use plimsoll::config::{Config, EntryKind, Environment, LoadOptions, LuatProject};
use plimsoll::error::{Error, ErrorKind};
use plimsoll::policy::{Actor, Permission, Policies, Subject};
use tempfile::TempDir;

use super::input::Input;

pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let choice = input.byte();
    if choice & 1 == 0 {
        yaml(choice & 2 == 0, input.rest());
    } else {
        luat(input.rest());
    }
}

fn yaml(skip_foreign_kinds: bool, text: &[u8]) {
    let Ok(text) = std::str::from_utf8(text) else { return };
    let variables = [("NAME", "cache"), ("EMPTY", ""), ("TEXT", "${env:NAME}: x")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let environment = Environment::Fixed(variables.into());
    let options = LoadOptions { skip_foreign_kinds, environment };
    match Config::parse(text, "/folder", FILE, options) {
        Ok(config) => {
            for entry in config.entries() {
                let id = entry.id();
                assert_eq!(config.entry(id.as_str()).map(|entry| entry.id()), Some(id));
            }
            decide(&config);
        }
        Err(error) => assert_place(&error, FILE, text),
    }
}

/// Checks that accepted policies evaluate without a panic, and that everything is allowed if the
/// configuration has no policies.
fn decide(config: &Config) {
    let kinds = config.entries().iter().map(|entry| entry.kind().clone());
    let policy = |kind| if let EntryKind::Policy(policy) = kind { Some(policy) } else { None };
    let policies: Vec<_> = kinds.filter_map(policy).collect();
    let is_free = policies.is_empty();
    let policies: Policies = policies.into_iter().collect();
    for actor in [Actor::anonymous(), Actor::new("ann")] {
        let rights = policies.rights(&actor, "app:cache");
        for permission in Permission::ALL {
            for subject in [Subject::Key("user:1"), Subject::Prefix(b"user:"), Subject::SomeKey] {
                let is_allowed = rights.allow(permission, subject);
                assert!(is_allowed || !is_free, "{permission:?} is denied by nothing");
            }
        }
    }
}

fn luat(text: &[u8]) {
    FOLDER.with(|folder| {
        let file = folder.path().join("luat.toml");
        fs::write(&file, text).unwrap();
        match LuatProject::find(folder.path()) {
            Ok(project) => {
                // Relative paths are resolved against the folder of the file.
                let data_dir = project.data_dir();
                assert!(data_dir.is_absolute(), "{data_dir:?}");
                assert_eq!(project.kv_file(), data_dir.join("kv.db"));
            }
            Err(error) => {
                assert_place(&error, file.to_str().unwrap(), &String::from_utf8_lossy(text));
            }
        }
    });
}

/// Checks that an error names its file, line and column. Only an error about the whole file may
/// omit the line.
fn assert_place(error: &Error, file: &str, text: &str) {
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error:?}");
    assert!(error.message().contains(file), "{error:?}");
    assert_eq!(error.detail("file"), Some(&file.into()), "{error:?}");
    let detail = |name| error.detail(name).and_then(plimsoll::value::Value::as_integer);
    let Some(line) = detail("line") else {
        let is_of_file = text.len() > plimsoll::limits::CONFIG_FILE_BYTES_MAX || is_empty(error);
        assert!(is_of_file, "without a line: {error:?}");
        return;
    };
    let column = detail("column").expect("a column stands with its line");
    assert!(line >= 1 && column >= 1, "{error:?}");
    // YAML treats a carriage return as a line break, and the end of the text as one more line.
    let lines = 1 + text.split(['\n', '\r']).count();
    assert!(usize::try_from(line).is_ok_and(|line| line <= lines), "{error:?}");
}

fn is_empty(error: &Error) -> bool {
    error.message().contains("the file is empty")
}

const FILE: &str = "app.yaml";

thread_local! {
    static FOLDER: TempDir = tempfile::tempdir().unwrap();
}
