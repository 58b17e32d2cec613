//! The format of an export: one JSON object for each entry, on a line of its own.
//!
//! ```text
//! {"key":"job","value":{"tags":[]},"expires_at":1798761600.25}
//! ```
//!
//! Equal entries have equal lines, because [`payload`] sorts the members of maps.

use std::io::{self, Read as _};

use bytes::Bytes;
use serde_json::value::RawValue;

use super::endpoint::Item;
use crate::adapters::json::payload::{self, JsonColumn};
use crate::adapters::json::{self, envelope};
use crate::core::types::clock::UnixMillis;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{KV_METADATA_BYTES_MAX, KV_VALUE_BYTES_MAX, PAYLOAD_BYTES_MAX};
use crate::core::types::value::Value;
use crate::tools::cli::output::json_of_bytes;

/// Room for the largest value of `KV` with every byte escaped, and for its key and metadata.
const LINE_BYTES_MAX: usize = 6 * KV_VALUE_BYTES_MAX + 16 * KV_METADATA_BYTES_MAX;
const _: () = assert!(LINE_BYTES_MAX > 2 * PAYLOAD_BYTES_MAX, "a value of a store fits too");
const EXPECTED: &str = r#"write one object such as {"key":"k","value":1} on each line"#;

/// Returns the line of an entry, without a line break.
pub(super) fn encode(item: &Item) -> Result<String> {
    let value = match &item.value {
        // A value of `KV` may exceed the limit of a payload.
        Value::String(bytes) => json_of_bytes(bytes),
        value => String::from_utf8(payload::encode(value)?).expect("JSON is UTF-8"),
    };
    let key = json_of_bytes(&item.key);
    let mut line = format!(r#"{{"key":{key},"value":{value}"#);
    if let Some(deadline) = item.expires_at {
        line += &format!(r#","expires_at":{}"#, deadline.as_seconds());
    }
    if let Some(metadata) = &item.metadata {
        let named = |error: Error| error.context(format_args!("the metadata of {key}"));
        line += &format!(r#","metadata":{}"#, json::compact(metadata).map_err(named)?);
    }
    Ok(line + "}")
}

fn decode(line: &str) -> Result<Item> {
    let mut members = envelope::fields(line).map_err(|error| {
        let problem = error.to_string().replace(" at line 1 column ", " at column ");
        Error::invalid(format!("{problem}; {EXPECTED}"))
    })?;
    // `entry --json` also prints the last two, which mean nothing to another store.
    let [key, value, expires_at, metadata, ..] =
        ["key", "value", "expires_at", "metadata", "version", "position"]
            .map(|name| members.remove(name).map(RawValue::get).filter(|text| *text != "null"));
    if let Some(name) = members.keys().next() {
        return Err(Error::invalid(format!(
            "the field {name:?} is unknown; a line has key, value, expires_at and metadata"
        )));
    }
    let wrong = |problem: &str| Error::invalid(format!("{problem}; {EXPECTED}"));
    let key =
        key.and_then(decode_bytes).ok_or_else(|| wrong("the key is missing or not a string"))?;
    let value = value.ok_or_else(|| wrong("the value is missing or null"))?;
    json::check_numbers(value)?;
    // The shape may be over the limit, because a namespace of `KV` stores a document as text.
    let document = payload::decode_column(value.as_bytes(), JsonColumn::Text);
    let value = document.or_else(|error| {
        let problem = error.message().split(" at line 1 ").next().unwrap_or_default();
        let large = decode_bytes(value).ok_or_else(|| Error::invalid(problem));
        large.map(Value::String)
    })?;
    let expires_at = expires_at.map(|text| match text.parse::<f64>() {
        Ok(seconds) if seconds >= 0.0 => Ok(UnixMillis((seconds * 1_000.0).round() as u64)),
        _ => Err(Error::invalid("expires_at is not a Unix time; write a number of seconds")),
    });
    let metadata = metadata.map(|text| Bytes::from(text.to_owned()));
    Ok(Item { key, value, metadata, expires_at: expires_at.transpose()? })
}

/// Reverses [`json_of_bytes`].
fn decode_bytes(text: &str) -> Option<Bytes> {
    if let Ok(text) = serde_json::from_str::<String>(text) {
        return Some(text.into());
    }
    let tagged = envelope::fields(text).ok().filter(|fields| fields.len() == 2)?;
    let string = |name: &str| serde_json::from_str::<String>(tagged.get(name)?.get()).ok();
    if string("$plimsoll")? != "bytes" {
        return None;
    }
    payload::from_hex(&string("hex")?).map(Bytes::from)
}

/// Reader of an export in UTF-8 or UTF-16, with the line breaks of any system.
pub(super) struct Lines {
    bytes: io::Bytes<io::BufReader<Box<dyn io::Read>>>,
    /// Converts two bytes to a unit of UTF-16. None for UTF-8.
    utf16: Option<fn([u8; 2]) -> u16>,
    follows_return: bool,
    /// Number of the last line that was read, from 1.
    pub number: usize,
}

impl Lines {
    pub fn new(mut input: Box<dyn io::Read>) -> io::Result<Self> {
        let mut start = Vec::new();
        (&mut input).take(2).read_to_end(&mut start)?;
        let utf16: Option<fn([u8; 2]) -> u16> = match start[..] {
            [0xff, 0xfe] | [b'{', 0] => Some(u16::from_le_bytes),
            [0xfe, 0xff] | [0, b'{'] => Some(u16::from_be_bytes),
            [0x1f, 0x8b] => {
                return Err(io::Error::other("it is compressed; pipe it through gzip -dc"));
            }
            _ => None,
        };
        let whole: Box<dyn io::Read> = Box::new(io::Cursor::new(start).chain(input));
        Ok(Self {
            bytes: io::BufReader::new(whole).bytes(),
            utf16,
            follows_return: false,
            number: 0,
        })
    }

    /// Returns the next entry, or None at the end.
    pub fn next_item(&mut self) -> Result<Option<Item>> {
        while let Some(line) = self.next_line().map_err(|it| Error::invalid(it.to_string()))? {
            // Files that were joined have byte order marks in the middle.
            let line = line.trim_start_matches('\u{feff}').trim();
            if !line.is_empty() {
                return decode(line).map(Some);
            }
        }
        Ok(None)
    }

    fn next_line(&mut self) -> io::Result<Option<String>> {
        let no_text = || io::Error::other("the text is not valid Unicode; save the file as UTF-8");
        self.number += 1;
        let mut line = Vec::new();
        loop {
            let Some(first) = self.bytes.next().transpose()? else {
                if line.is_empty() {
                    return Ok(None);
                }
                break;
            };
            let second = self.utf16.map(|_| self.bytes.next().ok_or_else(no_text)?).transpose()?;
            let unit = self.utf16.zip(second).map_or(first.into(), |(join, it)| join([first, it]));
            let follows_return = std::mem::replace(&mut self.follows_return, unit == 0x0d);
            match unit {
                0x0a if follows_return => continue,
                0x0a | 0x0d => break,
                _ if line.len() >= LINE_BYTES_MAX => {
                    return Err(io::Error::other(format!(
                        "it exceeds {LINE_BYTES_MAX} bytes; {EXPECTED}"
                    )));
                }
                _ => line.push(first),
            }
            if let Some(second) = second {
                line.push(second);
            }
        }
        let text = match self.utf16 {
            Some(join) => {
                let units = line.as_chunks().0.iter().copied().map(join);
                char::decode_utf16(units).map(Result::ok).collect()
            }
            None => String::from_utf8(line).ok(),
        };
        text.map(Some).ok_or_else(no_text)
    }
}
