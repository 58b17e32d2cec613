//! Keeps the namespaces of the Lua `KV` API in a store of the engine.
//!
//! A namespace maps keys to *records*: bytes with optional JSON metadata and an expiration. Each
//! record is one entry of the store:
//!
//! | | in the store |
//! |---|---|
//! | key | the namespace in hexadecimal, `/`, the key |
//! | value | the table `{bytes, metadata? or metadata_json?, expiration?}` |
//! | time to live | the time until the expiration |
//!
//! The hexadecimal form contains no `/`, so keys of different namespaces never collide, and a
//! prefix listing returns one namespace in key order. The expiration is part of the value because
//! the store computes its deadline with its own clock, and the caller must get back the exact
//! second.
//!
//! The limits of the store apply to the encoded key and value. If another program writes other
//! values to the store, `list` returns their keys and `get` returns an error.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use super::StoreHandle;
use crate::adapters::json;
use crate::core::kv_api::{Backend, BackendFuture, Batch, Range, Record, Row};
use crate::core::types::clock::UnixMillis;
use crate::core::types::entry::{Entry, Key, ListQuery, Page, Ttl};
use crate::core::types::error::{Error, Result};
use crate::core::types::value::{Table, Value};

// Fields of the table that holds a record.
const BYTES_FIELD: &str = "bytes";
const METADATA_FIELD: &str = "metadata";
/// Name of the field that holds a record's metadata as unparsed JSON text.
///
/// The field is used only for JSON that the store's values cannot represent exactly, such as a
/// null.
const METADATA_TEXT_FIELD: &str = "metadata_json";
const EXPIRATION_FIELD: &str = "expiration";

/// Phrase that explains in a "key too long" error why the namespace counts towards the key's
/// length.
const STORE_KEY_EXPLANATION: &str =
    "the key as a store keeps it (the namespace in hexadecimal digits, '/', the key)";

/// Storage backend for the Lua `KV` API. It keeps all namespaces in one store.
pub struct StoreBackend {
    /// Function that provides a handle to the underlying store. It is called once per operation.
    acquire_handle: Box<dyn Fn() -> HandleFuture + Send + Sync>,
}

/// Future that acquires a store handle.
pub type HandleFuture = Pin<Box<dyn Future<Output = Result<StoreHandle>> + Send>>;

impl StoreBackend {
    /// Creates a backend that keeps its data in the given store.
    #[must_use]
    pub fn new(handle: StoreHandle) -> Arc<Self> {
        Self::lazy(move || Box::pin(std::future::ready(Ok(handle.clone()))))
    }

    /// Creates a backend for the Lua `KV` API that opens its underlying key-value store only when
    /// needed.
    ///
    /// Each `KV` operation calls `acquire_handle` to get access to that store.
    #[must_use]
    pub fn lazy(acquire_handle: impl Fn() -> HandleFuture + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { acquire_handle: Box::new(acquire_handle) })
    }

    async fn store(&self) -> Result<StoreHandle> {
        (self.acquire_handle)().await
    }

    /// Writes a record to the store, with a time to live if the record expires.
    async fn write_record(
        &self,
        namespace: &[u8],
        key: &[u8],
        record: Record,
        now: UnixMillis,
    ) -> Result<()> {
        let store_key = to_store_key(namespace, key)?;
        let ttl = match record.expiration {
            Some(expiration) => ttl_until(expiration, now)?,
            None => None,
        };
        self.store().await?.set(&store_key, record_to_table(record)?, ttl).await
    }

    /// Lists one page of the keys in a namespace.
    ///
    /// The keys start with `range.prefix`. If `range.after` is set, the page begins after that key.
    async fn scan_page(&self, namespace: &[u8], range: &Range) -> Result<Batch> {
        // All namespaces share one store, in which each key is prefixed with its namespace. Turn
        // the range into a query for those prefixed keys.
        let key_prefix = namespace_prefix(namespace);
        let prefixed = |key: &[u8]| [key_prefix.as_bytes(), key].concat();
        let mut query = ListQuery::new().prefix(prefixed(&range.prefix)).limit(range.rows_max);
        if let Some(after) = &range.after {
            query = query.after(prefixed(after));
        }

        let page = self.store().await?.list(&query).await?;
        Ok(page_to_batch(&key_prefix, &page))
    }
}

impl Backend for StoreBackend {
    fn read<'a>(
        &'a self,
        namespace: &'a [u8],
        key: &'a [u8],
        _: UnixMillis,
    ) -> BackendFuture<'a, Option<Record>> {
        // The time is not needed, because the store has its own clock.
        Box::pin(async move {
            let key = to_store_key(namespace, key)?;
            let entry = self.store().await?.entry(&key).await?;
            entry.map(|entry| entry_to_record(&entry)).transpose()
        })
    }

    fn write<'a>(
        &'a self,
        namespace: &'a [u8],
        key: &'a [u8],
        record: Record,
        now: UnixMillis,
    ) -> BackendFuture<'a, ()> {
        Box::pin(self.write_record(namespace, key, record, now))
    }

    fn remove<'a>(&'a self, namespace: &'a [u8], key: &'a [u8]) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            let key = to_store_key(namespace, key)?;
            self.store().await?.delete(&key, None).await.map(drop)
        })
    }

    fn scan<'a>(
        &'a self,
        namespace: &'a [u8],
        range: &'a Range,
        _: UnixMillis,
    ) -> BackendFuture<'a, Batch> {
        Box::pin(self.scan_page(namespace, range))
    }
}

/// Returns the prefix of all store keys that belong to a namespace.
fn namespace_prefix(namespace: &[u8]) -> String {
    let digits: String = namespace.iter().map(|byte| format!("{byte:02x}")).collect();
    digits + "/"
}

/// Joins a namespace and a key into one key for the store. Returns an error if the result is not a
/// valid store key.
fn to_store_key(namespace: &[u8], key: &[u8]) -> Result<String> {
    // All namespaces share one store, so we prefix the key with its namespace.
    let store_key = namespace_prefix(namespace) + key_as_text(key)?;

    // The prefix counts toward the store's limit on key length. A user only knows the key without
    // the prefix, so the error explains what was measured.
    Key::new(&store_key).map_err(|error| error.context(STORE_KEY_EXPLANATION))?;
    Ok(store_key)
}

/// Converts a key from a Lua script to text. Fails if the key is not UTF-8 or contains a NUL byte.
fn key_as_text(key: &[u8]) -> Result<&str> {
    // Lua scripts group their keys into namespaces, and we keep all namespaces in one key-value
    // store. A script may pass any bytes as a key, but the store only accepts UTF-8 without NUL
    // bytes.
    let text = std::str::from_utf8(key).map_err(|error| {
        let at = error.valid_up_to();
        Error::invalid(format!(
            "the key is not UTF-8 (bad byte at {at}), but the namespaces are kept in a store, \
             whose keys must be UTF-8"
        ))
    })?;
    if let Some(at) = text.find('\0') {
        return Err(Error::invalid(format!(
            "the key has a NUL byte at byte {at}, but the namespaces are kept in a store, \
             whose keys can't contain one"
        )));
    }
    Ok(text)
}

/// Converts an expiration time (seconds since 1970) to a time to live from `now`, of at least 1 ms.
///
/// The result is never None. It is an `Option` because the store's `set` method takes one.
fn ttl_until(expiration: i64, now: UnixMillis) -> Result<Option<Ttl>> {
    let expiration_ms = u64::try_from(expiration).unwrap_or(0).saturating_mul(1_000);
    Ttl::from_ms(expiration_ms.saturating_sub(now.0).max(1))
}

/// Packs a Lua script's record (value, metadata and expiration) into one table, which the store can
/// hold as a single value.
fn record_to_table(record: Record) -> Result<Value> {
    let mut table = Table::new();
    table.insert(BYTES_FIELD, record.value);

    // The metadata is JSON. We prefer to store it parsed, so that other programs can read its
    // fields. If parsing would lose information, such as a null, we store the original text.
    if let Some(json_bytes) = record.metadata {
        match parse_if_lossless(&json_bytes).map_err(|error| error.context("metadata"))? {
            Some(parsed) => table.insert(METADATA_FIELD, parsed),
            None => table.insert(METADATA_TEXT_FIELD, json_bytes),
        }
    }

    if let Some(expiration) = record.expiration {
        table.insert(EXPIRATION_FIELD, expiration);
    }
    Ok(table.into())
}

/// Parses JSON, or returns None if a [`Value`] can't represent it exactly. Fails for invalid JSON.
fn parse_if_lossless(json_bytes: &[u8]) -> Result<Option<Value>> {
    let valid_json = json::check(json_bytes)?;
    if !json::parses_losslessly(valid_json) {
        return Ok(None);
    }

    // The JSON is valid, so if it fails to parse, it holds something that a value can't represent.
    Ok(json::parse(json_bytes).unwrap_or(None))
}

/// Unpacks a store entry into the record that a Lua script sees: value, metadata and expiration.
///
/// Fails if the entry has a different format. This can happen if other programs share the store.
fn entry_to_record(entry: &Entry) -> Result<Record> {
    let bytes_field = entry.value.as_table().and_then(|table| table.get(BYTES_FIELD));
    let Some(Value::String(bytes) | Value::Bytes(bytes)) = bytes_field else {
        return Err(Error::internal(format!(
            "the value of {:?} is not an entry of the KV API: another program writes to the same \
             store; delete the key, or let that program use another store",
            entry.key
        ))
        .with_detail("key", entry.key.as_str()));
    };
    Ok(Record { value: bytes.clone(), metadata: metadata(entry), expiration: expiration(entry) })
}

/// Converts one page of a key listing from the store's format (`Page`) to the Lua `KV` API's
/// (`Batch`).
fn page_to_batch(key_prefix: &str, page: &Page) -> Batch {
    let rows: Vec<_> = page.items.iter().map(|entry| entry_to_row(key_prefix, entry)).collect();

    // If there are more rows, the caller needs the last row's name to continue after it.
    let more_after = if page.has_more { rows.last().map(|row| row.name.clone()) } else { None };
    Batch { rows, more_after }
}

/// Converts a store entry to a row of a key listing.
///
/// The row omits `key_prefix`, the part of the key that encodes the namespace.
fn entry_to_row(key_prefix: &str, entry: &Entry) -> Row {
    let key = &entry.key.as_str().as_bytes()[key_prefix.len()..];
    Row {
        name: Bytes::copy_from_slice(key),
        metadata: metadata(entry),
        expiration: expiration(entry),
    }
}

/// Returns the JSON metadata that the user has attached to an entry, or None if the entry has no
/// metadata.
fn metadata(entry: &Entry) -> Option<Bytes> {
    let table = entry.value.as_table()?;
    if let Some(Value::String(text) | Value::Bytes(text)) = table.get(METADATA_TEXT_FIELD) {
        return Some(text.clone());
    }
    let metadata = table.get(METADATA_FIELD)?;
    json::to_text(METADATA_FIELD, metadata).ok().map(Bytes::from)
}

/// Returns when an entry expires, in seconds since 1970, or None if it never does.
///
/// An entry written through the Lua `KV` API holds the exact second inside its value. For other
/// entries, `entry.expires_at` is rounded up to a whole second.
fn expiration(entry: &Entry) -> Option<i64> {
    let exact = entry.value.as_table().and_then(|table| table.get(EXPIRATION_FIELD)?.as_integer());
    exact.or_else(|| i64::try_from(entry.expires_at?.0.div_ceil(1_000)).ok())
}
