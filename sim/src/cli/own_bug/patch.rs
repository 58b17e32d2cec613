//! Applies the changes of one bug to the sources, in memory.
//!
//! Build scripts also compile this file, so it uses only the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use super::format::{Change, Mistake};

/// Maximum number of line numbers that an error message lists.
const LISTED_LINES_MAX: usize = 5;

/// Applies the changes in memory, and returns the path and the patched text of each changed file.
pub fn apply(package: &Path, changes: &[Change]) -> Result<BTreeMap<String, String>, Mistake> {
    if changes.is_empty() {
        return Err(Mistake::in_whole_file(
            "no change; write `file: src/...`, the correct code after `-`, and the wrong code \
             after `+`, as in sim/example.bug",
        ));
    }
    let files: BTreeSet<_> = changes.iter().map(|change| in_wing(package, &change.file)).collect();
    let mut patched_texts = BTreeMap::new();
    for file in files {
        let file_changes: Vec<_> =
            changes.iter().filter(|change| in_wing(package, &change.file) == file).collect();
        let error_line = file_changes[0].file_line;
        let source = read_source(package, &file).map_err(|error| Mistake::at(error_line, error))?;
        patched_texts.insert(file, apply_to_text(source, &file_changes)?);
    }
    Ok(patched_texts)
}

/// Completes a path that lacks its wing, such as `src/kv/machine.rs`.
fn in_wing(package: &Path, file: &str) -> String {
    let wings = ["", "core/", "core/types/", "adapters/", "network/", "stores/", "api/", "tools/"];
    let mut paths = wings.iter().map(|wing| file.replacen("src/", &format!("src/{wing}"), 1));
    paths.find(|path| package.join(path).is_file()).unwrap_or_else(|| file.to_owned())
}

/// Returns the byte range of each occurrence of `pattern` in `text`, ignoring all whitespace.
pub fn find(text: &str, pattern: &str) -> Vec<Range<usize>> {
    // Compare without whitespace, but keep the byte offset of each character of the text.
    let pattern_chars: Vec<_> = pattern.chars().filter(|c| !c.is_whitespace()).collect();
    let (offsets, text_chars): (Vec<_>, Vec<_>) =
        text.char_indices().filter(|(_, c)| !c.is_whitespace()).unzip();

    let mut ranges = Vec::new();
    for (first, window) in text_chars.windows(pattern_chars.len()).enumerate() {
        if window == pattern_chars {
            let last = first + window.len() - 1;
            ranges.push(offsets[first]..offsets[last] + text_chars[last].len_utf8());
        }
    }
    ranges
}

fn read_source(package: &Path, file: &str) -> Result<String, String> {
    if !file.starts_with("src/") || file.split('/').any(|part| part == "..") {
        return Err(format!(
            "{file:?} is not a path in src/; a bug can change only the engine, so write a path \
             such as src/core/kv/machine.rs"
        ));
    }
    // Cargo compiles the originals of these two files, not their copies.
    if matches!(file, "src/lib.rs" | "src/main.rs") {
        return Err(format!("a bug cannot change {file}; put the bug into a module"));
    }

    // Compare each part of the path with the folder's listing, because the file system may ignore
    // upper and lower case, while the build script does not.
    let mut path = package.to_owned();
    for part in file.split('/') {
        if !has_entry_named(&path, part) {
            let folder = path.strip_prefix(package).unwrap_or(&path).display();
            return Err(format!(
                "no file {file}; {folder} contains no {part:?}, so check the path"
            ));
        }
        path.push(part);
    }
    if path.is_dir() {
        return Err(format!("{file} is a folder; name a file in it"));
    }
    fs::read_to_string(path).map_err(|error| format!("{file}: {error}"))
}

fn has_entry_named(folder: &Path, name: &str) -> bool {
    fs::read_dir(folder).is_ok_and(|entries| entries.flatten().any(|e| e.file_name() == name))
}

fn apply_to_text(mut text: String, changes: &[&Change]) -> Result<String, Mistake> {
    let mut edits = Vec::new();
    for change in changes {
        edits.push((locate_old_code(&text, change)?, change));
    }
    edits.sort_by_key(|(range, _)| range.start);
    for [(first_range, first), (second_range, second)] in edits.array_windows() {
        if first_range.end > second_range.start {
            let message = format!("the change overlaps the one in line {}; merge them", first.line);
            return Err(Mistake::at(second.line, message));
        }
    }

    // Edit from back to front, so that the remaining ranges stay valid.
    for (range, change) in edits.into_iter().rev() {
        // Keep the line break after a new comment, or the comment would swallow the next code.
        let adds_comment = ends_with_comment(&change.new) && !ends_with_comment(&change.old);
        let new_code = if adds_comment { change.new.trim_start() } else { change.new.trim() };
        text.replace_range(range, new_code);
    }
    Ok(text)
}

fn ends_with_comment(code: &str) -> bool {
    code.lines().last().is_some_and(|line| line.contains("//"))
}

/// Returns the byte range of the code that a change replaces. That code must occur exactly once.
fn locate_old_code(text: &str, change: &Change) -> Result<Range<usize>, Mistake> {
    if change.old.split_whitespace().eq(change.new.split_whitespace()) {
        let message = "the old and the new code are equal; start correct code with `-` and wrong \
                       code with `+`, in the first column";
        return Err(Mistake::at(change.line, message));
    }
    match &find(text, &change.old)[..] {
        [only_match] => Ok(only_match.clone()),
        [] => Err(Mistake::at(change.line, explain_no_match(text, change))),
        matches => Err(Mistake::at(change.line, explain_many_matches(text, &change.file, matches))),
    }
}

fn explain_no_match(text: &str, change: &Change) -> String {
    let file = &change.file;
    for line in change.old.lines().map(str::trim) {
        if !line.is_empty() && find(text, line).is_empty() {
            return format!("{file} does not contain `{line}`; copy the code from there");
        }
    }
    format!(
        "{file} does not contain these lines in a row; include all lines between them, also \
         comments"
    )
}

fn explain_many_matches(text: &str, file: &str, matches: &[Range<usize>]) -> String {
    let mut line_numbers = Vec::new();
    for range in matches.iter().take(LISTED_LINES_MAX) {
        let line_number = text[..range.start].matches('\n').count() + 1;
        line_numbers.push(line_number.to_string());
    }
    if matches.len() > LISTED_LINES_MAX {
        line_numbers.push("...".to_owned());
    }
    format!(
        "{file} contains the old code {} times (lines {}); to choose one, add a neighbouring line \
         that starts with a space",
        matches.len(),
        line_numbers.join(", "),
    )
}
