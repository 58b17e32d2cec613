//! Tests database files that are locked, read-only, damaged or missing.

use std::time::{Duration, Instant};

use plimsoll::entry::ListQuery;
use plimsoll::error::{Error, ErrorKind, Outcome};
use plimsoll::store::SqlOptions;

use super::{Fixture, SEED_DDL, all_keys, database_at};

fn assert_locked(error: &Error, outcome: Option<Outcome>) {
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.message().contains("locked"), "{error}");
    assert!(error.retryable());
    assert_eq!(error.outcome(), outcome);
}

#[tokio::test]
async fn a_locked_file_is_unavailable_until_it_is_unlocked() {
    let fixture = Fixture::seed();
    let store = fixture.store().await;
    store.set("k", 1, None).await.unwrap();
    let other = fixture.other_program();
    other.execute_batch("BEGIN EXCLUSIVE").unwrap();
    assert_locked(&store.get("k").await.unwrap_err(), None);
    assert_locked(&store.list(&ListQuery::new()).await.unwrap_err(), None);
    assert_locked(&store.set("k", 2, None).await.unwrap_err(), Some(Outcome::None));
    assert_locked(&store.delete("k", None).await.unwrap_err(), Some(Outcome::None));
    other.execute_batch("COMMIT").unwrap();
    assert_eq!(store.get("k").await, Ok(Some(1.into())));
    store.set("k", 3, None).await.unwrap();
    assert_eq!(store.get("k").await, Ok(Some(3.into())));
}

#[tokio::test]
async fn write_waits_for_a_lock_shorter_than_the_busy_timeout() {
    let fixture = Fixture::seed();
    let store = fixture.patient_store().await;
    store.set("k", 1, None).await.unwrap();
    let other = fixture.other_program();
    for round in 0..3 {
        other.execute_batch("BEGIN EXCLUSIVE").unwrap();
        let (get, set, _) = tokio::join!(store.get("k"), store.set("other", round, None), async {
            tokio::time::sleep(Duration::from_millis(30)).await;
            other.execute_batch("COMMIT").unwrap();
        });
        assert_eq!((get, set), (Ok(Some(1.into())), Ok(())));
    }
}

/// In a rollback journal it is the commit that waits for readers.
#[tokio::test]
async fn commit_blocked_by_readers_writes_nothing() {
    let fixture = Fixture::seed();
    let store = fixture.store().await;
    store.set("k", 1, None).await.unwrap();
    let other = fixture.other_program();
    other.execute_batch("BEGIN; SELECT * FROM kv_store").unwrap();
    assert_locked(&store.set("k", 2, None).await.unwrap_err(), Some(Outcome::None));
    assert_eq!(store.get("k").await, Ok(Some(1.into())));
    other.execute_batch("COMMIT").unwrap();
    store.set("k", 3, None).await.unwrap();
    assert_eq!(store.get("k").await, Ok(Some(3.into())));
}

#[tokio::test]
async fn store_opens_on_a_locked_file_and_works_once_it_is_unlocked() {
    let fixture = Fixture::seed();
    let other = fixture.other_program();
    other.execute_batch("BEGIN EXCLUSIVE").unwrap();
    let store = fixture.store().await;
    assert_locked(&store.get("k").await.unwrap_err(), None);
    assert_locked(&store.set("k", 1, None).await.unwrap_err(), Some(Outcome::None));

    // Calls that wait for the same attempt share its error instead of queueing for their own.
    let start = Instant::now();
    let calls: Vec<_> = (0..200)
        .map(|_| {
            let store = store.clone();
            tokio::spawn(async move { store.has("k").await })
        })
        .collect();
    for call in calls {
        assert_locked(&call.await.unwrap().unwrap_err(), None);
    }
    assert!(start.elapsed() < Duration::from_secs(20), "{:?}", start.elapsed());

    other.execute_batch("COMMIT").unwrap();
    store.set("k", 1, None).await.unwrap();
    assert_eq!(store.get("k").await, Ok(Some(1.into())));
}

/// SQLite treats a file with an unknown write version as read-only. Unlike file permissions, this
/// also works when the test runs as root.
#[tokio::test]
async fn read_only_file_allows_reads_and_rejects_writes() {
    let fixture = Fixture::seed();
    fixture.other_program().execute("INSERT INTO kv_store VALUES ('k', '1', NULL)", ()).unwrap();
    let mut bytes = std::fs::read(fixture.path()).unwrap();
    bytes[18] = 9;
    std::fs::write(fixture.path(), bytes).unwrap();
    let store = fixture.store().await;
    assert_eq!(store.get("k").await, Ok(Some(1.into())));
    assert_eq!(store.list(&ListQuery::new()).await.unwrap().items.len(), 1);
    for error in
        [store.set("k", 2, None).await.unwrap_err(), store.delete("k", None).await.unwrap_err()]
    {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert_eq!(error.outcome(), Some(Outcome::None));
        assert!(!error.retryable() && error.message().contains("permissions"), "{error}");
    }
    assert_eq!(store.get("k").await, Ok(Some(1.into())));
}

#[tokio::test]
async fn invalid_database_file_is_an_internal_error() {
    let fixture = Fixture::empty();
    std::fs::write(fixture.path(), "not a database, but long enough to look like a file\n")
        .unwrap();
    for create_table in [false, true] {
        let options = SqlOptions { create_table, ..fixture.options() };
        let error = fixture.open(fixture.database(), options).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Internal, "{error}");
        assert!(error.message().contains("no SQLite database") && !error.retryable(), "{error}");
    }
    let kept = std::fs::read_to_string(fixture.path()).unwrap();
    assert!(kept.starts_with("not a database"), "the file is left alone");
}

#[tokio::test]
async fn damaged_file_causes_internal_errors_and_the_store_stays_usable() {
    let fixture = Fixture::seed();
    let store = fixture.store().await;
    for i in 0..200 {
        fixture
            .other_program()
            .execute(
                "INSERT INTO kv_store VALUES (?1, ?2, NULL)",
                (format!("k{i:03}"), "1".repeat(500)),
            )
            .unwrap();
    }
    // Every page after the first, which keeps the schema.
    let mut bytes = std::fs::read(fixture.path()).unwrap();
    bytes[4_096..].fill(0xa5);
    std::fs::write(fixture.path(), bytes).unwrap();
    for _ in 0..2 {
        for error in [
            store.get("k100").await.unwrap_err(),
            store.has("k100").await.unwrap_err(),
            store.list(&ListQuery::new()).await.unwrap_err(),
            store.set("k100", 1, None).await.unwrap_err(),
            store.delete("k100", None).await.unwrap_err(),
        ] {
            assert_eq!(error.kind(), ErrorKind::Internal, "{error}");
            assert!(error.message().contains("damaged") && !error.retryable(), "{error}");
            assert!(matches!(error.outcome(), None | Some(Outcome::None)));
        }
    }
}

#[tokio::test]
async fn unusable_database_path_is_rejected() {
    let fixture = Fixture::empty();
    let missing_folder = fixture.folder.path().join("missing/test.db");
    for (path, create_table, message) in [
        (fixture.path(), false, "set create_table: true"),
        (missing_folder.clone(), true, "create it, or correct the path"),
        (missing_folder, false, "does not exist"),
        (fixture.folder.path().to_owned(), true, "is a folder"),
        ("".into(), true, "not a path"),
    ] {
        let options = SqlOptions { create_table, ..fixture.options() };
        let error = fixture.open(database_at(&path, Duration::ZERO), options).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert_eq!(error.detail("field"), Some(&"file".into()), "{error}");
        assert!(error.message().contains(message), "{error}");
    }
    assert_eq!(std::fs::read_dir(fixture.folder.path()).unwrap().count(), 0, "nothing was made");
}

#[tokio::test]
async fn removed_database_file_is_detected() {
    let fixture = Fixture::seed();
    let store = fixture.store().await;
    store.set("k", 1, None).await.unwrap();
    std::fs::remove_file(fixture.path()).unwrap();
    let error = store.set("k", 2, None).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Some(Outcome::None)));

    // Another file in its place is used from then on, by readers too.
    fixture.other_program().execute_batch(SEED_DDL).unwrap();
    store.set("k", 3, None).await.unwrap();
    assert_eq!(store.get("k").await, Ok(Some(3.into())));
    let replaced = fixture.other_program();
    let rows: i64 =
        replaced.query_row("SELECT count(*) FROM kv_store", (), |row| row.get(0)).unwrap();
    assert_eq!(rows, 1);
}

#[cfg(unix)]
#[tokio::test]
async fn write_is_acknowledged_only_in_files_that_are_in_place() {
    let ddl = format!("PRAGMA journal_mode = WAL; {SEED_DDL}");
    for (accident, expected) in [
        ("rm *", None),
        ("rm $0", None),
        ("mkdir old; mv $0* old", None),
        ("rm $0-wal", Some("after before")),
        ("rm $0-wal $0-shm", Some("after before")),
        ("mv $1 $0", Some("after restored")),
        ("rm *; mv $1 $0", Some("after restored")),
    ] {
        let (fixture, backup) = (Fixture::with(&ddl), Fixture::with(&ddl));
        backup.run("INSERT INTO kv_store VALUES ('restored', '1', NULL)");
        let store = fixture.store().await;
        store.set("before", 1, None).await.unwrap();
        assert!(store.has("before").await.unwrap());
        let run = |script: &str, other: &Fixture| {
            let mut shell = std::process::Command::new("sh");
            shell.args(["-c", script]).args([fixture.path(), other.path()]);
            assert!(shell.current_dir(fixture.folder.path()).status().unwrap().success());
        };
        run(accident, &backup);

        let written = store.set("after", 1, None).await;
        let Some(expected) = expected else {
            assert_eq!(written.expect_err(accident).outcome(), Some(Outcome::None));
            store.get("before").await.expect_err(accident);
            continue;
        };
        written.expect(accident);
        // The copy is what a crash would leave.
        let copy = Fixture::empty();
        run("cp $0 $1; cp $0-wal $1-wal", &copy);
        for store in [store, copy.store().await] {
            assert_eq!(all_keys(&store, ListQuery::new()).await.join(" "), expected, "{accident}");
        }
    }
}

#[cfg(unix)]
#[tokio::test]
async fn write_fails_if_its_file_is_removed_while_it_waits() {
    let fixture = Fixture::with(&format!("PRAGMA journal_mode = WAL; {SEED_DDL}"));
    let store = fixture.patient_store().await;
    store.set("k", 1, None).await.unwrap();
    let other = fixture.other_program();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let (written, ()) = tokio::join!(store.set("k", 2, None), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        std::fs::remove_file(fixture.path()).unwrap();
        other.execute_batch("COMMIT").unwrap();
    });
    assert_eq!(written.unwrap_err().kind(), ErrorKind::Unavailable);
}

/// A process that may not write beyond a size of file meets a true input and output error, in the
/// middle of a commit.
#[cfg(unix)]
#[test]
fn commit_with_an_io_error_has_an_unknown_outcome() {
    const FOLDER: &str = "PLIMSOLL_TEST_LIMITED_FOLDER";
    const LIMITED: &str = "trap '' XFSZ; ulimit -f 1000; exec \"$0\" \"$@\"";
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    if let Some(folder) = std::env::var_os(FOLDER) {
        return runtime.block_on(write_until_an_error(std::path::Path::new(&folder)));
    }
    let fixture = Fixture::with(&format!("PRAGMA journal_mode = WAL; {SEED_DDL}"));
    let limited = std::process::Command::new("sh")
        .args(["-c", LIMITED])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "sqlite::faults::commit_with_an_io_error_has_an_unknown_outcome"])
        .env(FOLDER, fixture.folder.path())
        .output()
        .unwrap();
    assert!(limited.status.success(), "{limited:?}");

    runtime.block_on(async {
        let store = fixture.store().await;
        let acknowledged = store.get("acknowledged").await.unwrap().expect("was written");
        let acknowledged = acknowledged.as_integer().expect("a number");
        assert!(acknowledged > 0);
        for i in 0..acknowledged {
            assert_eq!(store.get(&format!("k{i}")).await, Ok(Some(large_value(i))));
        }
        let unknown = store.get(&format!("k{acknowledged}")).await.unwrap();
        assert!(unknown.is_none_or(|value| value == large_value(acknowledged)), "half a write");
    });
}

#[cfg(unix)]
async fn write_until_an_error(folder: &std::path::Path) {
    let database = database_at(&folder.join("test.db"), Duration::from_secs(5));
    let options = SqlOptions::new(super::name("kv_store"));
    let store = plimsoll::store::SqlStore::open(database, options).await.expect("opens");
    let store = plimsoll::store::StoreHandle::new("app:records", store);
    let mut acknowledged = 0;
    let error = loop {
        match store.set(&format!("k{acknowledged}"), large_value(acknowledged), None).await {
            Ok(()) => acknowledged += 1,
            Err(error) => break error,
        }
        assert!(acknowledged < 100, "the limit does not hold");
    };
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
    assert!(!error.retryable());

    // The store goes on, with what fits.
    assert_eq!(store.get("k0").await, Ok(Some(large_value(0))));
    store.set("acknowledged", acknowledged, None).await.expect("fits");
}

#[cfg(unix)]
fn large_value(i: i64) -> plimsoll::value::Value {
    format!("{i}:{}", "x".repeat(100_000)).into()
}
