//! Ids of registry entries (`namespace:name`), and references that name an entry by its id.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use super::fields::{Example, Fields};
use super::problem::Origin;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::ENTRY_ID_PART_BYTES_MAX;

/// Valid id of a registry entry, such as `app:cache`. Clones share the text.
///
/// Namespace and name consist of letters, digits, `_`, `.` and `-`, and do not start with `.` or `-`. Each has at most
/// [`ENTRY_ID_PART_BYTES_MAX`] bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId(Arc<str>);

impl EntryId {
    /// Parses an id of the form `namespace:name`.
    ///
    /// # Errors
    /// `INVALID` if the text has another form.
    pub fn parse(id: &str) -> Result<Self> {
        let Some((namespace, name)) = id.split_once(':') else {
            return Err(Error::invalid(format!(
                "{id:?} is not an entry id: write it as namespace:name, such as app:cache"
            )));
        };
        Self::new(namespace, name)
    }

    /// Returns the id for a namespace and a name.
    ///
    /// # Errors
    /// `INVALID` if one of them is too long or has other characters; see [`EntryId`].
    pub fn new(namespace: &str, name: &str) -> Result<Self> {
        check_part("namespace", namespace)?;
        check_part("name", name)?;
        Ok(Self(format!("{namespace}:{name}").into()))
    }

    /// Returns the id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Checks one half of an id. `part_name` is `namespace` or `name`, for the error message.
pub(super) fn check_part(part_name: &str, part: &str) -> Result<()> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    let has_valid_start =
        part.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric() || b == b'_');
    if !has_valid_start || !part.bytes().all(is_allowed) {
        return Err(Error::invalid(format!(
            "{part:?} is not a {part_name} of an entry: it must start with a letter, a digit or '_', \
             followed by those, '.' or '-'"
        )));
    }
    if part.len() > ENTRY_ID_PART_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the {part_name} has {} bytes, the limit is {ENTRY_ID_PART_BYTES_MAX}; shorten it",
            part.len()
        ))
        .with_detail("limit", ENTRY_ID_PART_BYTES_MAX)
        .with_detail("actual", part.len()));
    }
    Ok(())
}

/// Allows a map with [`EntryId`] keys to be searched by text. Both types have the same order.
impl Borrow<str> for EntryId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Field of an entry that names another entry.
#[derive(Clone, Debug)]
pub(super) struct Reference {
    pub(super) target: EntryId,
    pub(super) wanted: Wanted,
    pub(super) origin: Origin,
}

impl Reference {
    /// Reads a required field with the id of another entry. Returns None if the field is missing or invalid.
    pub(super) fn read(
        fields: &mut Fields<'_>,
        name: &'static str,
        example: Example<'_>,
        wanted: Wanted,
    ) -> Option<Self> {
        let target = fields.required(name, example, |value| EntryId::parse(value.text()?))?;
        Some(Self { target, wanted, origin: fields.origin_of(name) })
    }
}

/// Kind of configuration entry that a reference must point to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    /// A database: `db.sql.sqlite` or `db.sql.postgres`.
    #[cfg(feature = "sql")]
    Database,
    /// A store of any kind.
    Store,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_entry_ids_are_rejected() {
        let longest = "a".repeat(ENTRY_ID_PART_BYTES_MAX);
        let long_id = format!("{longest}:{longest}");
        for good in ["app:cache", "a:b", "app.sub:my-store_1", "_x:0", "A:B", &long_id] {
            assert_eq!(EntryId::parse(good).expect(good).as_str(), good);
        }
        let too_long = format!("app:{longest}a");
        let bad =
            ["", ":", "cache", "app:", ":cache", "a:b:c", "a b:c", "-a:b", "a:.b", "a:\u{e9}"];
        for bad in bad.iter().chain([&too_long.as_str()]) {
            assert!(EntryId::parse(bad).is_err(), "{bad:?}");
        }
    }
}
