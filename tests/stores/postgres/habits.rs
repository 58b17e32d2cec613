//! Tests names, roles and restarts as users of PostgreSQL have them.

use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::sql::{Identifier, PostgresDatabase, PostgresOptions};
use plimsoll::store::SqlOptions;

use super::versions::open_with;
use super::{Fixture, name, ttl_ms};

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

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn empty_search_path_is_a_mistake_of_the_configuration() {
    let fixture = Fixture::with("ALTER ROLE current_user SET search_path = ''");
    let options = SqlOptions { create_table: true, ..fixture.options() };
    let error = fixture.open(fixture.database(), options).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    assert_eq!(error.detail("field"), Some(&"table_name".into()), "{error}");
    assert_eq!(error.detail("sqlstate"), Some(&"3F000".into()), "{error}");
    assert!(error.message().contains("search_path"), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn read_that_waits_for_writers_keeps_the_details_of_its_error() {
    let fixture = Fixture::with("ALTER ROLE current_user SET lock_timeout = '200ms'");
    let store = open_with(fixture.database(), fixture.options()).await.unwrap();
    store.set("expired", 1, ttl_ms(1)).await.unwrap();
    fixture.clock.advance_ms(1);
    let commit = fixture.begin("SELECT FROM kv_store_revision FOR UPDATE").await;
    for error in [
        store.list(&plimsoll::entry::ListQuery::new()).await.unwrap_err(),
        store.get("expired").await.unwrap_err(),
    ] {
        assert_eq!(error.detail("sqlstate"), Some(&"55P03".into()), "{error}");
        assert_eq!(error.detail("reason"), Some(&"contended".into()), "{error}");
        assert_eq!((error.outcome(), error.detail("outcome")), (None, None));
        assert!(error.retryable());
    }
    commit.await;
}
