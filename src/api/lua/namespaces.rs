//! The global `KV`: the function `KV.namespace(name)` and the methods of the namespace that it returns.
//!
//! In Lua, a namespace is a table. Its metatable holds the methods and the Rust namespace, and
//! scripts can't reach the metatable. Every error is raised as an error object that names the
//! argument.
//!
//! A namespace stores bytes, so this module converts the values. A string is stored unchanged, a
//! table as JSON, and a number or boolean as its JSON text. `get` returns the bytes unchanged, or
//! decodes them as JSON if the script asks for that.

use mlua::{Lua, MetaMethod, Table, UserDataRef, Value as LuaValue};

use super::args::{self, OptionName};
use super::call::{CallResult, OnError, run_operation};
use super::call_error::CallError;
use super::glue::FunctionFactory;
use super::home::{Home, Owned};
use super::json::{to_lua, to_text};
use super::value::type_of;
use super::{integers, memory};
use crate::adapters::json;
use crate::core::kv_api::{Cursor, Expiry, Namespace, Namespaces, Page, PutOptions, Query, Record};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::Value;

/// Creates the table `KV`.
pub(super) fn create_module(
    lua: &Lua,
    functions: &FunctionFactory,
    namespaces: Owned<Namespaces>,
) -> mlua::Result<Table> {
    // Without mlua's feature `send`, an operation can't take a table along.
    lua.set_named_registry_value(METHODS_REGISTRY_KEY, create_methods(lua, functions)?)?;
    let open = move |lua: &Lua, name: LuaValue| open(lua, &name, &namespaces);
    let module = lua.create_table()?;
    module.raw_set("namespace", functions.create(lua, OnError::RAISE, open)?)?;
    Ok(module)
}

/// Returns the namespace for a call of `KV.namespace(name)`.
fn open(lua: &Lua, name: &LuaValue, namespaces: &Owned<Namespaces>) -> CallResult {
    let name = args::bytes("namespace", name)?;
    let (namespaces, home) = namespaces.get()?;
    let (namespaces, owner) = (namespaces.clone(), home.clone());
    let operation = async move { Ok((namespaces.namespace(&name).await?, owner)) };
    run_operation(lua, home, operation, namespace_to_lua)
}

fn create_methods(lua: &Lua, functions: &FunctionFactory) -> mlua::Result<Table> {
    // The error of a write also reports whether the write took effect.
    let on_write_error = OnError::RAISE.for_write();

    let methods = lua.create_table()?;
    methods.raw_set("get", functions.create(lua, OnError::RAISE, get)?)?;
    let get_with_metadata = functions.create(lua, OnError::RAISE, get_with_metadata)?;
    methods.raw_set("getWithMetadata", functions.unpacking_pair(get_with_metadata)?)?;
    let put = functions.create(lua, on_write_error, put)?;
    methods.raw_set("put", functions.discarding_results(put)?)?;
    let delete = functions.create(lua, on_write_error, delete)?;
    methods.raw_set("delete", functions.discarding_results(delete)?)?;
    methods.raw_set("list", functions.create(lua, OnError::RAISE, list)?)?;
    Ok(methods)
}

fn namespace_to_lua(lua: &Lua, (kv, home): (Namespace, Home)) -> mlua::Result<LuaValue> {
    let methods: Table = lua.named_registry_value(METHODS_REGISTRY_KEY)?;
    // Scripts get an empty table, whose hidden metatable holds the methods and the namespace.
    let display_text = format!("KV.namespace({:?})", Value::from(kv.name()));
    let metatable = lua.create_table()?;
    metatable.raw_set(MetaMethod::Index.name(), methods)?;
    metatable.raw_set("__name", TYPE_NAME)?;
    metatable.raw_set("__metatable", TYPE_NAME)?;
    let to_string =
        lua.create_function(move |lua, _: LuaValue| lua.create_string(&display_text))?;
    metatable.raw_set(MetaMethod::ToString.name(), to_string)?;

    // The name is in memory twice: in `kv` and in `display_text`.
    let bytes = 2 * kv.name().len();
    let userdata = lua.create_any_userdata(home.own(kv))?;
    memory::count_towards_limit(lua, &userdata, bytes)?;
    metatable.raw_set(NAMESPACE_FIELD, userdata)?;

    let table = lua.create_table()?;
    table.set_metatable(Some(metatable))?;
    Ok(LuaValue::Table(table))
}

/// Extracts the KV namespace from the `self` argument of a Lua method call.
fn namespace_of(value: &LuaValue) -> Result<(Namespace, Home), CallError> {
    let metatable = value.as_table().and_then(Table::metatable);
    let namespace = metatable.and_then(|metatable| {
        metatable.raw_get::<UserDataRef<Owned<Namespace>>>(NAMESPACE_FIELD).ok()
    });
    match namespace {
        Some(owned) => {
            let (namespace, home) = owned.get()?;
            Ok((namespace.clone(), home.clone()))
        }
        None => Err(Error::invalid(format!(
            "this is a method of a namespace, but was called on {}: call it as kv:method(...)",
            type_of(value)
        ))
        .into()),
    }
}

fn get(lua: &Lua, arguments: (LuaValue, LuaValue, LuaValue)) -> CallResult {
    let (kv, home, key, format) = read_arguments(arguments)?;
    run_operation(lua, &home, read(kv, key, format), |lua, found| match found {
        Some((record, format)) => format.to_lua(lua, &record.value),
        None => Ok(LuaValue::Nil),
    })
}

fn get_with_metadata(lua: &Lua, arguments: (LuaValue, LuaValue, LuaValue)) -> CallResult {
    let (kv, home, key, format) = read_arguments(arguments)?;
    let operation = async move {
        let found = read(kv, key.clone(), format).await?;
        if let Some((record, _)) = &found {
            check_integers(&key, record.expiration, record.metadata.as_deref())?;
        }
        Ok(found)
    };
    run_operation(lua, &home, operation, |lua, found| {
        let Some((record, format)) = found else {
            return Ok(LuaValue::Nil);
        };
        let details = lua.create_table()?;
        set_expiration_and_metadata(lua, &details, record.expiration, record.metadata.as_deref())?;
        let pair = lua.create_table_with_capacity(2, 0)?;
        pair.raw_set(1, format.to_lua(lua, &record.value)?)?;
        pair.raw_set(2, details)?;
        Ok(LuaValue::Table(pair))
    })
}

fn read_arguments(
    (kv, key, format): (LuaValue, LuaValue, LuaValue),
) -> Result<(Namespace, Home, Vec<u8>, Format), CallError> {
    let (kv, home) = namespace_of(&kv)?;
    Ok((kv, home, args::bytes("key", &key)?, Format::parse(&format)?))
}

/// Reads an entry, and checks that its value has the format that the script asks for.
async fn read(kv: Namespace, key: Vec<u8>, format: Format) -> Result<Option<(Record, Format)>> {
    let Some(record) = kv.get(&key).await? else {
        return Ok(None);
    };
    if matches!(format, Format::Json)
        && let Err(error) = json::check(&record.value).and_then(integers::check_json)
    {
        return Err(error.context(format_args!("the value of {:?}", Value::from(key))));
    }
    Ok(Some((record, format)))
}

fn put(
    lua: &Lua,
    (kv, key, value, options): (LuaValue, LuaValue, LuaValue, LuaValue),
) -> CallResult {
    let (kv, home) = namespace_of(&kv)?;
    let key = args::bytes("key", &key)?;
    let value = value_bytes(lua, &value)?;
    let options = put_options(lua, &options)?;
    let operation = async move { kv.put(&key, value, options).await };
    run_operation(lua, &home, operation, nothing_to_lua)
}

fn delete(lua: &Lua, (kv, key): (LuaValue, LuaValue)) -> CallResult {
    let (kv, home) = namespace_of(&kv)?;
    let key = args::bytes("key", &key)?;
    run_operation(lua, &home, async move { kv.delete(&key).await }, nothing_to_lua)
}

fn list(lua: &Lua, (kv, options): (LuaValue, LuaValue)) -> CallResult {
    let (kv, home) = namespace_of(&kv)?;
    let query = query(&options)?;
    let operation = async move {
        let page = kv.list(&query).await?;
        for row in &page.keys {
            check_integers(&row.name, row.expiration, row.metadata.as_deref())?;
        }
        Ok(page)
    };
    run_operation(lua, &home, operation, page_to_lua)
}

/// Returns `INVALID` if Lua would round the expiration of an entry, or an integer in its metadata.
fn check_integers(key: &[u8], expiration: Option<i64>, metadata: Option<&[u8]>) -> Result<()> {
    if !integers::has_only_floats() {
        return Ok(());
    }
    let metadata = metadata.and_then(|text| json::check(text).ok()).unwrap_or_default();
    integers::check("expiration", expiration.unwrap_or_default())
        .and_then(|()| integers::check_json(metadata))
        .map_err(|error| error.context(format_args!("the metadata of {:?}", Value::from(key))))
}

/// Format in which a script reads a value.
#[derive(Clone, Copy)]
enum Format {
    /// The stored bytes, unchanged, as a Lua string.
    Bytes,
    Json,
}

impl Format {
    fn parse(argument: &LuaValue) -> Result<Self, CallError> {
        let name = match argument {
            LuaValue::Nil => return Ok(Self::Bytes),
            LuaValue::String(name) => name.to_string_lossy(),
            other => return Err(args::wrong_type("type", "a string", other).into()),
        };
        match &*name {
            // A Lua string holds text and binary data alike.
            "text" | "arrayBuffer" => Ok(Self::Bytes),
            "json" => Ok(Self::Json),
            _ => Err(Error::invalid(format!(
                "type must be \"text\", \"json\" or \"arrayBuffer\", not {name:?}"
            ))
            .into()),
        }
    }

    fn to_lua(self, lua: &Lua, value: &[u8]) -> mlua::Result<LuaValue> {
        match self {
            Self::Bytes => Ok(LuaValue::String(lua.create_string(value)?)),
            Self::Json => to_lua(lua, str::from_utf8(value).expect("the JSON was checked")),
        }
    }
}

/// Returns the bytes that are stored for a value.
fn value_bytes(lua: &Lua, argument: &LuaValue) -> Result<Vec<u8>, CallError> {
    match argument {
        LuaValue::String(string) => Ok(string.as_bytes().to_vec()),
        LuaValue::Nil => Err(Error::invalid("value: nil can't be stored; delete the key").into()),
        other => to_text(lua, "value", other).map(String::into_bytes),
    }
}

fn put_options(lua: &Lua, argument: &LuaValue) -> Result<PutOptions, CallError> {
    let mut expiration = None;
    let mut expiration_ttl = None;
    let mut metadata = None;
    args::for_each_option(argument, |name, value| {
        match name {
            "expiration" => expiration = Some(args::number(name, value)?),
            "expirationTtl" => expiration_ttl = Some(args::number(name, value)?),
            "metadata" => match value {
                LuaValue::Table(_) => metadata = Some(to_text(lua, name, value)?),
                other => return Err(args::wrong_type(name, "a table", other).into()),
            },
            _ => return Ok(OptionName::Unknown),
        }
        Ok(OptionName::Known)
    })?;
    Ok(PutOptions { expiry: Expiry::of(expiration, expiration_ttl)?, metadata })
}

fn query(argument: &LuaValue) -> Result<Query, CallError> {
    let mut query = Query::new();
    args::for_each_option(argument, |name, value| {
        match name {
            "prefix" => query.prefix = args::bytes(name, value)?.into(),
            "cursor" => query.cursor = Cursor::parse(&args::bytes(name, value)?)?,
            "limit" => query = std::mem::take(&mut query).limit(args::number(name, value)?)?,
            _ => return Ok(OptionName::Unknown),
        }
        Ok(OptionName::Known)
    })?;
    Ok(query)
}

fn page_to_lua(lua: &Lua, page: Page) -> mlua::Result<LuaValue> {
    let keys = lua.create_table_with_capacity(page.keys.len(), 0)?;
    for row in &page.keys {
        let key = lua.create_table_with_capacity(0, 3)?;
        key.raw_set("name", lua.create_string(&row.name)?)?;
        set_expiration_and_metadata(lua, &key, row.expiration, row.metadata.as_deref())?;
        keys.raw_push(key)?;
    }
    let table = lua.create_table_with_capacity(0, 3)?;
    table.raw_set("keys", keys)?;
    table.raw_set("list_complete", page.is_complete())?;
    table.raw_set("cursor", page.cursor.map(|cursor| cursor.to_string()))?;
    Ok(LuaValue::Table(table))
}

/// Adds the fields `expiration` and `metadata` to a table. Metadata that another program wrote and
/// that is not JSON is returned as text, so that one such entry does not make a whole listing fail.
fn set_expiration_and_metadata(
    lua: &Lua,
    table: &Table,
    expiration: Option<i64>,
    metadata: Option<&[u8]>,
) -> mlua::Result<()> {
    table.raw_set("expiration", expiration)?;
    let Some(text) = metadata else {
        return Ok(());
    };
    let metadata = match json::check(text) {
        Ok(text) => to_lua(lua, text)?,
        Err(_) => LuaValue::String(lua.create_string(text)?),
    };
    table.raw_set("metadata", metadata)
}

fn nothing_to_lua(_: &Lua, (): ()) -> mlua::Result<LuaValue> {
    Ok(LuaValue::Nil)
}

/// Key under which Lua's registry stores the methods of namespaces.
const METHODS_REGISTRY_KEY: &str = "plimsoll.kv.methods";
const TYPE_NAME: &str = "KV.namespace";
/// Metatable field that holds the [`Namespace`] behind the table that scripts see.
const NAMESPACE_FIELD: &str = "namespace";
