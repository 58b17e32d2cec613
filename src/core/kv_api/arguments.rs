//! Arguments of the `KV` API: options of a put, and the query, limit and cursor of a list.
//!
//! Error messages use the names of the API: `expirationTtl`, `limit`, `cursor`.

use std::fmt;

use bytes::Bytes;

use crate::core::types::clock::{UnixMillis, milliseconds_of};
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::{KV_PAGE_KEYS_DEFAULT, KV_PAGE_KEYS_MAX};

/// First character of the text of every [`Cursor`].
const CURSOR_PREFIX: &str = "k";

/// Options of a put.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PutOptions {
    /// Time at which the entry expires; default never.
    pub expiry: Expiry,
    /// Metadata of the entry, as JSON text.
    pub metadata: Option<String>,
}

/// Time at which an entry expires: a point in time, or a number of seconds after the write.
///
/// The number of seconds is finite and not negative.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Expiry(Kind);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Kind {
    #[default]
    Never,
    /// Expires at this Unix time in seconds.
    At(f64),
    /// Expires this many seconds after the write.
    After(f64),
}

impl Expiry {
    /// The entry never expires.
    pub const NEVER: Self = Self(Kind::Never);

    /// Returns an expiry at a Unix time in seconds, like `expiration` in the `KV` API.
    ///
    /// # Errors
    /// `INVALID` if the number is negative or not finite.
    pub fn at_unix(seconds: f64) -> Result<Self> {
        check_seconds("expiration", seconds).map(|()| Self(Kind::At(seconds)))
    }

    /// Returns an expiry a number of seconds after the write, like `expirationTtl` in the `KV` API.
    ///
    /// # Errors
    /// `INVALID` if the number is negative or not finite.
    pub fn after(seconds: f64) -> Result<Self> {
        check_seconds("expirationTtl", seconds).map(|()| Self(Kind::After(seconds)))
    }

    /// Returns the expiry for the options `expiration` and `expirationTtl` of the `KV` API. If both
    /// are given, `expirationTtl` wins, as in Cloudflare's API.
    ///
    /// # Errors
    /// `INVALID` if one of them is negative or not finite, even if the other one wins.
    pub fn of(expiration: Option<f64>, expiration_ttl: Option<f64>) -> Result<Self> {
        let at = expiration.map(Self::at_unix).transpose()?;
        let after = expiration_ttl.map(Self::after).transpose()?;
        Ok(after.or(at).unwrap_or_default())
    }

    /// Returns true if an entry that is written at `now` would already be expired.
    ///
    /// This uses the exact time. The stored expiration is rounded up to whole seconds, and would hide a recent expiry.
    pub(super) fn is_past(self, now: UnixMillis) -> bool {
        match self.0 {
            Kind::Never => false,
            Kind::At(seconds) => seconds <= now.as_seconds(),
            Kind::After(seconds) => seconds == 0.0,
        }
    }

    /// Returns the expiration of an entry that is written at `now`, in whole Unix seconds, rounded
    /// up. Returns None if the entry never expires.
    pub(super) fn expiration(self, now: UnixMillis) -> Option<i64> {
        match self.0 {
            Kind::Never => None,
            Kind::At(seconds) => Some(round_up(seconds)),
            Kind::After(seconds) => {
                // Even a tiny TTL lasts 1 ms, so that the entry expires after `now`.
                let ttl_ms = round_up(milliseconds_of(seconds)).max(1).unsigned_abs();
                let deadline_seconds = now.after(ttl_ms).0.div_ceil(1_000);
                Some(i64::try_from(deadline_seconds).unwrap_or(i64::MAX))
            }
        }
    }
}

/// Rounds a float up to an integer, saturating at `i64::MAX`.
#[expect(clippy::cast_possible_truncation, reason = "a cast of a float saturates")]
fn round_up(float: f64) -> i64 {
    float.ceil() as i64
}

/// Returns an error if a number of seconds is negative or not finite. `name` is the option.
fn check_seconds(name: &str, seconds: f64) -> Result<()> {
    if seconds.is_finite() && seconds >= 0.0 {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "{name} must be 0 or a positive, finite number of seconds, not {seconds}"
    )))
}

/// Query for a page of entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// Prefix of the keys. No character in it has a special meaning.
    pub prefix: Bytes,
    /// Position at which the page starts, or None for the first page.
    pub cursor: Option<Cursor>,
    limit: usize,
}

impl Query {
    /// Returns a query for the first page of all entries.
    #[must_use]
    pub const fn new() -> Self {
        Self { prefix: Bytes::new(), cursor: None, limit: KV_PAGE_KEYS_DEFAULT }
    }

    /// Limits the query to keys that start with these bytes.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Continues at the cursor of an earlier page. None starts at the first page.
    #[must_use]
    pub fn cursor(mut self, cursor: Option<Cursor>) -> Self {
        self.cursor = cursor;
        self
    }

    /// Sets the maximum number of keys on the page. Values over [`KV_PAGE_KEYS_MAX`] count as
    /// [`KV_PAGE_KEYS_MAX`].
    ///
    /// # Errors
    /// `INVALID` if the limit is not a positive whole number.
    pub fn limit(mut self, limit: f64) -> Result<Self> {
        let is_whole = limit.fract() == 0.0 || limit == f64::INFINITY;
        if !is_whole || limit < 1.0 {
            return Err(Error::invalid(format!(
                "limit must be a positive whole number, not {limit}"
            )));
        }
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked")]
        let limit = limit.min(KV_PAGE_KEYS_MAX as f64) as usize;
        self.limit = limit;
        Ok(self)
    }

    /// Returns the maximum number of keys on the page.
    #[must_use]
    pub const fn keys_max(&self) -> usize {
        self.limit
    }
}

impl Default for Query {
    fn default() -> Self {
        Self::new()
    }
}

/// Position in a list of entries: after a key, which may have been deleted since.
///
/// As text, a cursor is the letter `k` followed by the key in hexadecimal. The letter keeps the cursor of the empty
/// key apart from the empty text, which means the first page.
#[derive(Clone, PartialEq, Eq)]
pub struct Cursor(Bytes);

impl Cursor {
    /// Returns the position after a key.
    #[must_use]
    pub fn after(name: &Bytes) -> Self {
        Self(name.clone())
    }

    /// Parses the text of a cursor. Returns None for the empty text, which means the first page.
    ///
    /// # Errors
    /// `INVALID` if the text is not from a cursor.
    pub fn parse(text: &[u8]) -> Result<Option<Self>> {
        if text.is_empty() {
            return Ok(None);
        }
        match text.strip_prefix(CURSOR_PREFIX.as_bytes()).and_then(from_hex) {
            Some(name) => Ok(Some(Self(name.into()))),
            None => Err(Error::invalid(
                "cursor was not returned by list: pass it on unchanged, or leave it out",
            )),
        }
    }

    pub(super) fn name(&self) -> Bytes {
        self.0.clone()
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(CURSOR_PREFIX)?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Parses an even number of lowercase hexadecimal digits. Returns None for any other text.
fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let (pairs, rest) = digits.as_chunks::<2>();
    if !rest.is_empty() {
        return None;
    }
    pairs.iter().map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expirations_are_whole_seconds_rounded_up() {
        const NOW: UnixMillis = UnixMillis(1_000_400);
        // A huge TTL saturates at `i64::MAX` milliseconds after `NOW`.
        const SATURATED_EXPIRATION_SECONDS: i64 = 9_223_372_036_855_777;
        let at = |seconds| Expiry::at_unix(seconds).expect("a valid time");
        let after = |seconds| Expiry::after(seconds).expect("a valid duration");
        for (expiry, expected) in [
            (Expiry::NEVER, None),
            (at(1_001.0), Some(1_001)),
            (at(1_000.5), Some(1_001)),
            (at(1e300), Some(i64::MAX)),
            (after(10.0), Some(1_011)),
            (after(0.6), Some(1_001)),
            (after(0.601), Some(1_002)),
            (after(1e-9), Some(1_001)),
            (after(1e300), Some(SATURATED_EXPIRATION_SECONDS)),
        ] {
            assert!(!expiry.is_past(NOW), "{expiry:?}");
            assert_eq!(expiry.expiration(NOW), expected, "{expiry:?}");
        }
        for expiry in [at(1_000.4), at(1_000.2), at(0.0), after(0.0), after(-0.0)] {
            assert!(expiry.is_past(NOW), "{expiry:?}");
        }
    }

    #[test]
    fn invalid_expirations_are_rejected_with_the_name_of_the_option() {
        for bad in [-1.0, -1e-9, f64::NAN, f64::INFINITY] {
            let error = Expiry::at_unix(bad).unwrap_err();
            assert!(error.message().starts_with("expiration must"), "{error}");
            let error = Expiry::of(Some(1.0), Some(bad)).unwrap_err();
            assert!(error.message().starts_with("expirationTtl must"), "{error}");
        }
    }

    #[test]
    fn ttl_wins_over_expiration() {
        let both = Expiry::of(Some(5.0), Some(7.0)).expect("both are valid");
        assert_eq!(both, Expiry::after(7.0).expect("a valid duration"));
    }

    #[test]
    fn limits_are_positive_whole_numbers() {
        let limit = |limit| Query::new().limit(limit).map(|query| query.keys_max());
        for (given, expected) in
            [(1.0, 1), (10_000.0, 10_000), (10_001.0, 10_000), (f64::INFINITY, 10_000)]
        {
            assert_eq!(limit(given), Ok(expected));
        }
        for bad in [0.0, -0.0, -1.0, 1.5, 0.5, f64::NAN, f64::NEG_INFINITY] {
            assert!(limit(bad).is_err(), "{bad}");
        }
        assert_eq!(Query::new().keys_max(), KV_PAGE_KEYS_DEFAULT);
    }

    #[test]
    fn cursors_survive_their_text() {
        for name in [&b""[..], b"a", b"\0\xff", "\u{e9}".as_bytes()] {
            let cursor = Cursor::after(&Bytes::copy_from_slice(name));
            assert_eq!(Cursor::parse(cursor.to_string().as_bytes()), Ok(Some(cursor)));
        }
        assert_eq!(Cursor::parse(b""), Ok(None));
        for bad in ["x", "61", "k6", "kzz", "k6A", "k 6"] {
            assert!(Cursor::parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
