//! Namespaces of the `KV` API in an SQLite file, which other programs can read and write too.
//!
//! ```sql
//! CREATE TABLE kv (
//!     namespace TEXT, key TEXT, value BLOB NOT NULL, metadata TEXT, expiration INTEGER,
//!     PRIMARY KEY (namespace, key)
//! );
//! CREATE INDEX idx_kv_namespace_key ON kv (namespace, key);
//! ```
//!
//! The metadata is JSON, and the expiration is in Unix seconds. This module does not change the schema or
//! the journal mode of an existing file. A missing file counts as empty, and the first write creates the
//! file and its folders.
//!
//! Every row that fits this schema can be read, whatever the types of its values: see
//! [`namespace_rows`](super::namespace_rows).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

use super::failure::Failure;
use super::namespace_rows::{self as rows, NamespaceKey};
use super::readers::run_blocking;
use super::writer::Written;
use super::{SqliteDatabase, SqliteFile, SqliteOptions};
use crate::adapters::private_files::folder_builder;
use crate::adapters::sql::schema::is_schema_mismatch;
use crate::core::kv_api::{Backend, BackendFuture, Batch, Range, Record};
use crate::core::types::clock::UnixMillis;
use crate::core::types::error::{Error, Result};

/// Backend of the Lua `KV` API that keeps all namespaces in one SQLite file.
#[derive(Debug)]
pub struct SqliteNamespaces {
    pub(super) database: Arc<SqliteDatabase>,
    path: PathBuf,
    /// True if the table `kv` was found usable, and no call has failed since.
    is_table_verified: AtomicBool,
}

impl SqliteNamespaces {
    /// Creates a `KV` backend for an SQLite file. The file is opened at first use.
    ///
    /// A call waits up to five seconds for locks of other programs.
    #[must_use]
    pub fn open(path: impl Into<PathBuf>) -> Arc<Self> {
        Self::with_busy_timeout(path, BUSY_TIMEOUT)
    }

    /// Does the same as [`SqliteNamespaces::open`], with another maximum wait for locks.
    #[must_use]
    pub fn with_busy_timeout(path: impl Into<PathBuf>, busy_timeout: Duration) -> Arc<Self> {
        let path = path.into();
        let file = SqliteFile::Path(path.clone());
        let database =
            SqliteDatabase::open(SqliteOptions { busy_timeout, ..SqliteOptions::new(file) });
        Arc::new(Self { database, path, is_table_verified: AtomicBool::new(false) })
    }

    /// Returns true if the file and its table exist.
    pub(super) async fn has_table(&self) -> Result<bool> {
        if self.is_table_verified.load(Ordering::Acquire) {
            return Ok(true);
        }
        if self.database.opener().is_file_missing() {
            return Ok(false);
        }
        self.database.opener().check_path()?;
        let has_table = self.verify_table().await?;
        self.is_table_verified.store(has_table, Ordering::Release);
        Ok(has_table)
    }

    /// Returns true if the file has the table `kv`. Fails if the table has the wrong columns.
    async fn verify_table(&self) -> Result<bool> {
        let name = self.database.opener().name();
        let check = move |connection: &_| rows::has_usable_table(connection, &name);
        self.database.readers.read_blocking(check).await
    }

    pub(super) async fn create_missing_table(&self) -> Result<()> {
        if self.has_table().await? {
            return Ok(());
        }
        let path = self.path.clone();
        run_blocking(move || create_data_dir(&path)).await??;
        self.database.create(rows::DDL.to_owned()).await?;
        self.has_table().await.map(drop)
    }

    pub(super) async fn write_row(
        &self,
        write: impl Fn(&Connection) -> Result<(), Failure> + Send + 'static,
    ) -> Result<()> {
        let write = Box::new(move |connection: &_| write(connection).map(|()| Written::default()));
        let written = self.database.write(write).await.map(drop);
        self.explain_schema_change(written).await
    }

    /// If a statement has failed because the table was altered, returns an error that names the change.
    ///
    /// After any error, the next call checks the file again, because it may have been deleted or replaced.
    async fn explain_schema_change<T>(&self, result: Result<T>) -> Result<T> {
        let Err(error) = &result else {
            return result;
        };
        self.is_table_verified.store(false, Ordering::Release);
        if is_schema_mismatch(error) {
            self.verify_table().await?;
        }
        result
    }

    async fn read_record(
        &self,
        namespace: &[u8],
        key: &[u8],
        now: UnixMillis,
    ) -> Result<Option<Record>> {
        if !self.has_table().await? {
            return Ok(None);
        }
        let key = NamespaceKey::new(namespace, key);
        let read = move |connection: &_| rows::read(connection, &key, now);
        self.explain_schema_change(self.database.readers.read_inline(read).await).await
    }

    async fn scan_rows(&self, namespace: &[u8], range: &Range, now: UnixMillis) -> Result<Batch> {
        if !self.has_table().await? {
            return Ok(Batch::default());
        }
        let (namespace, range) = (namespace.to_vec(), range.clone());
        let scan = move |connection: &_| rows::scan(connection, &namespace, &range, now);
        self.explain_schema_change(self.database.readers.read_blocking(scan).await).await
    }
}

impl Backend for SqliteNamespaces {
    fn read<'a>(
        &'a self,
        namespace: &'a [u8],
        key: &'a [u8],
        now: UnixMillis,
    ) -> BackendFuture<'a, Option<Record>> {
        Box::pin(self.read_record(namespace, key, now))
    }

    fn write<'a>(
        &'a self,
        namespace: &'a [u8],
        key: &'a [u8],
        record: Record,
        now: UnixMillis,
    ) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            self.create_missing_table().await?;
            let key = NamespaceKey::new(namespace, key);
            self.write_row(move |connection| rows::write(connection, &key, &record, now)).await
        })
    }

    fn remove<'a>(&'a self, namespace: &'a [u8], key: &'a [u8]) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            if !self.has_table().await? {
                return Ok(());
            }
            let key = NamespaceKey::new(namespace, key);
            self.write_row(move |connection| rows::remove(connection, &key)).await
        })
    }

    fn scan<'a>(
        &'a self,
        namespace: &'a [u8],
        range: &'a Range,
        now: UnixMillis,
    ) -> BackendFuture<'a, Batch> {
        Box::pin(self.scan_rows(namespace, range, now))
    }

    fn close(&self) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(self.database.close())
    }
}

fn create_data_dir(database_file: &std::path::Path) -> Result<()> {
    let Some(folder) = database_file.parent() else {
        return Ok(());
    };
    folder_builder().recursive(true).create(folder).map_err(|error| {
        Error::unavailable(format!(
            "the folder {} can't be made: {error}; make it, or set data_dir of luat.toml",
            folder.display()
        ))
        .with_retryable(false)
    })
}

const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
