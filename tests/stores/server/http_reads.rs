//! Tests `GET`, `HEAD` and `OPTIONS` against RFC 9110: negotiation, conditions and ranges.

use plimsoll::Config;
use plimsoll::config::LoadOptions;
use plimsoll::value::Value;

use super::{CACHE, Served};

const KEY: &str = "/v1/stores/app:cache/entries/k";
const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";

async fn serve(value: impl Into<Value>) -> Served {
    let served = Served::memory().await;
    served.cache().await.set("k", value, None).await.unwrap();
    served
}

#[tokio::test]
async fn every_kind_of_store_returns_the_uploaded_bytes() {
    let served = Served::builtin().await;
    let http = served.http().with("content-type", BYTES).with("accept", BYTES);
    for store in ["cache", "records", "deployments", "sessions"] {
        let key = format!("/v1/stores/app:{store}/entries/k");
        for bytes in [&b""[..], b"\xff\0\r\n", b"<script>alert(1)</script>"] {
            assert_eq!(http.send("PUT", &key, bytes).await.status, 200);
            let reply = http.get(&key).await;
            assert_eq!((&reply.bytes[..], reply.header("content-type")), (bytes, BYTES));
            assert_eq!(reply.header("x-content-type-options"), "nosniff");
        }
    }
}

#[tokio::test]
async fn accept_selects_the_representation() {
    const TEXT: &str = "text/plain; charset=utf-8";
    // Each row has the types for a text, for other bytes, and for a number. Empty stands for 406.
    let rows = [
        ("", [JSON; 3]),
        ("*/*", [JSON; 3]),
        ("application/*", [JSON; 3]),
        ("text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2", [JSON; 3]),
        ("text/plain, */*", [JSON; 3]),
        ("application/octet-stream, application/json", [JSON; 3]),
        ("application/octet-stream;q=0.5, */*", [JSON; 3]),
        ("text/html;a=\"b,application/octet-stream;c=\", */*", [JSON; 3]),
        ("application/octet-stream, */*", [BYTES, BYTES, JSON]),
        ("application/json; Q=0.9, Application/Octet-Stream", [BYTES, BYTES, JSON]),
        ("application/octet-stream", [BYTES, BYTES, ""]),
        ("*/*, application/json;q=0", [BYTES, BYTES, ""]),
        ("text/plain", [TEXT, "", ""]),
        ("text/*", [TEXT, "", ""]),
        ("text/html, image/svg+xml, text/javascript", [""; 3]),
    ];
    for (column, value) in [Value::from("é"), vec![0xff].into(), 1.into()].into_iter().enumerate()
    {
        let served = serve(value).await;
        for (accept, types) in rows {
            let reply = served.http().with("accept", accept).get(KEY).await;
            let expected =
                if types[column].is_empty() { (406, JSON) } else { (200, types[column]) };
            assert_eq!(
                (reply.status, reply.header("content-type")),
                expected,
                "{accept}: {reply:?}"
            );
            assert!(reply.headers.get_all("vary").iter().any(|it| it == "Accept"), "{reply:?}");
        }
    }
}

#[tokio::test]
async fn conditions_of_a_read_are_evaluated_in_order() {
    let served = serve("text").await;
    let etag = served.http().get(KEY).await.header("etag").to_owned();
    let version = etag.trim_matches('"');
    let (weak, suffixed) = (format!("W/{etag}"), format!("\"{version}-gzip\""));
    let (listed, longer) = (format!("\"a,b\" ,, {etag}"), format!("\"{version}0\""));
    let (date, future) = ("Sat, 01 Jan 2000 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT");
    let rows: [(&[(&str, &str)], u16); 17] = [
        (&[("if-none-match", &etag)], 304),
        (&[("if-none-match", &weak)], 304),
        (&[("if-none-match", &suffixed)], 304),
        (&[("if-none-match", &listed)], 304),
        (&[("if-none-match", "\"a\""), ("if-none-match", &etag)], 304),
        (&[("if-none-match", "*")], 304),
        (&[("if-none-match", &longer)], 200),
        (&[("if-none-match", "W/\"é\"")], 200),
        (&[("if-none-match", "")], 400),
        (&[("if-match", "*")], 200),
        (&[("if-match", &listed)], 200),
        (&[("if-match", "\"a\"")], 412),
        (&[("if-match", &longer), ("if-none-match", &etag)], 412),
        (&[("if-match", &weak), ("if-none-match", &etag)], 304),
        (&[("if-modified-since", future), ("if-unmodified-since", date)], 200),
        (&[("if-match", "\"a\""), ("accept", "image/png")], 406),
        // The client has the JSON of the entry, and not its bytes.
        (&[("if-none-match", &etag), ("accept", BYTES)], 200),
    ];
    for method in ["GET", "HEAD"] {
        for (headers, status) in rows {
            let http =
                headers.iter().fold(served.http(), |it, (name, value)| it.with_line(name, value));
            let reply = http.send(method, KEY, "").await;
            assert_eq!(reply.status, status, "{method} {headers:?}: {reply:?}");
            if status == 304 {
                assert_eq!((reply.header("etag"), reply.header("vary")), (&*etag, "Accept"));
            }
            let absent = http.send(method, &format!("{KEY}2"), "").await;
            assert_eq!(absent.status, if status == 400 { 400 } else { 404 });
        }
    }
}

#[tokio::test]
async fn path_without_an_etag_matches_only_a_star() {
    let served = Served::builtin().await;
    let in_sql = "/v1/stores/app:records/entries/k";
    served.http().send("PUT", in_sql, "1").await;
    let (entries, changes) = (format!("{CACHE}/entries"), format!("{CACHE}/changes"));
    for path in [in_sql, "/v1", "/v1/status", CACHE, &entries, &changes] {
        for (name, value, status) in [
            ("if-match", "*", 200),
            ("if-match", "\"0\"", 412),
            ("if-none-match", "*", 304),
            ("if-none-match", "\"0\"", 200),
        ] {
            let reply = served.http().with(name, value).send("HEAD", path, "").await;
            assert_eq!(
                (reply.status, reply.header("etag")),
                (status, ""),
                "{path} {name}: {value}"
            );
        }
    }
}

#[tokio::test]
async fn range_selects_a_part_of_the_bytes() {
    let served = serve("0123456789").await;
    let http = served.http().with("accept", BYTES);
    for (range, status, position, text) in [
        ("bytes=2-4", 206, "bytes 2-4/10", "234"),
        ("Bytes=7-", 206, "bytes 7-9/10", "789"),
        ("bytes=-2", 206, "bytes 8-9/10", "89"),
        ("bytes=-20", 206, "bytes 0-9/10", "0123456789"),
        ("bytes=9-99999999999999999999999", 206, "bytes 9-9/10", "9"),
        ("bytes=10-", 416, "bytes */10", ""),
        ("bytes=20-30", 416, "bytes */10", ""),
        ("bytes=-0", 416, "bytes */10", ""),
        ("bytes=4-2", 200, "", "0123456789"),
        ("bytes=+1-2", 200, "", "0123456789"),
        ("bytes=0-1,4-5", 200, "", "0123456789"),
        ("lines=0-1", 200, "", "0123456789"),
    ] {
        let reply = http.with("range", range).get(KEY).await;
        assert_eq!((reply.status, reply.header("content-range")), (status, position), "{range}");
        assert!(status == 416 || reply.text == text, "{range}: {reply:?}");
        assert_eq!(reply.header("accept-ranges"), "bytes");
    }

    let etag = http.get(KEY).await.header("etag").to_owned();
    let rest = http.with("range", "bytes=5-");
    assert_eq!(rest.send("HEAD", KEY, "").await.status, 200);
    assert_eq!(rest.with("accept", JSON).get(KEY).await.json()["value"], "0123456789");
    assert_eq!(rest.with("if-none-match", &etag).get(KEY).await.status, 304);
    assert_eq!(rest.with("if-range", &etag).get(KEY).await.text, "56789");
    for other in [&format!("W/{etag}"), "Sat, 01 Jan 2000 00:00:00 GMT"] {
        assert_eq!(rest.with("if-range", other).get(KEY).await.status, 200);
    }
    served.cache().await.set("k", "a new value", None).await.unwrap();
    assert_eq!(rest.with("if-range", &etag).get(KEY).await.text, "a new value");

    served.cache().await.set("k", "", None).await.unwrap();
    assert_eq!(http.with("range", "bytes=0-").get(KEY).await.status, 416);
    assert_eq!(http.with("range", "bytes=-1").get(KEY).await.status, 200);
}

#[tokio::test]
async fn head_has_the_headers_of_get_and_options_lists_the_methods() {
    let served = serve("text").await;
    let (entries, absent) = (format!("{CACHE}/entries"), format!("{KEY}2"));
    for path in ["/v1", "/v1/openapi.json", "/v1/status", CACHE, &entries, KEY, &absent, "/v2"] {
        for http in [served.http(), served.http().with("accept", BYTES)] {
            let (mut get, mut head) = (http.get(path).await, http.send("HEAD", path, "").await);
            _ = (get.headers.remove("date"), head.headers.remove("date"));
            assert_eq!((head.status, &head.headers), (get.status, &get.headers), "{path}");
            assert_eq!(head.header("content-length"), get.bytes.len().to_string());
        }
    }

    for (path, allowed) in [
        ("/v1", "GET, HEAD, OPTIONS"),
        ("/v1/status", "GET, HEAD, OPTIONS"),
        (&entries, "GET, HEAD, OPTIONS"),
        (KEY, "GET, HEAD, PUT, DELETE, OPTIONS"),
        (&format!("{CACHE}/sessions"), "POST, OPTIONS"),
    ] {
        for (method, status) in [("OPTIONS", 204), ("PATCH", 405)] {
            let reply = served.http().send(method, path, "").await;
            assert_eq!((reply.status, reply.header("allow")), (status, allowed), "{path}");
        }
    }
    assert_eq!(served.http().send("OPTIONS", "*", "").await.status, 204);
}

#[tokio::test]
async fn head_tells_a_caller_who_may_not_read_only_whether_the_key_is_present() {
    let yaml = "{version: '1.0', namespace: app, entries: [{name: cache, kind: store.memory},
        {name: blind, kind: security.policy,
         policy: {effect: allow, actions: [store.get, store.key.has, store.key.set], resources: '*'}}]}";
    let config = Config::parse(yaml, ".", "app.yaml", LoadOptions::default()).unwrap();
    let served = Served::start(config, tempfile::tempdir().unwrap()).await;
    let http = served.http();
    assert_eq!(http.send("HEAD", KEY, "").await.status, 404);
    let etag = http.send("PUT", KEY, "1").await.header("etag").to_owned();

    let head = http.send("HEAD", KEY, "").await;
    assert_eq!((head.status, head.header("etag"), head.header("content-length")), (200, "", ""));
    assert_eq!(http.with("if-none-match", "*").send("HEAD", KEY, "").await.status, 304);
    assert_eq!(http.with("if-none-match", &etag).send("HEAD", KEY, "").await.status, 403);
    assert_eq!(http.get(KEY).await.status, 403);
}
