//! Sends the costliest requests to the smallest node that the manual allows, while its store is full.
//!
//! The node runs under `ulimit -d`, so it aborts at the first allocation beyond its memory.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use plimsoll::error::ErrorKind;
use plimsoll::limits::*;
use plimsoll::server::proto;
use prost::encoding::bytes::encode;
use tokio::time::timeout;
use tonic::Code;

use super::grpc_client::connect;
use super::grpc_input::{framed, send_raw};
use super::http_client::Http;
use crate::support::processes::{PATIENCE, Processes};

const STORE: &str = "app:deployments";
const ENTRIES: &str = "/v1/stores/app:deployments/entries";
const TRANSACTIONS: &str = "/v1/stores/app:deployments/transactions";
const SQL_STORE: &str = "  - {name: db, kind: db.sql.sqlite, file: records.db}
  - {name: records, kind: store.sql, database: 'app:db', table_name: kv, create_table: true}";
/// Keys whose values have the largest size. Each valid value can replace them in a full store.
const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Starts a sole node with 200 MiB, and fills its store.
async fn full_node() -> (Processes, Http) {
    let mut processes = Processes::places(1, 1);
    processes.ulimit = Some(format!("-d {}", 200 << 10));
    processes.edit(0, |line| match line {
        "entries:" => format!("{line}\n{SQL_STORE}"),
        _ => line.to_owned(),
    });
    processes.run_all();
    processes.serves();
    let http = Http::new(processes.grpc_address(0));
    let raw = http.with("content-type", "application/octet-stream");
    let largest = Bytes::from(vec![1; VALUE_BYTES_MAX - 4]);
    let fillers = (0..100).map(|number| format!("z{number}"));
    for key in KEYS.map(str::to_owned).into_iter().chain(fillers) {
        let reply = raw.send("PUT", &format!("{ENTRIES}/{key}"), largest.clone()).await;
        if reply.status != 200 {
            assert_eq!(reply.error().detail("reason"), Some(&"full".into()), "{}", reply.text);
            return (processes, http);
        }
    }
    panic!("100 MiB have fit into the store");
}

fn list_of(item: &str, count: usize) -> String {
    format!("[{}]", vec![item; count].join(","))
}

/// Returns a `PutRequest` whose value has these fields.
fn put_request(key: &str, value: Vec<u8>) -> Vec<u8> {
    let mut request = Vec::new();
    encode(1, &STORE.as_bytes().to_vec(), &mut request);
    encode(2, &key.as_bytes().to_vec(), &mut request);
    encode(3, &value, &mut request);
    framed(&request)
}

#[tokio::test]
async fn largest_values_are_written_read_listed_and_watched() {
    let (mut processes, http) = full_node().await;
    let address = processes.grpc_address(0);
    let mut grpc = connect(address).await.unwrap().max_decoding_message_size(usize::MAX);
    let watch = proto::WatchRequest { store: STORE.into(), prefix: "a".into(), after: "".into() };
    let mut changes = grpc.watch(watch).await.unwrap().into_inner();

    // This text needs six bytes of JSON for each byte. Spaces make it the largest request.
    let text = format!("\"{}\"", r"\u0001".repeat(VALUE_BYTES_MAX - 4));
    let padded = text.clone() + &" ".repeat(SERVER_REQUEST_BYTES_MAX - text.len());
    assert_eq!(http.send("PUT", &format!("{ENTRIES}/b"), padded).await.status, 200);
    // Five such values have 30 MiB of JSON, so the page ends early.
    let page = http.get(ENTRIES).await;
    assert!(page.status == 200 && page.text.contains(r#"],"cursor":"b","has_more":true"#));

    // As trees, the first value takes 180 MB, and the shape of the second 110 MB.
    let record_count = (VALUE_BYTES_MAX - 5) / 6;
    let records = list_of(r#"{"":true}"#, record_count);
    let nested_nulls = list_of(&format!("{}null{}", "[".repeat(8), "]".repeat(8)), 17_000);
    for (key, json) in [("a", &records), ("b", &nested_nulls)] {
        let reply = http.send("PUT", &format!("{ENTRIES}/{key}"), json.clone()).await;
        assert_eq!(reply.status, 200, "{}", reply.text);
    }
    let mut events = Vec::new();
    while events.is_empty() {
        events = changes.message().await.unwrap().unwrap().events;
    }
    let value = events.remove(0).entry.unwrap().value.unwrap();
    assert_eq!(value.items.len(), record_count);
    let put = proto::PutRequest {
        store: STORE.into(),
        key: "c".into(),
        value: Some(value),
        ..Default::default()
    };
    grpc.put(put).await.unwrap();

    // A start checks each value again.
    processes.kill(0);
    processes.run(0);
    processes.serves();
    let page = http.get(&format!("{ENTRIES}?limit=3")).await.text;
    for (key, json) in [("a", &records), ("b", &nested_nulls), ("c", &records)] {
        assert!(page.contains(&format!(r#"{{"key":"{key}","value":{json},"#)), "{key}");
    }
}

#[tokio::test]
async fn value_with_the_longest_json_is_listed() {
    let (processes, http) = full_node().await;
    // This table has items that are false, and the key 0. So each item gets a name, in 17 MiB of JSON.
    let count = VALUE_BYTES_MAX - 8;
    let mut table = [0x2a, 2, 0x08, 0].repeat(count);
    table.extend([0x32, 2, 0x10, 0, 0x3a, 2, 0x08, 1]);
    let put = put_request("b", table);
    let status = send_raw(processes.grpc_address(0), "plimsoll.v1.Store/Put", put).await;
    assert_eq!(status.code(), Code::Ok, "{status:?}");

    // It does not fit beside the 6 MiB of the first entry, so it starts the next page.
    let page = http.get(ENTRIES).await;
    assert!(page.status == 200 && page.text.contains(r#"}],"cursor":"a","has_more":true"#));
    let page = http.get(&format!("{ENTRIES}?after=a")).await;
    assert_eq!(page.status, 200, "{}", page.text);
    assert!(page.text.contains(&format!(r#""i:{count}":false,"i:0":true}}"#)));
}

#[tokio::test]
async fn many_writers_of_large_values_wait_or_are_told_to_retry() {
    let (processes, http) = full_node().await;
    let raw = http.with("content-type", "application/octet-stream");
    let value = Bytes::from(vec![2; VALUE_BYTES_MAX - 4]);
    // The bodies of 15 writers fit into the budget, so they wait. A busy machine may let some time out.
    let replies =
        join_all(KEYS.repeat(3).into_iter().map(async |key| {
            raw.send("PUT", &format!("{ENTRIES}/{key}"), value.clone()).await.status
        }));
    let statuses = replies.await;
    assert!(statuses.iter().filter(|status| **status == 200).count() >= 4, "{statuses:?}");

    let write_five_times = async |writer: usize| {
        let path = format!("{ENTRIES}/{}", KEYS[writer % KEYS.len()]);
        for _ in 0..5 {
            loop {
                let reply = raw.send("PUT", &path, value.clone()).await;
                match reply.status {
                    200 => break,
                    // On a busy machine, a write may also time out.
                    429 | 503 | 520 => tokio::time::sleep(Duration::from_millis(100)).await,
                    _ => panic!("{}\n{}", reply.text, processes.logs()),
                }
            }
        }
    };
    timeout(3 * PATIENCE, join_all((0..32).map(write_five_times))).await.unwrap();
}

#[tokio::test]
async fn many_lists_of_an_sql_store_wait_or_are_told_to_retry() {
    let (_processes, http) = full_node().await;
    let entries = "/v1/stores/app:records/entries";
    let raw = http.with("content-type", "application/octet-stream");
    for key in KEYS {
        // The row has six bytes for each byte of this value.
        let reply = raw.send("PUT", &format!("{entries}/{key}"), vec![1; 1_000_000]).await;
        assert_eq!(reply.status, 200, "{}", reply.text);
    }
    let replies = join_all((0..12).map(|_| http.get(entries))).await;
    let statuses: Vec<_> = replies.iter().map(|reply| reply.status).collect();
    assert!(statuses.iter().all(|status| [200, 429].contains(status)), "{statuses:?}");
    assert!(statuses.contains(&200));
}

#[tokio::test]
async fn oversized_requests_get_an_error_and_the_node_lives_on() {
    let (processes, http) = full_node().await;
    let path = format!("{ENTRIES}/a");
    let records = list_of(r#"{"id":1}"#, 400_000);
    let names: Vec<_> = (0..400_000).map(|number| format!(r#""{number}":1"#)).collect();
    let names = format!("{{{}}}", names.join(","));
    // As keys of a tagged table, these names would take no room. Only the end shows that there is no tag.
    let items: Vec<_> = (1..490_000).map(|number| format!(r#""i:{number}":true"#)).collect();
    let items = format!("{{{}}}", items.join(","));
    let operations = |item: &str, count| format!(r#"{{"operations":{}}}"#, list_of(item, count));
    let version = format!(r#"{{"op":"delete","if_version":"{}"}}"#, "\u{7f}".repeat(8_000_000));
    for (method, path, body, problem) in [
        ("PUT", path.as_str(), records.clone(), "the limit is 1048576"),
        ("PUT", &path, records.replace(']', ""), "EOF while parsing"),
        ("PUT", &path, list_of("[null]", 500_000), "the limit is 1048576"),
        ("PUT", &path, names.clone(), "the limit is 1048576"),
        ("PUT", &path, items, "the limit is 1048576"),
        ("POST", TRANSACTIONS, names, "is unknown"),
        ("POST", TRANSACTIONS, operations("1", 1_000_000), "expected a JSON object"),
        ("POST", TRANSACTIONS, operations(&version, 1), "the field if_version has"),
    ] {
        let error = http.send(method, path, body).await.error();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(error.message().contains(problem), "{problem}: {error}");
    }

    // Each item is an empty table, and each operation is empty.
    let address = processes.grpc_address(0);
    for (method, body, problem) in [
        ("Put", put_request("a", [0x2a, 0].repeat(1_000_000)), "the limit is 1048576"),
        ("Transact", framed(&[0x12, 0].repeat(2_000_000)), "needs the kind"),
    ] {
        let status = send_raw(address, &format!("plimsoll.v1.Store/{method}"), body).await;
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        assert!(status.message().contains(problem), "{problem}: {status:?}");
    }

    let file = Bytes::from(format!("\"{}\"", "x".repeat(7_000_000)));
    for content_type in ["application/octet-stream", "application/json"] {
        let client = http.with("content-type", content_type);
        let replies = join_all((0..40).map(|_| client.send("PUT", &path, file.clone()))).await;
        for reply in replies {
            assert!([400, 429].contains(&reply.status), "{}", reply.text);
        }
    }
    assert_eq!(http.send("PUT", &path, "1").await.status, 200, "{}", processes.logs());

    // The allocator must not keep the buffers, or the node would lack that memory for a snapshot.
    processes.wait(PATIENCE, || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", processes.id(0))).unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("VmData:")).unwrap();
        let kib: usize = size.trim_end_matches("kB").trim().parse().unwrap();
        if kib < 80 << 10 { Ok(()) } else { Err(format!("the node keeps {kib} KiB")) }
    });
}
