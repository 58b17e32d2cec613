//! Checks the architecture: a wing imports only from lower wings, and files stay readable.
//! `docs/ARCHITECTURE.md` gives the reasons.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const FILE_LINES_MAX: usize = 800;

struct Source {
    path: PathBuf,
    wing: String,
    /// The module of the wing, or of `core/types`, that the file belongs to.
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
                let relative = path.strip_prefix(&root).unwrap().with_extension("");
                let mut names = relative.iter().map(|name| name.to_str().unwrap().to_owned());
                let wing = names.next().unwrap();
                let module = names.find(|name| name != "types").unwrap_or_default();
                let text = fs::read_to_string(&path).unwrap();
                sources.push(Source { path, wing, module, text });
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
fn wings_import_only_from_lower_wings() {
    let lib = include_str!("../../src/lib.rs");
    let height = |source: &Source| lib.find(&format!(" mod {};", source.wing));
    let mut sources = sources();
    sources.retain(|source| height(source).is_some() && source.wing != "old_names");
    let modules: BTreeMap<_, _> = sources.iter().map(|source| (&source.module, source)).collect();
    let mut edges = 0;
    let mut violations = Vec::new();
    for source in &sources {
        for (line, used) in used_modules(&source.text) {
            // Names at the crate's root, such as the public re-exports, are not modules.
            let Some(used) = modules.get(&used) else { continue };
            // A specification that shares code with the state machine would check it with itself.
            let is_shared =
                matches!((&*source.module, &*used.module), ("check", "kv") | ("kv", "check"));
            edges += 1;
            if height(used) > height(source) || is_shared {
                violations.push(format!("{}:{line} uses {}", source.path.display(), used.module));
            }
        }
    }
    assert!(edges > 50, "the imports were found");
    assert!(violations.is_empty(), "{violations:#?}");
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
