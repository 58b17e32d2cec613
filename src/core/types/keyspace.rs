//! Keyspaces separate the keys of stores that share a state machine.
//!
//! The configuration calls this field `namespace`. A name matches `^[a-z][a-z0-9._-]*$`. The state
//! machine separates the keyspace from the key with a NUL byte, which neither can contain. A list of
//! one keyspace therefore never contains keys of another one.

use std::fmt;
use std::sync::Arc;

use crate::core::types::error::{Error, Result};
use crate::core::types::limits::KEYSPACE_BYTES_MAX;

/// The name of a keyspace. Clones share the text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Keyspace(Arc<str>);

impl Keyspace {
    /// Creates a keyspace name.
    ///
    /// # Errors
    /// `INVALID` if the name does not match `^[a-z][a-z0-9._-]*$`, or has more than
    /// [`KEYSPACE_BYTES_MAX`] bytes.
    pub fn new(name: &str) -> Result<Self> {
        Self::check(name)?;
        Ok(Self(name.into()))
    }

    /// Checks that [`Keyspace::new`] would accept a name.
    pub(crate) fn check(name: &str) -> Result<()> {
        let is_allowed =
            |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'_' | b'-');
        let starts_with_letter = name.as_bytes().first().is_some_and(u8::is_ascii_lowercase);
        if !starts_with_letter || !name.bytes().all(is_allowed) {
            return Err(Error::invalid(format!(
                "{name:?} is not a namespace: it must start with a letter a to z, followed by \
                 letters, digits, '.', '_' or '-'"
            )));
        }
        if name.len() > KEYSPACE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the namespace has {} bytes, the limit is {KEYSPACE_BYTES_MAX}",
                name.len()
            ))
            .with_detail("limit", KEYSPACE_BYTES_MAX));
        }
        Ok(())
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        let longest = "a".repeat(KEYSPACE_BYTES_MAX);
        for good in ["a", "deploy", "a.b_c-9", &longest] {
            assert_eq!(Keyspace::new(good).expect("good").as_str(), good);
        }
        let too_long = "a".repeat(KEYSPACE_BYTES_MAX + 1);
        for bad in ["", "_sys", "9a", "A", "a b", "a\0b", "é", &too_long] {
            assert!(Keyspace::new(bad).is_err(), "{bad:?}");
        }
    }
}
