//! Keeps the namespaces of the Lua `KV` API in a store of the engine.
//!
//! Each entry of a namespace is one entry of the store:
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
use crate::clock::UnixMillis;
use crate::entry::{Entry, Key, ListQuery, Ttl};
use crate::error::{Error, Result};
use crate::json;
use crate::kv_api::{Backend, BackendFuture, Batch, Range, Record, Row};
use crate::value::{Table, Value};

// Fields of the table in which the store keeps an entry of the Lua `KV` API.
const BYTES: &str = "bytes";
const METADATA: &str = "metadata";
/// Field for the metadata of an entry as JSON text. It is used instead of the field `metadata` if
/// the values of the store cannot represent that JSON exactly.
const METADATA_TEXT: &str = "metadata_json";
const EXPIRATION: &str = "expiration";

/// Backend of the Lua `KV` API that keeps the entries of all its namespaces in one store.
pub struct StoreBackend {
    /// Returns a handle to the store. Every operation calls this function.
    acquire: Box<dyn Fn() -> HandleFuture + Send + Sync>,
}

/// Future that acquires a store handle.
pub type HandleFuture = Pin<Box<dyn Future<Output = Result<StoreHandle>> + Send>>;

impl StoreBackend {
    /// Creates a backend for the Lua `KV` API that keeps the entries of all namespaces in the given
    /// store.
    #[must_use]
    pub fn new(handle: StoreHandle) -> Arc<Self> {
        Self::acquiring(move || Box::pin(std::future::ready(Ok(handle.clone()))))
    }

    /// Creates a backend for the Lua `KV` API that keeps the entries of all namespaces in the store
    /// that `acquire` returns.
    ///
    /// Every operation calls `acquire`, so the store opens at the first use.
    #[must_use]
    pub fn acquiring(acquire: impl Fn() -> HandleFuture + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { acquire: Box::new(acquire) })
    }

    async fn store(&self) -> Result<StoreHandle> {
        (self.acquire)().await
    }

    /// Writes an entry of the Lua `KV` API to the store, under a key that contains the namespace.
    async fn write_record(
        &self,
        namespace: &[u8],
        key: &[u8],
        record: Record,
        now: UnixMillis,
    ) -> Result<()> {
        // The store removes the entry after its expiration.
        let key = encoded_key(namespace, key)?;
        let ttl = match record.expiration {
            Some(expiration) => ttl_until(expiration, now)?,
            None => None,
        };
        self.store().await?.set(&key, to_value(record)?, ttl).await
    }

    /// Returns the next page of the keys of a namespace that are in a range.
    async fn scan_page(&self, namespace: &[u8], range: &Range) -> Result<Batch> {
        // In the store, each key starts with its namespace.
        let key_prefix = namespace_prefix(namespace);
        let store_key = |key: &[u8]| [key_prefix.as_bytes(), key].concat();
        let mut query = ListQuery::new().prefix(store_key(&range.prefix)).limit(range.rows_max);
        if let Some(after) = &range.after {
            query = query.after(store_key(after));
        }
        let page = self.store().await?.list(&query).await?;

        let rows: Vec<_> = page.items.iter().map(|entry| to_row(&key_prefix, entry)).collect();
        let last_key = rows.last().map(|row| row.name.clone());
        let more_after = if page.has_more { last_key } else { None };
        Ok(Batch { rows, more_after })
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
            let key = encoded_key(namespace, key)?;
            let entry = self.store().await?.entry(&key).await?;
            entry.map(|entry| to_record(&entry)).transpose()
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
            let key = encoded_key(namespace, key)?;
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

/// Returns the store key for a key of a namespace, or an error if the store does not accept it.
fn encoded_key(namespace: &[u8], key: &[u8]) -> Result<String> {
    // The Lua `KV` API has namespaces, and its keys can be any bytes. This backend keeps them in a
    // key-value store without namespaces, whose keys must be UTF-8 without NUL bytes. An error says
    // which of these two rules the key breaks, and at which byte.
    let text = std::str::from_utf8(key).map_err(|error| {
        let at = error.valid_up_to();
        Error::invalid(format!(
            "the key is not UTF-8 (bad byte at {at}), but the namespaces are kept in a store, \
             whose keys must be UTF-8"
        ))
    })?;
    if let Some(at) = text.bytes().position(|byte| byte == 0) {
        return Err(Error::invalid(format!(
            "the key has a NUL byte at byte {at}, but the namespaces are kept in a store, \
             whose keys can't contain one"
        )));
    }

    // The store's key starts with the namespace, so equal keys of different namespaces differ.
    let encoded = namespace_prefix(namespace) + text;
    Key::new(&encoded).map_err(|error| {
        error.context(
            "the key as a store keeps it (the namespace in hexadecimal digits, '/', the key)",
        )
    })?;
    Ok(encoded)
}

/// Returns the time from `now` until an expiration, which is given in seconds since 1970. The
/// result is at least 1 ms.
fn ttl_until(expiration: i64, now: UnixMillis) -> Result<Option<Ttl>> {
    let expiration_ms = u64::try_from(expiration).unwrap_or(0).saturating_mul(1_000);
    Ttl::from_ms(expiration_ms.saturating_sub(now.0).max(1))
}

/// Converts an entry of the Lua `KV` API to a value for the store: a table with the entry's bytes,
/// metadata and expiration.
fn to_value(record: Record) -> Result<Value> {
    let mut table = Table::new();
    table.insert(BYTES, record.value);

    // Save the metadata as a value, so that other programs can read its fields. If a value cannot
    // represent the JSON exactly, save the text.
    if let Some(text) = record.metadata {
        let json = json::check(&text).map_err(|error| error.context("metadata"))?;
        match json::parse(&text) {
            Ok(Some(metadata)) if json::is_kept_by_value(json) => table.insert(METADATA, metadata),
            _ => table.insert(METADATA_TEXT, text),
        }
    }

    if let Some(expiration) = record.expiration {
        table.insert(EXPIRATION, expiration);
    }
    Ok(table.into())
}

/// Converts an entry of the store back to one of the Lua `KV` API. Returns an error if another
/// program has written the entry.
fn to_record(entry: &Entry) -> Result<Record> {
    let value = entry.value.as_table().and_then(|table| match table.get(BYTES) {
        Some(Value::String(bytes)) => Some(bytes.clone()),
        _ => None,
    });
    let value = value.ok_or_else(|| {
        Error::internal(format!(
            "the value of {:?} is not an entry of the KV API: another program writes to the same \
             store; delete the key, or let that program use another store",
            entry.key
        ))
        .with_detail("key", entry.key.as_str())
    })?;
    Ok(Record { value, metadata: metadata(entry), expiration: expiration(entry) })
}

/// Converts an entry of the store to one for a list of keys in the Lua `KV` API.
///
/// The store's key starts with `key_prefix`, which contains the namespace. The list omits it.
fn to_row(key_prefix: &str, entry: &Entry) -> Row {
    let key = &entry.key.as_str().as_bytes()[key_prefix.len()..];
    Row {
        name: Bytes::copy_from_slice(key),
        metadata: metadata(entry),
        expiration: expiration(entry),
    }
}

/// Returns the metadata of a `KV` entry as JSON text, or None if the entry has none.
fn metadata(entry: &Entry) -> Option<Bytes> {
    let table = entry.value.as_table()?;
    if let Some(Value::String(text)) = table.get(METADATA_TEXT) {
        return Some(text.clone());
    }
    let metadata = table.get(METADATA)?;
    json::to_text(METADATA, metadata).ok().map(Bytes::from)
}

/// Returns the expiration of an entry in seconds since 1970, or None if it never expires.
///
/// The `KV` API saves the exact second next to the value. If it is missing, another program has
/// written the entry. The result is then the deadline of the store's entry, rounded up.
fn expiration(entry: &Entry) -> Option<i64> {
    let exact = entry.value.as_table().and_then(|table| table.get(EXPIRATION)?.as_integer());
    exact.or_else(|| i64::try_from(entry.expires_at?.0.div_ceil(1_000)).ok())
}
