//! Input of commands, from their arguments, from files or from standard input.

use std::io::{self, BufRead, BufReader, Read as _};
use std::path::Path;

use super::args::{FormatArgs, ValueArgs};
use super::inherited;
use crate::adapters::text;
use crate::core::types::error::Error;

/// Returns the bytes of the value. If the argument is `-`, they come from standard input.
///
/// JSON is text, so it loses its byte order mark and becomes UTF-8.
///
/// # Errors
/// `INVALID` if the input is unreadable, or if standard input is longer than the limit.
pub fn value_bytes(args: &ValueArgs, format: &FormatArgs, limit: usize) -> Result<Vec<u8>, Error> {
    let is_piped = args.value == "-";
    let source = if is_piped { "standard input" } else { "the value" };
    let unreadable = |error| Error::invalid(format!("{source} could not be read: {error}"));
    let mut input: Box<dyn BufRead> = if is_piped {
        Box::new(BufReader::new(inherited::stdin().map_err(unreadable)?))
    } else {
        Box::new(args.value.as_encoded_bytes())
    };
    if format.json {
        input = text::as_utf8(input).map_err(unreadable)?;
    }

    // The system bounds an argument.
    let limit = if is_piped { limit as u64 } else { u64::MAX };
    let mut bytes = Vec::new();
    input.take(limit.saturating_add(1)).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > limit {
        return Err(Error::invalid(format!("standard input is longer than {limit} bytes")));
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
