//! Saves the rows of the file of `KV` for a backup, and writes them into an empty file again.
//!
//! Backups contain batches of rows, so this encoding of a row must stay readable:
//!
//! ```text
//! namespace: bytes  key: bytes  value: bytes  metadata: optional bytes  expiration (s): optional signed
//! ```
#![cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the program restores"))]

use bytes::Bytes;
use rusqlite::Connection;

use super::SqliteNamespaces;
use super::failure::Failure;
use super::namespace_rows::{self as rows, NamespaceKey, to_bytes, to_expiration, whole_seconds};
use super::transaction::all_or_nothing;
use crate::adapters::sql::moment::damaged_rows;
use crate::adapters::sql::spool::{Batches, Spool};
use crate::core::kv_api::Record;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader, Writer};
use crate::core::types::error::{Error, Result};

/// SQL that reads all entries. Parameter: current time.
///
/// An entry can have several rows, of which reads prefer text. That row comes last, so it wins a restore.
const READ_ALL: &str = "\
SELECT CAST(namespace AS BLOB), CAST(key AS BLOB), CAST(value AS BLOB), CAST(metadata AS BLOB), expiration
FROM kv WHERE namespace IS NOT NULL AND key IS NOT NULL AND (expiration IS NULL OR expiration > ?1)
ORDER BY namespace DESC, key DESC";

impl SqliteNamespaces {
    /// Returns the entries of all namespaces at one moment, or None if nothing was ever written.
    pub(crate) async fn moment(&self, now: UnixMillis) -> Result<Option<Batches>> {
        if !self.has_table().await? {
            return Ok(None);
        }
        let read = move |connection: &_| read_all(connection, now);
        self.database.readers.read_blocking(read).await.map(Some)
    }

    /// Checks that the file is absent or has no row.
    pub(crate) async fn check_empty(&self) -> Result<()> {
        if !self.has_table().await? {
            return Ok(());
        }
        let name = self.database.opener().name();
        self.database.readers.read_blocking(move |connection| check_empty(connection, &name)).await
    }

    /// Writes all rows of a moment, or none. Fails if the file is not empty.
    pub(crate) async fn refill(&self, batches: Vec<Bytes>) -> Result<()> {
        self.create_missing_table().await?;
        let name = self.database.opener().name();
        self.write_row(move |connection| {
            check_empty(connection, &name)?;
            all_or_nothing(connection, || insert(connection, &batches))
        })
        .await
    }
}

fn read_all(connection: &Connection, now: UnixMillis) -> Result<Batches, Failure> {
    let mut statement = connection.prepare(READ_ALL)?;
    let mut found = statement.query([whole_seconds(now)])?;
    let mut spool = Spool::new();
    while let Some(row) = found.next()? {
        let namespace = to_bytes(row, 0)?.unwrap_or_default();
        let key = to_bytes(row, 1)?.unwrap_or_default();
        let value = to_bytes(row, 2)?.unwrap_or_default();
        let metadata = to_bytes(row, 3)?;
        let expiration = to_expiration(row.get_ref(4)?);
        spool.push(|writer| {
            writer.bytes(&namespace);
            writer.bytes(&key);
            writer.bytes(&value);
            writer.optional_with(metadata.as_deref(), Writer::bytes);
            writer.optional_with(expiration, Writer::signed);
        })?;
    }
    Ok(spool.finish()?)
}

fn check_empty(connection: &Connection, database: &str) -> Result<(), Failure> {
    if connection.prepare("SELECT 1 FROM kv LIMIT 1")?.exists(())? {
        return Err(Error::invalid(format!("{database} is not empty")).into());
    }
    Ok(())
}

fn insert(connection: &Connection, batches: &[Bytes]) -> Result<(), Failure> {
    for batch in batches {
        let mut reader = Reader::new(batch.clone());
        while reader.remaining() > 0 {
            let (key, record) = decode_row(&mut reader).map_err(damaged_rows)?;
            rows::upsert(connection, &key, &record)?;
        }
    }
    Ok(())
}

fn decode_row(reader: &mut Reader) -> Result<(NamespaceKey, Record), DecodeError> {
    let namespace = reader.bytes("a namespace")?;
    let key = reader.bytes("a key")?;
    let record = Record {
        value: reader.bytes("a value")?,
        metadata: reader.optional_with("a flag", |reader| reader.bytes("metadata"))?,
        expiration: reader.optional_with("a flag", |reader| reader.signed("an expiration"))?,
    };
    Ok((NamespaceKey::new(&namespace, &key), record))
}
