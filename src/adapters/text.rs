//! Turns the bytes of a text file into UTF-8.
//!
//! A file is UTF-16 if it starts with that byte order mark, and UTF-8 otherwise. Nothing is guessed,
//! and no byte is replaced.

use std::fmt;
use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// Length of the longest byte order mark, in bytes.
const MARK_BYTES_MAX: u64 = 3;
/// Most text that is decoded at once, in bytes.
const CHUNK_BYTES: usize = 8_192;

/// The first place at which a file is no text.
#[derive(Debug)]
pub struct Undecodable {
    /// The text up to that place.
    pub before: String,
    /// The problem and its fix.
    pub problem: String,
}

impl fmt::Display for Undecodable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = 1 + self.before.matches('\n').count();
        write!(f, "line {line}: {}", self.problem)
    }
}

/// Returns the text of a whole file, without its byte order mark.
///
/// # Errors
/// If the bytes are not valid in their encoding.
pub fn decode(file: &[u8]) -> Result<String, Undecodable> {
    let mut bytes = Vec::with_capacity(file.len());
    let result = as_utf8(file).and_then(|mut reader| reader.read_to_end(&mut bytes));
    let Some(chunk) = bytes.utf8_chunks().next() else {
        return result.map(|_| String::new()).map_err(|error| undecodable("", &error));
    };
    match (chunk.invalid().first(), result) {
        (None, Ok(_)) => Ok(chunk.valid().to_owned()),
        (None, Err(error)) => Err(undecodable(chunk.valid(), &error)),
        (Some(byte), _) => {
            let problem = format!("the byte 0x{byte:02X} is not UTF-8; save the file as UTF-8");
            Err(undecodable(chunk.valid(), &problem))
        }
    }
}

fn undecodable(before: &str, problem: &dyn fmt::Display) -> Undecodable {
    Undecodable { before: before.to_owned(), problem: problem.to_string() }
}

/// Returns a reader of the text after the byte order mark.
///
/// The bytes of a file in UTF-8 pass unchecked, for formats that ignore some of their lines. A read
/// fails with `InvalidData` at the first place where a file in UTF-16 is damaged.
///
/// # Errors
/// If the start of the file can't be read.
pub fn as_utf8<'a>(mut file: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut start = Vec::new();
    file.by_ref().take(MARK_BYTES_MAX).read_to_end(&mut start)?;
    let (encoding, mark_len) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
    let input = io::Cursor::new(start.split_off(mark_len)).chain(file);
    if encoding == UTF_8 {
        return Ok(Box::new(input));
    }
    let decoder = encoding.new_decoder_without_bom_handling();
    let decoded = io::Cursor::default();
    Ok(Box::new(Transcoder { input, decoder, decoded, state: State::Running }))
}

/// Reads UTF-16 as UTF-8. The reader of `encoding_rs_io` would replace what is damaged.
struct Transcoder<R> {
    input: R,
    decoder: Decoder,
    /// Text that was decoded but not read. The buffer of a caller may be too small for one character.
    decoded: io::Cursor<Vec<u8>>,
    state: State,
}

enum State {
    Running,
    Damaged,
    Ended,
}

impl<R: BufRead> Transcoder<R> {
    fn decode_chunk(&mut self) -> io::Result<()> {
        let input = self.input.fill_buf()?;
        let is_last = input.is_empty();
        let mut chunk = vec![0; CHUNK_BYTES];
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(input, &mut chunk, is_last);
        self.input.consume(read);
        chunk.truncate(written);
        self.decoded = io::Cursor::new(chunk);
        match result {
            DecoderResult::Malformed(..) => self.state = State::Damaged,
            DecoderResult::InputEmpty if is_last => self.state = State::Ended,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
        }
        Ok(())
    }
}

impl<R: BufRead> BufRead for Transcoder<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        // The text before a damaged place comes first, so that the error can name its line.
        while self.decoded.fill_buf()?.is_empty() {
            match self.state {
                State::Running => self.decode_chunk()?,
                State::Ended => break,
                State::Damaged => {
                    let problem = "the text is not valid UTF-16; save the file as UTF-8";
                    return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
                }
            }
        }
        self.decoded.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.decoded.consume(amount);
    }
}

impl<R: BufRead> Read for Transcoder<R> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.decoded.read(output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, split: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(split).collect()
    }

    #[test]
    fn each_marked_encoding_gives_the_same_text() {
        for text in [String::new(), "a".to_owned(), "é😀\r\n".repeat(5_000)] {
            let marked = format!("\u{feff}{text}").into_bytes();
            let little = utf16(&text, u16::to_le_bytes);
            let big = utf16(&text, u16::to_be_bytes);
            for file in [text.clone().into_bytes(), marked, little, big] {
                assert_eq!(decode(&file).unwrap(), text);

                // A pipe may split the mark, a unit or a pair of surrogates.
                let trickle = as_utf8(io::BufReader::with_capacity(1, &file[..])).unwrap();
                assert_eq!(io::read_to_string(trickle).unwrap(), text);
            }
        }
    }

    #[test]
    fn damage_is_named_with_its_line() {
        let start = utf16("a\nb", u16::to_le_bytes);
        for (file, problem) in [
            (b"a\nb\xe9".to_vec(), "line 2: the byte 0xE9 is not UTF-8"),
            ([&start[..], b"c"].concat(), "line 2: the text is not valid UTF-16"),
            ([&start[..], b"\x00\xd8c\0"].concat(), "line 2: the text is not valid UTF-16"),
            (b"\xff\xfe\x00\xdc".to_vec(), "line 1: the text is not valid UTF-16"),
        ] {
            let error = decode(&file).unwrap_err().to_string();
            assert!(error.starts_with(problem), "{error}");
        }
    }
}
