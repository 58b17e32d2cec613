//! A program that writes a copy of the engine's sources with bugs: `copy_engine TARGET [OWN_BUG]`.
//!
//! The engine's `build.rs` compiles the program and runs it in the top folder of the repository. A
//! copy with the user's own bug contains only that bug, in place of the correct code.

mod apply;
#[path = "../sim/src/cli/own_bug/format.rs"]
mod format;
#[path = "../sim/src/cli/own_bug/patch.rs"]
mod patch;

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use apply::{Bug, Result};

fn main() -> ExitCode {
    let mut arguments = env::args_os().skip(1).map(PathBuf::from);
    let target = arguments.next().expect("the build script passes the target folder");
    if let Err(error) = copy_engine(&target, arguments.next().as_deref()) {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn copy_engine(target: &Path, own_bug: Option<&Path>) -> Result<()> {
    let package = Path::new(".");
    let mut bugs = apply::read_bugs(&package.join("bugs"))?;
    for bug in &mut bugs {
        bug.name = bug.name.replace('-', " ");
    }
    let mut modules = format!("pub mod mutant;\n{}", apply::module_list(package)?);
    let mut replacements = BTreeMap::new();
    if let Some(path) = own_bug {
        replacements = format::read(path)
            .and_then(|changes| patch::apply(package, &changes))
            .map_err(|mistake| mistake.describe(path))?;
        // The names of the other bugs stay, because the simulators and tests refer to their lists.
        bugs.iter_mut().for_each(|bug| bug.changes.clear());
        modules = without_warnings(&modules);
    }
    let mut mutant_module = include_str!("mutant.rs").to_owned() + &constants(&bugs);
    mutant_module += &format!("\nconst HAS_OWN_BUG: bool = {};\n", own_bug.is_some());
    replacements.insert("src/modules.rs".to_owned(), modules);
    replacements.insert("src/mutant.rs".to_owned(), mutant_module);
    apply::copy_with_bugs(package, target, &bugs, replacements)
}

/// Turns off the warnings in a list of modules, because a bug often leaves code unused.
fn without_warnings(modules: &str) -> String {
    let lines = modules.lines().map(|line| {
        let is_module = line.contains("mod ") && line.ends_with(';');
        format!("{}{line}\n", if is_module { "#[allow(warnings)]" } else { "" })
    });
    lines.collect()
}

/// Returns a constant for each list, with the names of its bugs.
fn constants(bugs: &[Bug]) -> String {
    let mut lists: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for bug in bugs {
        let folder = bug.path.parent().and_then(Path::file_name).expect("the file is in a folder");
        lists.entry(folder.to_string_lossy().to_uppercase()).or_default().push(&bug.name);
    }
    let mut text = String::new();
    for (list, names) in &lists {
        text += &format!("\n/// The bugs in `bugs/{}`.\n", list.to_lowercase());
        text += &format!("pub const {list}: &[&str] = &{names:?};\n");
    }
    let lists: Vec<_> = lists.into_keys().collect();
    text + &format!("\nconst LISTS: &[&[&str]] = &[{}];\n", lists.join(", "))
}
