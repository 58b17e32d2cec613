//! Tests certificates and TLS settings as users of PostgreSQL have them.
//!
//! The modes are those of libpq, so each case is compared with `psql`.

use std::process::Command;

use plimsoll::sql::{PostgresDatabase, PostgresOptions, RootCertificates, SslMode};

use crate::support::postgres::{DATABASE, PASSWORD, Server};
use crate::support::program::require;
use crate::support::wait::eventually;

/// The file of the server's certificate, the user's file, and whether `verify-ca` and `verify-full`
/// accept the server as `localhost`.
const CASES: [(&str, &str, bool, bool); 11] = [
    ("self", "self", true, true),
    ("self", "root", false, false),
    ("server", "root", true, true),
    ("server", "stranger", false, false),
    ("chain", "root", true, true),
    ("chain", "stranger", false, false),
    ("leaf", "root", false, false),
    // The alternative name hides the common name.
    ("named", "root", true, false),
    ("client", "root", false, false),
    // Signed by a certificate that is no authority.
    ("forgery", "root", false, false),
    ("server", "windows", true, true),
];

const SCRIPT: &str = include_str!("certificates.sh");

/// A server with the certificates.
fn server() -> Server {
    require(&["openssl", "psql"]);
    let server = Server::start(&[]);
    std::fs::write(server.folder().join("certificates.sh"), SCRIPT).unwrap();
    server.request("cd \"$folder\" && sh certificates.sh");
    server
}

/// Restarts a server with other settings of TLS.
fn restart(server: &Server, settings: &[(&str, &str)]) {
    for (name, value) in settings {
        server.run(&format!("ALTER SYSTEM SET {name} = '{value}'"));
    }
    server.stop();
    server.resume();
}

fn use_certificate(server: &Server, name: &str) {
    let file = |end| server.folder().join(format!("{name}.{end}")).display().to_string();
    let (certificate, key) = (file("crt"), file("key"));
    restart(server, &[("ssl_cert_file", &certificate), ("ssl_key_file", &key), ("ssl", "on")]);
}

/// Returns whether `psql` connects.
fn psql_connects(options: &PostgresOptions, mode: &str, roots: &str) -> bool {
    let parameters = format!(
        "host={} port={} dbname={DATABASE} user={} sslmode={mode} sslrootcert={roots}",
        options.host, options.port, options.username
    );
    let mut psql = Command::new("psql");
    psql.args(["-X", "-c", "SELECT 1", &parameters]).env("PGPASSWORD", PASSWORD);
    psql.output().unwrap().status.success()
}

async fn connects(options: PostgresOptions) -> bool {
    let database = PostgresDatabase::open(options);
    let result = database.check().await;
    database.close().await;
    result.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL, psql and openssl"]
async fn certificate_is_accepted_exactly_where_libpq_accepts_it() {
    let server = server();
    let role = server.new_role();
    let mut current = "";
    for (certificate, roots, is_trusted, is_for_host) in CASES {
        if certificate != current {
            use_certificate(&server, certificate);
            current = certificate;
        }
        let file = server.folder().join(format!("{roots}.crt"));
        let roots = || RootCertificates(file.clone());
        for (mode, ssl_mode, expected) in [
            ("require", SslMode::Require, true),
            ("verify-ca", SslMode::VerifyCa(roots()), is_trusted),
            ("verify-full", SslMode::VerifyFull(roots()), is_for_host),
        ] {
            let options = server.options(&role);
            let options = PostgresOptions { host: "localhost".to_owned(), ssl_mode, ..options };
            let name = format!("{mode} {certificate} {}", file.display());
            // With a file that exists, libpq's require is verify-ca.
            let file = if mode == "require" { "none" } else { file.to_str().unwrap() };
            assert_eq!(psql_connects(&options, mode, file), expected, "psql: {name}");
            assert_eq!(connects(options).await, expected, "{name}");
        }
    }
    // The same under TLS 1.2, whose signatures are others.
    use_certificate(&server, "server");
    restart(&server, &[("ssl_max_protocol_version", "TLSv1.2")]);
    for (roots, expected) in [("root", true), ("stranger", false)] {
        let roots = RootCertificates(server.folder().join(format!("{roots}.crt")));
        let (host, ssl_mode) = ("localhost".to_owned(), SslMode::VerifyFull(roots));
        let options = PostgresOptions { host, ssl_mode, ..server.options(&role) };
        assert_eq!(connects(options).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL, psql and openssl"]
async fn preferred_encryption_is_skipped_if_the_server_rejects_it() {
    let server = server();
    let role = server.new_role();
    use_certificate(&server, "self");
    let options = |ssl_mode| PostgresOptions { ssl_mode, ..server.options(&role) };
    let agrees = |options: &PostgresOptions, mode, expected| {
        psql_connects(options, mode, "none") == expected
    };
    // A handshake that fails: the server has old versions of TLS only.
    restart(
        &server,
        &[("ssl_min_protocol_version", "TLSv1"), ("ssl_max_protocol_version", "TLSv1.1")],
    );
    assert!(connects(options(SslMode::Prefer)).await);
    assert!(!connects(options(SslMode::Require)).await);
    restart(&server, &[("ssl_min_protocol_version", "TLSv1.2"), ("ssl_max_protocol_version", "")]);

    // A server that takes this client without encryption only, and one that takes it with only.
    for (from, to, requires) in [("host ", "hostnossl ", false), ("hostnossl ", "hostssl ", true)] {
        server.request(&format!("sed -i 's/^{from}/{to}/' \"$folder/data/pg_hba.conf\""));
        server.stop();
        // The helper that waits for a start connects without encryption.
        server.request("start");
        eventually(to, async || connects(options(SslMode::Prefer)).await.then_some(())).await;
        assert_eq!(connects(options(SslMode::Require)).await, requires, "{to}");
        assert_eq!(connects(options(SslMode::Disable)).await, !requires, "{to}");
        assert!(agrees(&options(SslMode::Prefer), "prefer", true), "{to}");
        assert!(agrees(&options(SslMode::Require), "require", requires), "{to}");
    }
    let wrong = Some(plimsoll::sql::Password::new("wrong"));
    let error =
        PostgresDatabase::open(PostgresOptions { password: wrong, ..options(SslMode::Prefer) });
    let error = error.check().await.unwrap_err();
    assert_eq!(error.detail("field"), Some(&"password".into()), "{error}");
}
