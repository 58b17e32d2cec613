//! Checks the architecture: a wing imports only from lower wings, and files stay readable.
//! `docs/ARCHITECTURE.md` gives the reasons.

use std::fs;
use std::path::{Path, PathBuf};

const WINGS: [&str; 6] = ["core", "adapters", "network", "stores", "api", "tools"];
const FILE_LINES_MAX: usize = 800;

struct Source {
    path: PathBuf,
    wing: String,
    /// The module of the wing that the file belongs to.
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
                let module = names.next().unwrap_or_default();
                let text = fs::read_to_string(&path).unwrap();
                sources.push(Source { path, wing, module, text });
            }
        }
    }
    assert!(sources.len() > 10, "the sources were found");
    sources
}

/// Test modules count too: a test that looks up is a dependency as well.
#[test]
fn wings_import_only_from_lower_wings() {
    let mut violations = Vec::new();
    for source in sources() {
        let Some(height) = WINGS.iter().position(|wing| *wing == source.wing) else { continue };
        let allowed = [&WINGS[..=height], &["mutant"]].concat();
        let code = source.text.lines().flat_map(|line| line.split("//").next());
        for path in code.flat_map(|line| line.split("crate::").skip(1)) {
            let names: Vec<_> = path.split(|c: char| !c.is_alphabetic() && c != '_').collect();
            // A specification that shares code with the state machine would check it with itself.
            let is_shared = [("check", "kv"), ("kv", "check")]
                .iter()
                .any(|(own, other)| source.module == *own && names.contains(other));
            if !allowed.contains(&names[0]) || is_shared {
                violations.push(format!("{} uses crate::{path}", source.path.display()));
            }
        }
    }
    assert!(violations.is_empty(), "name the file's own wing, or a lower one: {violations:#?}");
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
        for banned in ["cfg(madsim)", "#[ignore]", "todo!(", "unimplemented!("] {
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
