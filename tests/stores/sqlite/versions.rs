//! Tests versions and exact deadlines on every database. Each store has connections of its own, as in
//! separate processes.

use std::time::Duration;

use futures_util::future::join_all;
use plimsoll::clock::UnixMillis;
use plimsoll::limits::{KEY_BYTES_MAX, TTL_MS_MAX};
use plimsoll::store::{LockOptions, SqlOptions, SqlStore, StoreHandle};
use plimsoll::{
    Condition, Entry, ErrorKind, Key, ListQuery, Operation, Outcome, PutOptions, Ttl, Version,
};
use tokio::time::timeout;

use super::{Fixture, NOW_MS, all_keys, name, ttl_ms};

database_tests!(
    deadline_is_stored_exactly,
    new_table_holds_the_longest_key,
    existing_table_gets_versions_by_the_sql_in_the_errors,
    unsuitable_names_and_columns_are_rejected,
    versions_grow_when_rows_are_removed_or_ahead_of_the_counter,
    new_epoch_rejects_old_versions_at_once,
    one_of_two_transactions_that_check_each_others_key_succeeds,
    rejected_row_undoes_only_its_transaction,
    entry_is_never_absent_while_its_renewal_commits,
    lock_passes_between_stores_with_growing_tokens
);

async fn open(fixture: &Fixture) -> StoreHandle {
    open_with(fixture.patient_database(), fixture.options()).await.unwrap()
}

pub(super) async fn open_with(
    database: impl Into<plimsoll::sql::Database>,
    options: SqlOptions,
) -> plimsoll::Result<StoreHandle> {
    let options = SqlOptions { create_table: true, ..options };
    let store = SqlStore::open_versioned(database, options, name("version")).await?;
    Ok(StoreHandle::new("app:records", store))
}

/// Runs the SQL that the error of opening the store suggests.
pub(super) async fn follow_advice(fixture: &Fixture) {
    let error = open_with(fixture.database(), fixture.options()).await.unwrap_err();
    assert_eq!(error.detail("field"), Some(&"version_column_name".into()), "{error}");
    fixture.run(error.message().split_once('\n').unwrap().1);
}

fn put(key: &str) -> Operation {
    Operation::Put { key: Key::new(key).unwrap(), value: 1.into(), options: PutOptions::default() }
}

fn if_unchanged(entry: &Entry) -> PutOptions {
    PutOptions { condition: Condition::Version(entry.version), ttl: None }
}

fn revision(entry: &Entry) -> u64 {
    let Version::Numbered { revision, .. } = entry.version else { panic!("{entry:?}") };
    revision
}

#[tokio::main(flavor = "current_thread")]
async fn deadline_is_stored_exactly() {
    let fixture = Fixture::empty();
    for store in [open(&fixture).await, fixture.store().await] {
        for (deadline, stored) in [
            (NOW_MS + 777, NOW_MS + 777),
            (NOW_MS - 5, NOW_MS + 1),
            (u64::MAX, NOW_MS + TTL_MS_MAX),
        ] {
            let ttl = Some(Ttl::until(UnixMillis(deadline), UnixMillis(NOW_MS - 60_000)));
            let entry =
                store.put("k", 1, PutOptions { ttl, ..PutOptions::default() }).await.unwrap();
            assert_eq!(entry.expires_at, Some(UnixMillis(stored)));
            assert_eq!(store.entry("k").await, Ok(Some(entry)));
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn new_table_holds_the_longest_key() {
    let fixture = Fixture::empty();
    let store = open(&fixture).await;
    let keys = ["k".repeat(KEY_BYTES_MAX), "😀".repeat(KEY_BYTES_MAX / 4)];
    store.transact(&[put(&keys[0]), put(&keys[1])]).await.unwrap();
    assert_eq!(all_keys(&store, ListQuery::new()).await, keys);
}

#[tokio::main(flavor = "current_thread")]
async fn existing_table_gets_versions_by_the_sql_in_the_errors() {
    let fixture = Fixture::seed();
    fixture.run("INSERT INTO kv_store VALUES ('old', '1', NULL)");
    // First the column, then the counter.
    follow_advice(&fixture).await;
    follow_advice(&fixture).await;

    let store = open(&fixture).await;
    let old = store.entry("old").await.unwrap().unwrap();
    assert_eq!(revision(&old), 0);
    assert_eq!(revision(&store.put("old", 2, if_unchanged(&old)).await.unwrap()), 1);
    assert_eq!(
        store.put("old", 3, if_unchanged(&old)).await.unwrap_err().kind(),
        ErrorKind::Conflict
    );

    fixture.run("DELETE FROM kv_store_revision");
    assert_eq!(store.set("new", 1, None).await.unwrap_err().kind(), ErrorKind::Invalid);
    follow_advice(&fixture).await;
    assert_eq!(revision(&store.put("new", 1, PutOptions::default()).await.unwrap()), 2);
}

#[tokio::main(flavor = "current_thread")]
async fn unsuitable_names_and_columns_are_rejected() {
    let fixture = Fixture::seed();
    fixture.run("ALTER TABLE kv_store ADD COLUMN version TEXT");
    for (options, problem) in [
        (fixture.options(), "does not hold revisions"),
        (SqlOptions { expire_column: name("version"), ..fixture.options() }, "are both"),
        (SqlOptions::new(name(&"t".repeat(55))), "shorten table_name"),
    ] {
        let error = open_with(fixture.database(), options).await.unwrap_err();
        assert!(error.kind() == ErrorKind::Invalid && error.message().contains(problem), "{error}");
    }
}

#[tokio::main(flavor = "current_thread")]
async fn versions_grow_when_rows_are_removed_or_ahead_of_the_counter() {
    let fixture = Fixture::empty();
    let store = open(&fixture).await;
    store.set("k", 1, None).await.unwrap();
    for (sql, expected) in [
        ("DELETE FROM kv_store", 2),
        ("UPDATE kv_store SET version = 50", 51),
        ("DELETE FROM kv_store", 52),
    ] {
        fixture.run(sql);
        assert_eq!(revision(&store.put("k", 1, PutOptions::default()).await.unwrap()), expected);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn new_epoch_rejects_old_versions_at_once() {
    let fixture = Fixture::empty();
    let store = open(&fixture).await;
    let old = store.put("k", 1, PutOptions::default()).await.unwrap();
    fixture.run("UPDATE kv_store_revision SET epoch = 7, revision = revision + 1000");
    assert_eq!(
        store.put("k", 2, if_unchanged(&old)).await.unwrap_err().kind(),
        ErrorKind::Conflict
    );
    let current = store.entry("k").await.unwrap().unwrap();
    let new = store.put("k", 2, if_unchanged(&current)).await.unwrap();
    assert_eq!(new.version, Version::Numbered { epoch: 7, revision: 1002 });
}

#[tokio::main(flavor = "current_thread")]
async fn one_of_two_transactions_that_check_each_others_key_succeeds() {
    let fixture = Fixture::empty();
    let stores = join_all([open(&fixture), open(&fixture)]).await;
    for round in 0..50 {
        let keys = [format!("a{round}"), format!("b{round}")];
        let transact = async |own: usize| {
            let key = Key::new(&keys[1 - own]).unwrap();
            let check = Operation::Check { key, condition: Condition::Absent };
            // With a lock for each row, the opposite orders would deadlock.
            let (first, second) = (put(["x", "y"][own]), put(["y", "x"][own]));
            stores[own].transact(&[first, second, check, put(&keys[own])]).await.err()
        };
        let errors = join_all([transact(0), transact(1)]).await;
        let kinds: Vec<_> = errors.iter().flatten().map(plimsoll::Error::kind).collect();
        assert_eq!(kinds, [ErrorKind::AlreadyExists], "{errors:?}");
    }
}

#[tokio::main(flavor = "current_thread")]
async fn rejected_row_undoes_only_its_transaction() {
    let fixture = Fixture::with(
        "CREATE TABLE kv_store (key VARCHAR(5) PRIMARY KEY CHECK (key <> 'bad'), value BYTEA, \
         expires_at BIGINT, version BIGINT NOT NULL)",
    );
    follow_advice(&fixture).await;
    let store = open(&fixture).await;
    let transactions =
        [["a", "b"], ["c", "bad"], ["d", "too long"], ["e", "f"]].map(|it| it.map(put));
    let results = join_all(transactions.iter().map(|it| store.transact(it))).await;
    for result in &results[1..3] {
        let error = result.as_ref().unwrap_err();
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Invalid, Some(Outcome::None)));
    }
    assert_eq!(all_keys(&store, ListQuery::new()).await, ["a", "b", "e", "f"]);
}

#[tokio::main(flavor = "current_thread")]
async fn entry_is_never_absent_while_its_renewal_commits() {
    let fixture = Fixture::empty();
    let store = open(&fixture).await;
    store.set("k", 1, ttl_ms(10)).await.unwrap();
    let renewal = "UPDATE kv_store_revision SET revision = 2; \
                   UPDATE kv_store SET expires_at = NULL, version = 2";
    let commit = fixture.begin(renewal).await;
    fixture.clock.advance_ms(10);
    let commit_late = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        commit.await;
    };
    let keys = all_keys(&store, ListQuery::new());
    let (value, has, keys, ()) = tokio::join!(store.get("k"), store.has("k"), keys, commit_late);
    assert_eq!((value, has, keys), (Ok(Some(1.into())), Ok(true), vec!["k".to_owned()]));
}

#[tokio::main(flavor = "current_thread")]
async fn lock_passes_between_stores_with_growing_tokens() {
    let fixture = Fixture::empty();
    let (one, other) = (open(&fixture).await, open(&fixture).await);
    // Without polling, a holder would read the key only after 10 s.
    let soon = Duration::from_secs(8);
    let first = one.lock("k", LockOptions::default()).await.unwrap();
    let mut waiting = Box::pin(other.lock("k", LockOptions::default()));
    assert!(timeout(Duration::from_millis(400), &mut waiting).await.is_err());
    first.release().await.unwrap();
    let second = timeout(soon, waiting).await.unwrap().unwrap();

    let entry = one.entry("k").await.unwrap().unwrap();
    assert_eq!(entry.expires_at, Some(UnixMillis(NOW_MS + 31_500)));
    fixture.clock.advance_ms(31_500);
    let third = one.lock("k", LockOptions::default()).await.unwrap();
    let loss = timeout(soon, second.lost()).await.unwrap();
    assert_eq!(loss.detail("reason"), Some(&"removed".into()));
    assert!(first.token() < second.token() && second.token() < third.token());
}
