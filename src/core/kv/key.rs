//! Keys with their keyspace. One sorted map holds the entries of all keyspaces.
//!
//! A [`QualifiedKey`] consists of the name of the keyspace, a NUL byte and the key. Neither part contains
//! a NUL byte, so the keys of a keyspace are adjacent, and a prefix never matches keys of another one.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};

use crate::core::types::entry::Key;
use crate::core::types::keyspace::Keyspace;

/// Key together with the name of its keyspace. Cheap to clone.
///
/// Qualified keys sort by keyspace first, then by key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QualifiedKey(Arc<str>);

impl QualifiedKey {
    /// Combines a keyspace and a key.
    #[must_use]
    pub fn new(keyspace: &Keyspace, key: &Key) -> Self {
        Self([keyspace.as_str(), "\0", key.as_str()].concat().into())
    }

    /// Returns the name of the keyspace.
    #[must_use]
    pub fn keyspace(&self) -> &str {
        self.parts().0
    }

    /// Returns the key without its keyspace.
    #[must_use]
    pub fn key(&self) -> &str {
        self.parts().1
    }

    /// Returns the key without its keyspace, as a [`Key`].
    #[must_use]
    pub fn to_key(&self) -> Key {
        Key::new(self.key()).expect("a qualified key contains a valid key")
    }

    /// Returns the keyspace and the key, separated by a NUL byte.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the bytes of [`QualifiedKey::as_str`].
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Creates a key from text that [`QualifiedKey::checked_text`] has already validated.
    pub(crate) fn from_checked(text: &str) -> Self {
        Self(text.into())
    }

    /// Validates an encoded key, and returns it as text, or None if it is invalid.
    ///
    /// A valid key consists of a keyspace, a NUL byte and a key name.
    pub(crate) fn checked_text(bytes: &[u8]) -> Option<&str> {
        let text = std::str::from_utf8(bytes).ok()?;
        let (keyspace, key) = split_at_nul(text)?;
        let is_valid = Keyspace::check(keyspace).is_ok() && Key::check(key).is_ok();
        is_valid.then_some(text)
    }

    fn parts(&self) -> (&str, &str) {
        Self::split(&self.0)
    }

    /// Splits the text of a qualified key into keyspace and key.
    pub(super) fn split(text: &str) -> (&str, &str) {
        split_at_nul(text).expect("a NUL byte separates the parts")
    }
}

/// A keyspace is short, so a plain loop beats the setup of `str::split_once`.
fn split_at_nul(text: &str) -> Option<(&str, &str)> {
    let nul = text.bytes().position(|byte| byte == 0)?;
    Some((&text[..nul], &text[nul + 1..]))
}

impl fmt::Debug for QualifiedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (keyspace, key) = self.parts();
        write!(f, "{keyspace}/{key}")
    }
}

/// Borrowed keyspace and key, to look up a [`QualifiedKey`] without allocating one.
///
/// `key` may hold any bytes, so that a key prefix, even an empty one, can be the start of a range
/// scan.
#[derive(Clone, Copy, Debug)]
pub struct KeyRef<'a> {
    /// Name of the keyspace.
    pub keyspace: &'a str,
    /// Bytes of the key.
    pub key: &'a [u8],
}

impl<'a> KeyRef<'a> {
    /// Creates a `KeyRef` that borrows the given keyspace and key.
    #[must_use]
    pub fn new(keyspace: &'a Keyspace, key: &'a Key) -> Self {
        Self { keyspace: keyspace.as_str(), key: key.as_str().as_bytes() }
    }

    /// Returns the bytes that the [`QualifiedKey`] would have.
    pub(super) fn to_bytes(self) -> Vec<u8> {
        [self.keyspace.as_bytes(), b"\0", self.key].concat()
    }
}

impl Equivalent<QualifiedKey> for KeyRef<'_> {
    fn equivalent(&self, other: &QualifiedKey) -> bool {
        self.compare(other) == Ordering::Equal
    }
}

impl Comparable<QualifiedKey> for KeyRef<'_> {
    fn compare(&self, other: &QualifiedKey) -> Ordering {
        // `other` has the form "keyspace\0key". Compare it part by part, to avoid allocating.
        let keyspace = self.keyspace.as_bytes();
        let Some(after_keyspace) = other.as_bytes().strip_prefix(keyspace) else {
            // The keyspaces differ, so they decide the order.
            return keyspace.cmp(other.as_bytes());
        };

        let separator = b"\0".as_slice();
        let Some(other_key) = after_keyspace.strip_prefix(separator) else {
            // The other keyspace is longer ("apple" versus our "app"), so our "\0" sorts first.
            return separator.cmp(after_keyspace);
        };

        // The keyspaces are equal, so the keys decide.
        self.key.cmp(other_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn borrowed_and_owned_keys_sort_by_keyspace_then_key() {
        // Combine each keyspace with each key. Some names are prefixes of others on purpose.
        let keyspaces = ["a", "a.b", "a0", "ab", "b"];
        let keys = ["a", "a0", "b", "\u{1}", "é", "ab"];
        let mut pairs: Vec<(&str, &str)> = Vec::new();
        for keyspace in keyspaces {
            pairs.extend(keys.map(|key| (keyspace, key)));
        }
        let owned = |(keyspace, key): (&str, &str)| {
            QualifiedKey::new(&Keyspace::new(keyspace).unwrap(), &Key::new(key).unwrap())
        };

        // Both the borrowed and the owned form must sort like plain (keyspace, key) tuples.
        for &left in &pairs {
            let (keyspace, key) = left;
            let borrowed_left = KeyRef { keyspace, key: key.as_bytes() };
            for &right in &pairs {
                let expected = left.cmp(&right);
                assert_eq!(borrowed_left.compare(&owned(right)), expected, "{left:?} {right:?}");
                assert_eq!(owned(left).cmp(&owned(right)), expected, "{left:?} {right:?}");
            }
        }
    }
}
