//! Tests `store.sql` on PostgreSQL through the Rust API, beside a second program with its own
//! connection.
//!
//! The tests start their own server. The files of `tests/stores/sqlite` test what applies to every
//! database.
#![cfg(unix)]

/// Declares functions of a file that both databases share as tests on PostgreSQL.
macro_rules! database_tests {
    ($($name:ident),+) => {
        mod tests {$(
            #[test]
            #[ignore = "needs PostgreSQL"]
            fn $name() {
                super::$name();
            }
        )+}
    };
}

#[allow(clippy::duplicate_mod, reason = "these tests run on both databases")]
#[path = "../sqlite/bad_input.rs"]
mod bad_input;
mod certificates;
mod conflicts;
mod faults;
mod foreign;
mod habits;
#[allow(clippy::duplicate_mod, reason = "these tests run on both databases")]
#[path = "../sqlite/listing.rs"]
mod listing;
mod pooler;
#[allow(clippy::duplicate_mod, reason = "these tests run on both databases")]
#[path = "../sqlite/rounding.rs"]
mod rounding;
mod scale;
mod silence;
mod sockets;
mod standby;
mod table;
mod tls;
mod transactions;
#[allow(clippy::duplicate_mod, reason = "these tests run on both databases")]
#[path = "../sqlite/versions.rs"]
mod versions;
mod writes;

use crate::support::postgres;
use std::sync::Arc;

use plimsoll::clock::{ManualClock, UnixMillis};
use plimsoll::entry::{ListQuery, Ttl};
use plimsoll::error::Result;
use plimsoll::policy::Rights;
use plimsoll::sql::{Identifier, PostgresDatabase, PostgresOptions, SqlClock};
use plimsoll::store::{SqlOptions, SqlStore, StoreHandle};

use crate::support::postgres::Server;
use crate::support::wait::eventually;

/// The table as the documents of the product define it.
const SEED_DDL: &str = "
    CREATE TABLE kv_store (
        key VARCHAR(255) PRIMARY KEY,
        value BYTEA NOT NULL,
        expires_at BIGINT
    );
    CREATE INDEX idx_expires_at ON kv_store(expires_at) WHERE expires_at IS NOT NULL;
";

/// Some instant, in Unix milliseconds.
const NOW_MS: u64 = 1_700_000_000_000;

/// A role of the shared server with a schema of its own, and a clock to bind.
struct Fixture {
    server: &'static Server,
    role: String,
    clock: ManualClock,
}

impl Fixture {
    /// The table of the documents.
    fn seed() -> Self {
        Self::with(SEED_DDL)
    }

    /// A schema in which another program has run some statements.
    fn with(ddl: &str) -> Self {
        let fixture = Self::empty();
        fixture.run(ddl);
        fixture
    }

    /// A schema without a table.
    fn empty() -> Self {
        let server = postgres::shared();
        let clock = ManualClock::new(UnixMillis(NOW_MS));
        Self { server, role: server.new_role(), clock }
    }

    /// Has another program run statements.
    fn run(&self, sql: &str) {
        self.server.run_as(&self.role, sql);
    }

    /// The first column of the first row that another program sees.
    fn value(&self, sql: &str) -> Option<String> {
        self.server.value(&self.role, sql)
    }

    /// Has another program start a transaction. Returns the future that commits it.
    async fn begin(&self, sql: &str) -> impl Future<Output = ()> {
        let other = self.session().await;
        other.batch_execute(&format!("BEGIN; {sql}")).await.unwrap();
        async move { other.batch_execute("COMMIT").await.unwrap() }
    }

    /// A connection of another program.
    async fn session(&self) -> tokio_postgres::Client {
        self.server.connect(&self.role).await.unwrap()
    }

    /// Returns the number of connections that the store has open.
    fn connections(&self) -> usize {
        let count = "SELECT count(*) FROM pg_stat_activity \
                     WHERE usename = current_user AND application_name = 'plimsoll'";
        self.value(count).unwrap().parse().unwrap()
    }

    fn postgres_options(&self) -> PostgresOptions {
        self.server.options(&self.role)
    }

    fn database(&self) -> Arc<PostgresDatabase> {
        PostgresDatabase::open(self.postgres_options())
    }

    /// The database, with a timeout for connections that a busy machine does not reach.
    fn patient_database(&self) -> Arc<PostgresDatabase> {
        let connect_timeout = std::time::Duration::from_secs(60);
        PostgresDatabase::open(PostgresOptions { connect_timeout, ..self.postgres_options() })
    }

    /// The store on the seed's names, with the bound clock.
    async fn store(&self) -> StoreHandle {
        self.open(self.database(), self.options()).await.expect("opens")
    }

    /// Opens a store with short timeouts, and sets `k` to "before".
    ///
    /// These steps can time out too, so they are retried. The final read leaves a connection in the
    /// pool even if a slow commit has closed one.
    async fn impatient_store(&self, options: PostgresOptions) -> StoreHandle {
        let database = PostgresDatabase::open(options);
        eventually("the store writes and reads", async || {
            let store = self.open(Arc::clone(&database), self.options()).await.ok()?;
            store.set("k", "before", None).await.ok()?;
            store.get("k").await.ok()?;
            Some(store)
        })
        .await
    }

    /// Locks all rows until the returned connection commits.
    async fn lock_rows(&self) -> tokio_postgres::Client {
        let other = self.session().await;
        other.batch_execute("BEGIN; SELECT * FROM kv_store FOR UPDATE").await.unwrap();
        other
    }

    /// Opens the store for an actor with some rights.
    async fn store_with_rights(&self, rights: Rights) -> StoreHandle {
        let store = SqlStore::open(self.database(), self.options()).await.expect("opens");
        StoreHandle::with_rights("app:records", store, rights)
    }

    async fn open(
        &self,
        database: Arc<PostgresDatabase>,
        options: SqlOptions,
    ) -> Result<StoreHandle> {
        let store = SqlStore::open(database, options).await?;
        Ok(StoreHandle::new("app:records", store))
    }

    fn options(&self) -> SqlOptions {
        let clock = SqlClock::Bound(Arc::new(self.clock.clone()));
        SqlOptions { clock, ..SqlOptions::new(name("kv_store")) }
    }
}

fn name(name: &str) -> Identifier {
    Identifier::new(name).expect("a valid name")
}

#[expect(clippy::unnecessary_wraps, reason = "as set takes it")]
fn ttl_ms(ms: u64) -> Option<Ttl> {
    Some(Ttl::from_ms(ms).expect("in range").expect("not 0"))
}

/// The keys of all pages together.
async fn all_keys(store: &StoreHandle, query: ListQuery) -> Vec<String> {
    let mut keys = Vec::new();
    let mut after = String::new();
    loop {
        let page = store.list(&query.clone().after(after)).await.expect("lists");
        keys.extend(page.items.iter().map(|entry| entry.key.to_string()));
        if !page.has_more {
            return keys;
        }
        after = page.cursor;
    }
}
