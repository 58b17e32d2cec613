//! Tests what is particular to the JSON API: status codes, headers, and the forms of its input.

use plimsoll::limits::HISTORY_REVISIONS_MAX;
use plimsoll::value::Value;
use serde_json::json;

use super::{CACHE, Served};

#[tokio::test]
async fn conditional_writes_have_the_status_codes_of_http() {
    let served = Served::memory().await;
    let (http, key) = (served.http(), format!("{CACHE}/entries/a/b%20c"));
    assert_eq!(http.get(&key).await.status, 404);

    let created = http.with("if-none-match", "*").send("PUT", &key, "1").await;
    let etag = created.headers["etag"].to_str().unwrap();
    assert_eq!((created.status, &created.json()["revision"]), (201, &json!(1)));
    assert_eq!(created.headers["content-length"], created.text.len().to_string());
    assert_eq!(http.get(&key).await.headers["etag"], etag);
    assert_eq!(served.cache().await.get("a/b c").await.unwrap(), Some(1.into()));

    let existing = http.with("if-none-match", "*").send("PUT", &key, "2").await;
    assert_eq!(
        (existing.status, &existing.json()["error"]["kind"]),
        (412, &json!("ALREADY_EXISTS"))
    );
    let matching = http.with("if-match", etag);
    assert_eq!(matching.send("PUT", &key, "2").await.status, 200);
    assert_eq!(matching.send("PUT", &key, "3").await.status, 412);
    assert_eq!(matching.send("DELETE", &key, "").await.status, 412);
    assert_eq!(http.send("DELETE", &key, "").await.json(), json!({"deleted": true}));
    assert_eq!(matching.send("PUT", &key, "3").await.status, 412, "the key is absent");
    assert_eq!(matching.send("PUT", "/v1/stores/app:none/entries/k", "3").await.status, 404);

    let check = json!({"operations": [{"op": "check", "key": "k", "if_version": created.json()["version"]}]});
    let failed = http.send("POST", &format!("{CACHE}/transactions"), check.to_string()).await;
    assert_eq!((failed.status, &failed.json()["error"]["details"]["index"]), (409, &json!(1)));
}

#[tokio::test]
async fn full_store_responds_with_503_and_retry_after() {
    let served = Served::memory().await;
    let cache = served.cache().await;
    for number in 0..plimsoll::limits::MEMORY_ENTRIES_DEFAULT {
        cache.set(&number.to_string(), 1, None).await.unwrap();
    }
    let reply = served.http().send("PUT", &format!("{CACHE}/entries/k"), "1").await;
    assert_eq!((reply.status, reply.headers["retry-after"].as_bytes()), (503, &b"1"[..]));
}

#[tokio::test]
async fn body_is_json_as_editors_save_it_or_raw_bytes() {
    let served = Served::memory().await;
    let key = format!("{CACHE}/entries/k");
    let rows: [(&str, &[u8], Value); 5] = [
        // This is the type that `fetch` sends.
        ("text/plain;charset=UTF-8", b"true", true.into()),
        // This is the type that `curl -d` sends.
        ("application/x-www-form-urlencoded", b"1.0", 1.0.into()),
        ("application/json; charset=utf-8", b"\xef\xbb\xbf \"a\"\r\n", "a".into()),
        ("application/json", b"9223372036854775807", i64::MAX.into()),
        ("application/octet-stream", b"\xff\0", vec![0xff, 0].into()),
    ];
    for (content_type, body, value) in rows {
        let reply = served.http().with("content-type", content_type).send("PUT", &key, body).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        assert_eq!(served.cache().await.get("k").await.unwrap(), Some(value));
    }
}

#[tokio::test]
async fn invalid_request_names_its_problem_and_writes_nothing() {
    let served = Served::memory().await;
    let deep = "[".repeat(65) + &"]".repeat(65);
    let put_with =
        |field| format!(r#"{{"operations":[{{"op":"put","key":"k","value":1,{field}}}]}}"#);
    let rows: [(&str, &str, &[u8], u16, &str); 24] = [
        ("PUT", "/entries/k", b"hello", 400, "a string needs quotes"),
        ("PUT", "/entries/k", b"", 400, "this is not valid JSON"),
        ("PUT", "/entries/k", b"\xff\xfe1\0", 400, "this is not valid JSON"),
        ("PUT", "/entries/k", b"null", 400, "null, which is not a value"),
        ("PUT", "/entries/k", b"12345678901234567890", 400, "would be rounded"),
        ("PUT", "/entries/k", deep.as_bytes(), 400, "64"),
        ("PUT", "/entries/k?tll=1", b"1", 400, "the parameter \"tll\" is unknown"),
        ("PUT", "/entries/k?ttl=1m", b"1", 400, "is not a number"),
        ("PUT", "/entries/k?ttl=-1", b"1", 400, "positive number of seconds"),
        ("PUT", "/entries/k?ttl=1&ttl=2", b"1", 400, "occurs twice"),
        ("PUT", "/entries/k?ttl=", b"1", 400, "the parameter ttl is empty"),
        ("PUT", "/entries/k?ttl", b"1", 400, "the parameter ttl is empty"),
        ("POST", "/transactions", &put_with(r#""ttl":"""#).into_bytes(), 400, "of seconds"),
        ("POST", "/transactions", &put_with(r#""ttl":null"#).into_bytes(), 400, "of seconds"),
        (
            "POST",
            "/transactions",
            &put_with(r#""if_version":"""#).into_bytes(),
            400,
            "not a version",
        ),
        ("PUT", "/entries/", b"1", 400, "the key is empty"),
        ("PUT", "/entries/%00", b"1", 400, "NUL"),
        ("PUT", "/entries/%ff", b"1", 400, "not UTF-8"),
        ("POST", "/entries/k", b"1", 405, "only GET, HEAD, PUT, DELETE"),
        ("PUT", "/keys/k", b"1", 404, "unknown path"),
        (
            "POST",
            "/transactions",
            br#"{"operations":[{"op":"check","key":"k","absent":false}]}"#,
            400,
            "its absence or a version",
        ),
        ("POST", "/transactions", b"[]", 400, "expected a JSON object"),
        ("POST", "/transactions", &put_with(r#""if_absent":true"#).into_bytes(), 400, "unknown"),
        ("POST", "/transactions", &put_with(r#""if_version":null"#).into_bytes(), 400, "a string"),
    ];
    for (method, path, body, status, problem) in rows {
        let reply = served.http().send(method, &format!("{CACHE}{path}"), body.to_vec()).await;
        assert_eq!(reply.status, status, "{path}: {reply:?}");
        assert!(reply.error().message().contains(problem), "{path}: {reply:?}");
    }
    assert!(!served.cache().await.has("k").await.unwrap());
}

#[tokio::test]
async fn invalid_header_names_its_problem_and_writes_nothing() {
    let served = Served::memory().await;
    for (name, value, status, problem) in [
        ("if-match", "", 400, "is empty"),
        ("if-match", "\"\"", 400, "is empty"),
        ("if-match", "undefined", 400, "is not a version"),
        ("if-none-match", "", 400, "is empty"),
        ("if-none-match", " , ", 400, "is empty"),
        ("if-none-match", "W/\"\"", 400, "is empty"),
        ("if-none-match", "\"*\"", 400, "* without quotes"),
        ("if-none-match", "'*'", 400, "* without quotes"),
        ("if-none-match", "*, \"a\"", 400, "only *"),
        ("if-none-match", "\"a", 400, "in their quotes"),
        ("idempotency-key", "", 400, "is empty"),
        ("idempotency-key", "\"\"", 400, "is empty"),
        ("idempotency-key", "7c9e6679-7425-40de", 400, "open a session"),
        ("content-range", "bytes 2-2/4", 400, "send the whole value"),
        ("content-encoding", "identity, gzip", 415, "compressed"),
        ("transfer-encoding", "gzip, chunked", 415, "compressed"),
    ] {
        let http = served.http().with(name, value);
        let reply = http.send("PUT", &format!("{CACHE}/entries/k"), "1").await;
        assert!(reply.status == status && reply.text.contains(problem), "{name}: {reply:?}");
        assert_eq!(reply.header("accept-encoding") == "identity", status == 415);
    }
    assert!(!served.cache().await.has("k").await.unwrap());
}

#[tokio::test]
async fn watch_starts_with_its_position_and_resumes_from_last_event_id() {
    let served = Served::memory().await;
    let (cache, changes) = (served.cache().await, format!("{CACHE}/changes"));
    let version = cache.put("before", 1, Default::default()).await.unwrap().version;
    let start = served.http().watch(&changes).await.unwrap().next_text().await.unwrap();
    assert_eq!(
        start,
        format!("id: {version}\ndata: {{\"version\":\"{version}\",\"events\":[]}}\n\n")
    );

    // The key is text in the stream, and starts no event of its own.
    cache.set("a\n\ndata: b", 1, None).await.unwrap();
    let resuming = served.http().with("last-event-id", &version.to_string());
    let mut events = resuming.watch(&format!("{changes}?after=ignored")).await.unwrap();
    assert_eq!(events.next_text().await.unwrap(), start);
    assert!(events.next_text().await.unwrap().contains(r#""key":"a\n\ndata: b""#));

    let without_id = served.http().with("last-event-id", "");
    let mut events = without_id.watch(&format!("{changes}?after={version}")).await.unwrap();
    assert_eq!(events.next_text().await.unwrap(), start);

    for _ in 0..=HISTORY_REVISIONS_MAX {
        cache.set("k", 1, None).await.unwrap();
    }
    assert_eq!(resuming.get(&changes).await.status, 410);
}

#[tokio::test]
async fn closing_server_ends_its_watches_and_frees_its_port() {
    // Another test may take the free port, or hold it in a child process that is just starting.
    for _ in 0..3 {
        let served = Served::memory().await;
        let mut events = served.http().watch(&format!("{CACHE}/changes")).await.unwrap();
        events.next_text().await.unwrap();
        let address = served.address();
        served.server.close().await;
        let is_free = std::net::TcpStream::connect(address).is_err();

        let last = events.next_text().await.unwrap();
        assert!(last.starts_with("event: error\n") && last.contains("UNAVAILABLE"), "{last}");
        assert_eq!(events.next_text().await, None);
        if is_free {
            return;
        }
    }
    panic!("a closed server keeps its port");
}
