//! Sends the input over one connection to the server of a memory store, as HTTP/1 or HTTP/2.
//!
//! A second part of the input is a body, and gets its `Content-Length`. No request causes a status
//! 5xx, a rejected one writes nothing, and the connection ends when the client has left.

use std::time::Duration;

use plimsoll::{Config, ListQuery, MemoryOptions, Plimsoll};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::input::parts;

pub fn run(data: &[u8]) {
    let request = match &parts(data).collect::<Vec<_>>()[..] {
        [head, body] => {
            let length = format!("Content-Length: {}\r\n\r\n", body.len());
            [head, length.as_bytes(), body].concat()
        }
        _ => data.to_vec(),
    };
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(check(&request));
}

async fn check(request: &[u8]) {
    let config = Config::builder().memory("a:s", MemoryOptions::default()).build().unwrap();
    let engine = Plimsoll::open(config).await.unwrap();
    let store = engine.store("a:s").await.unwrap();
    store.set("k", "some text", None).await.unwrap();
    let before = store.list(&ListQuery::new()).await.unwrap();

    let (mut client, stream) = duplex(request.len() + 1_024);
    client.write_all(request).await.unwrap();
    let server = tokio::spawn(plimsoll::server::serve_stream(store.clone(), stream));
    // The paused clock advances only when the server has nothing left to do.
    let mut response = Vec::new();
    _ = timeout(Duration::from_secs(1), client.read_to_end(&mut response)).await;
    drop(client);
    timeout(Duration::from_secs(60), server).await.expect("the connection ends").unwrap().unwrap();

    let after = store.list(&ListQuery::new()).await.unwrap();
    let response = String::from_utf8_lossy(&response).replace("HTTP/1.0", "HTTP/1.1");
    assert!(!response.starts_with("HTTP/1.1 5"), "{response}");
    if response.starts_with("HTTP/1.1") && !response.contains("HTTP/1.1 2") {
        assert_eq!(after, before, "{response}");
    }
    engine.close().await;
}
