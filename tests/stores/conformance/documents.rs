//! JSON documents come back equal.

use plimsoll::entry::{Key, ListQuery, Operation, PutOptions};
use plimsoll::error::ErrorKind;
use plimsoll::json::payload::{decode, encode};
use plimsoll::limits::VALUE_BYTES_MAX;
use plimsoll::store::WatchQuery;
use plimsoll::value::Value;

use super::{Sample, Store, assert_refused, kinds};
use crate::support::search::search;

/// Documents in the form in which stores print them.
pub const DOCUMENTS: &[&str] = &[
    "[]",
    "{}",
    "[null]",
    "[1,null]",
    "[null,null,null,[],{}]",
    r#"{"owner":null,"tags":[]}"#,
    r#"{"a":{"b":[{"c":null}]},"z":"a\u0000"}"#,
    r#"{"$plimsoll":null}"#,
    r#"{"$plimsoll":"bytes","hex":"6869"}"#,
    r#"[{"$plimsoll":"bytes","hex":"6100"},"hi"]"#,
    r#"{"$plimsoll":"table","i:1":"a","i:2":"b"}"#,
    r#"{"$plimsoll":"table","i:7":null}"#,
];

fn text(value: &Value) -> String {
    String::from_utf8(encode(value).unwrap()).unwrap()
}

#[tokio::test]
async fn document_comes_back_from_reads_and_lists() {
    for kind in kinds() {
        let store = Store::open(kind, 0).await;
        for document in DOCUMENTS {
            let value = decode(document.as_bytes()).unwrap();
            store.put("k", value, PutOptions::default()).await.unwrap();

            let read = store.read("k").await.unwrap();
            assert_eq!(text(&read.found.unwrap().value), *document, "{kind:?}");
            let page = store.read_page(&ListQuery::new()).await.unwrap();
            assert_eq!(text(&page.found.items[0].value), *document, "{kind:?}");

            let value = store.get("k").await.unwrap().unwrap();
            let copy = store.put("l", value, PutOptions::default()).await.unwrap();
            assert_eq!(text(&copy.value), *document, "{kind:?}");
            assert_eq!(text(&store.get("l").await.unwrap().unwrap()), *document, "{kind:?}");
        }

        store.write("k", Value::table()).await;
        assert_eq!(
            text(&store.get("k").await.unwrap().unwrap()),
            "{}",
            "{kind:?} keeps an old shape"
        );
    }
}

#[tokio::test]
async fn watch_reports_the_shapes_of_a_transaction() {
    for kind in kinds() {
        let store = Store::open(kind, 0).await;
        if !store.info.watch {
            continue;
        }
        let mut watch = store.watch(&WatchQuery::default()).await.unwrap();
        let operations = DOCUMENTS.iter().map(|document| {
            let (key, value) = (Key::new(document).unwrap(), decode(document.as_bytes()).unwrap());
            Operation::Put { key, value, options: PutOptions::default() }
        });
        store.transact(&operations.collect::<Vec<_>>()).await.unwrap();

        let events = watch.next(None).await.unwrap().unwrap().events;
        assert_eq!(events.len(), DOCUMENTS.len());
        for event in events {
            assert_eq!(text(&event.entry.unwrap().value), event.key.as_str(), "{kind:?}");
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn shape_is_rejected_if_it_is_too_large(sample: Sample) {
    let nulls = format!("[{}null]", "null,".repeat(VALUE_BYTES_MAX / 4));
    let too_large = decode(nulls.as_bytes()).unwrap();
    for kind in sample.kinds() {
        let store = Store::open(kind, 0).await;
        let result = store.put("k", too_large.clone(), PutOptions::default()).await;
        let error = assert_refused(result, ErrorKind::Invalid);
        assert!(error.message().contains("too large"), "{kind:?}: {error}");
        assert!(!store.has("k").await.unwrap());
    }
}
search!(shape_is_rejected_if_it_is_too_large, Sample::Few, Sample::All);
