//! Keeps the rows of one moment between the database and their reader.
//!
//! A transaction that waited for a slow reader would hold up the writers of an SQLite file without a
//! write-ahead log, and occupy a connection to PostgreSQL that the reader may need itself. So the rows
//! first go here, as fast as the database sends them. Many rows go to a private file without a name.

use std::io::{self, Read as _, Seek as _, Write as _};

use bytes::Bytes;
use tempfile::SpooledTempFile;

use crate::core::types::codec::Writer;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::PAGE_ITEMS_MAX;

/// Size of the rows that stay in memory, in bytes.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// Size at which a batch of rows ends, in bytes.
const BATCH_BYTES: usize = 256 << 10;

/// Encoded rows, in batches of at most a page.
pub(super) struct Spool {
    /// Finished batches, each behind its length.
    file: SpooledTempFile,
    batch_count: u64,
    batch: Writer,
    rows_in_batch: usize,
}

impl Spool {
    pub(super) fn new() -> Self {
        let file = SpooledTempFile::new(MEMORY_BYTES_MAX);
        Self { file, batch_count: 0, batch: Writer::new(), rows_in_batch: 0 }
    }

    /// Appends the row that `encode` writes.
    pub(super) fn push(&mut self, encode: impl FnOnce(&mut Writer)) -> Result<()> {
        encode(&mut self.batch);
        self.rows_in_batch += 1;
        if self.batch.len() >= BATCH_BYTES || self.rows_in_batch >= PAGE_ITEMS_MAX {
            self.end_batch().map_err(file_error)?;
        }
        Ok(())
    }

    fn end_batch(&mut self) -> io::Result<()> {
        if self.rows_in_batch == 0 {
            return Ok(());
        }
        self.file.write_all(&self.batch.len().to_ne_bytes())?;
        self.file.write_all(self.batch.as_slice())?;
        self.batch = Writer::new();
        self.rows_in_batch = 0;
        self.batch_count += 1;
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Batches> {
        self.end_batch().and_then(|()| self.file.rewind()).map_err(file_error)?;
        Ok(Batches { file: self.file, remaining: self.batch_count })
    }
}

/// The batches of a finished [`Spool`], in the order of their rows. No batch is empty.
pub(crate) struct Batches {
    file: SpooledTempFile,
    remaining: u64,
}

impl Batches {
    fn read_batch(&mut self) -> io::Result<Bytes> {
        let mut length = [0; size_of::<usize>()];
        self.file.read_exact(&mut length)?;
        let mut batch = vec![0; usize::from_ne_bytes(length)];
        self.file.read_exact(&mut batch)?;
        Ok(batch.into())
    }
}

impl Iterator for Batches {
    type Item = Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(self.read_batch().map_err(file_error))
    }
}

fn file_error(error: io::Error) -> Error {
    Error::unavailable(format!(
        "the rows can't be kept in a temporary file in {}: {error}; make room there, or name \
         another folder in TMPDIR",
        std::env::temp_dir().display()
    ))
}
