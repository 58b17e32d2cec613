//! Tests that reads report their position through HTTP and gRPC.

use plimsoll::entry::PutOptions;
use plimsoll::server::proto::{GetRequest, ListRequest};

use super::Served;

const POSITION: &str = "plimsoll-position";

#[tokio::test]
async fn reads_report_the_last_change_of_the_store() {
    let served = Served::builtin().await;
    for id in ["app:cache", "app:deployments"] {
        let local = served.engine.store(id).await.unwrap();
        local.set("old", "text", None).await.unwrap();
        let last = local.put("other", 1, PutOptions::default()).await.unwrap().version.to_string();

        let (http, entries) = (served.http(), format!("/v1/stores/{id}/entries"));
        for (http, path, status) in [
            (http.clone(), "/old", 200),
            (http.with("accept", "application/octet-stream"), "/old", 200),
            (http.with("if-none-match", "*"), "/old", 304),
            (http.clone(), "/absent", 404),
            (http.clone(), "?prefix=absent", 200),
        ] {
            let reply = http.get(&format!("{entries}{path}")).await;
            assert_eq!((reply.status, reply.header(POSITION)), (status, &*last), "{id}{path}");
        }
        assert_eq!(http.get(&entries).await.json()["position"], last);
        let absent = http.get(&format!("{entries}/absent")).await;
        assert_eq!(absent.json()["error"]["details"]["position"], last);

        let mut grpc = served.grpc().await;
        let get = |key: &str| GetRequest { store: id.into(), key: key.into() };
        let list = ListRequest { store: id.into(), ..ListRequest::default() };
        for metadata in [
            grpc.get(get("old")).await.unwrap().metadata().clone(),
            grpc.get(get("absent")).await.unwrap_err().metadata().clone(),
            grpc.list(list).await.unwrap().metadata().clone(),
        ] {
            assert_eq!(metadata.get(POSITION).unwrap(), &last, "{id}");
        }
    }

    let reply = served.http().get("/v1/stores/app:records/entries").await;
    assert_eq!((reply.header(POSITION), reply.json().get("position")), ("", None));
}
