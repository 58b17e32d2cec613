//! Tests names, roles and restarts as users of PostgreSQL have them.

use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::sql::{Identifier, PostgresDatabase, PostgresOptions};
use plimsoll::store::SqlOptions;

use super::{Fixture, name};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn table_name_may_have_a_schema() {
    let fixture = Fixture::seed();
    let schema = format!("{}_shop", fixture.role);
    let table = |table: &str| Identifier::with_schema(&format!("{schema}.{table}")).unwrap();
    let options = SqlOptions { table: table("Orders"), create_table: true, ..fixture.options() };
    let error = fixture.open(fixture.database(), options.clone()).await.unwrap_err();
    assert_eq!(error.detail("field"), Some(&"table_name".into()), "{error}");
    assert!(error.message().contains("create the schema"), "{error}");

    fixture.server.run(&format!("CREATE SCHEMA {schema} AUTHORIZATION {}", fixture.role));
    let store = fixture.open(fixture.database(), options).await.unwrap();
    store.set("k", 1, None).await.unwrap();
    assert_eq!(store.get("k").await, Ok(Some(1.into())));
    let count = format!("SELECT count(*) FROM {schema}.\"Orders\"");
    assert_eq!(fixture.value(&count).as_deref(), Some("1"));
    assert_eq!(fixture.value("SELECT count(*) FROM kv_store").as_deref(), Some("0"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn missing_table_error_suggests_the_lower_case_name() {
    let fixture = Fixture::seed();
    let options = SqlOptions { table: name("KV_Store"), ..fixture.options() };
    let error = fixture.open(fixture.database(), options).await.unwrap_err();
    assert_eq!(error.detail("field"), Some(&"table_name".into()), "{error}");
    assert!(error.message().contains("write kv_store"), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn read_only_role_can_read() {
    let fixture = Fixture::seed();
    fixture.store().await.set("k", 1, None).await.unwrap();
    let reader = fixture.server.new_role();
    fixture.run(&format!(
        "GRANT USAGE ON SCHEMA {0} TO {reader}; GRANT SELECT ON kv_store TO {reader}",
        fixture.role
    ));
    let options = PostgresOptions { username: reader, ..fixture.postgres_options() };
    let table = Identifier::with_schema(&format!("{}.kv_store", fixture.role)).unwrap();
    // create_table is for a table that is missing.
    let table = SqlOptions { table, create_table: true, ..fixture.options() };
    let store = fixture.open(PostgresDatabase::open(options), table).await.unwrap();
    assert_eq!(store.get("k").await, Ok(Some(1.into())));
    assert_eq!(store.list(&plimsoll::entry::ListQuery::new()).await.unwrap().items.len(), 1);
    let error = store.set("k", 2, None).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    assert_eq!(error.outcome(), Some(Outcome::None));
    assert!(store.delete("k", None).await.is_err());
    assert_eq!(store.get("k").await, Ok(Some(1.into())));
}
