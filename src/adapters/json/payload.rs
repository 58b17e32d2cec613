//! Conversion of values to JSON payloads and back, without loss.
//!
//! SQL stores and the HTTP API use this form, so that other programs can read and write values.
//! Values that JSON can represent exactly become plain JSON:
//!
//! | value | JSON |
//! |---|---|
//! | boolean, integer | `true`, `42` (all 64 bits) |
//! | finite float | always with a fraction or an exponent: `1.0`, `-0.0`, `1e300` |
//! | string of UTF-8 | a string |
//! | table with an array part only | an array |
//! | table with keys of UTF-8 only, and the empty table | an object |
//!
//! All other values become an object with the reserved member `$plimsoll`, which names the kind of
//! value. Such an object is called a *tagged object*:
//!
//! | value | JSON |
//! |---|---|
//! | NaN, infinities | `{"$plimsoll":"float","value":"nan"}` (`inf`, `-inf`) |
//! | string not of UTF-8 | `{"$plimsoll":"bytes","hex":"ff00"}` |
//! | for `jsonb`: negative zero, string with a NUL | `{"$plimsoll":"float","value":"-0"}`, as bytes |
//! | any other table | `{"$plimsoll":"table","i:1":"a","i:5":"b","s:name":true}` |
//!
//! In a tagged table, the letter before the colon is the type of the key: `i` integer, `f` float (as
//! Rust prints it, `inf` and `-inf` included), `b` boolean, `s` UTF-8 string, `x` other string in
//! hexadecimal. A table that has the key `$plimsoll` is also tagged, so a `$plimsoll` member is
//! always a type tag.
//!
//! A value may have nulls and empty arrays. [`Value::Bytes`] are tagged even if they are
//! UTF-8, and maps even if their keys are 1 to n. In `jsonb`, text with a NUL is tagged as bytes
//! too, so there real bytes have the further member `"binary":null`.
//!
//! [`decode`] also accepts plain JSON of other programs. If a member name occurs twice, the last value counts. An integer
//! beyond 64 bits becomes a float. [`decode`] rejects invalid JSON, `null` as the whole payload, numbers
//! too large for a float, unknown `$plimsoll` forms, and values over the limits.
//!
//! Invariants:
//! 1. `decode(encode(v)) == v` for every value within the limits.
//! 2. The JSON is nested at most one level deeper than the value, so it stays within the nesting limits
//!    of JSON parsers.
//! 3. Neither direction builds a tree, so both need a small multiple of the JSON's size in memory.

mod read;
mod write;

use std::cell::RefCell;

use bytes::Bytes;
use serde::Serialize as _;

use crate::core::types::error::{Error, Result};
use crate::core::types::limits::PAYLOAD_BYTES_MAX;
use crate::core::types::value::Value;
use read::Source;
use write::JsonbFormatter;
pub(crate) use write::Payload;

/// Name of the JSON member that tags a value which plain JSON can't represent, such as NaN.
const TYPE_TAG: &str = "$plimsoll";
/// Name of the member that tells bytes from text in `jsonb`. It is null, so older versions skip it.
const BINARY_MARK: &str = "binary";

/// Returns the JSON of a value.
///
/// # Errors
/// `INVALID` if the value is over a limit, as in [`Encoded::new`](crate::value::Encoded::new).
pub fn encode(value: &Value) -> Result<Vec<u8>> {
    let payload = Payload::new(value)?;
    let mut json = Vec::with_capacity(payload.size_hint());
    serde_json::to_writer(&mut json, &payload)
        .expect("member names are strings, and memory takes every write");
    Ok(json)
}

/// Returns the JSON of a stored value for a program in this process, and adds its bytes to `attachments`.
///
/// In place of `hex`, bytes have the member `at` with their index there.
#[doc(hidden)]
pub fn encode_attaching(value: &Value, attachments: &RefCell<Vec<Bytes>>) -> Result<String> {
    let mut payload = Payload::new(value)?;
    payload.attachments = Some(attachments);
    Ok(serde_json::to_string(&payload).expect("member names are strings"))
}

/// Parses what [`encode_attaching`] returns, for a write. The shape counts towards the limit.
#[doc(hidden)]
pub fn decode_attached(payload: &str, attachments: &[Bytes]) -> Result<Value> {
    parse(payload.as_bytes(), Source::Write(attachments))
}

/// Returns the JSON of a value for a `jsonb` column of PostgreSQL.
///
/// Negative zero and strings with NUL become tagged objects, because `jsonb` can't store them. Floats
/// are written without exponents, as PostgreSQL prints them.
///
/// # Errors
/// As [`encode`].
pub fn encode_jsonb(value: &Value) -> Result<Vec<u8>> {
    let mut checked = Payload::new(value)?;
    checked.column = JsonColumn::Jsonb;
    let mut payload = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut payload, JsonbFormatter);
    checked
        .serialize(&mut serializer)
        .expect("member names are strings, and memory takes every write");
    Ok(payload)
}

/// Parses a JSON payload into a value.
///
/// # Errors
/// `INTERNAL` if the payload is invalid JSON, has no equivalent value, or is over a size limit. For a
/// size limit, the error has `details.limit`.
pub fn decode(payload: &[u8]) -> Result<Value> {
    decode_column(payload, JsonColumn::Text)
}

/// Parses what [`encode_jsonb`] returns.
///
/// # Errors
/// As [`decode`].
pub fn decode_jsonb(payload: &[u8]) -> Result<Value> {
    decode_column(payload, JsonColumn::Jsonb)
}

/// Parses the payload of a row.
pub(crate) fn decode_column(payload: &[u8], column: JsonColumn) -> Result<Value> {
    parse(payload, Source::Row(column))
}

/// Parses JSON that a user wants to store. The shape counts towards the limit.
///
/// # Errors
/// As [`decode`], but `INVALID`.
#[cfg(feature = "grpc")]
pub(crate) fn decode_input(json: &[u8]) -> Result<Value> {
    parse(json, Source::Write(&[])).map_err(|error| read::with_kind(Error::invalid, &error))
}

fn parse(payload: &[u8], source: Source<'_>) -> Result<Value> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(Error::internal(format!(
            "the payload has {} bytes, the limit is {PAYLOAD_BYTES_MAX}",
            payload.len()
        ))
        .with_detail("limit", PAYLOAD_BYTES_MAX)
        .with_detail("actual", payload.len()));
    }
    read::parse(payload, source)
}

/// Kind of database column that a JSON payload is written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JsonColumn {
    /// Column that keeps the JSON text unchanged.
    Text,
    /// PostgreSQL column of type `jsonb`.
    Jsonb,
}

impl JsonColumn {
    /// Returns the bytes as text, or None if they are not UTF-8 or the column can't store the text.
    fn storable_text(self, bytes: &[u8]) -> Option<&str> {
        let is_storable = self == Self::Text || !bytes.contains(&0);
        std::str::from_utf8(bytes).ok().filter(|_| is_storable)
    }

    /// Returns true if the column can store the float as a JSON number.
    fn can_store_number(self, float: f64) -> bool {
        let is_negative_zero = float == 0.0 && float.is_sign_negative();
        float.is_finite() && !(is_negative_zero && self == Self::Jsonb)
    }
}

// These two take most of the time of a large value of bytes in an SQL store. Their loops neither
// grow a vector nor end early, so that the compiler can use vector instructions.

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    let digit = |number: u8| if number < 10 { b'0' + number } else { b'a' - 10 + number };
    let mut pairs = vec![[0; 2]; bytes.len()];
    for (pair, byte) in pairs.iter_mut().zip(bytes) {
        *pair = [digit(byte >> 4), digit(byte & 0xf)];
    }
    String::from_utf8(pairs.into_flattened()).expect("digits are ASCII")
}

pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let (pairs, odd_digit) = text.as_bytes().as_chunks::<2>();
    let has_only_digits = text.bytes().fold(true, |so_far, byte| so_far & byte.is_ascii_hexdigit());
    if !has_only_digits || !odd_digit.is_empty() {
        return None;
    }
    // The low bits of `a` and `A` are 1, and only letters have the bit 6.
    let number = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
    Some(pairs.iter().map(|&[high, low]| number(high) << 4 | number(low)).collect())
}

#[cfg(test)]
mod tests;
