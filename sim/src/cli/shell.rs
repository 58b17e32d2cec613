//! Quotes the arguments of the commands that reports suggest.

/// Quotes a text, if necessary, so that a POSIX shell treats it as one argument.
pub(crate) fn quote(text: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "_-./:+".contains(char);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
