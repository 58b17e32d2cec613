//! Tests that the descriptions of both APIs match the server, and the standard gRPC services.

use std::fs;
use std::path::Path;

use futures_util::stream;
use serde_json::Value as Json;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, server_reflection_client};

use super::Served;
use super::grpc_client::{Channel, origin};

#[test]
fn generated_code_is_current() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let hashes = fs::read_to_string(folder.join("generated/hashes")).unwrap();
    assert_eq!(hashes.lines().count(), 3);
    for (hash, file) in hashes.lines().map(|line| line.split_once(' ').unwrap()) {
        let actual = xxhash_rust::xxh3::xxh3_64(&fs::read(folder.join(file)).unwrap());
        let remedy = "run: cargo run --manifest-path proto/generate/Cargo.toml";
        assert_eq!(format!("{actual:016x}"), hash, "{file} has changed; {remedy}");
    }
}

#[tokio::test]
async fn health_and_reflection_answer_on_the_same_port() {
    let served = Served::memory().await;
    let channel = Channel::open(served.address()).await.unwrap();
    for service in ["", "plimsoll.v1.Store"] {
        let mut health = HealthClient::with_origin(channel.clone(), origin());
        let response = health.check(HealthCheckRequest { service: service.into() }).await.unwrap();
        assert_eq!(response.into_inner().status(), ServingStatus::Serving);
    }

    let symbol = MessageRequest::FileContainingSymbol("plimsoll.v1.Store.Put".into());
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(symbol) };
    let mut client =
        server_reflection_client::ServerReflectionClient::with_origin(channel, origin());
    let mut responses = client.server_reflection_info(stream::iter([request])).await.unwrap();
    let response = responses.get_mut().message().await.unwrap().unwrap().message_response;
    assert!(matches!(response, Some(MessageResponse::FileDescriptorResponse(_))), "{response:?}");
}

#[tokio::test]
async fn every_route_of_the_openapi_description_responds_with_its_fields() {
    let served = Served::memory().await;
    let http = served.http();
    assert!(http.get("/v1").await.text.contains("/v1/openapi.json"));
    let api = http.get("/v1/openapi.json").await.json();

    let mut count = 0;
    for (template, methods) in api["paths"].as_object().unwrap() {
        let path = template.replace("{id}", "app:cache").replace("{key}", "k");
        for (method, call) in methods.as_object().unwrap() {
            let schema = &call["responses"]["200"]["content"]["application/json"]["schema"];
            let Some(reference) = schema["$ref"].as_str() else { continue };
            let schema = api.pointer(reference.trim_start_matches('#')).unwrap();

            served.cache().await.set("k", 1, None).await.unwrap();
            let reply = http.send(&method.to_uppercase(), &path, r#"{"operations": []}"#).await;
            assert_eq!(reply.status, 200, "{method} {path}: {reply:?}");
            assert_has_fields(&reply.json(), schema);
            count += 1;
        }
    }
    assert_eq!(count, 8);
    let error = http.get("/v2").await.json();
    assert_has_fields(&error["error"], &api["components"]["schemas"]["Error"]);
}

/// Checks that an object has the required fields of a schema, and only described ones.
fn assert_has_fields(object: &Json, schema: &Json) {
    for name in object.as_object().unwrap().keys() {
        assert!(schema["properties"].get(name).is_some(), "{name} is not described: {schema}");
    }
    for name in schema["required"].as_array().into_iter().flatten() {
        assert!(object.get(name.as_str().unwrap()).is_some(), "{name} is missing: {object}");
    }
}
