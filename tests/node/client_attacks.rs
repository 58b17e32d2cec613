//! Tests nodes with clients that violate the protocol. The node closes the connection of such a
//! client and serves all others as before.

use crate::helpers::transport;
use std::time::{Duration, Instant};

use crate::helpers::client::{Cluster, Session, key, keyspace, put};
use crate::helpers::transport::RawPeer;
use crate::support::nodes::PATIENCE;
use crate::support::wait::eventually;
use bytes::Bytes;
use plimsoll::error::ErrorKind;
use plimsoll::limits::{
    CLIENT_ANSWER_BYTES_MAX, CLIENT_BACKUPS_MAX, CLIENT_WATCHES_MAX, FRAME_BYTES_MAX,
};
use plimsoll::transport::{Connection, Greeting, Role, connect};
use tokio::net::TcpStream;
use tokio::time::{timeout, timeout_at};

fn greeting() -> Greeting {
    let (name, address) = ("attacker".to_owned(), String::new());
    Greeting { role: Role::Client, cluster: None, id: None, name, address }
}

pub async fn connection(cluster: &Cluster) -> Connection {
    connect(&cluster.clients[0], &cluster.nodes.secret, &greeting(), PATIENCE).await.unwrap()
}

/// A request for the record of `app`/`k`, with 20 s of time.
fn record_request(id: u8) -> Vec<u8> {
    [&[1, id, 0xa0, 0x9c, 0x01, 1, 5][..], b"app\0k"].concat()
}

/// Returns the response to a request for the record, and skips signs of life before it.
pub async fn read_record(connection: &mut Connection, id: u8) -> Bytes {
    connection.sender.push(&record_request(id)).unwrap();
    connection.sender.flush().await.unwrap();
    let end = tokio::time::Instant::now() + PATIENCE;
    loop {
        let frame = timeout_at(end, connection.receiver.receive()).await.unwrap().unwrap().unwrap();
        if frame.starts_with(&[1, id]) {
            return frame;
        }
    }
}

/// A request to watch `app` from now on.
fn watch_request(id: u8) -> Vec<u8> {
    [&[1, id, 0xa0, 0x9c, 0x01, 4, 3][..], b"app", &[0, 0]].concat()
}

/// The frames that come until the connection ends.
async fn until_the_end(connection: &mut Connection) -> Vec<Bytes> {
    let mut frames = Vec::new();
    while let Ok(Some(frame)) = connection.receiver.receive().await {
        frames.push(frame);
    }
    frames
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_request_ends_only_its_connection() {
    let cluster = Cluster::founded().await;
    let client = cluster.client();
    Session::open(&client).await.write(put("k", "v")).await;
    // Control case: the node accepts a valid request sent this way.
    let mut good = connection(&cluster).await;
    let answer = read_record(&mut good, 1).await;
    assert_eq!(answer[..3], [1, 1, 17], "an answer, read at a version");
    assert_eq!(answer[12..14], [1, 1], "a record that is there");

    let record = record_request(1);
    let cuts = (0..record.len()).map(|end| vec![record[..end].to_vec()]);
    let garbage = [
        vec![vec![9]],
        vec![vec![0xff; 100_000]],
        vec![[&record[..], &[0]].concat()],
        // An invalid command, and a request id that is already in use.
        vec![vec![1, 1, 10, 0, 7, 7, 7]],
        vec![watch_request(5), watch_request(5)],
    ];
    for frames in garbage.into_iter().chain(cuts) {
        let mut bad = connection(&cluster).await;
        for frame in &frames {
            bad.sender.push(frame).unwrap();
        }
        bad.sender.flush().await.unwrap();
        let ended = timeout(Duration::from_secs(5), until_the_end(&mut bad)).await;
        assert!(ended.is_ok(), "let go at once: {frames:x?}");
    }
    assert!(client.has(key("k"), PATIENCE).await.unwrap());
    let answer = read_record(&mut good, 2).await;
    assert_eq!(answer[12..14], [1, 1], "its connection is still served");
}

/// A raw connection, that holds the secret and seals what it likes.
async fn raw(cluster: &Cluster, preamble: &[u8]) -> RawPeer {
    let (own, mut others) = tokio::io::duplex(1 << 20);
    let mut stream = TcpStream::connect(&cluster.clients[0]).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut others, &mut stream).await });
    let mut raw = RawPeer::open_with(preamble, own).await;
    raw.send(&transport::frame(&greeting().encode().unwrap())).await;
    assert!(!raw.receive().await.is_empty(), "the node greets");
    raw
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_in_format_version_1_gets_only_the_status() {
    let cluster = Cluster::founded().await;
    let mut client = raw(&cluster, b"PLIMSOLL\x01").await;
    client.send(&transport::frame(&record_request(1))).await;
    let refusal = String::from_utf8_lossy(&client.receive().await).into_owned();
    assert!(refusal.contains("to Plimsoll 0.1.3 first"), "{refusal}");

    client.send(&transport::frame(&[1, 2, 0xa0, 0x9c, 0x01, 5])).await;
    assert_eq!(client.receive().await[4..7], [1, 2, 6], "the answer is a status");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_and_truncated_frames_end_only_their_connection() {
    let cluster = Cluster::founded().await;
    let client = cluster.client();
    assert!(!client.has(key("k"), PATIENCE).await.unwrap());
    let mut oversized = raw(&cluster, transport::PREAMBLE).await;
    oversized.send(&(FRAME_BYTES_MAX as u32 + 1).to_be_bytes()).await;
    let mut truncated = raw(&cluster, transport::PREAMBLE).await;
    truncated.send(&transport::frame(&record_request(1))[..9]).await;
    for mut peer in [oversized, truncated] {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        peer.stream.shutdown().await.unwrap();
        let mut rest = Vec::new();
        let end = timeout(Duration::from_secs(5), peer.stream.read_to_end(&mut rest)).await;
        assert!(end.is_ok(), "the node closes");
    }
    assert!(!client.has(key("k"), PATIENCE).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_and_non_reading_clients_are_disconnected() {
    const VALUE_BYTES: usize = 1_000_000;
    const REQUESTS: usize = 5_000;
    let cluster = Cluster::founded().await;
    let client = cluster.client();
    let session = Session::open(&client).await;
    session.write(put("k", &"v".repeat(VALUE_BYTES))).await;
    let began = Instant::now();
    let silent = async {
        let mut silent = connection(&cluster).await;
        until_the_end(&mut silent).await;
        began.elapsed()
    };
    let greedy = async {
        let mut greedy = connection(&cluster).await;
        for id in 0..REQUESTS {
            let id = [id as u8 & 0x7f | 0x80, (id >> 7) as u8];
            let request = record_request(0);
            let request = [&request[..1], &id, &request[2..]].concat();
            greedy.sender.push(&request).unwrap();
        }
        // The node stops to read before all were sent, or soon after.
        let _ = timeout(Duration::from_secs(14), greedy.sender.flush()).await;
        tokio::time::sleep(Duration::from_secs(14).saturating_sub(began.elapsed())).await;
        let frames = timeout(PATIENCE, until_the_end(&mut greedy)).await.expect("let go");
        frames.iter().map(Bytes::len).sum::<usize>()
    };
    let others = async {
        let mut slowest = Duration::ZERO;
        while began.elapsed() < Duration::from_secs(12) {
            let began = Instant::now();
            session.write(put("other", "v")).await;
            slowest = slowest.max(began.elapsed());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        slowest
    };
    let (silent, greedy, slowest) = tokio::join!(silent, greedy, others);
    println!("silent for {silent:?}; {greedy} bytes of answers; slowest write {slowest:?}");
    let range = Duration::from_secs(19)..Duration::from_secs(25);
    assert!(range.contains(&silent), "{silent:?}");
    // The limit allows for the node's queue and the system's socket buffers.
    assert!(greedy < 3 * CLIENT_ANSWER_BYTES_MAX, "{greedy} of {}", REQUESTS * VALUE_BYTES);
    assert!(slowest < Duration::from_secs(5), "others are served: {slowest:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_over_the_limit_is_rejected_until_another_one_ends() {
    let cluster = Cluster::founded().await;
    let client = cluster.client();
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..CLIENT_WATCHES_MAX {
        let client = client.clone();
        tasks.spawn(async move { client.watch(&keyspace(), "", None, PATIENCE).await.unwrap() });
    }
    let mut watches = tasks.join_all().await;
    let error = client.watch(&keyspace(), "", None, PATIENCE).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::RateLimited);
    Session::open(&client).await.write(put("k", "v")).await;
    for watch in &mut watches {
        let (_, change) = timeout(PATIENCE, watch.next()).await.unwrap().unwrap();
        assert_eq!(change.events[0].key, key("k"));
    }
    watches.pop();
    eventually("a watch has a place again", async || {
        client.watch(&keyspace(), "", None, PATIENCE).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_over_the_limit_is_rejected() {
    // On a busy machine, such large writes would outlast the election timeout of the tests.
    let cluster = Cluster::of(1).await;
    let client = cluster.client();
    let session = Session::open(&client).await;
    let value = "v".repeat(1_000_000);
    for n in 0..64 {
        session.write(put(&format!("k{n}"), &value)).await;
    }
    let mut backups = Vec::new();
    for _ in 0..CLIENT_BACKUPS_MAX {
        let mut backup = client.backup(PATIENCE).await.unwrap();
        assert!(backup.next().await.unwrap().is_some());
        backups.push(backup);
    }
    let mut one_more = client.backup(PATIENCE).await.unwrap();
    assert_eq!(one_more.next().await.unwrap_err().kind(), ErrorKind::RateLimited);
    for mut backup in backups {
        let mut bytes = 0;
        while let Some(chunk) = backup.next().await.unwrap() {
            bytes += chunk.len();
        }
        assert!(bytes > 63 * value.len(), "{bytes}");
    }
}
