//! Rust functions behind `string.find`, `match`, `gmatch` and `gsub` in a sandbox. They use
//! [`Pattern`], and `guard.lua` wraps them.

use mlua::{FromLuaMulti, IntoLua, Lua, LuaString, MultiValue, Table, Value as LuaValue, Variadic};

use super::pattern::{Capture, Caret, Match, Pattern};
use crate::api::lua::interrupt::Interrupt;
use crate::api::lua::memory::NOT_ENOUGH_MEMORY;
use crate::api::lua::value::type_of;

/// Adds the Rust helpers for pattern matching to the table that `guard.lua` receives.
///
/// `replacement_bytes_max` limits the replacement for one match of `string.gsub`.
pub(super) fn add_helpers(
    lua: &Lua,
    helpers: &Table,
    replacement_bytes_max: usize,
) -> mlua::Result<()> {
    helpers.raw_set("FAULT", error_marker())?;
    add_helper(lua, helpers, "text", text)?;
    add_helper(lua, helpers, "place", gmatch_start)?;
    add_helper(lua, helpers, "find", |lua, arguments| {
        first_match(lua, StringMethod::Find, arguments)
    })?;
    add_helper(lua, helpers, "match", |lua, arguments| {
        first_match(lua, StringMethod::Match, arguments)
    })?;
    add_helper(lua, helpers, "search", next_match)?;
    add_helper(lua, helpers, "expand", move |lua, arguments| {
        expand(lua, arguments, replacement_bytes_max)
    })
}

/// Adds a Rust function to the table of helpers that `guard.lua` receives.
fn add_helper<A: FromLuaMulti>(
    lua: &Lua,
    helpers: &Table,
    name: &str,
    function: impl Fn(&Lua, A) -> mlua::Result<MultiValue> + Send + 'static,
) -> mlua::Result<()> {
    let helper = lua.create_function(move |lua, arguments| match function(lua, arguments) {
        // Return the message for Lua code to raise, because only Lua can add the script's line number.
        Err(mlua::Error::RuntimeError(message)) => {
            Ok(MultiValue::from_vec(vec![error_marker(), message.into_lua(lua)?]))
        }
        results => results,
    })?;
    helpers.raw_set(name, helper)
}

/// Returns the sentinel that a failed string helper returns before its error message. No successful
/// result equals the sentinel.
const fn error_marker() -> LuaValue {
    LuaValue::NULL
}

/// Returns a string or number as a string. For any other value, returns the same error as Lua's own
/// functions.
fn text(
    lua: &Lua,
    (value, argument_number, function): (LuaValue, i64, LuaString),
) -> mlua::Result<MultiValue> {
    let text = as_text(lua, value, argument_number, &function.to_string_lossy())?;
    Ok(one(LuaValue::String(text)))
}

fn as_text(
    lua: &Lua,
    value: LuaValue,
    argument_number: i64,
    function: &str,
) -> mlua::Result<LuaString> {
    let what = type_of(&value);
    lua.coerce_string(value)?.ok_or_else(|| {
        mlua::Error::runtime(format!(
            "bad argument #{argument_number} to '{function}' (a string expected, not {what})"
        ))
    })
}

/// Returns the 1-based position at which `string.gmatch` starts to search.
fn gmatch_start(lua: &Lua, (subject, position): (LuaString, LuaValue)) -> mlua::Result<MultiValue> {
    let length = subject.as_bytes().len();
    // Even an empty pattern does not match at this offset.
    let offset_past_end = length + 1;
    let offset = start_offset(lua, length, position, "gmatch")?.unwrap_or(offset_past_end);
    Ok(one(lua_position(offset).into_lua(lua)?))
}

/// Converts the start position that a script passed into a 0-based offset. Returns None if the
/// position is beyond the end of the string.
fn start_offset(
    lua: &Lua,
    length: usize,
    position: LuaValue,
    function: &str,
) -> mlua::Result<Option<usize>> {
    if position.is_nil() {
        return Ok(Some(0));
    }
    let actual_type = type_of(&position);
    let position = lua.coerce_integer(position)?.ok_or_else(|| {
        mlua::Error::runtime(format!(
            "bad argument #3 to '{function}' (an integer expected, not {actual_type})"
        ))
    })?;

    // Lua counts positions from 1, and negative positions backwards from the end.
    let magnitude = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
    let offset =
        if position >= 0 { magnitude.saturating_sub(1) } else { length.saturating_sub(magnitude) };
    Ok((offset <= length).then_some(offset))
}

/// Converts a 0-based offset into Lua's 1-based position.
const fn lua_position(offset: usize) -> usize {
    offset + 1
}

/// Lua string function that a search implements. The functions differ in what they return.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StringMethod {
    /// `string.find` returns start, end and captures.
    Find,
    /// `string.match` returns the captures, or the whole match if the pattern has no captures.
    Match,
}

/// Implements Lua's `string.find` and `string.match`, which return the first match of a pattern.
fn first_match(
    lua: &Lua,
    method: StringMethod,
    (subject, pattern, position, is_plain): (LuaValue, LuaValue, LuaValue, Option<bool>),
) -> mlua::Result<MultiValue> {
    const SUBJECT_ARGUMENT: i64 = 1;
    const PATTERN_ARGUMENT: i64 = 2;

    let method_name = match method {
        StringMethod::Find => "find",
        StringMethod::Match => "match",
    };
    let subject = as_text(lua, subject, SUBJECT_ARGUMENT, method_name)?;
    let pattern = as_text(lua, pattern, PATTERN_ARGUMENT, method_name)?;
    let subject = subject.as_bytes();
    let pattern = pattern.as_bytes();
    let Some(start) = start_offset(lua, subject.len(), position, method_name)? else {
        return Ok(one(LuaValue::Nil));
    };

    let is_literal =
        is_plain == Some(true) || !pattern.iter().any(|byte| SPECIAL_BYTES.contains(byte));
    let found = if is_literal && method == StringMethod::Find {
        find_literal(&subject, &pattern, start)
    } else {
        let pattern = Pattern::parse(&pattern, Caret::Anchor).map_err(mlua::Error::runtime)?;
        let previous_end = None;
        pattern.search(&subject, start, previous_end, &|| check_interrupt(lua))?
    };
    match_to_lua(lua, &subject, found, method)
}

fn find_literal(subject: &[u8], literal: &[u8], from: usize) -> Option<Match> {
    let start = from + memchr::memmem::find(&subject[from..], literal)?;
    Some(Match { start, end: start + literal.len(), captures: Vec::new() })
}

/// Finds the next match for Lua's `string.gmatch` or `string.gsub`.
fn next_match(
    lua: &Lua,
    arguments: (LuaString, LuaString, usize, Option<usize>, bool),
) -> mlua::Result<MultiValue> {
    let (subject, pattern, position, previous_end, caret_is_anchor) = arguments;
    let subject = subject.as_bytes();
    let caret = if caret_is_anchor { Caret::Anchor } else { Caret::Literal };
    let pattern = Pattern::parse(&pattern.as_bytes(), caret).map_err(mlua::Error::runtime)?;

    // Lua counts positions from 1.
    let offset = position - 1;
    let found = pattern.search(&subject, offset, previous_end, &|| check_interrupt(lua))?;
    match_to_lua(lua, &subject, found, StringMethod::Find)
}

/// Returns an error if the script has to stop.
fn check_interrupt(lua: &Lua) -> mlua::Result<()> {
    lua.app_data_ref::<Interrupt>().expect("a sandbox has an interrupt").check()
}

/// Converts a match into the return values of `string.find` or `string.match`. No match becomes nil.
fn match_to_lua(
    lua: &Lua,
    subject: &[u8],
    found: Option<Match>,
    method: StringMethod,
) -> mlua::Result<MultiValue> {
    let Some(Match { start, end, captures }) = found else {
        return Ok(one(LuaValue::Nil));
    };
    let substring =
        |start: usize, end: usize| lua.create_string(&subject[start..end]).map(LuaValue::String);
    let mut results = match method {
        // Lua's 1-based inclusive end equals the 0-based exclusive end.
        StringMethod::Find => vec![lua_position(start).into_lua(lua)?, end.into_lua(lua)?],
        StringMethod::Match if captures.is_empty() => vec![substring(start, end)?],
        StringMethod::Match => Vec::new(),
    };
    for capture in captures {
        results.push(match capture {
            Capture::Bytes(start, end) => substring(start, end)?,
            Capture::Position(offset) => lua_position(offset).into_lua(lua)?,
        });
    }
    Ok(MultiValue::from_vec(results))
}

/// Returns the replacement for a match: the template with `%0` to `%9` and `%%` filled in.
fn expand(
    lua: &Lua,
    (template, whole, captures): (LuaString, LuaString, Variadic<LuaValue>),
    bytes_max: usize,
) -> mlua::Result<MultiValue> {
    let template = template.as_bytes();
    let mut text = Vec::with_capacity(template.len());
    let mut rest = template.iter();
    while let Some(byte) = rest.next() {
        if *byte != b'%' {
            text.push(*byte);
            continue;
        }
        let piece = match rest.next() {
            Some(b'%') => {
                text.push(b'%');
                continue;
            }
            Some(b'0') => Some(whole.clone()),
            Some(b'1') if captures.is_empty() => Some(whole.clone()),
            Some(digit @ b'1'..=b'9') => {
                let index = usize::from(digit - b'1');
                let capture = captures.get(index).ok_or_else(|| {
                    let number = index + 1;
                    mlua::Error::runtime(format!(
                        "invalid capture index %{number} in replacement string"
                    ))
                })?;
                lua.coerce_string(capture.clone())?
            }
            _ => return Err(mlua::Error::runtime("invalid use of '%' in replacement string")),
        };
        text.extend_from_slice(&piece.expect("captures are strings and integers").as_bytes());
        if text.len() > bytes_max {
            return Err(mlua::Error::MemoryError(NOT_ENOUGH_MEMORY.to_owned()));
        }
    }
    Ok(one(LuaValue::String(lua.create_string(text)?)))
}

fn one(value: LuaValue) -> MultiValue {
    MultiValue::from_vec(vec![value])
}

/// Bytes with a special meaning in patterns.
const SPECIAL_BYTES: &[u8] = b"^$*+?.([%-";
