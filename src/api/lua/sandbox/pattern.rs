//! Matches Lua patterns in bounded slices of time.
//!
//! Lua's own matcher backtracks inside one C function, where no hook runs, so a short pattern can
//! keep it busy for years. This matcher gives the same results, but calls a function of the caller
//! every [`STEPS_PER_CHECK`] steps. An error from that function ends the search. (Reference: Lua
//! 5.4 manual, section 6.4.1.)
//!
//! The whole pattern is parsed before the search. So a malformed pattern is always an error, even
//! if Lua's matcher would have failed to match before it reached the malformed part.
//!
//! A Lua pattern is a plain sequence of items, without alternatives or nested repetition. So
//! matching needs no recursion, only a stack with at most one fallback for each repeated item.
//! Backtracking does not need to restore captures, because a capture is always written again before
//! it is read.

use crate::core::types::limits::SANDBOX_PATTERN_BYTES_MAX;

/// Parsed pattern.
pub(super) struct Pattern {
    items: Vec<Item>,
    /// Number of captures.
    captures: usize,
    is_anchored: bool,
}

/// Capture of a match, in byte offsets counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    /// Captured bytes, from a start offset to an end offset (exclusive).
    Bytes(usize, usize),
    /// Captured position: `()` in the pattern.
    Position(usize),
}

/// Range of a match, with its captures.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Match {
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) captures: Vec<Capture>,
}

/// Meaning of a `^` at the start of a pattern.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caret {
    /// The match must begin where the search starts.
    Anchor,
    /// The `^` is an ordinary byte, as in `string.gmatch`.
    Literal,
}

impl Pattern {
    pub(super) fn parse(text: &[u8], caret: Caret) -> Result<Self, String> {
        if text.len() > SANDBOX_PATTERN_BYTES_MAX {
            return Err(format!(
                "the pattern has {} bytes, the limit is {SANDBOX_PATTERN_BYTES_MAX}",
                text.len()
            ));
        }
        let is_anchored = caret == Caret::Anchor && text.first() == Some(&b'^');
        let rest = if is_anchored { &text[1..] } else { text };
        let mut parser = Parser { rest, items: Vec::new(), captures: 0, open_captures: Vec::new() };
        parser.parse()?;
        Ok(Self { items: parser.items, captures: parser.captures, is_anchored })
    }

    /// Returns the first match that starts at `from` or later. An anchored pattern is tried only at
    /// `from`.
    ///
    /// When iterating over matches, pass the end of the previous match as `previous_end`. The search
    /// calls `check_interrupt` regularly, and ends with its error.
    pub(super) fn search(
        &self,
        subject: &[u8],
        from: usize,
        previous_end: Option<usize>,
        check_interrupt: &dyn Fn() -> mlua::Result<()>,
    ) -> mlua::Result<Option<Match>> {
        let mut matcher = Matcher {
            pattern: self,
            subject,
            captures: vec![Capture::Bytes(0, 0); self.captures],
            fallbacks: Vec::new(),
            steps_since_check: 0,
            check_interrupt,
        };
        let last_start = if self.is_anchored { from } else { subject.len() };
        for start in from..=last_start {
            let Some(end) = matcher.match_at(start)? else { continue };
            // Like Lua, skip an empty match directly after the previous match.
            if previous_end != Some(end) {
                return Ok(Some(Match { start, end, captures: matcher.captures }));
            }
        }
        Ok(None)
    }
}

/// Maximum number of captures in a pattern, as in Lua.
const CAPTURES_MAX: usize = 32;

/// Number of matching steps between two checks whether the script has to stop. A step reads one byte
/// or tries one element of the pattern, so the interval is a few microseconds.
const STEPS_PER_CHECK: usize = 4_096;

/// Number of bytes that can be compared in about the time of one matching step.
const BYTES_COMPARED_PER_STEP: usize = 64;

/// Set of bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ByteSet([u64; 4]);

impl ByteSet {
    const NONE: Self = Self([0; 4]);
    const ALL: Self = Self([u64::MAX; 4]);

    const fn contains(&self, byte: u8) -> bool {
        self.0[byte as usize / 64] >> (byte % 64) & 1 == 1
    }

    const fn insert(&mut self, byte: u8) {
        self.0[byte as usize / 64] |= 1 << (byte % 64);
    }

    fn one(byte: u8) -> Self {
        let mut set = Self::NONE;
        set.insert(byte);
        set
    }

    fn union(self, other: Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] | other.0[i]))
    }

    fn complement(self) -> Self {
        Self(self.0.map(|bits| !bits))
    }

    /// Returns the set for the character after a `%`. A lowercase letter stands for its class, an
    /// uppercase letter for the complement. Any other character stands for itself.
    fn escaped(letter: u8) -> Self {
        let is_member: fn(u8) -> bool = match letter.to_ascii_lowercase() {
            b'a' => |byte| byte.is_ascii_alphabetic(),
            b'c' => |byte| byte.is_ascii_control(),
            b'd' => |byte| byte.is_ascii_digit(),
            b'g' => |byte| byte.is_ascii_graphic(),
            b'l' => |byte| byte.is_ascii_lowercase(),
            b'p' => |byte| byte.is_ascii_punctuation(),
            // C's `isspace` includes the vertical tab, unlike Rust's function.
            b's' => |byte| byte.is_ascii_whitespace() || byte == 0x0b,
            b'u' => |byte| byte.is_ascii_uppercase(),
            b'w' => |byte| byte.is_ascii_alphanumeric(),
            b'x' => |byte| byte.is_ascii_hexdigit(),
            // Deprecated class that Lua still accepts.
            b'z' => |byte| byte == 0,
            _ => return Self::one(letter),
        };
        let mut set = Self::NONE;
        (0..=u8::MAX).filter(|byte| is_member(*byte)).for_each(|byte| set.insert(byte));
        if letter.is_ascii_uppercase() { set.complement() } else { set }
    }
}

/// How often a set of bytes repeats in a pattern.
#[derive(Clone, Copy)]
enum Repeat {
    Once,
    /// Matches one byte if possible, and otherwise nothing. Written `?` in a pattern.
    Optional,
    /// Matches as many bytes as possible, but at least `min_bytes`. Written `*` (0) or `+` (1).
    Greedy {
        min_bytes: usize,
    },
    /// Matches as few bytes as possible. Written `-` in a Lua pattern.
    Lazy,
}

/// One element of a Lua pattern.
enum Item {
    /// Matches bytes from a set, such as `%d+` or `[a-z]`.
    Bytes(ByteSet, Repeat),
    /// Starts the capture with this index. Written `(`.
    OpenCapture(usize),
    /// Ends the capture with this index. Written `)`.
    CloseCapture(usize),
    /// Stores the current position in the capture with this index. Written `()` in a Lua pattern.
    CapturePosition(usize),
    /// Matches from an opening byte to its matching closing byte, like nested parentheses. Written
    /// `%b()` in a Lua pattern.
    Balanced { open: u8, close: u8 },
    /// Matches the empty string between a byte outside the set and a byte inside it, like a word
    /// boundary. Written `%f[set]` in a Lua pattern.
    Frontier(ByteSet),
    /// Matches the text of the earlier capture with this index again. Written `%1` to `%9`.
    BackReference(usize),
    /// Matches only at the end of the searched string. Written `$` at the end of the pattern.
    End,
}

struct Parser<'a> {
    rest: &'a [u8],
    items: Vec<Item>,
    /// Number of captures so far.
    captures: usize,
    /// Indexes of the captures that are not closed yet, outermost first.
    open_captures: Vec<usize>,
}

impl Parser<'_> {
    fn parse(&mut self) -> Result<(), String> {
        while let Some(byte) = self.next() {
            match byte {
                b'(' => self.open_capture()?,
                b')' => {
                    let closed = self.open_captures.pop().ok_or("invalid pattern capture")?;
                    self.items.push(Item::CloseCapture(closed));
                }
                b'$' if self.rest.is_empty() => self.items.push(Item::End),
                b'%' => self.parse_escape()?,
                b'[' => {
                    let set = self.parse_set()?;
                    self.push_repeated(set);
                }
                b'.' => self.push_repeated(ByteSet::ALL),
                byte => self.push_repeated(ByteSet::one(byte)),
            }
        }
        if self.open_captures.is_empty() { Ok(()) } else { Err("unfinished capture".to_owned()) }
    }

    fn open_capture(&mut self) -> Result<(), String> {
        if self.captures == CAPTURES_MAX {
            return Err("too many captures".to_owned());
        }
        let index = self.captures;
        self.captures += 1;
        // An empty pair `()` captures the current position instead of text.
        if self.rest.first() == Some(&b')') {
            self.rest = &self.rest[1..];
            self.items.push(Item::CapturePosition(index));
        } else {
            self.items.push(Item::OpenCapture(index));
            self.open_captures.push(index);
        }
        Ok(())
    }

    fn parse_escape(&mut self) -> Result<(), String> {
        match self.next().ok_or("malformed pattern (ends with '%')")? {
            b'b' => {
                let pair = (self.next(), self.next());
                let (Some(open), Some(close)) = pair else {
                    return Err("malformed pattern (missing arguments to '%b')".to_owned());
                };
                self.items.push(Item::Balanced { open, close });
            }
            b'f' => {
                if self.next() != Some(b'[') {
                    return Err("missing '[' after '%f' in pattern".to_owned());
                }
                let set = self.parse_set()?;
                self.items.push(Item::Frontier(set));
            }
            digit @ b'0'..=b'9' => {
                let index = self.closed_capture_index(digit - b'0')?;
                self.items.push(Item::BackReference(index));
            }
            letter => self.push_repeated(ByteSet::escaped(letter)),
        }
        Ok(())
    }

    /// Returns the index of the capture that a back reference such as `%1` names. The capture must be
    /// closed already.
    fn closed_capture_index(&self, number: u8) -> Result<usize, String> {
        // Back references count from 1, so `%0` is invalid.
        match usize::from(number).checked_sub(1) {
            Some(index) if index < self.captures && !self.open_captures.contains(&index) => {
                Ok(index)
            }
            _ => Err(format!("invalid capture index %{number} in pattern")),
        }
    }

    /// Parses a character set such as `[^a-z%d]`. The caller has consumed the opening `[`.
    fn parse_set(&mut self) -> Result<ByteSet, String> {
        let is_complement = self.rest.first() == Some(&b'^');
        if is_complement {
            self.rest = &self.rest[1..];
        }
        let mut members = self.take_set_body().ok_or("malformed pattern (missing ']')")?;
        let mut set = ByteSet::NONE;
        loop {
            match members {
                [] => break,
                [b'%', letter, rest @ ..] => {
                    set = set.union(ByteSet::escaped(*letter));
                    members = rest;
                }
                [first, b'-', last, rest @ ..] => {
                    (*first..=*last).for_each(|member| set.insert(member));
                    members = rest;
                }
                [member, rest @ ..] => {
                    set.insert(*member);
                    members = rest;
                }
            }
        }
        Ok(if is_complement { set.complement() } else { set })
    }

    /// Consumes a character set up to its closing `]`, and returns the text between the brackets.
    /// Returns None if the `]` is missing.
    fn take_set_body(&mut self) -> Option<&[u8]> {
        let text = self.rest;
        let mut end = 0;
        loop {
            // Skip a member before looking for `]`, because the first member may be a literal `]`.
            let is_escape = *text.get(end)? == b'%';
            end += if is_escape { 2 } else { 1 };
            if *text.get(end)? == b']' {
                self.rest = &text[end + 1..];
                return Some(&text[..end]);
            }
        }
    }

    fn push_repeated(&mut self, set: ByteSet) {
        let repeat = match self.rest.first() {
            Some(b'?') => Repeat::Optional,
            Some(b'*') => Repeat::Greedy { min_bytes: 0 },
            Some(b'+') => Repeat::Greedy { min_bytes: 1 },
            Some(b'-') => Repeat::Lazy,
            _ => Repeat::Once,
        };
        if !matches!(repeat, Repeat::Once) {
            self.rest = &self.rest[1..];
        }
        self.items.push(Item::Bytes(set, repeat));
    }

    fn next(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }
}

/// Progress of a match: the next element of the pattern, and the next byte of the searched string.
#[derive(Clone, Copy)]
struct Cursor {
    item_index: usize,
    offset: usize,
}

impl Cursor {
    /// Returns the cursor for the pattern element after `item_index`, starting at `offset`.
    const fn after_item(item_index: usize, offset: usize) -> Self {
        Self { item_index: item_index + 1, offset }
    }
}

/// Backtracking point: a repetition that can match another number of bytes if the rest of the pattern
/// fails.
enum Fallback {
    /// A greedy repetition that ends at `end`, and can give back bytes down to `min_end`.
    Shorter { item_index: usize, min_end: usize, end: usize },
    /// A lazy repetition that ends at `end`, and can try to match one more byte.
    Longer { item_index: usize, end: usize },
}

/// State of one search for a pattern.
struct Matcher<'a> {
    pattern: &'a Pattern,
    subject: &'a [u8],
    captures: Vec<Capture>,
    fallbacks: Vec<Fallback>,
    steps_since_check: usize,
    check_interrupt: &'a dyn Fn() -> mlua::Result<()>,
}

impl Matcher<'_> {
    /// Returns the end of the match that starts at `start`, or None if the pattern does not match there.
    fn match_at(&mut self, start: usize) -> mlua::Result<Option<usize>> {
        self.fallbacks.clear();
        let mut cursor = Cursor { item_index: 0, offset: start };
        loop {
            self.count_steps(1)?;
            if cursor.item_index == self.pattern.items.len() {
                return Ok(Some(cursor.offset));
            }
            cursor = match self.match_item(cursor)? {
                Some(end) => Cursor::after_item(cursor.item_index, end),
                None => match self.backtrack()? {
                    Some(retry) => retry,
                    None => return Ok(None),
                },
            };
        }
    }

    /// Matches one element of the pattern. Returns the offset at which its match ends, or None if it
    /// does not match.
    fn match_item(&mut self, cursor: Cursor) -> mlua::Result<Option<usize>> {
        let Cursor { item_index, offset } = cursor;
        Ok(match &self.pattern.items[item_index] {
            Item::Bytes(set, repeat) => self.match_repeated(set, *repeat, cursor)?,
            Item::OpenCapture(index) => {
                self.captures[*index] = Capture::Bytes(offset, offset);
                Some(offset)
            }
            Item::CapturePosition(index) => {
                self.captures[*index] = Capture::Position(offset);
                Some(offset)
            }
            Item::CloseCapture(index) => {
                if let Capture::Bytes(_, end) = &mut self.captures[*index] {
                    *end = offset;
                }
                Some(offset)
            }
            Item::Balanced { open, close } => self.match_balanced(*open, *close, offset)?,
            Item::Frontier(set) => self.enters_set_at(set, offset).then_some(offset),
            Item::BackReference(index) => self.match_back_reference(*index, offset)?,
            Item::End => (offset == self.subject.len()).then_some(offset),
        })
    }

    /// Matches a repeated set of bytes, and returns the offset at which the match ends.
    fn match_repeated(
        &mut self,
        set: &ByteSet,
        repeat: Repeat,
        cursor: Cursor,
    ) -> mlua::Result<Option<usize>> {
        // Try the preferred length first, and record a fallback so that backtracking can try others.
        let Cursor { item_index, offset: start } = cursor;
        Ok(match repeat {
            Repeat::Once => self.is_in_set(set, start).then_some(start + 1),
            Repeat::Optional if self.is_in_set(set, start) => {
                let end = start + 1;
                self.fallbacks.push(Fallback::Shorter { item_index, min_end: start, end });
                Some(end)
            }
            Repeat::Optional => Some(start),
            Repeat::Greedy { min_bytes } => {
                let mut end = start;
                while self.is_in_set(set, end) {
                    self.count_steps(1)?;
                    end += 1;
                }
                let min_end = start + min_bytes;
                if end < min_end {
                    return Ok(None);
                }
                self.fallbacks.push(Fallback::Shorter { item_index, min_end, end });
                Some(end)
            }
            Repeat::Lazy => {
                self.fallbacks.push(Fallback::Longer { item_index, end: start });
                Some(start)
            }
        })
    }

    /// Changes the length of the latest repetition that has an untried length. Returns where matching
    /// continues, or None if all lengths were tried.
    fn backtrack(&mut self) -> mlua::Result<Option<Cursor>> {
        while let Some(fallback) = self.fallbacks.pop() {
            self.count_steps(1)?;
            match fallback {
                // A greedy repetition gives back one byte.
                Fallback::Shorter { item_index, min_end, end } => {
                    if end > min_end {
                        let end = end - 1;
                        self.fallbacks.push(Fallback::Shorter { item_index, min_end, end });
                        return Ok(Some(Cursor::after_item(item_index, end)));
                    }
                }
                // A lazy repetition takes one more byte.
                Fallback::Longer { item_index, end } => {
                    let Item::Bytes(set, _) = &self.pattern.items[item_index] else {
                        unreachable!("only sets of bytes are repeated")
                    };
                    if self.is_in_set(set, end) {
                        let end = end + 1;
                        self.fallbacks.push(Fallback::Longer { item_index, end });
                        return Ok(Some(Cursor::after_item(item_index, end)));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Matches text from `open` to the matching `close`, and returns the offset at which it ends.
    fn match_balanced(&mut self, open: u8, close: u8, start: usize) -> mlua::Result<Option<usize>> {
        if self.subject.get(start) != Some(&open) {
            return Ok(None);
        }
        // Scan for the closing byte that balances the opening one, as with nested parentheses.
        let mut depth = 1_usize;
        for offset in start + 1..self.subject.len() {
            self.count_steps(1)?;
            let byte = self.subject[offset];
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    let match_end = offset + 1;
                    return Ok(Some(match_end));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches the text of an earlier capture again, and returns the offset at which it ends.
    fn match_back_reference(
        &mut self,
        capture_index: usize,
        offset: usize,
    ) -> mlua::Result<Option<usize>> {
        let Capture::Bytes(start, end) = self.captures[capture_index] else { return Ok(None) };
        let captured = &self.subject[start..end];
        self.count_steps(captured.len() / BYTES_COMPARED_PER_STEP)?;
        Ok(self.subject[offset..].starts_with(captured).then_some(offset + captured.len()))
    }

    /// Returns true if the byte at `offset` is in the set and the byte before it is not.
    fn enters_set_at(&self, set: &ByteSet, offset: usize) -> bool {
        // As in Lua, the string counts as surrounded by zero bytes.
        let previous = if offset == 0 { 0 } else { self.subject[offset - 1] };
        let current = self.subject.get(offset).copied().unwrap_or(0);
        !set.contains(previous) && set.contains(current)
    }

    fn is_in_set(&self, set: &ByteSet, offset: usize) -> bool {
        self.subject.get(offset).is_some_and(|byte| set.contains(*byte))
    }

    /// Counts matching work, and checks every [`STEPS_PER_CHECK`] steps whether the script has to stop.
    fn count_steps(&mut self, steps: usize) -> mlua::Result<()> {
        self.steps_since_check += steps;
        if self.steps_since_check >= STEPS_PER_CHECK {
            self.steps_since_check = 0;
            (self.check_interrupt)()?;
        }
        Ok(())
    }
}
