//! Tests clients that send too much, read too slowly, or open too many connections.

use std::time::Duration;

use futures_util::future::join_all;
use plimsoll::error::ErrorKind;
use plimsoll::limits::*;
use plimsoll::server::proto;
use plimsoll::value::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::grpc_client::{connect, message, to_error};
use super::{CACHE, Served};
use crate::support::processes::{PATIENCE, Processes};

/// Lets the timers of a server in this thread expire, without waiting for them.
pub(super) async fn skip_ms(milliseconds: u64) {
    sleep(Duration::from_millis(100)).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_millis(milliseconds)).await;
    tokio::time::resume();
    sleep(Duration::from_millis(100)).await;
}

async fn send_text(served: &Served, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(served.address()).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

/// Reads until the server closes the connection.
async fn read_to_end(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    _ = timeout(Duration::from_secs(10), stream.read_to_end(&mut bytes)).await.expect("closed");
    String::from_utf8(bytes).unwrap()
}

fn put_head(length: usize) -> String {
    format!(
        "PUT {CACHE}/entries/k HTTP/1.1\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
    )
}

/// Stores values that fill a page of `list`.
async fn fill_page(served: &Served) {
    for key in ["a", "b", "c", "d"] {
        served.cache().await.set(key, "x".repeat(VALUE_BYTES_MAX - 4), None).await.unwrap();
    }
}

#[tokio::test]
async fn oversized_request_is_rejected_before_its_body_arrives() {
    let served = Served::memory().await;
    let mut stream = send_text(&served, &put_head(SERVER_REQUEST_BYTES_MAX + 1)).await;
    let mut start = [0; 12];
    timeout(Duration::from_secs(10), stream.read_exact(&mut start)).await.unwrap().unwrap();
    assert_eq!(&start, b"HTTP/1.1 413");
    // The server waits for the rest of the body no longer than for any other.
    skip_ms(SERVER_REQUEST_MS_MAX).await;
    let response = read_to_end(stream).await;
    assert!(response.contains("8388608"), "{response}");

    let long_head = format!("GET /v1/status HTTP/1.1\r\nx: {}", "x".repeat(HTTP_HEAD_BYTES_MAX));
    let mut stream = send_text(&served, &long_head[..HTTP_HEAD_BYTES_MAX]).await;
    stream.read_exact(&mut start).await.unwrap();
    assert_eq!(&start, b"HTTP/1.1 431");
}

#[tokio::test]
async fn client_that_reads_only_after_its_upload_gets_the_rejection() {
    let served = Served::memory().await;
    // The buffers of the two sockets hold less than this.
    let body = " ".repeat(4 * SERVER_REQUEST_BYTES_MAX);
    let head = |lines: &str| format!("PUT {CACHE}/entries/k HTTP/1.1\r\n{lines}\r\n\r\n");
    let length = format!("content-length: {}", body.len());
    let chunks = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
    for (request, status) in [
        (head(&length) + &body, "413"),
        (head("transfer-encoding: chunked") + &chunks, "413"),
        (head(&format!("{length}\r\norigin: https://example.com")) + &body, "403"),
    ] {
        let response = read_to_end(send_text(&served, &request).await).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
}

#[tokio::test]
async fn request_whose_body_stalls_times_out() {
    let served = Served::memory().await;
    let stream = send_text(&served, &(put_head(2) + "1")).await;
    skip_ms(SERVER_REQUEST_MS_MAX).await;
    let response = read_to_end(stream).await;
    assert!(response.starts_with("HTTP/1.1 408") && response.contains("20000 ms"), "{response}");
    assert!(!served.cache().await.has("k").await.unwrap());
}

#[tokio::test]
async fn idle_connections_close_but_a_quiet_watch_reports_its_position() {
    let served = Served::memory().await;
    let mut idle = Vec::new();
    for text in ["", "GET /v1/sta", "GET /v1/status HTTP/1.1\r\n\r\n"] {
        idle.push(send_text(&served, text).await);
    }
    let mut events = served.http().watch(&format!("{CACHE}/changes?prefix=a")).await.unwrap();
    events.next_text().await.unwrap();
    for _ in 0..4 {
        let other_key = served.cache().await.put("b", 1, Default::default()).await.unwrap();
        skip_ms(SERVER_IDLE_MS_MAX / 3).await;
        let progress = events.next_text().await.unwrap();
        assert!(progress.starts_with(&format!("id: {}\n", other_key.version)), "{progress}");
    }
    join_all(idle.into_iter().map(read_to_end)).await;
}

#[tokio::test]
async fn unread_responses_of_one_connection_are_limited() {
    let served = Served::memory().await;
    fill_page(&served).await;
    let list = || proto::ListRequest { store: "app:cache".into(), ..Default::default() };

    // The server answers all calls at once, much faster than one connection carries the pages.
    let client = served.grpc().await;
    let pages = join_all((0..60).map(async |_| message(client.clone().list(list()).await))).await;
    let error = pages.into_iter().find_map(Result::err).expect("180 MiB exceed the limit");
    assert_eq!((error.kind(), error.retryable()), (ErrorKind::RateLimited, true));
    assert_eq!(error.detail("limit"), Some(&Value::from(SERVER_BUFFER_BYTES_MAX / 4)));
    assert!(client.clone().list(list()).await.is_ok(), "the memory is free again");
}

#[tokio::test]
async fn uploads_beyond_the_budget_are_refused_while_small_calls_go_on() {
    let served = Served::memory().await;
    let mut uploads = Vec::new();
    for _ in 0..SERVER_BUFFER_BYTES_MAX / SERVER_REQUEST_BYTES_MAX {
        // The server asks for the body once it has tried to reserve the memory.
        let head = put_head(SERVER_REQUEST_BYTES_MAX)
            .replace("\r\n\r\n", "\r\nexpect: 100-continue\r\n\r\n");
        let mut upload = send_text(&served, &head).await;
        upload.read_exact(&mut [0; 12]).await.unwrap();
        uploads.push(upload);
    }
    let path = format!("{CACHE}/entries/k");
    let padded = format!("1{}", " ".repeat(SERVER_REQUEST_BYTES_MAX - 1));
    let reply = served.http().send("PUT", &path, padded.clone()).await;
    assert_eq!((reply.status, reply.error().retryable()), (429, true));
    assert_eq!(served.http().send("PUT", &path, "1").await.status, 200);

    // A retry can't help a string over the limit, so it gets its own error.
    let raw = served.http().with("content-type", "application/octet-stream");
    let error = raw.send("PUT", &path, padded.clone()).await.error();
    assert_eq!(error.detail("limit"), Some(&VALUE_BYTES_MAX.into()));

    drop(uploads);
    let is_accepted =
        async { while served.http().send("PUT", &path, padded.clone()).await.status != 200 {} };
    timeout(PATIENCE, is_accepted).await.unwrap();
}

#[tokio::test]
async fn slow_readers_hold_limited_memory_for_a_limited_time() {
    let served = Served::memory().await;
    // JSON needs six bytes for each of these characters, so a page has 24 MiB.
    for key in ["a", "b", "c", "d"] {
        served.cache().await.set(key, "\u{1}".repeat(VALUE_BYTES_MAX - 4), None).await.unwrap();
    }
    let mut readers = Vec::new();
    let mut status = *b"HTTP/1.1 200";
    // On a busy machine, the first readers would time out. A paused clock stands still while a blocking task runs.
    let (holds_clock, released) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || released.recv());
    tokio::time::pause();
    while &status == b"HTTP/1.1 200" {
        assert!(readers.len() * (24 << 20) <= SERVER_BUFFER_BYTES_MAX);
        let mut reader = send_text(&served, &format!("GET {CACHE}/entries HTTP/1.1\r\n\r\n")).await;
        reader.read_exact(&mut status).await.unwrap();
        readers.push(reader);
    }
    assert_eq!(&status, b"HTTP/1.1 429");
    tokio::time::resume();
    drop(holds_clock);

    skip_ms(SERVER_IDLE_MS_MAX).await;
    skip_ms(SERVER_IDLE_MS_MAX).await;
    assert_eq!(served.http().get(&format!("{CACHE}/entries")).await.status, 200);
}

#[tokio::test]
async fn watch_that_is_not_read_falls_behind_and_ends_with_an_error() {
    let served = Served::memory().await;
    let watch = proto::WatchRequest { store: "app:cache".into(), ..Default::default() };
    let mut changes = served.grpc().await.watch(watch).await.unwrap().into_inner();
    for _ in 0..10 {
        fill_page(&served).await;
        sleep(Duration::from_millis(20)).await;
    }

    let mut count = 0;
    let status = loop {
        match changes.message().await {
            Ok(change) => count += change.unwrap().events.len(),
            Err(status) => break status,
        }
    };
    assert!(count < 10, "the server has buffered {count} changes");
    assert_eq!(status.code(), tonic::Code::OutOfRange);
    assert_eq!(to_error(&status).detail("reason"), Some(&"compacted".into()));
}

#[tokio::test]
async fn watches_are_limited() {
    let served = Served::memory().await;
    let watch = || proto::WatchRequest { store: "app:cache".into(), ..Default::default() };
    let mut watches = Vec::new();
    while watches.len() < SERVER_WATCHES_MAX {
        let client = served.grpc().await;
        watches.extend(
            join_all((0..512).map(async |_| client.clone().watch(watch()).await.unwrap())).await,
        );
    }
    let reply = served.http().get(&format!("{CACHE}/changes")).await;
    assert_eq!((reply.status, reply.headers["retry-after"].as_bytes()), (429, &b"1"[..]));

    // An `EventSource` would give up after that status.
    let (id, changes) = ("0000000000000001-1", format!("{CACHE}/changes"));
    let source = served.http().with("accept", "text/event-stream").with("last-event-id", id);
    let reply = source.get(&changes).await;
    let start = format!("retry: 1000\nid: {id}\nevent: error\n");
    assert!(reply.status == 200 && reply.text.starts_with(&start), "{reply:?}");

    watches.pop();
    let is_accepted = async { while served.grpc().await.watch(watch()).await.is_err() {} };
    timeout(PATIENCE, is_accepted).await.unwrap();
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "needs a hard limit of 16,384 open files"]
async fn thousands_of_idle_connections_cost_little_memory_and_stop_at_the_limit() {
    crate::support::program::require_open_files(16_384);

    let mut processes = Processes::places(1, 1);
    processes.run_all();
    processes.serves();
    let address = processes.grpc_address(0);
    let mut early = connect(address).await.unwrap();
    let before = processes.resident(0);

    let mut idle = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    let status = || proto::StatusRequest {};
    // On a busy machine, the server may close a surplus connection before it has sent the error.
    let call = async || message(connect(address).await?.status(status()).await);
    let is_rejected = async {
        while call().await.unwrap_err().detail("limit") != Some(&CONNECTIONS_MAX.into()) {}
    };
    timeout(PATIENCE, is_rejected).await.unwrap();
    let request = format!("GET {CACHE}/changes HTTP/1.0\r\naccept: text/event-stream\r\n\r\n");
    let mut answer = String::new();
    let is_answered = async {
        while !answer.contains("RATE_LIMITED") {
            let mut stream = TcpStream::connect(address).await.unwrap();
            _ = stream.write_all(request.as_bytes()).await;
            answer = read_to_end(stream).await;
        }
    };
    timeout(PATIENCE, is_answered).await.unwrap();
    assert!(answer.starts_with("HTTP/1.0 200"), "an EventSource must reconnect: {answer}");
    assert!(early.status(status()).await.unwrap().into_inner().ready);
    if let Some((before, after)) = before.zip(processes.resident(0)) {
        assert!(after.saturating_sub(before) < CONNECTIONS_MAX * (16 << 10), "{before} to {after}");
    }

    drop(idle);
    let is_accepted = async { while call().await.is_err() {} };
    timeout(PATIENCE, is_accepted).await.unwrap();
}
