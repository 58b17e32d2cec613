//! Parses EDN, the notation of Clojure, into JSON values.
//!
//! Keywords, symbols and unusual numbers become strings; a keyword keeps its colon, except as the
//! key of a map. Lists and sets become arrays. Tags such as `#inst` are dropped.

use std::io::BufRead;

use serde_json::{Map, Value as Json};

use crate::error::{Error, Result};
use crate::history::lines::{Lines, line_error};
use crate::limits::HISTORY_EDN_DEPTH_MAX;

pub(super) struct Parser<'a, R> {
    lines: &'a mut Lines<R>,
    /// The current line, with a line break at its end.
    line: Vec<u8>,
    position: usize,
}

impl<'a, R: BufRead> Parser<'a, R> {
    pub fn new(lines: &'a mut Lines<R>) -> Self {
        Self { lines, line: Vec::new(), position: 0 }
    }

    pub fn line_number(&self) -> usize {
        self.lines.number
    }

    /// Skips spaces, commas and comments. Returns the next byte, or None at the end.
    pub fn peek_token(&mut self) -> Result<Option<u8>> {
        loop {
            match self.peek()? {
                Some(b';') => {
                    let rest = self.line[self.position..].iter();
                    self.position += rest.take_while(|byte| !b"\r\n".contains(byte)).count();
                }
                Some(byte) if byte == b',' || byte.is_ascii_whitespace() => self.position += 1,
                next => return Ok(next),
            }
        }
    }

    /// Consumes the opening bracket of a vector or list, if one follows. Returns its closing bracket.
    pub fn open_sequence(&mut self) -> Result<Option<u8>> {
        let close = match self.peek_token()? {
            Some(b'[') => b']',
            Some(b'(') => b')',
            _ => return Ok(None),
        };
        self.position += 1;
        Ok(Some(close))
    }

    /// Returns the next item and its first line, or None after the bracket `close`. Without a
    /// bracket, the items end with the input.
    pub fn next_item(&mut self, close: Option<u8>, depth: usize) -> Result<Option<(Json, usize)>> {
        loop {
            match (self.peek_token()?, close) {
                (next, _) if next == close => {
                    self.position += usize::from(next.is_some());
                    return Ok(None);
                }
                (None, Some(close)) => {
                    return Err(self.error(format!("the input ends before {}", char::from(close))));
                }
                // `#_` discards the next value.
                _ if self.line[self.position..].starts_with(b"#_") => {
                    self.position += 2;
                    self.value(depth)?;
                }
                _ => {
                    let line = self.line_number();
                    return Ok(Some((self.value(depth)?, line)));
                }
            }
        }
    }

    fn value(&mut self, depth: usize) -> Result<Json> {
        if depth >= HISTORY_EDN_DEPTH_MAX {
            let problem = format!("values are nested more than {HISTORY_EDN_DEPTH_MAX} deep");
            return Err(self.error(problem).with_detail("limit", HISTORY_EDN_DEPTH_MAX));
        }
        if let Some(close) = self.open_sequence()? {
            return self.items(close, depth).map(Json::Array);
        }
        match &self.line[self.position..] {
            [] => Err(self.error("the input ends before a value")),
            [byte @ (b']' | b')' | b'}'), ..] => {
                Err(self.error(format!("unexpected {}", char::from(*byte))))
            }
            [b'"', ..] => self.string().map(Json::String),
            [b'{', ..] => self.map(depth),
            [b'#', b'{', ..] => {
                self.position += 2;
                let mut items = self.items(b'}', depth)?;
                items.sort_by_cached_key(Json::to_string);
                Ok(Json::Array(items))
            }
            [b'#', next, ..] if *next != b'#' => {
                self.word()?;
                self.value(depth + 1)
            }
            _ => self.word().map(word_value),
        }
    }

    fn items(&mut self, close: u8, depth: usize) -> Result<Vec<Json>> {
        let mut items = Vec::new();
        while let Some((item, _)) = self.next_item(Some(close), depth + 1)? {
            items.push(item);
        }
        Ok(items)
    }

    fn map(&mut self, depth: usize) -> Result<Json> {
        let first_line = self.line_number();
        self.position += 1;
        let mut items = self.items(b'}', depth)?.into_iter();
        let mut map = Map::new();
        while let Some(key) = items.next() {
            let key = match key {
                Json::String(key) => key.strip_prefix(':').unwrap_or(&key).to_owned(),
                // The text of a nested key would be escaped again at each level, and double in size.
                other => other.to_string().replace(['"', '\\'], "'"),
            };
            let error = |problem| line_error(first_line, format!("the key {key} {problem}"));
            let value = items.next().ok_or_else(|| error("has no value"))?;
            if map.insert(key.clone(), value).is_some() {
                return Err(error("occurs twice in a map"));
            }
        }
        Ok(Json::Object(map))
    }

    /// Reads a number, keyword, symbol, character or tag.
    fn word(&mut self) -> Result<String> {
        let rest = &self.line[self.position..];
        // A character such as `\(` may be a delimiter itself.
        let skipped = if rest[0] == b'\\' { 2 } else { 1 };
        let is_inside = |byte: &&u8| !byte.is_ascii_whitespace() && !b",;\"()[]{}".contains(byte);
        let word = rest[..skipped + rest[skipped..].iter().take_while(is_inside).count()].to_vec();
        self.position += word.len();
        self.text(word)
    }

    fn string(&mut self) -> Result<String> {
        let first_line = self.line_number();
        self.position += 1;
        let mut bytes = Vec::new();
        loop {
            let byte = self.peek()?;
            self.position += 1;
            match byte.ok_or_else(|| line_error(first_line, "a string has no closing quote"))? {
                b'"' if self.line.get(self.position) == Some(&b':') => {
                    return Err(self.error("this is JSON, not EDN; write one object per line"));
                }
                b'"' => return self.text(bytes),
                b'\\' => bytes.extend(self.escape()?.to_string().bytes()),
                byte => bytes.push(byte),
            }
        }
    }

    /// Reads the character after a backslash.
    fn escape(&mut self) -> Result<char> {
        let rest = &self.line[self.position..];
        let (character, length) = match rest {
            [b'u', digits @ ..] => {
                let digits = digits.get(..4).and_then(|digits| str::from_utf8(digits).ok());
                let code = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
                (code.and_then(char::from_u32), 5)
            }
            _ => {
                let index = b"nrtbf\"\\".iter().position(|byte| rest.first() == Some(byte));
                (index.map(|index| char::from(b"\n\r\t\x08\x0c\"\\"[index])), 1)
            }
        };
        let character = character.ok_or_else(|| self.error("a string has an invalid escape"))?;
        self.position += length;
        Ok(character)
    }

    fn peek(&mut self) -> Result<Option<u8>> {
        if self.position == self.line.len() {
            self.line.clear();
            self.position = 0;
            if let Some(line) = self.lines.next()? {
                self.line.extend_from_slice(line);
                self.line.push(b'\n');
            }
        }
        Ok(self.line.get(self.position).copied())
    }

    fn text(&self, bytes: Vec<u8>) -> Result<String> {
        String::from_utf8(bytes).map_err(|_| self.error("the text is not UTF-8"))
    }

    fn error(&self, problem: impl std::fmt::Display) -> Error {
        line_error(self.line_number(), problem)
    }
}

fn word_value(word: String) -> Json {
    if let Ok(integer) = word.strip_suffix('N').unwrap_or(&word).parse::<i64>() {
        return integer.into();
    }
    let float = word.parse().ok().filter(|_| word.contains(['.', 'e', 'E']));
    match word.as_str() {
        "nil" => Json::Null,
        "true" => true.into(),
        "false" => false.into(),
        _ => float.and_then(serde_json::Number::from_f64).map_or(Json::String(word), Json::Number),
    }
}
