//! Reads and writes the messages that contain values, without the trees of `prost`.
//!
//! `prost` takes over 100 bytes for each part of a value, and a valid value can have a million parts. So
//! `prost` handles only the other fields of such a message. A value goes straight from protobuf to its
//! packed form, and back. Requests have passed the check of the [schema](super::schema).

use std::borrow::Cow;
use std::iter;

use bytes::{BufMut as _, Bytes};
use prost::Message;
use prost::encoding::{self, WireType, decode_varint, encode_key, encode_varint};

use super::PREFIX_BYTES;
use super::schema::{Field, split_field};
use crate::api::server::budget::Buffer;
use crate::api::server::proto::{self, value::Kind};
use crate::core::types::entry::{Change, Entry};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::core::types::value::builder::{Slot, TableBuilder, UnsortedMembers};
use crate::core::types::value::document::{Document, members};
use crate::core::types::value::encoding::{too_deep, too_large};
use crate::core::types::value::{TableKey, Value};
use crate::core::types::value_types::shape::{ShapeView, SplitEncoding};
use crate::core::types::value_types::view::{Scalar, View};

// The numbers of the fields of `Value`.
const BOOLEAN: u32 = 1;
const INTEGER: u32 = 2;
const FLOAT: u32 = 3;
const BYTES: u32 = 4;
const ITEMS: u32 = 5;
const KEYS: u32 = 6;
const VALUES: u32 = 7;
const NULLS: u32 = 8;
const KIND: u32 = 9;

/// Number of the field `value`, in both `PutRequest` and `Operation`.
const VALUE_OF_WRITE: u32 = 3;
pub(super) const OPERATIONS_OF_TRANSACTION: u32 = 2;
const VALUE_OF_ENTRY: u32 = 2;
pub(super) const ITEMS_OF_PAGE: u32 = 1;
const EVENTS_OF_CHANGE: u32 = 2;
const ENTRY_OF_EVENT: u32 = 3;

/// Longest number of a field, together with a length or a numeric value, in bytes.
const FIELD_BYTES_MAX: usize = 11;

const HAS_ITS_TYPE: &str = "the schema has checked the type";

fn fields(mut message: &[u8]) -> impl Iterator<Item = Field<'_>> {
    iter::from_fn(move || split_field(&mut message))
}

/// Returns the content of each occurrence of a field.
pub(super) fn occurrences(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    fields(message).filter(move |field| field.number == number).map(|field| field.content)
}

pub(super) fn decode<M: Message + Default>(message: &[u8]) -> Result<M> {
    M::decode(message).map_err(|error| Error::invalid(error.to_string()))
}

/// Decodes all fields of a message but one.
pub(super) fn decode_without<M: Message + Default>(message: &[u8], number: u32) -> Result<M> {
    let mut decoded = M::default();
    for field in fields(message).filter(|field| field.number != number) {
        decoded.merge(field.whole).map_err(|error| Error::invalid(error.to_string()))?;
    }
    Ok(decoded)
}

/// Decodes a `PutRequest` or an `Operation`, and returns its value separately.
pub(super) fn decode_write<M: Message + Default>(message: &[u8]) -> Result<(M, Option<Value>)> {
    let write = decode_without(message, VALUE_OF_WRITE)?;
    let mut parts = occurrences(message, VALUE_OF_WRITE);
    let Some(first) = parts.next() else { return Ok((write, None)) };
    // In protobuf, a message that occurs several times counts as its concatenation.
    let mut value = Cow::Borrowed(first);
    for part in parts {
        value.to_mut().extend_from_slice(part);
    }
    let mut slot = Slot::default();
    read_value(&value, Place { depth: 0, counted: 0 }, &mut slot)?;
    Ok((write, slot.finish()?))
}

/// Where a value lies in the whole value.
#[derive(Clone, Copy)]
struct Place {
    /// Number of tables around it.
    depth: usize,
    /// Size of their earlier members in the encoding, in bytes.
    counted: usize,
}

impl Place {
    const fn child(self, own_bytes: usize) -> Self {
        Self { depth: self.depth + 1, counted: self.counted + own_bytes }
    }

    fn check_size(self, own_bytes: usize) -> Result<()> {
        let bytes = self.counted + own_bytes;
        if bytes > VALUE_BYTES_MAX { Err(too_large(bytes)) } else { Ok(()) }
    }
}

fn read_value(message: &[u8], place: Place, slot: &mut Slot) -> Result<()> {
    let Some(scalar) = read_scalar(message)? else { return read_table(message, place, slot) };
    place.check_size(scalar.size())?;
    match scalar {
        Scalar::String(bytes) if read_kind(message) == Kind::Bytes => slot.set_bytes(bytes),
        scalar => slot.set_scalar(scalar),
    }
    Ok(())
}

fn read_kind(message: &[u8]) -> Kind {
    let number = |mut content| decode_varint(&mut content).expect(HAS_ITS_TYPE) as i32;
    let kind = occurrences(message, KIND).last().map(number);
    kind.and_then(|kind| Kind::try_from(kind).ok()).unwrap_or_default()
}

/// Returns the scalar of a `Value`, or None if it is a table.
fn read_scalar(message: &[u8]) -> Result<Option<Scalar<'_>>> {
    let mut scalar = None;
    let mut has_members = false;
    // Of several scalars, the last one counts.
    for Field { number, mut content, .. } in fields(message) {
        match number {
            BOOLEAN => {
                let varint = decode_varint(&mut content).expect(HAS_ITS_TYPE);
                scalar = Some(Scalar::Boolean(varint != 0));
            }
            INTEGER => {
                let zigzag = decode_varint(&mut content).expect(HAS_ITS_TYPE);
                scalar = Some(Scalar::Integer((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)));
            }
            FLOAT => {
                let float = f64::from_le_bytes(content.try_into().expect(HAS_ITS_TYPE));
                scalar = Some(Scalar::Float(float));
            }
            BYTES => scalar = Some(Scalar::String(content)),
            NULLS | KIND => {}
            _ => has_members = true,
        }
    }
    if scalar.is_some() && has_members {
        return Err(Error::invalid("a value has a scalar and the fields of a table; use one"));
    }
    Ok(scalar)
}

fn read_table(message: &[u8], place: Place, slot: &mut Slot) -> Result<()> {
    if place.depth >= VALUE_DEPTH_MAX {
        return Err(too_deep());
    }
    let key_count = occurrences(message, KEYS).count();
    let value_count = occurrences(message, VALUES).count();
    if key_count != value_count {
        let message = format!("a table has {key_count} keys, but {value_count} values");
        return Err(Error::invalid(message));
    }

    // Members go straight into the table while they are certain to arrive in the order of their keys.
    let is_sorted = key_count == 0 && occurrences(message, NULLS).next().is_none();
    let (mut table, mut unsorted) = (TableBuilder::default(), UnsortedMembers::default());
    let (mut member, mut own_bytes) = (Slot::default(), 0);
    // Of equal keys the last one stays, so a value replaces a null.
    member.set_null();
    for key in occurrences(message, NULLS) {
        let key = read_key(key)?;
        own_bytes += key.size() + member.member().shape.len();
        place.check_size(own_bytes)?;
        unsorted.push(key, member.member());
    }
    let items =
        (1..).map(|position| Ok(Scalar::Integer(position))).zip(occurrences(message, ITEMS));
    let others = occurrences(message, KEYS).map(read_key).zip(occurrences(message, VALUES));
    let mut value_count = 0;
    for (key, value) in items.chain(others) {
        let key = key?;
        own_bytes += key.least_size_as_key();
        read_value(value, place.child(own_bytes), &mut member)?;
        own_bytes += member.member().value.len() + member.member().shape.len();
        place.check_size(own_bytes)?;
        value_count += 1;
        if is_sorted {
            table.push(key, member.member())
        } else {
            unsorted.push(key, member.member())
        }
    }

    unsorted.sort();
    if !is_sorted && unsorted.iter().filter(|(_, member)| !member.is_null()).count() < value_count {
        return Err(Error::invalid("a table has the same key twice"));
    }
    let kind = read_kind(message);
    let (mut length, mut has_other_keys) = (if is_sorted { value_count } else { 0 }, false);
    for (key, member) in unsorted.iter() {
        if key == Scalar::Integer(length as i64 + 1) {
            length += 1;
        } else if kind == Kind::List && member.is_null() {
            continue;
        } else {
            has_other_keys = true;
        }
        table.push(key, member);
    }
    let is_list = !has_other_keys && (kind == Kind::List || (kind != Kind::Map && length > 0));
    if is_list {
        slot.set_list(&table)
    } else {
        slot.set_map(&table)
    }
    Ok(())
}

fn read_key(message: &[u8]) -> Result<Scalar<'_>> {
    let no_key = || Error::invalid("a table or NaN can't be the key of a table");
    let key = read_scalar(message)?.ok_or_else(no_key)?;
    let Scalar::Float(float) = key else { return Ok(key) };
    match TableKey::float(float).ok_or_else(no_key)? {
        TableKey::Integer(integer) => Ok(Scalar::Integer(integer)),
        _ => Ok(key),
    }
}

/// Returns a message with the prefix of gRPC. `write` appends its fields.
pub(super) fn frame(
    mut buffer: Buffer,
    write: impl FnOnce(&mut Buffer) -> Result<()>,
) -> Result<Bytes> {
    buffer.append(&[0; PREFIX_BYTES])?;
    write(&mut buffer)?;
    let length = (buffer.len() - PREFIX_BYTES) as u32;
    buffer.make_room(0)?[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(buffer.finish())
}

/// Appends the fields of a message.
pub(super) fn write_message(buffer: &mut Buffer, message: &impl Message) -> Result<()> {
    message.encode_raw(buffer.make_room(message.encoded_len())?);
    Ok(())
}

/// Appends a field that is a message. `write` appends the fields of that message.
pub(super) fn write_nested(
    buffer: &mut Buffer,
    number: u32,
    write: impl FnOnce(&mut Buffer) -> Result<()>,
) -> Result<()> {
    let start = buffer.len();
    write(buffer)?;
    // The length comes first, but is known only now.
    let end = buffer.len();
    let bytes = buffer.make_room(FIELD_BYTES_MAX)?;
    encode_key(number, WireType::LengthDelimited, bytes);
    encode_varint((end - start) as u64, bytes);
    let head_bytes = bytes.len() - end;
    bytes[start..].rotate_right(head_bytes);
    Ok(())
}

/// Appends the fields of an `Entry`.
pub(super) fn write_entry(buffer: &mut Buffer, entry: &Entry) -> Result<()> {
    let proto::PutResponse { version, revision, expires_at_ms } = entry.into();
    let key = entry.key.to_string();
    write_message(buffer, &proto::Entry { key, value: None, version, revision, expires_at_ms })?;
    let SplitEncoding { value, shape } = SplitEncoding::new(&entry.value)?;
    write_value(buffer, VALUE_OF_ENTRY, Document::new(&value, &shape))
}

/// Appends the fields of a `Change`.
pub(super) fn write_change(buffer: &mut Buffer, change: &Change) -> Result<()> {
    let version = change.revision.to_string();
    write_message(buffer, &proto::Change { version, events: Vec::new() })?;
    for event in &change.events {
        write_nested(buffer, EVENTS_OF_CHANGE, |buffer| {
            write_message(buffer, &super::convert::event_without_entry(event))?;
            let Some(entry) = &event.entry else { return Ok(()) };
            write_nested(buffer, ENTRY_OF_EVENT, |buffer| write_entry(buffer, entry))
        })?;
    }
    Ok(())
}

/// Appends a field that is a `Value`. The document is not null.
fn write_value(buffer: &mut Buffer, number: u32, document: Document<'_>) -> Result<()> {
    write_nested(buffer, number, |buffer| {
        let table = match document.value.expect("a null has only a key") {
            View::Table(table) => table,
            View::Scalar(scalar) => {
                write_scalar(buffer, scalar)?;
                let is_bytes = matches!(document.shape, ShapeView::Bytes);
                return write_kind(buffer, if is_bytes { Kind::Bytes } else { Kind::Implied });
            }
        };
        let (is_list, parts) = document.shape.of_table(table);
        let keys_of_items = Scalar::Integer(1)..=Scalar::Integer(table.array_length as i64);
        let mut has_nulls = false;
        // Repeated fields may alternate. Each keeps its own order.
        for (key, member) in members(table, parts) {
            if member.value.is_none() {
                has_nulls = true;
                write_nested(buffer, NULLS, |buffer| write_scalar(buffer, key))?;
            } else if keys_of_items.contains(&key) {
                write_value(buffer, ITEMS, member)?;
            } else {
                write_nested(buffer, KEYS, |buffer| write_scalar(buffer, key))?;
                write_value(buffer, VALUES, member)?;
            }
        }
        write_kind(buffer, super::convert::kind_of(is_list, table.implies_list(), has_nulls))
    })
}

fn write_kind(buffer: &mut Buffer, kind: Kind) -> Result<()> {
    if kind != Kind::Implied {
        encoding::int32::encode(KIND, &kind.into(), buffer.make_room(FIELD_BYTES_MAX)?);
    }
    Ok(())
}

fn write_scalar(buffer: &mut Buffer, scalar: Scalar<'_>) -> Result<()> {
    let string_bytes = if let Scalar::String(string) = scalar { string.len() } else { 0 };
    let bytes = buffer.make_room(FIELD_BYTES_MAX + string_bytes)?;
    match scalar {
        Scalar::Boolean(boolean) => encoding::bool::encode(BOOLEAN, &boolean, bytes),
        Scalar::Integer(integer) => encoding::sint64::encode(INTEGER, &integer, bytes),
        Scalar::Float(float) => encoding::double::encode(FLOAT, &float, bytes),
        Scalar::String(string) => {
            encode_key(BYTES, WireType::LengthDelimited, bytes);
            encode_varint(string.len() as u64, bytes);
            bytes.put_slice(string);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::api::server::budget::{Budget, ServerBudget};
    use crate::api::server::proto::value::Scalar as ProtoScalar;
    use crate::core::types::value::Encoded;

    /// Returns messages of any form, with few enough keys that some collide.
    fn any_message() -> impl Strategy<Value = proto::Value> {
        let scalar = prop_oneof![
            any::<bool>().prop_map(ProtoScalar::Boolean),
            prop_oneof![-1..6_i64, any::<i64>()].prop_map(ProtoScalar::Integer),
            prop::sample::select(vec![-0.0, 0.5, 2.0, 3.0, -f64::NAN]).prop_map(ProtoScalar::Float),
            "[ab]{0,2}|a{200}".prop_map(|text| ProtoScalar::Bytes(text.into())),
        ];
        let kind = prop_oneof![3 => Just(0), 2 => 1..=4];
        let leaf = (scalar.clone(), kind.clone())
            .prop_map(|(scalar, kind)| proto::Value { kind, ..scalar.into() });
        leaf.clone().prop_recursive(3, 24, 4, move |inner| {
            let key = prop_oneof![20 => leaf.clone(), 1 => inner.clone()];
            let pairs = prop::collection::vec((key.clone(), inner.clone()), 0..4);
            let nulls = prop_oneof![Just(Vec::new()), prop::collection::vec(key, 0..4)];
            let stray_scalar = prop::option::weighted(0.03, scalar.clone());
            (stray_scalar, prop::collection::vec(inner, 0..3), pairs, nulls, kind.clone()).prop_map(
                |(scalar, items, pairs, nulls, kind)| {
                    let (keys, values) = pairs.into_iter().unzip();
                    proto::Value { scalar, items, keys, values, nulls, kind }
                },
            )
        })
    }

    fn put_with(value: proto::Value) -> Vec<u8> {
        proto::PutRequest { key: "k".into(), value: Some(value), ..Default::default() }
            .encode_to_vec()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        /// The public conversions go through the trees of `prost`, and share no code with this file.
        #[test]
        fn values_are_read_and_written_as_prost_does(
            occurrences in prop::collection::vec(any_message(), 1..3),
        ) {
            let request: Vec<u8> = occurrences.into_iter().flat_map(put_with).collect();
            let tree = proto::PutRequest::decode(&request[..]).unwrap().value.unwrap();
            let read = decode_write::<proto::PutRequest>(&request);
            let Ok(expected) = Value::try_from(tree) else {
                prop_assert!(read.is_err());
                return Ok(());
            };
            let (put, value) = read.unwrap();
            prop_assert_eq!(put.key, "k");
            let encoded = Encoded::new(&value.unwrap()).unwrap();
            prop_assert_eq!(&encoded, &Encoded::new(&expected).unwrap());

            let mut buffer = Budget::new(ServerBudget::for_memory(None)).buffer();
            let SplitEncoding { value, shape } = SplitEncoding::new(&expected).unwrap();
            write_value(&mut buffer, VALUE_OF_ENTRY, Document::new(&value, &shape)).unwrap();
            let written = proto::Entry::decode(buffer.finish()).unwrap().value.unwrap();
            prop_assert_eq!(written.encode_to_vec(), proto::Value::from(&encoded.decode()).encode_to_vec());
            prop_assert_eq!(Value::try_from(written), Ok(expected));
        }
    }
}
