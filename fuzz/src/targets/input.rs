//! Reads choices from the fuzzer's input. Bytes past the end read as zero.

use bytes::Bytes;

/// Unread part of the input.
#[derive(Clone, Copy)]
pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the unread bytes without consuming them.
    pub const fn rest(self) -> &'a [u8] {
        self.0
    }

    pub fn byte(&mut self) -> u8 {
        match self.0.split_first() {
            None => 0,
            Some((first, rest)) => {
                self.0 = rest;
                *first
            }
        }
    }

    /// Reads a number below `count`, which must be at most 256.
    pub fn below(&mut self, count: usize) -> usize {
        usize::from(self.byte()) % count
    }

    /// Picks one of `choices`.
    pub fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Reads a slice of fewer than `count` bytes. `count` must be at most 256.
    pub fn fewer_than(&mut self, count: usize) -> &'a [u8] {
        let length = self.below(count).min(self.0.len());
        let (bytes, rest) = self.0.split_at(length);
        self.0 = rest;
        bytes
    }

    /// Reads eight bytes as a little-endian number.
    pub fn word(&mut self) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|_| self.byte()))
    }
}

/// Splits the input at each `||`. Unlike a length, a separator stays valid when a part grows.
pub fn parts(mut bytes: &[u8]) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let end = bytes.windows(2).position(|pair| pair == b"||").unwrap_or(bytes.len());
        let part = (!bytes.is_empty()).then(|| Bytes::copy_from_slice(&bytes[..end]));
        bytes = bytes.get(end + 2..).unwrap_or_default();
        part
    })
}
