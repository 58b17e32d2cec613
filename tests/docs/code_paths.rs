//! Checks that the files and functions that `docs/ARCHITECTURE.md` names exist.

use std::fs;
use std::path::Path;

fn read(path: &str) -> Option<String> {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).ok()
}

/// Returns the function and the file of each phrase like "`Node::propose` in `src/core/raft/node.rs`".
fn functions_with_files(page: &str) -> Vec<(&str, &str)> {
    let parts: Vec<&str> = page.split('`').collect();
    let mut found = Vec::new();
    for window in parts.windows(3) {
        let &[item, word, file] = window else { unreachable!("a window has three parts") };
        let function = item.rsplit("::").next().unwrap();
        if word.trim() == "in" && file.starts_with("src/") {
            found.push((function, file));
        }
    }
    found
}

#[test]
fn architecture_names_functions_that_exist() {
    let page = read("docs/ARCHITECTURE.md").unwrap();
    let mut functions = functions_with_files(&page);
    assert!(functions.len() >= 15, "the paths of a write and of a gossip message were found");
    functions.retain(|(function, file)| {
        let source = read(file).unwrap_or_default();
        !source.contains(&format!("fn {function}(")) && !source.contains(&format!("fn {function}<"))
    });
    assert!(functions.is_empty(), "these functions do not exist: {functions:#?}");
}

#[test]
fn architecture_names_files_that_exist() {
    let page = read("docs/ARCHITECTURE.md").unwrap();
    let mut files: Vec<&str> = page.split('`').filter(|part| part.ends_with(".rs")).collect();
    assert!(files.len() >= 20, "the files were found");
    files.retain(|file| read(file).is_none());
    assert!(files.is_empty(), "these files do not exist: {files:#?}");
}
