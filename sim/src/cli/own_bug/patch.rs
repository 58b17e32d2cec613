//! Applies the changes of one bug to the sources, in memory.
//!
//! Build scripts also compile this file, so it uses only the standard library.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use super::format::{Change, Mistake};

/// Largest number of line numbers that an error lists.
const LISTED_LINES_MAX: usize = 5;

/// Returns the new text of each changed file, by its path in the package.
pub fn apply(package: &Path, changes: &[Change]) -> Result<BTreeMap<String, String>, Mistake> {
    if changes.is_empty() {
        return Err(Mistake::in_whole_file(
            "no change; write `file: src/...`, the correct code after `-`, and the wrong code \
             after `+`, as in sim/example.bug",
        ));
    }
    let mut texts = BTreeMap::new();
    for file in changes.iter().map(|change| &change.file).collect::<BTreeSet<_>>() {
        let changes: Vec<_> = changes.iter().filter(|change| change.file == *file).collect();
        let source =
            read_source(package, file).map_err(|error| Mistake::at(changes[0].file_line, error))?;
        texts.insert(file.clone(), apply_to_text(source, &changes)?);
    }
    Ok(texts)
}

/// Returns where a text contains another one, regardless of spaces and line breaks.
pub fn find(text: &str, wanted: &str) -> Vec<Range<usize>> {
    let wanted: Vec<char> = wanted.chars().filter(|char| !char.is_whitespace()).collect();
    let chars: Vec<_> = text.char_indices().filter(|(_, char)| !char.is_whitespace()).collect();
    let found = chars.windows(wanted.len()).filter(|it| it.iter().map(|(_, c)| c).eq(&wanted));
    found.map(|it| it[0].0..it[it.len() - 1].0 + it[it.len() - 1].1.len_utf8()).collect()
}

fn read_source(package: &Path, file: &str) -> Result<String, String> {
    if !file.starts_with("src/") || file.split('/').any(|part| part == "..") {
        return Err(format!(
            "{file:?} is not a path in src/; a bug can change only the engine, so write a path \
             such as src/kv/machine.rs"
        ));
    }
    // Cargo compiles the originals of these two files, not their copies.
    if matches!(file, "src/lib.rs" | "src/main.rs") {
        return Err(format!("a bug cannot change {file}; put the bug into a module"));
    }

    // The build looks up files by their exact names, even if the file system ignores case.
    let mut path = package.to_owned();
    for part in file.split('/') {
        let mut entries = fs::read_dir(&path).into_iter().flatten().flatten();
        if !entries.any(|entry| entry.file_name() == part) {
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

fn apply_to_text(mut text: String, changes: &[&Change]) -> Result<String, Mistake> {
    let mut edits = Vec::new();
    for change in changes {
        edits.push((locate(&text, change)?, change));
    }
    edits.sort_by_key(|(place, _)| place.start);
    for [(first_place, first), (second_place, second)] in edits.array_windows() {
        if first_place.end > second_place.start {
            let message = format!("the change overlaps the one in line {}; merge them", first.line);
            return Err(Mistake::at(second.line, message));
        }
    }
    for (place, change) in edits.into_iter().rev() {
        // A comment at the end of the new code must not swallow the rest of the source line.
        let ends_with_comment =
            |code: &str| code.lines().last().is_some_and(|it| it.contains("//"));
        let adds_comment = ends_with_comment(&change.new) && !ends_with_comment(&change.old);
        let new = if adds_comment { change.new.trim_start() } else { change.new.trim() };
        text.replace_range(place, new);
    }
    Ok(text)
}

/// Returns the only place of a change's old code.
fn locate(text: &str, change: &Change) -> Result<Range<usize>, Mistake> {
    let Change { file, line, old, new, .. } = change;
    if old.split_whitespace().eq(new.split_whitespace()) {
        let message = "the old and the new code are equal; start correct code with `-` and wrong \
                       code with `+`, in the first column";
        return Err(Mistake::at(*line, message));
    }
    match &find(text, old)[..] {
        [place] => Ok(place.clone()),
        [] => {
            let is_absent = |code: &&str| !code.is_empty() && find(text, code).is_empty();
            let message = match old.lines().map(str::trim).find(is_absent) {
                Some(code) => format!("{file} does not contain `{code}`; copy the code from there"),
                None => format!(
                    "{file} does not contain these lines in a row; include all lines between \
                     them, also comments"
                ),
            };
            Err(Mistake::at(*line, message))
        }
        places => {
            let line_of = |place: &Range<usize>| text[..place.start].matches('\n').count() + 1;
            let listed = places.iter().take(LISTED_LINES_MAX);
            let lines: Vec<_> = listed.map(|place| line_of(place).to_string()).collect();
            let message = format!(
                "{file} contains the old code {} times (lines {}{}); to choose one, add a \
                 neighbouring line that starts with a space",
                places.len(),
                lines.join(", "),
                if places.len() > LISTED_LINES_MAX { ", ..." } else { "" },
            );
            Err(Mistake::at(*line, message))
        }
    }
}
