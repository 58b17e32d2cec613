//! The rows of a table at one moment, for an export or a backup.
//!
//! Payloads stay the bytes that the table has. A backup therefore also keeps a row that another program
//! has written with more digits than a float has, or that is no valid value at all.
//!
//! Backups contain batches of rows, so this encoding of a row must stay readable:
//!
//! ```text
//! key: text  payload: bytes  deadline (ms): optional  revision: optional
//! ```

use bytes::Bytes;

use super::payload::{self, JsonColumn};
use super::range::KeyRange;
use super::spool::{Batches, Spool};
use super::{Table, TableNames, row};
use crate::core::policy::Rights;
use crate::core::types::clock::UnixMillis;
use crate::core::types::codec::{DecodeError, Reader};
use crate::core::types::entry::{Entry, Key, ListQuery, Read, Version};
use crate::core::types::error::{Error, Result};

/// The rows that a moment is to contain.
#[derive(Clone)]
pub(super) struct Selection {
    pub(super) range: KeyRange,
    pub(super) rights: Rights,
    pub(super) omits_values: bool,
    /// Time that decides which rows have expired, or None for the clock of the table.
    pub(super) time: Option<UnixMillis>,
}

/// Row of an entry, with its payload as JSON text.
pub(super) struct SavedRow {
    pub(super) key: Key,
    pub(super) payload: Bytes,
    pub(super) deadline: Option<UnixMillis>,
    pub(super) revision: Option<u64>,
}

/// Content of the counter of a table with versions.
#[derive(Clone, Copy)]
pub(crate) struct Counter {
    pub epoch: u64,
    pub revision: u64,
}

/// Collects the rows that a database reads in one transaction.
pub(super) struct MomentBuilder {
    spool: Spool,
    newest_revision: u64,
}

/// Unexpired rows of a table at one moment, in the order of their keys.
pub(crate) struct Moment {
    pub batches: Batches,
    pub column: JsonColumn,
    pub counter: Option<Counter>,
    names: TableNames,
}

impl Table {
    /// Reads the rows of a query that the caller may read, in one transaction. Ignores the query's limit.
    pub(crate) async fn moment(&self, query: &ListQuery, rights: &Rights) -> Result<Moment> {
        // No key lies in the range from "" to "".
        let nothing = KeyRange { start: std::ops::Bound::Unbounded, end: Some(String::new()) };
        let selection = Selection {
            range: KeyRange::for_query(query).unwrap_or(nothing),
            rights: rights.clone(),
            omits_values: query.omits_values,
            time: self.settled_time().await?,
        };
        match self {
            Self::Sqlite(table) => table.moment(selection).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(table) => table.moment(selection).await,
        }
    }
}

impl MomentBuilder {
    pub(super) fn new() -> Self {
        Self { spool: Spool::new(), newest_revision: 0 }
    }

    pub(super) fn push(
        &mut self,
        key: &Key,
        payload: &[u8],
        deadline: Option<UnixMillis>,
        revision: Option<i64>,
    ) -> Result<()> {
        let revision = revision.map(|revision| revision.max(0).cast_unsigned());
        self.newest_revision = self.newest_revision.max(revision.unwrap_or(0));
        self.spool.push(|writer| {
            writer.bytes(key.as_str().as_bytes());
            writer.bytes(payload);
            writer.optional(deadline.map(|deadline| deadline.0));
            writer.optional(revision);
        })
    }

    /// Ends the moment. `counter` has the epoch and the revision of a table with versions.
    pub(super) fn finish(
        self,
        names: &TableNames,
        column: JsonColumn,
        counter: Option<(i64, i64)>,
    ) -> Result<Moment> {
        let counter = counter.map(|(epoch, revision)| Counter {
            epoch: epoch.cast_unsigned(),
            // Rows that were copied from another table can be ahead of the counter.
            revision: revision.max(0).cast_unsigned().max(self.newest_revision),
        });
        Ok(Moment { batches: self.spool.finish()?, column, counter, names: names.clone() })
    }
}

impl Moment {
    /// Returns the entries of the next batch, or None after the last batch.
    ///
    /// # Errors
    /// `INTERNAL`, with the key in `details.key`, if a payload is not a valid value.
    pub(crate) fn next_entries(&mut self) -> Result<Option<Read<Vec<Entry>>>> {
        let Some(batch) = self.batches.next().transpose()? else { return Ok(None) };
        let mut read = Read::new(Vec::new(), None);
        for saved in decode_rows(batch)? {
            let version = match (self.counter, saved.revision) {
                (Some(Counter { epoch, .. }), Some(revision)) => {
                    Version::Numbered { epoch, revision }
                }
                _ => Version::Unversioned,
            };
            let value = payload::decode_column(&saved.payload, self.column);
            let entry = row::to_entry(&self.names, saved.key, value, Ok(saved.deadline), version)?;
            read.found.push(entry);
        }
        Ok(Some(read))
    }
}

pub(super) fn decode_rows(batch: Bytes) -> Result<Vec<SavedRow>> {
    let mut reader = Reader::new(batch);
    let mut rows = Vec::new();
    while reader.remaining() > 0 {
        rows.push(decode_row(&mut reader).map_err(damaged_rows)?);
    }
    Ok(rows)
}

fn decode_row(reader: &mut Reader) -> Result<SavedRow, DecodeError> {
    let key = reader.bytes("a key")?;
    Ok(SavedRow {
        key: Key::from_bytes(&key).map_err(|_| reader.expected("a valid key"))?,
        payload: reader.bytes("a payload")?,
        deadline: reader.optional("a deadline")?.map(UnixMillis),
        revision: reader.optional("a revision")?,
    })
}

pub(super) fn damaged_rows(error: DecodeError) -> Error {
    Error::invalid(format!("the saved rows are damaged: {error}"))
}
