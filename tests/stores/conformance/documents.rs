//! JSON documents come back equal, and programs without shapes see the plain value.

use plimsoll::entry::{Key, ListQuery, Operation, PutOptions, Shapes};
use plimsoll::error::ErrorKind;
use plimsoll::json::payload::{decode, decode_shaped, encode_shaped};
use plimsoll::limits::VALUE_BYTES_MAX;
use plimsoll::store::WatchQuery;
use plimsoll::value::{Shape, Value};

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

fn text(value: &Value, shape: &Shape) -> String {
    String::from_utf8(encode_shaped(value, shape).unwrap()).unwrap()
}

#[tokio::test]
async fn document_comes_back_from_reads_and_lists() {
    for kind in kinds() {
        let store = Store::open(kind, 0).await;
        let key = Key::new("k").unwrap();
        for document in DOCUMENTS {
            let (value, shape) = decode_shaped(document.as_bytes()).unwrap();
            store.put_shaped("k", value, &shape, PutOptions::default()).await.unwrap();

            let read = store.read("k").await.unwrap();
            assert_eq!(
                text(&read.found.unwrap().value, read.shapes.get(&key)),
                *document,
                "{kind:?}"
            );
            let page = store.read_page(&ListQuery::new()).await.unwrap();
            assert_eq!(
                text(&page.found.items[0].value, page.shapes.get(&key)),
                *document,
                "{kind:?}"
            );
            assert_eq!(store.get("k").await.unwrap(), decode(document.as_bytes()).ok(), "{kind:?}");
        }

        store.write("k", Value::table()).await;
        assert!(store.read("k").await.unwrap().shapes.is_empty(), "{kind:?} keeps an old shape");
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
        let mut shapes = Shapes::default();
        let operations = DOCUMENTS.iter().map(|document| {
            let (key, (value, shape)) =
                (Key::new(document).unwrap(), decode_shaped(document.as_bytes()).unwrap());
            shapes.insert(&key, shape);
            Operation::Put { key, value, options: PutOptions::default() }
        });
        store.transact_shaped(&operations.collect::<Vec<_>>(), &shapes).await.unwrap();
        store.write("[]", 1).await;

        assert_eq!(watch.next(None).await.unwrap().unwrap().events.len(), DOCUMENTS.len());
        assert_eq!(watch.shapes(), shapes, "{kind:?}");
        watch.next(None).await.unwrap();
        assert!(watch.shapes().is_empty(), "{kind:?}");
    }
}

#[tokio::main(flavor = "current_thread")]
async fn shape_is_rejected_if_it_does_not_fit_or_is_too_large(sample: Sample) {
    let nulls = format!("[{}null]", "null,".repeat(VALUE_BYTES_MAX / 4));
    let (empty, too_large) = decode_shaped(nulls.as_bytes()).unwrap();
    for kind in sample.kinds() {
        let store = Store::open(kind, 0).await;
        for (shape, problem) in [(&Shape::Bytes, "does not fit"), (&too_large, "too large")] {
            let result = store.put_shaped("k", empty.clone(), shape, PutOptions::default()).await;
            let error = assert_refused(result, ErrorKind::Invalid);
            assert!(error.message().contains(problem), "{kind:?}: {error}");
        }
        assert!(!store.has("k").await.unwrap());
    }
}
search!(shape_is_rejected_if_it_does_not_fit_or_is_too_large, Sample::Few, Sample::All);
