//! Tests that JSON documents come back equal through HTTP and gRPC.

use plimsoll::entry::{Key, PutOptions, ReadPurpose};
use plimsoll::json::payload;
use plimsoll::server::proto;
use plimsoll::store::Store as _;
use plimsoll::value::Value;
use serde_json::{Value as Json, json};

use super::Served;
use crate::conformance::documents::DOCUMENTS;
use crate::support::shapes::without_shape;

#[tokio::test]
async fn document_comes_back_from_every_store_and_passes_through_grpc() {
    let served = Served::builtin().await;
    for id in ["app:cache", "app:records", "app:deployments", "app:sessions"] {
        let (http, grpc) = (served.http(), served.grpc_store(id).await);
        let (entries, entry) =
            (format!("/v1/stores/{id}/entries"), format!("/v1/stores/{id}/entries/k"));
        for document in DOCUMENTS {
            let sent: Json = serde_json::from_str(document).unwrap();
            assert_eq!(http.send("PUT", &entry, *document).await.status, 200);
            assert_eq!(http.get(&entry).await.json()["value"], sent, "{id}");
            assert_eq!(http.get(&entries).await.json()["items"][0]["value"], sent, "{id}");

            let key = Key::new("k").unwrap();
            let value = grpc.read(&key, ReadPurpose::Get).await.unwrap().found.unwrap().value;
            assert_eq!(Ok(&value), payload::decode(document.as_bytes()).as_ref(), "{id}");
            grpc.put(key, value, PutOptions::default()).await.unwrap();
            assert_eq!(http.get(&entry).await.json()["value"], sent, "{id}");
        }

        let reply = http.send("PUT", &entry, "null").await;
        assert_eq!(reply.status, 400);
        assert!(reply.error().message().contains("null"), "{reply:?}");
    }
}

/// Drops the fields that the `store.proto` of 0.1.3 lacks.
fn as_old_client_sees(value: proto::Value) -> proto::Value {
    let all = |values: Vec<_>| values.into_iter().map(as_old_client_sees).collect();
    let proto::Value { scalar, items, keys, values, .. } = value;
    proto::Value { scalar, items: all(items), keys, values: all(values), ..Default::default() }
}

#[test]
fn old_grpc_client_sees_a_document_without_its_shape() {
    for document in DOCUMENTS {
        let value = payload::decode(document.as_bytes()).unwrap();
        let plain = proto::Value::from(&without_shape(&value));
        assert_eq!(as_old_client_sees((&value).into()), plain, "{document}");
    }
}

/// Such a client passes on the fields that it does not know, also after a change that has outdated them.
#[test]
fn outdated_shape_gives_way_to_the_changes_of_an_old_grpc_client() {
    let message = |json: &str| proto::Value::from(&payload::decode(json.as_bytes()).unwrap());
    for (read, changed) in [
        (r#"{"a":null}"#, r#"{"a":1}"#),
        ("[1,2,null]", "[1]"),
        ("[1,null]", r#"{"a":1}"#),
        ("[]", "1"),
        (r#"{"$plimsoll":"bytes","hex":"61"}"#, "[1]"),
    ] {
        let proto::Value { nulls, kind, .. } = message(read);
        let written = Value::try_from(proto::Value { nulls, kind, ..message(changed) });
        assert_eq!(written, payload::decode(changed.as_bytes()), "{read}");
    }
}

#[tokio::test]
async fn document_survives_conditions_request_ids_transactions_and_events() {
    let served = Served::builtin().await;
    let document = json!({"owner": null, "tags": []});
    for id in ["app:cache", "app:deployments"] {
        let (http, store) = (served.http(), format!("/v1/stores/{id}"));
        let mut events = http.watch(&format!("{store}/changes")).await.unwrap();
        events.next_text().await.unwrap();

        let transaction = json!({"operations": [{"op": "put", "key": "k", "value": document}]});
        http.send("POST", &format!("{store}/transactions"), transaction.to_string()).await;
        let session = served.grpc_store(id).await.new_session().await.unwrap();
        for http in
            [http.with("if-match", "*"), http.with("idempotency-key", &format!("{session}/1"))]
        {
            http.send("PUT", &format!("{store}/entries/k"), document.to_string()).await;
        }

        for _ in 0..3 {
            let event = events.next_text().await.unwrap();
            assert!(event.contains(&format!(r#""value":{document}"#)), "{id}: {event}");
        }
    }
}
