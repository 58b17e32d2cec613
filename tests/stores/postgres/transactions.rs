//! Tests what only PostgreSQL adds to the transactions of a store with versions.

use std::sync::{Arc, Barrier};
use std::time::Duration;

use plimsoll::clock::{Clock, UnixMillis};
use plimsoll::sql::{PostgresDatabase, PostgresOptions, SqlClock};
use plimsoll::{Outcome, SqlOptions};

use super::versions::{follow_advice, open_with};
use super::{Fixture, NOW_MS};

/// Clock that stops its reader between two meetings with the test.
struct PausingClock(Barrier);

impl Clock for PausingClock {
    fn now(&self) -> UnixMillis {
        self.0.wait();
        self.0.wait();
        UnixMillis(NOW_MS)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn paused_writer_blocks_others_only_for_its_connect_timeout() {
    let fixture = Fixture::empty();
    let other = open_with(fixture.database(), fixture.options()).await.unwrap();
    let clock = Arc::new(PausingClock(Barrier::new(2)));
    let options = SqlOptions { clock: SqlClock::Bound(clock.clone()), ..fixture.options() };
    let mut server =
        PostgresOptions { connect_timeout: Duration::from_secs(3), ..fixture.postgres_options() };
    // The store repeats a write only on a connection that was idle.
    server.pool.max_idle = 0;
    let paused = open_with(PostgresDatabase::open(server), options).await.unwrap();

    // The writer reads the clock when it has locked the counter.
    let write = tokio::spawn(async move { paused.set("k", "paused", None).await });
    clock.0.wait();
    other.set("k", "other", None).await.unwrap();
    clock.0.wait();
    assert_eq!(write.await.unwrap().unwrap_err().outcome(), Some(Outcome::None));
    assert_eq!(other.get("k").await, Ok(Some("other".into())));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn transaction_writes_every_type_of_payload_column() {
    for column in ["TEXT", "JSON", "JSONB"] {
        let fixture = Fixture::with(&format!(
            "CREATE TABLE kv_store (key TEXT UNIQUE, value {column}, expires_at BIGINT, version BIGINT)"
        ));
        follow_advice(&fixture).await;
        let store = open_with(fixture.database(), fixture.options()).await.unwrap();
        for value in ["é\\", "a\0b"] {
            store.set("k", value, None).await.unwrap();
            assert_eq!(store.get("k").await, Ok(Some(value.into())), "{column}");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn writes_that_wait_for_the_counter_leave_connections_for_reads() {
    let fixture = Fixture::empty();
    let mut server = fixture.postgres_options();
    server.pool.max_open = 3;
    let store = open_with(PostgresDatabase::open(server), fixture.options()).await.unwrap();
    let commit = fixture.begin("UPDATE kv_store_revision SET revision = 1").await;
    let writes = futures_util::future::join_all((0..8).map(|number| store.set("k", number, None)));
    let read = async {
        assert_eq!(store.get("k").await, Ok(None));
        commit.await;
    };
    let (results, ()) = tokio::join!(writes, read);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}
