//! The ways into a store and out of it.

use std::sync::Arc;

use plimsoll::config::LoadOptions;
use plimsoll::entry::{ListQuery, PutOptions};
use plimsoll::lua::mlua::{Lua, Table as LuaTable, Value as LuaValue};
use plimsoll::server::Server;
use plimsoll::store::StoreHandle;
use plimsoll::value::{Table, TableKey, Value};
use plimsoll::{Config, Plimsoll};

use super::cases::Case;
use crate::server::grpc_client::{GrpcStore, connect};
use crate::server::http_client::{Http, HttpStore};
use crate::server::on_free_port;
use crate::support::program::{Ran, finish, plimsoll};

/// Largest message that `docs/grpc.md` tells a client to receive, in bytes.
const GRPC_RECEIVE_BYTES: usize = 8 << 20;

const SCRATCH_STORE: &str = "app:scratch";
const SCRATCH_ENTRY: &str = "\n  - { name: scratch, kind: store.memory }";

const LUA_SET: &str = "local id, key, value = ...
    local _, problem = require('store').get(id):set(key, value)
    return problem and tostring(problem)";
const LUA_GET: &str = "local id, key = ...
    local value, problem = require('store').get(id):get(key)
    assert(problem == nil, problem)
    return value";
const LUA_LIST: &str = "local store, values, after = require('store').get(...), {}, nil
    repeat
      local page = assert(store:list({ after = after }))
      for _, entry in ipairs(page.items) do values[#values + 1] = entry.value end
      after = page.cursor
    until not page.has_more
    return values";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Rust,
    Lua,
    Http,
    Grpc,
    /// The commands `import` and `export`.
    Lines,
}

pub const WAYS: [Way; 5] = [Way::Rust, Way::Lua, Way::Http, Way::Grpc, Way::Lines];

/// An engine with a server and a Lua state. Commands share its folder.
pub struct World {
    engine: Plimsoll,
    server: Server,
    lua: Lua,
    folder: tempfile::TempDir,
}

impl World {
    /// Opens a configuration with these entries, in the namespace `app`.
    pub async fn open(entries: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let yaml = format!("version: '1.0'\nnamespace: app\nentries:{SCRATCH_ENTRY}{entries}");
        std::fs::write(folder.path().join("app.yaml"), &yaml).unwrap();
        let config = Config::parse(&yaml, folder.path(), "app.yaml", LoadOptions::default());
        let engine = Plimsoll::open(config.unwrap()).await.unwrap();
        let server = Server::start(&engine, &on_free_port()).await.unwrap();
        let lua = Lua::new();
        plimsoll::lua::install(&lua, &engine).unwrap();
        Self { engine, server, lua, folder }
    }

    /// Writes the cases. Returns the message of the first error.
    pub async fn write(&self, way: Way, id: &str, cases: &[&Case]) -> Result<(), String> {
        if way == Way::Lines {
            let lines: String = cases.iter().map(|case| case.line()).collect();
            let ran = self.run(&["import", id, "-"], &lines);
            return if ran.code == 0 { Ok(()) } else { Err(ran.stderr) };
        }
        for Case { key, value, json, .. } in cases {
            let problem = match way {
                Way::Lua => {
                    let arguments = (id, key.as_str(), self.to_lua(value));
                    self.lua.load(LUA_SET).call_async(arguments).await.unwrap()
                }
                Way::Http => {
                    let path = format!("/v1/stores/{id}/entries/{key}");
                    let reply = self.http().send("PUT", &path, json.clone()).await;
                    (reply.status != 200).then_some(reply.text)
                }
                _ => {
                    let store = self.handle(way, id).await;
                    let put = store.put(key, value.clone(), PutOptions::default());
                    put.await.err().map(|error| error.to_string())
                }
            };
            problem.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    /// Checks that the store has exactly these cases, which are sorted by key.
    ///
    /// A failure prints no values, because they can have megabytes.
    pub async fn check_contents(&self, way: Way, id: &str, cases: &[&Case]) {
        if way == Way::Lines {
            let ran = self.run(&["export", id], "");
            assert_eq!(ran.code, 0, "{}", ran.stderr);
            // An import takes the same lines, so the export of each store imports into every other.
            let lines: String = cases.iter().map(|case| case.line()).collect();
            assert!(ran.stdout == lines, "the export differs");
            return;
        }
        let listed = self.list(way, id).await;
        assert_eq!(listed.len(), cases.len(), "{way:?} lists another number of entries");
        for (case, value) in cases.iter().zip(listed) {
            assert!(value == case.value, "{way:?} lists another value for {}", case.key);
            assert!(self.gets(way, id, case).await, "{way:?} gets another value for {}", case.key);
        }
    }

    /// Returns true if a read of the key returns the case.
    async fn gets(&self, way: Way, id: &str, case: &Case) -> bool {
        let key = case.key.as_str();
        match way {
            Way::Lua => {
                let value = self.lua.load(LUA_GET).call_async((id, key)).await.unwrap();
                self.written_back(value).await == case.value
            }
            Way::Http => {
                let reply = self.http().get(&format!("/v1/stores/{id}/entries/{key}")).await;
                assert_eq!(reply.status, 200, "{}", reply.text);
                reply.text.starts_with(&format!(r#"{{"key":"{key}","value":{},"#, case.json))
            }
            _ => self.handle(way, id).await.get(key).await.unwrap().as_ref() == Some(&case.value),
        }
    }

    async fn list(&self, way: Way, id: &str) -> Vec<Value> {
        if way == Way::Lua {
            let values: LuaTable = self.lua.load(LUA_LIST).call_async(id).await.unwrap();
            let mut copies = Vec::new();
            for value in Vec::from_iter(values.sequence_values::<LuaValue>()) {
                copies.push(self.written_back(value.unwrap()).await);
            }
            return copies;
        }
        let store = self.handle(way, id).await;
        let mut values = Vec::new();
        let mut query = ListQuery::new();
        loop {
            let page = store.list(&query).await.unwrap();
            values.extend(page.items.into_iter().map(|entry| entry.value));
            if !page.has_more {
                return values;
            }
            query = query.after(page.cursor);
        }
    }

    /// Returns what a script stores if it writes a value that it has read. Checks that the script sees all but the nulls.
    async fn written_back(&self, value: LuaValue) -> Value {
        let seen = from_lua(value.clone());
        let problem: Option<String> =
            self.lua.load(LUA_SET).call_async((SCRATCH_STORE, "k", value)).await.unwrap();
        assert_eq!(problem, None);
        let scratch = self.engine.store(SCRATCH_STORE).await.unwrap();
        let written = scratch.get("k").await.unwrap().unwrap();
        assert!(from_lua(self.to_lua(&written)) == seen, "the script sees another value");
        written
    }

    pub async fn handle(&self, way: Way, id: &str) -> StoreHandle {
        match way {
            Way::Rust => self.engine.store(id).await.unwrap(),
            Way::Http => StoreHandle::new(id, Arc::new(HttpStore::open(self.http(), id).await)),
            Way::Grpc => {
                let client = connect(self.server.address()).await.unwrap();
                let client = client.max_decoding_message_size(GRPC_RECEIVE_BYTES);
                StoreHandle::new(id, Arc::new(GrpcStore::open(client, id).await.unwrap()))
            }
            Way::Lua | Way::Lines => unreachable!("{way:?} has no handle in Rust"),
        }
    }

    fn http(&self) -> Http {
        Http::new(self.server.address())
    }

    fn run(&self, arguments: &[&str], input: &str) -> Ran {
        let mut command = plimsoll(self.folder.path(), arguments);
        finish(command.env("PLIMSOLL_CONFIG", "app.yaml"), input.as_bytes())
    }

    fn to_lua(&self, value: &Value) -> LuaValue {
        let table = match value {
            Value::Boolean(boolean) => return LuaValue::Boolean(*boolean),
            Value::Integer(integer) => return LuaValue::Integer(*integer),
            Value::Float(float) => return LuaValue::Number(*float),
            Value::String(bytes) | Value::Bytes(bytes) => {
                return LuaValue::String(self.lua.create_string(bytes).unwrap());
            }
            Value::Table(table) => table,
        };
        let copy = self.lua.create_table().unwrap();
        for (position, item) in (1_i64..).zip(table.array()) {
            copy.raw_set(position, self.to_lua(item)).unwrap();
        }
        for (key, member) in table.non_array_pairs() {
            let key = match key.clone() {
                TableKey::Boolean(boolean) => Value::Boolean(boolean),
                TableKey::Integer(integer) => Value::Integer(integer),
                TableKey::Float(float) => Value::Float(float),
                TableKey::String(bytes) => Value::String(bytes),
            };
            copy.raw_set(self.to_lua(&key), self.to_lua(member)).unwrap();
        }
        LuaValue::Table(copy)
    }
}

fn from_lua(value: LuaValue) -> Value {
    let table = match value {
        LuaValue::Boolean(boolean) => return boolean.into(),
        LuaValue::Integer(integer) => return integer.into(),
        LuaValue::Number(float) => return float.into(),
        LuaValue::String(string) => return string.as_bytes().to_vec().into(),
        LuaValue::Table(table) => table,
        other => panic!("{other:?} is no value"),
    };
    let mut copy = Table::new();
    for pair in table.pairs::<LuaValue, LuaValue>() {
        let (key, member) = pair.unwrap();
        let key = match from_lua(key) {
            Value::Boolean(boolean) => TableKey::Boolean(boolean),
            Value::Integer(integer) => TableKey::Integer(integer),
            Value::Float(float) => TableKey::Float(float),
            Value::String(bytes) | Value::Bytes(bytes) => TableKey::String(bytes),
            Value::Table(_) => panic!("a table is no key"),
        };
        copy.insert(key, from_lua(member));
    }
    copy.into()
}
