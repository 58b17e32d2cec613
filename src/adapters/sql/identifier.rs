//! Names of tables and columns that are safe in an SQL statement.
//!
//! Two measures prevent SQL injection, and each is sufficient alone: a name may contain only letters,
//! digits and underscores, and statements always put it in double quotes. Because of the quotes, a
//! name may be an SQL keyword such as `key`, `value` or `order`.
//!
//! A table name may include a schema (`shop.kv_store`). Without a schema, the search path of the
//! database decides which table is meant.

use std::fmt;
use std::sync::Arc;

use crate::core::types::error::{Error, Result};
use crate::core::types::limits::IDENTIFIER_BYTES_MAX;

/// Valid name of a table or column. Clones share the text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identifier(Arc<str>);

impl Identifier {
    /// Checks a name without a schema.
    ///
    /// # Errors
    /// `INVALID` unless the name matches `^[A-Za-z_][A-Za-z0-9_]*$` and has at most
    /// [`IDENTIFIER_BYTES_MAX`] bytes.
    pub fn new(name: &str) -> Result<Self> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
        let starts_well = name.as_bytes().first().is_some_and(|b| !b.is_ascii_digit());
        if !starts_well || !name.bytes().all(is_allowed) {
            return Err(Error::invalid(format!(
                "{name:?} is not a name of a table or column: it must start with a letter or '_', \
                 followed by letters, digits or '_'"
            )));
        }
        if name.len() > IDENTIFIER_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the name {name:?} has {} bytes, the limit is {IDENTIFIER_BYTES_MAX}",
                name.len()
            ))
            .with_detail("limit", IDENTIFIER_BYTES_MAX)
            .with_detail("actual", name.len()));
        }
        Ok(Self(name.into()))
    }

    /// Checks a table name with or without a schema.
    ///
    /// # Errors
    /// `INVALID` unless the schema and the table name are each valid for [`Identifier::new`].
    pub fn with_schema(name: &str) -> Result<Self> {
        let Some((schema, table)) = name.split_once('.') else {
            return Self::new(name);
        };
        Self::new(schema)?;
        Self::new(table)?;
        Ok(Self(name.into()))
    }

    /// Returns the name without quotes.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the schema, if there is one, and the name of the table or column.
    #[must_use]
    pub fn parts(&self) -> (Option<&str>, &str) {
        match self.0.split_once('.') {
            Some((schema, name)) => (Some(schema), name),
            None => (None, &self.0),
        }
    }

    /// Returns true if the names are equal without regard to case. SQLite ignores case even in quotes.
    #[must_use]
    pub fn is_same_name(&self, other: &str) -> bool {
        self.0.eq_ignore_ascii_case(other)
    }
}

/// Writes the name in double quotes, as SQL statements need it.
impl fmt::Display for Identifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (Some(schema), name) => write!(f, "\"{schema}\".\"{name}\""),
            (None, name) => write!(f, "\"{name}\""),
        }
    }
}

impl fmt::Debug for Identifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_sql_identifiers_are_rejected() {
        let longest = "a".repeat(IDENTIFIER_BYTES_MAX);
        for good in ["kv_store", "_k9", "Key", "select", &longest] {
            let name = Identifier::new(good).expect("good");
            assert_eq!(name.to_string(), format!("\"{good}\""));
        }
        let too_long = "a".repeat(IDENTIFIER_BYTES_MAX + 1);
        for bad in ["", "9a", "a b", "a\"b", "a;b", "a.b", "é", "a\0", "a-b", &too_long] {
            assert!(Identifier::new(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn schema_and_table_are_quoted_separately() {
        let name = Identifier::with_schema("shop.Order").expect("good");
        assert_eq!(name.to_string(), "\"shop\".\"Order\"");
        assert_eq!(Identifier::with_schema("order").expect("good").to_string(), "\"order\"");
        for bad in [".", "a.", ".a", "a.b.c", "a.b\"", "a .b", "a.9"] {
            assert!(Identifier::with_schema(bad).is_err(), "{bad:?}");
        }
    }
}
