//! Tests the metrics and the log of the server.
#![cfg(unix)]

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use plimsoll::limits::SERVER_WARNING_PAUSE_MS;
use plimsoll::server::proto;

use super::grpc_client::connect;
use super::http_client::Http;
use crate::support::processes::{PATIENCE, Processes};

/// Starts the first node with the level `debug`, and a line in its section `grpc`.
fn start(mut processes: Processes, grpc: &str) -> Processes {
    processes.edit(0, |line| line.replace("  grpc:", &format!("  grpc:\n    {grpc}")));
    processes.arguments = &["--log", "debug"];
    processes.run(0);
    let connect = || std::net::TcpStream::connect(processes.grpc_address(0));
    processes.wait(PATIENCE, || connect().map_err(|error| error.to_string()));
    processes
}

/// Waits until the page of metrics has these lines, and returns the page.
async fn expect_metrics(processes: &Processes, lines: &[&str]) -> String {
    let grpc = processes.grpc_address(0);
    let (http, start) = (Http::new(SocketAddr::new(grpc.ip(), grpc.port() - 1)), Instant::now());
    loop {
        let page = http.get("/metrics").await.text;
        let missing = lines.iter().find(|it| !page.contains(&format!("plimsoll_server_{it}\n")));
        let Some(missing) = missing else { return page };
        assert!(start.elapsed() < PATIENCE, "no {missing} in {page}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn expect_log(processes: &Processes, parts: &[&str]) {
    processes.wait(PATIENCE, || {
        let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
        processes.log(0).lines().any(has_all).then_some(()).ok_or(format!("no line with {parts:?}"))
    });
}

#[tokio::test]
async fn calls_watches_and_connections_are_counted_and_logged_without_their_text() {
    let processes = start(Processes::places(1, 1), "");
    let http = Http::new(processes.grpc_address(0));
    let mut grpc = connect(processes.grpc_address(0)).await.unwrap();
    let store = || "app:deployments".to_owned();
    processes.serves();

    let key = "/v1/stores/app:deployments/entries/personal";
    assert_eq!(http.send("PUT", key, r#""personal""#).await.status, 200);
    for key in ["personal", "personal", "personal-absent"] {
        _ = grpc.get(proto::GetRequest { store: store(), key: key.into() }).await;
    }
    for number in 0..3 {
        http.send(&format!("personal{number}"), &format!("/personal{number}"), "").await;
    }
    let watch = grpc.watch(proto::WatchRequest { store: store(), ..Default::default() }).await;
    let events = http.watch("/v1/stores/app:deployments/changes").await;
    let page = expect_metrics(
        &processes,
        &[
            r#"calls_total{api="http",method="put",result="200"} 1"#,
            r#"calls_total{api="http",method="other",result="404"} 3"#,
            r#"calls_total{api="grpc",method="get",result="OK"} 2"#,
            r#"calls_total{api="grpc",method="get",result="NOT_FOUND"} 1"#,
            r#"call_seconds_count{api="grpc",method="get"} 3"#,
            "watches 2",
            "connections 2",
        ],
    )
    .await;

    drop((watch, events, grpc));
    let canceled = r#"calls_total{api="grpc",method="watch",result="CANCELLED"} 1"#;
    expect_metrics(&processes, &["watches 0", "connections 0", canceled]).await;
    expect_log(&processes, &["DEBUG", "a call has ended", "n1", "127.0.0.1", "get", "NOT_FOUND"]);
    let log = processes.log(0);
    assert!(!page.contains("personal") && !log.contains("personal"), "{page}\n{log}");
    assert!(!log.contains("a call has failed"), "{log}");
}

#[tokio::test]
async fn call_that_the_node_cannot_serve_is_a_warning() {
    let processes = start(Processes::made(), "");
    let reply =
        Http::new(processes.grpc_address(0)).get("/v1/stores/app:deployments/entries").await;
    assert_eq!(reply.status, 503);
    expect_log(&processes, &["WARN", "a call has failed", "list", "503"]);
}

#[tokio::test]
async fn rejected_tokens_are_counted_and_logged_at_a_limited_rate() {
    let processes = Processes::places(1, 1);
    let file = processes.folder.path().join("c/n1/ann.token");
    fs::write(&file, "a".repeat(64)).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let processes = start(processes, "tokens: [{actor: ann, file: ann.token}]");

    let (token, since) = ("b".repeat(64), Instant::now());
    let http =
        Http::new(processes.grpc_address(0)).with("authorization", &format!("Bearer {token}"));
    for _ in 0..50 {
        assert_eq!(http.get("/v1/status").await.status, 401);
    }
    let mut grpc = connect(processes.grpc_address(0)).await.unwrap();
    grpc.status(proto::StatusRequest {}).await.unwrap_err();
    let pauses = since.elapsed().as_millis() as usize / SERVER_WARNING_PAUSE_MS as usize;

    let counts = [r#"{reason="unknown"} 50"#, r#"{reason="missing"} 1"#];
    let [unknown, missing] = counts.map(|count| format!("tokens_rejected_total{count}"));
    expect_metrics(&processes, &[&unknown, &missing]).await;
    expect_log(&processes, &["a call has ended", "UNAUTHENTICATED"]);
    expect_log(&processes, &["WARN", "has rejected a token", "127.0.0.1", "unknown"]);
    let log = processes.log(0);
    assert!(log.matches("has rejected a token").count() <= 1 + pauses, "{log}");
    assert!(!log.contains(&token[..8]), "{log}");
}
