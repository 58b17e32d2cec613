//! Tests writes while the synchronous standby of the server is away.

use std::time::Duration;

use plimsoll::clock::{ManualClock, UnixMillis};
use plimsoll::sql::{PostgresDatabase, PostgresOptions};
use plimsoll::store::LockOptions;
use plimsoll::{Error, ErrorKind, ListQuery, Outcome};

use super::versions::open_with;
use super::{Fixture, NOW_MS, all_keys, ttl_ms};
use crate::support::postgres::Server;
use crate::support::wait::eventually;

/// Returns the error of a call whose wait for the standby an operator cancels.
async fn canceled<T>(fixture: &Fixture, call: impl Future<Output = plimsoll::Result<T>>) -> Error {
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let operator = eventually("the call ends", async || fixture.value(cancel).and(None::<Error>));
    tokio::select! {
        result = call => result.err().expect("no standby has confirmed the write"),
        error = operator => error,
    }
}

#[track_caller]
fn assert_unreplicated(error: &Error) {
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Timeout, Some(Outcome::Unknown)));
    assert_eq!(error.detail("reason"), Some(&"unreplicated".into()), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn write_that_no_standby_confirms_has_an_unknown_outcome() {
    let server = Box::leak(Box::new(Server::start(&[
        ("synchronous_standby_names", "away"),
        ("synchronous_commit", "local"),
        ("client_min_messages", "error"),
    ])));
    let clock = ManualClock::new(UnixMillis(NOW_MS));
    let fixture = Fixture { role: server.new_role(), server, clock };
    open_with(fixture.patient_database(), fixture.options()).await.unwrap();
    fixture.run("ALTER ROLE current_user SET synchronous_commit = on");

    let versioned = open_with(fixture.patient_database(), fixture.options()).await.unwrap();
    for store in [&versioned, &fixture.store().await] {
        assert_unreplicated(&canceled(&fixture, store.set("k", 1, None)).await);
        assert_unreplicated(&canceled(&fixture, store.set("k", 2, ttl_ms(10))).await);
        assert_eq!(all_keys(store, ListQuery::new()).await, ["k"]);
        assert_unreplicated(&canceled(&fixture, store.delete("k", None)).await);
    }

    // The holder finds its own entry, which is no proof that the standby has it.
    let options = LockOptions::default().wait(Duration::from_secs(1));
    canceled(&fixture, versioned.lock("lock", options)).await;
    assert_eq!(fixture.value("SELECT revision > 3 FROM kv_store_revision").as_deref(), Some("t"));

    // The store's own timeout cancels the wait too.
    let statement_timeout = Duration::from_secs(1);
    let impatient = PostgresOptions { statement_timeout, ..fixture.postgres_options() };
    let store = fixture.open(PostgresDatabase::open(impatient), fixture.options()).await.unwrap();
    let error = eventually("the write reaches its commit", async || {
        Some(store.set("k", 3, None).await.unwrap_err()).filter(|error| !error.retryable())
    });
    assert_unreplicated(&error.await);
}
