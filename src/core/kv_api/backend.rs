//! Interface between [`Namespaces`](super::Namespaces) and the storage of their entries.
//!
//! [`Backend`] lists the rules that every implementation follows.
//!
//! The methods return boxed futures, so that the trait can be used as an object without a further
//! crate and without an async runtime. A backend that never waits returns [`ready`].

use std::pin::Pin;

use bytes::Bytes;

use crate::core::types::clock::UnixMillis;
use crate::core::types::error::Result;

/// Future that a method of a [`Backend`] returns.
pub type BackendFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// Storage for the entries of namespaces.
///
/// Every implementation follows these rules:
/// 1. Two namespaces, or two keys, are the same only if all their bytes are equal.
/// 2. A write replaces the whole record or nothing, and returns when it is done.
/// 3. A scan returns rows in the bytewise order of their keys, each key once, and only keys after
///    `after`. It may return fewer rows than requested, or none, if [`Batch::more_after`] says
///    where to continue.
/// 4. Reads and scans return all records that have not expired. They may also return expired ones,
///    which the caller skips.
/// 5. An error of a write has an outcome, unless nothing was written.
pub trait Backend: Send + Sync {
    /// Returns the record of a key, or None if the key is absent. The record may have expired.
    fn read<'a>(
        &'a self,
        namespace: &'a [u8],
        key: &'a [u8],
        now: UnixMillis,
    ) -> BackendFuture<'a, Option<Record>>;

    /// Writes a record, and replaces an existing one. The caller never passes an expired record.
    fn write<'a>(
        &'a self,
        namespace: &'a [u8],
        key: &'a [u8],
        record: Record,
        now: UnixMillis,
    ) -> BackendFuture<'a, ()>;

    /// Removes the record of a key. Does nothing if the key is absent.
    fn remove<'a>(&'a self, namespace: &'a [u8], key: &'a [u8]) -> BackendFuture<'a, ()>;

    /// Returns a batch of entries from the start of a key range, without their values.
    fn scan<'a>(
        &'a self,
        namespace: &'a [u8],
        range: &'a Range,
        now: UnixMillis,
    ) -> BackendFuture<'a, Batch>;

    /// Finishes pending operations and releases resources.
    fn close(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }
}

/// Entry as a backend stores it, without its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Value, byte for byte as it was written.
    pub value: Bytes,
    /// Metadata, normally JSON text. It is not validated, because other programs may write records too.
    pub metadata: Option<Bytes>,
    /// Unix time in seconds at which the record expires, or None if it never expires.
    pub expiration: Option<i64>,
}

/// One result of a scan: a key with its metadata and expiration, but without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Key of the entry.
    pub name: Bytes,
    /// Metadata of the entry, normally JSON text.
    pub metadata: Option<Bytes>,
    /// Unix time in seconds at which the entry expires, or None if it never expires.
    pub expiration: Option<i64>,
}

/// Range of keys to scan.
#[derive(Clone, Debug)]
pub struct Range {
    /// Prefix of the keys. No character in it has a special meaning.
    pub prefix: Bytes,
    /// Key after which the range starts, or None to start at the prefix. The key need not exist,
    /// and need not start with the prefix.
    pub after: Option<Bytes>,
    /// Maximum number of rows to return.
    pub rows_max: usize,
}

impl Range {
    /// Returns true if the range contains the key.
    #[must_use]
    pub fn contains(&self, name: &[u8]) -> bool {
        name.starts_with(&self.prefix) && self.after.as_ref().is_none_or(|after| name > after)
    }
}

/// Rows from one scan of a range.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Rows, in the bytewise order of their keys.
    pub rows: Vec<Row>,
    /// Key after which the next scan continues, or None at the end of the range.
    pub more_after: Option<Bytes>,
}

/// Returns true if an entry with this expiration, in Unix seconds, is present at `now`.
#[must_use]
pub fn is_present(expiration: Option<i64>, now: UnixMillis) -> bool {
    let now_seconds = i64::try_from(now.0 / 1_000).unwrap_or(i64::MAX);
    expiration.is_none_or(|expiration| now_seconds < expiration)
}

/// Returns a future with a result that is already known, for backends that never wait.
pub fn ready<'a, T: Send + 'a>(answer: Result<T>) -> BackendFuture<'a, T> {
    Box::pin(std::future::ready(answer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_absent_once_its_expiration_is_reached() {
        for (expiration_seconds, now_ms, expected) in [
            (None, u64::MAX, true),
            (Some(10), 9_999, true),
            (Some(10), 10_000, false),
            (Some(0), 0, false),
            (Some(-5), 0, false),
            (Some(i64::MAX), 4_000_000_000_000, true),
        ] {
            let present = is_present(expiration_seconds, UnixMillis(now_ms));
            assert_eq!(present, expected, "{expiration_seconds:?} {now_ms}");
        }
    }
}
