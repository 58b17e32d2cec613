//! Reads events that are maps of EDN or objects of JSON: one after another, or in one array.

use std::fmt;
use std::io::BufRead;

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::Value as Json;

use super::edn::{Fields, Parser};
use super::operations::{Event, Pairing};
use super::{events, text};
use crate::adapters::history::file::strict::Strict;
use crate::adapters::history::lines::{Lines, line_error};
use crate::core::types::error::Result;

/// The fields that the check reads. The last two belong to a log that Jepsen wrote as JSON.
const FIELDS: [&str; 8] =
    ["process", "type", "f", "value", "key", "index", "logger_name", "message"];

pub(super) fn read(lines: &mut Lines<impl BufRead>, pairing: &mut Pairing) -> Result<()> {
    let mut parser = Parser::new(lines);
    let close = parser.open_sequence()?;
    let mut is_json = None;
    while parser.has_item(close, 0)? {
        let line = parser.line_number();
        if !parser.open_map()? {
            return Err(line_error(line, "an event must be a map with process, type, f and value"));
        }
        let starts_with_string = parser.peek_token()? == Some(b'"');
        let fields = if *is_json.get_or_insert(starts_with_string) {
            let first_line = parser.line_number();
            parse_json(&parser.json_object()?, first_line)?
        } else {
            parser.fields()?
        };
        add_event(fields, line, pairing)?;
    }
    match parser.peek_token()? {
        Some(_) => Err(line_error(parser.line_number(), "text follows the end of the history")),
        None => Ok(()),
    }
}

fn add_event(mut fields: Fields, line: usize, pairing: &mut Pairing) -> Result<()> {
    let error = |problem: String| line_error(line, problem);
    let missing = |name: &str| error(format!("the event has no {name}"));
    let mut take = |name: &str| {
        let index = fields.iter().position(|field| field.0 == name)?;
        let value = fields.swap_remove(index).1;
        if fields.iter().any(|field| field.0 == name) {
            return Some(Err(error(format!("the key {name} occurs twice in a map"))));
        }
        Some(value)
    };
    let (process, status) = (take("process").transpose()?, take("type").transpose()?);
    match &process {
        Some(process) if events::is_from_outside(process, status.as_ref()) => return Ok(()),
        Some(_) => {}
        None => {
            if let Some(Ok(Json::String(logger))) = take("logger_name") {
                let Some(Ok(Json::String(message))) = take("message") else { return Ok(()) };
                let columns = text::logged_event(&logger, &message);
                return columns.map_or(Ok(()), |it| it.add(line, pairing).map(drop));
            }
        }
    }

    // The kind of the history comes first, because other kinds may lack the other fields.
    let (function, value) = (take("f").transpose()?, take("value"));
    let sound_value = value.as_ref().and_then(|value| value.as_ref().ok());
    let function = events::function(function.as_ref(), sound_value).map_err(error)?;
    let process = process.ok_or_else(|| missing("process"))?;
    let status = status.ok_or_else(|| missing("type"))?;
    let event = events::new_event(&process, &status, function, line).map_err(error)?;
    if let Some(index) = take("index").transpose()?.as_ref().and_then(Json::as_u64) {
        pairing.check_index(index, line)?;
    }
    let value = match value {
        // A missing value would turn a read into a claim that the register was empty.
        None if event.needs_value() => return Err(missing("value")),
        Some(value) if event.uses_value() => value?,
        _ => Json::Null,
    };
    pairing.add(Event { key: take("key").transpose()?, value, ..event })
}

fn parse_json(text: &[u8], first_line: usize) -> Result<Fields> {
    let JsonFields(fields) = serde_json::from_slice(text).map_err(|error| {
        // The position in the message counts from the start of the object.
        let message = error.to_string();
        let problem = message.rsplit_once(" at line ").map_or(&*message, |parts| parts.0);
        let offset = if error.is_eof() { 0 } else { error.line().saturating_sub(1) };
        line_error(first_line + offset, format!("invalid JSON: {problem}"))
    })?;
    Ok(fields)
}

/// The [`FIELDS`] of a JSON object.
struct JsonFields(Fields);

impl<'de> Deserialize<'de> for JsonFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Fields::new()))
    }
}

impl<'de> Visitor<'de> for JsonFields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an event")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some(name) = object.next_key::<String>()? {
            if FIELDS.contains(&name.as_str()) {
                self.0.push((name, Ok(object.next_value::<Strict>()?.0)));
            } else {
                object.next_value::<IgnoredAny>()?;
            }
        }
        Ok(self)
    }
}
