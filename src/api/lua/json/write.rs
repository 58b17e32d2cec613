//! Converts Lua values to JSON text.

use mlua::{Lua, Table, Value as LuaValue};

use super::{ARRAY, TYPE_FIELD, original_texts};
use crate::adapters::json::{self, MIXED_KEYS, TOO_MANY_HOLES};
use crate::api::lua::call_error::CallError;
use crate::api::lua::integers::has_only_floats;
use crate::api::lua::memory;
use crate::api::lua::value::{LuaReader, ReadLimits, ValueError, for_each_member, member_of};
use crate::core::types::limits::{JSON_BYTES_MAX, JSON_DEPTH_MAX};
use crate::core::types::value::{TableKey, Value};

/// Encodes a Lua value as JSON on one line. `name` identifies the value in error messages.
///
/// # Errors
/// Returns `INVALID` if a part of the value has no JSON form, contains itself or exceeds a limit. The
/// message locates that part, as in `value.list[3]`.
pub fn to_text(lua: &Lua, name: &str, value: &LuaValue) -> Result<String, CallError> {
    let bytes_max = memory::json_bytes_max(lua, JSON_BYTES_MAX);
    let limits = ReadLimits { depth_max: JSON_DEPTH_MAX, bytes_max, action: "encoded as JSON" };
    let mut encoder = JsonEncoder { lua_reader: LuaReader::new(limits), text: String::new() };
    encoder.write_value(value).map_err(|error| error.into_call_error(name))?;
    Ok(encoder.text)
}

struct JsonEncoder {
    lua_reader: LuaReader,
    text: String,
}

/// Value from a Lua table that waits to be written as JSON.
enum Member {
    /// Finished JSON text.
    Text(String),
    /// A float, which may still be replaced by the digits from which it was decoded.
    Float(f64),
    /// A whole number of a Lua with only floats, which may be replaced like a float.
    Whole(i64),
    /// A table, which is looked up again when it is written.
    Table,
}

impl JsonEncoder {
    fn read_member(&mut self, value: &LuaValue) -> Result<Member, ValueError> {
        if value.is_null() {
            self.lua_reader.count_bytes(1)?;
            return Ok(Member::Text("null".to_owned()));
        }
        if value.is_table() {
            // The table waits in memory before it is entered.
            self.lua_reader.count_bytes(1)?;
            return Ok(Member::Table);
        }
        Ok(match self.lua_reader.read_scalar(value)? {
            Value::Float(float) => Member::Float(float),
            Value::String(bytes) | Value::Bytes(bytes) => Member::Text(quote(&bytes)?),
            Value::Integer(integer) if has_only_floats() => Member::Whole(integer),
            Value::Integer(integer) => Member::Text(integer.to_string()),
            Value::Boolean(boolean) => Member::Text(boolean.to_string()),
            Value::Table(_) => unreachable!("a scalar is never a table"),
        })
    }

    fn write_value(&mut self, value: &LuaValue) -> Result<(), ValueError> {
        let LuaValue::Table(table) = value else {
            return self.read_member(value).and_then(|scalar| self.write_scalar(scalar));
        };
        // Entering a table checks for cycles and for the limits on depth and size.
        self.lua_reader.enter_table(table)?;
        self.write_table(table)?;
        self.lua_reader.leave_table();
        Ok(())
    }

    fn write_member(
        &mut self,
        table: &Table,
        key: &TableKey,
        member: Member,
    ) -> Result<(), ValueError> {
        let written = match member {
            Member::Table => self.write_value(&member_of(table, key)?),
            scalar => self.write_scalar(scalar),
        };
        written.map_err(|error| error.at(key))
    }

    fn write_scalar(&mut self, member: Member) -> Result<(), ValueError> {
        match member {
            Member::Text(text) => self.text.push_str(&text),
            Member::Whole(integer) => self.text.push_str(&integer.to_string()),
            Member::Float(float) => {
                let number = json::number(float).map_err(ValueError::invalid)?;
                self.text.push_str(&number.to_string());
            }
            Member::Table => unreachable!("a scalar is never a table"),
        }
        Ok(())
    }

    fn write_table(&mut self, table: &Table) -> Result<(), ValueError> {
        let mut members = self.read_members(table)?;

        // If the table came from `json.decode`, restore its nulls and rounded numbers.
        if let Some(original_texts) = original_texts(table) {
            self.restore_original_texts(&mut members, &original_texts)?;
        }

        // String keys mean an object. An empty table is an object unless it was decoded from `[]`.
        match members.first() {
            Some((TableKey::String(_), _)) => self.write_object(table, members),
            Some(_) => self.write_array(table, members),
            None if is_marked_as_array(table) => self.write_array(table, members),
            None => self.write_object(table, members),
        }
    }

    /// Returns the members of a Lua table, sorted by key.
    ///
    /// This method does not descend into nested tables, because nested iterations would use up Lua's
    /// stack.
    fn read_members(&mut self, table: &Table) -> Result<Members, ValueError> {
        let mut members = Members::new();
        for_each_member(table, |key, value| {
            let key = self.lua_reader.read_key(&key)?;
            let member = self.read_member(&value).map_err(|error| error.at(&key))?;
            members.push((key, member));
            Ok(())
        })?;
        sort(&mut members);
        Ok(members)
    }

    /// Restores the nulls and rounded numbers that `json.decode` recorded for a table, unless the
    /// script has changed those keys since.
    fn restore_original_texts(
        &mut self,
        members: &mut Members,
        original_texts: &Table,
    ) -> Result<(), ValueError> {
        let mut nulls = Members::new();
        for pair in original_texts.pairs::<LuaValue, String>() {
            let Ok((key, text)) = pair else { continue };
            let key = self.lua_reader.read_key(&key)?;
            self.lua_reader.count_bytes(text.len())?;
            match members.binary_search_by(|(member_key, _)| member_key.cmp(&key)) {
                // Restore the digits of a rounded number that the script has not changed.
                Ok(index) => {
                    let (_, member) = &mut members[index];
                    if member.is_float_parsed_from(&text) {
                        *member = Member::Text(text);
                    }
                }
                // Restore a null whose key is still absent.
                Err(_) if text == "null" => nulls.push((key, Member::Text(text))),
                // The script has removed the number.
                Err(_) => {}
            }
        }
        members.extend(nulls);
        sort(members);
        Ok(())
    }

    fn write_array(&mut self, table: &Table, members: Members) -> Result<(), ValueError> {
        // Allow one hole per value, so that a single large key can't create a huge array.
        let position_max = 2 * members.len();
        let mut previous_position = 0;
        self.text.push('[');
        for (key, member) in members {
            let position =
                json::array_position(&key).ok_or_else(|| ValueError::invalid(MIXED_KEYS))?;
            if position > position_max {
                return Err(ValueError::invalid(TOO_MANY_HOLES));
            }
            for _hole in previous_position + 1..position {
                self.text.push_str("null,");
            }
            self.write_member(table, &key, member)?;
            self.text.push(',');
            previous_position = position;
        }
        self.close_and_trim_comma(']');
        Ok(())
    }

    fn write_object(&mut self, table: &Table, members: Members) -> Result<(), ValueError> {
        self.text.push('{');
        for (key, member) in members {
            let TableKey::String(name) = &key else { return Err(ValueError::invalid(MIXED_KEYS)) };
            self.text.push_str(&quote(name).map_err(|error| error.at(&key))?);
            self.text.push(':');
            self.write_member(table, &key, member)?;
            self.text.push(',');
        }
        self.close_and_trim_comma('}');
        Ok(())
    }

    /// Writes the closing bracket in place of the comma after the last member.
    fn close_and_trim_comma(&mut self, bracket: char) {
        if self.text.ends_with(',') {
            self.text.pop();
        }
        self.text.push(bracket);
    }
}

/// Returns a Lua string as JSON text.
fn quote(bytes: &[u8]) -> Result<String, ValueError> {
    let text = json::string(bytes).map_err(ValueError::invalid)?;
    Ok(serde_json::to_string(text).expect("all text has a JSON form"))
}

/// Members sorted by key. For a large table, this is faster than a `BTreeMap`.
type Members = Vec<(TableKey, Member)>;

fn sort(members: &mut [(TableKey, Member)]) {
    members.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
}

impl Member {
    /// Returns true if this member is a float, and `text` is a JSON number that parses to it.
    fn is_float_parsed_from(&self, text: &str) -> bool {
        let float = match *self {
            Self::Float(float) => float,
            Self::Whole(integer) => integer as f64,
            Self::Text(_) | Self::Table => return false,
        };
        // The text comes from a metatable, which a script can change, so check its syntax too.
        text.parse() == Ok(float) && json::check(text.as_bytes()).is_ok()
    }
}

fn is_marked_as_array(table: &Table) -> bool {
    let Some(metatable) = table.metatable() else { return false };
    let Ok(LuaValue::String(json_type)) = metatable.raw_get(TYPE_FIELD) else { return false };
    *json_type.as_bytes() == *ARRAY.as_bytes()
}
