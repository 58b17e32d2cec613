//! Opens the tables that earlier releases have written in PostgreSQL and SQLite.

use std::fs;

use super::sets::{Store, differing_keys, expected, unpack};
use crate::support::postgres::{self, PASSWORD, SUPERUSER};
use crate::support::program::{command, finish, require};

#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_dumps_open() {
    require(&["psql"]);
    let server = postgres::shared();
    let port = server.port();
    for commit in ["d9e759c4", "6dae5162"] {
        let set = unpack(&format!("postgres-{commit}"));
        // A dump names the schema `public`, so it needs a database of its own.
        let database = postgres::unique_name();
        server.run(&format!("CREATE DATABASE {database}"));
        let url = format!("postgres://{SUPERUSER}@127.0.0.1:{port}/{database}");
        let mut psql = command("psql", &set, &["-X", "-vON_ERROR_STOP=1", "-fdump.sql", &url]);
        let loaded = finish(psql.env("PGPASSWORD", PASSWORD), b"");
        assert_eq!(loaded.code, 0, "{loaded:?}");

        let config = format!(
            r#"version: "1.0"
namespace: app
entries:
  - {{ name: db, kind: db.sql.postgres, host: 127.0.0.1, port: {port}, database: {database},
      username: {SUPERUSER}, password: {PASSWORD} }}
  - {{ name: plain, kind: store.sql, database: "app:db", table_name: plain }}
  - {{ name: jsonb, kind: store.sql, database: "app:db", table_name: jsonb }}
  - {{ name: versioned, kind: store.sql, database: "app:db", table_name: versioned, version_column_name: version }}
"#
        );
        fs::write(set.path().join("plimsoll.yaml"), config).unwrap();
        for name in ["plain", "jsonb", "versioned"] {
            let store = Store::new(&set, &[&format!("app:{name}"), "--config", "plimsoll.yaml"]);
            store.assert_whole_and_writable(expected(set.path().join(format!("{name}.json"))));
        }
    }
}

/// Shows that the comparison covers each field of an entry, and the set of keys.
#[test]
fn each_change_of_a_row_is_noticed() {
    let changes = [
        ("UPDATE t SET value = CAST('42.0' AS BLOB) WHERE key = 'counter'", "counter"),
        ("UPDATE t SET expires_at = 200000000000000 WHERE key = 'counter'", "counter"),
        ("UPDATE t SET version = version + 1 WHERE key = 'counter'", "counter"),
        ("DELETE FROM t WHERE key = 'user:299'", "user:299"),
        ("INSERT INTO t (key, value, version) VALUES ('user:007', x'31', 1)", "user:007"),
    ];
    for (change, key) in changes {
        let set = unpack("stores-6dae5162");
        let single = set.path().join("single");
        let database = rusqlite::Connection::open(single.join("versions.db")).unwrap();
        database.execute(change, []).unwrap();
        drop(database);

        let found = Store::new(&single, &["app:s", "--config", "versions.yaml"]).list();
        assert_eq!(differing_keys(&found, &expected(single.join("versions.json"))), [key]);
    }
}
