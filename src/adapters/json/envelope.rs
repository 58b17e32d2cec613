//! Splits the JSON around values, such as a transaction or the line of an import, into unparsed parts.
//!
//! An envelope has few fields and items. These functions skip all further ones, because a map or list of
//! a million tiny parts would take many times the memory of its text.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// More fields than any envelope has. If an object has this many, its reader finds an unknown one.
const FIELDS_MAX: usize = 16;

/// Length to which a name is cut, in bytes. No field has such a name, and an error quotes it.
const NAME_BYTES_MAX: usize = 256;

/// Returns the first fields of a JSON object, by name. Of two with the same name, the last one counts.
pub(crate) fn fields(json: &str) -> serde_json::Result<BTreeMap<String, &RawValue>> {
    parse_whole(json, |parser| parser.deserialize_map(Fields))
}

/// Returns the first `count` items of a JSON array.
pub(crate) fn first_items(json: &str, count: usize) -> serde_json::Result<Vec<&RawValue>> {
    parse_whole(json, |parser| parser.deserialize_seq(FirstItems(count)))
}

type Parser<'a> = serde_json::Deserializer<serde_json::de::StrRead<'a>>;

fn parse_whole<'a, T>(
    json: &'a str,
    parse: impl FnOnce(&mut Parser<'a>) -> serde_json::Result<T>,
) -> serde_json::Result<T> {
    let mut parser = Parser::from_str(json);
    let parsed = parse(&mut parser)?;
    parser.end()?;
    Ok(parsed)
}

struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = BTreeMap<String, &'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some((Name(name), json)) = object.next_entry()? {
            if fields.len() < FIELDS_MAX {
                fields.insert(name, json);
            }
        }
        Ok(fields)
    }
}

#[derive(Default)]
struct Name(String);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_str(Self::default())
    }
}

impl Visitor<'_> for Name {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self, E> {
        Ok(Self(name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()))
    }
}

struct FirstItems(usize);

impl<'de> Visitor<'de> for FirstItems {
    type Value = Vec<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while items.len() < self.0 {
            let Some(item) = array.next_element()? else { return Ok(items) };
            items.push(item);
        }
        while array.next_element::<IgnoredAny>()?.is_some() {}
        Ok(items)
    }
}
