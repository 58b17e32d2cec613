//! Reads a `.bug` file. `bugs/README.md` describes the format.
//!
//! Build scripts also compile this file, so it uses only the standard library.

use std::path::Path;
use std::{fs, io};

/// One edit of a source file that plants a bug: `new` replaces `old`, which must occur only once.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// Path of the source file, with `/` between its parts.
    pub file: String,
    /// Line of the `.bug` file that names the source file, for error messages.
    pub file_line: usize,
    /// Line of the `.bug` file on which this change begins, for error messages.
    pub line: usize,
    pub old: String,
    pub new: String,
}

/// Error in a `.bug` file, a patch that plants a bug in the sources.
#[derive(Debug)]
pub struct Mistake {
    /// Line number, or None if the mistake concerns the whole file.
    pub line: Option<usize>,
    /// Error message, with the cause and how to fix it.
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

/// Reads a `.bug` file, a patch that plants a bug, and returns its source code changes.
pub fn read(path: &Path) -> Result<Vec<Change>, Mistake> {
    // The simulator and the build script both read the file, so a pipe does not work.
    if path.exists() && !path.is_file() {
        return Err(Mistake::in_whole_file("not a regular file; pass the path of a bug file"));
    }
    let bytes = fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            Mistake::in_whole_file("no such file; check the path, or copy sim/example.bug")
        }
        _ => Mistake::in_whole_file(error.to_string()),
    })?;
    parse(&decode(&bytes)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. All line breaks become `\n`.
fn decode(bytes: &[u8]) -> Result<String, Mistake> {
    // A byte order mark identifies UTF-16. Everything else counts as UTF-8.
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    if text.contains('\0') {
        return Err(Mistake::in_whole_file("unknown encoding; save the file as UTF-8 text"));
    }
    let without_byte_order_mark = text.trim_start_matches('\u{feff}');
    Ok(without_byte_order_mark.replace("\r\n", "\n").replace('\r', "\n"))
}

fn decode_utf16(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> String {
    let (byte_pairs, _odd_byte) = bytes.as_chunks();
    let code_units: Vec<u16> = byte_pairs.iter().copied().map(to_code_unit).collect();
    String::from_utf16_lossy(&code_units)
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
                ' ' => {
                    "remove the indentation, or add a line such as `file: src/core/kv/machine.rs`"
                }
                _ => "add a line such as `file: src/core/kv/machine.rs`",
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

/// Splits a line of a patch into its first character (`-`, `+` or a space) and the code after it.
fn split_marker(line: &str) -> Result<(char, &str), String> {
    if ["diff --git ", "--- a/", "+++ b/", "@@ "].iter().any(|start| line.starts_with(start)) {
        return Err("header of a diff; replace the headers with a line `file: src/...`".to_owned());
    }

    // As in a diff, `-` marks a removed line, `+` an added line, and a space an unchanged line.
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
