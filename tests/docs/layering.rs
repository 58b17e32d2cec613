//! Checks the architecture: modules import only from lower layers, the core does not use banned
//! APIs, and files stay readable. `docs/ARCHITECTURE.md` gives the reasons.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Layer of each top-level module of `src/`. A module may use those in lower layers, and those in its
/// own layer where [`SIDEWAYS`] or [`BESIDE`] allows it.
const LAYERS: &[(&str, u32)] = &[
    ("clock", 0),
    ("codec", 0),
    ("entry", 0),
    ("error", 0),
    ("hlc", 0),
    ("keyspace", 0),
    ("limits", 0),
    ("quote", 0),
    ("value", 0),
    ("value_types", 0),
    ("check", 1),
    ("kv", 1),
    ("policy", 1),
    ("kv_api", 1),
    ("lock", 1),
    ("storage", 1),
    ("crdt", 2),
    ("gossip", 2),
    ("raft", 2),
    ("explain", 3),
    ("fork", 3),
    ("json", 3),
    ("private_files", 3),
    ("sql", 3),
    ("storage_fs", 3),
    ("transport", 3),
    ("history", 4),
    ("protocol", 4),
    ("client", 5),
    ("node", 5),
    ("cluster", 6),
    ("http", 6),
    ("store", 7),
    ("config", 8),
    ("engine", 9),
    ("blocking", 10),
    ("fuzz", 10),
    ("lua", 10),
    ("server", 10),
    ("cli", 11),
];

/// Layers whose modules may use each other. In layer 1 they may not: a specification that shares
/// code with the state machine would check the state machine with itself.
const SIDEWAYS: &[u32] = &[0];

/// Further uses in the same layer, as pairs of the user and the used module.
const BESIDE: &[(&str, &str)] = &[
    ("gossip", "crdt"),
    ("sql", "fork"),
    ("sql", "json"),
    ("sql", "private_files"),
    ("storage_fs", "fork"),
    ("storage_fs", "private_files"),
    ("transport", "fork"),
];

/// Layers 0 to 2 are the core: no clock, no random number, no IO, no thread, no hash order.
const CORE_LAYERS: std::ops::RangeInclusive<u32> = 0..=2;

const FILE_LINES_MAX: usize = 800;

struct Source {
    path: PathBuf,
    /// The top-level module that the file belongs to; empty for `lib.rs`, `main.rs`, and files with former names.
    module: String,
    text: String,
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut sources = Vec::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let relative = path.strip_prefix(&root).unwrap();
                let first = relative.iter().next().unwrap().to_str().unwrap();
                let module = match first {
                    "lib.rs" | "main.rs" | "old_names" => String::new(),
                    first => first.trim_end_matches(".rs").to_owned(),
                };
                let text = fs::read_to_string(&path).unwrap();
                sources.push(Source { path, module, text });
            }
        }
    }
    assert!(sources.len() > 10, "the sources were found");
    sources
}

/// The top-level modules that a file names after `crate::`, braces included, with their lines.
/// Test modules count too: a test that looks up is a dependency as well.
fn used_modules(text: &str) -> Vec<(usize, String)> {
    let mut used = Vec::new();
    for (line, content) in text.lines().enumerate() {
        let code = content.split("//").next().unwrap();
        for (start, _) in code.match_indices("crate::") {
            let rest = &code[start + "crate::".len()..];
            assert!(!rest.starts_with('{'), "write one `use crate::module` per line: {content}");
            let name: String =
                rest.chars().take_while(|c| c.is_ascii_lowercase() || *c == '_').collect();
            used.push((line + 1, name));
        }
    }
    used
}

#[test]
fn modules_import_only_from_lower_layers() {
    let layers: BTreeMap<_, _> = LAYERS.iter().copied().collect();
    let mut edges = 0;
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| !source.module.is_empty()) {
        let own = *layers
            .get(source.module.as_str())
            .unwrap_or_else(|| panic!("{} has no layer", source.module));
        for (line, used) in used_modules(&source.text) {
            // Names at the crate's root, such as the public re-exports, are not modules.
            let Some(&layer) = layers.get(used.as_str()) else { continue };
            let is_beside = SIDEWAYS.contains(&own)
                || BESIDE.contains(&(source.module.as_str(), used.as_str()));
            let is_allowed = used == source.module || layer < own || layer == own && is_beside;
            edges += 1;
            if !is_allowed {
                let path = source.path.display();
                violations.push(format!("{path}:{line}: layer {own} uses {used}, layer {layer}"));
            }
        }
    }
    assert!(edges > 50, "the imports were found");
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn core_files_deny_clocks_randomness_and_io() {
    let layers: BTreeMap<_, _> = LAYERS.iter().copied().collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let attribute = "#![deny(clippy::disallowed_types, clippy::disallowed_methods)]";
    let bare: Vec<_> = sources()
        .into_iter()
        .filter(|source| {
            layers.get(source.module.as_str()).is_some_and(|layer| CORE_LAYERS.contains(layer))
        })
        // This module contains only constants.
        .filter(|source| source.module != "limits")
        // Submodules inherit the attribute.
        .filter(|source| {
            let name = source.path.strip_prefix(&root).unwrap().with_extension("");
            name.iter().count() == 1 || name.ends_with("mod") && name.iter().count() == 2
        })
        .filter(|source| !source.text.contains(attribute))
        .map(|source| source.path)
        .collect();
    assert!(bare.is_empty(), "without {attribute}: {bare:?}");
}

#[test]
fn source_files_have_an_introduction_and_limited_length() {
    let mut offences = Vec::new();
    for source in sources() {
        let path = source.path.display();
        if !source.text.starts_with("//!") {
            offences.push(format!("{path} does not open with //!"));
        }
        let lines = source.text.lines().count();
        if lines > FILE_LINES_MAX {
            offences.push(format!("{path} has {lines} lines"));
        }
        for banned in ["cfg(madsim)", "#[ignore", "todo!(", "unimplemented!("] {
            if source.text.contains(banned) {
                offences.push(format!("{path} contains {banned}"));
            }
        }
    }
    assert!(offences.is_empty(), "{offences:#?}");
}

/// An unbiased `select!` picks a ready branch at random, so a simulated run would not be
/// repeatable.
#[test]
fn simulated_code_uses_only_biased_selects() {
    let mut selects = 0;
    for source in sources()
        .iter()
        .filter(|it| ["client", "cluster", "node", "transport"].contains(&&*it.module))
    {
        for (_, rest) in source
            .text
            .match_indices("select! {")
            .map(|(at, it)| source.text.split_at(at + it.len()))
        {
            selects += 1;
            assert!(rest.trim_start().starts_with("biased;"), "{}", source.path.display());
        }
    }
    assert!(selects > 0, "they were found");
}
