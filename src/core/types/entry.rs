//! Types that all stores share: keys, versions, times to live, conditions, entries, pages,
//! transactions and changes.
//!
//! A [`Key`], [`Version`] or [`Ttl`] is checked when it is created, so it is always valid.

use std::fmt;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

use crate::core::types::clock::{UnixMillis, milliseconds_of};
use crate::core::types::error::{Error, Result};
use crate::core::types::hlc::HybridTime;
use crate::core::types::limits::{KEY_BYTES_MAX, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX, TTL_MS_MAX};
use crate::core::types::value::Value;

/// Largest wall time that fits into a [`StampVersion`].
const WALL_MAX: u64 = (1 << 48) - 1;
/// Largest incarnation (number of starts of a member) that fits into a [`StampVersion`].
const INCARNATION_MAX: u64 = (1 << 40) - 1;

// Positions of the big-endian fields within a `StampVersion`.
const WALL_BYTES: Range<usize> = 0..6;
const LOGICAL_BYTES: Range<usize> = 6..10;
const MEMBER_BYTES: Range<usize> = 10..18;
const INCARNATION_BYTES: Range<usize> = 18..23;

/// A key of an entry: UTF-8 text of 1 to [`KEY_BYTES_MAX`] bytes without a NUL byte.
///
/// Keys are ordered by their bytes. Clones share the text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Arc<str>);

impl Key {
    /// Creates a key.
    ///
    /// # Errors
    /// `INVALID` if the key is empty, too long or contains a NUL byte.
    pub fn new(key: &str) -> Result<Self> {
        Self::check(key)?;
        Ok(Self(key.into()))
    }

    /// Checks that [`Key::new`] would accept a key.
    pub(crate) fn check(key: &str) -> Result<()> {
        if key.is_empty() {
            return Err(Error::invalid("the key is empty"));
        }
        if key.len() > KEY_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the key has {} bytes, the limit is {KEY_BYTES_MAX}",
                key.len()
            ))
            .with_detail("limit", KEY_BYTES_MAX)
            .with_detail("actual", key.len()));
        }
        if let Some(position) = key.find('\0') {
            return Err(Error::invalid(format!("the key has a NUL byte at byte {position}")));
        }
        Ok(())
    }

    /// Creates a key from bytes.
    ///
    /// # Errors
    /// `INVALID` if the bytes are not UTF-8, or if [`Key::new`] rejects the text.
    pub fn from_bytes(key: &[u8]) -> Result<Self> {
        let text = std::str::from_utf8(key).map_err(|error| {
            Error::invalid(format!("the key is not UTF-8: bad byte at {}", error.valid_up_to()))
        })?;
        Self::new(text)
    }

    /// Returns the key as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// The version of an entry. It identifies the write that created the entry.
///
/// Programs compare versions and pass them back in conditions, but do not interpret them. The text
/// form depends on the store:
/// - `0` if the store has no versions
/// - `<epoch>-<revision>`: 16 hexadecimal digits and a decimal number
/// - `<wall time>-<logical time>-<member>-<incarnation>` in a CRDT store: 12, 8, 16 and 10
///   hexadecimal digits. Sorting the texts gives the order of the writes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Version {
    /// The placeholder version of every entry in a store that does not track versions.
    Unversioned,
    /// The version in a store that numbers its changes consecutively, such as a Raft store.
    Numbered {
        /// A random number that changes when the store is created or restored.
        ///
        /// A restored store can reuse revisions. The epoch keeps old and new versions distinct.
        epoch: u64,
        /// Sequence number of the change that wrote the entry.
        revision: u64,
    },
    /// The timestamp and author of a write to a CRDT store.
    Stamped(StampVersion),
}

/// The version of an entry in a CRDT store: the time of the write on a hybrid logical clock, and the
/// member that wrote. Versions are ordered by time, then by member.
///
/// A version also contains the member's incarnation, which counts how often the member has started.
/// The wall time is capped at 48 bits (the year 10889), and the incarnation at 40 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StampVersion([u8; 23]);

impl StampVersion {
    /// Returns a version from the end of time, which no write gets.
    pub(super) const fn reserved(number: u8) -> Self {
        let mut bytes = [u8::MAX; 23];
        bytes[22] = number;
        Self(bytes)
    }

    /// Creates the version of a write that `member` made at `time`, in its start number
    /// `incarnation`.
    #[must_use]
    pub fn new(time: HybridTime, member: u64, incarnation: u64) -> Self {
        let mut bytes = [0; 23];
        bytes[WALL_BYTES].copy_from_slice(&time.wall.0.min(WALL_MAX).to_be_bytes()[2..]);
        bytes[LOGICAL_BYTES].copy_from_slice(&time.logical.to_be_bytes());
        bytes[MEMBER_BYTES].copy_from_slice(&member.to_be_bytes());
        bytes[INCARNATION_BYTES]
            .copy_from_slice(&incarnation.min(INCARNATION_MAX).to_be_bytes()[3..]);
        Self(bytes)
    }

    /// Returns the time of the write.
    #[must_use]
    pub fn time(self) -> HybridTime {
        let logical = u32::from_be_bytes(self.0[LOGICAL_BYTES].try_into().expect("four bytes"));
        HybridTime { wall: UnixMillis(self.number(WALL_BYTES)), logical }
    }

    /// Returns the id of the member that made the write.
    #[must_use]
    pub fn member(self) -> u64 {
        self.number(MEMBER_BYTES)
    }

    /// Returns the writing member's incarnation: a counter that grows each time the member starts.
    #[must_use]
    pub fn incarnation(self) -> u64 {
        self.number(INCARNATION_BYTES)
    }

    /// Returns the big-endian number in a range of bytes.
    fn number(self, range: Range<usize>) -> u64 {
        self.0[range].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

impl Version {
    /// Position of a store that was never written, and so has no epoch yet. It precedes the first
    /// change of every epoch, and no entry has it.
    pub(crate) const BEGINNING: Self = Self::Numbered { epoch: 0, revision: 0 };

    /// Parses the text form of a version.
    ///
    /// # Errors
    /// `INVALID` if the text differs from the form that [`Version`] prints.
    pub fn parse(text: &str) -> Result<Self> {
        let parsed = match text.matches('-').count() {
            0 => (text == "0").then_some(Self::Unversioned),
            1 => Self::parse_numbered(text), // <epoch>-<revision>
            _ => Self::parse_stamped(text),  // <wall time>-<logical time>-<member>-<incarnation>
        };
        // Accept only the exact text that the version prints as.
        parsed.filter(|version| version.to_string() == text).ok_or_else(|| {
            Error::invalid(format!(
                "{text:?} is not a version; use the unchanged version of an entry"
            ))
        })
    }

    /// Returns true if this version comes from a store that numbers its changes.
    #[cfg(any(feature = "node", feature = "store"))]
    pub(crate) const fn is_numbered(self) -> bool {
        matches!(self, Self::Numbered { .. })
    }

    fn parse_numbered(text: &str) -> Option<Self> {
        let (epoch, revision) = text.split_once('-')?;
        Some(Self::Numbered {
            epoch: u64::from_str_radix(epoch, 16).ok()?,
            revision: revision.parse().ok()?,
        })
    }

    fn parse_stamped(text: &str) -> Option<Self> {
        let mut numbers = text.split('-').map(|digits| u64::from_str_radix(digits, 16).ok());
        let mut next = || numbers.next().flatten();
        let wall = UnixMillis(next()?);
        let logical = next()?.try_into().ok()?;
        let time = HybridTime { wall, logical };
        Some(Self::Stamped(StampVersion::new(time, next()?, next()?)))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unversioned => f.write_str("0"),
            Self::Numbered { epoch, revision } => write!(f, "{epoch:016x}-{revision}"),
            Self::Stamped(stamp) => {
                let HybridTime { wall, logical } = stamp.time();
                let (member, incarnation) = (stamp.member(), stamp.incarnation());
                write!(f, "{:012x}-{logical:08x}-{member:016x}-{incarnation:010x}", wall.0)
            }
        }
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A time to live, from 1 to [`TTL_MS_MAX`] milliseconds.
///
/// It counts from the write, unless it has a [deadline](Ttl::until).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl {
    /// Milliseconds, and the bit `KEPT`. A field for that bit would enlarge every write.
    ms: NonZeroU64,
    deadline: Option<NonZeroU64>,
}

const KEPT: u64 = 1 << 63;

impl fmt::Debug for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.deadline {
            Some(deadline) => write!(f, "Ttl({}, until {deadline})", self.as_ms()),
            None => write!(f, "Ttl({})", self.ms),
        }
    }
}

impl Ttl {
    /// Creates a time to live from seconds, rounded up to milliseconds. Returns None for 0, which
    /// means that the entry does not expire.
    ///
    /// # Errors
    /// `INVALID` if the number is negative, NaN or above the limit.
    pub fn from_seconds(seconds: f64) -> Result<Option<Self>> {
        if seconds.is_nan() || seconds < 0.0 {
            return Err(Error::invalid(format!(
                "the ttl must be 0 or a positive number of seconds, not {seconds}"
            )));
        }
        let is_too_long = seconds * 1_000.0 > TTL_MS_MAX as f64;
        if is_too_long {
            return Err(Self::too_long(&format!("{seconds} seconds")));
        }
        if seconds == 0.0 {
            return Ok(None);
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "checked above"
        )]
        let rounded_up_ms = milliseconds_of(seconds) as u64;
        // A tiny ttl must not become 0, which means that the entry never expires.
        Self::from_ms(rounded_up_ms.max(1))
    }

    /// Creates a time to live from milliseconds. Returns None for 0, which means that the entry does
    /// not expire.
    ///
    /// # Errors
    /// `INVALID` if the number is above the limit.
    pub fn from_ms(milliseconds: u64) -> Result<Option<Self>> {
        if milliseconds > TTL_MS_MAX {
            return Err(Self::too_long(&format!("{milliseconds} ms")));
        }
        Ok(NonZeroU64::new(milliseconds).map(|ms| Self { ms, deadline: None }))
    }

    /// Creates a time to live that ends at a time of day, however long the write takes.
    ///
    /// An entry lives for at least 1 ms and at most [`TTL_MS_MAX`], even if that passes the deadline
    /// or falls short of it. A store that knows no deadlines, such as a cluster with an older
    /// member, counts the time that is left at `now` from the write.
    #[must_use]
    pub fn until(deadline: UnixMillis, now: UnixMillis) -> Self {
        let at_least_one = |ms| NonZeroU64::new(ms).unwrap_or(NonZeroU64::MIN);
        let left_ms = deadline.0.saturating_sub(now.0).min(TTL_MS_MAX);
        Self { ms: at_least_one(left_ms), deadline: Some(at_least_one(deadline.0)) }
    }

    /// Returns the deadline that was passed to [`Ttl::until`], if any.
    #[must_use]
    pub fn deadline(self) -> Option<UnixMillis> {
        self.deadline.map(|ms| UnixMillis(ms.get()))
    }

    /// Returns the milliseconds that an entry lives if it is written at this time of day.
    pub(crate) fn ms_from(self, now: UnixMillis) -> u64 {
        self.deadline().map_or(self, |deadline| Self::until(deadline, now)).as_ms()
    }

    /// Replaces the deadline by one that is not [kept](Self::kept).
    pub(crate) fn with_deadline(self, deadline: Option<UnixMillis>) -> Self {
        let ms = NonZeroU64::new(self.as_ms()).expect("a time to live is positive");
        Self { ms, deadline: deadline.and_then(|it| NonZeroU64::new(it.0)) }
    }

    /// Marks the deadline as that of the entry which the put replaces, on the condition of its version.
    pub(crate) fn kept(self) -> Self {
        Self { ms: self.ms | KEPT, ..self }
    }

    pub(crate) const fn is_kept(self) -> bool {
        self.ms.get() & KEPT != 0
    }

    /// Returns the number of milliseconds.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.ms.get() & !KEPT
    }

    fn too_long(actual: &str) -> Error {
        let limit_seconds = TTL_MS_MAX / 1_000;
        Error::invalid(format!(
            "the ttl of {actual} is too long: the limit is 100 years, {limit_seconds} seconds"
        ))
        .with_detail("limit", i64::try_from(limit_seconds).unwrap_or(i64::MAX))
    }
}

/// The condition of a write. The write fails if the key is in another state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Condition {
    /// The write has no condition.
    #[default]
    None,
    /// The key must be absent. Otherwise the error is `ALREADY_EXISTS`.
    Absent,
    /// The key must have this version. The error is `NOT_FOUND` if the key is absent, and `CONFLICT`
    /// if it has another version.
    Version(Version),
}

/// The options of a put.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// Time to live. None means that the entry does not expire.
    pub ttl: Option<Ttl>,
    /// Condition for the current state of the key.
    pub condition: Condition,
}

/// An entry of a store. The value is a dynamic [`Value`], unless the caller has converted it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<V = Value> {
    /// The key.
    pub key: Key,
    /// The value.
    pub value: V,
    /// The version, which identifies the write that created the entry.
    pub version: Version,
    /// The time from which the entry counts as absent. None means that it does not expire.
    pub expires_at: Option<UnixMillis>,
}

#[cfg(feature = "serde")]
impl Entry {
    /// Converts the value of the entry to a Rust type.
    ///
    /// # Errors
    /// `INVALID` if the type does not accept the value. The message contains the key and the path
    /// within the value.
    pub fn typed<T: serde::de::DeserializeOwned>(self) -> Result<Entry<T>> {
        let Self { key, value, version, expires_at } = self;
        let value = crate::core::types::value::from_value(&value)
            .map_err(|error| error.context(format_args!("the entry {key:?}")))?;
        Ok(Entry { key, value, version, expires_at })
    }
}

/// The arguments of a `list`.
///
/// Prefix and cursor are bytes, because a prefix can end within a character.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListQuery {
    /// The page contains only keys that start with these bytes.
    pub prefix: Vec<u8>,
    /// The page contains only keys after this one, which need not exist. Empty means that the page
    /// starts at the first key.
    pub after: Vec<u8>,
    /// Maximum number of items, from 1 to [`PAGE_ITEMS_MAX`].
    limit: usize,
    /// Memory of the decoded entries at which the page ends, in bytes. It applies only within this process.
    pub(crate) memory_max: Option<usize>,
    pub(crate) omits_values: bool,
}

impl ListQuery {
    /// Creates a query for the first page of all keys, with the default limit.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            prefix: Vec::new(),
            after: Vec::new(),
            limit: PAGE_ITEMS_DEFAULT,
            memory_max: None,
            omits_values: false,
        }
    }

    /// Restricts the query to keys with a prefix. The prefix has no wildcards.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<Vec<u8>>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Restricts the query to keys after a cursor. Pass [`Page::cursor`] to get the next page.
    #[must_use]
    pub fn after(mut self, cursor: impl Into<Vec<u8>>) -> Self {
        self.after = cursor.into();
        self
    }

    /// Sets the maximum number of items. 0 means the default, and a number above
    /// [`PAGE_ITEMS_MAX`] counts as that limit.
    #[must_use]
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = if limit == 0 { PAGE_ITEMS_DEFAULT } else { limit.min(PAGE_ITEMS_MAX) };
        self
    }

    /// Lets the store return `true` in place of each value, for a caller that needs only the keys.
    #[doc(hidden)]
    #[must_use]
    pub fn without_values(self) -> Self {
        Self { omits_values: true, ..self }
    }

    /// Returns the maximum number of items on the page.
    #[must_use]
    pub const fn items_max(&self) -> usize {
        self.limit
    }
}

impl Default for ListQuery {
    fn default() -> Self {
        Self::new()
    }
}

/// The result of a `list`: entries in the order of their keys, all read at the same time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The entries.
    pub items: Vec<Entry>,
    /// The key of the last item, or an empty string. Pass it to [`ListQuery::after()`] to get the next
    /// page.
    pub cursor: String,
    /// Whether more entries follow this page. This can be true even if the page is not full.
    pub has_more: bool,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Writes an entry.
    Put {
        /// The key.
        key: Key,
        /// The value.
        value: Value,
        /// Time to live and condition.
        options: PutOptions,
    },
    /// Deletes an entry.
    Delete {
        /// The key.
        key: Key,
        /// The required version. None deletes any version, and succeeds if the key is absent.
        if_version: Option<Version>,
    },
    /// Checks a condition without changing the key.
    Check {
        /// The key.
        key: Key,
        /// The state that the key must have: [`Condition::Absent`] or [`Condition::Version`].
        condition: Condition,
    },
}

impl Operation {
    /// Returns the key that the operation uses.
    #[must_use]
    pub const fn key(&self) -> &Key {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } | Self::Check { key, .. } => key,
        }
    }

    /// Returns the precondition that the key must meet for the operation to succeed.
    #[must_use]
    pub fn condition(&self) -> Condition {
        match self {
            Self::Put { options, .. } => options.condition,
            Self::Delete { if_version, .. } => {
                if_version.map_or(Condition::None, Condition::Version)
            }
            Self::Check { condition, .. } => *condition,
        }
    }
}

/// The result of one operation in a successful transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationResult {
    /// A put wrote this entry.
    Put(Entry),
    /// A delete found an entry (`true`) or not (`false`).
    Deleted(bool),
    /// A check found the key in the required state.
    Checked,
}

/// The kind of a change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventKind {
    /// A put wrote the key.
    Put,
    /// A delete removed the key.
    Delete,
    /// The entry expired, and the store removed it.
    Expire,
}

impl EventKind {
    /// Returns `put`, `delete` or `expire`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Expire => "expire",
        }
    }
}

/// A change to one key that a watch returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The kind of the change.
    pub kind: EventKind,
    /// The key that changed.
    pub key: Key,
    /// The new entry after a put. None after a delete or expiry.
    pub entry: Option<Entry>,
}

/// All changes of one revision to the keys that a watch observes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Version of the store after these changes. A new watch can resume from this version.
    pub revision: Version,
    /// The changes in order.
    pub events: Vec<Event>,
}

/// What the caller of a store does with an entry that it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadPurpose {
    /// It only returns the value. In an SQL row, a number with too many digits becomes the nearest float.
    Get,
    /// It writes the value back, so the read fails if that would change what another program has stored.
    Update,
}

/// Entry or page, with the position at which the store has read it.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Read<T> {
    /// Entry or page.
    pub found: T,
    /// Version of the last change that the read has seen. A watch after it misses no change.
    ///
    /// None in a store without watches.
    pub position: Option<Version>,
}

impl<T> Read<T> {
    /// Creates the read of a store. One without watches has no position.
    pub const fn new(found: T, position: Option<Version>) -> Self {
        Self { found, position }
    }
}

impl Read<Option<Entry>> {
    /// Returns the read of a present entry, or `NOT_FOUND` with the position in `details.position`.
    #[cfg(any(feature = "grpc", feature = "lua-api"))]
    pub(crate) fn into_present(self, key: &str) -> Result<Read<Entry>> {
        match (self.found, self.position) {
            (Some(found), position) => Ok(Read { found, position }),
            (None, None) => Err(Error::absent(key)),
            (None, Some(at)) => Err(Error::absent(key).with_detail("position", at.to_string())),
        }
    }
}

#[cfg(feature = "store")]
impl Page {
    /// Appends an entry, and moves the cursor to its key.
    pub(crate) fn push(&mut self, entry: Entry) {
        entry.key.as_str().clone_into(&mut self.cursor);
        self.items.push(entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_keys_are_rejected() {
        let longest = "k".repeat(KEY_BYTES_MAX);
        for good in ["k", "a/b c", "é", "\u{1}", &longest] {
            assert_eq!(Key::from_bytes(good.as_bytes()).expect("good").as_str(), good);
        }
        let too_long = "k".repeat(KEY_BYTES_MAX + 1);
        for bad in [&b""[..], b"a\0b", b"\xff", too_long.as_bytes()] {
            assert!(Key::from_bytes(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn versions_parse_only_as_printed() {
        let version = Version::Numbered { epoch: 0xabc, revision: 7 };
        assert_eq!(version.to_string(), "0000000000000abc-7");

        let time = HybridTime { wall: UnixMillis(1_700_000_000_000), logical: 2 };
        let member = 0xa1;
        let incarnation = 3;
        let stamp = StampVersion::new(time, member, incarnation);
        assert_eq!(stamp.time(), time);
        assert_eq!(stamp.member(), member);
        assert_eq!(stamp.incarnation(), incarnation);
        let stamped = Version::Stamped(stamp);
        assert_eq!(stamped.to_string(), "018bcfe56800-00000002-00000000000000a1-0000000003");

        // A version has only 48 bits for the wall time and 40 bits for the incarnation. Larger numbers
        // are reduced to the largest possible ones.
        let time = HybridTime { wall: UnixMillis(u64::MAX), logical: u32::MAX };
        let last = Version::Stamped(StampVersion::new(time, u64::MAX, u64::MAX));
        assert_eq!(last.to_string(), "ffffffffffff-ffffffff-ffffffffffffffff-ffffffffff");

        for good in [version, Version::Unversioned, stamped, last] {
            assert_eq!(Version::parse(&good.to_string()), Ok(good));
        }
        for (bad, problem) in [
            ("", "empty"),
            ("1", "only one number"),
            ("abc-7", "too few digits"),
            ("0000000000000ABC-7", "upper case"),
            ("0000000000000abc-07", "a leading zero"),
            ("x-1", "not hexadecimal"),
            ("0000000000000abc-+7", "a sign"),
            ("0000000000000abc-99999999999999999999", "more than 64 bits"),
            ("018bcfe56800-00000002-00000000000000a1", "only three numbers"),
            ("018bcfe56800-00000002-00000000000000a1-3", "too few digits"),
            ("018bcfe56800-00000002-00000000000000A1-0000000003", "upper case"),
            ("018bcfe56800-100000002-00000000000000a1-0000000003", "too many digits"),
            ("1018bcfe56800-00000002-00000000000000a1-0000000003", "too many digits"),
            ("018bcfe56800-00000002-00000000000000a1-10000000003", "too many digits"),
            ("018bcfe56800-00000002-00000000000000a1-0000000003-0", "five numbers"),
            ("0018bcfe56800-00000002-00000000000000a1-0000000003", "a leading zero"),
        ] {
            assert!(Version::parse(bad).is_err(), "{problem}: {bad:?}");
        }
    }

    #[test]
    fn timestamp_versions_sort_like_their_texts_and_have_24_bytes() {
        let numbers = [0, 1, 9, 10, 0xff, 0x100, 0x00ff_ffff];
        let mut stamps = Vec::new();
        for wall in numbers {
            for member in numbers {
                for logical in [0, 7] {
                    let time = HybridTime { wall: UnixMillis(wall), logical };
                    let incarnation = wall ^ member; // Any number that varies will do.
                    stamps.push(StampVersion::new(time, member, incarnation));
                }
            }
        }
        let key = |stamp: &StampVersion| (stamp.time(), stamp.member(), stamp.incarnation());
        let text = |stamp: &StampVersion| Version::Stamped(*stamp).to_string();
        for (a, b) in stamps.iter().flat_map(|a| stamps.iter().map(move |b| (a, b))) {
            assert_eq!(a.cmp(b), key(a).cmp(&key(b)));
            assert_eq!(a.cmp(b), text(a).cmp(&text(b)));
        }
        assert_eq!(size_of::<Version>(), 24);
    }

    #[test]
    fn ttl_in_seconds_is_rounded_up_to_milliseconds() {
        for (seconds, ms) in [
            (0.0, None),
            (-0.0, None),
            (1.0, Some(1_000)),
            (0.3, Some(300)),
            (1e-9, Some(1)),
            (0.0015, Some(2)),
            (2_175_889_505.241, Some(2_175_889_505_241)),
            (3_155_760_000.0, Some(TTL_MS_MAX)),
        ] {
            let ttl = Ttl::from_seconds(seconds).expect("in range");
            assert_eq!(ttl.map(Ttl::as_ms), ms, "{seconds}");
        }
        for bad in [-1.0, f64::NAN, f64::INFINITY, 3_155_760_000.001] {
            assert!(Ttl::from_seconds(bad).is_err(), "{bad}");
        }
    }
}
