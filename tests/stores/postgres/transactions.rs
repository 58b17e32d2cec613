//! Tests what only PostgreSQL adds to the transactions of a store with versions.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use plimsoll::limits::POSTGRES_ACCESSES_MAX;
use plimsoll::sql::{PostgresDatabase, PostgresOptions};
use plimsoll::store::{LockOptions, StoreHandle};
use plimsoll::{ErrorKind, Outcome, SqlOptions};

use super::versions::{follow_advice, open_with};
use super::{Fixture, name, ttl_ms};
use crate::support::wait::eventually;

/// Relays as many messages of clients as the returned number says, and then drops them in silence.
fn relay(server_port: u16, delay: Duration) -> (u16, Arc<AtomicIsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let left = Arc::new(AtomicIsize::new(isize::MAX));
    let shared = Arc::clone(&left);
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            server.set_nodelay(true).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            let left = Arc::clone(&shared);
            std::thread::spawn(move || {
                // Only the first message has no type before its length.
                let mut header = vec![0; 4];
                while client.read_exact(&mut header).is_ok() {
                    let length = u32::from_be_bytes(*header.last_chunk().unwrap());
                    let mut body = vec![0; length as usize - 4];
                    client.read_exact(&mut body)?;
                    std::thread::sleep(delay);
                    if left.fetch_sub(1, Ordering::SeqCst) > 0 {
                        server.write_all(&[header, body].concat())?;
                    }
                    header = vec![0; 5];
                }
                server.shutdown(std::net::Shutdown::Both)
            });
        }
    });
    (port, left)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn client_that_is_cut_off_after_any_message_holds_no_lock() {
    let fixture = Fixture::empty();
    let other = open_with(fixture.patient_database(), fixture.options()).await.unwrap();
    for (messages, cleans) in (1..=5).flat_map(|messages| [(messages, false), (messages, true)]) {
        let (port, left) = relay(fixture.server.port(), Duration::ZERO);
        let connect_timeout = Duration::from_secs(600);
        let server = PostgresOptions { port, connect_timeout, ..fixture.postgres_options() };
        let cleanup_interval = cleans.then_some(Duration::from_millis(20));
        let options = SqlOptions { cleanup_interval, ..fixture.options() };
        other.set("k", 1, ttl_ms(10)).await.unwrap();
        let lost = open_with(PostgresDatabase::open(server), options).await.unwrap();
        fixture.clock.advance_ms(10);
        left.store(messages, Ordering::SeqCst);
        if !cleans {
            let lost = lost.clone();
            tokio::spawn(async move { while lost.set("k", 2, None).await.is_ok() {} });
        }
        eventually("the cut", async || (left.load(Ordering::SeqCst) < 0).then_some(())).await;
        other.set("k", 3, None).await.unwrap();
    }
}

/// Gives a table a trigger that runs `body` before each change of a row.
fn add_trigger(fixture: &Fixture, table: &str, body: &str) {
    fixture.run(&format!(
        "CREATE FUNCTION act() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {body}; END$$; \
         CREATE TRIGGER act BEFORE INSERT OR UPDATE OR DELETE ON {table} \
         FOR EACH ROW EXECUTE FUNCTION act()"
    ));
}

/// Trigger that delays the writes of `burst`.
const SLOW_BURST: &str = "PERFORM pg_sleep(0.02) WHERE NEW.key = 'burst'; RETURN NEW";

async fn burst(store: &StoreHandle, writes: usize) -> Vec<plimsoll::Result<()>> {
    join_all((0..writes).map(|_| store.set("burst", 1, None))).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn renewal_passes_a_burst_of_writes() {
    let run = async |has_versions: bool| {
        let fixture = Fixture::empty();
        let database = fixture.patient_database();
        let store = open_with(Arc::clone(&database), fixture.options()).await.unwrap();
        // Writes with versions wait for their turn, and the others for a connection.
        let plain = fixture.open(database, fixture.options()).await.unwrap();
        add_trigger(&fixture, "kv_store", SLOW_BURST);
        let other = fixture.session().await;
        let options = LockOptions::default().ttl(Duration::from_secs(12));
        let lock = store.lock("lock", options).await.unwrap();
        let renewed =
            format!("SELECT 1 FROM kv_store WHERE key = 'lock' AND version > {}", lock.token());
        let renewal =
            eventually("a renewal", async || other.query_opt(&renewed, &[]).await.unwrap());
        tokio::select! {
            _ = burst(if has_versions { &store } else { &plain }, POSTGRES_ACCESSES_MAX) => {
                panic!("the burst has ended first")
            }
            error = lock.lost() => panic!("{error}"),
            _ = renewal => {}
        }
    };
    tokio::join!(run(true), run(false));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn calls_pass_the_reads_of_many_held_locks() {
    const LOCKS: isize = 100;
    let fixture = Fixture::empty();
    let (port, left) = relay(fixture.server.port(), Duration::from_millis(5));
    let connect_timeout = Duration::from_secs(600);
    let mut server = PostgresOptions { port, connect_timeout, ..fixture.postgres_options() };
    server.pool.max_open = 2;
    let store = open_with(PostgresDatabase::open(server), fixture.options()).await.unwrap();
    let options = LockOptions::default().ttl(connect_timeout);
    let take = async |key: isize| store.lock(&key.to_string(), options.clone()).await.unwrap();
    let locks = join_all((0..LOCKS).map(take)).await;
    // Each read takes several messages, and the queue has one of nearly every lock.
    let before = left.load(Ordering::SeqCst);
    assert!(store.delete("0", None).await.unwrap() && store.has("1").await.unwrap());
    let messages = before - left.load(Ordering::SeqCst);
    assert!(messages < 2 * LOCKS, "two calls have waited for {messages} messages");
    eventually("the loss", async || (!locks[0].is_held()).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn burst_of_writes_may_take_longer_than_a_statement() {
    let fixture = Fixture::empty();
    let mut server = fixture.postgres_options();
    (server.statement_timeout, server.pool.max_open) = (Duration::from_secs(3), 1);
    let store = open_with(PostgresDatabase::open(server), fixture.options()).await.unwrap();
    store.set("burst", 1, None).await.unwrap();
    add_trigger(&fixture, "kv_store", SLOW_BURST);
    assert_eq!(burst(&store, 90).await.into_iter().find_map(Result::err), None);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn suppressed_row_undoes_its_transaction() {
    for table in ["kv_store", "kv_store_revision"] {
        let fixture = Fixture::empty();
        let store = open_with(fixture.database(), fixture.options()).await.unwrap();
        store.set("k", 1, None).await.unwrap();
        add_trigger(&fixture, table, "RETURN NULL");
        for result in [store.set("k", 2, None).await, store.delete("k", None).await.map(drop)] {
            let error = result.unwrap_err();
            assert_eq!((error.kind(), error.outcome()), (ErrorKind::Invalid, Some(Outcome::None)));
            assert!(error.message().ends_with("suppresses it"), "{error}");
        }
        assert_eq!(store.get("k").await, Ok(Some(1.into())));
        assert_eq!(fixture.value("SELECT revision FROM kv_store_revision").as_deref(), Some("1"));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn transaction_works_with_unusual_names_types_and_settings() {
    let fixture = Fixture::with(
        "CREATE DOMAIN title AS VARCHAR(99) COLLATE \"POSIX\"; CREATE DOMAIN body AS JSONB; \
         CREATE TABLE found (effect title PRIMARY KEY, key body, now BIGINT, version BIGINT, last TEXT) \
             PARTITION BY HASH (effect); \
         CREATE TABLE part PARTITION OF found FOR VALUES WITH (MODULUS 1, REMAINDER 0); \
         CREATE TABLE found_revision AS SELECT 1 AS id, -7 AS epoch, 0 AS revision; \
         ALTER ROLE current_user SET standard_conforming_strings = off; \
         ALTER ROLE current_user SET default_transaction_isolation = serializable",
    );
    let [table, key_column, payload_column, expire_column] =
        ["found", "effect", "key", "now"].map(name);
    let options =
        SqlOptions { table, key_column, payload_column, expire_column, ..fixture.options() };
    let store = open_with(fixture.database(), options).await.unwrap();
    for text in ["it's", "\\'; --", "$$ $1 {a,\"b\"}\n", "é😀\\"] {
        store.set(text, text, ttl_ms(5)).await.unwrap();
        let entry = store.entry(text).await.unwrap().unwrap();
        assert_eq!(entry.value, text.into());
        assert_eq!(store.delete(text, Some(entry.version)).await, Ok(true));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn transaction_that_ends_while_it_waits_has_no_effect() {
    let fixture = Fixture::empty();
    let store = open_with(fixture.database(), fixture.options()).await.unwrap();
    for function in ["pg_terminate_backend", "pg_cancel_backend"] {
        let commit = fixture.begin("UPDATE kv_store_revision SET revision = 1").await;
        let end = format!(
            "SELECT {function}(pid) FROM pg_stat_activity \
             WHERE wait_event_type = 'Lock' AND usename = current_user"
        );
        let operator = eventually("the write waits", async || fixture.value(&end));
        let (result, _) = tokio::join!(store.set("k", 1, None), operator);
        assert_eq!(result.unwrap_err().outcome(), Some(Outcome::None));
        commit.await;
        assert_eq!(store.has("k").await, Ok(false));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn transaction_reads_the_clock_after_its_last_lock() {
    let fixture = Fixture::empty();
    let store = open_with(fixture.database(), SqlOptions::new(name("kv_store"))).await.unwrap();
    store.set("k", 1, None).await.unwrap();
    let other = fixture.lock_rows().await;
    let expire = async {
        let waits = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND usename = current_user";
        eventually("the write waits", async || fixture.value(waits)).await;
        let now = "floor(extract(epoch FROM clock_timestamp()) * 1000)";
        other
            .batch_execute(&format!("UPDATE kv_store SET expires_at = {now}; COMMIT"))
            .await
            .unwrap();
    };
    assert_eq!(tokio::join!(store.delete("k", None), expire).0, Ok(false));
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
    let writes = join_all((0..8).map(|number| store.set("k", number, None)));
    let read = async {
        assert_eq!(store.get("k").await, Ok(None));
        commit.await;
    };
    let (results, ()) = tokio::join!(writes, read);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}
