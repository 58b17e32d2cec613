//! Key ranges of listings, with bounds that are valid text.
//!
//! The prefix and the cursor of a listing are byte strings. They can end in the middle of a character
//! or contain bytes that are not UTF-8, but a database compares keys with text. Keys are UTF-8, and
//! the bytewise order of UTF-8 is the order of code points. So every bound in bytes can be replaced by
//! the smallest text that is not below it.
//!
//! The statements compare keys with these bounds instead of using `LIKE`, which would treat `_` and `%`
//! as wildcards and might ignore case.

use std::ops::Bound;

use crate::core::types::entry::ListQuery;

/// Range of keys that a listing may return. The bounds are valid UTF-8 without NUL bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// Start of the range, either `Included` or `Excluded`.
    pub start: Bound<String>,
    /// First key after the range, or None if the range has no upper bound.
    pub end: Option<String>,
}

impl KeyRange {
    /// Returns the range of a query, or None if no key can match the query.
    #[must_use]
    pub fn for_query(query: &ListQuery) -> Option<Self> {
        // Keys never contain NUL, so a prefix with NUL matches nothing.
        if query.prefix.contains(&0) {
            return None;
        }
        // Start at the cursor or at the prefix, whichever sorts later.
        let cursor = &query.after;
        let start = if !cursor.is_empty() && *cursor >= query.prefix {
            bound_after_cursor(cursor)?
        } else {
            Bound::Included(round_up_to_text(&query.prefix)?)
        };
        let end = end_of_prefix(&query.prefix).and_then(|bytes| round_up_to_text(&bytes));
        Some(Self { start, end })
    }

    /// Returns the start of the range as an inclusive bound.
    pub(super) fn included_start(&self) -> String {
        match &self.start {
            Bound::Included(start) => start.clone(),
            Bound::Excluded(start) => text_after(start),
            Bound::Unbounded => String::new(),
        }
    }
}

/// Returns the first possible key that sorts after `text`. Keys never contain NUL.
pub(super) fn text_after(text: &str) -> String {
    format!("{text}\u{1}")
}

/// Returns the lower bound for keys after a cursor, or None if no key can follow the cursor.
fn bound_after_cursor(cursor: &[u8]) -> Option<Bound<String>> {
    // Keys never contain NUL, so cutting the cursor at its first NUL selects the same keys.
    let cursor = cursor.split(|byte| *byte == 0).next().unwrap_or_default();
    match std::str::from_utf8(cursor) {
        Ok(text) => Some(Bound::Excluded(text.to_owned())),
        Err(_) => round_up_to_text(cursor).map(Bound::Included),
    }
}

/// Returns the exclusive upper bound of all byte strings with this prefix, or None if unbounded.
pub(super) fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut above = prefix[..=last].to_vec();
    above[last] += 1;
    Some(above)
}

/// Returns the first valid UTF-8 string that sorts at or after `bytes`, or None if all sort before.
fn round_up_to_text(bytes: &[u8]) -> Option<String> {
    // Keep the valid start, and round up the invalid rest to one character.
    let chunk = bytes.utf8_chunks().next();
    let valid = chunk.map_or("", |chunk| chunk.valid());
    let rest = &bytes[valid.len()..];
    if rest.is_empty() {
        return Some(valid.to_owned());
    }
    match round_up_to_char(rest) {
        Some(next) => Some(format!("{valid}{next}")),
        // No character is high enough, so the result must be above all texts that start with `valid`.
        None => text_above_prefix(valid),
    }
}

/// Returns the exclusive upper bound of all texts with this prefix, or None if unbounded.
fn text_above_prefix(text: &str) -> Option<String> {
    let mut above = text.to_owned();
    while let Some(last) = above.pop() {
        if let Some(next) = (last..=char::MAX).nth(1) {
            above.push(next);
            return Some(above);
        }
    }
    None
}

/// Returns the first character whose UTF-8 encoding sorts at or after `bytes`.
fn round_up_to_char(bytes: &[u8]) -> Option<char> {
    let sorts_before_bytes =
        |candidate: char| candidate.encode_utf8(&mut [0; 4]).as_bytes() < bytes;
    // Binary search over all characters, which sort in the same order as their UTF-8 encodings.
    let nth_char = |position| ('\0'..=char::MAX).nth(position);
    let (mut low, mut high) = (0, char::MAX as usize);
    while low < high {
        let middle = low.midpoint(high);
        if nth_char(middle).is_some_and(sorts_before_bytes) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    nth_char(low)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(prefix: &[u8], after: &[u8]) -> Option<(Bound<String>, Option<String>)> {
        let range = KeyRange::for_query(&ListQuery::new().prefix(prefix).after(after))?;
        Some((range.start, range.end))
    }

    #[test]
    fn key_range_bounds_are_valid_text() {
        let from = |start: &str| Bound::Included(start.to_owned());
        let after = |start: &str| Bound::Excluded(start.to_owned());
        let until = |end: &str| Some(end.to_owned());

        // A prefix sets both bounds. The first and the last prefix have no upper bound.
        assert_eq!(range(b"", b""), Some((from(""), None)));
        assert_eq!(range(b"a", b""), Some((from("a"), until("b"))));
        assert_eq!(range(b"a\x7f", b""), Some((from("a\x7f"), until("a\u{80}"))));
        assert_eq!(range("\u{10ffff}".as_bytes(), b""), Some((from("\u{10ffff}"), None)));

        // A cursor moves the start, unless the cursor sorts before the prefix.
        assert_eq!(range(b"a", b"ab"), Some((after("ab"), until("b"))));
        assert_eq!(range(b"a", b"0"), Some((from("a"), until("b"))));

        // An incomplete character is rounded up: 0xc3 is the first byte of U+00C0 to U+00FF.
        assert_eq!(range(b"\xc3", b""), Some((from("\u{c0}"), until("\u{100}"))));
        assert_eq!(range(b"\xed", b""), Some((from("\u{d000}"), until("\u{e000}"))));
        assert_eq!(range(b"", b"a\xc3"), Some((from("a\u{c0}"), None)));

        // The byte 0xff sorts after all characters, so these ranges are empty.
        assert_eq!(range(b"\xff", b""), None);
        assert_eq!(range(b"a\xff", b""), Some((from("b"), until("b"))));
        assert_eq!(range(b"", b"\xff"), None);

        // Keys never contain NUL: a prefix with NUL matches nothing, and a cursor is cut at NUL.
        assert_eq!(range(b"a\0", b""), None);
        assert_eq!(range(b"", b"a\0b"), Some((after("a"), None)));
    }

    fn key() -> impl Strategy<Value = String> {
        // A few letters, and the first and last characters of each UTF-8 length.
        let character = prop::sample::select(vec![
            '\u{1}',
            'a',
            'b',
            '\u{7f}',
            '\u{80}',
            'é',
            '\u{7ff}',
            '\u{800}',
            '\u{d7ff}',
            '\u{e000}',
            '\u{ffff}',
            '\u{10000}',
            '\u{10ffff}',
        ]);
        prop::collection::vec(character, 1..4).prop_map(|chars| chars.into_iter().collect())
    }

    /// Generates a prefix or cursor that may be invalid UTF-8: a key cut at any byte, plus a stray byte.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        let tail = prop::sample::select(vec![&b""[..], b"\0", b"\x80", b"\xc3", b"\xff"]);
        (key(), 0..9_usize, tail).prop_map(|(key, length, tail)| {
            let mut bytes = key.into_bytes();
            bytes.truncate(length);
            bytes.extend_from_slice(tail);
            bytes
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        #[test]
        fn range_contains_exactly_the_keys_with_the_prefix(key in key(), prefix in bytes(), after in bytes()) {
            let expected = key.as_bytes().starts_with(&prefix)
                && (after.is_empty() || key.as_bytes() > after.as_slice());
            let actual = range(&prefix, &after).is_some_and(|(start, end)| {
                let is_after_start = match start {
                    Bound::Included(start) => key >= start,
                    Bound::Excluded(start) => key > start,
                    Bound::Unbounded => true,
                };
                is_after_start && end.is_none_or(|end| key < end)
            });
            prop_assert_eq!(actual, expected);
        }
    }
}
