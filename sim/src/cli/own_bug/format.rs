//! Reads a `.bug` file. `bugs/README.md` describes the format.
//!
//! Build scripts also compile this file, so it uses only the standard library.

use std::path::Path;
use std::{fs, io};

/// A text that occurs once in a source file, and the wrong text that replaces it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// Path of the source file, with `/` between its parts.
    pub file: String,
    /// Number of the line `file:` in the bug file.
    pub file_line: usize,
    /// Number of the change's first line in the bug file.
    pub line: usize,
    pub old: String,
    pub new: String,
}

/// A mistake in a bug file.
#[derive(Debug)]
pub struct Mistake {
    /// Line number, or None if the mistake concerns the whole file.
    pub line: Option<usize>,
    /// The cause and the fix.
    pub message: String,
}

impl Mistake {
    pub fn at(line: usize, message: impl Into<String>) -> Self {
        Self { line: Some(line), message: message.into() }
    }

    pub fn in_whole_file(message: impl Into<String>) -> Self {
        Self { line: None, message: message.into() }
    }

    /// Returns the error message, which starts with the path and the line number.
    pub fn describe(&self, bug_file: &Path) -> String {
        let line = self.line.map_or(String::new(), |line| format!(":{line}"));
        format!("{}{line}: {}", bug_file.display(), self.message)
    }
}

/// Returns the changes of a bug file.
pub fn read(path: &Path) -> Result<Vec<Change>, Mistake> {
    // The simulator and the build script both read the file, so a pipe does not work.
    if path.exists() && !path.is_file() {
        return Err(Mistake::in_whole_file("not a regular file; pass the path of a bug file"));
    }
    let bytes = fs::read(path).map_err(|error| {
        Mistake::in_whole_file(match error.kind() {
            io::ErrorKind::NotFound => {
                "no such file; check the path, or copy sim/example.bug".into()
            }
            _ => error.to_string(),
        })
    })?;
    parse(&decode(&bytes)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. All line breaks become `\n`.
fn decode(bytes: &[u8]) -> Result<String, Mistake> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units)
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    if text.contains('\0') {
        return Err(Mistake::in_whole_file("unknown encoding; save the file as UTF-8 text"));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}

fn parse(text: &str) -> Result<Vec<Change>, Mistake> {
    let mut changes: Vec<Change> = Vec::new();
    let mut file = None;
    let mut starts_change = true;
    for (line, content) in (1..).zip(text.lines()) {
        if content.trim().is_empty() || content.starts_with('#') {
            starts_change = true;
            continue;
        }
        // Decoding replaces invalid bytes. They are harmless in a comment, but not in code.
        if content.contains(char::REPLACEMENT_CHARACTER) {
            return Err(Mistake::at(line, "invalid UTF-8; save the file as UTF-8 text"));
        }
        if let Some(path) = content.strip_prefix("file:") {
            file = Some((normalize_path(path), line));
            starts_change = true;
            continue;
        }

        let (marker, code) = split_marker(content).map_err(|error| Mistake::at(line, error))?;
        let Some((file, file_line)) = file.clone() else {
            let fix = match marker {
                ' ' => "remove the indentation, or add a line such as `file: src/kv/machine.rs`",
                _ => "add a line such as `file: src/kv/machine.rs`",
            };
            return Err(Mistake::at(line, format!("code before the first line `file:`; {fix}")));
        };
        if starts_change {
            changes.push(Change { file, file_line, line, ..Change::default() });
            starts_change = false;
        }
        let change = changes.last_mut().expect("the first line starts a change");
        // Code that is copied from a web page may contain no-break spaces, which rustc rejects.
        let code = format!("{}\n", code.trim_end().replace('\u{a0}', " "));
        if marker != '+' {
            change.old += &code;
        }
        if marker != '-' {
            change.new += &code;
        }
    }
    if let Some(change) = changes.iter().find(|change| change.old.trim().is_empty()) {
        let message = "the change has no old code to mark its place; add a line of the source \
                       file directly above, after `-` to replace it or after a space to keep it";
        return Err(Mistake::at(change.line, message));
    }
    Ok(changes)
}

/// Splits a line into its marker, which is `-`, `+` or a space, and its code.
fn split_marker(line: &str) -> Result<(char, &str), String> {
    if ["diff --git ", "--- a/", "+++ b/", "@@ "].iter().any(|start| line.starts_with(start)) {
        return Err("header of a diff; replace the headers with a line `file: src/...`".to_owned());
    }
    let mut characters = line.chars();
    match characters.next().unwrap_or(' ') {
        marker @ ('-' | '+') => Ok((marker, characters.as_str())),
        marker if marker.is_whitespace() => Ok((' ', characters.as_str())),
        other => Err(format!(
            "the line starts with {other:?} (U+{:04X}); start it with `-`, `+`, a space, `#` or \
             `file:`",
            u32::from(other)
        )),
    }
}

/// Removes quotes and a leading `./`, and replaces the backslashes of Windows.
fn normalize_path(path: &str) -> String {
    let path = path.trim().trim_matches(['"', '\'', '`']).replace('\\', "/");
    path.trim_start_matches("./").to_owned()
}
