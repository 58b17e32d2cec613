//! Transactions that move a whole table, and so may take longer than one `statement_timeout`.
//!
//! Each statement has the usual timeout. If one fails, or the caller goes away, the lease closes the
//! connection, and the server rolls the transaction back.

use std::sync::Arc;

use tokio::time::timeout;

use super::access::{Query, run_query};
use super::connection::{Answer, Typed};
use super::failure::Failure;
use super::pool::{Lease, Pool};
use crate::core::types::error::Result;

/// Open transaction on one connection of the pool.
pub(super) struct LongTransaction {
    pool: Arc<Pool>,
    lease: Lease,
}

impl LongTransaction {
    /// Starts a transaction. `mode` is the SQL that follows `BEGIN`.
    pub(super) async fn begin(pool: Arc<Pool>, mode: &str) -> Result<Self> {
        // An ordinary query clears the pool of connections that the server has closed.
        run_query(&pool, &Query::read("SELECT", Vec::new())).await?;
        let lease = pool.lease(None).await;
        let lease = lease.map_err(|failure| failure.into_error(pool.options(), false))?;
        let mut transaction = Self { pool, lease };
        transaction.query(&format!("BEGIN {mode}"), &[]).await?;
        Ok(transaction)
    }

    pub(super) async fn query(&mut self, text: &str, parameters: &[&dyn Typed]) -> Result<Answer> {
        // Only the commit makes a write take effect, so no other statement has an unknown outcome.
        self.run(text, parameters, false).await
    }

    pub(super) async fn commit(mut self, has_written: bool) -> Result<()> {
        self.run("COMMIT", &[], has_written).await?;
        let is_reusable = true;
        self.lease.finish(is_reusable);
        Ok(())
    }

    async fn run(
        &mut self,
        text: &str,
        parameters: &[&dyn Typed],
        is_write: bool,
    ) -> Result<Answer> {
        let options = self.pool.options();
        let statement = self.lease.start_statement().query(text, parameters);
        let answer = timeout(options.statement_timeout, statement).await;
        let answer = answer.unwrap_or_else(|_| Err(Failure::no_response()));
        answer.map_err(|failure| failure.into_error(options, is_write))
    }
}
