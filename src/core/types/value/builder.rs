//! Builds the [encoding](super::encoding) of a value and its shape from the inside out, for parsers.
//!
//! A parser that built a tree would need hundreds of times the size of its input. With these types, it
//! needs a small multiple, and always knows how much it holds. The parser enforces the limit on depth.

use super::Encoded;
use super::encoding::too_large;
use crate::core::types::codec::Writer;
use crate::core::types::error::Result;
use crate::core::types::limits::VALUE_BYTES_MAX;
use crate::core::types::value_types::Value;
use crate::core::types::value_types::shape::{
    SHAPE_BYTES, SHAPE_LIST, SHAPE_MAP, SHAPE_NULL, SplitEncoding,
};
use crate::core::types::value_types::view::{Cursor, IS_VALID, Scalar, TAG_TABLE};

/// Encodings of an item, a member or a whole document.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    /// Empty for null.
    pub value: &'a [u8],
    /// Empty for an implied shape.
    pub shape: &'a [u8],
}

impl<'a> Member<'a> {
    pub const fn is_null(self) -> bool {
        self.value.is_empty()
    }

    /// Returns the value, unless it is a table or null.
    pub fn as_scalar(self) -> Option<Scalar<'a>> {
        Cursor::new(self.value).scalar("a scalar").ok()
    }
}

/// Room for one [`Member`]. A parser uses it again for each member of a table.
#[derive(Default)]
pub(crate) struct Slot {
    value: Writer,
    shape: Writer,
}

impl Slot {
    pub fn member(&self) -> Member<'_> {
        Member { value: self.value.as_slice(), shape: self.shape.as_slice() }
    }

    fn clear(&mut self) {
        self.value.clear();
        self.shape.clear();
    }

    pub fn set_null(&mut self) {
        self.clear();
        self.shape.byte(SHAPE_NULL);
    }

    pub fn set_scalar(&mut self, scalar: Scalar<'_>) {
        self.clear();
        scalar.write(&mut self.value);
    }

    /// Sets a string that is not text.
    pub fn set_bytes(&mut self, bytes: &[u8]) {
        self.set_scalar(Scalar::String(bytes));
        // Any other string implies that it is not text.
        if str::from_utf8(bytes).is_ok() {
            self.shape.byte(SHAPE_BYTES);
        }
    }

    /// Sets a list. Its keys are 1 to n.
    pub fn set_list(&mut self, list: &TableBuilder) {
        self.set_table(list);
        if list.part_count > 0 || !list.implies_list() {
            self.set_parts(SHAPE_LIST, list);
        }
    }

    pub fn set_map(&mut self, map: &TableBuilder) {
        self.set_table(map);
        if map.part_count > 0 || map.implies_list() {
            self.set_parts(SHAPE_MAP, map);
        }
    }

    /// Sets a table whose keys imply whether it is a list.
    pub fn set_table(&mut self, table: &TableBuilder) {
        self.clear();
        self.value.byte(TAG_TABLE);
        self.value.count(table.array_length);
        self.value.raw(table.array.as_slice());
        self.value.count(table.pair_count);
        self.value.raw(table.pairs.as_slice());
    }

    fn set_parts(&mut self, tag: u8, table: &TableBuilder) {
        self.shape.byte(tag);
        self.shape.count(table.part_count);
        self.shape.raw(table.parts.as_slice());
    }

    /// Returns the packed value, or None for null.
    ///
    /// # Errors
    /// `INVALID` if the value is too large. The shape may have any size.
    pub fn finish(self) -> Result<Option<Value>> {
        if self.member().is_null() {
            return Ok(None);
        }
        if self.value.len() > VALUE_BYTES_MAX {
            return Err(too_large(self.value.len()));
        }
        let encoding = SplitEncoding { value: self.value.finish(), shape: self.shape.finish() };
        debug_assert!(Encoded::from_bytes(encoding.value.clone()).is_ok());
        Ok(Some(encoding.into_value()))
    }
}

/// Table whose members arrive in the order of their keys.
#[derive(Default)]
pub(crate) struct TableBuilder {
    array: Writer,
    array_length: usize,
    pairs: Writer,
    pair_count: usize,
    /// Keys and shapes of the members whose shape is not implied.
    parts: Writer,
    part_count: usize,
}

impl TableBuilder {
    /// Adds a member whose key is greater than all before. Items 1 to n without shapes may also come first.
    pub fn push(&mut self, key: Scalar<'_>, member: Member<'_>) {
        if !member.shape.is_empty() {
            key.write(&mut self.parts);
            self.parts.raw(member.shape);
            self.part_count += 1;
        }
        if member.is_null() {
            return;
        }
        if key == Scalar::Integer(self.array_length as i64 + 1) {
            self.array.raw(member.value);
            self.array_length += 1;
        } else {
            key.write(&mut self.pairs);
            self.pairs.raw(member.value);
            self.pair_count += 1;
        }
    }

    /// Returns the size that the members add to the encoding of the value.
    pub const fn value_bytes(&self) -> usize {
        self.array.len() + self.pairs.len()
    }

    /// Returns the size that the members add to the encoding of the shape.
    pub const fn shape_bytes(&self) -> usize {
        self.parts.len()
    }

    const fn implies_list(&self) -> bool {
        self.array_length > 0 && self.pair_count == 0
    }
}

/// Members that arrive in any order.
#[derive(Default)]
pub(crate) struct UnsortedMembers {
    /// The key, the value and the shape of each member. The last two start with their lengths.
    records: Writer,
    /// Offset of each record. The limits of the parsers keep it far below 4 GiB.
    starts: Vec<u32>,
}

impl UnsortedMembers {
    pub fn push(&mut self, key: Scalar<'_>, member: Member<'_>) {
        self.starts.push(u32::try_from(self.records.len()).expect("the input is limited"));
        key.write(&mut self.records);
        self.records.bytes(member.value);
        self.records.bytes(member.shape);
    }

    /// Sorts the members by key. Of those with equal keys, only the last one stays.
    pub fn sort(&mut self) {
        let records = self.records.as_slice();
        let key_at = |start: u32| Cursor::new(&records[start as usize..]).valid_scalar();
        // `dedup` keeps the first of equal keys, so later records go first.
        self.starts.sort_unstable_by(|a, b| key_at(*a).cmp(&key_at(*b)).then(b.cmp(a)));
        self.starts.dedup_by_key(|start| key_at(*start));
    }

    /// Returns the members in the order of their arrival, or of the last sort.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Scalar<'_>, Member<'_>)> {
        self.starts.iter().map(|start| {
            let mut record = Cursor::new(&self.records.as_slice()[*start as usize..]);
            let key = record.valid_scalar();
            let value = record.string("a value").expect(IS_VALID);
            let shape = record.string("a shape").expect(IS_VALID);
            (key, Member { value, shape })
        })
    }
}
