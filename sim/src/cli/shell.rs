//! Quotes the arguments of the commands that reports suggest.

/// Returns a text as one word of a POSIX shell.
pub(crate) fn quote(text: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "_-./:+".contains(char);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
