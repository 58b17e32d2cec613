//! Runs a [`Transaction`] on a PostgreSQL table with versions, as one message.
//!
//! The server receives a whole *simple query* before it starts, and commits at its end. It therefore
//! never waits for the client while it holds the counter. With parameters, the commit would be a
//! message of its own, which a client that is cut off never sends.
//!
//! 1. One statement locks the counter. It must do nothing else, because a statement that waits for a
//!    lock keeps its snapshot, and misses the rows that the holder inserts.
//! 2. The next statement locks the rows, reads the clock, compares the conditions and writes.
//! 3. The reply is the state that this statement has found. [`Transaction::decide`] derives the results
//!    from that state, and must agree with what the server has done.
//!
//! Invariants:
//! - Keys and payloads enter the SQL only as hexadecimal digits.
//! - The reply has no keys or payloads. It fits the server's buffer, even if the client reads nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_postgres::SimpleQueryRow;

use super::connection::{Answer, Connection, to_deadline};
use super::failure::Failure;
use super::statements::{PayloadType, bigint, deadline_sql, now_ms};
use crate::adapters::sql::lanes::LanePermits;
use crate::adapters::sql::payload::to_hex;
use crate::adapters::sql::versions::{Found, SUPPRESSED, Transaction, empty_counter};
use crate::adapters::sql::{SqlClock, TableNames, Versions, from_bigint, to_bigint};
use crate::core::types::entry::{Condition, Operation, Ttl, Version};
use crate::core::types::error::{Cause, Error, Outcome};

/// Queue of a table's transactions, which keeps them from taking the connections of the reads.
#[derive(Debug)]
pub(super) struct Turns {
    permits: LanePermits,
    /// Number of transactions that the server has answered.
    answered: AtomicU64,
}

impl Turns {
    pub(super) fn new(connections_max: usize) -> Self {
        // A few transactions on their way keep the counter busy. More would only compete for it.
        let permits = LanePermits::new((connections_max / 2).clamp(2, 8));
        Self { permits, answered: AtomicU64::new(0) }
    }

    /// Waits for a turn, as long as the server answers some transaction in each period of `patience`.
    pub(super) async fn wait(&self, patience: Duration) -> Result<OwnedSemaphorePermit, Error> {
        let mut turn = std::pin::pin!(self.permits.current().acquire_owned());
        loop {
            let answered = self.answered.load(Ordering::Relaxed);
            if let Ok(turn) = timeout(patience, &mut turn).await {
                return Ok(turn.expect("the semaphore is never closed"));
            }
            if answered == self.answered.load(Ordering::Relaxed) {
                let message =
                    format!("earlier writes to the table took over {patience:?}; try again");
                return Err(Error::unavailable(message).with_cause(Cause::Contended));
            }
        }
    }
}

/// Transaction with all that a connection needs to run it.
#[derive(Debug)]
pub(super) struct BoundTransaction {
    pub(super) transaction: Arc<Transaction>,
    pub(super) payloads: Vec<Vec<u8>>,
    pub(super) names: TableNames,
    pub(super) payload_type: PayloadType,
    pub(super) clock: SqlClock,
    pub(super) versions: Versions,
    pub(super) turns: Arc<Turns>,
}

impl BoundTransaction {
    /// Runs the transaction. `label` is empty, or a comment that precedes the SQL.
    pub(super) async fn run(
        &self,
        connection: &mut Connection,
        label: &str,
    ) -> Result<Answer, Failure> {
        let mut script = self.script();
        script.insert_str(0, label);
        let reply = connection.run_script(&script).await?.reply.ok_or_else(empty_counter)?;
        self.turns.answered.fetch_add(1, Ordering::Relaxed);

        let disagreement = || {
            Error::internal("the reply of the server does not fit the transaction")
                .with_outcome(Outcome::Unknown)
        };
        let (found, is_accepted, changed) = self.parse(&reply).ok_or_else(disagreement)?;
        let decision = self.transaction.decide(&found)?;
        if (is_accepted, changed) != (decision.results.is_ok(), decision.row_count()) {
            return Err(disagreement().into());
        }
        Ok(Answer { decision: Some(decision), ..Answer::default() })
    }

    /// Returns the state before the transaction, whether its conditions held, and the number of changed rows.
    fn parse(&self, reply: &SimpleQueryRow) -> Option<(Found, bool, usize)> {
        let text = |index: usize| reply.try_get(index).ok().flatten();
        let number = |index| text(index)?.parse::<i64>().ok();
        let mut rows = BTreeMap::new();
        for (key, row) in self.transaction.keys().zip(text(5)?.split(',')) {
            let (revision, deadline) = row.split_once(':')?;
            if let Ok(revision) = revision.parse() {
                rows.insert(key.to_owned(), (revision, to_deadline(deadline.parse().ok())));
            }
        }
        let found =
            Found { epoch: number(0)?, revision: number(1)?, now: from_bigint(number(2)?), rows };
        Some((found, text(3)? == "t", text(4)?.parse().ok()?))
    }

    fn script(&self) -> String {
        // At this isolation level, the statement after the lock sees all earlier holders' writes.
        // The settings of a role could hide the warning that a standby has not confirmed the commit.
        let settings = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
                        SET LOCAL client_min_messages = warning";
        let lock = format!("SELECT FROM {} WHERE id = 1 FOR UPDATE", self.versions.counter);
        let now = now_ms(&bigint(self.clock.time_override_ms()));
        let work = if self.transaction.operations.is_empty() {
            // A list only waits for the writers, and has nothing to make durable.
            format!(
                "SET LOCAL synchronous_commit = off; SELECT *, {now}, true, 0, '' FROM ({}) AS counter",
                self.versions.select_counter()
            )
        } else {
            format!("WITH {}, {}", self.plan_sql(&now), self.write_sql())
        };
        format!("{settings}; {lock}; {work}")
    }

    /// Returns the SQL of `"the plan"`, which has a row for each operation, with its `effect` or NULL.
    ///
    /// A name with a space can't hide a configured table. The clock stands beside an aggregate of the
    /// rows, so that the server reads it once, when all of them are locked. Each key has a lookup of its
    /// own, because the planner would scan a table of some ten thousand rows for a long list of keys.
    fn plan_sql(&self, now: &str) -> String {
        let TableNames { table, key, expire, .. } = &self.names;
        let (counter, revision) = (self.versions.select_counter(), self.versions.revision_sql());
        let keys = self.transaction.keys().map(text_literal).collect::<Vec<_>>().join(", ");
        let (operations, revision_max) = (self.operations_sql(), i64::MAX);
        format!(
            r#""the rows" (key, revision, deadline) AS (
  SELECT found.* FROM unnest(ARRAY[{keys}]) AS "the keys" ("the key"), LATERAL (
    SELECT CAST({key} AS text), greatest({revision}, 0), {expire} FROM {table}
    WHERE {key} = "the key" FOR UPDATE) AS found),
"the moment" AS MATERIALIZED (SELECT max(revision) AS newest, {now} AS now FROM "the rows"),
"the plan" AS (
  SELECT *, CASE
    WHEN is_accepted AND (verb = 'put' OR verb = 'delete' AND state <> 'absent') THEN verb
    WHEN deadline <= now THEN 'expire' END AS effect
  FROM (
    SELECT *, every(coalesce(required = state, true)) OVER () AND last < {revision_max} AS is_accepted
    FROM (
      SELECT operation.*, found.revision, deadline, epoch, now,
        greatest(counter.revision, newest, 0) AS last,
        CASE WHEN found.revision IS NULL OR deadline <= now THEN 'absent'
          ELSE concat(epoch, ':', found.revision) END AS state
      FROM ({counter}) AS counter, "the moment",
        (VALUES {operations}) AS operation (place, key, verb, required, payload, ttl, until)
        LEFT JOIN "the rows" AS found ON found.key = operation.key) AS states) AS compared)"#
        )
    }

    /// Returns the SQL that carries out the plan, and selects the reply.
    ///
    /// Plain SQL can't raise an error, so a failing cast undoes a transaction that lacks a row.
    fn write_sql(&self) -> String {
        let TableNames { table, key, payload, expire } = &self.names;
        let Versions { column, counter, .. } = &self.versions;
        let new_payload = self.payload_type.write_sql("payload");
        let new_deadline = deadline_sql("ttl", "until", "now");
        format!(
            r#""the puts" AS (
  INSERT INTO {table} ({key}, {payload}, {expire}, {column})
  SELECT key, {new_payload}, {new_deadline}, last + 1 FROM "the plan" WHERE effect = 'put'
  ON CONFLICT ({key}) DO UPDATE SET {payload} = excluded.{payload}, {expire} = excluded.{expire},
    {column} = excluded.{column} RETURNING 1),
"the removals" AS (
  DELETE FROM {table}
  WHERE {key} = ANY (ARRAY(SELECT key FROM "the plan" WHERE effect <> 'put')) RETURNING 1),
"the sum" AS (
  SELECT min(epoch) AS epoch, min(last) AS last, min(now) AS now, every(is_accepted) AS is_accepted,
    count(effect) AS changes, bool_or(effect <> 'expire') AS takes_revision,
    string_agg(concat(revision, ':', deadline), ',' ORDER BY place) AS found FROM "the plan"),
"the counter" AS (
  UPDATE {counter} SET revision = "the sum".last + CAST(takes_revision AS integer) FROM "the sum"
  WHERE id = 1 AND "the sum".changes > 0 RETURNING 1)
SELECT epoch, last, now, is_accepted, CAST(CASE
  WHEN changes = 0 OR changes + 1 = cardinality(ARRAY(TABLE "the puts") || ARRAY(TABLE "the removals")
    || ARRAY(TABLE "the counter")) THEN CAST(changes AS text) ELSE '{SUPPRESSED}' END AS integer), found
FROM "the sum" WHERE epoch IS NOT NULL"#
        )
    }

    /// Returns the operations as the rows of a `VALUES` list.
    fn operations_sql(&self) -> String {
        let mut payloads = self.payloads.iter();
        let rows = self.transaction.operations.iter().enumerate().map(|(place, operation)| {
            let (verb, payload, ttl) = match operation {
                Operation::Put { options, .. } => ("put", payloads.next(), options.ttl),
                Operation::Delete { .. } => ("delete", None, None),
                Operation::Check { .. } => ("check", None, None),
            };
            let required = match operation.condition() {
                Condition::None => "NULL".to_owned(),
                Condition::Absent => "'absent'".to_owned(),
                Condition::Version(Version::Numbered { epoch, revision }) => {
                    format!("'{}:{revision}'", epoch.cast_signed())
                }
                Condition::Version(_) => "'version of another kind of store'".to_owned(),
            };
            format!(
                "({place}, {}, '{verb}', {required}, decode('{}', 'hex'), {}, {})",
                text_literal(operation.key().as_str()),
                payload.map(|bytes| to_hex(bytes)).unwrap_or_default(),
                bigint(ttl.map(|ttl| ttl.as_ms().cast_signed())),
                bigint(ttl.and_then(Ttl::deadline).map(to_bigint)),
            )
        });
        rows.collect::<Vec<_>>().join(", ")
    }
}

/// Returns an SQL string in which every byte is a hexadecimal escape.
///
/// The result of `convert_from` would have the collation "C", and could not use every index of keys.
fn text_literal(text: &str) -> String {
    let mut literal = "E'".to_owned();
    for digits in to_hex(text.as_bytes()).as_bytes().chunks(2) {
        literal.extend(['\\', 'x', char::from(digits[0]), char::from(digits[1])]);
    }
    literal + "'"
}
