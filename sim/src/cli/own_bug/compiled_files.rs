//! Finds out which source files of the engine are part of this simulator.
//!
//! `cargo sim` and `cargo madsim` enable different features of the engine. Cargo lists the source
//! files of a program in a *dep-info* file next to the program.

use std::{env, fs};

/// Returns the files that this program does not contain. Returns no file if that is unknown.
pub(super) fn not_compiled(files: &[String]) -> Vec<String> {
    let dep_info = env::current_exe().and_then(|path| fs::read_to_string(path.with_extension("d")));
    absent_from(&dep_info.unwrap_or_default(), files)
}

pub(super) fn absent_from(dep_info: &str, files: &[String]) -> Vec<String> {
    // Spaces separate the paths, and a backslash escapes a space within a path.
    let dep_info = dep_info.replace("\\ ", "_").replace('\\', "/");
    let paths: Vec<_> = dep_info.split_whitespace().collect();
    let Some(root) = paths.iter().find_map(|path| path.strip_suffix("sim/src/main.rs")) else {
        return Vec::new();
    };
    let is_compiled = |file: &str| {
        // A build with bugs compiles the copy in the folder `out` of the build script.
        let (original, copy) = (format!("{root}{file}"), format!("/out/{file}"));
        paths.iter().any(|path| *path == original || path.ends_with(&copy))
    };
    files.iter().filter(|file| !is_compiled(file)).cloned().collect()
}
