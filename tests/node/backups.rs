//! Backups of a running cluster whose nodes have SQL stores of their own.

use plimsoll::{Config, ErrorKind, blocking};

use crate::support::processes::Processes;

const SQL_STORE: &str = "entries:
  - {name: db, kind: db.sql.sqlite, file: own.db}
  - {name: own, kind: store.sql, database: 'app:db', table_name: own, create_table: true}";

#[test]
fn backup_of_a_cluster_has_no_deleted_value_and_does_not_drop_an_sql_store() {
    let mut cluster = Processes::made();
    for node in 0..cluster.count() {
        cluster.edit(node, |line| if line == "entries:" { SQL_STORE } else { line }.to_owned());
    }
    cluster.run_all();
    cluster.serves();
    cluster.succeed(0, &["set", "deployments", "k", "deleted-secret"]);
    cluster.succeed(0, &["delete", "deployments", "k"]);
    let saved = cluster.folder.path().join("saved");

    let (is_done, text) = cluster.cli(&["backup", "saved"]);
    assert!(!is_done && text.contains("--without app:own"), "{text}");
    let config = Config::for_cluster(&cluster.client_address(0), cluster.secret_file()).unwrap();
    let error = blocking::Plimsoll::open(config).unwrap().backup(&saved).unwrap_err();
    assert!(error.kind() == ErrorKind::Invalid && error.message().contains("app:own"), "{error}");
    assert!(!saved.exists());

    cluster.succeed(0, &["backup", "saved", "--without", "app:own"]);
    let bytes = std::fs::read(saved).unwrap();
    assert!(!bytes.windows(7).any(|window| window == b"-secret"));
}
