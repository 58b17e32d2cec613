//! The canonical encoding of values. Two values have the same bytes exactly if they are equal.
//!
//! Each value consists of a tag byte and its content:
//!
//! | tag | value | content |
//! |---|---|---|
//! | 1, 2 | false, true | |
//! | 3 | integer | signed varint |
//! | 4 | float | 8 bytes: the IEEE 754 bits, most significant first; `7ff8000000000000` for NaN |
//! | 5 | string | length, bytes |
//! | 6 | table | length of the array part, its values; number of other keys, each key with its value, sorted by key |
//!
//! Since format version 2, a value can have a [`Shape`]. It is then the tag 7, the length of the
//! value's encoding, that encoding, and the shape:
//!
//! | tag | shape | content |
//! |---|---|---|
//! | 1, 2 | null, bytes | |
//! | 3, 4 | list, map | number of parts, each key with its shape, sorted by key |
//!
//! A table key is encoded like a value of the same type. The decoder rejects all other forms, for
//! example unsorted keys or a padded varint, so valid bytes are always canonical. Both directions
//! enforce [`VALUE_DEPTH_MAX`] and [`VALUE_BYTES_MAX`].

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Shape;
use crate::core::types::codec::{DecodeError, Reader, Writer, varint_at};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::core::types::value_types::{Table, TableKey, Value, canonical_bits};

const TAG_FALSE: u8 = 1;
const TAG_TRUE: u8 = 2;
const TAG_INTEGER: u8 = 3;
const TAG_FLOAT: u8 = 4;
const TAG_STRING: u8 = 5;
const TAG_TABLE: u8 = 6;
const TAG_SHAPED: u8 = 7;

const SHAPE_NULL: u8 = 1;
const SHAPE_BYTES: u8 = 2;
const SHAPE_LIST: u8 = 3;
const SHAPE_MAP: u8 = 4;

/// Smallest size of an encoded value or key in bytes: a tag without content.
const VALUE_BYTES_MIN: usize = 1;
/// Smallest size of an encoded key with its value in bytes.
const PAIR_BYTES_MIN: usize = 2 * VALUE_BYTES_MIN;

/// Size in bytes above which [`Encoded::detached`] shares the buffer instead of copying it.
const DETACHED_BYTES_MAX: usize = 64 << 10;

/// The canonical encoding of a value. It is always valid and within the limits. Clones share the
/// bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Encoded(Bytes);

impl Encoded {
    /// Encodes a value.
    ///
    /// # Errors
    /// `INVALID` if the value has more than [`VALUE_DEPTH_MAX`] nested tables, or its encoding more
    /// than [`VALUE_BYTES_MAX`] bytes. `details.limit` contains the limit.
    pub fn new(value: &Value) -> Result<Self> {
        let mut writer = Writer::with_capacity(size_hint(value));
        encode(&mut writer, value, 0)?;
        Ok(Self(writer.finish()))
    }

    /// Returns `true`, which stands in for each value of a page that has only keys.
    pub(crate) const fn omitted() -> Self {
        Self(Bytes::from_static(&[TAG_TRUE]))
    }

    pub(crate) fn of_integer(integer: i64) -> Self {
        Self::new(&integer.into()).expect("an integer is a valid value")
    }

    /// Returns the integer, without decoding a value of another type.
    pub(crate) fn as_integer(&self) -> Option<i64> {
        (self.0[0] == TAG_INTEGER).then(|| self.decode().as_integer())?
    }

    /// Encodes a value together with its shape.
    ///
    /// # Errors
    /// As [`Encoded::new`]; the shape counts towards the size. `INVALID` if the shape does not fit
    /// the value.
    pub fn with_shape(value: &Value, shape: &Shape) -> Result<Self> {
        let plain = Self::new(value)?;
        let shape = shape.checked(value)?;
        if shape == Shape::Implied {
            return Ok(plain);
        }
        let mut writer = Writer::with_capacity(plain.len() + 32);
        writer.byte(TAG_SHAPED);
        writer.bytes(&plain.0);
        encode_shape(&mut writer, &shape);
        if writer.len() > VALUE_BYTES_MAX {
            return Err(too_large(writer.len()));
        }
        Ok(Self(writer.finish()))
    }

    /// Creates an `Encoded` from bytes, after checking that they encode a value in canonical form.
    ///
    /// # Errors
    /// If the bytes are not canonical, or exceed a limit.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
        if bytes.first() == Some(&TAG_SHAPED) {
            check_shaped(bytes.clone())?;
        } else if bytes.len() > VALUE_BYTES_MAX
            || end_of_document(&bytes, 0, 0) != Some(bytes.len())
        {
            decode_value(bytes.clone())?;
        }
        Ok(Self(bytes))
    }

    /// Wraps bytes that were already validated, because they come from another [`Encoded`].
    pub(crate) const fn from_checked(bytes: Bytes) -> Self {
        Self(bytes)
    }

    /// Copies the bytes of a small value to a buffer of their own.
    ///
    /// The bytes can be a slice of a whole message or file, and keep all of it in memory. A value above
    /// 64 KiB is not copied, because the copy would be expensive.
    #[must_use]
    pub fn detached(&self) -> Self {
        if self.0.len() > DETACHED_BYTES_MAX {
            return self.clone();
        }
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Returns the value. Its strings share the bytes of the encoding.
    #[must_use]
    pub fn decode(&self) -> Value {
        decode_value(self.without_shape().0).expect("an Encoded is always valid")
    }

    /// Returns the shape of the value.
    #[must_use]
    pub fn shape(&self) -> Shape {
        if !self.has_shape() {
            return Shape::Implied;
        }
        let shape = split(self.0.clone()).and_then(|(_, mut rest)| decode_shape(&mut rest, 0));
        shape.expect("an Encoded is always valid")
    }

    pub(crate) fn has_shape(&self) -> bool {
        self.0[0] == TAG_SHAPED
    }

    /// Returns the encoding of the value alone, which is all that format version 1 has.
    pub(crate) fn without_shape(&self) -> Self {
        if !self.has_shape() {
            return self.clone();
        }
        Self(split(self.0.clone()).expect("an Encoded is always valid").0)
    }

    /// Returns the bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the number of bytes.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "an encoding is never empty")]
    pub const fn len(&self) -> usize {
        self.0.len()
    }
}

impl TryFrom<&Value> for Encoded {
    type Error = Error;

    fn try_from(value: &Value) -> Result<Self> {
        Self::new(value)
    }
}

/// Returns the initial size of the buffer for a value. A table can need more.
const fn size_hint(value: &Value) -> usize {
    match value {
        Value::Boolean(_) => 1,
        Value::Integer(_) | Value::Float(_) => 11,
        Value::String(s) => s.len() + 11,
        Value::Table(_) => 256,
    }
}

fn too_large(bytes: usize) -> Error {
    Error::invalid(format!(
        "the value is too large: at least {bytes} bytes encoded, the limit is {VALUE_BYTES_MAX}"
    ))
    .with_detail("limit", VALUE_BYTES_MAX)
    .with_detail("actual", bytes)
}

fn encode(writer: &mut Writer, value: &Value, depth: usize) -> Result<()> {
    match value {
        Value::Boolean(false) => writer.byte(TAG_FALSE),
        Value::Boolean(true) => writer.byte(TAG_TRUE),
        Value::Integer(i) => encode_integer(writer, *i),
        Value::Float(x) => encode_float(writer, *x),
        Value::String(s) => encode_string(writer, s),
        Value::Table(table) => encode_table(writer, table, depth + 1)?,
    }
    if writer.len() > VALUE_BYTES_MAX { Err(too_large(writer.len())) } else { Ok(()) }
}

fn encode_integer(writer: &mut Writer, integer: i64) {
    writer.byte(TAG_INTEGER);
    writer.signed(integer);
}

fn encode_float(writer: &mut Writer, float: f64) {
    writer.byte(TAG_FLOAT);
    writer.fixed(canonical_bits(float));
}

fn encode_string(writer: &mut Writer, string: &[u8]) {
    writer.byte(TAG_STRING);
    writer.bytes(string);
}

fn encode_table(writer: &mut Writer, table: &Table, depth: usize) -> Result<()> {
    // `depth` is the number of nested tables, including this one. `encode` adds 1 for each table in it.
    if depth > VALUE_DEPTH_MAX {
        return Err(Error::invalid(format!(
            "the value is nested too deeply: the limit is {VALUE_DEPTH_MAX} levels of tables"
        ))
        .with_detail("limit", VALUE_DEPTH_MAX));
    }
    // First write the values of the keys 1 to n, then all other keys with their values.
    writer.byte(TAG_TABLE);
    writer.count(table.array().len());
    for value in table.array() {
        encode(writer, value, depth)?;
    }
    writer.count(table.non_array_pairs().len());
    for (key, value) in table.non_array_pairs() {
        encode_key(writer, key);
        encode(writer, value, depth)?;
    }
    Ok(())
}

fn encode_key(writer: &mut Writer, key: &TableKey) {
    match key {
        TableKey::Boolean(false) => writer.byte(TAG_FALSE),
        TableKey::Boolean(true) => writer.byte(TAG_TRUE),
        TableKey::Integer(i) => encode_integer(writer, *i),
        TableKey::Float(x) => encode_float(writer, *x),
        TableKey::String(s) => encode_string(writer, s),
    }
}

/// Encodes a canonical shape. An implied shape has no bytes.
pub(crate) fn encode_shape(writer: &mut Writer, shape: &Shape) {
    let (tag, parts) = match shape {
        Shape::Implied => return,
        Shape::Null => return writer.byte(SHAPE_NULL),
        Shape::Bytes => return writer.byte(SHAPE_BYTES),
        Shape::List(parts) => (SHAPE_LIST, parts),
        Shape::Map(parts) => (SHAPE_MAP, parts),
    };
    writer.byte(tag);
    writer.count(parts.len());
    for (key, shape) in parts {
        encode_key(writer, key);
        encode_shape(writer, shape);
    }
}

/// Splits a value with a shape into the encoding of the value and a reader for the shape.
fn split(bytes: Bytes) -> Result<(Bytes, Reader), DecodeError> {
    let mut reader = Reader::new(bytes);
    reader.byte("a tag")?;
    Ok((reader.bytes("a value")?, reader))
}

fn check_shaped(bytes: Bytes) -> Result<(), DecodeError> {
    if bytes.len() > VALUE_BYTES_MAX {
        return Err(Reader::new(bytes).expected("a value over the limit"));
    }
    let (value, mut reader) = split(bytes)?;
    let shape = decode_shape(&mut reader, 0)?;
    if shape.canonical(&decode_value(value)?).as_ref() != Some(&shape) {
        return Err(reader.expected("the shape of this value"));
    }
    reader.finish("the end of the shape")
}

fn decode_shape(reader: &mut Reader, depth: usize) -> Result<Shape, DecodeError> {
    let with_parts = match reader.byte("a shape")? {
        SHAPE_NULL => return Ok(Shape::Null),
        SHAPE_BYTES => return Ok(Shape::Bytes),
        SHAPE_LIST if depth < VALUE_DEPTH_MAX => Shape::List,
        SHAPE_MAP if depth < VALUE_DEPTH_MAX => Shape::Map,
        _ => return Err(reader.expected("a shape")),
    };
    let mut parts = BTreeMap::new();
    for _ in 0..reader.count(PAIR_BYTES_MIN, "the number of parts")? {
        let key = decode_key(reader)?;
        if parts.last_key_value().is_some_and(|(previous, _)| *previous >= key) {
            return Err(reader.expected("parts in order"));
        }
        parts.insert(key, decode_shape(reader, depth + 1)?);
    }
    Ok(with_parts(parts))
}

/// Returns the offset after a valid value whose tables have only text keys besides their arrays.
///
/// A start checks every value, and building each would take most of its time. None leaves the
/// decision to [`decode`].
fn end_of_document(bytes: &[u8], start: usize, depth: usize) -> Option<usize> {
    let string_at = |at: &mut usize| {
        let length = usize::try_from(varint_at(bytes, at)?).ok()?;
        bytes[*at..].get(..length).inspect(|_| *at += length)
    };
    let mut at = start + 1;
    match *bytes.get(start)? {
        TAG_FALSE | TAG_TRUE => {}
        TAG_INTEGER => _ = varint_at(bytes, &mut at)?,
        TAG_FLOAT if !f64::from_be_bytes(*bytes[at..].first_chunk()?).is_nan() => at += 8,
        TAG_STRING => _ = string_at(&mut at)?,
        TAG_TABLE if depth < VALUE_DEPTH_MAX => {
            for _ in 0..varint_at(bytes, &mut at)? {
                at = end_of_document(bytes, at, depth + 1)?;
            }
            let mut previous_key = None;
            for _ in 0..varint_at(bytes, &mut at)? {
                at += (*bytes.get(at)? == TAG_STRING).then_some(1)?;
                previous_key = Some(string_at(&mut at).filter(|key| Some(*key) > previous_key)?);
                at = end_of_document(bytes, at, depth + 1)?;
            }
        }
        _ => return None,
    }
    Some(at)
}

fn decode_value(bytes: Bytes) -> Result<Value, DecodeError> {
    let mut reader = Reader::new(bytes);
    if reader.remaining() > VALUE_BYTES_MAX {
        return Err(reader.expected("a value over the limit"));
    }
    let value = decode(&mut reader, 0)?;
    reader.finish("the end of the value")?;
    Ok(value)
}

fn decode(reader: &mut Reader, depth: usize) -> Result<Value, DecodeError> {
    Ok(match reader.byte("a tag")? {
        TAG_FALSE => Value::Boolean(false),
        TAG_TRUE => Value::Boolean(true),
        TAG_INTEGER => Value::Integer(reader.signed("an integer")?),
        TAG_FLOAT => Value::Float(decode_float(reader)?),
        TAG_STRING => Value::String(reader.bytes("a string")?),
        TAG_TABLE => Value::Table(decode_table(reader, depth + 1)?),
        _ => return Err(reader.expected("a tag")),
    })
}

fn decode_float(reader: &mut Reader) -> Result<f64, DecodeError> {
    let bits = reader.fixed("a float")?;
    let float = f64::from_bits(bits);
    if canonical_bits(float) == bits { Ok(float) } else { Err(reader.expected("a canonical NaN")) }
}

/// Decodes the content of a table. The caller has already read its type tag.
fn decode_table(reader: &mut Reader, depth: usize) -> Result<Table, DecodeError> {
    if depth > VALUE_DEPTH_MAX {
        return Err(reader.expected("a table nested too deeply"));
    }
    // The values of the keys 1 to n come first, without the keys. They are the array part of the table.
    let mut table = Table::new();
    let array_length = reader.count(VALUE_BYTES_MIN, "the length of an array part")?;
    for _ in 0..array_length {
        table.push(decode(reader, depth)?);
    }

    // All other keys follow with their values, sorted by key.
    let pair_count = reader.count(PAIR_BYTES_MIN, "the number of other keys")?;
    let mut previous: Option<TableKey> = None;
    for _ in 0..pair_count {
        let key = decode_key(reader)?;
        if previous.as_ref().is_some_and(|previous| *previous >= key) {
            return Err(reader.expected("table keys in order"));
        }
        let value = decode(reader, depth)?;
        previous = Some(key.clone());
        table.insert(key, value);
    }

    // Each table has only one valid encoding, so the other keys must not include 1 to n + 1. `insert` has
    // added such a key to the array part, and the lengths are then different.
    let has_misplaced_key =
        table.array().len() != array_length || table.non_array_pairs().len() != pair_count;
    if has_misplaced_key {
        return Err(reader.expected("keys that are not of the array part"));
    }
    Ok(table)
}

fn decode_key(reader: &mut Reader) -> Result<TableKey, DecodeError> {
    Ok(match reader.byte("a table key")? {
        TAG_FALSE => TableKey::Boolean(false),
        TAG_TRUE => TableKey::Boolean(true),
        TAG_INTEGER => TableKey::Integer(reader.signed("an integer key")?),
        // Reject a float key such as 2.0, whose canonical form is the integer key 2.
        TAG_FLOAT => match TableKey::float(decode_float(reader)?) {
            Some(key @ TableKey::Float(_)) => key,
            _ => return Err(reader.expected("a float key that is not an integer")),
        },
        TAG_STRING => TableKey::String(reader.bytes("a string key")?),
        _ => return Err(reader.expected("a table key")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(value: &Value) -> String {
        let encoded = Encoded::new(value).expect("within the limits");
        assert_eq!(Encoded::from_bytes(encoded.as_bytes().clone()).as_ref(), Ok(&encoded));
        assert_eq!(encoded.decode(), *value);
        encoded.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The encoding is stored on disk, so any change to it needs a new format version.
    #[test]
    fn encoded_bytes_do_not_change() {
        // The bytes are in hex. The first byte is the type tag, and integers are zigzag varints.
        let mut mixed = Table::new();
        mixed.insert("k", true);
        mixed.insert(2, 1.0);
        mixed.insert(1, "a");
        mixed.insert(-1, 300);
        mixed.insert(TableKey::Float(0.5), Value::table());
        mixed.insert(false, i64::MIN);
        for (value, bytes) in [
            (Value::from(false), "01"),
            (Value::from(true), "02"),
            (Value::from(0), "0300"),
            (Value::from(-1), "0301"),
            (Value::from(64), "038001"),
            (Value::from(i64::MIN), "03ffffffffffffffffff01"),
            (Value::from(1.0), "043ff0000000000000"),
            (Value::from(-0.0), "048000000000000000"),
            (Value::from(f64::INFINITY), "047ff0000000000000"),
            (Value::from(-f64::NAN), "047ff8000000000000"),
            (Value::from(""), "0500"),
            (Value::from(vec![0, 0xff]), "050200ff"),
            (Value::table(), "060000"),
            (
                Value::from(mixed),
                concat!(
                    "06",                     // table
                    "02",                     // 2 array items
                    "050161",                 // "a"
                    "043ff0000000000000",     // 1.0
                    "04",                     // 4 other keys
                    "01",                     // key false
                    "03ffffffffffffffffff01", // i64::MIN
                    "0301",                   // key -1
                    "03d804",                 // 300
                    "043fe0000000000000",     // key 0.5
                    "060000",                 // empty table
                    "05016b",                 // key "k"
                    "02",                     // true
                ),
            ),
        ] {
            assert_eq!(hex(&value), bytes, "{value:?}");
        }
    }

    #[test]
    fn shape_follows_the_unchanged_bytes_of_its_value() {
        let value = Value::from(Table::from_iter([("a", Value::table()), ("b", "x".into())]));
        let parts = [("a", Shape::List([].into())), ("b", Shape::Bytes), ("c", Shape::Null)];
        let shape = Shape::Map(parts.map(|(name, shape)| (name.into(), shape)).into());
        let encoded = Encoded::with_shape(&value, &shape).unwrap();

        let plain = Encoded::new(&value).unwrap();
        let shape_bytes = b"\x04\x03\x05\x01a\x03\x00\x05\x01b\x02\x05\x01c\x01";
        assert_eq!(encoded.0, [&[7, 15], &plain.0[..], shape_bytes].concat());
        assert_eq!(Encoded::from_bytes(encoded.0.clone()).as_ref(), Ok(&encoded));
        assert_eq!((encoded.decode(), encoded.shape()), (value.clone(), shape));
        assert_eq!(encoded.without_shape(), plain);
        assert_eq!(Encoded::with_shape(&value, &Shape::Map([].into())), Ok(plain));
        assert!(Encoded::with_shape(&value, &Shape::List([].into())).is_err());
    }

    #[test]
    fn bytes_that_are_not_canonical_are_rejected() {
        // A table is: tag, array length, array items, pair count, pairs. Integers are zigzag varints.
        const ONE: u8 = 2;
        const TWO: u8 = 4;
        let cases: &[(&str, &[u8])] = &[
            ("no tag", &[]),
            ("unknown tag 0", &[0]),
            ("unknown tag 8", &[8]),
            ("no shape after the value", &[TAG_SHAPED, 1, TAG_FALSE]),
            ("null as the whole document", &[TAG_SHAPED, 1, TAG_FALSE, SHAPE_NULL]),
            ("implied bytes", &[TAG_SHAPED, 3, TAG_STRING, 1, 0xff, SHAPE_BYTES]),
            ("implied map", &[TAG_SHAPED, 3, TAG_TABLE, 0, 0, SHAPE_MAP, 0]),
            (
                "two shapes",
                &[TAG_SHAPED, 5, TAG_SHAPED, 2, TAG_STRING, 0, SHAPE_BYTES, SHAPE_BYTES],
            ),
            (
                "list with a gap",
                &[TAG_SHAPED, 3, TAG_TABLE, 0, 0, SHAPE_LIST, 1, TAG_INTEGER, TWO, SHAPE_NULL],
            ),
            (
                "null for a present key",
                &[TAG_SHAPED, 4, TAG_TABLE, 1, 1, 0, SHAPE_LIST, 1, TAG_INTEGER, ONE, SHAPE_NULL],
            ),
            ("byte after the value", &[TAG_FALSE, TAG_FALSE]),
            ("padded varint", &[TAG_INTEGER, 0x80, 0]),
            ("NaN with other bits", &[TAG_FLOAT, 0x7f, 0xf8, 0, 0, 0, 0, 0, 1]),
            ("truncated string", &[TAG_STRING, 2, b'a']),
            ("key 1 outside the array", &[TAG_TABLE, 0, 1, TAG_INTEGER, ONE, TAG_FALSE]),
            ("key 2 after one item", &[TAG_TABLE, 1, TAG_FALSE, 1, TAG_INTEGER, TWO, TAG_FALSE]),
            ("key 1 beside one item", &[TAG_TABLE, 1, TAG_FALSE, 1, TAG_INTEGER, ONE, TAG_FALSE]),
            (
                "keys out of order",
                &[TAG_TABLE, 0, 2, TAG_STRING, 1, b'b', TAG_FALSE, TAG_STRING, 1, b'a', TAG_FALSE],
            ),
            (
                "duplicate key",
                &[TAG_TABLE, 0, 2, TAG_STRING, 1, b'a', TAG_FALSE, TAG_STRING, 1, b'a', TAG_FALSE],
            ),
            (
                "float key 1.0",
                &[TAG_TABLE, 0, 1, TAG_FLOAT, 0x3f, 0xf0, 0, 0, 0, 0, 0, 0, TAG_FALSE],
            ),
            ("table as key", &[TAG_TABLE, 0, 1, TAG_TABLE, 0, 0, TAG_FALSE]),
            ("array longer than the input", &[TAG_TABLE, 0xff, 0xff, 0xff, 0xff, 0x0f]),
        ];
        for (defect, bytes) in cases {
            let result = Encoded::from_bytes(Bytes::copy_from_slice(bytes));
            assert!(result.is_err(), "{defect}: decoded to {result:?}");
        }
    }

    /// Counts the changes of one byte that pass the quick check, but not the decoder.
    fn wrongly_accepted() -> usize {
        let valid = b"\x06\x02\x03\x02\x04\x7f\xf0\0\0\0\0\0\0\x02\x05\x01a\x01\x05\x01b\x06\0\0";
        assert_eq!(end_of_document(valid, 0, 0), Some(valid.len()));
        let changes = (0..valid.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte)));
        let changed = changes
            .map(|(at, byte)| Bytes::from([&valid[..at], &[byte], &valid[at + 1..]].concat()));
        changed
            .filter(|it| {
                Encoded::from_bytes(it.clone()).is_ok() && decode_value(it.clone()).is_err()
            })
            .count()
    }

    #[test]
    fn quick_check_accepts_only_what_decodes() {
        assert_eq!(wrongly_accepted(), 0);
    }

    #[test]
    #[cfg(deliberate_bugs)]
    fn mutant_of_the_quick_check_is_caught() {
        crate::mutant::set(Some("quick check accepts a repeated key"));
        assert!(wrongly_accepted() > 0);
    }

    fn nested(depth: usize) -> Value {
        (1..depth).fold(Value::table(), |inner, _| {
            let mut table = Table::new();
            table.push(inner);
            table.into()
        })
    }

    #[test]
    fn values_above_the_limits_for_depth_and_size_are_rejected() {
        assert!(Encoded::new(&nested(VALUE_DEPTH_MAX)).is_ok());
        let error = Encoded::new(&nested(VALUE_DEPTH_MAX + 1)).expect_err("too deep");
        assert_eq!(error.detail("limit"), Some(&VALUE_DEPTH_MAX.into()));

        let header = 4; // the tag and a length of three bytes
        assert!(Encoded::new(&vec![0; VALUE_BYTES_MAX - header].into()).is_ok());
        let error =
            Encoded::new(&vec![0; VALUE_BYTES_MAX - header + 1].into()).expect_err("too large");
        assert_eq!(error.detail("limit"), Some(&VALUE_BYTES_MAX.into()));
    }
}
