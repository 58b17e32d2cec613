//! Hints for syntax errors caused by characters that editors, word processors and web pages insert.

/// Returns a hint if a syntax error may come from pasted characters, such as typographic quotes or tabs.
///
/// `error_line` counts from 1.
pub(super) fn typing_hint(text: &str, error_line: usize) -> Option<&'static str> {
    // Search three lines, starting with the line before the error.
    let previous_line_index = error_line.saturating_sub(2);
    let lines: Vec<_> = text.split('\n').skip(previous_line_index).take(3).collect();
    let any_line = |predicate: fn(&str) -> bool| lines.iter().any(|line| predicate(line));
    if any_line(|line| line.trim_start().starts_with("```")) {
        return Some("remove the lines with ```, which belong to Markdown");
    }
    if any_line(|line| line.contains(['\u{a0}', '\u{2007}', '\u{202f}', '\u{3000}'])) {
        return Some("replace the no-break space in the line by an ordinary space");
    }
    if any_line(|line| line.trim_end_matches('\r').contains('\r')) {
        return Some("save the file with line ends of the kind LF or CRLF, not CR");
    }
    if any_line(|line| indentation(line).contains('\t')) {
        return Some("indent with spaces, not with tabs");
    }
    if any_line(|line| line.contains(['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']))
    {
        return Some("replace the typographic quotes in the line by \" or '");
    }
    None
}

fn indentation(line: &str) -> &str {
    &line[..line.len() - line.trim_start().len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_names_the_character_near_the_error() {
        for (text, line, expected) in [
            ("```yaml\na: 1\n```", 1, Some("Markdown")),
            ("a:\u{a0}1\nb: 2", 2, Some("no-break space")),
            ("a = 1\rb = 2", 1, Some("not CR")),
            ("a:\r\n\tb: 1\r\n", 2, Some("not with tabs")),
            ("a: \u{201c}x\u{201d}", 1, Some("typographic quotes")),
            ("a:\u{a0}1\nb: 2\nc", 3, None),
            ("a\tb", 1, None),
            ("", 1, None),
        ] {
            let hint = typing_hint(text, line);
            assert_eq!(hint.is_some(), expected.is_some(), "{text:?}");
            assert!(hint.unwrap_or("").contains(expected.unwrap_or("")), "{text:?}: {hint:?}");
        }
    }
}
