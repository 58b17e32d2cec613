//! Tests statements that the server rolls back for a conflict or a deadlock.

use std::time::Duration;

use futures_util::future::join_all;
use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::sql::{PostgresDatabase, PostgresOptions};

use super::versions::open_with;
use super::{Fixture, all_keys, ttl_ms};
use crate::support::wait::eventually;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn concurrent_writes_of_one_key_succeed_at_every_isolation_level() {
    for level in ["repeatable read", "serializable"] {
        let fixture = Fixture::with(&format!(
            "ALTER ROLE current_user SET default_transaction_isolation = '{level}'"
        ));
        let versioned = open_with(fixture.patient_database(), fixture.options()).await.unwrap();
        let mut options = fixture.options();
        options.cleanup_interval = Some(Duration::from_millis(5));
        let plain = fixture.open(fixture.patient_database(), options).await.unwrap();
        for store in [&plain, &versioned] {
            let write = async |writer: i64| {
                for _ in 0..10 {
                    store.set("k", writer, None).await.unwrap();
                    store.set("k", writer, ttl_ms(1)).await.unwrap();
                    fixture.clock.advance_ms(1);
                    store.get("k").await.unwrap();
                    store.set_many([("k", writer), ("other", writer)], None).await.unwrap();
                    store.delete("k", None).await.unwrap();
                }
            };
            join_all((0..4).map(write)).await;
            assert_eq!(all_keys(store, plimsoll::ListQuery::new()).await, ["other"], "{level}");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn write_is_repeated_after_a_deadlock() {
    let fixture = Fixture::empty();
    let store = open_with(fixture.database(), fixture.options()).await.unwrap();
    store.set("k", 1, None).await.unwrap();
    // The other program never looks for the deadlock, so the server rolls back the store's write.
    fixture.server.run(&format!("GRANT SET ON PARAMETER deadlock_timeout TO {}", fixture.role));
    let other = fixture.lock_rows().await;
    other.batch_execute("SET deadlock_timeout = '1h'").await.unwrap();
    let observer = fixture.session().await;
    let await_waiters = async |count: usize| {
        let waits = "SELECT 1 FROM pg_stat_activity \
                     WHERE wait_event_type = 'Lock' AND usename = current_user";
        let waiters = async || observer.query(waits, &[]).await.unwrap().len();
        eventually("they wait", async || (waiters().await == count).then_some(())).await;
    };

    // The write and then the other program queue for the counter. The write gets it, and needs the row.
    let free_counter = fixture.begin("SELECT FROM kv_store_revision FOR UPDATE").await;
    let queue_behind = async {
        await_waiters(1).await;
        other.batch_execute("SELECT FROM kv_store_revision FOR UPDATE; COMMIT").await.unwrap();
    };
    let start = async {
        await_waiters(2).await;
        free_counter.await;
    };
    assert_eq!(tokio::join!(store.set("k", 2, None), queue_behind, start).0, Ok(()));
    assert_eq!(fixture.value("SELECT revision FROM kv_store_revision").as_deref(), Some("2"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn endless_conflicts_end_with_the_statement_timeout() {
    let fixture = Fixture::seed();
    let statement_timeout = Duration::from_secs(1);
    let server = PostgresOptions { statement_timeout, ..fixture.postgres_options() };
    let store = fixture.open(PostgresDatabase::open(server), fixture.options()).await.unwrap();
    fixture.run(
        "CREATE SEQUENCE attempts; \
         CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql \
             AS $$BEGIN PERFORM nextval('attempts'); RAISE serialization_failure; END$$; \
         CREATE TRIGGER conflict BEFORE INSERT ON kv_store FOR EACH ROW EXECUTE FUNCTION conflict()",
    );
    let error = store.set("k", 1, None).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Some(Outcome::None)));
    assert_eq!(error.detail("reason"), Some(&"contended".into()), "{error}");
    assert_eq!(error.detail("sqlstate"), Some(&"40001".into()), "{error}");
    let attempts = fixture.value("SELECT last_value FROM attempts").unwrap();
    assert!((2..100).contains(&attempts.parse::<u32>().unwrap()), "{attempts} attempts");
}
