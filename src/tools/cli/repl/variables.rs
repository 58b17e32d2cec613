//! Variables of a session: the globals, and the locals of earlier chunks. A local hides a global of the same
//! name.
//!
//! In the `lua` command, a `local` ends with its line, so a block of a script fails when the user pastes it.
//! A session keeps its locals. They do not become globals: modules do not see them, and a local named
//! `string` does not replace the library for other code.
//!
//! Only Lua knows which names are locals at the end of a chunk. Therefore the session tries each name that
//! follows the word `local`: a closure at the end of the chunk returns the value of the name.

use std::collections::BTreeSet;

use super::literal::is_name;
use crate::api::lua::mlua::{self, Function, Lua, Table, Value};

/// The variables of the REPL: Lua's globals, and the locals of earlier inputs.
#[derive(Clone)]
pub struct Variables {
    table: Table,
    keep: Function,
}

impl Variables {
    pub fn new(lua: &Lua) -> mlua::Result<Self> {
        let table = lua.create_table()?;
        let metatable = lua.create_table()?;
        metatable.raw_set("__index", lua.globals())?;
        metatable.raw_set("__newindex", lua.globals())?;
        table.set_metatable(Some(metatable))?;
        let keep = lua.load(include_str!("locals.lua")).set_name("=[plimsoll]").call(&table)?;
        Ok(Self { table, keep })
    }

    /// Returns the table that serves as the environment (`_ENV`) of each input.
    pub const fn table(&self) -> &Table {
        &self.table
    }

    /// Keeps the locals of a finished input for later inputs. `closure` returns the values of
    /// `names`.
    pub fn keep(&self, closure: Value, names: &[String]) -> mlua::Result<()> {
        self.keep.call((closure, names))
    }
}

/// Returns the names that follow the word `local` in Lua source.
///
/// This is a plain text search, so it also finds names in strings, comments and inner scopes.
pub fn possible_locals(source: &[u8]) -> Vec<String> {
    let source = String::from_utf8_lossy(source);
    let mut names = BTreeSet::new();
    for (position, keyword) in source.match_indices("local") {
        let mut rest = source[position + keyword.len()..].trim_start();
        rest = rest.strip_prefix("function ").map_or(rest, str::trim_start);
        // Read a list of names, such as `a, b <const>, c`.
        loop {
            let name_end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let (name, after_name) = rest.split_at(name_end.unwrap_or(rest.len()));
            // The REPL reserves `_` for the last printed value.
            if is_name(name) && name != "_" {
                names.insert(name.to_owned());
            }
            let Some(after_comma) = skip_attribute(after_name).strip_prefix(',') else { break };
            rest = after_comma.trim_start();
        }
    }
    names.into_iter().take(LOCALS_MAX).collect()
}

/// Skips whitespace and an optional attribute, such as `<const>`.
fn skip_attribute(text: &str) -> &str {
    let text = text.trim_start();
    match text.strip_prefix('<').and_then(|rest| rest.split_once('>')) {
        Some((_, after_attribute)) => after_attribute.trim_start(),
        None => text,
    }
}

/// Maximum number of locals in a Lua function.
const LOCALS_MAX: usize = 200;
