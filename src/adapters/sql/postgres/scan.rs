//! Lists entries for a caller who may not read every key.
//!
//! The server does not know the rights of the caller. A scan therefore reads the keys first, in batches,
//! until it has found enough readable keys for a page. It then reads the rows of these keys. The whole
//! scan is one transaction, which sees one state of the table and uses one time for expiry.
//!
//! A scan writes nothing. If it fails, only its connection has to be closed.

use std::sync::Arc;

use super::connection::{Answer, Connection, column};
use super::failure::Failure;
use super::statements::{PAGE_PAYLOADS_BYTES_MAX, end_of, select_now};
use crate::adapters::sql::SqlClock;
use crate::adapters::sql::range::{KeyRange, text_after};
use crate::core::policy::Rights;
use crate::core::types::error::{Error, Result};

/// Scan of a key range that skips the keys which the caller may not read.
#[derive(Debug)]
pub(super) struct Scan {
    /// SQL that lists a batch of keys.
    pub(super) list_keys_sql: Arc<str>,
    /// SQL that reads the entries of given keys.
    pub(super) read_entries_sql: Arc<str>,
    pub(super) clock: SqlClock,
    pub(super) range: KeyRange,
    /// Maximum number of rows: the page size, plus one row to detect whether more entries follow.
    pub(super) rows_max: usize,
    pub(super) rights: Rights,
}

impl Scan {
    /// Runs the scan in one read-only transaction and returns the rows of the page.
    pub(super) async fn run(&self, connection: &mut Connection) -> Result<Answer, Failure> {
        connection.run_script(BEGIN).await?;
        let answer = self.read(connection).await?;
        connection.run_script(COMMIT).await?;
        Ok(answer)
    }

    async fn read(&self, connection: &mut Connection) -> Result<Answer, Failure> {
        // The time is read once, so that both steps treat the same entries as expired.
        let answer = connection.query(&select_now(), &[&self.clock]).await?;
        let row = answer.rows.first().ok_or_else(|| Error::internal("the server has no clock"))?;
        let now: i64 = column(row, 0)?;
        let keys = self.find_readable_keys(connection, now).await?;
        let rows_max = i64::try_from(self.rows_max).expect("at most PAGE_ITEMS_MAX and one");
        let bytes_max = i64::try_from(PAGE_PAYLOADS_BYTES_MAX).expect("small");
        connection.query(&self.read_entries_sql, &[&now, &keys, &rows_max, &bytes_max]).await
    }

    /// Returns the first `rows_max` keys of the range that the caller may read.
    async fn find_readable_keys(
        &self,
        connection: &mut Connection,
        now: i64,
    ) -> Result<Vec<String>, Failure> {
        let batch_max = i64::try_from(BATCH_KEYS).expect("small");
        let mut readable = Vec::new();
        let mut start = self.range.included_start();
        let end = end_of(&self.range);
        loop {
            let batch =
                connection.query(&self.list_keys_sql, &[&now, &start, &batch_max, &end]).await?;
            for row in &batch.rows {
                let key: &str = column(row, 0)?;
                if self.rights.may_read(key) {
                    readable.push(key.to_owned());
                }
                if readable.len() == self.rows_max {
                    return Ok(readable);
                }
            }
            if batch.rows.len() < BATCH_KEYS {
                return Ok(readable);
            }
            // The batch was full, so continue after its last key.
            let last_key = column(&batch.rows[BATCH_KEYS - 1], 0)?;
            start = text_after(last_key);
        }
    }
}

/// Starts a transaction in which all statements see the same state of the table.
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";

const COMMIT: &str = "COMMIT";

/// Number of keys in a batch.
const BATCH_KEYS: usize = 1_000;
