//! Converts JSON text to Lua values.

use mlua::{Function, IntoLua, Lua, Table, Value as LuaValue};

use super::{ARRAY, OBJECT, ORIGINAL_TEXTS_FIELD, TYPE_FIELD, original_texts};
use crate::adapters::json::{Tokens, float_round_trips};
use crate::api::lua::integers::has_only_floats;

/// Converts a JSON text to a Lua value. The text must have passed [`json::check`](crate::json::check).
pub fn to_lua(lua: &Lua, text: &str) -> mlua::Result<LuaValue> {
    let mut reader = Reader { lua, tokens: Tokens(text), array_metatable: None };
    let first_token = reader.next_token();
    Ok(reader.read_value(first_token)?.value)
}

struct Reader<'a> {
    lua: &'a Lua,
    tokens: Tokens<'a>,
    /// Cached metatable that marks a Lua table as a JSON array.
    array_metatable: Option<Table>,
}

/// Lua value that was read from JSON.
struct Decoded<'a> {
    value: LuaValue,
    /// The JSON text of a null or a rounded number, which `json.encode` needs to restore it.
    original_text: Option<&'a str>,
}

impl Decoded<'_> {
    const fn lossless(value: LuaValue) -> Self {
        Self { value, original_text: None }
    }
}

impl<'a> Reader<'a> {
    fn next_token(&mut self) -> &'a str {
        self.tokens.next().expect("the text is valid JSON")
    }

    /// Reads the JSON value that starts with `token`.
    fn read_value(&mut self, token: &'a str) -> mlua::Result<Decoded<'a>> {
        Ok(match token.as_bytes()[0] {
            b'[' => Decoded::lossless(LuaValue::Table(self.read_array()?)),
            b'{' => Decoded::lossless(LuaValue::Table(self.read_object()?)),
            b'"' => Decoded::lossless(self.parse_string(token)?),
            b't' => Decoded::lossless(LuaValue::Boolean(true)),
            b'f' => Decoded::lossless(LuaValue::Boolean(false)),
            // A Lua table drops nil, so remember the text `null` for encoding the table again.
            b'n' => Decoded { value: LuaValue::Nil, original_text: Some(token) },
            _ => parse_number(self.lua, token)?,
        })
    }

    fn parse_string(&self, token: &str) -> mlua::Result<LuaValue> {
        let unquoted = &token[1..token.len() - 1];
        if !unquoted.contains('\\') {
            return unquoted.into_lua(self.lua);
        }
        serde_json::from_str::<String>(token).expect("the text is valid JSON").into_lua(self.lua)
    }

    fn read_array(&mut self) -> mlua::Result<Table> {
        let table = self.lua.create_table()?;
        let mut original_texts = None;
        let mut position = 0_i64;
        loop {
            let token = self.next_token();
            match token {
                "]" => break,
                "," => continue,
                _ => position += 1,
            }
            let item = self.read_value(token)?;
            table.raw_set(position, item.value)?;
            self.record_original_text(&mut original_texts, position, item.original_text)?;
        }

        // The metatable lets `json.encode` recognize the array, and restore nulls and rounded numbers.
        let metatable = match original_texts {
            Some(original_texts) => self.metatable_with_original_texts(ARRAY, original_texts)?,
            None => self.shared_array_metatable()?,
        };
        table.set_metatable(Some(metatable))?;
        Ok(table)
    }

    fn read_object(&mut self) -> mlua::Result<Table> {
        let table = self.lua.create_table()?;
        let mut original_texts = None;
        loop {
            let name = match self.next_token() {
                "}" => break,
                "," => continue,
                name_token => self.parse_string(name_token)?,
            };
            let _colon = self.next_token();
            let value_token = self.next_token();
            let member = self.read_value(value_token)?;
            table.raw_set(&name, member.value)?;
            self.record_original_text(&mut original_texts, name, member.original_text)?;
        }

        // The metatable lets `json.encode` restore nulls and rounded numbers.
        if let Some(original_texts) = original_texts {
            table
                .set_metatable(Some(self.metatable_with_original_texts(OBJECT, original_texts)?))?;
        }
        Ok(table)
    }

    /// Stores the JSON text of a null or a rounded number in `original_texts`, under its key.
    fn record_original_text(
        &self,
        original_texts: &mut Option<Table>,
        key: impl IntoLua,
        text: Option<&str>,
    ) -> mlua::Result<()> {
        // Create the table lazily, because most JSON has neither nulls nor rounded numbers.
        if original_texts.is_none() && text.is_some() {
            *original_texts = Some(self.lua.create_table()?);
        }
        match original_texts {
            // The last of two equal keys wins, so a `text` of None removes the earlier text.
            Some(original_texts) => original_texts.raw_set(key, text),
            None => Ok(()),
        }
    }

    /// Returns the metatable that marks a Lua table as a JSON array. A Lua state creates it once.
    fn shared_array_metatable(&mut self) -> mlua::Result<Table> {
        if let Some(metatable) = &self.array_metatable {
            return Ok(metatable.clone());
        }
        let metatable = match self.lua.named_registry_value(ARRAY_METATABLE_KEY)? {
            Some(metatable) => metatable,
            None => {
                let metatable = self.lua.create_table_from([(TYPE_FIELD, ARRAY)])?;
                self.lua.set_named_registry_value(ARRAY_METATABLE_KEY, &metatable)?;
                metatable
            }
        };
        Ok(self.array_metatable.insert(metatable).clone())
    }

    fn metatable_with_original_texts(
        &self,
        json_type: &str,
        original_texts: Table,
    ) -> mlua::Result<Table> {
        let metatable = self.lua.create_table()?;
        metatable.raw_set(TYPE_FIELD, json_type)?;
        metatable.raw_set(ORIGINAL_TEXTS_FIELD, original_texts)?;
        metatable.raw_set("__newindex", self.newindex_metamethod()?)?;
        Ok(metatable)
    }

    /// Returns [`assign_absent_key`] as a Lua function. A Lua state creates it once.
    fn newindex_metamethod(&self) -> mlua::Result<Function> {
        if let Some(function) = self.lua.named_registry_value(NEWINDEX_KEY)? {
            return Ok(function);
        }
        let function = self.lua.create_function(assign_absent_key)?;
        self.lua.set_named_registry_value(NEWINDEX_KEY, &function)?;
        Ok(function)
    }
}

/// Handles a script's assignment to an absent key of a table that was decoded from JSON.
fn assign_absent_key(
    _: &Lua,
    (table, key, value): (Table, LuaValue, LuaValue),
) -> mlua::Result<()> {
    // If the key was a JSON null, forget the null, so that `json.encode` does not restore it.
    if let Some(original_texts) = original_texts(&table) {
        original_texts.raw_set(&key, LuaValue::Nil)?;
    }
    table.raw_set(key, value)
}

fn parse_number<'a>(lua: &Lua, token: &'a str) -> mlua::Result<Decoded<'a>> {
    // As an integer, -0 would lose its sign.
    if token != "-0"
        && let Ok(integer) = token.parse::<i64>()
    {
        return Ok(Decoded::lossless(integer.into_lua(lua)?));
    }
    let float: f64 = token.parse().expect("every JSON number parses as a float");
    // If the float has lost digits, keep the text so that `json.encode` can restore them. A Lua with
    // only floats also loses the difference between `1.0` and `1`.
    let is_lossy = !float_round_trips(token, float) || (has_only_floats() && float.fract() == 0.0);
    Ok(Decoded { value: LuaValue::Number(float), original_text: is_lossy.then_some(token) })
}

/// Key under which Lua's registry caches the metatable of JSON arrays.
const ARRAY_METATABLE_KEY: &str = "plimsoll.json.array";
/// Key under which Lua's registry caches the `__newindex` metamethod of decoded tables.
const NEWINDEX_KEY: &str = "plimsoll.json.forget";
