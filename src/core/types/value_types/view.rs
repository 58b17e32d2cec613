//! Reads the [encoding](crate::value::encoding) of a value in place, without allocating.
//!
//! A table with one field has six bytes in its encoding, and takes a kilobyte as a tree. Code that only
//! checks a value or passes it on therefore works with a [`View`].

use std::cmp::Ordering;
use std::iter;

#[cfg(feature = "store")]
use crate::core::types::codec::varint_len;
use crate::core::types::codec::{DecodeError, Writer, varint_at};

pub(crate) const TAG_FALSE: u8 = 1;
pub(crate) const TAG_TRUE: u8 = 2;
pub(crate) const TAG_INTEGER: u8 = 3;
pub(crate) const TAG_FLOAT: u8 = 4;
pub(crate) const TAG_STRING: u8 = 5;
pub(crate) const TAG_TABLE: u8 = 6;

/// Bits of the canonical NaN, which represents all NaNs.
const NAN_BITS: u64 = 0x7ff8_0000_0000_0000;

/// Why reading cannot fail: the bytes come from an encoder, or have passed a check.
pub(crate) const IS_VALID: &str = "the encoding is valid";

/// Returns the bits of a float. All NaNs have the same bits.
#[must_use]
pub(crate) fn canonical_bits(float: f64) -> u64 {
    if float.is_nan() { NAN_BITS } else { float.to_bits() }
}

/// A key, or a value that is no table. Scalars are ordered by type, then by value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scalar<'a> {
    Boolean(bool),
    Integer(i64),
    Float(f64),
    String(&'a [u8]),
}

/// A value in a valid encoding.
#[derive(Clone, Copy)]
pub(crate) enum View<'a> {
    Scalar(Scalar<'a>),
    Table(TableView<'a>),
}

/// A table in a valid encoding.
#[derive(Clone, Copy)]
pub(crate) struct TableView<'a> {
    pub array_length: usize,
    /// Bytes from the first item of the array part on.
    array: &'a [u8],
    /// Number of keys outside the array part.
    pub pair_count: usize,
    /// Bytes from the first of these keys on.
    pairs: &'a [u8],
}

/// Position in bytes that may be no valid encoding.
pub(crate) struct Cursor<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> Cursor<'a> {
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, offset: 0 }
    }

    /// Returns the bytes that are not read yet.
    pub fn rest(&self) -> &'a [u8] {
        &self.bytes[self.offset..]
    }

    pub const fn expected(&self, what: &'static str) -> DecodeError {
        DecodeError { what, offset: self.offset }
    }

    #[inline]
    pub fn byte(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = *self.bytes.get(self.offset).ok_or(self.expected(what))?;
        self.offset += 1;
        Ok(byte)
    }

    /// Reads the number of the things that follow. Each of them takes a byte or more.
    #[inline]
    pub fn count(&mut self, what: &'static str) -> Result<usize, DecodeError> {
        match varint_at(self.bytes, &mut self.offset) {
            Some(count) if count <= self.rest().len() as u64 => Ok(count as usize),
            _ => Err(self.expected(what)),
        }
    }

    /// Reads bytes that start with their length.
    #[inline]
    pub fn string(&mut self, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let length = self.count(what)?;
        let string = &self.rest()[..length];
        self.offset += length;
        Ok(string)
    }

    /// Reads the tag of a table. Returns false, and reads nothing, if no table follows.
    #[inline]
    pub fn enter_table(&mut self) -> bool {
        let is_table = self.bytes.get(self.offset) == Some(&TAG_TABLE);
        self.offset += usize::from(is_table);
        is_table
    }

    #[inline]
    pub fn scalar(&mut self, what: &'static str) -> Result<Scalar<'a>, DecodeError> {
        match self.byte(what)? {
            TAG_FALSE => Ok(Scalar::Boolean(false)),
            TAG_TRUE => Ok(Scalar::Boolean(true)),
            TAG_INTEGER => {
                let zigzag = varint_at(self.bytes, &mut self.offset);
                let zigzag = zigzag.ok_or(self.expected("an integer"))?;
                Ok(Scalar::Integer((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)))
            }
            TAG_FLOAT => {
                let bytes = self.rest().first_chunk().ok_or(self.expected("a float"))?;
                self.offset += bytes.len();
                let float = f64::from_be_bytes(*bytes);
                if canonical_bits(float) != float.to_bits() {
                    return Err(self.expected("a canonical NaN"));
                }
                Ok(Scalar::Float(float))
            }
            TAG_STRING => self.string("a string").map(Scalar::String),
            _ => Err(self.expected(what)),
        }
    }

    /// Reads a scalar of a valid encoding.
    #[inline]
    pub fn valid_scalar(&mut self) -> Scalar<'a> {
        self.scalar("a scalar").expect(IS_VALID)
    }

    /// Reads a count of a valid encoding.
    #[inline]
    pub fn valid_count(&mut self) -> usize {
        self.count("a count").expect(IS_VALID)
    }

    /// Reads a value of a valid encoding. A table does not state its size, so this walks through it.
    pub fn valid_value(&mut self) -> View<'a> {
        if !self.enter_table() {
            return View::Scalar(self.valid_scalar());
        }
        let array_length = self.valid_count();
        let array = self.rest();
        for _ in 0..array_length {
            self.skip();
        }
        let pair_count = self.valid_count();
        let pairs = self.rest();
        for _ in 0..2 * pair_count {
            self.skip();
        }
        View::Table(TableView { array_length, array, pair_count, pairs })
    }

    /// Moves past a key or a value of a valid encoding.
    ///
    /// An encoder skips each part once for each table around it, so this decodes as little as it can.
    #[inline]
    fn skip(&mut self) {
        let tag = self.bytes[self.offset];
        if tag == TAG_TABLE {
            self.valid_value();
            return;
        }
        self.offset += 1;
        match tag {
            TAG_INTEGER => _ = varint_at(self.bytes, &mut self.offset),
            TAG_FLOAT => self.offset += size_of::<f64>(),
            TAG_STRING => _ = self.string("a string"),
            _ => {}
        }
    }
}

impl<'a> TableView<'a> {
    /// Returns the values of the keys 1 to n.
    pub fn array(self) -> impl Iterator<Item = View<'a>> {
        let mut cursor = Cursor::new(self.array);
        (0..self.array_length).map(move |_| cursor.valid_value())
    }

    /// Returns the other keys with their values, sorted by key.
    pub fn non_array_pairs(self) -> impl Iterator<Item = (Scalar<'a>, View<'a>)> {
        let mut cursor = Cursor::new(self.pairs);
        (0..self.pair_count).map(move |_| {
            let key = cursor.valid_scalar();
            (key, cursor.valid_value())
        })
    }

    /// Returns all keys with their values, sorted by key.
    pub fn sorted_pairs(self) -> impl Iterator<Item = (Scalar<'a>, View<'a>)> {
        let mut array = (1..).map(Scalar::Integer).zip(self.array());
        let mut others = self.non_array_pairs().peekable();
        iter::from_fn(move || {
            // Booleans, zero and negative integers come before the array part.
            let early = others.next_if(|(key, _)| *key < Scalar::Integer(1));
            early.or_else(|| array.next()).or_else(|| others.next())
        })
    }

    /// Returns true if the table is a list unless a shape says otherwise.
    pub const fn implies_list(self) -> bool {
        self.array_length > 0 && self.pair_count == 0
    }
}

impl Scalar<'_> {
    /// Appends the encoding of the scalar.
    #[inline]
    pub fn write(self, writer: &mut Writer) {
        match self {
            Self::Boolean(false) => writer.byte(TAG_FALSE),
            Self::Boolean(true) => writer.byte(TAG_TRUE),
            Self::Integer(integer) => {
                writer.byte(TAG_INTEGER);
                writer.signed(integer);
            }
            Self::Float(float) => {
                writer.byte(TAG_FLOAT);
                writer.fixed(canonical_bits(float));
            }
            Self::String(string) => {
                writer.byte(TAG_STRING);
                writer.bytes(string);
            }
        }
    }

    /// Returns the size of the encoding, in bytes.
    #[cfg(feature = "store")]
    pub const fn size(self) -> usize {
        let content_bytes = match self {
            Self::Boolean(_) => 0,
            Self::Integer(integer) => varint_len(((integer << 1) ^ (integer >> 63)) as u64),
            Self::Float(_) => size_of::<f64>(),
            Self::String(string) => varint_len(string.len() as u64) + string.len(),
        };
        1 + content_bytes
    }

    /// Returns the least size that the scalar adds to a table as a key, in bytes.
    ///
    /// A parser counts this before it knows the other keys. They may put a positive integer into the
    /// array part, where a key takes no room.
    #[cfg(feature = "store")]
    pub const fn least_size_as_key(self) -> usize {
        match self {
            Self::Integer(1..) => 0,
            _ => self.size(),
        }
    }

    const fn type_rank(self) -> u8 {
        match self {
            Self::Boolean(_) => 0,
            Self::Integer(_) => 1,
            Self::Float(_) => 2,
            Self::String(_) => 3,
        }
    }
}

impl Ord for Scalar<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Boolean(a), Self::Boolean(b)) => a.cmp(b),
            (Self::Integer(a), Self::Integer(b)) => a.cmp(b),
            (Self::Float(a), Self::Float(b)) => a.total_cmp(b),
            (Self::String(a), Self::String(b)) => a.cmp(b),
            _ => self.type_rank().cmp(&other.type_rank()),
        }
    }
}

impl PartialOrd for Scalar<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scalar<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scalar<'_> {}
