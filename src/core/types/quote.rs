//! Text from users, such as keys and paths, made safe for terminals and shells.

use std::fmt::Write as _;
use std::path::Path;

const DEL: char = '\x7f';

/// Escapes control characters and invalid UTF-8, so that the bytes are safe to print on a terminal.
///
/// Newlines and tabs stay. If the input is valid JSON, so is the result.
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the command line uses it"))]
pub fn visible(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' | '\t' => text.push(c),
                c if !controls_terminal(c) => text.push(c),
                // DEL gets a `\u` escape below: it can occur in JSON, where `\x` is invalid.
                c if c.is_ascii() && c != DEL => {
                    push_formatted(&mut text, format_args!("\\x{:02x}", u32::from(c)))
                }
                c => {
                    for unit in c.encode_utf16(&mut [0; 2]) {
                        push_formatted(&mut text, format_args!("\\u{unit:04x}"));
                    }
                }
            }
        }
        for byte in chunk.invalid() {
            push_formatted(&mut text, format_args!("\\x{byte:02x}"));
        }
    }
    text
}

/// Returns true if the bytes are UTF-8 text without control characters.
pub fn is_printable(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.chars().any(controls_terminal))
}

/// Quotes bytes as one shell argument.
///
/// Printable text gets single quotes. Other bytes need the `$'...'` syntax of bash, zsh and ksh.
pub fn shell_word(bytes: &[u8]) -> String {
    if let Ok(text) = std::str::from_utf8(bytes)
        && is_printable(bytes)
    {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let mut word = "$'".to_owned();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\'' | '\\' => word.extend(['\\', c]),
                '\n' => word.push_str("\\n"),
                '\t' => word.push_str("\\t"),
                c if controls_terminal(c) => {
                    push_octal(&mut word, c.encode_utf8(&mut [0; 4]).as_bytes())
                }
                c => word.push(c),
            }
        }
        push_octal(&mut word, chunk.invalid());
    }
    word.push('\'');
    word
}

/// Formats bytes as one shell argument, with quotes only if they are necessary.
pub fn shell_argument(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-+,:@%".contains(byte);
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && bytes.iter().all(is_plain) => text.to_owned(),
        _ => shell_word(bytes),
    }
}

/// Formats a path as a shell argument. Prepends `./` if the path would look like an option.
pub fn shell_path(path: &Path) -> String {
    let bytes = path.as_os_str().as_encoded_bytes();
    match bytes {
        [b'-', ..] => shell_argument(&[b"./", bytes].concat()),
        _ => shell_argument(bytes),
    }
}

/// Returns true for control characters, and for characters that change the text direction.
fn controls_terminal(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Appends each byte as an octal escape, such as `\033`.
///
/// Hexadecimal escapes are not portable: shells disagree on how many digits follow `\x`.
fn push_octal(word: &mut String, bytes: &[u8]) {
    for byte in bytes {
        push_formatted(word, format_args!("\\{byte:03o}"));
    }
}

fn push_formatted(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    text.write_fmt(arguments).expect("a string takes every write");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visible_text_has_no_control_characters() {
        for (bytes, text) in [
            (&b"a\tb\n"[..], "a\tb\n"),
            (b"\x1b[31m\x07\x7f\0", "\\x1b[31m\\x07\\u007f\\x00"),
            (b"caf\xe9", "caf\\xe9"),
            ("\u{e9}\u{9b}1m\u{202e}".as_bytes(), "\u{e9}\\u009b1m\\u202e"),
        ] {
            assert_eq!(visible(bytes), text);
        }
    }

    #[test]
    fn shell_words_quote_what_a_shell_would_change() {
        for (bytes, word) in [
            (&b""[..], "''"),
            (b"a b$c", "'a b$c'"),
            (b"it's", r"'it'\''s'"),
            (b"it's\n\\", r"$'it\'s\n\\'"),
            (b"\x1b1\xe9", r"$'\0331\351'"),
        ] {
            assert_eq!(shell_word(bytes), word);
        }
    }

    #[test]
    fn shell_paths_are_quoted_only_if_necessary() {
        for (path, word) in [
            ("../n-1/secret", "../n-1/secret"),
            ("-c5/secret", "./-c5/secret"),
            ("-a b", "'./-a b'"),
            ("~", "'~'"),
            ("", "''"),
        ] {
            assert_eq!(shell_path(Path::new(path)), word);
        }
    }
}
