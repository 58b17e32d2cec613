//! Prepares script files for Lua, as editors and other programs save them.

use crate::core::types::error::{Error, Result};

/// Returns the part of a script that Lua can read: without a byte order mark, and without a first
/// line that starts with `#`. The newline of that line stays, so that line numbers remain correct.
///
/// # Errors
/// Returns `INVALID`, with the cause and the fix, if the script is UTF-16 text or was compiled by
/// another version of Lua.
pub fn source_text(source: &[u8]) -> Result<&[u8]> {
    if is_utf16(source) {
        return Err(Error::invalid("the script is UTF-16 text; save it as UTF-8"));
    }
    let text = source.strip_prefix(BYTE_ORDER_MARK).unwrap_or(source);
    let text = if text.starts_with(b"#") { skip_first_line(text) } else { text };
    check_compiled(text)?;
    Ok(text)
}

/// Returns true if the text starts with a UTF-16 byte order mark, or if exactly one of its first
/// two bytes is zero. A script in UTF-8 has neither.
fn is_utf16(source: &[u8]) -> bool {
    match source {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => true,
        [first, second, ..] => (*first == 0) != (*second == 0),
        _ => false,
    }
}

/// Removes the first line of a script, but keeps its newline so that line numbers remain correct.
fn skip_first_line(text: &[u8]) -> &[u8] {
    let line_end = text.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(text.len());
    let with_newline = &text[line_end..];
    // Lua recognizes bytecode by its first byte, so no newline may precede it.
    let without_newline = with_newline.trim_ascii_start();
    if without_newline.starts_with(BYTECODE_MARK) { without_newline } else { with_newline }
}

/// Returns an error if the script was compiled by another version of Lua.
fn check_compiled(text: &[u8]) -> Result<()> {
    // After its first byte, a compiled script contains `Lua` and a version byte, such as 0x54 for Lua 5.4.
    // A script that LuaJIT has compiled contains `LJ`.
    let version = match text.strip_prefix(BYTECODE_MARK) {
        Some([b'L', b'u', b'a', version @ 0x50..=0x5f, ..]) if *version != VERSION => {
            format!("Lua 5.{}", version - 0x50)
        }
        Some([b'L', b'J', ..]) => "LuaJIT".to_owned(),
        _ => return Ok(()),
    };
    Err(Error::invalid(format!(
        "the script was compiled by {version}, and this is Lua 5.4; use its source"
    )))
}

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// First byte of a compiled chunk.
const BYTECODE_MARK: &[u8] = b"\x1b";
/// Version byte of a chunk compiled by Lua 5.4.
const VERSION: u8 = 0x54;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_and_first_comment_line_are_skipped() {
        for (source, text) in [
            ("return 1", "return 1"),
            ("\u{feff}return 1", "return 1"),
            ("#!/usr/bin/lua\nreturn 1", "\nreturn 1"),
            ("\u{feff}#!/usr/bin/lua\r\nreturn 1\r\n", "\r\nreturn 1\r\n"),
            ("# only", ""),
            // Bytecode must start at the first byte, so the newline before it is dropped.
            ("#!x\n\x1bLua\x54", "\x1bLua\x54"),
            ("\x1bLua\n", "\x1bLua\n"),
            ("", ""),
            ("\u{feff}", ""),
        ] {
            assert_eq!(source_text(source.as_bytes()).unwrap(), text.as_bytes(), "{source:?}");
        }
    }

    #[test]
    fn unreadable_script_is_rejected_with_its_cause() {
        for (source, cause) in [
            (&b"\xff\xfep\0r\0"[..], "UTF-16"),
            (b"\xfe\xff\0p\0r", "UTF-16"),
            (b"p\0r\0", "UTF-16"),
            (b"\0p\0r", "UTF-16"),
            (b"\x1bLua\x51\0", "Lua 5.1"),
            (b"\x1bLJ\x02", "LuaJIT"),
        ] {
            let error = source_text(source).unwrap_err();
            assert!(error.message().contains(cause), "{error}");
        }
    }
}
