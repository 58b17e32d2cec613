//! Runs a [`Transaction`] on a PostgreSQL table with versions.
//!
//! It takes four round trips for any number of operations: lock, read, write and commit. Only a
//! failure of the commit leaves the outcome open. After any failure the pool closes the connection,
//! which rolls back an open transaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::connection::{Answer, Connection, column, to_deadline};
use super::failure::Failure;
use super::statements::TransactionStatements;
use crate::adapters::sql::versions::{Decision, Found, Transaction, empty_counter};
use crate::adapters::sql::{SqlClock, from_bigint};
use crate::core::types::error::Error;

/// Number of a table's transactions that get a connection: one has the counter, and one is next.
///
/// More would take the connections of the reads, and each would block the counter if the process pauses.
pub(super) const TURNS: usize = 2;

/// Transaction with all that a connection needs to run it.
#[derive(Debug)]
pub(super) struct BoundTransaction {
    pub(super) transaction: Arc<Transaction>,
    pub(super) payloads: Vec<Vec<u8>>,
    pub(super) sql: TransactionStatements,
    pub(super) clock: SqlClock,
    pub(super) turns: Arc<Semaphore>,
    /// Time after which the server ends the transaction of a silent client, which blocks all writers.
    pub(super) idle_timeout: Duration,
}

impl BoundTransaction {
    pub(super) async fn wait_for_turn(
        &self,
        patience: Duration,
    ) -> Result<SemaphorePermit<'_>, Error> {
        let turn = timeout(patience, self.turns.acquire()).await.map_err(|_| {
            let message = format!("earlier writes to the table took over {patience:?}; try again");
            Error::unavailable(message).with_detail("reason", "contended")
        })?;
        Ok(turn.expect("the semaphore is never closed"))
    }

    pub(super) async fn run(&self, connection: &mut Connection) -> Result<Answer, Failure> {
        let decision = self.decide(connection).await.map_err(Failure::before_commit)?;
        if decision.row_count() == 0 {
            connection.run_script("ROLLBACK").await.map_err(Failure::before_commit)?;
        } else {
            self.write(connection, &decision).await.map_err(Failure::before_commit)?;
            connection.run_script("COMMIT").await?;
        }
        Ok(Answer { decision: Some(decision), ..Answer::default() })
    }

    async fn decide(&self, connection: &mut Connection) -> Result<Decision, Failure> {
        // At this isolation level, the statement after the lock sees all earlier holders' writes.
        // A connection keeps its plans, so a scan that suits an empty table would go on as it grows.
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; \
             SET LOCAL idle_in_transaction_session_timeout = {}; \
             SET LOCAL enable_seqscan = off; SET LOCAL jit = off",
            self.idle_timeout.as_millis().max(1)
        );
        connection.run_script(&format!("{begin}; {}", self.sql.lock)).await?;

        let keys: Vec<_> = self.transaction.keys().collect();
        let answer = connection.query(&self.sql.read, &[&self.clock, &keys]).await?;
        let first = answer.rows.first().ok_or_else(empty_counter)?;
        let mut found = Found {
            epoch: column(first, 0)?,
            revision: column(first, 1)?,
            now: from_bigint(column(first, 2)?),
            rows: BTreeMap::new(),
        };
        for row in &answer.rows {
            if let Some(key) = column(row, 3)? {
                found.rows.insert(key, (column(row, 4)?, to_deadline(column(row, 5)?)));
            }
        }
        Ok(self.transaction.decide(&found)?)
    }

    async fn write(&self, connection: &mut Connection, decision: &Decision) -> Result<(), Failure> {
        let (keys, deadlines): (Vec<_>, Vec<_>) = decision.puts().unzip();
        // A rejected transaction has no puts.
        let payloads = &self.payloads[..keys.len()];
        let Decision { revision, removals, .. } = decision;
        let answer = connection
            .query(&self.sql.write, &[revision, removals, &keys, &payloads, &deadlines])
            .await?;
        Ok(decision.check_changed(answer.rows.len())?)
    }
}
