//! Counts the rows that the server reads for each kind of call, in a small and in a large table.
//!
//! The planner chooses its plans by estimates, so each table is tried before and after `ANALYZE`.

use std::sync::Arc;
use std::time::Duration;

use plimsoll::clock::{ManualClock, UnixMillis};
use plimsoll::entry::ListQuery;
use plimsoll::limits::{PAGE_ITEMS_MAX, REMOVALS_MAX, TRANSACTION_OPERATIONS_MAX};
use plimsoll::policy::{
    Actor, Effect, Field, Operand, Operator, Pattern, Policies, Policy, PolicyCondition, Rights,
};
use plimsoll::sql::{PostgresDatabase, PostgresOptions, SqlClock};
use plimsoll::store::{LockOptions, SqlOptions, SqlStore, StoreHandle};
use tokio_postgres::{Client, NoTls};

use super::versions::open_with;
use super::{Fixture, NOW_MS, SEED_DDL, name, ttl_ms};
use crate::support::postgres::DATABASE;
use crate::support::wait::eventually;

/// Most rows that a call on one key may read.
const ROWS_FOR_A_KEY: usize = 10;

/// Table whose reads the server's statistics count.
struct Meter {
    server: PostgresOptions,
    session: Client,
    has_versions: bool,
    /// Description of the table's state, for failures.
    case: String,
}

impl Meter {
    async fn new(fixture: &Fixture, database: &str) -> Self {
        let url = fixture.server.url(&fixture.role);
        let url = format!("{}{database}", url.strip_suffix(DATABASE).unwrap());
        let (session, driver) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(driver);
        let mut server = fixture.postgres_options();
        server.database = database.to_owned();
        server.connect_timeout = Duration::from_secs(60);
        // A login takes longer than most of these calls.
        server.pool.max_open = 1;
        Self { server, session, has_versions: false, case: String::new() }
    }

    async fn run(&self, sql: &str) {
        self.session.batch_execute(sql).await.unwrap();
    }

    async fn number(&self, sql: &str) -> usize {
        let number: i64 = self.session.query_one(sql, &[]).await.unwrap().get(0);
        number.try_into().unwrap()
    }

    /// Inserts rows whose keys and deadlines are both in another order than the rows.
    async fn fill(&self, keys: usize) {
        self.run(&format!(
            "ALTER TABLE kv_store SET (autovacuum_enabled = false); \
             INSERT INTO kv_store SELECT 'session:' || md5(i::text), '1', \
                 {NOW_MS} + 1000 + i::bigint * 7919 % {keys} FROM generate_series(1, {keys}) i"
        ))
        .await;
    }

    /// Returns the number of rows that were read so far. A server process reports them as it ends.
    async fn total(&self) -> usize {
        let others = "SELECT count(*) FROM pg_stat_activity \
                      WHERE usename = current_user AND application_name = 'plimsoll'";
        eventually("the store has left", async || (self.number(others).await == 0).then_some(()))
            .await;
        self.number(
            "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables \
             WHERE relid = 'kv_store'::regclass",
        )
        .await
    }

    /// Makes calls on a store of their own, and checks the number of rows that they read.
    async fn check_with(
        &self,
        (what, rows_max): (&str, usize),
        (options, rights): (SqlOptions, Rights),
        calls: impl AsyncFnOnce(StoreHandle),
    ) {
        let before = self.total().await;
        let database = PostgresDatabase::open(self.server.clone());
        let store = match self.has_versions {
            true => SqlStore::open_versioned(Arc::clone(&database), options, name("version")).await,
            false => SqlStore::open(Arc::clone(&database), options).await,
        };
        calls(StoreHandle::with_rights("app:records", store.unwrap(), rights)).await;
        database.close().await;
        let rows = self.total().await - before;
        let case = format!("{what}, {}, versions: {}", self.case, self.has_versions);
        // Without any rows, the statistics would not be counting.
        assert!((1..=rows_max).contains(&rows), "{case}: {rows} rows, at most {rows_max} expected");
    }

    async fn check(&self, what: &str, rows_max: usize, calls: impl AsyncFnOnce(StoreHandle)) {
        self.check_with((what, rows_max), (options_at(NOW_MS), Rights::unrestricted()), calls)
            .await;
    }

    async fn check_calls_on_keys(&self) {
        self.check("calls on one key", 8 * ROWS_FOR_A_KEY, async |store| {
            store.set("k", 1, None).await.unwrap();
            store.set("k", 2, ttl_ms(10)).await.unwrap();
            assert_eq!(store.get("k").await, Ok(Some(2.into())));
            assert_eq!(store.has("k").await, Ok(true));
            assert_eq!(store.delete("k", None).await, Ok(true));
            assert_eq!(store.get("k").await, Ok(None));
            if self.has_versions {
                store.lock("k", LockOptions::default()).await.unwrap().release().await.unwrap();
            }
        })
        .await;

        // With versions, each batch is one transaction. Without them, it is calls on single keys.
        let count = if self.has_versions { TRANSACTION_OPERATIONS_MAX } else { 3 };
        let keys: Vec<_> = (0..count).map(|number| format!("session:{number}")).collect();
        self.check("a batch", 2 * count * ROWS_FOR_A_KEY, async |store| {
            store.set_many(keys.iter().map(|key| (key, 1)), None).await.unwrap();
            assert!(store.get_many(&keys[..3]).await.unwrap().iter().all(Option::is_some));
            assert_eq!(store.delete_many(&keys).await, Ok(count));
        })
        .await;
    }

    async fn check_pages(&self) {
        let pages = async |store: StoreHandle| {
            for (prefix, cursor) in [("", ""), ("", "session:8"), ("session:", ""), ("s", "s")] {
                let query = ListQuery::new().prefix(prefix).after(cursor).limit(PAGE_ITEMS_MAX);
                assert_eq!(store.list(&query).await.unwrap().items.len(), PAGE_ITEMS_MAX);
            }
            let short = ListQuery::new().prefix("session:a").limit(10);
            assert_eq!(store.list(&short).await.unwrap().items.len(), 10);
            assert!(store.list(&ListQuery::new().prefix("user:")).await.unwrap().items.is_empty());
        };
        self.check("pages", 5 * PAGE_ITEMS_MAX, pages).await;

        // With restricted rights, a page reads up to two batches of keys, and then its entries.
        let all = || vec![Pattern::parse("*").unwrap()];
        let key = Field::parse("key").unwrap();
        let is_secret = PolicyCondition::new(key, Operator::Matches, Operand::One("secret".into()));
        let policies = Policies::from_iter([
            Policy::new(Effect::Allow, all(), all()),
            Policy::new(Effect::Deny, vec![Pattern::parse("store.key.get").unwrap()], all())
                .with_condition(is_secret.unwrap()),
        ]);
        let rights = policies.rights(&Actor::new("ann"), "app:records");
        let limit = ("restricted pages", 14 * PAGE_ITEMS_MAX);
        self.check_with(limit, (options_at(NOW_MS), rights), pages).await;
    }

    /// Lets the next rows expire, and checks the cleanups that remove them.
    async fn check_cleanup(&self, expired: usize) {
        // The statistics count this query too, so it reads only one row.
        let first = "SELECT expires_at FROM kv_store WHERE expires_at IS NOT NULL \
                     ORDER BY expires_at LIMIT 1";
        let deadline = self.number(first).await + expired - 1;
        let cleanup_interval = Some(Duration::from_millis(20));
        let options = SqlOptions { cleanup_interval, ..options_at(deadline as u64) };
        let limit = ("cleanup", 5 * expired + REMOVALS_MAX);
        self.check_with(limit, (options, Rights::unrestricted()), async |_store| {
            let is_clean = async || (self.number(first).await > deadline).then_some(());
            eventually("the expired rows are gone", is_clean).await;
        })
        .await;
    }
}

fn options_at(now_ms: u64) -> SqlOptions {
    let clock = SqlClock::Bound(Arc::new(ManualClock::new(UnixMillis(now_ms))));
    SqlOptions { clock, ..SqlOptions::new(name("kv_store")) }
}

async fn check_every_call(keys: usize) {
    let fixture = Fixture::empty();
    let database = fixture.patient_database();
    open_with(Arc::clone(&database), fixture.options()).await.unwrap();
    database.close().await;
    let mut meter = Meter::new(&fixture, DATABASE).await;
    meter.fill(keys).await;
    for step in [
        "SELECT 'no statistics'",
        "ANALYZE kv_store",
        "ALTER ROLE current_user SET plan_cache_mode = force_generic_plan",
    ] {
        meter.run(step).await;
        meter.case = format!("{keys} keys, after {step}");
        for has_versions in [false, true] {
            meter.has_versions = has_versions;
            meter.check_pages().await;
            meter.check_calls_on_keys().await;
            meter.check_cleanup(1).await;
        }
    }
    meter.check_cleanup(3 * REMOVALS_MAX).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn calls_read_few_of_20_000_rows() {
    check_every_call(20_000).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn calls_read_few_of_200_000_rows() {
    check_every_call(200_000).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn tables_of_the_manual_are_listed_by_their_index() {
    const KEYS: usize = 20_000;
    let fixture = Fixture::empty();
    let role = &fixture.role;
    // In a database with the locale C, the manual asks for no further index.
    fixture.server.run(&format!(
        "CREATE DATABASE {role} OWNER {role} TEMPLATE template0 LOCALE_PROVIDER libc LOCALE 'C'"
    ));
    let sorted = "CREATE INDEX ON kv_store (key COLLATE \"C\")";
    for (database, index) in [(role.as_str(), ""), (DATABASE, sorted)] {
        let mut meter = Meter::new(&fixture, database).await;
        meter.case = format!("the database {database}");
        meter.run(&format!("{SEED_DDL} {index}")).await;
        meter.fill(KEYS).await;
        meter.run("INSERT INTO kv_store VALUES ('', '1', NULL)").await;
        meter.check_pages().await;
        meter.check_cleanup(1).await;
        let list_all = async |store: StoreHandle| {
            let mut items = store.items("");
            let mut count = 0;
            while items.next().await.unwrap().is_some() {
                count += 1;
            }
            assert_eq!(count, KEYS - 1, "one row has expired, and the empty key is no entry");
        };
        meter.check("a whole listing", KEYS + KEYS / 10, list_all).await;
    }
}
