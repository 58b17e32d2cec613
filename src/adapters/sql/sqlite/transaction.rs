//! Runs a [`Transaction`] on an SQLite table with versions.
//!
//! The writer has locked the whole database, and so the counter. It commits several writes together,
//! so a savepoint undoes a transaction whose statement fails.

use std::collections::BTreeMap;
use std::sync::Arc;

use rusqlite::{Connection, OptionalExtension as _, Row};

use super::failure::Failure;
use super::reader::to_deadline;
use super::statements::TableInfo;
use super::writer::{Write, Written, execute, is_in_transaction};
use crate::adapters::sql::from_bigint;
use crate::adapters::sql::versions::{Decision, Found, Transaction, empty_counter};

pub(super) fn write(
    table: Arc<TableInfo>,
    transaction: Arc<Transaction>,
    payloads: Vec<Vec<u8>>,
) -> Write {
    Box::new(move |connection| {
        let decide = || run(connection, &table, &transaction, &payloads);
        Ok(Written { decision: Some(all_or_nothing(connection, decide)?), ..Written::default() })
    })
}

/// Runs several statements within the writer's transaction, and undoes them if one fails.
pub(super) fn all_or_nothing<T>(
    connection: &Connection,
    statements: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    execute(connection, "SAVEPOINT operations")?;
    let result = statements();
    // After some errors, SQLite has already rolled everything back.
    if is_in_transaction(connection) {
        if result.is_err() {
            execute(connection, "ROLLBACK TO operations")?;
        }
        execute(connection, "RELEASE operations")?;
    }
    result
}

fn run(
    connection: &Connection,
    table: &TableInfo,
    transaction: &Transaction,
    payloads: &[Vec<u8>],
) -> Result<Decision, Failure> {
    let sql = table.statements.transaction.as_ref().expect("the table has versions");
    let mut read_counter = connection.prepare_cached(&sql.read_counter)?;
    let counter = read_counter.query_row([table.clock.time_override_ms()], |row| row.try_into());
    let (epoch, revision, now) = counter.optional()?.ok_or_else(empty_counter)?;

    let mut rows = BTreeMap::new();
    let mut read_row = connection.prepare_cached(&sql.read_row)?;
    // In SQLite's comparisons, a deadline that is no number never passes.
    let parse = |row: &Row<'_>| Ok((row.get(0)?, to_deadline(row.get_ref(1)?).unwrap_or(None)));
    for key in transaction.keys() {
        rows.extend(read_row.query_row([key], parse).optional()?.map(|row| (key.to_owned(), row)));
    }

    let decision = transaction.decide(&Found { epoch, revision, now: from_bigint(now), rows })?;
    if decision.row_count() == 0 {
        return Ok(decision);
    }
    let mut changed = connection.prepare_cached(&sql.set_counter)?.execute([decision.revision])?;
    for key in &decision.removals {
        changed += connection.prepare_cached(&sql.delete)?.execute([key])?;
    }
    for ((key, deadline), payload) in decision.puts().zip(payloads) {
        let mut upsert = connection.prepare_cached(&sql.upsert)?;
        changed += upsert.execute((key, payload, deadline, decision.revision))?;
    }
    decision.check_changed(changed)?;
    Ok(decision)
}
