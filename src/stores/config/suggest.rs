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
        .map(|candidate| (strsim::levenshtein(name, candidate), candidate))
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

/// Longest misspelled name that gets a suggestion. The limit bounds the cost of computing edit distances.
const NAME_BYTES_MAX: usize = 2 * ENTRY_ID_PART_BYTES_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_close_names_are_suggested() {
        let known = ["max_size", "cleanup_interval", "kind"];
        assert_eq!(nearest("maxsize", known), Some("max_size"));
        assert_eq!(nearest("cleanup-intervall", known), Some("cleanup_interval"));
        assert_eq!(nearest("flavour", known), None);
        assert_eq!(nearest(&"x".repeat(1 << 20), known), None);
    }
}
