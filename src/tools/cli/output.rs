//! Output of the command line: plain text for people, JSON for programs.
//!
//! Pipes and files receive keys and values byte for byte. On a terminal, control characters are escaped, so
//! that stored text can't control the terminal.

use std::borrow::Cow;
use std::io::Write as _;

use super::args::FormatArgs;
use super::{Exit, stdout};
use crate::adapters::json::compact;
use crate::adapters::sql::payload;
use crate::core::kv_api::{Record, Row};
use crate::core::types::entry::{Change, Entry, Event, Version};
use crate::core::types::error::Error;
use crate::core::types::quote::{is_printable, shell_word, visible};
use crate::core::types::value::{Table, Value};
use crate::stores::config::Config;
use crate::stores::store::Info;

/// Prints a line without styles.
macro_rules! say {
    () => { $crate::tools::cli::output::line("") };
    ($($arg:tt)*) => { $crate::tools::cli::output::line(&format!($($arg)*)) };
}
pub(super) use say;

/// Prints a line with styles, such as [`BOLD`]. The text must not come from users, because it is not escaped.
macro_rules! say_styled {
    () => { $crate::tools::cli::output::line("") };
    ($($arg:tt)*) => { $crate::tools::cli::stdout::write_styled(&(format!($($arg)*) + "\n")) };
}
pub(super) use say_styled;

/// Prints a value and a newline: a string as its bytes, any other value as JSON.
pub fn value(value: &Value, format: &FormatArgs) {
    match value {
        Value::String(text) | Value::Bytes(text) if !format.json => bytes(text),
        value => line(&json(value)),
    }
}

/// Prints the exact bytes of a string, or the JSON of any other value, without a newline.
pub fn raw_value(value: &Value) {
    match value {
        Value::String(bytes) | Value::Bytes(bytes) => stdout::write(bytes),
        value => stdout::write(json(value).as_bytes()),
    }
}

/// Prints an entry of a store, one field per line.
pub fn entry(entry: &Entry, position: Option<Version>, format: &FormatArgs) {
    if format.json {
        return line(&entry_json(entry, position));
    }
    named_bytes("key:     ", &quote_key_on_terminal(entry.key.as_str().as_bytes()));
    match &entry.value {
        Value::String(text) | Value::Bytes(text) => named_bytes("value:   ", text),
        value => say!("value:   {}", json(value)),
    }
    say!("version: {}", entry.version);
    match entry.expires_at {
        Some(deadline) => say!("expires: {} (unix seconds)", deadline.as_seconds()),
        None => say!("expires: never"),
    }
}

/// Prints an entry of a `KV` namespace, one field per line.
pub fn record(key: &[u8], record: &Record, format: &FormatArgs) {
    if format.json {
        let (key, value) = (json_of_bytes(key), json_of_bytes(&record.value));
        let more = optional_members(record.expiration, record.metadata.as_deref());
        return say!(r#"{{"key":{key},"value":{value}{more}}}"#);
    }
    named_bytes("key:      ", &quote_key_on_terminal(key));
    named_bytes("value:    ", &record.value);
    match record.expiration {
        Some(expiration) => say!("expires:  {expiration} (unix seconds)"),
        None => say!("expires:  never"),
    }
    if let Some(metadata) = &record.metadata {
        named_bytes("metadata: ", metadata);
    }
}

/// Listing that is printed page by page: as one line per row, or as one JSON object.
pub struct Listing {
    is_json: bool,
    /// Name of the JSON array that contains the rows.
    array_name: &'static str,
    rows_printed: usize,
}

impl Listing {
    /// Starts the listing of a store.
    pub const fn for_store(format: &FormatArgs) -> Self {
        Self { is_json: format.json, array_name: "items", rows_printed: 0 }
    }

    /// Starts the listing of a `KV` namespace.
    pub const fn for_namespace(format: &FormatArgs) -> Self {
        Self { is_json: format.json, array_name: "keys", rows_printed: 0 }
    }

    /// Prints one line per entry: the key, a tab and the value.
    pub fn print_entries(&mut self, entries: &[Entry]) {
        let line = |entry: &Entry| {
            let mut line = quote_key_on_terminal(entry.key.as_str().as_bytes());
            line.push(b'\t');
            let value = json(&entry.value);
            line.extend_from_slice(escape_text_on_terminal(&value).as_bytes());
            line
        };
        self.print(entries, |entry| entry_json(entry, None), line);
    }

    /// Prints one line per row: the key's name, expiration and metadata, separated by tabs. A
    /// missing field is printed as `-`.
    pub fn print_names(&mut self, rows: &[Row]) {
        let json = |row: &Row| {
            let more = optional_members(row.expiration, row.metadata.as_deref());
            format!(r#"{{"name":{}{more}}}"#, json_of_bytes(&row.name))
        };
        let line = |row: &Row| {
            let mut line = quote_key_on_terminal(&row.name);
            let expiration = row.expiration.map_or_else(|| "-".to_owned(), |at| at.to_string());
            line.extend_from_slice(format!("\t{expiration}\t").as_bytes());
            line.extend_from_slice(&escape_bytes_on_terminal(
                row.metadata.as_deref().unwrap_or(b"-"),
            ));
            line
        };
        self.print(rows, json, line);
    }

    fn print<T>(&mut self, rows: &[T], json: impl Fn(&T) -> String, line: impl Fn(&T) -> Vec<u8>) {
        let mut text = Vec::new();
        // Only the first page starts the JSON object, which `end_entries` or `end_names` closes.
        if self.is_json && self.rows_printed == 0 {
            text.extend_from_slice(format!(r#"{{"{}":["#, self.array_name).as_bytes());
        }
        for row in rows {
            if self.is_json {
                text.extend_from_slice(if self.rows_printed == 0 { b"" } else { b"," });
                text.extend_from_slice(escape_text_on_terminal(&json(row)).as_bytes());
            } else {
                text.extend(line(row));
                text.push(b'\n');
            }
            self.rows_printed += 1;
        }
        stdout::write(&text);
    }

    /// Ends the listing of a store. The cursor is the last key of the listing.
    pub fn end_entries(self, cursor: &str, has_more: bool, position: Option<Version>) {
        if self.is_json {
            let (cursor, position) = (json(&cursor.into()), position_member(position));
            say!(r#"],"cursor":{cursor},"has_more":{has_more}{position}}}"#);
        } else if has_more && !stdout::has_failed() {
            progress(&format!("more: --after {}", shell_word(cursor.as_bytes())));
        }
    }

    /// Ends the listing of a `KV` namespace. A cursor means that more keys follow.
    pub fn end_names(self, cursor: Option<&str>) {
        match cursor {
            None if self.is_json => line(r#"],"list_complete":true}"#),
            Some(cursor) if self.is_json => {
                say!(r#"],"list_complete":false,"cursor":"{cursor}"}}"#);
            }
            Some(cursor) if !stdout::has_failed() => progress(&format!("more: --after {cursor}")),
            _ => {}
        }
    }
}

/// Prints a change of a store, with one line per event: revision, kind of event, key and value.
pub fn print_change(change: &Change, format: &FormatArgs) {
    let revision = change.revision;
    if format.json {
        let events: Vec<_> = change.events.iter().map(event_json).collect();
        say!(r#"{{"revision":"{revision}","events":[{}]}}"#, events.join(","));
        return;
    }
    let mut lines = Vec::new();
    for event in &change.events {
        lines.extend_from_slice(format!("{revision}\t{}\t", event.kind.as_str()).as_bytes());
        lines.extend(quote_key_on_terminal(event.key.as_str().as_bytes()));
        if let Some(entry) = &event.entry {
            lines.push(b'\t');
            let value = json(&entry.value);
            lines.extend_from_slice(escape_text_on_terminal(&value).as_bytes());
        }
        lines.push(b'\n');
    }
    stdout::write(&lines);
}

fn event_json(event: &Event) -> String {
    let kind = event.kind.as_str();
    let key = json(&event.key.as_str().into());
    match &event.entry {
        Some(entry) => {
            let entry = entry_json(entry, None);
            format!(r#"{{"type":"{kind}","key":{key},"entry":{entry}}}"#)
        }
        None => format!(r#"{{"type":"{kind}","key":{key}}}"#),
    }
}

pub fn line(text: &str) {
    stdout::write((escape_text_on_terminal(text).into_owned() + "\n").as_bytes());
}

/// Prints bytes and a newline.
pub fn bytes(bytes: &[u8]) {
    named_bytes("", bytes);
}

fn named_bytes(name: &str, bytes: &[u8]) {
    stdout::write(&[name.as_bytes(), &escape_bytes_on_terminal(bytes), b"\n"].concat());
}

/// Prints a message about the progress of a command to standard error.
pub fn progress(message: &str) {
    report("", message);
}

/// Asks the user a question, and returns true if the answer is yes.
pub fn confirm(question: &str) -> bool {
    let _ = write!(anstream::stderr(), "{} [y/N] ", visible(question.as_bytes()));
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    read.is_ok() && matches!(answer.trim(), "y" | "Y" | "yes" | "Yes" | "YES")
}

/// Prints the kind and the capabilities of a store, one field per line.
pub fn print_info(info: &Info, format: &FormatArgs) {
    let mut rows: Vec<(&str, Value)> = vec![
        ("id", info.id.as_str().into()),
        ("backend", info.backend.as_str().into()),
        ("consistency", info.consistency.as_str().into()),
    ];
    rows.extend(info.capabilities().map(|(name, value)| (name, Value::from(value))));
    rows.extend(info.synchronous.map(|value| ("synchronous", Value::from(value))));
    if format.json {
        let object: Table = rows.into_iter().collect();
        return line(&json(&object.into()));
    }
    for (name, value) in &rows {
        let text = value.as_str().map_or_else(|| json(value), str::to_owned);
        say!("{name:<16} {text}");
    }
}

/// Prints a table with a header. Each column is as wide as its longest cell.
pub fn table(head: &[&str], rows: Vec<Vec<String>>) {
    let head = head.iter().map(|&name| name.to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(head).chain(rows).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        // The last cell of a row needs no padding.
        let cells = rows.iter().filter(|row| row.len() > column + 1);
        cells.map(|row| row[column].chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<_> = (0..columns).map(width).collect();
    for row in &rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        say!("{}", cells.collect::<Vec<_>>().join("  ").trim_end());
    }
}

/// Prints the entries of a configuration, one per line, and a summary.
pub fn print_config(config: &Config) {
    for entry in config.entries() {
        let start = if entry.auto_start() { "  (auto_start)" } else { "" };
        say!("{}  {}{start}", entry.id(), entry.kind().name());
    }
    for skipped in config.skipped() {
        say!("{}  {}  skipped: {}", skipped.id(), skipped.kind(), skipped.location());
    }
    if let Some(cluster) = config.cluster() {
        match cluster.membership.advertised() {
            Some(address) => say!("cluster: {} at {address}", cluster.name),
            None => say!("cluster: {} alone", cluster.name),
        }
    }
    let count = config.entries().len();
    say!("{count} {}, no error", if count == 1 { "entry" } else { "entries" });
}

/// Prints `true` or `false`, and returns the exit status for code 0 or 1 respectively.
pub fn answer(is_yes: bool) -> Exit {
    say!("{is_yes}");
    if is_yes { Exit::Done } else { Exit::Negative }
}

pub fn warning(message: &str) {
    report(&format!("{YELLOW}warning{RESET}: "), message);
}

/// Prints an error with its details.
pub fn error(error: &Error) {
    script_error(error_text(error).trim_end_matches('\n'));
}

/// Returns the text of an error, with one line for each detail.
pub fn error_text(error: &Error) -> String {
    let mut text = format!("{error}\n");
    for (name, value) in error.details() {
        text += &match value.as_str() {
            Some(value) => format!("  {name}: {value}\n"),
            None => format!("  {name}: {value:?}\n"),
        };
    }
    text
}

/// Prints an uncaught error of a script.
pub fn script_error(message: &str) {
    report(&format!("{RED}error{RESET}: "), message);
}

/// Reports that standard output could not be written, for example because the disk is full.
pub fn output_error(error: &std::io::Error) {
    script_error(&format!("standard output could not be written: {error}"));
}

/// Writes a line to standard error. An error of this write is ignored, because there is no place left to
/// report it.
fn report(label: &str, message: &str) {
    let line = format!("{label}{}\n", visible(message.as_bytes()));
    let _ = anstream::stderr().write_all(line.as_bytes());
}

/// Returns a key for the output. On a terminal, a key with control characters is quoted as a shell word.
fn quote_key_on_terminal(key: &[u8]) -> Vec<u8> {
    match stdout::is_terminal() && !is_printable(key) {
        true => shell_word(key).into_bytes(),
        false => key.to_vec(),
    }
}

fn escape_bytes_on_terminal(bytes: &[u8]) -> Cow<'_, [u8]> {
    if stdout::is_terminal() { visible(bytes).into_bytes().into() } else { bytes.into() }
}

fn escape_text_on_terminal(text: &str) -> Cow<'_, str> {
    if stdout::is_terminal() { visible(text.as_bytes()).into() } else { text.into() }
}

/// Returns an entry as JSON, with the same fields as in Lua.
///
/// The text is built by hand. Converting the entry to a [`Value`] first could exceed the size limit
/// for values.
fn entry_json(entry: &Entry, position: Option<Version>) -> String {
    let key = json(&entry.key.as_str().into());
    let (value, version) = (json(&entry.value), entry.version);
    let expires_at = match entry.expires_at {
        Some(deadline) => format!(r#","expires_at":{:?}"#, deadline.as_seconds()),
        None => String::new(),
    };
    let position = position_member(position);
    format!(r#"{{"key":{key},"value":{value},"version":"{version}"{expires_at}{position}}}"#)
}

/// Returns the text `,"position":…` for the end of a JSON object, or nothing without a position.
fn position_member(position: Option<Version>) -> String {
    position.map(|position| format!(r#","position":"{position}""#)).unwrap_or_default()
}

/// Returns the text `,"expiration":…,"metadata":…` for the end of a JSON object.
///
/// Absent fields are omitted. Metadata that is not valid JSON is written as a string.
fn optional_members(expiration: Option<i64>, metadata: Option<&[u8]>) -> String {
    let mut members = String::new();
    if let Some(expiration) = expiration {
        members.push_str(&format!(r#","expiration":{expiration}"#));
    }
    if let Some(text) = metadata {
        let metadata = compact(text).unwrap_or_else(|_| json_of_bytes(text));
        if metadata == "null" {
            return members;
        }
        members.push_str(&format!(r#","metadata":{metadata}"#));
    }
    members
}

/// Returns bytes as JSON: a string if they are UTF-8, otherwise an object with their hex digits.
pub fn json_of_bytes(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => serde_json::Value::from(text).to_string(),
        Err(_) => {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!(r#"{{"$plimsoll":"bytes","hex":"{hex}"}}"#)
        }
    }
}

/// Returns a value as JSON. Data that JSON cannot express, such as binary strings, becomes an
/// object with a `$plimsoll` tag.
fn json(value: &Value) -> String {
    let bytes = payload::encode(value).expect("the value was in a store");
    String::from_utf8(bytes).expect("JSON is UTF-8")
}

/// Escape sequences of styles. They are removed if the output is not a terminal.
pub const BOLD: &str = "\x1b[1m";
pub const DIM: &str = "\x1b[2m";
pub const GREEN: &str = "\x1b[32m";
pub const CYAN: &str = "\x1b[36m";
pub const RED: &str = "\x1b[31m";
pub const YELLOW: &str = "\x1b[33m";
/// Escape sequence for the end of a style.
pub const RESET: &str = "\x1b[0m";
