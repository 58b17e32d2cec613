//! Suggestions for misspelled names ("did you mean").

use crate::core::types::limits::ENTRY_ID_PART_BYTES_MAX;

/// Returns the known name that is most similar, or None if none is similar enough.
pub(super) fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let farthest = (name.chars().count() / 3).max(1);
    known
        .into_iter()
        .map(|candidate| (levenshtein_distance(name, candidate), candidate))
        .filter(|(distance, _)| *distance <= farthest)
        .min()
        .map(|(_, candidate)| candidate)
}

/// Returns `; did you mean x?`, or an empty string if no known name is similar.
pub(crate) fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    nearest(name, known)
        .map(|suggestion| format!("; did you mean {suggestion}?"))
        .unwrap_or_default()
}

/// Returns the Levenshtein distance: the number of characters to insert, delete or replace.
fn levenshtein_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    // `previous_row[j]` is the distance between the characters of `a` seen so far and `b[..j]`.
    let mut previous_row: Vec<usize> = (0..=b.len()).collect();
    let mut row = previous_row.clone();
    for (i, a_char) in a.chars().enumerate() {
        row[0] = i + 1;
        for (j, b_char) in b.iter().enumerate() {
            let replace = previous_row[j] + usize::from(a_char != *b_char);
            let insert = row[j] + 1;
            let delete = previous_row[j + 1] + 1;
            row[j + 1] = replace.min(insert).min(delete);
        }
        std::mem::swap(&mut previous_row, &mut row);
    }
    previous_row[b.len()]
}

/// Longest misspelled name that gets a suggestion. The limit bounds the cost of computing edit distances.
const NAME_BYTES_MAX: usize = 2 * ENTRY_ID_PART_BYTES_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_count_edits() {
        for (a, b, edits) in
            [("", "", 0), ("", "ab", 2), ("kitten", "sitting", 3), ("max", "max", 0)]
        {
            assert_eq!(levenshtein_distance(a, b), edits, "{a} {b}");
            assert_eq!(levenshtein_distance(b, a), edits, "{b} {a}");
        }
    }

    #[test]
    fn only_close_names_are_suggested() {
        let known = ["max_size", "cleanup_interval", "kind"];
        assert_eq!(nearest("maxsize", known), Some("max_size"));
        assert_eq!(nearest("cleanup-intervall", known), Some("cleanup_interval"));
        assert_eq!(nearest("flavour", known), None);
        assert_eq!(nearest(&"x".repeat(1 << 20), known), None);
    }
}
