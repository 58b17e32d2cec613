//! Counts the steps of each statement in a small and in a large table.
//!
//! SQLite counts the steps of its virtual machine, and each row that it reads takes at least one.

use std::sync::Arc;

use rusqlite::{Connection, StatementStatus};

use super::namespace_rows::{self, NamespaceKey};
use super::statements::TableInfo;
use super::{reader, transaction, writer};
use crate::adapters::sql::schema::{Dialect, KeyLimit};
use crate::adapters::sql::{Identifier, SqlClock, TableNames, Transaction, Versions};
use crate::core::kv_api::{Range, Record};
use crate::core::policy::Rights;
use crate::core::types::clock::{ManualClock, UnixMillis};
use crate::core::types::entry::ReadPurpose;
use crate::core::types::entry::{Key, ListQuery, Operation, PutOptions, Ttl};

const NOW: UnixMillis = UnixMillis(1_000_000);

/// Most steps of one statement in all its calls together. A scan of the small table takes more.
const STEPS_MAX: i32 = 15_000;

/// Creates a table of each size, and runs `check` on it with and without statistics.
///
/// `insert` selects from `numbers`, which has the column `i`.
fn for_each_table(ddl: &str, insert: &str, check: impl Fn(&Connection)) {
    for rows in [20_000, 200_000] {
        let connection = Connection::open_in_memory().expect("opens");
        let numbers = format!(
            "WITH RECURSIVE numbers(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM numbers WHERE i < {rows})"
        );
        connection.execute_batch(&format!("{ddl} {numbers} {insert}")).expect("valid");
        check(&connection);
        connection.execute_batch("ANALYZE").expect("valid");
        check(&connection);
    }
}

/// Checks that each statement has run since the last check, and has taken few steps.
fn assert_few_steps(connection: &Connection, statements: &[&str]) {
    for sql in statements {
        let statement = connection.prepare_cached(sql).expect("valid");
        let steps = statement.reset_status(StatementStatus::VmStep);
        assert!((1..=STEPS_MAX).contains(&steps), "{steps} steps: {sql}");
    }
}

fn check_store(connection: &Connection, table: &Arc<TableInfo>) {
    let key = Key::new("k").expect("valid");
    let write = |write: writer::Write| assert!(write(connection).is_ok());
    let sql = &table.statements;
    if let Some(versioned) = &sql.transaction {
        let put =
            Operation::Put { key: key.clone(), value: 1.into(), options: PutOptions::default() };
        for operation in [put, Operation::Delete { key: key.clone(), if_version: None }] {
            let operations = Transaction::single(operation);
            write(transaction::write(Arc::clone(table), operations, vec![b"1".to_vec()]));
        }
        assert_few_steps(connection, &[&versioned.read_counter, &versioned.set_counter]);
        assert_few_steps(connection, &[&versioned.read_row, &versioned.upsert, &versioned.delete]);
    } else {
        for ttl in [None, Ttl::from_ms(10).expect("valid")] {
            write(writer::upsert(Arc::clone(table), key.clone(), b"1".to_vec(), ttl));
        }
        write(writer::delete(Arc::clone(table), key.clone()));
        assert_few_steps(connection, &[&sql.upsert, &sql.upsert_ttl, &sql.delete]);
    }

    assert!(matches!(reader::entry(connection, table, &key, ReadPurpose::Get), Ok(None)));
    assert!(matches!(reader::has(connection, table, &key, None), Ok(false)));
    for (prefix, cursor) in [("", ""), ("", "session:5"), ("session:", "")] {
        let query = ListQuery::new().prefix(prefix).after(cursor).limit(50);
        let page = reader::list(connection, table, &query, &Rights::unrestricted(), None);
        assert!(page.is_ok_and(|page| page.found.items.len() == 50));
    }
    assert!(matches!(writer::delete_expired(connection, table), Ok(0)));
    assert_few_steps(connection, &[&sql.entry, &sql.has, &sql.list, &sql.delete_expired]);
}

#[test]
fn statements_of_a_store_do_not_grow_with_the_table() {
    let name = |name| Identifier::new(name).expect("a valid name");
    let names = TableNames {
        table: name("kv_store"),
        key: name("key"),
        payload: name("value"),
        expire: name("expires_at"),
    };
    let versions = Versions::new(&names, name("version")).expect("valid");
    let insert = "INSERT INTO kv_store SELECT 'session:' || i, '1', 2000000 + i * 7919 % 20000, 0 FROM numbers";
    for_each_table(&names.ddl_with(Dialect::Sqlite, Some(&versions)), insert, |connection| {
        for versions in [None, Some(&versions)] {
            let clock = SqlClock::Bound(Arc::new(ManualClock::new(NOW)));
            let table = TableInfo::new(names.clone(), versions, KeyLimit::default(), clock);
            check_store(connection, &Arc::new(table));
        }
    });
}

#[test]
fn statements_of_namespaces_do_not_grow_with_the_table() {
    let insert = "INSERT INTO kv SELECT 'app', 'session:' || i, '1', NULL, 2000 + i FROM numbers";
    for_each_table(namespace_rows::DDL, insert, |connection| {
        let key = NamespaceKey::new(b"app", b"k");
        let record = Record { value: "1".into(), metadata: None, expiration: Some(2_000) };
        assert!(namespace_rows::write(connection, &key, &record, NOW).is_ok());
        assert!(matches!(namespace_rows::read(connection, &key, NOW), Ok(Some(_))));
        assert!(namespace_rows::remove(connection, &key).is_ok());
        for (prefix, after) in [("", None), ("", Some("session:5")), ("session:", None)] {
            let range = Range { prefix: prefix.into(), after: after.map(Into::into), rows_max: 50 };
            let batch = namespace_rows::scan(connection, b"app", &range, NOW);
            assert!(batch.is_ok_and(|batch| batch.rows.len() == 50));
        }
        assert_few_steps(connection, &namespace_rows::STATEMENTS);
    });
}
