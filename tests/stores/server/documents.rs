//! Tests that JSON documents come back equal through HTTP.

use plimsoll::entry::Key;
use plimsoll::json::payload;
use plimsoll::store::Store as _;
use serde_json::{Value as Json, json};

use super::Served;
use crate::conformance::documents::DOCUMENTS;

#[tokio::test]
async fn document_comes_back_from_every_store_and_grpc_sees_its_value() {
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
            let plain = grpc.entry(&Key::new("k").unwrap()).await.unwrap().unwrap().value;
            assert_eq!(Ok(plain), payload::decode(document.as_bytes()), "{id}");
        }

        let reply = http.send("PUT", &entry, "null").await;
        assert_eq!(reply.status, 400);
        assert!(reply.error().message().contains("null"), "{reply:?}");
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
