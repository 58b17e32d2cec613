//! Payloads in BLOB columns: JSON text, or SQLite's binary format JSONB.
//!
//! A store writes a payload as JSON text in a BLOB. SQLite 3.45 and later treat a BLOB as JSONB if its
//! first byte, read as a JSONB header, matches the length of the rest. Short JSON text can match by
//! accident: `3123` looks like an integer of three digits, `[1,23]` like an array of five bytes, and
//! `{"a":12}` like an array of seven. For other programs, `json(value)` would then return 123 or an
//! error. [`pad_if_ambiguous`] appends a space to such text, which every JSON parser ignores.
//!
//! Other programs may also write JSONB, for example with `jsonb_set`. If a payload is valid both as JSON
//! text and as JSONB, the store reads it as text.

use rusqlite::Connection;

use crate::adapters::json::payload::{self, JsonColumn};
use crate::adapters::sql::row;
use crate::core::types::entry::ReadPurpose;
use crate::core::types::error::{ErrorKind, Result};
use crate::core::types::limits::PAYLOAD_BYTES_MAX;
use crate::core::types::value::Value;

/// Appends a space to JSON text if SQLite would otherwise mistake the text for binary JSONB.
pub(super) fn pad_if_ambiguous(mut text: Vec<u8>) -> Vec<u8> {
    // SQLite assumes JSONB if the high four bits of the first byte equal the length of the rest.
    // One more byte breaks this match.
    let looks_like_jsonb =
        text.first().is_some_and(|first| usize::from(first >> 4) == text.len() - 1);
    if looks_like_jsonb {
        text.push(b' ');
    }
    text
}

/// Returns the value of a payload that is stored as a BLOB.
///
/// # Errors
/// `INTERNAL` if the payload is neither JSON text nor JSONB, or is not a valid value.
/// `INVALID` if an update would change one of its numbers.
pub(super) fn decode(
    connection: &Connection,
    payload: &[u8],
    purpose: ReadPurpose,
) -> Result<Value> {
    match row::decode(payload, JsonColumn::Text, purpose) {
        // Any other error is about valid JSON text.
        Err(error) if error.kind() == ErrorKind::Internal => {
            let text = jsonb_to_text(connection, payload).ok_or(error)?;
            row::decode(text.as_bytes(), JsonColumn::Text, purpose)
        }
        result => result,
    }
}

/// Returns the text that [`decode`] would parse for a BLOB, without parsing most of them.
#[cfg(feature = "node")]
pub(super) fn to_json<'a>(
    connection: &Connection,
    payload: &'a [u8],
) -> std::borrow::Cow<'a, [u8]> {
    match jsonb_to_text(connection, payload) {
        Some(text) if payload::decode_column(payload, JsonColumn::Text).is_err() => {
            text.into_bytes().into()
        }
        _ => payload.into(),
    }
}

/// Converts JSONB to JSON text. Returns None if the bytes are not JSONB.
fn jsonb_to_text(connection: &Connection, bytes: &[u8]) -> Option<String> {
    const ARRAY: u8 = 11;
    const OBJECT: u8 = 12;
    // The low four bits of the first byte are the JSONB type.
    let header = *bytes.first()?;
    let is_container = matches!(header & 0x0f, ARRAY | OBJECT);
    // Plain text can be a valid JSONB scalar by accident, with its first letter as the header.
    let may_be_word = header.is_ascii_graphic() && !is_container;
    if may_be_word || bytes.len() > PAYLOAD_BYTES_MAX {
        return None;
    }
    // The flag 8 makes `json_valid` check the whole BLOB as JSONB.
    let mut statement =
        connection.prepare_cached("SELECT json(?1) WHERE json_valid(?1, 8)").ok()?;
    statement.query_row([bytes], |row| row.get(0)).ok()
}
