//! Tab completion of the word before the cursor.
//!
//! Completion only reads Lua tables. It calls no function and no metamethod, so pressing Tab never changes
//! anything. Therefore it knows the value before a `.` or `:` only if this is a name, several names joined by
//! dots, or the call `store.get("...")`.

use std::collections::BTreeMap;

use rustyline::completion::Pair;

use super::literal::{KEYWORDS, is_name};
use crate::api::lua::handle_value;
use crate::api::lua::mlua::{self, Lua, LuaString, MetaMethod, Table, Value};
use crate::core::types::limits::REPL_CANDIDATES_MAX;
use crate::stores::engine::Plimsoll;
use crate::stores::store::{MemoryOptions, MemoryStore, StoreHandle};

/// Byte position at which the word under the cursor starts, and the candidates to replace it.
type Completions = (usize, Vec<Pair>);

/// Whether a variable or a field is a function.
type IsFunction = bool;

/// Tab completion for the Lua code that the user types.
pub struct Completer {
    lua: Lua,
    /// The REPL's variables: the globals, and the locals of earlier inputs.
    variables: Table,
    store_ids: Vec<String>,
    /// A dummy store handle, used only to list the methods of `store.get(...)`.
    dummy_store: Value,
}

impl Completer {
    /// Creates a completer that suggests Lua variables, and the ids of the engine's stores.
    pub fn new(lua: &Lua, variables: &Table, engine: &Plimsoll) -> mlua::Result<Self> {
        let some_store = MemoryStore::open(MemoryOptions { max_size: 0, cleanup_interval: None });
        let dummy_store = handle_value(lua, StoreHandle::new("some:store", some_store))?;
        let store_ids = engine.store_ids().map(str::to_owned).collect();
        Ok(Self { lua: lua.clone(), variables: variables.clone(), store_ids, dummy_store })
    }

    /// Completes the word that ends at a byte position of the line.
    pub fn candidates(&self, line: &str, position: usize) -> Completions {
        let (before, after) = line.split_at(position);
        let (start, mut words) = match syntax_at_end(before) {
            Syntax::Comment => return (position, Vec::new()),
            Syntax::String(quote) => self.complete_argument(before, quote, after),
            Syntax::Code => self.complete_name(before, after),
        };
        words.truncate(REPL_CANDIDATES_MAX);
        (start, words)
    }

    /// Completes the text inside a string: ids of stores for `store.get`, and names of modules for `require`.
    fn complete_argument(&self, before: &str, quote_position: usize, after: &str) -> Completions {
        // The text before the cursor ends with a call such as `store.get("app:` or `require "js`.
        let (call, argument) = before.split_at(quote_position);
        let (quote, typed) = argument.split_at(1);
        let call = call.trim_end();
        let (function, parenthesis) = match call.strip_suffix('(') {
            Some(function) => (function.trim_end(), ")"),
            None => (call, ""),
        };
        let candidates = if function.ends_with("store.get") {
            self.store_ids.clone()
        } else if function.ends_with("require") {
            self.modules()
        } else {
            Vec::new()
        };
        // At the end of the line, the completion also closes the string and the call.
        let end = if after.is_empty() { format!("{quote}{parenthesis}") } else { String::new() };
        let matching = candidates.into_iter().filter(|word| word.starts_with(typed));
        let pairs =
            matching.map(|word| Pair { replacement: format!("{word}{end}"), display: word });
        (before.len() - typed.len(), pairs.collect())
    }

    /// Completes a word outside of strings: a global, a keyword, a field or a method.
    fn complete_name(&self, before: &str, after: &str) -> Completions {
        let is_name_character = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let word_start = before.trim_end_matches(is_name_character).len();
        let (rest, word) = before.split_at(word_start);
        let is_after_concatenation = rest.ends_with("..");
        // The character before the word shows whether it names a method, a field or a variable.
        let mut names = if let Some(object) = rest.strip_suffix(':') {
            let object = self.look_up_trailing_expression(object);
            let mut methods = object.map(|object| self.members_of(&object)).unwrap_or_default();
            methods.retain(|_, is_function| *is_function);
            methods
        } else if let Some(table) = rest.strip_suffix('.')
            && !is_after_concatenation
        {
            match self.look_up_trailing_expression(table) {
                Some(Value::Table(table)) => members(&table),
                _ => BTreeMap::new(),
            }
        } else {
            let mut globals = members(&self.variables);
            let is_function = false;
            globals.extend(KEYWORDS.map(|keyword| (keyword.to_owned(), is_function)));
            globals
        };
        names.retain(|name, _| name.starts_with(word));
        let is_called = after.starts_with(['(', '"', '\'', '{']);
        let words = names.into_iter().map(|(word, is_function)| {
            let parenthesis = if is_function && !is_called { "(" } else { "" };
            Pair { replacement: format!("{word}{parenthesis}"), display: word }
        });
        (word_start, words.collect())
    }

    /// Looks up the value of the expression at the end of `text`, such as `config.server`. Returns
    /// None if that would require running Lua code.
    fn look_up_trailing_expression(&self, text: &str) -> Option<Value> {
        // The result of a call is unknown, except that `store.get("...")` returns a store.
        if text.ends_with([')', '"', '\'']) {
            return is_store_get(text).then(|| self.dummy_store.clone());
        }

        // Follow a dotted path such as `a.b.c`, starting from the variables.
        let is_path_character = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '.';
        let path = &text[text.trim_end_matches(is_path_character).len()..];
        let mut value = Value::Table(self.variables.clone());
        for name in path.split('.') {
            let Value::Table(table) = value else { return None };
            value = field(&table, name)?;
        }
        Some(value)
    }

    fn members_of(&self, value: &Value) -> BTreeMap<String, IsFunction> {
        let table: Option<Table> = match value {
            Value::Table(table) => Some(table.clone()),
            Value::UserData(userdata) => {
                let metatable = userdata.metatable();
                metatable.and_then(|metatable| metatable.get(MetaMethod::Index.name())).ok()
            }
            Value::String(_) => {
                self.lua.type_metatable::<LuaString>().as_ref().and_then(index_table)
            }
            _ => None,
        };
        table.map(|table| members(&table)).unwrap_or_default()
    }

    fn modules(&self) -> Vec<String> {
        let Some(Value::Table(loaded)) = self.look_up_trailing_expression("package.loaded") else {
            return Vec::new();
        };
        let names = loaded.pairs::<String, Value>().filter_map(|pair| Some(pair.ok()?.0));
        let mut names: Vec<_> = names.collect();
        names.sort_unstable();
        names
    }
}

/// The kind of Lua text that the cursor is in: code, a comment or a string.
#[derive(Debug, PartialEq, Eq)]
enum Syntax {
    Code,
    Comment,
    /// The cursor is inside a string. The number is the byte position of the opening quote.
    String(usize),
}

fn syntax_at_end(text: &str) -> Syntax {
    let mut syntax = Syntax::Code;
    let mut characters = text.char_indices();
    while let Some((index, character)) = characters.next() {
        match syntax {
            // A string ends with the same quote with which it starts.
            Syntax::String(start) if text[start..].starts_with(character) => syntax = Syntax::Code,
            Syntax::String(_) if character == '\\' => {
                characters.next();
            }
            Syntax::Code if matches!(character, '"' | '\'') => syntax = Syntax::String(index),
            Syntax::Code if text[index..].starts_with("--") => return Syntax::Comment,
            _ => {}
        }
    }
    syntax
}

/// Returns true if the text ends with a call such as `store.get("app:cache")`.
fn is_store_get(text: &str) -> bool {
    let text = text.strip_suffix(')').map_or(text, str::trim_end);
    let Some(quote) = text.chars().next_back().filter(|quote| matches!(quote, '"' | '\'')) else {
        return false;
    };
    let Some((call, _)) = text[..text.len() - 1].rsplit_once(quote) else { return false };
    call.trim_end().trim_end_matches('(').trim_end().ends_with("store.get")
}

/// Returns the names of all fields of a table, including the fields of its `__index` tables.
fn members(table: &Table) -> BTreeMap<String, IsFunction> {
    // Lua looks up a missing field in the `__index` table, which may have such a table itself.
    let mut members = BTreeMap::new();
    let mut next = Some(table.clone());
    for _ in 0..INDEX_TABLES_MAX {
        let Some(table) = next else { break };
        for (name, value) in table.pairs::<Value, Value>().filter_map(Result::ok) {
            if let Some(name) = name.as_string().and_then(|name| name.to_str().ok())
                && is_name(&name)
            {
                members.entry(name.to_owned()).or_insert(value.is_function());
            }
        }
        next = table.metatable().as_ref().and_then(index_table);
    }
    members
}

/// Returns a field of the table or of its `__index` tables, or None.
fn field(table: &Table, name: &str) -> Option<Value> {
    let mut next = Some(table.clone());
    for _ in 0..INDEX_TABLES_MAX {
        let table = next?;
        match table.raw_get(name) {
            Ok(Value::Nil) | Err(_) => next = table.metatable().as_ref().and_then(index_table),
            Ok(value) => return Some(value),
        }
    }
    None
}

fn index_table(metatable: &Table) -> Option<Table> {
    metatable.raw_get(MetaMethod::Index.name()).ok()
}

/// Maximum length of a chain of `__index` tables. Without a limit, a circular chain would never end.
const INDEX_TABLES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::lua::{install, install_kv};
    use crate::core::kv_api::{Memory, Namespaces};
    use crate::stores::config::Config;
    use crate::stores::store::WallClock;
    use std::sync::Arc;

    /// Runs `setup` in a Lua state with the built-in stores, and returns a completer for that
    /// state.
    async fn completer(setup: &str) -> Completer {
        let folder = tempfile::tempdir().unwrap();
        let engine = Plimsoll::open(Config::builtin(folder.path())).await.unwrap();
        let lua = Lua::new();
        install(&lua, &engine).unwrap();
        let namespaces = Namespaces::new(Arc::new(Memory::new()), Arc::new(WallClock::new()));
        install_kv(&lua, &namespaces).unwrap();
        lua.load("store = require('store')").exec().unwrap();
        lua.load(setup).exec_async().await.unwrap();
        Completer::new(&lua, &lua.globals(), &engine).unwrap()
    }

    /// Returns the line with each possible completion. In `line`, the character `|` marks the cursor.
    fn complete_at_bar(completer: &Completer, line: &str) -> Vec<String> {
        let position = line.find('|').unwrap();
        let line = line.replacen('|', "", 1);
        let (start, words) = completer.candidates(&line, position);
        let (before, after) = (&line[..start], &line[position..]);
        words.iter().map(|word| format!("{before}{}{after}", word.replacement)).collect()
    }

    #[tokio::test]
    async fn stores_and_modules_are_completed_within_their_calls() {
        let completer = completer("").await;
        for (line, words) in [
            (
                r#"store.get("|"#,
                &[
                    r#"store.get("app:cache")"#,
                    r#"store.get("app:deployments")"#,
                    r#"store.get("app:records")"#,
                    r#"store.get("app:sessions")"#,
                ][..],
            ),
            ("x = store.get( 'app:r|", &["x = store.get( 'app:records')"]),
            (r#"store.get "app:c|"#, &[r#"store.get "app:cache""#]),
            (r#"store.get("app:c|") -- mine"#, &[r#"store.get("app:cache") -- mine"#]),
            (r#"require("ti|"#, &[r#"require("time")"#]),
            (r#"store.get("other:|"#, &[]),
            (r#"print("app:|"#, &[]),
            (r#"print("a", 'it\'s "app:|"#, &[]),
        ] {
            assert_eq!(complete_at_bar(&completer, line), words, "{line}");
        }
    }

    #[tokio::test]
    async fn methods_fields_and_globals_are_completed() {
        let completer = completer(
            "cache = store.get('app:cache')
            _, err = cache:get('absent')
            stream = cache:watch()
            kv = KV.namespace('users')
            text = 'abc'
            config = {server = {name = 'x', start = print}, ['a b'] = 1}",
        )
        .await;
        for (line, words) in [
            ("cache:ge|", &["cache:get(", "cache:get_many("][..]),
            ("cache:ha|('k')", &["cache:has('k')"]),
            ("x = cache:re|", &["x = cache:release(", "x = cache:resolve("]),
            ("store.get('app:cache'):tr|", &["store.get('app:cache'):transact("]),
            ("err:ki|", &["err:kind("]),
            ("stream:ne|", &["stream:next("]),
            ("kv:get|", &["kv:get(", "kv:getWithMetadata("]),
            ("text:rep|", &["text:rep("]),
            ("config.|", &["config.server"]),
            ("config.server.s|", &["config.server.start("]),
            ("config.server:|", &["config.server:start("]),
            ("print(store.backend.ME|", &["print(store.backend.MEMORY"]),
            ("conf|", &["config"]),
            ("x = wh|", &["x = while"]),
            ("errors.NOT|", &["errors.NOT_FOUND"]),
            // Completion calls no function, and strings have no fields.
            ("f():ge|", &[]),
            ("f().ge|", &[]),
            ("nothing.here.|", &[]),
            ("text.re|", &[]),
            ("a..con|", &["a..config"]),
            ("-- conf|", &[]),
        ] {
            assert_eq!(complete_at_bar(&completer, line), words, "{line}");
        }
    }

    #[tokio::test]
    async fn completion_offers_only_permitted_stores() {
        let config = "{version: '1.0', namespace: app, entries: [
            {name: notes, kind: store.memory}, {name: secrets, kind: store.memory},
            {name: all, kind: security.policy,
             policy: {actions: store.get, resources: 'app:notes', effect: allow}}]}";
        let options = crate::stores::config::LoadOptions::default();
        let config = Config::parse(config, ".", "app.yaml", options).unwrap();
        let engine = Plimsoll::open(config).await.unwrap();
        let lua = Lua::new();
        install(&lua, &engine).unwrap();
        let completer = Completer::new(&lua, &lua.globals(), &engine).unwrap();
        assert_eq!(complete_at_bar(&completer, "store.get('|"), ["store.get('app:notes')"]);
    }

    #[tokio::test]
    async fn completion_runs_no_user_code_and_terminates() {
        let completer = completer(
            "asked = 0
            local function ask() asked = asked + 1 return {secret = 1} end
            proxy = setmetatable({own = 1}, {__index = ask, __pairs = ask, __tostring = ask})
            circle = setmetatable({}, {}) getmetatable(circle).__index = circle
            for i = 1, 2000 do _G['many' .. i] = i end",
        )
        .await;
        assert_eq!(complete_at_bar(&completer, "proxy.|"), ["proxy.own"]);
        assert_eq!(complete_at_bar(&completer, "proxy.secret.|"), [""; 0]);
        assert_eq!(complete_at_bar(&completer, "circle.x.|"), [""; 0]);
        assert_eq!(complete_at_bar(&completer, "many|").len(), REPL_CANDIDATES_MAX);
        let asked: i64 = completer.lua.globals().get("asked").unwrap();
        assert_eq!(asked, 0);
    }
}
