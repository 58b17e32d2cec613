//! What a session tells a new user: its greeting, and the answer to `help`.

use crate::api::lua::mlua::{Table, Value};
use crate::stores::engine::Plimsoll;
use crate::tools::cli::output;

/// Names the stores, and shows a first line to type. That line only reads, because the stores may be in use.
pub fn greet(engine: &Plimsoll, is_folder: bool) {
    let version = env!("CARGO_PKG_VERSION");
    output::line(&format!(
        "Plimsoll {version}, Lua 5.4. Type help for examples. Tab completes, Ctrl-D leaves."
    ));

    let ids: Vec<_> = engine.store_ids().collect();
    let first_store = if is_folder {
        output::line("Stores: each name, such as jobs, is a Raft store");
        "jobs"
    } else if let Some(first) = ids.first() {
        output::line(&format!("Stores: {}", ids.join(", ")));
        first
    } else {
        output::line("Stores: none");
        return;
    };
    output::line(&format!("Try: store.get(\"{first_store}\"):list()"));
}

/// Returns true if the input asks for help. The word `help` does so unless the user has such a variable.
pub fn is_requested(variables: &Table, source: &[u8]) -> bool {
    let Ok(line) = str::from_utf8(source) else { return false };
    let line = line.trim().trim_end_matches(';').trim_end();
    if COMMANDS.contains(&line) {
        return true;
    }
    let name = line.strip_suffix("()").unwrap_or(line).trim_end();
    name.eq_ignore_ascii_case("help") && matches!(variables.get(name), Ok(Value::Nil))
}

/// The commands for help in `psql`, `sqlite3`, `node` and `vi`. None of them is valid Lua.
const COMMANDS: &[&str] = &["?", "\\?", "\\h", ".help", ":help"];

/// A test runs the indented lines.
pub const TEXT: &str = r#"Type Lua to see its value. These lines use the built-in store app:cache:

  cache = store.get("app:cache")
  cache:set("user:1", {name = "Alice"}, 3600)   -- expires after an hour
  cache:get("user:1")
  cache:put("owner", "me", {only_if_absent = true})
  cache:increment("visits")
  cache:list {prefix = "user:"}
  cache:delete("user:1")

A call that fails returns nil and an error.
The globals are store, errors, json, time and KV, and _ is the last value.
Tab completes names and methods, Ctrl-C stops running code, and exit or Ctrl-D leaves."#;
