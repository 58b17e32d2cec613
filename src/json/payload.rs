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
//! [`decode`] also accepts plain JSON of other programs. A `null` in an object or array counts as an
//! absent key. If a member name occurs twice, the last value that is not `null` counts. An integer
//! beyond 64 bits becomes a float. [`decode`] rejects invalid JSON, `null` as the whole payload, numbers
//! too large for a float, unknown `$plimsoll` forms, and values over the limits.
//!
//! Invariants:
//! 1. `decode(encode(v)) == v` for every value within the limits.
//! 2. The JSON is nested at most one level deeper than the value, so it stays within the nesting limits
//!    of JSON parsers.

use std::fmt;
use std::io::{self, Write};

use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::error::{Error, Result};
use crate::limits::{PAYLOAD_BYTES_MAX, VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::value::{Encoded, Table, TableKey, Value};

/// Name of the JSON member that tags a value which plain JSON can't represent, such as NaN.
const TYPE_TAG: &str = "$plimsoll";

/// Upper bound for the size of a value's binary encoding, per byte of its JSON.
///
/// The worst case is an array of short floats: 4 bytes of JSON (`0e0,`) become 9 binary bytes.
const BINARY_BYTES_PER_JSON_BYTE_MAX: usize = 3;

/// Returns the JSON of a value.
///
/// # Errors
/// `INVALID` if the value is over a limit, as in [`Encoded::new`].
pub fn encode(value: &Value) -> Result<Vec<u8>> {
    let canonical = Encoded::new(value)?;
    let mut payload = Vec::with_capacity(canonical.len() * 2);
    serde_json::to_writer(&mut payload, &Json { value, column: JsonColumn::Text })
        .expect("member names are strings, and memory takes every write");
    debug_assert!(payload.len() <= PAYLOAD_BYTES_MAX, "an expansion beyond eleven times");
    Ok(payload)
}

/// Returns the JSON of a value for a `jsonb` column of PostgreSQL.
///
/// Negative zero and strings with NUL become tagged objects, because `jsonb` can't store them. Floats
/// are written without exponents, as PostgreSQL prints them.
///
/// # Errors
/// `INVALID` if the value is over a limit, as in [`Encoded::new`], or if its JSON is longer than
/// [`PAYLOAD_BYTES_MAX`] once all floats are written without exponents.
pub fn encode_jsonb(value: &Value) -> Result<Vec<u8>> {
    // This checks the limits of the value. The result is not needed.
    Encoded::new(value)?;
    let mut payload = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut payload, JsonbFormatter);
    Json { value, column: JsonColumn::Jsonb }
        .serialize(&mut serializer)
        .expect("member names are strings, and memory takes every write");
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the value has {} bytes as jsonb, the limit is {PAYLOAD_BYTES_MAX}",
            payload.len()
        ))
        .with_detail("limit", PAYLOAD_BYTES_MAX)
        .with_detail("actual", payload.len()));
    }
    Ok(payload)
}

/// Parses a JSON payload into a value.
///
/// # Errors
/// `INTERNAL` if the payload is invalid JSON, has no equivalent value, or is over a size limit. For a
/// size limit, the error has `details.limit`.
pub fn decode(payload: &[u8]) -> Result<Value> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(Error::internal(format!(
            "the payload has {} bytes, the limit is {PAYLOAD_BYTES_MAX}",
            payload.len()
        ))
        .with_detail("limit", PAYLOAD_BYTES_MAX)
        .with_detail("actual", payload.len()));
    }
    let mut parser = serde_json::Deserializer::from_slice(payload);
    let value = ValueParser { depth: 0 }
        .deserialize(&mut parser)
        .and_then(|value| parser.end().map(|()| value))
        .map_err(|error| Error::internal(format!("the payload is no JSON of a value: {error}")))?;
    let value = value.ok_or_else(|| Error::internal("the payload is null, which is no value"))?;

    // The limit for values applies to their binary encoding. Skip encoding if the JSON is short.
    let may_exceed_limit = payload.len() > VALUE_BYTES_MAX / BINARY_BYTES_PER_JSON_BYTE_MAX;
    if may_exceed_limit && let Err(error) = Encoded::new(&value) {
        return Err(Error::internal(error.message()).with_detail("limit", VALUE_BYTES_MAX));
    }
    Ok(value)
}

/// Kind of database column that a JSON payload is written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JsonColumn {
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

/// Formats JSON as PostgreSQL prints `jsonb`, so that the text has the same length when it is read.
///
/// PostgreSQL puts a space after each separator and writes floats with all digits and no exponent. Every
/// float gets a fraction, because it would be read as an integer without one.
struct JsonbFormatter;

impl serde_json::ser::Formatter for JsonbFormatter {
    fn write_f64<W: ?Sized + Write>(&mut self, writer: &mut W, float: f64) -> io::Result<()> {
        let digits = float.to_string();
        let fraction = if digits.contains('.') { "" } else { ".0" };
        write!(writer, "{digits}{fraction}")
    }

    fn begin_array_value<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        writer.write_all(if first { b"" } else { b", " })
    }

    fn begin_object_key<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        writer.write_all(if first { b"" } else { b", " })
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b": ")
    }
}

/// Serializes a value as JSON for one kind of column.
#[derive(Clone, Copy)]
struct Json<'a> {
    value: &'a Value,
    column: JsonColumn,
}

impl<'a> Json<'a> {
    /// Returns the serializer for an element of a table.
    const fn child(self, value: &'a Value) -> Self {
        Self { value, column: self.column }
    }

    fn serialize_table<S: Serializer>(
        self,
        serializer: S,
        table: &'a Table,
    ) -> Result<S::Ok, S::Error> {
        // A table with only the keys 1..n becomes an array.
        let has_only_array_keys = table.non_array_pairs().len() == 0;
        if has_only_array_keys && !table.is_empty() {
            return serializer.collect_seq(table.array().iter().map(|value| self.child(value)));
        }

        // A table with only text keys becomes a plain object.
        let plain_name = |key| to_plain_name(key, self.column);
        if table.array().is_empty()
            && table.non_array_pairs().all(|(key, _)| plain_name(key).is_some())
        {
            let members =
                table.non_array_pairs().filter_map(|(key, value)| Some((plain_name(key)?, value)));
            return serializer.collect_map(members.map(|(name, value)| (name, self.child(value))));
        }

        // Any other table becomes a tagged object with typed keys, such as `i:5` for the integer 5.
        let mut object = serializer.serialize_map(Some(1 + table.len()))?;
        object.serialize_entry(TYPE_TAG, "table")?;
        for (position, value) in table.array().iter().enumerate() {
            object.serialize_entry(&format!("i:{}", position + 1), &self.child(value))?;
        }
        for (key, value) in table.non_array_pairs() {
            object.serialize_entry(&to_typed_name(key, self.column), &self.child(value))?;
        }
        object.end()
    }
}

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.value {
            Value::Boolean(boolean) => serializer.serialize_bool(*boolean),
            Value::Integer(integer) => serializer.serialize_i64(*integer),
            Value::Float(float) if self.column.can_store_number(*float) => {
                serializer.serialize_f64(*float)
            }
            // Tag NaN and the infinities, and for `jsonb` also negative zero.
            Value::Float(float) => {
                let text = if float.is_nan() { "nan".to_owned() } else { float.to_string() };
                serializer.collect_map([(TYPE_TAG, "float"), ("value", text.as_str())])
            }
            Value::String(bytes) => match self.column.storable_text(bytes) {
                Some(text) => serializer.serialize_str(text),
                None => {
                    let hex = to_hex(bytes);
                    serializer.collect_map([(TYPE_TAG, "bytes"), ("hex", hex.as_str())])
                }
            },
            Value::Table(table) => self.serialize_table(serializer, table),
        }
    }
}

/// Returns a table key as a JSON member name, or None if the key is not text or is reserved.
fn to_plain_name(key: &TableKey, column: JsonColumn) -> Option<&str> {
    match key {
        TableKey::String(bytes) => column.storable_text(bytes).filter(|text| *text != TYPE_TAG),
        TableKey::Boolean(_) | TableKey::Integer(_) | TableKey::Float(_) => None,
    }
}

/// Returns a table key as text with a type prefix, such as `i:5` for the integer 5.
fn to_typed_name(key: &TableKey, column: JsonColumn) -> String {
    match key {
        TableKey::Boolean(boolean) => format!("b:{boolean}"),
        TableKey::Integer(integer) => format!("i:{integer}"),
        TableKey::Float(float) => format!("f:{float:?}"),
        TableKey::String(bytes) => match column.storable_text(bytes) {
            Some(text) => format!("s:{text}"),
            None => format!("x:{}", to_hex(bytes)),
        },
    }
}

/// Parses a table key with a type prefix, such as `i:5` for the integer 5.
fn parse_typed_name(name: &str) -> Option<TableKey> {
    // For example, `i:5` is the integer 5, and `x:ff` is the string with the byte 0xff.
    let (letter, text) = name.split_once(':')?;
    match letter {
        "b" => text.parse().ok().map(TableKey::Boolean),
        "i" => text.parse().ok().map(TableKey::Integer),
        "f" => text.parse().ok().and_then(TableKey::float),
        "s" => Some(TableKey::from(text)),
        "x" => from_hex(text).map(|bytes| TableKey::String(bytes.into())),
        _ => None,
    }
}

/// Parses JSON into an `Option<Value>`, in which None stands for `null`.
#[derive(Clone, Copy)]
struct ValueParser {
    /// Number of arrays and objects that enclose the value.
    depth: usize,
}

impl ValueParser {
    const fn child(self) -> Self {
        Self { depth: self.depth + 1 }
    }

    /// Returns an error if a table at this depth would exceed the nesting limit of values.
    fn check_table_allowed<E: serde::de::Error>(self) -> Result<(), E> {
        if self.depth < VALUE_DEPTH_MAX {
            return Ok(());
        }
        Err(nesting_error())
    }
}

fn nesting_error<E: serde::de::Error>() -> E {
    E::custom(format_args!("nested deeper than {VALUE_DEPTH_MAX} levels"))
}

impl<'de> DeserializeSeed<'de> for ValueParser {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Self::Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueParser {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E>(self, boolean: bool) -> Result<Self::Value, E> {
        Ok(Some(Value::Boolean(boolean)))
    }

    fn visit_i64<E>(self, integer: i64) -> Result<Self::Value, E> {
        Ok(Some(Value::Integer(integer)))
    }

    #[expect(clippy::cast_precision_loss, reason = "what no integer holds is a float")]
    fn visit_u64<E>(self, integer: u64) -> Result<Self::Value, E> {
        Ok(Some(i64::try_from(integer).map_or(Value::Float(integer as f64), Value::Integer)))
    }

    fn visit_f64<E>(self, float: f64) -> Result<Self::Value, E> {
        Ok(Some(Value::Float(float)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Some(Value::from(text)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Self::Value, A::Error> {
        self.check_table_allowed()?;
        let mut table = Table::new();
        let mut position = 0;
        while let Some(value) = array.next_element_seed(self.child())? {
            position += 1;
            // A null leaves a gap in the table.
            if let Some(value) = value {
                table.insert(position, value);
            }
        }
        Ok(Some(Value::Table(table)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        // Stop the recursion. Tagged scalars, such as NaN, may be one level deeper than tables.
        if self.depth > VALUE_DEPTH_MAX {
            return Err(nesting_error());
        }
        let mut members = Vec::new();
        let mut is_tagged = false;
        while let Some(name) = object.next_key::<String>()? {
            // A member with the value null counts as absent.
            if let Some(value) = object.next_value_seed(self.child())? {
                is_tagged |= name == TYPE_TAG;
                members.push((name, value));
            }
        }
        let value = if is_tagged {
            parse_tagged_object(members).map_err(A::Error::custom)?
        } else {
            Value::Table(members.into_iter().collect())
        };
        if matches!(value, Value::Table(_)) {
            self.check_table_allowed()?;
        }
        Ok(Some(value))
    }
}

/// Parses the members of a JSON object that has the type tag `$plimsoll`.
fn parse_tagged_object(members: Vec<(String, Value)>) -> Result<Value, String> {
    // Separate the type tag from the members that hold the data.
    let mut tag = None;
    let mut data_members = Vec::with_capacity(members.len());
    for (name, value) in members {
        if name == TYPE_TAG {
            tag = Some(value);
        } else {
            data_members.push((name, value));
        }
    }
    let value = match (tag.as_ref().and_then(Value::as_str), data_members.as_slice()) {
        (Some("table"), _) => parse_tagged_table(data_members),
        (Some("float"), [(name, value)]) if name == "value" => parse_special_float(value),
        (Some("bytes"), [(name, value)]) if name == "hex" => {
            value.as_str().and_then(from_hex).map(Value::from)
        }
        _ => None,
    };
    value.ok_or_else(|| {
        format!("an object with the reserved member {TYPE_TAG:?} that has no form of this store")
    })
}

fn parse_special_float(text: &Value) -> Option<Value> {
    match text.as_str()? {
        "nan" => Some(Value::Float(f64::NAN)),
        "inf" => Some(Value::Float(f64::INFINITY)),
        "-inf" => Some(Value::Float(f64::NEG_INFINITY)),
        "-0" => Some(Value::Float(-0.0)),
        _ => None,
    }
}

fn parse_tagged_table(members: Vec<(String, Value)>) -> Option<Value> {
    let mut table = Table::new();
    for (name, value) in members {
        table.insert(parse_typed_name(&name)?, value);
    }
    Some(Value::Table(table))
}

fn to_hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.map(|digit| char::from(DIGITS[usize::from(digit)])).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let pairs = text.as_bytes().chunks(2).map(|pair| match pair {
        [high, low] => u8::try_from(digit(high)? << 4 | digit(low)?).ok(),
        _ => None,
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn json(value: &Value) -> String {
        String::from_utf8(encode(value).expect("within the limits")).expect("JSON is UTF-8")
    }

    fn read(payload: &str) -> Value {
        decode(payload.as_bytes()).unwrap_or_else(|error| panic!("{payload}: {error}"))
    }

    fn table(pairs: impl IntoIterator<Item = (TableKey, Value)>) -> Value {
        Value::Table(pairs.into_iter().collect())
    }

    #[test]
    fn payload_format_does_not_change() {
        // Other programs read this format. `$plimsoll` tags a value that plain JSON can't represent.
        let key = TableKey::from;
        for (value, payload) in [
            (Value::from(true), "true"),
            (Value::from(i64::MIN), "-9223372036854775808"),
            (Value::from(i64::MAX), "9223372036854775807"),
            (Value::from(1.0), "1.0"),
            (Value::from(-0.0), "-0.0"),
            (Value::from(0.1), "0.1"),
            (Value::from(1e300), "1e+300"),
            (Value::from(5e-324), "5e-324"),
            (Value::from("é\n\0\"\u{1f600}"), "\"é\\n\\u0000\\\"\u{1f600}\""),
            (Value::table(), "{}"),
            (table([(1.into(), "a".into()), (2.into(), Value::table())]), r#"["a",{}]"#),
            (table([(key("b"), 1.into()), (key("a"), 1.5.into())]), r#"{"a":1.5,"b":1}"#),
            (Value::from(f64::NAN), r#"{"$plimsoll":"float","value":"nan"}"#),
            (Value::from(f64::NEG_INFINITY), r#"{"$plimsoll":"float","value":"-inf"}"#),
            (Value::from(vec![0xff, 0]), r#"{"$plimsoll":"bytes","hex":"ff00"}"#),
            // Mixed keys get a type prefix: integer, float, boolean, string, or hexadecimal (x).
            (
                table([
                    (1.into(), "a".into()),
                    (5.into(), "b".into()),
                    (TableKey::Float(0.5), 1.into()),
                    (TableKey::Float(f64::INFINITY), 2.into()),
                    (true.into(), 3.into()),
                    (key("i:1"), 4.into()),
                    (TableKey::String(Bytes::from_static(b"\xff")), 5.into()),
                ]),
                concat!(
                    r#"{"$plimsoll":"table","i:1":"a","b:true":3,"i:5":"b","#,
                    r#""f:0.5":1,"f:inf":2,"s:i:1":4,"x:ff":5}"#
                ),
            ),
            (
                table([(key(TYPE_TAG), "float".into()), (key("value"), "nan".into())]),
                r#"{"$plimsoll":"table","s:$plimsoll":"float","s:value":"nan"}"#,
            ),
        ] {
            assert_eq!(json(&value), payload);
            assert_eq!(read(payload), value);
        }
    }

    #[test]
    fn jsonb_payload_format_does_not_change() {
        // `jsonb` has no negative zero, exponents or NUL characters, so these values need another form.
        let key = TableKey::from;
        for (value, payload) in [
            (Value::from(-0.0), r#"{"$plimsoll": "float", "value": "-0"}"#),
            (Value::from(0.0), "0.0"),
            (Value::from(1e16), "10000000000000000.0"),
            (Value::from("a\0"), r#"{"$plimsoll": "bytes", "hex": "6100"}"#),
            (table([(1.into(), 1.into()), (2.into(), 0.5.into())]), "[1, 0.5]"),
            (table([(key("a"), 1.into()), (key("b"), 2.into())]), r#"{"a": 1, "b": 2}"#),
            // The key "a\0" is written in hexadecimal.
            (table([(key("a\0"), 1.into())]), r#"{"$plimsoll": "table", "x:6100": 1}"#),
        ] {
            let json = encode_jsonb(&value).expect("within the limits");
            assert_eq!(std::str::from_utf8(&json), Ok(payload));
            assert_eq!(read(payload), value);
        }

        // Without an exponent, each of these floats has over 300 digits, so the payload is too long.
        let tiny: Table = (1..60_000).map(|i| (i, 5e-324)).collect();
        let error = encode_jsonb(&tiny.into()).expect_err("too many digits");
        assert_eq!(error.detail("limit"), Some(&PAYLOAD_BYTES_MAX.into()));
    }

    #[test]
    fn plain_json_of_other_programs_is_readable() {
        let key = TableKey::from;
        for (payload, value) in [
            (" [ ] ", Value::table()),
            ("1.50", 1.5.into()),
            ("1E2", 100.0.into()),
            ("-0", (-0.0).into()),
            ("9223372036854775808", 9_223_372_036_854_775_808.0.into()),
            ("-9223372036854775809", (-9_223_372_036_854_775_808.0).into()),
            ("123456789012345678901234567890", 123_456_789_012_345_678_901_234_567_890.0.into()),
            (r#""\u00e9\ud83d\ude00""#, "é\u{1f600}".into()),
            (r#"{"a":1,"a":2}"#, table([(key("a"), 2.into())])),
            (r#"{"a":null,"b":1}"#, table([(key("b"), 1.into())])),
            (r#"{"$plimsoll":null,"b":1}"#, table([(key("b"), 1.into())])),
            ("[1,null,3]", table([(1.into(), 1.into()), (3.into(), 3.into())])),
            ("[null]", Value::table()),
            (r#"{"1":"a"}"#, table([(key("1"), "a".into())])),
            // This is a table with an integer key, which plain JSON can't represent.
            (r#"{"i:1":2,"$plimsoll":"table"}"#, table([(1.into(), 2.into())])),
        ] {
            assert_eq!(read(payload), value, "{payload}");
        }
    }

    #[test]
    fn invalid_payload_is_an_internal_error() {
        let too_deep = "[".repeat(VALUE_DEPTH_MAX + 1) + &"]".repeat(VALUE_DEPTH_MAX + 1);
        let far_too_deep = "[".repeat(100_000);
        // Each `0e0` becomes a float, which takes nine bytes.
        let too_large = format!("[{}0]", "0e0,".repeat(VALUE_BYTES_MAX / 9 + 1));
        let far_too_large = " ".repeat(PAYLOAD_BYTES_MAX + 1);
        for (payload, message) in [
            ("", "EOF"),
            ("hello", "expected value"),
            ("{\"a\":1", "EOF"),
            ("1 2", "trailing"),
            ("null", "null"),
            ("NaN", "expected value"),
            ("1e999", "out of range"),
            (r#""\ud800""#, "hex escape"),
            (r#"{"$plimsoll":"set"}"#, "reserved"),
            (r#"{"$plimsoll":1}"#, "reserved"),
            (r#"{"$plimsoll":"float","value":"1"}"#, "reserved"),
            (r#"{"$plimsoll":"bytes","hex":"f"}"#, "reserved"),
            (r#"{"$plimsoll":"bytes","hex":"zz"}"#, "reserved"),
            (r#"{"$plimsoll":"bytes","hex":"","more":1}"#, "reserved"),
            (r#"{"$plimsoll":"table","a":1}"#, "reserved"),
            (r#"{"$plimsoll":"table","f:nan":1}"#, "reserved"),
            (&too_deep, "deeper than 64"),
            (&far_too_deep, "deeper than 64"),
            (&too_large, "too large"),
            (&far_too_large, "the limit is"),
        ] {
            let error = decode(payload.as_bytes()).expect_err(message);
            assert_eq!(error.kind(), crate::error::ErrorKind::Internal);
            assert!(error.message().contains(message), "{error}");
        }
        assert!(decode(b"\"\xff\"").is_err());
    }

    #[test]
    fn the_longest_payload_is_within_its_limit() {
        let mut strings = Table::new();
        for _ in 0..(VALUE_BYTES_MAX - 5) / 3 {
            strings.push(vec![0xff]);
        }
        let value = Value::from(strings);
        let payload = encode(&value).expect("just within the limit of a value");
        assert!(payload.len() > 10 * VALUE_BYTES_MAX && payload.len() <= PAYLOAD_BYTES_MAX);
        assert_eq!(decode(&payload), Ok(value));
    }

    #[test]
    fn the_deepest_value_round_trips_in_every_form() {
        for key in [TableKey::from("a"), 1.into(), 7.into()] {
            let leaf = table([(key.clone(), vec![0xff].into())]);
            let value = (1..VALUE_DEPTH_MAX).fold(leaf, |inner, _| table([(key.clone(), inner)]));
            assert_eq!(read(&json(&value)), value);
            assert!(encode(&table([(key, value)])).is_err());
        }
    }

    fn any_key() -> impl Strategy<Value = TableKey> {
        // Include strings that could be mistaken for the type tag, or for a typed key such as `i:5`.
        prop_oneof![
            any::<bool>().prop_map(TableKey::Boolean),
            (-2_i64..6).prop_map(TableKey::Integer),
            any::<i64>().prop_map(TableKey::Integer),
            any::<f64>().prop_filter_map("NaN is no key", TableKey::float),
            "[a-z$:]{0,4}|\\$plimsoll|[ifbsx]:[0-9a-f]{1,2}".prop_map(TableKey::from),
            prop::collection::vec(any::<u8>(), 0..4)
                .prop_map(|bytes| TableKey::String(bytes.into())),
        ]
    }

    fn any_value() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<u64>().prop_map(|bits| Value::from(f64::from_bits(bits))),
            (-9_i32..9).prop_map(|i| Value::from(f64::from(i) / 2.0)),
            ".{0,8}".prop_map(Value::from),
            prop::collection::vec(any::<u8>(), 0..8).prop_map(Value::from),
            // Strings that also occur in tagged objects, such as `{"$plimsoll":"float","value":"nan"}`.
            prop::sample::select(vec!["nan", "table", "bytes", "ff"]).prop_map(Value::from),
        ];
        scalar.prop_recursive(5, 64, 8, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(|values| {
                    let pairs = (1_i64..).zip(values);
                    Value::Table(pairs.collect())
                }),
                prop::collection::vec((any_key(), inner), 0..6)
                    .prop_map(|pairs| Value::Table(pairs.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn every_value_round_trips(value in any_value()) {
            for payload in [encode(&value), encode_jsonb(&value)] {
                prop_assert_eq!(decode(&payload.expect("small")), Ok(value.clone()));
            }
        }

        #[test]
        fn payload_decoder_never_panics(payload in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode(&payload);
        }
    }
}
