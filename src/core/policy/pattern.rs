//! Patterns for actions and resources: a name, or a prefix followed by `*`.

use super::Permission;
use crate::core::types::error::{Error, Result};

/// A pattern for the names of actions or resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    /// The name or prefix, without `*`.
    text: String,
    is_prefix: bool,
}

impl Pattern {
    /// Parses `name`, `prefix*` or `*`.
    ///
    /// # Errors
    /// `INVALID` if the pattern is empty, or contains a `*` before its end.
    pub fn parse(pattern: &str) -> Result<Self> {
        let text = pattern.strip_suffix('*').unwrap_or(pattern);
        if pattern.is_empty() {
            return Err(Error::invalid("the pattern is empty; write a name, prefix* or \"*\""));
        }
        if text.contains('*') {
            return Err(Error::invalid(format!(
                "{pattern:?} has a * before its end; write a name, prefix* or \"*\""
            )));
        }
        Ok(Self { text: text.to_owned(), is_prefix: pattern.ends_with('*') })
    }

    /// Returns true if a name matches the pattern.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        if self.is_prefix { name.starts_with(&self.text) } else { name == self.text }
    }

    /// Returns the pattern in the form of a configuration, such as `app:*`.
    #[must_use]
    pub fn to_text(&self) -> String {
        let star = if self.is_prefix { "*" } else { "" };
        format!("{}{star}", self.text)
    }

    /// Returns true if the pattern starts with `store.` but matches no permission, which is
    /// probably a typing error.
    #[must_use]
    pub fn misses_every_permission(&self) -> bool {
        self.text.starts_with("store.")
            && !Permission::ALL.iter().any(|permission| self.matches(permission.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_at_the_end_matches_any_suffix() {
        for (pattern, name, matches) in [
            ("*", "", true),
            ("*", "app:cache", true),
            ("app:*", "app:cache", true),
            ("app:*", "app:", true),
            ("app:*", "app", false),
            ("app:*", "xapp:cache", false),
            ("app:cache", "app:cache", true),
            ("app:cache", "app:cache2", false),
            ("app:cache", "App:cache", false),
        ] {
            assert_eq!(Pattern::parse(pattern).expect(pattern).matches(name), matches, "{pattern}");
        }
        for bad in ["", "**", "*a", "a*b", "a**"] {
            assert!(Pattern::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn unknown_store_action_is_detected() {
        for (pattern, misses_every_permission) in [
            ("store.key.gett", true),
            ("store.keys.*", true),
            ("store.key.get", false),
            ("store.key.*", false),
            ("store*", false),
            // Actions outside `store.` belong to other programs, and are never flagged.
            ("http.get", false),
        ] {
            let pattern = Pattern::parse(pattern).expect(pattern);
            assert_eq!(pattern.misses_every_permission(), misses_every_permission, "{pattern:?}");
        }
    }
}
