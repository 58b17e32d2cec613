//! Writes the rows of a backup into an empty PostgreSQL table: batch by batch, in one transaction.

use std::sync::Arc;

use super::PostgresTable;
use super::access::Query;
use super::describe::TableInfo;
use super::long_transaction::LongTransaction;
use crate::adapters::sql::refill::{Refill, not_empty, select_any_row};
use crate::adapters::sql::versions::{SUPPRESSED, empty_counter};
use crate::adapters::sql::{TableNames, Versions, to_bigint};
use crate::core::types::error::{Error, Result};

impl PostgresTable {
    pub(in crate::adapters::sql) async fn check_empty(&self) -> Result<()> {
        let names = &self.options.names;
        let found = self.database.run_query(Query::read(select_any_row(names), Vec::new())).await?;
        if found.rows.is_empty() { Ok(()) } else { Err(not_empty(&names.table)) }
    }

    pub(in crate::adapters::sql) async fn refill(&self, refill: Refill) -> Result<()> {
        let pool = Arc::clone(&self.database.pool);
        let table = self.info();
        let versions = self.versions.clone();
        let work = async move {
            // At this level, the statements after a lock see the writes of its earlier holders.
            let mode = "ISOLATION LEVEL READ COMMITTED";
            let mut transaction = LongTransaction::begin(pool, mode).await?;
            insert(&mut transaction, &table, versions.as_ref(), &refill).await?;
            let has_written = true;
            transaction.commit(has_written).await
        };
        self.database.run(Box::pin(work)).await
    }
}

async fn insert(
    transaction: &mut LongTransaction,
    info: &TableInfo,
    versions: Option<&Versions>,
    refill: &Refill,
) -> Result<()> {
    let TableNames { table, key, payload, expire } = &info.names;
    let mut columns = format!("{key}, {payload}, {expire}");
    let mut values = format!("key, {}, deadline", info.payload_type.write_sql("payload"));
    // Every writer locks the counter first, so this order can't deadlock.
    if let Some(versions) = versions {
        if transaction.query(&versions.restart_counter(refill), &[]).await?.affected == 0 {
            return Err(empty_counter());
        }
        columns += &format!(", {}", versions.column);
        values += &format!(", {}", refill.revision);
    }
    transaction.query(&format!("LOCK TABLE {table} IN EXCLUSIVE MODE"), &[]).await?;
    if !transaction.query(&select_any_row(&info.names), &[]).await?.rows.is_empty() {
        return Err(not_empty(table));
    }

    let insert = format!(
        "INSERT INTO {table} ({columns}) SELECT {values} FROM unnest(CAST($1 AS text[]), \
         CAST($2 AS bytea[]), CAST($3 AS bigint[])) AS \"the rows\" (key, payload, deadline)"
    );
    for batch in &refill.batches {
        let mut keys = Vec::new();
        let mut payloads = Vec::new();
        let mut deadlines = Vec::new();
        for row in refill.rows(batch, info.payload_type.json_column())? {
            info.check_key(&row.key)?;
            keys.push(row.key.to_string());
            payloads.push(row.payload.to_vec());
            deadlines.push(row.deadline.map(to_bigint));
        }
        let inserted = transaction.query(&insert, &[&keys, &payloads, &deadlines]).await?;
        if inserted.affected != keys.len() as u64 {
            return Err(Error::invalid(SUPPRESSED));
        }
    }
    Ok(())
}
