//! Parses EDN, the notation of Clojure, into JSON values.
//!
//! Keywords, symbols and unusual numbers become strings; a keyword keeps its colon, except as the
//! key of a map. Lists and sets become arrays. Tags such as `#inst` are dropped.
//!
//! Clojure also prints forms that are not EDN, such as `#<Object>`, and some EDN has no JSON. The
//! parser reads past such a *flaw*, which is an error only in a field that the check needs.

use std::io::BufRead;

use serde_json::{Map, Value as Json};

use crate::adapters::history::lines::{Lines, line_error};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::HISTORY_EDN_DEPTH_MAX;

/// The fields of a map by their names, each with its value or its first flaw.
pub(super) type Fields = Vec<(String, Result<Json>)>;

/// Parses the first value of a text from this line. Also returns the text after the value.
pub(super) fn first_value(text: &str, line: usize) -> Result<Option<(Json, Vec<u8>)>> {
    let mut lines = Lines::new(text.as_bytes());
    lines.number = line - 1;
    let mut parser = Parser::new(&mut lines);
    if !parser.has_item(None, 0)? {
        return Ok(None);
    }
    let value = parser.sound_value(0)??;
    Ok(Some((value, parser.line[parser.position..].trim_ascii_end().to_vec())))
}

pub(super) struct Parser<'a, R> {
    lines: &'a mut Lines<R>,
    /// The current line, with a line break at its end.
    line: Vec<u8>,
    position: usize,
    /// The first flaw of the current value.
    flaw: Option<Error>,
}

impl<'a, R: BufRead> Parser<'a, R> {
    pub fn new(lines: &'a mut Lines<R>) -> Self {
        Self { lines, line: Vec::new(), position: 0, flaw: None }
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

    /// Returns true if an item follows, or consumes the bracket `close`. Without a bracket, the items
    /// end with the input.
    pub fn has_item(&mut self, close: Option<u8>, depth: usize) -> Result<bool> {
        loop {
            match (self.peek_token()?, close) {
                (next, _) if next == close => {
                    self.position += usize::from(next.is_some());
                    return Ok(false);
                }
                (None, Some(close)) => {
                    return Err(self.error(format!("the input ends before {}", char::from(close))));
                }
                // `#_` discards the next value, with its flaws.
                _ if self.line[self.position..].starts_with(b"#_") => {
                    self.position += 2;
                    _ = self.sound_value(depth)?;
                }
                _ => return Ok(true),
            }
        }
    }

    /// Consumes the start of a map, with the tag of a record. Returns false after any other value.
    pub fn open_map(&mut self) -> Result<bool> {
        if let [b'#', b':' | b'a'..=b'z' | b'A'..=b'Z', ..] = self.line[self.position..] {
            self.word();
        }
        if self.peek_token()? != Some(b'{') {
            return self.sound_value(0)?.map(|_| false);
        }
        self.position += 1;
        Ok(true)
    }

    /// Reads the rest of an open map.
    pub fn fields(&mut self) -> Result<Fields> {
        let mut fields = Fields::new();
        let mut has_keywords = false;
        loop {
            let follows_comma = self.line.get(self.position) == Some(&b',');
            if !self.has_item(Some(b'}'), 1)? {
                return Ok(fields);
            }
            let first_byte = self.line[self.position];
            let name = self.sound_value(1)?.map(key_text);
            // Clojure prints a keyword that contains spaces as several words.
            if has_keywords
                && !follows_comma
                && !b":\"".contains(&first_byte)
                && let Some((name, value)) = fields.last_mut()
                && value.as_ref().map_or(true, is_keyword)
            {
                *value = Err(self.error(format!("the field {name} has several values")));
                continue;
            }
            has_keywords = first_byte == b':';
            let name = name?;
            if !self.has_item(Some(b'}'), 1)? {
                return Err(self.error(format!("the key {name} has no value")));
            }
            fields.push((name, self.sound_value(1)?));
        }
    }

    /// Returns the text of a JSON object whose opening brace has been consumed.
    pub fn json_object(&mut self) -> Result<Vec<u8>> {
        let mut text = vec![b'{'];
        let (mut depth, mut is_in_string, mut is_escaped) = (1_usize, false, false);
        while depth > 0
            && let Some(byte) = self.peek()?
        {
            self.position += 1;
            text.push(byte);
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => is_in_string = !is_in_string,
                b'{' if !is_in_string => depth += 1,
                b'}' if !is_in_string => depth -= 1,
                _ => {}
            }
        }
        Ok(text)
    }

    /// Reads a value. The inner error is its first flaw.
    fn sound_value(&mut self, depth: usize) -> Result<Result<Json>> {
        let outer_flaw = self.flaw.take();
        let value = self.value(depth)?;
        Ok(std::mem::replace(&mut self.flaw, outer_flaw).map_or(Ok(value), Err))
    }

    fn value(&mut self, depth: usize) -> Result<Json> {
        if depth >= HISTORY_EDN_DEPTH_MAX {
            return self.skip_deep_value();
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
            [b'#', b'<', ..] => self.skip_object(),
            // Metadata precedes its value.
            [b'^', ..] => {
                self.position += 1;
                _ = self.sound_value(depth + 1)?;
                self.value(depth + 1)
            }
            rest if is_tag(rest) => {
                self.word();
                self.value(depth + 1)
            }
            _ => Ok(word_value(self.word())),
        }
    }

    /// Reads past a value without recursion.
    fn skip_deep_value(&mut self) -> Result<Json> {
        let problem = format!("values are nested more than {HISTORY_EDN_DEPTH_MAX} deep");
        let flaw = self.error(problem).with_detail("limit", HISTORY_EDN_DEPTH_MAX);
        self.flaw.get_or_insert_with(|| flaw.clone());
        let mut depth = 0_usize;
        loop {
            let byte = self.peek_token()?.ok_or_else(|| flaw.clone())?;
            let is_prefix = is_tag(&self.line[self.position..]);
            match byte {
                b'"' => _ = self.string()?,
                b'[' | b'(' | b'{' => (depth, self.position) = (depth + 1, self.position + 1),
                b']' | b')' | b'}' => {
                    depth = depth.checked_sub(1).ok_or_else(|| flaw.clone())?;
                    self.position += 1;
                }
                _ => _ = self.word(),
            }
            if depth == 0 && !is_prefix {
                return Ok(Json::Null);
            }
        }
    }

    /// Reads past `#<...>`, the form in which Clojure before 1.7 prints the objects of Java.
    fn skip_object(&mut self) -> Result<Json> {
        let first_line = self.line_number();
        self.note_flaw("an object of Java is not a value");
        let (mut depth, mut previous) = (0_usize, b' ');
        loop {
            let byte = self.peek()?.ok_or_else(|| line_error(first_line, "#< has no closing >"))?;
            self.position += 1;
            let next = self.line.get(self.position).copied().unwrap_or(b' ');
            // The text of the object is arbitrary, and may contain arrows and comparisons.
            let may_close = b",)]}>".contains(&next)
                || (next.is_ascii_whitespace() && !b" -=".contains(&previous));
            match byte {
                b'<' if previous == b'#' => depth += 1,
                b'>' if may_close && depth == 1 => return Ok(Json::Null),
                b'>' if may_close => depth -= 1,
                _ => {}
            }
            previous = byte;
        }
    }

    fn items(&mut self, close: u8, depth: usize) -> Result<Vec<Json>> {
        let mut items = Vec::new();
        while self.has_item(Some(close), depth + 1)? {
            items.push(self.value(depth + 1)?);
        }
        Ok(items)
    }

    fn map(&mut self, depth: usize) -> Result<Json> {
        self.position += 1;
        let mut items = self.items(b'}', depth)?.into_iter();
        let mut map = Map::new();
        while let Some(key) = items.next().map(key_text) {
            match items.next() {
                None => self.note_flaw(format_args!("the key {key} has no value")),
                Some(_) if map.contains_key(&key) => {
                    self.note_flaw(format_args!("the key {key} occurs twice in a map"));
                }
                Some(value) => _ = map.insert(key, value),
            }
        }
        Ok(Json::Object(map))
    }

    /// Reads a number, keyword, symbol, character or tag.
    fn word(&mut self) -> String {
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
                b'"' => return Ok(self.text(bytes)),
                b'\\' => match self.escape() {
                    Some(character) => bytes.extend(character.to_string().bytes()),
                    // Regular expressions have escapes of their own.
                    None => self.note_flaw("a string has an invalid escape"),
                },
                byte => bytes.push(byte),
            }
        }
    }

    /// Reads the character after a backslash.
    fn escape(&mut self) -> Option<char> {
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
        character.inspect(|_| self.position += length)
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

    fn text(&mut self, bytes: Vec<u8>) -> String {
        String::from_utf8(bytes).unwrap_or_else(|_| {
            self.note_flaw("the text is not UTF-8");
            String::new()
        })
    }

    fn note_flaw(&mut self, problem: impl std::fmt::Display) {
        if self.flaw.is_none() {
            self.flaw = Some(self.error(problem));
        }
    }

    fn error(&self, problem: impl std::fmt::Display) -> Error {
        line_error(self.line_number(), problem)
    }
}

/// Returns true if the text starts with a word that belongs to the next value, such as `#inst`.
///
/// `##Inf`, the variable `#'name` and a lone `#`, which stands for omitted levels, are values.
fn is_tag(text: &[u8]) -> bool {
    matches!(text, [b'#', next, ..] if !next.is_ascii_whitespace() && !b"#',)]}".contains(next))
}

/// Returns the text of a string, or of a keyword without its colon.
pub(super) fn name(value: &Json) -> Option<&str> {
    value.as_str().map(|text| text.strip_prefix(':').unwrap_or(text))
}

fn is_keyword(value: &Json) -> bool {
    value.as_str().is_some_and(|text| text.starts_with(':'))
}

fn key_text(key: Json) -> String {
    match key {
        Json::String(key) => key.strip_prefix(':').unwrap_or(&key).to_owned(),
        // The text of a nested key would be escaped again at each level, and double in size.
        other => other.to_string().replace(['"', '\\'], "'"),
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
