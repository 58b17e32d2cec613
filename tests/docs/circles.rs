//! Checks that sibling modules import each other one way only: a reader of one module needs only the modules below it.
//!
//! Siblings are modules with the same parent, such as `raft::log` and `raft::node`. An import counts for the siblings
//! that contain the two modules. A parent and its children may import each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Path of a module below the crate, such as `["raft", "log"]`.
type Module = Vec<String>;

#[test]
fn sibling_modules_import_each_other_one_way_only() {
    let mut circles = Vec::new();
    for folder in ["src", "sim/src", "models/src"] {
        let mut sources = BTreeMap::new();
        read_modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder), &[], &mut sources);
        assert!(sources.len() > 20, "the sources in {folder} were found");
        for (parent, imports) in sibling_imports(&sources) {
            for sibling in in_circles(&imports) {
                let imported = &imports[&sibling];
                circles.push(format!("{folder}: {parent}::{sibling} imports {imported:?}"));
            }
        }
    }
    assert!(circles.is_empty(), "import circles: {circles:#?}");
}

#[test]
fn circle_is_found_behind_nested_and_relative_paths() {
    let source = |module: &str, text: &str| {
        (module.split("::").map(str::to_owned).collect::<Module>(), text.to_owned())
    };
    let sources = BTreeMap::from([
        source("raft", "pub use names::Name;"),
        source("raft::names", "use super::user::User;"),
        source("raft::user", "use super::Name;"),
        source("raft::log", "use super::{Ids, node::{Node, tests}}; // use super::top"),
        source("raft::node", "fn f() { crate::raft::ids::next() }"),
        source("raft::ids", "use super::log;"),
        source("raft::top", "use super::log::Log;"),
    ]);
    let imports = &sibling_imports(&sources)["raft"];
    assert_eq!(
        in_circles(imports),
        BTreeSet::from(["ids", "log", "names", "node", "user"].map(str::to_owned))
    );
}

/// Reads the source of each module in a folder, without its unit tests.
fn read_modules(folder: &Path, parent: &[String], sources: &mut BTreeMap<Module, String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let mut module = parent.to_vec();
        if path.is_dir() {
            module.push(name);
            read_modules(&path, &module, sources);
            continue;
        }
        let is_source = path.extension().is_some_and(|extension| extension == "rs");
        if !is_source || ["lib", "main", "tests"].contains(&name.as_str()) {
            continue;
        }
        if name != "mod" {
            module.push(name);
        }
        let text = fs::read_to_string(&path).unwrap();
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        // The simulator's manual imports this trait from `promises`, whose own code does not use it.
        sources.insert(module, text.replace("pub use crate::world::Invariant;", ""));
    }
}

/// Returns the siblings that each module imports, by the parent of the siblings.
fn sibling_imports(
    sources: &BTreeMap<Module, String>,
) -> BTreeMap<String, BTreeMap<String, BTreeSet<String>>> {
    let re_exports = re_exports(sources);
    let mut imports: BTreeMap<_, BTreeMap<_, BTreeSet<_>>> = BTreeMap::new();
    for (module, text) in sources {
        for mut imported in imported_paths(module, text) {
            // The path ends with the name of an item. If its module re-exports the item, follow the path to its origin.
            while !sources.contains_key(&imported) {
                match re_exports.get(&imported) {
                    Some(origin) if *origin != imported => imported.clone_from(origin),
                    _ if imported.pop().is_some() => {}
                    _ => break,
                }
            }
            let common =
                module.iter().zip(&imported).take_while(|(own, other)| own == other).count();
            let (Some(own), Some(other)) = (module.get(common), imported.get(common)) else {
                continue;
            };
            let siblings = imports.entry(module[..common].join("::")).or_default();
            siblings.entry(own.clone()).or_default().insert(other.clone());
        }
    }
    imports
}

/// Returns the original paths of all re-exported items, by the paths under which they are re-exported.
fn re_exports(sources: &BTreeMap<Module, String>) -> BTreeMap<Module, Module> {
    let mut re_exports = BTreeMap::new();
    for (module, text) in sources {
        for start in ["pub use ", "pub(crate) use ", "pub(super) use "] {
            for (at, _) in text.match_indices(start) {
                let mut origins = Vec::new();
                add_paths(&text[at + start.len()..], module, &mut origins);
                for origin in origins {
                    let exported = module.iter().chain(origin.last()).cloned().collect();
                    re_exports.insert(exported, origin);
                }
            }
        }
    }
    re_exports
}

/// Returns all paths in a source that begin with `crate`, `super` or `self`, relative to the crate.
fn imported_paths(module: &Module, text: &str) -> Vec<Module> {
    let mut paths = Vec::new();
    let code: Vec<_> = text.lines().map(|line| line.split("//").next().unwrap()).collect();
    let code = code.join("\n");
    for start in ["crate::", "super::", "self::"] {
        for (at, _) in code.match_indices(start) {
            let is_start =
                !code[..at].ends_with(|c: char| c == ':' || c == '_' || c.is_alphanumeric());
            if is_start {
                add_paths(&code[at..], module, &mut paths);
            }
        }
    }
    paths
}

/// Adds the paths at the start of `code`: one, or one for each item in braces. Returns the code behind them.
fn add_paths<'a>(mut code: &'a str, parent: &[String], paths: &mut Vec<Module>) -> &'a str {
    let mut path = parent.to_vec();
    loop {
        code = code.trim_start();
        if let Some(mut items) = code.strip_prefix('{') {
            loop {
                items = add_paths(items, &path, paths).trim_start_matches([',', ' ', '\n']);
                match items.strip_prefix('}') {
                    Some(rest) => return rest,
                    None if items.is_empty() => return items,
                    None => {}
                }
            }
        }
        let end = code.find(|c: char| c != '_' && !c.is_alphanumeric()).unwrap_or(code.len());
        match &code[..end] {
            "crate" => path.clear(),
            "super" => _ = path.pop(),
            "self" | "" => {}
            name => path.push(name.to_owned()),
        }
        match code[end..].strip_prefix("::") {
            Some(rest) => code = rest,
            None => {
                paths.push(path);
                // Skips `*`, and a new name after `as`.
                let end = code.find([',', '}', ';']).unwrap_or(code.len());
                return &code[end..];
            }
        }
    }
}

/// Returns the modules that import themselves, directly or through others.
fn in_circles(imports: &BTreeMap<String, BTreeSet<String>>) -> BTreeSet<String> {
    let reachable = |from: &String| {
        let (mut reached, mut open) = (BTreeSet::new(), vec![from]);
        while let Some(module) = open.pop() {
            for imported in imports.get(module).into_iter().flatten() {
                if reached.insert(imported.clone()) {
                    open.push(imported);
                }
            }
        }
        reached
    };
    imports.keys().filter(|module| reachable(module).contains(*module)).cloned().collect()
}
