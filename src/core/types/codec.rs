//! A writer and a strict reader for the primitive types of all binary formats.
//!
//! Integers are LEB128 varints in their shortest form, with zigzag encoding for signed integers. Byte
//! strings start with their length. The reader rejects all bytes that the writer would not produce,
//! so equal data always has equal bytes.

use std::ops::Range;

use bytes::Bytes;

/// The reason why bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError {
    /// The item that is missing or invalid.
    pub what: &'static str,
    /// Position in the input, in bytes.
    pub offset: usize,
}

impl std::fmt::Display for DecodeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "not a valid encoding: {} at byte {}", self.what, self.offset)
    }
}

impl std::error::Error for DecodeError {}

/// Returns the number of bytes that [`Writer::unsigned`] writes for a number.
#[must_use]
pub const fn varint_len(number: u64) -> usize {
    (64 - (number | 1).leading_zeros()).div_ceil(7) as usize
}

/// Reads the unsigned varint at an offset, and moves the offset behind it. Returns None if the varint
/// is incomplete, too large or not in its shortest form.
#[inline]
pub(crate) fn varint_at(input: &[u8], offset: &mut usize) -> Option<u64> {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = *input.get(*offset)?;
        *offset += 1;
        let bits = u64::from(byte & 0x7f);
        let overflows = shift == 63 && bits > 1;
        let is_padded = byte == 0 && shift > 0;
        if overflows || is_padded {
            return None;
        }
        number |= bits << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Writes primitive types to a buffer.
#[derive(Debug, Default)]
pub struct Writer(Vec<u8>);

impl Writer {
    /// Creates an empty writer.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Creates an empty writer with a capacity in bytes.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    /// Writes one byte.
    #[inline]
    pub fn byte(&mut self, byte: u8) {
        self.0.push(byte);
    }

    /// Writes an unsigned varint.
    #[inline]
    pub fn unsigned(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push((number & 0x7f) as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    /// Writes a count or length as a varint.
    pub fn count(&mut self, count: usize) {
        self.unsigned(count as u64);
    }

    /// Writes a signed varint with zigzag encoding.
    pub fn signed(&mut self, number: i64) {
        self.unsigned(((number << 1) ^ (number >> 63)) as u64);
    }

    /// Writes a number as 8 bytes, most significant first.
    pub fn fixed(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_be_bytes());
    }

    /// Writes bytes without their length.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Writes the length of a byte string, followed by its bytes.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.raw(bytes);
    }

    /// Writes an optional number: the byte 0 for None, or the byte 1 followed by a varint.
    pub fn optional(&mut self, number: Option<u64>) {
        self.optional_with(number, Self::unsigned);
    }

    /// Writes an optional item: the byte 0 for None, or the byte 1 followed by what `write` writes.
    pub fn optional_with<T>(&mut self, item: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.byte(u8::from(item.is_some()));
        if let Some(item) = item {
            write(self, item);
        }
    }

    /// Returns the number of bytes written so far.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if nothing was written.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the bytes written so far.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    #[cfg(feature = "raft")]
    pub(crate) const fn as_mut_vec(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }

    /// Removes all bytes, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Consumes the writer and returns its bytes.
    #[must_use]
    pub fn finish(self) -> Bytes {
        self.0.into()
    }
}

/// Reads the output of a [`Writer`]. Byte strings share the memory of the input.
///
/// Each method takes `what`, a description of the expected item for the error message.
#[derive(Clone, Debug)]
pub struct Reader {
    input: Bytes,
    offset: usize,
}

impl Reader {
    /// Creates a reader at the start of an input.
    #[must_use]
    pub const fn new(input: Bytes) -> Self {
        Self { input, offset: 0 }
    }

    /// Returns an error which says that `what` was expected at the current position.
    #[must_use]
    pub const fn expected(&self, what: &'static str) -> DecodeError {
        DecodeError { what, offset: self.offset }
    }

    /// Returns the number of bytes that are left.
    #[must_use]
    pub const fn remaining(&self) -> usize {
        self.input.len() - self.offset
    }

    /// Returns the bytes that were read since [`Reader::remaining`] returned `remaining`.
    pub(crate) fn read_since(&self, remaining: usize) -> &[u8] {
        &self.input[self.input.len() - remaining..self.offset]
    }

    /// Reads one byte. `what` names the byte in the error message.
    pub fn byte(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = *self.input.get(self.offset).ok_or(self.expected(what))?;
        self.offset += 1;
        Ok(byte)
    }

    /// Skips the next byte if it is `byte`, and returns whether it was.
    pub(crate) fn skip(&mut self, byte: u8) -> bool {
        let is_next = self.input.get(self.offset) == Some(&byte);
        self.offset += usize::from(is_next);
        is_next
    }

    /// Reads an unsigned varint, and rejects padded encodings. `what` names the number in errors.
    pub fn unsigned(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        varint_at(&self.input, &mut self.offset).ok_or(self.expected(what))
    }

    /// Reads the number of items that follow. Each takes at least `bytes_each` bytes.
    ///
    /// The method rejects a count that exceeds the rest of the input, so callers can allocate memory
    /// for all items.
    pub fn count(&mut self, bytes_each: usize, what: &'static str) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.unsigned(what)?).map_err(|_| self.expected(what))?;
        if count > self.remaining() / bytes_each.max(1) {
            return Err(self.expected(what));
        }
        Ok(count)
    }

    /// Reads a signed varint.
    pub fn signed(&mut self, what: &'static str) -> Result<i64, DecodeError> {
        let number = self.unsigned(what)?;
        Ok((number >> 1) as i64 ^ -((number & 1) as i64))
    }

    /// Reads a number of 8 bytes, most significant first.
    pub fn fixed(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let range = self.advance(8, what)?;
        Ok(u64::from_be_bytes(self.input[range].try_into().expect("eight bytes were read")))
    }

    /// Reads a byte string of a known length.
    pub fn raw(&mut self, length: usize, what: &'static str) -> Result<Bytes, DecodeError> {
        let range = self.advance(length, what)?;
        Ok(self.input.slice(range))
    }

    /// Skips `length` bytes, and returns their place in the input.
    fn advance(&mut self, length: usize, what: &'static str) -> Result<Range<usize>, DecodeError> {
        if length > self.remaining() {
            return Err(self.expected(what));
        }
        self.offset += length;
        Ok(self.offset - length..self.offset)
    }

    /// Reads a length-prefixed byte string, and converts it with `parse`. Fails if that returns None.
    ///
    /// Unlike [`Reader::bytes`], this method leaves the reference count of the input alone.
    pub(crate) fn parse_bytes<T>(
        &mut self,
        what: &'static str,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, DecodeError> {
        let length = self.count(1, what)?;
        let range = self.advance(length, what)?;
        parse(&self.input[range]).ok_or(self.expected(what))
    }

    /// Reads a length-prefixed byte string. `what` names the string in the error message.
    pub fn bytes(&mut self, what: &'static str) -> Result<Bytes, DecodeError> {
        let length = self.count(1, what)?;
        self.raw(length, what)
    }

    /// Reads a byte string that contains UTF-8 text.
    pub fn text(&mut self, what: &'static str) -> Result<String, DecodeError> {
        let bytes = self.bytes(what)?;
        String::from_utf8(bytes.into()).map_err(|_| self.expected(what))
    }

    /// Reads an optional number. `what` names the number in the error message.
    pub fn optional(&mut self, what: &'static str) -> Result<Option<u64>, DecodeError> {
        self.optional_with(what, |reader| reader.unsigned(what))
    }

    /// Reads an optional item. `read` reads the item itself, if it is present.
    pub fn optional_with<T>(
        &mut self,
        what: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        match self.byte(what)? {
            0 => Ok(None),
            1 => read(self).map(Some),
            _ => Err(self.expected(what)),
        }
    }

    /// Returns an error with the description `what` if unread bytes remain.
    pub fn finish(self, what: &'static str) -> Result<(), DecodeError> {
        if self.remaining() == 0 { Ok(()) } else { Err(self.expected(what)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_of_every_length_round_trip() {
        let mut numbers: Vec<u64> = (0..64).flat_map(|bit| [1 << bit, (1 << bit) - 1]).collect();
        numbers.push(u64::MAX);
        for number in numbers {
            let mut writer = Writer::new();
            writer.unsigned(number);
            writer.signed(number as i64);
            let mut reader = Reader::new(writer.finish());
            assert_eq!(reader.unsigned("n"), Ok(number));
            let signed = number as i64;
            assert_eq!(reader.signed("n"), Ok(signed));
            assert_eq!(reader.finish("end"), Ok(()));
        }
    }

    #[test]
    fn padded_and_overlong_varints_are_rejected() {
        let overlong = [&[0xff; 9][..], &[0x02]].concat();
        for bytes in [&[0x80, 0x00][..], &[0xff, 0x80, 0x00], &[0x80; 11], &overlong, &[0x80]] {
            let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
            assert!(reader.unsigned("n").is_err(), "{bytes:x?}");
        }
    }

    #[test]
    fn count_larger_than_the_input_is_rejected() {
        let mut reader = Reader::new(Bytes::from_static(&[3, 0, 0, 0]));
        assert!(reader.count(2, "n").is_err());
    }
}
