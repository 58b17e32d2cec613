//! Runs each connection to SQLite in a process of its own, which a power failure can kill.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use rusqlite::OptionalExtension as _;
use serde_json::{Value as Json, json};

use super::process::Program;
use super::url::{parameter, parameters, warn_of_unknown};
use crate::core::types::error::{Error, Result};
use crate::tools::fuzz::driver::unavailable;
use crate::tools::fuzz::faults::{Place, fill_in};
use crate::tools::fuzz::process_group::command_in_new_group;

/// First argument of such a process. The path and the pragmas follow.
const COMMAND: &str = "--fuzz-sqlite-connection";
/// SQLite silently ignores other values.
const PRAGMAS: [(&str, &[&str]); 2] = [
    ("synchronous", &["off", "normal", "full", "extra", "0", "1", "2", "3"]),
    ("journal_mode", &["delete", "truncate", "persist", "memory", "wal", "off"]),
];
/// The parameters that SQLite itself reads from a path that starts with `file:`.
const URI_PARAMETERS: [&str; 7] = ["cache", "immutable", "mode", "modeof", "nolock", "psow", "vfs"];

#[derive(Clone)]
pub struct Database {
    pub(super) path: String,
    pragmas: String,
}

impl Database {
    /// Parses what follows `sqlite:`.
    pub(super) fn parse(text: &str, warn: fn(&str)) -> Result<Self> {
        let text = text.strip_prefix("//").unwrap_or(text);
        let (mut path, query) =
            text.split_once('?').filter(|it| it.1.contains('=')).unwrap_or((text, ""));
        if path.ends_with(":memory:") || parameters(query).any(|it| it == ("mode", "memory")) {
            warn("processes share no database in memory, so the test uses a temporary file");
            path = "{dir}/memory.db";
        }
        let mut known = PRAGMAS.map(|(name, _)| name).to_vec();
        known.extend(URI_PARAMETERS.iter().filter(|_| text.starts_with("file:")));
        warn_of_unknown(query, &known, warn);

        let mut pragmas = String::new();
        for (name, values) in PRAGMAS {
            let Some(value) = parameter(query, name) else { continue };
            if !values.contains(&value.to_ascii_lowercase().as_str()) {
                return Err(Error::invalid(format!("{name}: write one of {}", values.join(", "))));
            }
            pragmas += &format!("PRAGMA {name} = {value};");
        }
        Ok(Self { path: if path.starts_with("file:") { text } else { path }.to_owned(), pragmas })
    }

    pub(super) fn program(self, folder: &Path, place: &Place) -> Result<Arc<Program>> {
        let own_program = std::env::current_exe().map_err(unavailable)?;
        let path = fill_in(&self.path, "{dir}", &folder.to_string_lossy());
        let command = move || command_in_new_group(&own_program, &[COMMAND, &path, &self.pragmas]);
        Ok(Program::new(command, place, |_| {}))
    }
}

/// Serves a connection until its input ends, if the arguments of this process ask for that.
pub fn serve_if_requested(mut arguments: std::env::ArgsOs) -> Option<()> {
    arguments.nth(1).filter(|name| name == COMMAND)?;
    let (path, pragmas) = (arguments.next()?, arguments.next()?);
    let connection = rusqlite::Connection::open(path)
        .and_then(|it| it.execute_batch(&pragmas.to_string_lossy()).map(|()| it));
    for request in io::stdin().lines().map_while(|line| line.ok()?.parse::<Json>().ok()) {
        let answer = match connection.as_ref().map(|connection| query(connection, &request)) {
            Ok(Ok(value)) => json!({ "value": value }),
            Ok(Err(error)) => json!({ "error": error.to_string() }),
            Err(error) => json!({ "error": error.to_string() }),
        };
        _ = writeln!(io::stdout(), "{answer}");
    }
    Some(())
}

fn query(connection: &rusqlite::Connection, request: &Json) -> rusqlite::Result<Option<String>> {
    let Some(sql) = request["sql"].as_str() else { return Ok(None) };
    let texts = request["parameters"].as_array().into_iter().flatten().map(Json::as_str);
    let parameters = rusqlite::params_from_iter(texts);
    // `query_one` steps to the end of the statement, and so reports a commit that fails.
    connection.prepare(&sql.replace('$', "?"))?.query_one(parameters, |row| row.get(0)).optional()
}
