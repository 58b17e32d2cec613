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
//! Since format version 2, a value can have a shape. It is then the tag 7, the length of the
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

use bytes::Bytes;

use super::document::{Document, check_shape, check_value};
use crate::core::types::codec::{DecodeError, Writer, varint_len};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::core::types::value_types::shape::{
    SHAPE_BYTES, SHAPE_LIST, SHAPE_MAP, SHAPE_NULL, SplitEncoding,
};
use crate::core::types::value_types::view::{
    Cursor, IS_VALID, Scalar, TAG_INTEGER, TAG_TABLE, TAG_TRUE,
};
use crate::core::types::value_types::{Table, Value};

const TAG_SHAPED: u8 = 7;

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
        let SplitEncoding { value: plain, shape } = SplitEncoding::new(value)?;
        if shape.is_empty() {
            // The encoding of a packed table may be a slice of a whole page, which a store must not keep.
            let is_shared = value.as_table().and_then(Table::encoding).is_some();
            return Ok(Self(if is_shared { Bytes::copy_from_slice(&plain) } else { plain }));
        }
        let size = 1 + varint_len(plain.len() as u64) + plain.len() + shape.len();
        if size > VALUE_BYTES_MAX {
            return Err(too_large(size));
        }
        let mut writer = Writer::with_capacity(size);
        writer.byte(TAG_SHAPED);
        writer.bytes(&plain);
        writer.raw(&shape);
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

    /// Creates an `Encoded` from bytes, after checking that they encode a value in canonical form.
    ///
    /// # Errors
    /// If the bytes are not canonical, or exceed a limit.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut cursor = Cursor::new(&bytes);
        if bytes.len() > VALUE_BYTES_MAX {
            return Err(cursor.expected("a value over the limit"));
        }
        if bytes.first() != Some(&TAG_SHAPED) {
            check_whole_value(&bytes)?;
            return Ok(Self(bytes));
        }

        cursor.byte("a tag")?;
        let value = cursor.string("a value")?;
        check_whole_value(value)?;
        let shape = cursor.rest();
        check_shape(&mut cursor, 0)?;
        if !cursor.rest().is_empty() {
            return Err(cursor.expected("the end of the shape"));
        }
        if !Document::new(value, shape).is_canonical() {
            return Err(cursor.expected("the shape of this value"));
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
        self.split().into_value()
    }

    fn split(&self) -> SplitEncoding {
        if self.0[0] != TAG_SHAPED {
            return SplitEncoding { value: self.0.clone(), shape: Bytes::new() };
        }
        let mut cursor = Cursor::new(&self.0[1..]);
        let value = self.0.slice_ref(cursor.string("a value").expect(IS_VALID));
        SplitEncoding { value, shape: self.0.slice_ref(cursor.rest()) }
    }

    /// Returns the encoding of the value alone, which is all that format version 1 has.
    pub(crate) fn without_shape(&self) -> Self {
        Self(self.split().value)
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

impl SplitEncoding {
    /// Encodes a value, unless it is packed. Only the value without its shape has to be within the limits.
    pub fn new(value: &Value) -> Result<Self> {
        if let Some(encoding) = value.as_table().and_then(Table::encoding) {
            return Ok(encoding.clone());
        }
        let (mut plain, mut shape) = (Writer::with_capacity(size_hint(value)), Writer::new());
        encode(&mut plain, value, 0)?;
        if value.has_shape() {
            encode_shape(&mut shape, value);
        }
        Ok(Self { value: plain.finish(), shape: shape.finish() })
    }

    /// Returns the value. A table is decoded when its owner first looks into it.
    pub fn into_value(self) -> Value {
        if self.value[0] == TAG_TABLE {
            return Value::Table(Table::packed(self));
        }
        let mut scalar = Value::of_scalar(Cursor::new(&self.value).valid_scalar(), &self.value);
        if !self.shape.is_empty() {
            scalar.mark_as_bytes();
        }
        scalar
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
        Value::String(s) | Value::Bytes(s) => s.len() + 11,
        Value::Table(_) => 256,
    }
}

/// Returns the error for a value whose encoding has at least this size.
pub(crate) fn too_large(bytes: usize) -> Error {
    Error::invalid(format!(
        "the value is too large: at least {bytes} bytes encoded, the limit is {VALUE_BYTES_MAX}"
    ))
    .with_detail("limit", VALUE_BYTES_MAX)
    .with_detail("actual", bytes)
}

pub(crate) fn too_deep() -> Error {
    Error::invalid(format!(
        "the value is nested too deeply: the limit is {VALUE_DEPTH_MAX} levels of tables"
    ))
    .with_detail("limit", VALUE_DEPTH_MAX)
}

fn encode(writer: &mut Writer, value: &Value, depth: usize) -> Result<()> {
    match value {
        Value::Boolean(boolean) => Scalar::Boolean(*boolean).write(writer),
        Value::Integer(integer) => Scalar::Integer(*integer).write(writer),
        Value::Float(float) => Scalar::Float(*float).write(writer),
        Value::String(string) | Value::Bytes(string) => Scalar::String(string).write(writer),
        Value::Table(table) => encode_table(writer, table, depth + 1)?,
    }
    if writer.len() > VALUE_BYTES_MAX { Err(too_large(writer.len())) } else { Ok(()) }
}

fn encode_table(writer: &mut Writer, table: &Table, depth: usize) -> Result<()> {
    // `depth` is the number of nested tables, including this one. `encode` adds 1 for each table in it.
    if depth > VALUE_DEPTH_MAX {
        return Err(too_deep());
    }
    // First write the values of the keys 1 to n, then all other keys with their values.
    writer.byte(TAG_TABLE);
    writer.count(table.array().len());
    for value in table.array() {
        encode(writer, value, depth)?;
    }
    writer.count(table.non_array_pairs().len());
    for (key, value) in table.non_array_pairs() {
        key.as_scalar().write(writer);
        encode(writer, value, depth)?;
    }
    Ok(())
}

/// Encodes the shape of a value that is within the limit on depth. An implied shape has no bytes.
fn encode_shape(writer: &mut Writer, value: &Value) {
    let Value::Table(table) = value else {
        if value.has_shape() {
            writer.byte(SHAPE_BYTES);
        }
        return;
    };
    let (mut parts, mut part, mut part_count) = (Writer::new(), Writer::new(), 0);
    for (key, member) in table.members() {
        part.clear();
        match member {
            Some(member) => encode_shape(&mut part, member),
            None => part.byte(SHAPE_NULL),
        }
        if !part.as_slice().is_empty() {
            key.as_scalar().write(&mut parts);
            parts.raw(part.as_slice());
            part_count += 1;
        }
    }
    if part_count > 0 || table.is_list() != table.implies_list() {
        writer.byte(if table.is_list() { SHAPE_LIST } else { SHAPE_MAP });
        writer.count(part_count);
        writer.raw(parts.as_slice());
    }
}

/// Checks bytes that must be exactly one value, without a shape.
fn check_whole_value(bytes: &[u8]) -> Result<(), DecodeError> {
    let mut cursor = Cursor::new(bytes);
    check_value(&mut cursor, 0)?;
    if !cursor.rest().is_empty() {
        return Err(cursor.expected("the end of the value"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::types::value_types::TableKey;
    use crate::core::types::value_types::view::{TAG_FALSE, TAG_FLOAT, TAG_STRING};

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
        let plain = Table::from_iter([("a", Value::table()), ("b", "x".into())]);
        let plain = Encoded::new(&plain.into()).unwrap();
        let mut table =
            Table::from_iter([("a", Table::list().into()), ("b", Value::Bytes("x".into()))]);
        table.insert_null("c");
        let encoded = Encoded::new(&table.clone().into()).unwrap();

        let shape_bytes = b"\x04\x03\x05\x01a\x03\x00\x05\x01b\x02\x05\x01c\x01";
        assert_eq!(encoded.0, [&[7, 15], &plain.0[..], shape_bytes].concat());
        assert_eq!(Encoded::from_bytes(encoded.0.clone()).as_ref(), Ok(&encoded));
        assert_eq!(encoded.decode(), table.into());
        assert_eq!(encoded.without_shape(), plain);
        assert_eq!(hex(&Value::Bytes("x".into())), "070305017802");
        assert_eq!(hex(&Value::Bytes(vec![0xff].into())), "0501ff");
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

    /// Copies a value key by key, so that encoding the copy does not just copy bytes.
    fn rebuilt(value: &Value) -> Value {
        let Value::Table(table) = value else { return value.clone() };
        let mut copy = Table::new();
        for (key, member) in table.members() {
            match member {
                Some(member) => copy.insert(key, rebuilt(member)),
                None => copy.insert_null(key),
            }
        }
        copy.set_is_list(table.is_list());
        copy.into()
    }

    /// Counts the changes of one byte that pass the check, although the encoder would write other bytes.
    fn wrongly_accepted() -> usize {
        let plain = b"\x06\x02\x03\x02\x04\x7f\xf0\0\0\0\0\0\0\x02\x05\x01a\x01\x05\x01b\x06\0\0";
        // The document `["a", null, {"b": []}]`, whose first item is bytes.
        let shaped = b"\x07\x11\x06\x01\x05\x01a\x01\x03\x06\x06\0\x01\x05\x01b\x06\0\0\
            \x03\x03\x03\x02\x02\x03\x04\x01\x03\x06\x04\x01\x05\x01b\x03\0";
        let mut count = 0;
        for valid in [&plain[..], shaped] {
            assert!(Encoded::from_bytes(Bytes::copy_from_slice(valid)).is_ok());
            for at in 0..valid.len() {
                for byte in 0..=255 {
                    let changed = [&valid[..at], &[byte], &valid[at + 1..]].concat();
                    let Ok(accepted) = Encoded::from_bytes(changed.into()) else { continue };
                    let again = Encoded::new(&rebuilt(&accepted.decode()));
                    count += usize::from(again != Ok(accepted));
                }
            }
        }
        count
    }

    #[test]
    fn check_accepts_only_what_the_encoder_writes() {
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
