//! Puts deliberate bugs into a copy of the sources of a package.
//!
//! In the copy, a function with bugs has its body several times: once for each bug, then the correct
//! one. `mutant::is_active` selects the body at run time. `README.md` describes the format of a bug.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::format::{self, Change};
use crate::patch::find;

pub type Result<T> = std::result::Result<T, String>;

/// A deliberate bug: the file `bugs/<list>/<name>.bug` of a package.
pub struct Bug {
    /// Argument of `mutant::is_active` in the copy.
    pub name: String,
    #[allow(dead_code, reason = "only the engine groups its bugs by folder")]
    pub path: PathBuf,
    pub changes: Vec<Change>,
}

/// Copies `<package>/src` to `<target>/src` and puts the bugs into the copy.
///
/// `replacements` contains texts that replace or add files, by their path in the package. Unchanged
/// files are not written again, so cargo compiles only what has changed.
///
/// # Errors
/// Fails if the old text of a bug does not occur exactly once in its file. The error lists all such
/// bugs.
pub fn copy_with_bugs(
    package: &Path,
    target: &Path,
    bugs: &[Bug],
    mut replacements: BTreeMap<String, String>,
) -> Result<()> {
    let mut errors = Vec::new();
    let mut copied = BTreeSet::new();
    let mut files_with_bugs: BTreeSet<&str> =
        bugs.iter().flat_map(|bug| &bug.changes).map(|change| change.file.as_str()).collect();
    for path in files_in(&package.join("src"))? {
        let name = path.strip_prefix(package).expect("the file is in the package");
        let name = name.to_string_lossy().replace('\\', "/");
        let mut text = replacements.remove(&name).map_or_else(|| read(&path), Ok)?;
        if files_with_bugs.remove(name.as_str()) {
            text = insert_bugs(&name, &text, bugs, &mut errors);
        }
        write_if_changed(&target.join(&name), &text)?;
        copied.insert(target.join(&name));
    }
    errors
        .extend(files_with_bugs.iter().map(|file| format!("a bug changes the absent file {file}")));
    if !errors.is_empty() {
        return Err(errors.join("\n"));
    }
    for (name, text) in replacements {
        write_if_changed(&target.join(&name), &text)?;
        copied.insert(target.join(name));
    }
    for old in files_in(&target.join("src"))?.iter().filter(|path| !copied.contains(*path)) {
        fs::remove_file(old).map_err(|error| format!("{}: {error}", old.display()))?;
    }
    Ok(())
}

/// Reads all `.bug` files below a folder. The name of a bug is that of its file.
pub fn read_bugs(folder: &Path) -> Result<Vec<Bug>> {
    let mut bugs: Vec<Bug> = Vec::new();
    for path in files_in(folder)? {
        if path.extension().is_some_and(|extension| extension == "bug") {
            let name = path.file_stem().expect("the file has a name").to_string_lossy();
            if let Some(other) = bugs.iter().find(|bug| bug.name == name) {
                let (path, other) = (path.display(), other.path.display());
                return Err(format!("{path} has the same name as {other}; rename one"));
            }
            let changes = format::read(&path).map_err(|mistake| mistake.describe(&path))?;
            bugs.push(Bug { name: name.into_owned(), path, changes });
        }
    }
    Ok(bugs)
}

/// Returns the text of a source file with all its bugs. Lines keep their numbers.
fn insert_bugs(file: &str, text: &str, bugs: &[Bug], errors: &mut Vec<String>) -> String {
    let mut functions: BTreeMap<usize, Function> = BTreeMap::new();
    let mut edits = Vec::new();
    for bug in bugs {
        for change in bug.changes.iter().filter(|change| change.file == file) {
            let places = find(text, &change.old);
            let [place] = &places[..] else {
                errors.push(format!(
                    "{:?}: {file} contains this text {} times instead of once:\n{}",
                    bug.name,
                    places.len(),
                    change.old
                ));
                continue;
            };
            let edit = (place.clone(), on_one_line(&change.new));
            let Some(function) = function_around(text, place) else {
                // A new constant, field or function: it is always there, and only the bug uses it.
                let is_in_body = |at| function_around(text, &(at..at)).is_some();
                let is_addition = change.old.lines().all(|line| change.new.contains(line.trim()));
                if !is_addition || place.clone().any(is_in_body) {
                    errors.push(format!(
                        "{:?}: this change would always be active; keep it within the body of one \
                         function:\n{}",
                        bug.name, change.old
                    ));
                }
                edits.push(edit);
                continue;
            };
            if text[function.head..function.body.start].contains("-> impl ") {
                errors.push(format!("{:?}: a function that returns `impl` has one body", bug.name));
            }
            let function = functions.entry(function.head).or_insert(function);
            function.bugs.entry(&bug.name).or_default().push(edit);
        }
    }
    for Function { head, body, bugs } in functions.into_values() {
        let mut wrong_bodies = String::new();
        for (name, edits) in bugs {
            let edits = edits
                .into_iter()
                .map(|(at, new)| (at.start - body.start..at.end - body.start, new));
            let wrong = on_one_line(&edited(&text[body.clone()], edits.collect()));
            wrong_bodies += &format!(" if crate::mutant::is_active({name:?}) {{ {wrong} }} else");
        }
        let signature = text[head..body.start].replacen("const fn ", "fn ", 1);
        edits.push((
            head..body.start,
            format!("#[allow(warnings, clippy::all)] {signature}{wrong_bodies} {{"),
        ));
        edits.push((body.end..body.end, "}".to_owned()));
    }
    edited(text, edits)
}

/// A function in a source file, and the changes that each of its bugs makes.
struct Function<'a> {
    /// Where its first line starts, without the indentation.
    head: usize,
    /// What is between its braces.
    body: Range<usize>,
    bugs: BTreeMap<&'a str, Vec<Edit>>,
}

/// A part of a text, and what replaces it.
type Edit = (Range<usize>, String);

fn edited(text: &str, mut edits: Vec<Edit>) -> String {
    edits.sort_by_key(|(place, _)| place.start);
    let mut text = text.to_owned();
    for (place, new) in edits.into_iter().rev() {
        text.replace_range(place, &new);
    }
    text
}

/// Returns the innermost function that contains a part of a formatted source file.
fn function_around<'a>(text: &str, place: &Range<usize>) -> Option<Function<'a>> {
    let lines = text[..place.start].rmatch_indices('\n').map(|(index, _)| index + 1);
    let mut functions = lines.filter_map(|line| function_at(text, line));
    functions.find(|it| it.body.start <= place.start && place.end <= it.body.end)
}

fn function_at<'a>(text: &str, line: usize) -> Option<Function<'a>> {
    let head = line + text[line..].find(|char| char != ' ')?;
    let first_line = text[head..].lines().next()?;
    let is_qualifier = |word: &&str| {
        word.starts_with("pub")
            || word.ends_with(')')
            || matches!(*word, "async" | "const" | "unsafe")
    };
    if first_line.split(' ').find(|word| !is_qualifier(word)) != Some("fn") {
        return None;
    }
    let start = head + text[head..].find("{\n")? + 1;
    // The closing brace has the indentation of the first line.
    let end = start + text[start..].find(&format!("\n{}}}", &text[line..head]))? + 1;
    Some(Function { head, body: start..end, bugs: BTreeMap::new() })
}

/// Returns code without comments and line breaks.
fn on_one_line(code: &str) -> String {
    let mut joined = String::new();
    for line in code.lines().map(str::trim_start) {
        let comment = line.match_indices("//").find(|(index, _)| {
            // Outside of string literals, the number of quotes is even.
            line[..*index].matches('"').count() % 2 == 0
        });
        let code = comment.map_or(line, |(index, _)| &line[..index]);
        match code.strip_suffix('\\') {
            // A string literal that continues on the next line.
            Some(start) => joined += start,
            None => joined += &format!("{code} "),
        }
    }
    joined
}

/// Returns the module declarations of `lib.rs`, which the branch `else` of `cfg_if!` contains.
pub fn module_list(package: &Path) -> Result<String> {
    let lib = read(&package.join("src/lib.rs"))?;
    let (_, rest) = lib.split_once("\n    } else {\n").ok_or("src/lib.rs has no branch `else`")?;
    let (modules, _) = rest.split_once("\n    }\n").ok_or("the branch `else` does not end")?;
    Ok(format!("{modules}\n"))
}

fn files_in(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let entries = fs::read_dir(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    for entry in entries {
        let path = entry.map_err(|error| error.to_string())?.path();
        if path.is_dir() {
            files.extend(files_in(&path)?);
        } else {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn write_if_changed(path: &Path, text: &str) -> Result<()> {
    if fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    let folder = path.parent().expect("the file is in a folder");
    fs::create_dir_all(folder)
        .and_then(|()| fs::write(path, text))
        .map_err(|error| format!("{}: {error}", path.display()))
}
