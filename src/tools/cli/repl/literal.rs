//! Formats Lua values as literals that the user can read, and paste back into a session.
//!
//! A table is on one line if it fits, and otherwise has one line per field. Fields are sorted. Values that
//! have no literal (functions, userdata, and a table inside itself) are in angle brackets. Lua rejects this
//! syntax, so the user can't paste back a wrong value by accident. If a value exceeds a limit, the output
//! omits the rest, and a comment says how much is missing.
//!
//! Tables are read without metamethods, with two exceptions: `__tostring` provides the text of a table, and
//! `__pairs` provides its fields.

use std::cmp::Ordering;

use crate::api::lua::mlua::{AnyUserData, Lua, MultiValue, Table, Value};
use crate::api::lua::{describe, is_error};
use crate::core::types::limits::{
    REPL_SHOWN_DEPTH_MAX, REPL_SHOWN_FIELDS_MAX, REPL_SHOWN_STRING_BYTES_MAX,
};
use crate::stores::store::StoreHandle;

/// Formats a value as Lua source text, such as `{name = "Ann"}`.
pub fn literal(lua: &Lua, value: &Value) -> String {
    let mut reader = Reader { lua, ancestors: Vec::new(), fields_left: REPL_SHOWN_FIELDS_MAX };
    let mut text = String::new();
    reader.read(value).write(&mut text, 0);
    text
}

/// Returns true if the text is a valid Lua identifier.
pub fn is_name(text: &str) -> bool {
    let mut bytes = text.bytes();
    bytes.next().is_some_and(|byte| byte.is_ascii_alphabetic() || byte == b'_')
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && !KEYWORDS.contains(&text)
}

/// A Lua value as a tree of text pieces, before line breaks are chosen.
enum Literal {
    Text(String),
    /// A table. Each field has a label such as `name = `.
    Table {
        fields: Vec<(String, Literal)>,
        /// Text such as `3 more` if some fields are not shown.
        omission_note: Option<String>,
    },
}

struct Reader<'a> {
    lua: &'a Lua,
    /// Tables that contain the current one.
    ancestors: Vec<Table>,
    fields_left: usize,
}

impl Reader<'_> {
    fn read(&mut self, value: &Value) -> Literal {
        match value {
            Value::Table(table) => self.read_table(table),
            value => Literal::Text(scalar_literal(value)),
        }
    }

    fn read_table(&mut self, table: &Table) -> Literal {
        let metatable = table.metatable();
        let has = |name: &str| {
            let field = metatable.as_ref().map(|metatable| metatable.raw_get::<Value>(name));
            field.is_some_and(|field| field.is_ok_and(|field| !field.is_nil()))
        };
        if has("__tostring") {
            return Literal::Text(to_string(&Value::Table(table.clone())));
        }
        if self.ancestors.contains(table) {
            return Literal::Text("<the table it is in>".to_owned());
        }
        let fields = if has("__pairs") { self.call_pairs(table) } else { raw_fields(table) };
        if !fields.is_empty() && self.ancestors.len() == REPL_SHOWN_DEPTH_MAX {
            let omission_note = Some("more levels".to_owned());
            return Literal::Table { fields: Vec::new(), omission_note };
        }
        self.ancestors.push(table.clone());
        let literal = self.read_fields(fields);
        self.ancestors.pop();
        literal
    }

    fn read_fields(&mut self, mut fields: Vec<(Value, Value)>) -> Literal {
        // The fields of a store entry, such as `key` and `version`, have a fixed order.
        let order = if is_entry(&fields) { entry_order } else { key_order };
        fields.sort_by(|(left, _), (right, _)| order(left, right));

        let mut literals = Vec::new();
        let mut next_position = 1;
        for (key, value) in &fields {
            // All tables of the value together show a limited number of fields.
            if self.fields_left == 0 {
                let omission_note = Some(format!("{} more", fields.len() - literals.len()));
                return Literal::Table { fields: literals, omission_note };
            }
            self.fields_left -= 1;
            // As in Lua source, the values of a list need no keys.
            let label = match key {
                Value::Integer(position) if *position == next_position => {
                    next_position += 1;
                    String::new()
                }
                Value::String(name) => match name.to_str() {
                    Ok(name) if is_name(&name) => format!("{} = ", &*name),
                    _ => format!("[{}] = ", scalar_literal(key)),
                },
                key => format!("[{}] = ", scalar_literal(key)),
            };
            literals.push((label, self.read(value)));
        }
        Literal::Table { fields: literals, omission_note: None }
    }

    /// Returns the fields that `__pairs` provides. If this fails, returns the table's own fields.
    fn call_pairs(&self, table: &Table) -> Vec<(Value, Value)> {
        // Fetch one field more than can be shown, to detect whether fields are omitted.
        let fetch_limit = REPL_SHOWN_FIELDS_MAX + 1;
        let chunk = self.lua.load(include_str!("pairs.lua")).set_name("=[plimsoll]");
        let result = chunk.call::<MultiValue>((table, fetch_limit));
        let Ok(keys_and_values) = result else { return raw_fields(table) };
        let mut keys_and_values = keys_and_values.into_iter();
        let mut fields = Vec::new();
        while let (Some(key), Some(value)) = (keys_and_values.next(), keys_and_values.next()) {
            fields.push((key, value));
        }
        fields
    }
}

fn raw_fields(table: &Table) -> Vec<(Value, Value)> {
    table.pairs::<Value, Value>().filter_map(Result::ok).collect()
}

/// Returns the literal of a value that is not a table.
fn scalar_literal(value: &Value) -> String {
    match value {
        Value::Integer(i64::MIN) => "math.mininteger".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Number(number) if number.is_nan() => "0/0".to_owned(),
        Value::Number(number) if number.is_infinite() => {
            if *number > 0.0 { "math.huge" } else { "-math.huge" }.to_owned()
        }
        Value::Number(number) => format!("{number:?}"),
        Value::String(string) => string_literal(&string.as_bytes()),
        Value::UserData(userdata) => user_data_literal(value, userdata),
        Value::Nil | Value::Boolean(_) => to_string(value),
        value => format!("<{}>", value.type_name()),
    }
}

fn user_data_literal(value: &Value, userdata: &AnyUserData) -> String {
    // Show a store handle as the call that opens it, unless the handle was released.
    if let Ok(handle) = userdata.borrow::<StoreHandle>()
        && !handle.is_released()
    {
        return format!("store.get({})", string_literal(handle.id().as_bytes()));
    }
    if is_error(value) {
        let text = describe(value);
        let message = text.split("\nstack traceback:").next().unwrap_or_default();
        return format!("<{message}>");
    }
    format!("<{}>", to_string(value))
}

/// Returns the result of Lua's `tostring`, or the type of the value if `tostring` fails.
fn to_string(value: &Value) -> String {
    value.to_string().unwrap_or_else(|_| format!("<{}>", value.type_name()))
}

/// Returns a string in double quotes. Bytes that are not printable text become escapes of Lua.
fn string_literal(bytes: &[u8]) -> String {
    let shown = &bytes[..shown_length(bytes)];
    let mut text = String::from("\"");
    for chunk in shown.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                // In Lua, `\0` would include the digits that follow it.
                '\0' => text.push_str("\\x00"),
                '\'' => text.push('\''),
                character => text.extend(character.escape_debug()),
            }
        }
        for byte in chunk.invalid() {
            text.push_str(&format!("\\x{byte:02x}"));
        }
    }
    text.push('"');
    if shown.len() < bytes.len() {
        text.push_str(&format!(" --[[ {} more bytes ]]", bytes.len() - shown.len()));
    }
    text
}

/// Returns the number of bytes of a string to show. The limit never splits a character.
fn shown_length(bytes: &[u8]) -> usize {
    if bytes.len() <= REPL_SHOWN_STRING_BYTES_MAX {
        return bytes.len();
    }
    let continues = |end: &usize| bytes[*end] & 0xc0 != 0x80;
    let ends = (REPL_SHOWN_STRING_BYTES_MAX - 3..=REPL_SHOWN_STRING_BYTES_MAX).rev();
    ends.into_iter().find(continues).unwrap_or(REPL_SHOWN_STRING_BYTES_MAX)
}

/// Orders keys by type: integers, floats, strings, booleans, then all others.
fn key_order(left: &Value, right: &Value) -> Ordering {
    let rank = |key: &Value| match key {
        Value::Integer(_) => 0,
        Value::Number(_) => 1,
        Value::String(_) => 2,
        Value::Boolean(_) => 3,
        _ => 4,
    };
    rank(left).cmp(&rank(right)).then_with(|| match (left, right) {
        (Value::Integer(left), Value::Integer(right)) => left.cmp(right),
        (Value::Number(left), Value::Number(right)) => left.total_cmp(right),
        (Value::String(left), Value::String(right)) => left.as_bytes().cmp(&right.as_bytes()),
        (Value::Boolean(left), Value::Boolean(right)) => left.cmp(right),
        (left, right) => left.to_pointer().cmp(&right.to_pointer()),
    })
}

/// Orders the fields of a store entry as in [`ENTRY_FIELDS`], which is easier to read than the alphabetical
/// order.
fn entry_order(left: &Value, right: &Value) -> Ordering {
    let rank = |key: &Value| ENTRY_FIELDS.iter().position(|name| is_text(key, name));
    rank(left).cmp(&rank(right))
}

fn is_entry(fields: &[(Value, Value)]) -> bool {
    let has = |name| fields.iter().any(|(key, _)| is_text(key, name));
    has("key")
        && has("value")
        && has("version")
        && fields.iter().all(|(key, _)| ENTRY_FIELDS.iter().any(|name| is_text(key, name)))
}

fn is_text(value: &Value, text: &str) -> bool {
    value.as_string().is_some_and(|string| string.as_bytes() == text.as_bytes())
}

impl Literal {
    fn write(&self, text: &mut String, indent: usize) {
        let (fields, omission_note) = match self {
            Self::Text(literal) => return text.push_str(literal),
            Self::Table { fields, omission_note } => (fields, omission_note),
        };
        let line_start = text.rfind('\n').map_or(0, |newline| newline + 1);
        let columns_left = COLUMNS.saturating_sub(text.len() - line_start);
        if let Some(line) = self.on_one_line(columns_left) {
            return text.push_str(&line);
        }

        // The table is too long for the rest of this line, so each field gets its own line.
        let field_indent = indent + INDENT;
        let new_line = |indent: usize| format!("\n{}", " ".repeat(indent));
        text.push('{');
        for (label, value) in fields {
            text.push_str(&new_line(field_indent));
            text.push_str(label);
            value.write(text, field_indent);
            text.push(',');
        }
        if let Some(note) = omission_note {
            text.push_str(&new_line(field_indent));
            text.push_str(&format!("-- {note}"));
        }
        text.push_str(&new_line(indent));
        text.push('}');
    }

    /// Returns the text on one line, or None if the line has not enough columns left.
    fn on_one_line(&self, columns_left: usize) -> Option<String> {
        let (fields, omission_note) = match self {
            Self::Text(literal) => {
                let fits = literal.len() <= columns_left && !literal.contains('\n');
                return fits.then(|| literal.clone());
            }
            Self::Table { fields, omission_note } => (fields, omission_note),
        };
        let mut parts = Vec::new();
        let mut columns_left = columns_left.checked_sub("{}".len())?;
        for (label, value) in fields {
            let part = format!("{label}{}", value.on_one_line(columns_left)?);
            columns_left = columns_left.checked_sub(part.len() + ", ".len())?;
            parts.push(part);
        }
        // Write the omission note as a Lua comment, so that the text can still be pasted back.
        parts.extend(omission_note.iter().map(|omission_note| format!("--[[ {omission_note} ]]")));
        Some(format!("{{{}}}", parts.join(", ")))
    }
}

const COLUMNS: usize = 80;
const INDENT: usize = 2;

const ENTRY_FIELDS: [&str; 4] = ["key", "value", "version", "expires_at"];

/// Reserved words of Lua.
pub const KEYWORDS: [&str; 22] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "goto", "if", "in",
    "local", "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluates a Lua expression, and returns the text that the REPL prints for it.
    fn printed(expression: &str) -> String {
        let lua = Lua::new();
        let value: Value = lua.load(expression).eval().unwrap();
        literal(&lua, &value)
    }

    #[test]
    fn scalars_are_printed_as_lua_literals() {
        for (expression, text) in [
            ("nil", "nil"),
            ("true", "true"),
            ("7", "7"),
            ("7.0", "7.0"),
            ("0.1", "0.1"),
            ("1e300", "1e300"),
            ("math.mininteger", "math.mininteger"),
            ("-1/0", "-math.huge"),
            ("0/0", "0/0"),
            (r#"'it\'s "so"'"#, r#""it's \"so\"""#),
            (r#""a\nb\tc\\""#, r#""a\nb\tc\\""#),
            (r#""\0001\27[31m""#, r#""\x001\u{1b}[31m""#),
            (r#""\xff\xc3""#, r#""\xff\xc3""#),
            ("'Zoë 雪'", "\"Zoë 雪\""),
            // A function has no literal.
            ("print", "<function>"),
        ] {
            assert_eq!(printed(expression), text, "{expression}");
        }
    }

    #[test]
    fn printed_tables_are_sorted_and_wrapped() {
        let table =
            "{3, 1, b = {}, a = 'x', ['end'] = 1, ['a b'] = 2, [10] = 4, [1.5] = 5, [true] = 6}";
        let text = "{\n  3,\n  1,\n  [10] = 4,\n  [1.5] = 5,\n  a = \"x\",\n  [\"a b\"] = 2,\n  \
                    b = {},\n  [\"end\"] = 1,\n  [true] = 6,\n}";
        assert_eq!(printed(table), text);
        assert_eq!(printed("{1, 2, {x = {y = 3}}}"), "{1, 2, {x = {y = 3}}}");
        let entry = "{version = '1-1', value = {1}, key = 'k', expires_at = 5.5}";
        assert_eq!(
            printed(entry),
            "{key = \"k\", value = {1}, version = \"1-1\", expires_at = 5.5}"
        );
    }

    #[test]
    fn printed_data_can_be_pasted_back() {
        let lua = Lua::new();
        for expression in [
            "{1, 2, nil, 4, [-1] = 1.5, [2^53] = 'x', a = {b = {c = {'\\0\\n\\200', ''}}}}",
            "{[true] = false, [''] = {}, ['\\u{202e}'] = math.huge, [0.5] = math.mininteger}",
            "{('x'):rep(100), {('y'):rep(100), z = ('z'):rep(100)}, function_ = '--[[ no ]]'}",
        ] {
            let value: Value = lua.load(expression).eval().unwrap();
            let again: Value = lua.load(literal(&lua, &value)).eval().unwrap();
            let equal: bool = lua.load(DEEP_EQUAL).call((value, again)).unwrap();
            assert!(equal, "{expression}");
        }
    }

    #[test]
    fn printed_data_over_the_limits_is_shortened_with_a_note() {
        let deep = "local t = {} for _ = 1, 20 do t = {t} end return t";
        assert_eq!(printed(deep).matches('{').count(), REPL_SHOWN_DEPTH_MAX + 1);
        assert!(printed(deep).contains("--[[ more levels ]]"));

        // Only the first 1000 fields are shown.
        let many = printed("local t = {} for i = 1, 1003 do t[i] = i end return t");
        assert!(many.contains("  1000,\n") && !many.contains("1001"), "{many}");
        assert!(many.ends_with("  -- 3 more\n}"), "{many}");

        // A long string is cut between two characters.
        let long = printed("('é'):rep(10000)");
        let omitted_bytes = 10_000 * 'é'.len_utf8() - REPL_SHOWN_STRING_BYTES_MAX;
        let end = format!("é\" --[[ {omitted_bytes} more bytes ]]");
        assert!(long.ends_with(&end), "{}", &long[long.len() - 60..]);
        assert_eq!(printed("local t = {} t.t = t return t"), "{t = <the table it is in>}");
    }

    #[test]
    fn printed_tables_use_their_metamethods() {
        assert_eq!(printed("setmetatable({}, {__tostring = function() return 'me' end})"), "me");
        let view = "setmetatable({}, {__pairs = function() return next, {a = 1}, nil end})";
        assert_eq!(printed(view), "{a = 1}");
        let broken = "setmetatable({1}, {__pairs = error})";
        assert_eq!(printed(broken), "{1}");
    }

    const DEEP_EQUAL: &str = "
        local function equal(a, b)
            if type(a) ~= 'table' then return math.type(a) == math.type(b) and a == b end
            for key, value in pairs(a) do if not equal(value, b[key]) then return false end end
            for key in pairs(b) do if a[key] == nil then return false end end
            return true
        end
        return equal(...)";
}
