//! Tests servers with a Unix socket.

use plimsoll::config::{Config, LoadOptions};

use plimsoll::engine::Plimsoll;
use plimsoll::sql::{PostgresDatabase, PostgresOptions, RootCertificates, SslMode};

use super::Fixture;
use crate::support::postgres::PASSWORD;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn socket_connects_whatever_the_sslmode() {
    let fixture = Fixture::seed();
    let folder = fixture.server.folder().to_str().unwrap().to_owned();
    let encoded = folder.replace('/', "%2F");
    let missing = || RootCertificates("/nowhere/ca.pem".into());
    for (host, ssl_mode) in [
        (&folder, SslMode::default()),
        (&folder, SslMode::Disable),
        (&folder, SslMode::Require),
        (&folder, SslMode::VerifyFull(missing())),
        (&encoded, SslMode::default()),
    ] {
        let options = PostgresOptions {
            host: host.clone(),
            ssl_mode: ssl_mode.clone(),
            ..fixture.postgres_options()
        };
        let store = fixture.open(PostgresDatabase::open(options), fixture.options()).await;
        let store = store.unwrap_or_else(|error| panic!("{host} {ssl_mode:?}: {error}"));
        store.set("k", 1, None).await.unwrap();
        assert_eq!(store.get("k").await, Ok(Some(1.into())));
    }
}

/// A statement over a socket is canceled over a socket too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn statement_over_a_socket_is_canceled() {
    let fixture = Fixture::seed();
    let options = PostgresOptions {
        host: fixture.server.folder().to_str().unwrap().to_owned(),
        ssl_mode: SslMode::default(),
        statement_timeout: std::time::Duration::from_millis(200),
        ..fixture.postgres_options()
    };
    let store = fixture.impatient_store(options).await;
    let other = fixture.lock_rows().await;
    let error = store.set("k", 2, None).await.unwrap_err();
    assert_eq!(error.outcome(), Some(plimsoll::error::Outcome::None), "{error}");
    other.batch_execute("COMMIT").await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn configuration_names_the_folder_of_a_socket() {
    let fixture = Fixture::seed();
    let text = format!(
        "version: \"1.0\"\nnamespace: app\nentries:\n  \
         - {{name: db, kind: db.sql.postgres, host: {}, port: {}, database: postgres, \
         username: {}, password: {PASSWORD}, options: {{sslmode: require}}}}\n  \
         - {{name: s, kind: store.sql, database: app:db, table_name: kv_store}}\n",
        fixture.server.folder().display(),
        fixture.server.port(),
        fixture.role
    );
    let config = Config::parse(&text, ".", "t.yaml", LoadOptions::default()).unwrap();
    let engine = Plimsoll::open(config).await.unwrap();
    engine.store("app:s").await.unwrap().set("k", 1, None).await.unwrap();
    engine.close().await;
}
