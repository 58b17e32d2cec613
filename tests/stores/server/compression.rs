//! Tests compressed gRPC requests: valid ones, broken ones, and those that grow too large.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use plimsoll::limits::{HTTP_HEAD_BYTES_MAX, SERVER_REQUEST_BYTES_MAX};
use plimsoll::server::proto::{self, value::Scalar};
use prost::Message as _;
use tonic::{Code, Status, body::Body};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;

use super::Served;
use super::grpc_client::Channel;
use super::grpc_input::framed;
use super::retries::Failing;

const PUT: &str = "plimsoll.v1.Store/Put";
const HEALTH: &str = "grpc.health.v1.Health/Check";

fn compress(encoding: &str, message: &[u8]) -> Vec<u8> {
    let mut compressed = Vec::new();
    match encoding {
        "gzip" => GzEncoder::new(&mut compressed, Compression::fast()).write_all(message),
        _ => ZlibEncoder::new(&mut compressed, Compression::fast()).write_all(message),
    }
    .unwrap();
    compressed
}

fn marked_as_compressed(message: &[u8]) -> Vec<u8> {
    [&[1], &framed(message)[1..]].concat()
}

fn put(store: &str, key: &str) -> Vec<u8> {
    let (store, key, value) = (store.into(), key.into(), Some(Scalar::Integer(1).into()));
    proto::PutRequest { store, key, value, ..Default::default() }.encode_to_vec()
}

/// Returns the status of a call, and the bytes of its response.
async fn send(channel: &Channel, method: &str, encoding: &str, body: Vec<u8>) -> (Status, Bytes) {
    let request = Request::post(format!("http://localhost/{method}"))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", encoding)
        .body(Body::new(Full::from(body)));
    let (head, body) = channel.0.clone().send_request(request.unwrap()).await.unwrap().into_parts();
    assert_eq!(head.headers["grpc-accept-encoding"], "identity,deflate,gzip");
    let body = body.collect().await.unwrap();
    (Status::from_header_map(body.trailers().unwrap_or(&head.headers)).unwrap(), body.to_bytes())
}

#[tokio::test]
async fn every_service_accepts_compressed_messages() {
    let served = Served::memory().await;
    let channel = Channel::open(served.address()).await.unwrap();
    let message_request = Some(MessageRequest::ListServices(String::new()));
    let list = ServerReflectionRequest { host: String::new(), message_request }.encode_to_vec();

    for encoding in ["gzip", "deflate"] {
        let compressed = |message: &[u8]| marked_as_compressed(&compress(encoding, message));
        // A client may leave any message of a compressed call uncompressed.
        let both = [compressed(&list), framed(&list), compressed(&list)].concat();
        for (method, body, services) in [
            (PUT, compressed(&put("app:cache", encoding)), 0),
            (PUT, framed(&put("app:cache", "plain")), 0),
            (HEALTH, compressed(&[]), 0),
            ("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", both.clone(), 3),
            ("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", both, 3),
        ] {
            let (status, response) = send(&channel, method, encoding, body).await;
            assert_eq!(status.code(), Code::Ok, "{method}: {status:?}");
            assert_eq!(String::from_utf8_lossy(&response).matches("v1.Store").count(), services);
        }
        assert!(served.cache().await.has(encoding).await.unwrap());
    }
}

#[tokio::test]
async fn broken_or_oversized_compressed_message_writes_nothing() {
    let served = Served::memory().await;
    let channel = Channel::open(served.address()).await.unwrap();
    let valid = put("app:cache", "k");
    for encoding in ["gzip", "deflate"] {
        let whole = compress(encoding, &valid);
        let mut rows = vec![
            (PUT, valid.clone(), "broken compression"),
            (PUT, [&whole[..], b"x"].concat(), "broken compression"),
            (PUT, compress(encoding, &[&valid[..], &[0x78, 1]].concat()), "unknown field 15"),
            (PUT, compress(encoding, &vec![0; SERVER_REQUEST_BYTES_MAX]), "more than 8388608"),
            (HEALTH, compress(encoding, &[0; HTTP_HEAD_BYTES_MAX]), "more than 8192"),
            (HEALTH, vec![0; HTTP_HEAD_BYTES_MAX], "more than 8192"),
        ];
        // A message that is cut off could have lost its condition.
        rows.extend((1..whole.len()).map(|end| (PUT, whole[..end].to_vec(), "broken compression")));
        for (method, message, problem) in rows {
            let (status, _) =
                send(&channel, method, encoding, marked_as_compressed(&message)).await;
            assert_eq!(status.code(), Code::InvalidArgument, "{encoding}, {problem}: {status:?}");
            assert!(status.message().contains(problem), "{encoding}, {problem}: {status:?}");
        }
    }
    for method in [PUT, HEALTH] {
        let (status, _) = send(&channel, method, "snappy", marked_as_compressed(&valid)).await;
        assert_eq!(status.code(), Code::Unimplemented);
    }
    assert!(!served.cache().await.has("k").await.unwrap());
}

#[tokio::test]
async fn decompressed_bytes_count_against_the_limit_of_the_connection() {
    let (_store, server) = Failing::serve().await;
    let channel = Channel::open(server.address()).await.unwrap();
    // The last copy of a field counts, so this is a small write in a message of 7 MiB.
    let message =
        [put(&"x".repeat(1 << 16), "").repeat(7 << 4), put("app:deployments", "slow")].concat();
    let body = marked_as_compressed(&compress("gzip", &message));
    let calls = (0..10).map(|_| Box::pin(send(&channel, PUT, "gzip", body.clone())));
    let ((status, _), _, waiting) = futures_util::future::select_all(calls).await;
    assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
    tokio::join!(server.close(), join_all(waiting));
}
