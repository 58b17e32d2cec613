//! Makes the text of violations and events readable: shortens long values, and replaces numbers that stand
//! for something else.

use std::collections::BTreeMap;

/// Maximum length of a string in quotes that a failure report shows in full, in characters.
const VALUE_CHARS_MAX: usize = 24;
/// Maximum length of a line in a failure report, in characters. Longer lines are truncated.
const LINE_CHARS_MAX: usize = 600;
/// Milliseconds in a day.
const DAY_MS: u64 = 86_400_000;

/// Rules that make the report of a failed simulation easier to read.
///
/// They replace member ids by node names, and timestamps by the time since the simulation began.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replacements {
    /// Time that the clocks show at the start of the run, in milliseconds since the Unix epoch.
    pub clock_start_ms: u64,
    /// Readable node names, keyed by member id.
    pub names: BTreeMap<String, String>,
}

impl Replacements {
    /// Creates rules that rewrite each Unix timestamp in a text as the time since `clock_start_ms`.
    pub fn for_timestamps_since(clock_start_ms: u64) -> Self {
        Self { clock_start_ms, names: BTreeMap::new() }
    }

    /// Returns a more readable version of `text`, for the report of a failed simulation.
    ///
    /// Member ids become node names, and long values are shortened. Timestamps become the time
    /// since the simulation began.
    pub fn apply(&self, text: &str) -> String {
        let readable_word = |word: &str| {
            self.names.get(word).cloned().or_else(|| self.timestamp_to_time_since_start(word))
        };
        shorten(&replace_words(text, readable_word))
    }

    /// Converts a Unix timestamp to the time since the start of the run, such as `12.345 s`.
    ///
    /// Returns None if the word is not a timestamp in milliseconds.
    fn timestamp_to_time_since_start(&self, word: &str) -> Option<String> {
        // A word of a report may be a timestamp, such as "1700000012345ms".
        let unix_ms: u64 = word.strip_suffix("ms").unwrap_or(word).parse().ok()?;

        // Small numbers, and numbers far from the start of the run, are not timestamps.
        let distance_ms = unix_ms.abs_diff(self.clock_start_ms);
        let is_timestamp = unix_ms > DAY_MS && distance_ms < DAY_MS;
        if !is_timestamp {
            return None;
        }
        let sign = if unix_ms < self.clock_start_ms { "-" } else { "" };
        Some(format!("{sign}{}.{:03} s", distance_ms / 1_000, distance_ms % 1_000))
    }
}

/// Returns a number with its noun, such as `1 fault` or `2 faults`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Shortens quoted values and very long lines.
pub(crate) fn shorten(text: &str) -> String {
    let lines: Vec<_> =
        text.lines().map(|line| truncate_line(&shorten_quoted_values(line))).collect();
    lines.join("\n")
}

fn shorten_quoted_values(line: &str) -> String {
    let mut parts: Vec<String> = split_quotes(line).map(str::to_owned).collect();

    // Every second part lies between quotes.
    for position in (1..parts.len()).step_by(2) {
        let length = parts[position].chars().count();
        if length <= VALUE_CHARS_MAX {
            continue;
        }

        // The result looks like `"xxx…" (403 characters)`.
        let prefix: String = parts[position].chars().take(VALUE_CHARS_MAX / 2).collect();
        parts[position] = format!("{prefix}…");
        if let Some(after_closing_quote) = parts.get_mut(position + 1) {
            after_closing_quote.insert_str(0, &format!(" ({length} characters)"));
        }
    }
    parts.join("\"")
}

/// Splits a line at each unescaped double quote.
fn split_quotes(line: &str) -> impl Iterator<Item = &str> {
    let mut is_escaped = false;
    line.split(move |character| {
        let is_delimiter = character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_delimiter
    })
}

fn truncate_line(line: &str) -> String {
    let length = line.chars().count();
    if length <= LINE_CHARS_MAX {
        return line.to_owned();
    }
    let start: String = line.chars().take(LINE_CHARS_MAX).collect();
    format!("{start}… ({} more characters)", length - LINE_CHARS_MAX)
}

/// Replaces each word for which `replace` returns a text. Quoted text stays unchanged.
pub(crate) fn replace_words(text: &str, replace: impl Fn(&str) -> Option<String>) -> String {
    let mut parts: Vec<String> = split_quotes(text).map(str::to_owned).collect();

    // The parts alternate between unquoted and quoted text. Quoted text is client data.
    for unquoted in parts.iter_mut().step_by(2) {
        *unquoted = replace_all_words(unquoted, &replace);
    }
    parts.join("\"")
}

fn replace_all_words(text: &str, replace: impl Fn(&str) -> Option<String>) -> String {
    let mut replaced = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(word_start) = rest.find(is_word_character) {
        let (separator, from_word) = rest.split_at(word_start);
        let word_length = from_word.find(|c| !is_word_character(c)).unwrap_or(from_word.len());
        let (word, after_word) = from_word.split_at(word_length);
        replaced.push_str(separator);
        replaced.push_str(replace(word).as_deref().unwrap_or(word));
        rest = after_word;
    }
    replaced.push_str(rest);
    replaced
}

const fn is_word_character(character: char) -> bool {
    character.is_ascii_alphanumeric()
}

/// Returns the numbers after each occurrence of `word`, such as 3 and 7 in "requests 3, 7".
pub(crate) fn numbers_after(text: &str, word: &str) -> Vec<u64> {
    // For example, with the word "requests", we find 3 and 7 in "requests 3, 7 have failed".
    let mut numbers = Vec::new();
    for (word_start, _) in text.match_indices(word) {
        let before_word = &text[..word_start];
        let after_word = &text[word_start + word.len()..];

        // Match whole words only: "requests", but not "subrequests".
        if before_word.ends_with(is_word_character) {
            continue;
        }

        // Read the comma-separated list after the word, up to the first item that is no number.
        if let Some(list) = after_word.strip_prefix(' ') {
            let items = list.split(", ");
            numbers.extend(items.map_while(leading_number));
        }
    }
    numbers
}

/// Parses the digits at the start of a text, or returns None if it starts with no digit.
fn leading_number(text: &str) -> Option<u64> {
    let digit_count = text.bytes().take_while(u8::is_ascii_digit).count();
    text[..digit_count].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_are_shortened() {
        let padding = "x".repeat(400);
        let text = format!(r#"put "k" = "12 {padding}" in left"#);
        assert_eq!(shorten(&text), r#"put "k" = "12 xxxxxxxxx…" (403 characters) in left"#);
        assert_eq!(shorten(&shorten(&text)), shorten(&text));
        assert_eq!(shorten(r#"nothing "short" changes"#), r#"nothing "short" changes"#);
    }

    #[test]
    fn escaped_quote_does_not_end_a_value() {
        let padding = "x".repeat(400);
        let text = format!(r#"next "a\"{padding}""#);
        assert_eq!(shorten(&text), r#"next "a\"xxxxxxxxx…" (403 characters)"#);
        assert_eq!(shorten(&shorten(&text)), shorten(&text));
    }

    #[test]
    fn long_line_is_truncated_and_the_next_line_remains() {
        let long_line = "y".repeat(LINE_CHARS_MAX + 1_400);
        let text = format!("{long_line}\nnext");
        assert!(shorten(&text).ends_with("y… (1400 more characters)\nnext"));
    }

    #[test]
    fn words_are_replaced_outside_of_quotes() {
        let name = |word: &str| (word == "258").then(|| "n1".to_owned());
        assert_eq!(
            replace_words("258 and (258), 2580, \"258\"", name),
            "n1 and (n1), 2580, \"258\""
        );
    }

    #[test]
    fn ids_and_clock_times_are_replaced() {
        let names = [("258".to_owned(), "n1".to_owned())].into();
        let replacements = Replacements { clock_start_ms: 1_700_000_000_000, names };
        let text = "258 at 1700000012345ms, deadline 1699999999000, index 12345";
        assert_eq!(replacements.apply(text), "n1 at 12.345 s, deadline -1.000 s, index 12345");
    }

    #[test]
    fn numbers_are_found_after_their_word() {
        let text = "request 12 at n1 (step 70), requests 3, 7, then prerequest 9, request x";
        assert_eq!(numbers_after(text, "request"), [12]);
        assert_eq!(numbers_after(text, "requests"), [3, 7]);
        assert_eq!(numbers_after(text, "step"), [70]);
    }
}
