//! Input of commands, from their arguments, from files or from standard input.

use std::io::{self, Read as _};
use std::path::Path;

use super::args::{FormatArgs, ValueArgs};
use super::inherited;
use crate::core::types::error::Error;

// Byte order marks.
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const UTF16_LE_BOM: &[u8] = b"\xff\xfe";
const UTF16_BE_BOM: &[u8] = b"\xfe\xff";

/// Returns the bytes of the value. If the argument is `-`, they come from standard input.
///
/// For JSON, the function removes the byte order mark that some editors write at the start of a file.
///
/// # Errors
/// `INVALID` if standard input is unreadable or longer than the limit, or if the JSON is UTF-16.
pub fn value_bytes(args: &ValueArgs, format: &FormatArgs, limit: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = if args.value == "-" {
        read_input(limit as u64)?
    } else {
        args.value.as_encoded_bytes().to_vec()
    };
    if format.json && bytes.starts_with(UTF8_BOM) {
        bytes.drain(..UTF8_BOM.len());
    }
    if format.json && (bytes.starts_with(UTF16_LE_BOM) || bytes.starts_with(UTF16_BE_BOM)) {
        return Err(Error::invalid("the value of --json is UTF-16; save it as UTF-8"));
    }
    Ok(bytes)
}

/// Reads a whole file, or standard input if the path is `-`.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    if path.as_os_str() != "-" {
        return std::fs::read(path);
    }
    let mut bytes = Vec::new();
    inherited::stdin()?.read_to_end(&mut bytes)?;
    // `ulimit` counts the unused half of a buffer that has just doubled.
    bytes.shrink_to_fit();
    Ok(bytes)
}

fn read_input(limit: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    inherited::stdin()
        .and_then(|input| input.take(limit + 1).read_to_end(&mut bytes))
        .map_err(|error| Error::invalid(format!("standard input could not be read: {error}")))?;
    if bytes.len() as u64 > limit {
        return Err(Error::invalid(format!("standard input is longer than {limit} bytes")));
    }
    Ok(bytes)
}
