//! Tests that a write with a request id takes effect once.

use std::sync::Arc;

use plimsoll::entry::{Condition, PutOptions};
use plimsoll::error::{ErrorKind, Outcome};
use plimsoll::limits::{MEMORY_ENTRIES_DEFAULT, SERVER_REQUEST_IDS_MAX};
use plimsoll::store::StoreHandle;

use super::Served;
use super::grpc_client::GrpcStore;
use super::http_client::Http;
use crate::support::processes::{NODES, Processes};

const STORES_WITH_SESSIONS: [&str; 2] = ["app:cache", "app:deployments"];
const CREATE: PutOptions = PutOptions { ttl: None, condition: Condition::Absent };

/// Returns a handle whose writes have the request id `session/number`.
fn numbered(store: &GrpcStore, session: &str, number: u64) -> StoreHandle {
    StoreHandle::new("remote", Arc::new(store.with_request_id(format!("{session}/{number}"))))
}

#[tokio::test]
async fn repeated_write_gets_the_first_result_and_changes_nothing() {
    let served = Served::builtin().await;
    for id in STORES_WITH_SESSIONS {
        let (remote, local) = (served.grpc_store(id).await, served.engine.store(id).await.unwrap());
        let session = remote.new_session().await.unwrap();
        let write = |number| numbered(&remote, &session, number);

        let created = write(1).put("k", 1, CREATE).await.unwrap();
        let rejected = write(2).put("k", 2, CREATE).await.unwrap_err();
        assert_eq!(rejected.kind(), ErrorKind::AlreadyExists);
        assert!(write(3).delete("k", None).await.unwrap());

        assert_eq!(write(1).put("k", 1, CREATE).await, Ok(created));
        assert_eq!(write(2).put("k", 2, CREATE).await, Err(rejected));
        assert!(!local.has("k").await.unwrap());
        local.set("k", 4, None).await.unwrap();
        assert!(write(3).delete("k", None).await.unwrap());
        assert!(local.has("k").await.unwrap());

        let misused = write(1).delete("k", None).await.unwrap_err();
        assert!(misused.message().contains("belongs to another write"), "{misused}");
    }
}

#[tokio::test]
async fn request_id_of_another_write_is_rejected() {
    let served = Served::builtin().await;
    for id in STORES_WITH_SESSIONS {
        let local = served.engine.store(id).await.unwrap();
        let older = local.put("k", 0, CREATE).await.unwrap().version.to_string();
        let current = local.put("k", 0, PutOptions::default()).await.unwrap().version.to_string();
        let session = served.grpc_store(id).await.new_session().await.unwrap();
        let numbered = served.http().with("idempotency-key", &format!("{session}/1"));
        let put = async |key: &str, (header, tag): (&'static str, &str), body: &'static str| {
            let path = format!("/v1/stores/{id}/entries/{key}");
            numbered.clone().with(header, tag).send("PUT", &path, body).await
        };
        let if_current = ("if-match", current.as_str());
        let first = put("k", if_current, "[]").await.json();

        for (key, condition, body) in [
            ("other", if_current, "[]"),
            ("k?ttl=5", if_current, "[]"),
            ("k", if_current, "[1]"),
            ("k", if_current, "{}"),
            ("k", ("if-match", &older), "[]"),
            ("k", ("if-match", "*"), "[1]"),
            ("k", ("if-none-match", "*"), "[]"),
            ("k", ("accept", "*/*"), "[]"),
        ] {
            let reply = put(key, condition, body).await;
            assert_eq!((reply.status, reply.error().outcome()), (400, Some(Outcome::None)));
            assert_eq!(
                reply.json()["error"]["details"]["reason"],
                "reused",
                "{key} {condition:?} {body}"
            );
        }
        assert_eq!(put("k", if_current, "[ ]").await.json(), first);
        assert_eq!(local.entry("k").await.unwrap().unwrap().version.to_string(), first["version"]);
    }
}

#[tokio::test]
async fn forgotten_request_id_is_not_executed_and_has_an_unknown_outcome() {
    let served = Served::builtin().await;
    for id in STORES_WITH_SESSIONS {
        let remote = served.grpc_store(id).await;
        let session = remote.new_session().await.unwrap();
        let write = |number| numbered(&remote, &session, number);

        let first = write(1).put("k", 1, CREATE).await;
        write(SERVER_REQUEST_IDS_MAX).delete("k", None).await.unwrap();
        assert_eq!(write(1).put("k", 1, CREATE).await, first, "the oldest id that is kept");
        write(SERVER_REQUEST_IDS_MAX + 1).delete("k", None).await.unwrap();

        let key = format!("/v1/stores/{id}/entries/k");
        let http = served.http().with("idempotency-key", &format!("{session}/1"));
        let reply = http.send("PUT", &key, "1").await;
        assert_eq!((reply.status, reply.error().outcome()), (410, Some(Outcome::Unknown)));
        assert_eq!(reply.json()["error"]["retryable"], false);
        assert_eq!(http.get(&key).await.status, 404);
        write(u64::MAX).set("k", 1, None).await.unwrap();
    }
}

#[tokio::test]
async fn repeated_write_gets_its_result_from_a_full_store() {
    let served = Served::memory().await;
    let (remote, cache) = (served.grpc_store("app:cache").await, served.cache().await);
    let write = numbered(&remote, &remote.new_session().await.unwrap(), 1);
    let created = write.put("k", 1, CREATE).await.unwrap();
    cache.delete("k", None).await.unwrap();
    for number in 0..MEMORY_ENTRIES_DEFAULT {
        cache.set(&number.to_string(), 1, None).await.unwrap();
    }
    assert_eq!(write.put("k", 1, CREATE).await, Ok(created));
}

#[cfg(unix)]
#[tokio::test]
async fn write_of_unknown_outcome_is_retryable_only_with_a_request_id() {
    const STORE: &str = "/v1/stores/app:deployments";
    let mut processes = Processes::start();
    let leader = processes.settled_leader();
    let (http, key) = (Http::new(processes.grpc_address(leader)), format!("{STORE}/entries/k"));
    let session =
        http.send("POST", &format!("{STORE}/sessions"), "").await.json()["session"].clone();
    let with_id = http.with("idempotency-key", &format!("{}/1", session.as_str().unwrap()));
    assert_eq!(http.send("PUT", &key, "1").await.status, 200);

    (0..NODES).filter(|node| *node != leader).for_each(|node| processes.kill(node));
    let (plain, numbered) =
        tokio::join!(http.send("PUT", &key, "2"), with_id.send("PUT", &key, "3"));
    assert_eq!((numbered.status, numbered.error().outcome()), (503, Some(Outcome::Unknown)));
    assert!(numbered.headers.contains_key("retry-after"), "{numbered:?}");

    // On a busy machine, the leader may step down before it appends the write without an id.
    let is_safe = plain.error().outcome() == Some(Outcome::None);
    let expected = if is_safe { (503, true) } else { (520, false) };
    assert_eq!((plain.status, plain.headers.contains_key("retry-after")), expected);
}

#[tokio::test]
async fn session_is_valid_only_as_issued_and_for_its_store() {
    let served = Served::builtin().await;
    let cache = served.grpc_store("app:cache").await;
    let foreign = served.grpc_store("app:deployments").await.new_session().await.unwrap();
    let altered = cache.new_session().await.unwrap().replacen('-', "-1", 1);
    for session in [foreign, altered] {
        let error = numbered(&cache, &session, 1).set("k", 1, None).await.unwrap_err();
        assert!(error.message().contains("is for another store, actor or server"), "{error}");
        assert_eq!(error.outcome(), Some(Outcome::Unknown), "the server may have restarted");
    }
    for id in ["app:records", "app:sessions"] {
        let error = served.grpc_store(id).await.new_session().await.unwrap_err();
        assert!(error.message().ends_with("has no sessions"), "{error}");
    }
}
