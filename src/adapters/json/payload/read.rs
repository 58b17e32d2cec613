//! Parses JSON straight into the encoding of a value, and stops once that passes the limit.
//!
//! Each open array or object counts the least size that its members can have in the encoding, and passes
//! the sum on to its children. The finished value gets the exact check.
//!
//! **Invariant:** the count never exceeds the size of the finished value, unless a name occurs twice.
//! Otherwise a store would accept a value that it can't read.

use std::cell::Cell;
use std::fmt;
use std::ops::Add;

use bytes::Bytes;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::write::to_typed_name;
use super::{BINARY_MARK, JsonColumn, TYPE_TAG, from_hex};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{VALUE_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::core::types::value::builder::{Member, Slot, TableBuilder, UnsortedMembers};
use crate::core::types::value::encoding::too_large;
use crate::core::types::value::{TableKey, Value};
use crate::core::types::value_types::view::Scalar;

/// Bytes that the tags of all open objects can add to the count. The encoding has no tags.
const TAG_BYTES_MAX: usize = 32 * (VALUE_DEPTH_MAX + 1);

/// Where a payload comes from.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// A row, whose shape may have any size, because another program can have written it.
    Row(JsonColumn),
    /// A write with its attachments. A store will count the shape towards the limit.
    Write(&'a [Bytes]),
}

/// Returns the packed value of a payload.
pub(super) fn parse(payload: &[u8], source: Source<'_>) -> Result<Value> {
    let context = Context { source, excess: Cell::new(None) };
    let mut slot = Slot::default();
    let root = Parser { context: &context, depth: 0, counted: 0, slot: &mut slot };
    let mut json = serde_json::Deserializer::from_slice(payload);
    let parsed = root.deserialize(&mut json).and_then(|()| json.end());

    let document = match (parsed, context.excess.get()) {
        (Ok(()), _) => slot.finish(),
        (Err(_), Some(bytes)) => Err(too_large(bytes)),
        (Err(error), None) => {
            return Err(Error::internal(format!("the payload is not valid JSON: {error}")));
        }
    };
    let document = document.map_err(|error| with_kind(Error::internal, &error))?;
    document.ok_or_else(|| Error::internal("the payload is null, which is not a value"))
}

/// Returns an error with the same message and details, but of another kind.
pub(super) fn with_kind(kind: fn(String) -> Error, error: &Error) -> Error {
    let mut changed = kind(error.message().to_owned());
    for (name, value) in error.details() {
        changed = changed.with_detail(name, value.clone());
    }
    changed
}

/// What the parsers of all parts of a payload share.
struct Context<'a> {
    source: Source<'a>,
    /// The count at which a parser has stopped. An error of serde can carry only text.
    excess: Cell<Option<usize>>,
}

/// Least size of members of an object in the encoding, in bytes.
///
/// Only the end of an object shows whether it is tagged: the tag need not come first.
#[derive(Clone, Copy, Default)]
struct LeastSize {
    if_plain: usize,
    if_tagged: usize,
}

impl LeastSize {
    fn of_name(name: &str) -> Self {
        let if_plain = Scalar::String(name.as_bytes()).size();
        let typed_key = parse_typed_name(name);
        let if_tagged = typed_key.map_or(if_plain, |key| key.as_scalar().least_size_as_key());
        Self { if_plain, if_tagged }
    }

    fn in_any_case(self) -> usize {
        self.if_plain.min(self.if_tagged)
    }
}

impl Add for LeastSize {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            if_plain: self.if_plain + other.if_plain,
            if_tagged: self.if_tagged + other.if_tagged,
        }
    }
}

/// The members of an open object.
#[derive(Default)]
struct Object {
    /// Members with names such as `i:5`, under that number.
    ///
    /// A tagged table can have a million of them. With their names, they would take twice the memory.
    items: UnsortedMembers,
    /// All other members, under their names.
    others: UnsortedMembers,
}

impl Object {
    fn push(&mut self, name: &str, member: Member<'_>) {
        // A name such as `i:05` stays, because a plain object could not get it back from the number.
        let digits = name.strip_prefix("i:").filter(|digits| !digits.starts_with(['0', '+', '-']));
        match digits.and_then(|digits| digits.parse().ok()) {
            Some(position) => self.items.push(Scalar::Integer(position), member),
            None => self.others.push(Scalar::String(name.as_bytes()), member),
        }
    }

    /// Returns the members of a plain object, whose keys are their names.
    fn into_plain(mut self) -> UnsortedMembers {
        for (position, member) in self.items.iter() {
            let name = to_typed_name(position, JsonColumn::Text);
            self.others.push(Scalar::String(name.as_bytes()), member);
        }
        self.others
    }

    /// Returns the members of a tagged table, with the keys that their names stand for.
    fn into_typed(mut self) -> Option<UnsortedMembers> {
        for (name, member) in named(&self.others).filter(|(name, _)| *name != TYPE_TAG) {
            match parse_typed_name(name) {
                Some(key) => self.items.push(key.as_scalar(), member),
                // A null whose name is no key counts as absent.
                None if member.is_null() => {}
                None => return None,
            }
        }
        Some(self.items)
    }
}

/// Parses one JSON value into a slot.
struct Parser<'a> {
    context: &'a Context<'a>,
    /// Number of arrays and objects that enclose the value.
    depth: usize,
    /// Least size of the earlier members of those arrays and objects, in bytes.
    counted: usize,
    slot: &'a mut Slot,
}

impl<'a> Parser<'a> {
    /// Returns the parser for the next member, after earlier members of at least `own_bytes`.
    fn child<'slot>(&self, own_bytes: usize, slot: &'slot mut Slot) -> Parser<'slot>
    where
        'a: 'slot,
    {
        let counted = self.counted + own_bytes;
        Parser { context: self.context, depth: self.depth + 1, counted, slot }
    }

    /// Fails if the payload is certainly too large with this many bytes more.
    fn check_size<E: de::Error>(&self, own_bytes: usize) -> Result<(), E> {
        let least_bytes = (self.counted + own_bytes).saturating_sub(TAG_BYTES_MAX);
        if least_bytes <= VALUE_BYTES_MAX {
            return Ok(());
        }
        self.context.excess.set(Some(least_bytes));
        Err(E::custom("too large"))
    }

    /// Returns how many bytes of a shape count towards the limit.
    const fn count_shape(&self, bytes: usize) -> usize {
        match self.context.source {
            Source::Row(_) => 0,
            Source::Write(_) => bytes,
        }
    }

    /// Returns the least size that a member of an object adds to the encoding.
    fn count_member(&self, name: LeastSize, member: Member<'_>, is_hex: bool) -> LeastSize {
        // Only the shape has a null, and its key.
        if member.is_null() {
            let if_plain = self.count_shape(name.if_plain + member.shape.len());
            let if_tagged = self.count_shape(name.if_tagged + member.shape.len());
            return LeastSize { if_plain, if_tagged };
        }
        let content_bytes = member.value.len() + self.count_shape(member.shape.len());
        // In tagged bytes, two digits become one byte.
        let tagged_bytes = if is_hex { content_bytes / 2 } else { content_bytes };
        name + LeastSize { if_plain: content_bytes, if_tagged: tagged_bytes }
    }

    /// Returns an error if a table at this depth would exceed the nesting limit of values.
    fn check_table_allowed<E: de::Error>(&self) -> Result<(), E> {
        if self.depth < VALUE_DEPTH_MAX {
            return Ok(());
        }
        Err(nesting_error())
    }

    fn set_map<E: de::Error>(self, mut members: UnsortedMembers) -> Result<(), E> {
        self.check_table_allowed()?;
        members.sort();
        let mut map = TableBuilder::default();
        for (key, member) in members.iter() {
            map.push(key, member);
        }
        drop(members);
        self.slot.set_map(&map);
        Ok(())
    }

    /// Sets the value of an object that has the type tag `$plimsoll`.
    fn set_tagged<E: de::Error>(self, object: Object) -> Result<(), E> {
        let tag = named(&object.others).filter(|(name, _)| *name == TYPE_TAG).last();
        let tag = tag.and_then(|(_, tag)| as_text(tag)).ok_or_else(unknown_form)?;
        if tag == "table" {
            return self.set_map(object.into_typed().ok_or_else(unknown_form)?);
        }

        // A tagged scalar has exactly one further member that is not null.
        let mut contents =
            named(&object.others).filter(|(name, member)| *name != TYPE_TAG && !member.is_null());
        let (Some((name, content)), None) = (contents.next(), contents.next()) else {
            return Err(unknown_form());
        };
        if object.items.iter().any(|(_, member)| !member.is_null()) {
            return Err(unknown_form());
        }
        let bytes = match (tag, name) {
            ("float", "value") => {
                let float = as_text(content).and_then(parse_special_float);
                self.slot.set_scalar(Scalar::Float(float.ok_or_else(unknown_form)?));
                return Ok(());
            }
            ("bytes", "hex") => as_text(content).and_then(from_hex).map(Bytes::from),
            ("bytes", "at") => self.attachment(content),
            _ => None,
        };
        let bytes = bytes.ok_or_else(unknown_form)?;
        self.check_size(bytes.len())?;

        // `jsonb` also needs this form for text with a NUL, so there real bytes have a mark.
        let is_marked = named(&object.others).any(|(name, _)| name == BINARY_MARK);
        let is_jsonb = matches!(self.context.source, Source::Row(JsonColumn::Jsonb));
        if is_jsonb && !is_marked && bytes.contains(&0) {
            self.slot.set_scalar(Scalar::String(&bytes));
        } else {
            self.slot.set_bytes(&bytes);
        }
        Ok(())
    }

    fn attachment(&self, index: Member<'_>) -> Option<Bytes> {
        let Source::Write(attachments) = self.context.source else { return None };
        let Scalar::Integer(index) = index.as_scalar()? else { return None };
        attachments.get(usize::try_from(index).ok()?).cloned()
    }
}

impl<'de> DeserializeSeed<'de> for Parser<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Parser<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.slot.set_null();
        Ok(())
    }

    fn visit_bool<E>(self, boolean: bool) -> Result<(), E> {
        self.slot.set_scalar(Scalar::Boolean(boolean));
        Ok(())
    }

    fn visit_i64<E>(self, integer: i64) -> Result<(), E> {
        self.slot.set_scalar(Scalar::Integer(integer));
        Ok(())
    }

    #[expect(clippy::cast_precision_loss, reason = "what no integer holds is a float")]
    fn visit_u64<E>(self, integer: u64) -> Result<(), E> {
        let number = i64::try_from(integer).map_or(Scalar::Float(integer as f64), Scalar::Integer);
        self.slot.set_scalar(number);
        Ok(())
    }

    fn visit_f64<E>(self, float: f64) -> Result<(), E> {
        self.slot.set_scalar(Scalar::Float(float));
        Ok(())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        // The text may be the hexadecimal digits of bytes.
        self.check_size(text.len() / 2)?;
        self.slot.set_scalar(Scalar::String(text.as_bytes()));
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        self.check_table_allowed()?;
        let mut list = TableBuilder::default();
        let mut item = Slot::default();
        let mut position = 0;
        let mut own_bytes = 0;
        while array.next_element_seed(self.child(own_bytes, &mut item))?.is_some() {
            position += 1;
            list.push(Scalar::Integer(position), item.member());
            own_bytes = list.value_bytes() + self.count_shape(list.shape_bytes());
            self.check_size(own_bytes)?;
        }
        self.slot.set_list(&list);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        // Stop the recursion. Tagged scalars, such as NaN, may be one level deeper than tables.
        if self.depth > VALUE_DEPTH_MAX {
            return Err(nesting_error());
        }
        let mut members = Object::default();
        let mut member = Slot::default();
        let mut name = String::new();
        let mut own_size = LeastSize::default();
        let mut is_tagged = false;
        while object.next_key_seed(NameParser { object: &self, name: &mut name })?.is_some() {
            let name_size = LeastSize::of_name(&name);
            let with_name = own_size + name_size;
            object.next_value_seed(self.child(with_name.in_any_case(), &mut member))?;
            own_size = own_size + self.count_member(name_size, member.member(), name == "hex");
            self.check_size(own_size.in_any_case())?;
            if name == TYPE_TAG {
                is_tagged = !member.member().is_null();
            }
            members.push(&name, member.member());
        }
        drop(member);
        if is_tagged {
            return self.set_tagged(members);
        }
        self.check_size(own_size.if_plain)?;
        self.set_map(members.into_plain())
    }
}

/// Parses the name of a member into a buffer.
struct NameParser<'a> {
    object: &'a Parser<'a>,
    name: &'a mut String,
}

impl<'de> DeserializeSeed<'de> for NameParser<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_str(self)
    }
}

impl Visitor<'_> for NameParser<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<(), E> {
        // The name may be the hexadecimal digits of a key.
        self.object.check_size(name.len() / 2)?;
        name.clone_into(self.name);
        Ok(())
    }
}

fn nesting_error<E: de::Error>() -> E {
    E::custom(format_args!("nested deeper than {VALUE_DEPTH_MAX} levels"))
}

fn unknown_form<E: de::Error>() -> E {
    E::custom(format_args!(
        "an object with the reserved field {TYPE_TAG:?} that has no form of this store"
    ))
}

/// Returns the members of an object with their names.
fn named(object: &UnsortedMembers) -> impl Iterator<Item = (&str, Member<'_>)> {
    object.iter().map(|(key, member)| match key {
        Scalar::String(name) if let Ok(name) = str::from_utf8(name) => (name, member),
        _ => unreachable!("names are text"),
    })
}

fn as_text(member: Member<'_>) -> Option<&str> {
    let Scalar::String(bytes) = member.as_scalar()? else { return None };
    str::from_utf8(bytes).ok()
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

fn parse_special_float(text: &str) -> Option<f64> {
    match text {
        "nan" => Some(f64::NAN),
        "inf" => Some(f64::INFINITY),
        "-inf" => Some(f64::NEG_INFINITY),
        "-0" => Some(-0.0),
        _ => None,
    }
}
