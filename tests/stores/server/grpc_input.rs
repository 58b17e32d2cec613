//! Tests invalid gRPC requests, the codes of errors, and the size of responses.

use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use plimsoll::limits::*;
use plimsoll::server::proto::{self, value::Scalar};
use plimsoll::value::Value;
use prost::Message as _;
use tonic::{Code, Status, body::Body};

use super::Served;
use super::grpc_client::{Channel, details};
use crate::support::processes::Draw;

fn put(value: proto::Value) -> proto::PutRequest {
    let (store, key) = ("app:cache".into(), "k".into());
    proto::PutRequest { store, key, value: Some(value), ..Default::default() }
}

fn one() -> proto::Value {
    Scalar::Integer(1).into()
}

fn nested(depth: usize) -> proto::Value {
    (0..depth).fold(one(), |inner, _| proto::Value { items: vec![inner], ..Default::default() })
}

pub(super) fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

/// Sends any bytes as the body of a call, and returns its status.
pub(super) async fn send_raw(address: SocketAddr, method: &str, body: Vec<u8>) -> Status {
    let request = Request::post(format!("http://localhost/{method}"));
    let request = request.header("content-type", "application/grpc");
    let request = request.body(Body::new(Full::new(Bytes::from(body)))).unwrap();
    let mut channel = Channel::open(address).await.unwrap();
    // A failed call has its status in the headers.
    let response = channel.0.send_request(request).await.unwrap();
    Status::from_header_map(response.headers()).unwrap_or_else(|| Status::ok(""))
}

#[tokio::test]
async fn malformed_message_names_its_problem_and_writes_nothing() {
    let served = Served::memory().await;
    let valid = put(one()).encode_to_vec();
    let with = |field: &[u8]| framed(&[&valid, field].concat());
    // The field `value` of a request, with two bytes for each empty table in it.
    let mut many = Vec::new();
    prost::encoding::bytes::encode(3, &[0x2a, 0].repeat(VALUE_BYTES_MAX + 10_000), &mut many);

    for (body, problem) in [
        (with(&[0x78, 1]), "PutRequest: unknown field 15"),
        (with(&[0x1a, 2, 0x78, 1]), "Value: unknown field 15"),
        (with(&[0x10, 1]), "the field key has a wrong type"),
        (with(&[0x12, 1, 0xff]), "the field key is not UTF-8"),
        (with(&[0x12, 9, b'k']), "invalid protobuf encoding"),
        (framed(&many), "the limit is 1048576"),
        (framed(&put(nested(VALUE_DEPTH_MAX + 1)).encode_to_vec()), "the limit is 64 levels"),
        (framed(&put(nested(500)).encode_to_vec()), "the limit is 64 levels"),
        (framed(&vec![0; SERVER_REQUEST_BYTES_MAX]), "more than 8388608 bytes"),
        ([&[1], &framed(&valid)[1..]].concat(), "compressed"),
        (framed(&valid).repeat(2), "not exactly one gRPC message"),
        (br#"{"key": "k"}"#.to_vec(), "not exactly one gRPC message"),
        (Vec::new(), "not exactly one gRPC message"),
    ] {
        let status = send_raw(served.address(), "plimsoll.v1.Store/Put", body).await;
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        assert!(details(&status).unwrap().message.contains(problem), "{problem}: {status:?}");
    }
    for method in ["plimsoll.v1.Store/Swap", "plimsoll.v2.Store/Put"] {
        assert_eq!(
            send_raw(served.address(), method, framed(&valid)).await.code(),
            Code::Unimplemented
        );
    }
    assert!(!served.cache().await.has("k").await.unwrap());
}

#[tokio::test]
async fn damaged_message_succeeds_or_gets_an_error_with_a_kind() {
    let served = Served::memory().await;
    let table = proto::Value { keys: vec![one()], values: vec![nested(3)], ..Default::default() };
    let valid = proto::PutRequest { ttl_seconds: 1.0, ..put(table) }.encode_to_vec();
    let mut draw = Draw::new(1);
    for _ in 0..500 {
        let mut bytes = valid.clone();
        for _ in 0..=draw.below(3) {
            bytes[draw.below(valid.len() as u64) as usize] ^= 1 << draw.below(8);
        }
        // A status without details comes from the decoder of tonic, which should see no such input.
        let status = send_raw(served.address(), "plimsoll.v1.Store/Put", framed(&bytes)).await;
        assert!(status.code() == Code::Ok || details(&status).is_some(), "{bytes:?}: {status:?}");
    }
}

#[tokio::test]
async fn contradictory_fields_are_rejected() {
    let served = Served::memory().await;
    let table =
        |keys, values| put(proto::Value { keys, values, items: vec![one()], ..Default::default() });
    let (two, nan) = (|| Scalar::Integer(2).into(), Scalar::Float(f64::NAN).into());
    for (request, problem) in [
        (proto::PutRequest { value: None, ..put(one()) }, "needs a value"),
        (proto::PutRequest { key: String::new(), ..put(one()) }, "the key is empty"),
        (proto::PutRequest { ttl_seconds: f64::NAN, ..put(one()) }, "not NaN"),
        (proto::PutRequest { if_version: Some(String::new()), ..put(one()) }, "is not a version"),
        // The message quotes this version, and must still fit into the trailers.
        (proto::PutRequest { if_version: Some(String::new()), ..put(one()) }, "not a version"),
        (proto::PutRequest { if_version: Some("é".repeat(99_999)), ..put(one()) }, "not a version"),
        (
            proto::PutRequest { only_if_absent: true, if_version: Some("0".into()), ..put(one()) },
            "use one condition",
        ),
        (put(proto::Value { items: vec![one()], ..one() }), "a scalar and the fields of a table"),
        (table(vec![two()], vec![]), "1 keys, but 0 values"),
        (table(vec![one()], vec![two()]), "the same key twice"),
        (table(vec![nan], vec![two()]), "can't be the key"),
        (put(nested(VALUE_DEPTH_MAX + 1)), "the limit is 64 levels"),
    ] {
        let status = served.grpc().await.put(request).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        assert!(status.message().contains(problem), "{problem}: {status:?}");
    }
    assert!(!served.cache().await.has("k").await.unwrap());
}

#[tokio::test]
async fn failed_conditions_have_their_documented_codes() {
    let served = Served::memory().await;
    let mut client = served.grpc().await;
    let old = client.put(put(one())).await.unwrap().into_inner();
    let new = client.put(put(one())).await.unwrap().into_inner();
    assert_eq!((old.revision, new.revision), (1, 2));

    let stale = proto::PutRequest { if_version: Some(old.version), ..put(one()) };
    for (request, code) in [
        (proto::PutRequest { only_if_absent: true, ..put(one()) }, Code::AlreadyExists),
        (proto::PutRequest { key: "absent".into(), ..stale.clone() }, Code::NotFound),
        (stale, Code::Aborted),
    ] {
        assert_eq!(client.put(request).await.unwrap_err().code(), code);
    }
}

#[tokio::test]
async fn deepest_value_passes_the_recursion_limit_of_a_client() {
    let served = Served::memory().await;
    let (mut client, store) = (served.grpc().await, "app:cache".to_owned());
    let watch = proto::WatchRequest { store: store.clone(), ..Default::default() };
    let mut changes = client.watch(watch).await.unwrap().into_inner();
    assert_eq!(changes.message().await.unwrap().unwrap().events, []);

    let (kind, value) = (proto::operation::Kind::Put.into(), Some(nested(VALUE_DEPTH_MAX)));
    let put =
        proto::Operation { kind, key: "k".into(), value: value.clone(), ..Default::default() };
    let transaction = proto::TransactRequest { store, operations: vec![put], ..Default::default() };
    client.transact(transaction).await.unwrap();
    let event = changes.message().await.unwrap().unwrap().events.remove(0);
    assert_eq!(event.entry.unwrap().value, value);
}

#[tokio::test]
async fn pages_fit_into_the_default_message_limit_of_a_client() {
    let served = Served::memory().await;
    for key in ["a", "b", "c", "d", "e"] {
        let largest = Value::from(vec![0; VALUE_BYTES_MAX - 4]);
        served.cache().await.set(key, largest, None).await.unwrap();
    }
    let mut request = proto::ListRequest { store: "app:cache".into(), ..Default::default() };
    for (keys, has_more) in [("abc", true), ("de", false)] {
        let page = served.grpc().await.list(request.clone()).await.unwrap().into_inner();
        let listed: String = page.items.iter().map(|entry| entry.key.as_str()).collect();
        assert_eq!((listed.as_str(), page.has_more), (keys, has_more));
        request.after = page.cursor;
    }
}

/// Returns the value with the largest message: a boolean has one byte in a store, and four here.
pub(super) fn largest_value() -> Value {
    // The rest is the tag of the table, and its two lengths.
    Value::Table((1..=VALUE_BYTES_MAX as i64 - 5).map(|index| (index, true)).collect())
}

/// Returns the receive limit that the manual tells clients to set.
pub(super) fn documented_receive_limit() -> usize {
    let manual = include_str!("../../../docs/grpc.md");
    let (_, rest) = manual.split_once("\"grpc.max_receive_message_length\", ").unwrap();
    rest.split_once(')').unwrap().0.parse().unwrap()
}

#[tokio::test]
async fn largest_entry_page_and_change_fit_the_documented_receive_limit() {
    let served = Served::memory().await;
    let (store, key) = (|| "app:cache".to_owned(), "k".repeat(KEY_BYTES_MAX));
    let mut client = served.grpc().await.max_decoding_message_size(documented_receive_limit());
    let watch = client.watch(proto::WatchRequest { store: store(), ..Default::default() }).await;
    let mut changes = watch.unwrap().into_inner();
    served.cache().await.set(&key, largest_value(), None).await.unwrap();

    // A page with such an entry has no other one.
    served.cache().await.set("other", 1, None).await.unwrap();
    let page = client.list(proto::ListRequest { store: store(), ..Default::default() }).await;
    let [entry] = &page.unwrap().into_inner().items[..] else { panic!("not one entry") };
    assert!(entry.encoded_len() > 4 << 20, "the default limit would suffice");

    // A write to a full store also removes expired entries, in the same change.
    changes.message().await.unwrap();
    let mut change = changes.message().await.unwrap().unwrap();
    let expiry = proto::Event { kind: proto::event::Kind::Expire.into(), key, entry: None };
    change.events.extend(vec![expiry; REMOVALS_MAX + TRANSACTION_OPERATIONS_MAX]);
    assert!((5 << 20..=documented_receive_limit()).contains(&change.encoded_len()));
}
