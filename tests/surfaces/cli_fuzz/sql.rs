//! Runs `plimsoll fuzz` and `plimsoll lock` on SQL stores with versions.

use std::fs;

use tempfile::{TempDir, tempdir};

use super::{ALL_OPERATIONS, fuzz};
use crate::support::ports::free_port;
use crate::support::{postgres, program};

/// Returns a folder whose `app.yaml` has the store `app:rows` in a database with these fields.
fn configured(database: &str) -> TempDir {
    let folder = tempdir().unwrap();
    let config = format!(
        r#"version: "1.0"
namespace: app
entries:
  - {{ name: db, {database} }}
  - {{ name: rows, kind: store.sql, database: "app:db", table_name: kv, create_table: true,
      version_column_name: version, cleanup_interval: 300ms }}
"#
    );
    fs::write(folder.path().join("app.yaml"), config).unwrap();
    folder
}

fn on_sqlite() -> TempDir {
    configured("kind: db.sql.sqlite, file: rows.db")
}

/// Also returns the argument that starts the server.
fn on_postgres() -> (TempDir, String) {
    let port = free_port();
    let folder = configured(&format!(
        "kind: db.sql.postgres, host: 127.0.0.1, port: {port}, database: postgres, username: test"
    ));
    (folder, format!("--start={}", postgres::start_command(port)))
}

#[test]
fn sqlite_store_with_versions_passes() {
    let report = fuzz(&on_sqlite(), &["app:rows", "--config=app.yaml", "--for=2s"], 0);
    assert_eq!(report["operations"], serde_json::json!(ALL_OPERATIONS));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_store_with_versions_passes_with_kills() {
    let (folder, start) = on_postgres();
    let report =
        fuzz(&folder, &["app:rows", "--config=app.yaml", "--for=15s", "--faults=kill", &start], 0);
    assert_ne!(report["faults"], 0);
}

#[test]
fn lock_command_accepts_a_database_unless_it_is_in_memory() {
    let lock =
        ["lock", "--config=app.yaml", "app:rows", "k", "--", "printenv", "PLIMSOLL_FENCING_TOKEN"];
    let folder = on_sqlite();
    assert_eq!([(); 2].map(|()| program::run(&folder, &lock).stdout), ["1\n", "3\n"]);
    let folder = configured("kind: db.sql.sqlite, file: ':memory:'");
    let ran = program::run(&folder, &lock);
    assert!(ran.code == 2 && ran.stderr.contains("would lock out nobody"), "{}", ran.stderr);
}

#[cfg(deliberate_bugs)]
mod mutants {
    use plimsoll::mutant;

    use super::*;

    fn assert_caught(bug: &str, folder: &TempDir, arguments: &[&str]) {
        let mut fuzz = program::plimsoll(folder, &["fuzz", "app:rows", "--config=app.yaml"]);
        let ran = program::finish(fuzz.args(arguments).env(mutant::VARIABLE, bug), b"");
        assert_eq!(ran.code, 1, "not caught: {bug}: {}{}", ran.stdout, ran.stderr);
        println!("{bug}: {:?}", ran.stdout.lines().find(|line| line.starts_with("FAILED")));
    }

    #[test]
    fn every_mutant_of_versions_is_caught() {
        for bug in mutant::SQL {
            assert_caught(bug, &on_sqlite(), &["--promise=programs", "--for=120s"]);
        }
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn every_mutant_of_postgres_transactions_is_caught() {
        for bug in mutant::POSTGRES {
            let (folder, start) = on_postgres();
            assert_caught(bug, &folder, &["--promise=create,durability", &start]);
        }
    }
}
