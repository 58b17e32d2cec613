//! Finds out which source files of the engine are part of this simulator.
//!
//! `cargo sim` and `cargo madsim` enable different features of the engine. Cargo lists the source
//! files of a program in a *dep-info* file next to the program.

use std::{env, fs};

/// Returns the source files among `files` that were not compiled into this program.
///
/// If cargo's list of compiled files is missing, all files count as compiled.
pub(super) fn not_compiled(files: &[String]) -> Vec<String> {
    let dep_info = env::current_exe().and_then(|path| fs::read_to_string(path.with_extension("d")));
    absent_from(&dep_info.unwrap_or_default(), files)
}

pub(super) fn absent_from(dep_info: &str, files: &[String]) -> Vec<String> {
    // Cargo's dep-info file lists the compiled sources, separated by spaces. Mask the escaped
    // spaces within paths, and convert the separators of Windows.
    let normalized = dep_info.replace("\\ ", "_").replace('\\', "/");
    let paths: Vec<_> = normalized.split_whitespace().collect();

    // The simulator's main file is always listed, so its path reveals the repository's root.
    let Some(root) = paths.iter().find_map(|path| path.strip_suffix("sim/src/main.rs")) else {
        return Vec::new();
    };
    let is_compiled = |file: &str| {
        // Cargo has compiled either the original file or its patched copy in the folder `out`.
        let (original, copy) = (format!("{root}{file}"), format!("/out/{file}"));
        paths.iter().any(|path| *path == original || path.ends_with(&copy))
    };
    files.iter().filter(|file| !is_compiled(file)).cloned().collect()
}
