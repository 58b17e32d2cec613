//! Tests tokens, policies, TLS, and the rules for addresses.
#![cfg(unix)]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use futures_util::future::join_all;
use plimsoll::config::{GrpcOptions, LoadOptions};
use plimsoll::error::Result;
use plimsoll::server::{Server, proto};
use plimsoll::{Config, Plimsoll};
use serde_json::json;
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use super::grpc_client::{Channel, origin};
use super::{CACHE, Served};
use crate::support::program::require;

pub(super) const TOKENS: &str = "tokens: [{actor: ann, file: ann.token, groups: [editors]}, \
                      {actor: bob, file: bob.token, meta: {level: 2}}, {actor: eve, file: eve.token}]";
const TLS: &str = "tls: {cert: server.crt, key: server.key}";

/// Returns a configuration in which editors may do everything, and actors of level 2 may read.
fn config(folder: &Path, grpc: &str) -> Result<Config> {
    let yaml = format!(
        "version: '1.0'
namespace: app
entries:
  - {{name: cache, kind: store.memory}}
  - name: editors
    kind: security.policy
    groups: [editors]
    policy: {{effect: allow, actions: '*', resources: '*'}}
  - name: readers
    kind: security.policy
    policy:
      effect: allow
      actions: [store.get, store.key.get]
      resources: '*'
      conditions: [{{field: actor.meta.level, operator: eq, value: 2}}]
  - {{name: writers, kind: security.policy, policy: {{effect: allow, actions: '*', resources: '*',
     conditions: [{{field: actor.id, operator: eq, value: eve}}]}}}}
cluster: {{enabled: true, raft: {{data_dir: data}}, grpc: {{{grpc}}}}}"
    );
    Config::parse(&yaml, folder, "app.yaml", LoadOptions::default())
}

pub(super) fn token(digit: &str) -> String {
    digit.repeat(64)
}

fn write_private(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

pub(super) fn folder_with_tokens() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    write_private(&folder.path().join("ann.token"), &format!("\u{feff}{}\r\n", token("a")));
    write_private(&folder.path().join("bob.token"), &token("b"));
    write_private(&folder.path().join("eve.token"), &token("e"));
    folder
}

pub(super) async fn serve(folder: tempfile::TempDir, grpc: &str) -> Served {
    Served::start(config(folder.path(), &format!("bind_addr: 127.0.0.1, {grpc}")).unwrap(), folder)
        .await
}

/// Returns the message with which a server does not start.
async fn start_error(folder: &Path, grpc: &str) -> String {
    let config = config(folder, &format!("bind_addr: 127.0.0.1, {grpc}")).unwrap();
    let engine = Plimsoll::open(config).await.unwrap();
    let mut options = engine.config().grpc().unwrap().clone();
    options.address.set_port(0);
    Server::start(&engine, &options).await.unwrap_err().message().to_owned()
}

#[tokio::test]
async fn token_selects_the_actor_whose_policies_apply() {
    let served = serve(folder_with_tokens(), TOKENS).await;
    let http = |digit| served.http().with("authorization", &format!("bearer {}", token(digit)));
    let (key, sessions) = (format!("{CACHE}/entries/k"), format!("{CACHE}/sessions"));

    assert_eq!(http("a").send("PUT", &key, "1").await.status, 200);
    assert_eq!(http("b").get(&key).await.json()["value"], 1);
    assert_eq!(http("b").send("PUT", &key, "2").await.status, 403);
    assert_eq!(http("b").send("POST", &sessions, "").await.status, 403);
    assert_eq!(http("b").get("/v1/status").await.json()["stores"], json!(["app:cache"]));
    for stranger in [served.http(), http("c"), http("")] {
        let reply = stranger.get(&key).await;
        assert_eq!(
            (reply.status, reply.headers["www-authenticate"].as_bytes()),
            (401, &b"Bearer"[..])
        );
    }

    let session = http("a").send("POST", &sessions, "").await.json()["session"].clone();
    let request_id = format!("{}/1", session.as_str().unwrap());
    for (digit, status) in [("e", 410), ("a", 200)] {
        let reply = http(digit).with("idempotency-key", &request_id).send("PUT", &key, "3").await;
        assert_eq!(reply.status, status, "{reply:?}");
    }

    let rows =
        [("a", Ok(true)), ("b", Err(Code::PermissionDenied)), ("c", Err(Code::Unauthenticated))];
    for (digit, expected) in rows {
        let has = proto::HasRequest { store: "app:cache".into(), key: "k".into() };
        let mut request = tonic::Request::new(has);
        let header = format!("Bearer {}", token(digit)).parse().unwrap();
        request.metadata_mut().insert("authorization", header);
        let reply = served.grpc().await.has(request).await;
        assert_eq!(reply.map(|it| it.into_inner().present).map_err(|it| it.code()), expected);
    }
}

#[tokio::test]
async fn calls_without_a_token_do_not_use_up_the_memory_of_others() {
    let served = serve(folder_with_tokens(), TOKENS).await;
    let mut streams = Vec::new();
    let rejection = loop {
        let health =
            HealthClient::with_origin(Channel::open(served.address()).await.unwrap(), origin());
        let watch = async |_| health.clone().watch(HealthCheckRequest::default()).await;
        streams.extend(join_all((0..512).map(watch)).await);
        if let Some(Err(status)) = streams.last() {
            break status.code();
        }
    };
    assert_eq!(rejection, Code::ResourceExhausted);
    let ann = served.http().with("authorization", &format!("Bearer {}", token("a")));
    assert_eq!(ann.get(CACHE).await.status, 200);
}

#[tokio::test]
async fn server_without_tokens_rejects_requests_of_web_pages() {
    let served = Served::memory().await;
    let status = async |name, value| served.http().with(name, value).get(CACHE).await.status;
    assert_eq!(status("origin", "https://page.example").await, 403);
    assert_eq!(status("host", "page.example:7949").await, 403);
    assert_eq!(status("host", "localhost:7949").await, 200);
    assert_eq!(status("host", "[::1]:7949").await, 200);
}

#[tokio::test]
async fn address_other_than_loopback_needs_tls_and_tokens() {
    let read = |fields: &str| config(Path::new("."), &format!("bind_addr: 0.0.0.0, {fields}"));
    for (fields, missing) in [("", "tls and tokens"), (TLS, "tokens"), (TOKENS, "tls")] {
        let message = read(fields).unwrap_err().message().to_owned();
        assert!(message.contains(&format!("add {missing} to cluster.grpc")), "{message}");
    }
    assert_eq!(read(&format!("{TLS}, {TOKENS}")).unwrap().grpc().unwrap().address.port(), 7949);

    let options = GrpcOptions::new(([0, 0, 0, 0], 0).into());
    let error = Server::start(&Served::memory().await.engine, &options).await.unwrap_err();
    assert!(error.message().contains("add tls and tokens"), "{error}");
}

#[tokio::test]
async fn unusable_token_or_certificate_prevents_the_start() {
    let folder = folder_with_tokens();
    let (folder, bob) = (folder.path(), folder.path().join("bob.token"));
    write_private(&bob, "password");
    assert!(start_error(folder, TOKENS).await.contains("64 hexadecimal digits"));
    write_private(&bob, &token("a"));
    assert!(start_error(folder, TOKENS).await.contains("also another token"));
    assert!(start_error(folder, TLS).await.contains("server.crt for TLS"));
    fs::write(folder.join("server.crt"), "text").unwrap();
    assert!(start_error(folder, TLS).await.contains("no certificate in PEM format"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs curl and openssl"]
async fn server_with_a_certificate_accepts_only_tls() {
    let folder = folder_with_tokens();
    let certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test \
                       -addext subjectAltName=IP:127.0.0.1 -keyout server.key -out server.crt";
    require(&["curl", "openssl"]);
    shell(folder.path(), certificate).unwrap();
    let served = serve(folder, &format!("{TLS}, {TOKENS}")).await;
    let curl = |options: &str| {
        let (token, address) = (token("a"), served.address());
        let line = format!(
            "curl -sf --noproxy '*' -H 'authorization: Bearer {token}' {options}{address}{CACHE}"
        );
        shell(served.folder.path(), &line)
    };
    for version in ["--http1.1", "--http2"] {
        assert!(
            curl(&format!("{version} --cacert server.crt https://")).unwrap().contains("memory")
        );
    }
    let head = "-I --http2 -w %{http_code} --no-fail -o head --cacert server.crt https://";
    assert_eq!(curl(head).unwrap(), "200");
    assert_eq!(curl("http://"), None);
}

/// Returns the output of a command, or None if it fails.
pub(super) fn shell(folder: &Path, line: &str) -> Option<String> {
    let output = Command::new("sh").args(["-c", line]).current_dir(folder).output().unwrap();
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
